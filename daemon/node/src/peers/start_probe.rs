//! The probe of [`super::release`] on blocking sockets, before the data directory is changed.
//!
//! A node serves calls only for a member that is up, and responds on a link that it opens itself.
//! So the probe acts as a process of this node that is shutting down, and that ignores every frame
//! but the responses.

use std::io::{self, Read, Write};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use cluster::control::{Claimant, Rejection};
use cluster::controller::Request;
use cluster::link::{
    Beat, CallId, FrameLimits, Greeting, GreetingResponse, Lane, Preamble, RequestHeader,
    ResponseHeader, decode, encode_frame,
};
use cluster::liveness::BEAT_INTERVAL;
use config::HostPort;
use kafka_lite::catalog::OLDEST_MEMBER_VERSION;
use runtime::data_directory::Identity;
use runtime::lock::lock;
use serde::Serialize;

use super::limits::{HANDSHAKE_TIMEOUT, PROBE_TIMEOUT};
use super::rejections::invalid;
use super::visit::{ClientStream, read_frame};
use super::{Call, Endpoint};
use crate::readers::start::EndsCall;

/// Bytes of a response's payload. Release 0.7.0 lists the ends of its partitions.
const PAYLOAD_BYTES_MAX: usize = 16 << 20;

/// What accepts the links of the node that is being probed.
#[derive(Clone, Debug)]
pub(super) struct ProbeListener {
    own: Claimant,
    responses: Sender<ResponseHeader>,
}

/// The links to the node that is being probed.
struct ProbeLinks {
    beats: ClientStream,
    requests: ClientStream,
    responses: Receiver<ResponseHeader>,
}

impl Endpoint {
    /// Whether the member at `address` runs a release before 0.7.0. Another thread must
    /// [answer visits](Self::answer_visit) meanwhile. Blocks.
    ///
    /// # Errors
    /// The member gave no links or no response, as while it starts.
    pub fn runs_old_release(&self, identity: &Identity, address: &HostPort) -> io::Result<bool> {
        let mut own = self.claimant(identity);
        // A process that is shutting down would get no leadership later.
        own.card.process_id = uuid::Uuid::new_v4().as_u64_pair().1;
        // The probe must not let the cluster raise its version.
        own.card.versions.max = OLDEST_MEMBER_VERSION;
        let (sender, responses) = mpsc::channel();
        *lock(&self.probe) = Some(ProbeListener {
            own: own.clone(),
            responses: sender,
        });
        let probe = || {
            let mut beats = self.open_link(&own, address, Lane::Beats)?;
            send_beat(&mut beats)?;
            let mut links = ProbeLinks {
                beats,
                requests: self.open_link(&own, address, Lane::Requests)?,
                responses,
            };
            Ok(links.is_served(Request::Term)? && !links.is_served(EndsCall::probe())?)
        };
        let is_old = probe();
        *lock(&self.probe) = None;
        is_old
    }

    fn open_link(
        &self,
        own: &Claimant,
        address: &HostPort,
        lane: Lane,
    ) -> io::Result<ClientStream> {
        let greeting = Greeting {
            card: own.card.clone(),
            lane,
            shard: 0,
        };
        self.try_addresses(address, HANDSHAKE_TIMEOUT, |socket| {
            let preamble = Preamble::Link { shard: 0 };
            let mut stream = self.connect_tls(socket, preamble, HANDSHAKE_TIMEOUT)?;
            send(&mut stream, &(&greeting, own.credentials))?;
            let frame = read_frame(&mut stream, FrameLimits::GREETING)?;
            let response: GreetingResponse = decode(&frame).map_err(invalid)?;
            match response.refusal {
                Some(refusal) => Err(io::Error::other(refusal)),
                None => Ok(stream),
            }
        })
    }
}

impl ProbeLinks {
    fn is_served<C: Call>(&mut self, request: C) -> io::Result<bool> {
        let call = CallId {
            shard: 0,
            number: C::ID.into(),
        };
        send(
            &mut self.requests,
            &(RequestHeader { call, kind: C::ID }, request),
        )?;
        let deadline = Instant::now() + PROBE_TIMEOUT;
        while Instant::now() < deadline {
            send_beat(&mut self.beats)?;
            if let Ok(response) = self.responses.recv_timeout(BEAT_INTERVAL)
                && response.call == call
            {
                return Ok(response.is_served);
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

impl ProbeListener {
    /// Accepts a link of the other node's first shard, and reads it until that node closes it.
    pub(super) fn serve(
        &self,
        greeting: &Greeting,
        stream: &mut (impl Read + Write),
    ) -> io::Result<()> {
        if greeting.lane == Lane::Beats || greeting.shard != 0 {
            return Ok(());
        }
        let response = GreetingResponse {
            card: self.own.card.clone(),
            refusal: None,
        };
        send(stream, &(response, self.own.credentials, None::<Rejection>))?;
        if greeting.lane != Lane::Responses {
            return io::copy(stream, &mut io::sink()).map(drop);
        }
        loop {
            let frame = read_frame(stream, FrameLimits::lane(PAYLOAD_BYTES_MAX))?;
            if self
                .responses
                .send(decode(&frame).map_err(invalid)?)
                .is_err()
            {
                return Ok(());
            }
        }
    }
}

fn send_beat(stream: &mut impl Write) -> io::Result<()> {
    let wall = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let wall_ms = i64::try_from(wall.as_millis()).unwrap_or(i64::MAX);
    send(stream, &Beat { is_draining: true }.with_clock(wall_ms))
}

fn send(stream: &mut impl Write, header: &impl Serialize) -> io::Result<()> {
    let mut frame = Vec::new();
    encode_frame(&mut frame, header, 0).map_err(io::Error::other)?;
    stream.write_all(&frame)?;
    stream.flush()
}
