//! How a connection ends: by the client, by its silence, by the server, or with its socket.
//!
//! Source            MQTT 5.0 §3.1.2.10, §3.14, §4.13.

use mqtt_wire::encode;
use mqtt_wire::packet::Disconnect;
use mqtt_wire::reason::{ReasonCode, Response};

use super::{Closing, Connection, Output, State};
use crate::limits::WAITING_PUBLISHES_MAX;

impl Connection {
    pub(super) fn handle_disconnect(&mut self, disconnect: Disconnect) {
        // What ends with its connection stays so [MQTT 5.0 §3.14.2.2.2].
        let wants_session = disconnect.session_expiry_seconds.is_some_and(|one| one > 0);
        if wants_session && !self.keeps_session {
            return self.disconnect(ReasonCode::ProtocolError);
        }
        self.finish(Closing {
            publishes_will: disconnect.publishes_will,
            session_expiry_seconds: disconnect.session_expiry_seconds,
            reason: ReasonCode::Success,
        });
    }

    /// The keep-alive or the time for CONNECT may be over. While publishes wait so that no more is
    /// read, a client is not silent: what it has sent, a PINGREQ perhaps, stands behind them.
    pub fn handle_timeout(&mut self, now_ms: u64) {
        if self.inbound.waiting() >= WAITING_PUBLISHES_MAX {
            self.last_heard_ms = now_ms;
        }
        if self.silence_due_ms().is_some_and(|due_ms| due_ms <= now_ms) {
            match self.state {
                State::New => self.close(ReasonCode::KeepAliveTimeout),
                State::Open => self.disconnect(ReasonCode::KeepAliveTimeout),
                State::Opening | State::Closed => {}
            }
        }
        if self.is_open()
            && self
                .confirmation_due_ms
                .is_some_and(|due_ms| due_ms <= now_ms)
        {
            self.release_forgotten(now_ms);
        }
    }

    /// The server ends the connection: take-over, stop, trouble.
    pub fn handle_end(&mut self, reason: ReasonCode) {
        match self.state {
            State::Opening if reason.code_in(Response::Connack) == reason.code() => {
                self.refuse(self.version, reason);
            }
            // libmosquitto gives up after any refusal, but connects again after a plain close.
            State::New | State::Opening => self.close(reason),
            State::Open => self.disconnect(reason),
            State::Closed => {}
        }
    }

    /// The socket has ended without DISCONNECT.
    pub fn handle_lost(&mut self) {
        self.close(ReasonCode::Unspecified);
    }

    /// Says why, where the version can, and closes; the will is published.
    ///
    /// A client that only has to reconnect gets no DISCONNECT, because libmosquitto never
    /// reconnects after one.
    pub(super) fn disconnect(&mut self, reason: ReasonCode) {
        let must_reconnect = matches!(
            reason,
            ReasonCode::ServerShuttingDown
                | ReasonCode::ServerUnavailable
                | ReasonCode::KeepAliveTimeout
        );
        if self.state == State::Open && !must_reconnect {
            encode::disconnect(&mut self.out, self.version, reason);
        }
        self.close(reason);
    }

    pub(super) fn close(&mut self, reason: ReasonCode) {
        self.finish(Closing {
            publishes_will: true,
            session_expiry_seconds: None,
            reason,
        });
    }

    fn finish(&mut self, closing: Closing) {
        if self.state != State::Closed {
            self.state = State::Closed;
            self.aliases = Vec::new();
            self.outputs.push(Output::Close(closing));
        }
    }
}
