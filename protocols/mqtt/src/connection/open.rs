//! From CONNECT to CONNACK: who may ask for a session, and what the client is told.
//!
//! What it is not    the check of user and password, or the session: the owner does that between
//!                   [`Output::Open`] and [`Connection::handle_opened`].
//! Source            MQTT 5.0 §3.1, §3.2; MQTT 3.1.1 §3.1, §3.2.

use std::sync::Arc;

use mqtt_wire::encode;
use mqtt_wire::encode::ConnackProperties;
use mqtt_wire::packet::{Connect, Version};
use mqtt_wire::reason::ReasonCode;

use super::{Connection, OpenedSession, Output, State};
use crate::inbound::Inbound;
use crate::limits::{ASSIGNED_CLIENT_ID_BYTES, CLIENT_ID_BYTES_MAX, RECEIVE_MAXIMUM};
use crate::sys::is_reserved;

impl Connection {
    pub(super) fn handle_connect(&mut self, mut connect: Box<Connect>) {
        self.client_packet_bytes_max = connect.packet_bytes_max.unwrap_or(u32::MAX);
        let is_empty = connect.client_id.is_empty();
        let needs_id = match self.version {
            Version::V31 => true,
            // A session that is kept needs a name [MQTT-3.1.3-8].
            Version::V311 => !connect.clean_start,
            Version::V5 => false,
        };
        let is_too_long = connect.client_id.len() > CLIENT_ID_BYTES_MAX;
        if (is_empty && needs_id) || is_too_long || connect.client_id.contains('\0') {
            let text = "the client identifier is empty, contains U+0000 or exceeds 256 bytes";
            return self.reject_connect(text, ReasonCode::ClientIdentifierNotValid);
        }
        if connect.authentication_method.is_some() {
            let text = "enhanced authentication is not supported";
            return self.reject_connect(text, ReasonCode::BadAuthenticationMethod);
        }
        let will = connect.will.as_ref();
        if will.is_some_and(|will| is_reserved(&will.message.topic)) {
            self.note("ignoring a will for $SYS", ReasonCode::NotAuthorized);
            connect.will = None;
        }
        // Checked now, so that a client that cannot be accepted takes no session over.
        let assigned = is_empty.then(|| "x".repeat(ASSIGNED_CLIENT_ID_BYTES).into());
        self.put_connack(&connect, false, assigned);
        let fits = self.fits_client(0, 0);
        self.out = Vec::new();
        if !fits {
            let text = "CONNACK exceeds the client's Maximum Packet Size";
            return self.reject_connect(text, ReasonCode::PacketTooLarge);
        }
        self.client_receive_maximum = connect.receive_maximum;
        self.keeps_session = connect.session_expiry_seconds > 0;
        self.keep_alive_ms = u64::from(self.keep_alive_of(&connect)) * 1500;
        self.state = State::Opening;
        self.outputs.push(Output::Open(connect));
    }

    fn reject_connect(&mut self, text: &'static str, reason: ReasonCode) {
        self.note(text, reason);
        self.refuse(self.version, reason);
    }

    fn keep_alive_of(&self, connect: &Connect) -> u16 {
        let (wanted, max) = (
            connect.keep_alive_seconds,
            self.options.keep_alive_seconds_max,
        );
        // Only MQTT 5 lets the server choose.
        let may_choose = self.version == Version::V5 && max > 0;
        if may_choose && (wanted == 0 || wanted > max) {
            max
        } else {
            wanted
        }
    }

    /// CONNACK will offer no topic aliases. Those of a client that ignores this still work.
    pub fn offer_no_aliases(&mut self) {
        self.offered_alias_count = 0;
    }

    /// The session is open: CONNACK leaves, and packets are taken.
    pub fn handle_opened(&mut self, now_ms: u64, connect: &Connect, opened: OpenedSession) {
        if self.state != State::Opening {
            return;
        }
        self.state = State::Open;
        self.last_heard_ms = now_ms;
        self.inbound = Inbound::with_received(opened.received_ids);
        if !std::mem::replace(&mut self.is_accepted, true) {
            self.put_connack(connect, opened.is_present, opened.assigned_client_id);
        }
    }

    /// CONNACK leaves now, and the client's packets wait for [`Connection::handle_opened`].
    pub fn accept_early(&mut self, connect: &Connect, is_present: bool) {
        if self.state == State::Opening && !std::mem::replace(&mut self.is_accepted, true) {
            self.put_connack(connect, is_present, None);
        }
    }

    fn put_connack(&mut self, connect: &Connect, is_present: bool, assigned: Option<Arc<str>>) {
        let keep_alive = self.keep_alive_of(connect);
        let properties = ConnackProperties {
            receive_maximum: Some(RECEIVE_MAXIMUM),
            qos_max: Some(self.options.qos_max),
            packet_bytes_max: u32::try_from(self.options.packet_bytes_max).ok(),
            assigned_client_id: assigned,
            topic_alias_maximum: Some(self.offered_alias_count),
            server_keep_alive_seconds: (keep_alive != connect.keep_alive_seconds)
                .then_some(keep_alive),
            ..ConnackProperties::default()
        };
        let success = ReasonCode::Success;
        encode::connack(
            &mut self.out,
            self.version,
            is_present,
            success,
            &properties,
        );
    }

    /// The client is not let in.
    pub fn handle_refused(&mut self, reason: ReasonCode) {
        if self.state == State::Opening {
            self.refuse(self.version, reason);
        }
    }

    pub(super) fn refuse(&mut self, version: Version, reason: ReasonCode) {
        let properties = ConnackProperties::default();
        let has_code = version == Version::V5 || reason.connect_return_code().is_some();
        if has_code && !self.is_accepted {
            encode::connack(&mut self.out, version, false, reason, &properties);
            self.fits_client(0, 0);
        }
        self.close(reason);
    }
}
