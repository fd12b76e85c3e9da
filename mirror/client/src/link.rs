//! The link: connections to the brokers of the centre, and what is known of its topics.
//!
//! What it is        dialling with back-off, versions, requests and their answers in order,
//!                   metadata and creation of topics.
//! What it is not    a decision what to send: lanes ask for the leader of their target partition.
//! Invariants        1. answers of a connection come in the order of its requests. 2. the owner
//!                   has one connection per address. 3. nothing is asked while nobody wants
//!                   anything.
//! Source            KIP-35, KIP-511 (ApiVersions); Metadata 1–12; CreateTopics 2–7.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use kafka_lite::api::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use kafka_lite::api::{ApiKey, RequestMessage, encode_request};
use kafka_lite::backoff::Backoff;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::header::decode_response_header;
use kafka_lite::order::CollectByInsert;
use kafka_lite::random::Random;
use mirror_policy::brokers::Address;
use mirror_policy::fault::FailedStep;
use mirror_policy::limits::{
    COMMAND_RECONNECT_PAUSE, CONNECT_TIMEOUT, FETCH_HALVINGS_MAX, RECONNECT_PAUSE,
    REQUESTS_PER_CONNECTION_MAX, SLOWEST_LINK_BYTES, SMALL_FETCH_BYTES,
    SMALL_REQUESTS_PER_CONNECTION_MAX,
};
use mirror_policy::time::Now;
use mirror_policy::warnings::{Kind, Warnings};

use crate::{CloseCause, ConnectionId, LinkOutput};

mod abandon;
mod authentication;
mod brokers;
pub mod creation;
mod identity;
pub mod metadata;
mod oversized;
mod refused;
mod request;
mod silence;
mod stored;
mod throttle;

pub use authentication::Login;
use authentication::{Logins, Session};
use brokers::Brokers;
use identity::Clusters;
use metadata::{Metadata, Respondent, Selection};
pub use request::{Answer, RequestKind};
use request::{Pending, Purpose};
use silence::{Activity, Silence};

/// The name that we give ourselves.
const CLIENT_ID: &str = kafka_lite::wall_clock::MIRROR_CLIENT_ID;

/// Version of ApiVersions that is asked first.
const API_VERSIONS_VERSION: i16 = 3;

#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts about one connection"
)]
#[derive(Debug)]
struct Connection<P> {
    address: Address,
    dialled_at: Duration,
    is_ready: bool,
    /// The owner has asked for it, by its address.
    is_leader: bool,
    /// It was opened beside others, for requests that any broker can answer.
    is_spare: bool,
    /// When it was last asked for metadata.
    asked_at: Option<Duration>,
    /// When it reached the centre through a stored address, and began to wait for `bootstrap`.
    deferred_at: Option<Duration>,
    versions: BTreeMap<i16, (i16, i16)>,
    pending: VecDeque<Pending<P>>,
    next_correlation_id: i32,
    deadline: Option<Duration>,
    /// Until then a large request may still be on its way, whatever the deadline says.
    sending_until: Duration,
    /// Until then the broker reads nothing from it.
    muted_until: Option<Duration>,
    /// Until then another request is expected to cause another pause.
    throttled_until: Duration,
    /// Bytes of the next answer that have come and are counted.
    arrived_bytes: u64,
    /// The last Fetch response had few records or none.
    are_fetches_small: bool,
    session: Session,
    activity: Activity,
}

/// One address that is or was dialled.
#[derive(Debug, Default)]
struct Dial {
    connection: Option<ConnectionId>,
    backoff: Backoff,
    not_before: Duration,
    /// When it last failed, unless it has accepted a connection or answered a batch since.
    failed_at: Option<Duration>,
    failed_attempt_began_at: Duration,
    /// Why it cannot be reached.
    fault: Option<String>,
    /// How often the bytes that a fetch asks for are halved: once more each time that only a part
    /// of an answer came, once less with each fetch that is answered.
    fetch_halvings: u32,
    /// The cluster that it led to last.
    cluster_id: Option<String>,
    refused: refused::Refused,
}

/// Why a request did not leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendFault {
    /// The connection is not there or has too many requests.
    Busy,
    /// The broker does not know the API.
    Unsupported,
}

/// All connections to one cluster. `P` says what a request of the owner is for, and comes back with
/// the response or when the connection is lost.
#[derive(Debug)]
pub struct Link<P> {
    bootstrap: Vec<Address>,
    brokers: Brokers,
    connections: BTreeMap<ConnectionId, Connection<P>>,
    dials: BTreeMap<Address, Dial>,
    next_connection: u64,
    logins: Option<Logins>,
    silence: Silence,
    /// The cluster ids that a broker's is compared with.
    pub clusters: Clusters,
    /// The centre's brokers and topics.
    pub metadata: Metadata,
    /// What is to be done with the sockets, oldest first.
    pub outputs: VecDeque<LinkOutput>,
    /// Warnings of the link and of its owner.
    pub warnings: Warnings,
    /// Bytes of all requests.
    pub sent_bytes: u64,
    /// Bytes of all responses.
    pub received_bytes: u64,
    /// Connections that have become ready.
    pub connects: u64,
    /// What is wrong; nothing once a broker has answered a question again.
    pub last_fault: Option<String>,
    /// The step of that fault, if the centre was reached.
    pub failed_step: Option<FailedStep>,
}

impl<P> Link<P> {
    /// A link without connections.
    pub fn new(
        bootstrap: Vec<Address>,
        own_cluster_id: &str,
        creates_topics: bool,
        login: Option<Login>,
    ) -> Self {
        Self {
            bootstrap,
            brokers: Brokers::default(),
            connections: BTreeMap::new(),
            dials: BTreeMap::new(),
            next_connection: 0,
            logins: login.map(Logins::new),
            silence: Silence::new(Duration::ZERO),
            clusters: Clusters::new(own_cluster_id),
            metadata: Metadata::new(creates_topics, None),
            outputs: VecDeque::new(),
            warnings: Warnings::default(),
            sent_bytes: 0,
            received_bytes: 0,
            connects: 0,
            last_fault: None,
            failed_step: None,
        }
    }

    /// A link that looks for topics and waits for records for as long as `patience`.
    pub fn for_downlink(
        bootstrap: Vec<Address>,
        own_cluster_id: &str,
        login: Option<Login>,
        selection: Selection,
        patience: Duration,
    ) -> Self {
        Self {
            silence: Silence::new(patience),
            metadata: Metadata::new(false, Some(selection)),
            ..Self::new(bootstrap, own_cluster_id, false, login)
        }
    }

    /// The connection is open; asks for the versions.
    pub fn handle_connected(&mut self, now: &Now, id: ConnectionId) {
        self.ask_versions(now, id, API_VERSIONS_VERSION);
    }

    fn ask_versions(&mut self, now: &Now, id: ConnectionId, version: i16) {
        let request = ApiVersionsRequest {
            client_software_name: CLIENT_ID.into(),
            client_software_version: env!("CARGO_PKG_VERSION").into(),
        };
        self.put(now, id, version, &request, Purpose::Versions(version));
    }

    /// The connection is gone; returns what was not answered.
    pub fn handle_closed(
        &mut self,
        now: &Now,
        random: &mut Random,
        id: ConnectionId,
        cause: CloseCause,
        reason: &str,
    ) -> Vec<P> {
        let Some(connection) = self.connections.remove(&id) else {
            return Vec::new();
        };
        let was_idle = connection.is_idle() || connection.is_forgotten(now);
        if let Some(dial) = self
            .dials
            .get_mut(&connection.address)
            .filter(|_| !was_idle)
        {
            dial.failed_at = Some(now.monotonic);
            dial.failed_attempt_began_at = connection.dialled_at;
        }
        if !connection.is_spare {
            self.handle_lost(now, random, &connection, cause, reason);
        }
        self.metadata.handle_closed(id);
        if !self.is_up() {
            self.metadata.mark_all_stale();
        } else if !connection.is_spare {
            (self.metadata).handle_lost_broker(&connection.address, !was_idle);
        }
        let pending = connection.pending.into_iter();
        pending.filter_map(Pending::into_owner_purpose).collect()
    }

    /// Notes the fault, and the pause before the next attempt, of a connection that was needed.
    fn handle_lost(
        &mut self,
        now: &Now,
        random: &mut Random,
        connection: &Connection<P>,
        cause: CloseCause,
        reason: &str,
    ) {
        self.silence.handle_closed(now, connection);
        let was_idle = connection.is_idle() || connection.is_forgotten(now);
        let fault = (!was_idle).then(|| format!("{}: {reason}", connection.address));
        let failed_step = if connection.session.is_refused {
            Some(FailedStep::Login)
        } else if cause == CloseCause::Other && self.lacks_login(now, connection) {
            Some(FailedStep::MissingLogin)
        } else {
            (cause == CloseCause::Tls).then_some(FailedStep::Tls)
        };
        if let Some(dial) = self.dials.get_mut(&connection.address) {
            dial.connection = None;
            if connection.arrived_bytes > 0 {
                dial.fetch_halvings = (dial.fetch_halvings + 1).min(FETCH_HALVINGS_MAX);
            }
            // A broker that closes an idle connection does nothing wrong.
            if !was_idle {
                let (first, longest) = RECONNECT_PAUSE;
                dial.not_before = if self.silence.is_urgent && failed_step.is_none() {
                    // An attempt that has waited for a timeout has had its pause.
                    let pause = dial.backoff.fail(random, first, COMMAND_RECONNECT_PAUSE);
                    connection.dialled_at + pause
                } else {
                    now.monotonic + dial.backoff.fail(random, first, longest)
                };
                dial.fault.clone_from(&fault);
            }
        }
        if let Some(fault) = &fault {
            self.failed_step = failed_step;
            self.pause_refused(now, connection, cause);
            let text = format!("connection to the centre failed: {fault}");
            self.warnings.warn(now, Kind::Connection, &text);
        }
        self.last_fault = fault.or_else(|| self.last_fault.take());
    }

    /// A listener with SASL answers ApiVersions, and closes at the next request. A timeout is no
    /// evidence of that.
    fn lacks_login(&self, now: &Now, closed: &Connection<P>) -> bool {
        let unanswered = closed.pending.front().map(|pending| &pending.purpose);
        self.logins.is_none()
            && matches!(unanswered, Some(Purpose::Identity))
            && closed
                .deadline
                .is_none_or(|deadline| now.monotonic < deadline)
    }

    /// Closes a connection ourselves.
    pub fn close(
        &mut self,
        now: &Now,
        random: &mut Random,
        id: ConnectionId,
        reason: &str,
    ) -> Vec<P> {
        self.outputs.push_back(LinkOutput::Close {
            connection: id,
            reason: reason.to_owned(),
        });
        self.handle_closed(now, random, id, CloseCause::Other, reason)
    }

    /// Bytes of a frame have come that is not whole yet: a large answer on a thin link.
    pub fn handle_arriving(&mut self, now: &Now, id: ConnectionId, bytes: u64) {
        self.received_bytes = self.received_bytes.saturating_add(bytes);
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.arrived_bytes = connection.arrived_bytes.saturating_add(bytes);
            self.silence.handle_heard(now, connection.is_ready);
            self.silence.set_deadline(now, connection);
        }
    }

    /// Bytes of records that a fetch asks a broker for, of `most` where the link carries them.
    pub fn fetch_bytes(&self, id: ConnectionId, most: i32) -> i32 {
        let connection = self.connections.get(&id);
        let dial = connection.and_then(|one| self.dials.get(&one.address));
        most >> dial.map_or(0, |dial| dial.fetch_halvings)
    }

    /// A frame came (without its length prefix); returns the answer if it is for the owner.
    ///
    /// # Errors
    /// What is wrong with it; the connection must be closed.
    pub fn handle_frame(
        &mut self,
        now: &Now,
        random: &mut Random,
        id: ConnectionId,
        frame: Vec<u8>,
    ) -> Result<Option<Answer<P>>, String> {
        let Some(answer) = self.match_answer(now, id, frame)? else {
            return Ok(None);
        };
        let is_login = matches!(answer.purpose, Purpose::Handshake | Purpose::Token);
        if !is_login && !matches!(answer.purpose, Purpose::Versions(_) | Purpose::Identity) {
            self.last_fault = None;
            self.failed_step = None;
        }
        self.review_refusals(id, answer.purpose.kind());
        match answer.purpose {
            Purpose::Versions(asked) => self.handle_versions(now, id, asked, &answer)?,
            Purpose::Handshake => self.handle_handshake(now, id, &answer.read()?)?,
            Purpose::Token => self.handle_token(now, id, &answer.read()?)?,
            Purpose::Identity => self.handle_identity(now, id, &answer.read()?)?,
            Purpose::Metadata => self.handle_metadata(now, random, id, &answer)?,
            Purpose::CreateTopics => {
                let response = answer.read()?;
                for text in self.metadata.handle_created(now, random, &response) {
                    self.warnings.warn(now, Kind::Settings, &text);
                }
            }
            Purpose::Owner(purpose, _) => {
                return Ok(Some(Answer {
                    purpose,
                    version: answer.version,
                    frame: answer.frame,
                }));
            }
        }
        Ok(None)
    }

    fn handle_metadata(
        &mut self,
        now: &Now,
        random: &mut Random,
        id: ConnectionId,
        answer: &Answer<Purpose<P>>,
    ) -> Result<(), String> {
        let response = answer.read()?;
        self.check_rebootstrap(id, &response)?;
        let Some(connection) = self.connections.get(&id) else {
            return Ok(());
        };
        let respondent = Respondent {
            address: &connection.address,
            dials: &self.dials,
        };
        let bytes = answer.frame.len() as u64;
        let listed_before = Vec::from_iter(self.metadata.addresses().cloned());
        self.metadata
            .handle_metadata(now, random, &response, bytes, respondent);
        self.repeat_after_timeout();
        if !response.brokers.is_empty() {
            self.note_brokers();
            self.close_unlisted(now, random, &listed_before);
        }
        for text in self.metadata.unmatched(&response) {
            self.warnings.warn(now, Kind::Pattern, &text);
        }
        Ok(())
    }

    /// Finds what a frame answers; `None` if the connection is gone.
    fn match_answer(
        &mut self,
        now: &Now,
        id: ConnectionId,
        frame: Vec<u8>,
    ) -> Result<Option<Answer<Purpose<P>>>, String> {
        let Some(connection) = self.connections.get_mut(&id) else {
            return Ok(None);
        };
        let pending = connection
            .pending
            .pop_front()
            .ok_or("received a response without a request")?;
        let has_more = !connection.pending.is_empty();
        self.silence.handle_heard(now, connection.is_ready);
        self.silence.handle_response(now, &pending, connection);
        self.silence.set_deadline(now, connection);
        if !has_more {
            connection.sending_until = Duration::ZERO;
        }
        let size = u64::try_from(frame.len()).unwrap_or(0).saturating_add(4);
        let new_bytes = size.saturating_sub(std::mem::take(&mut connection.arrived_bytes));
        self.received_bytes = self.received_bytes.saturating_add(new_bytes);
        if pending.api == ApiKey::Fetch {
            connection.are_fetches_small = size <= SMALL_FETCH_BYTES;
        }
        if pending.api == ApiKey::Fetch
            && pending.purpose.kind() != RequestKind::SmallFetch
            && let Some(dial) = self.dials.get_mut(&connection.address)
        {
            dial.fetch_halvings = dial.fetch_halvings.saturating_sub(1);
        }
        let (correlation_id, body) =
            decode_response_header(pending.api.table(), pending.version, &frame)
                .map_err(|error| error.to_string())?;
        if correlation_id != pending.correlation_id {
            return Err(format!(
                "response has correlation id {correlation_id}, expected {}",
                pending.correlation_id
            ));
        }
        if pending.api == ApiKey::Fetch {
            self.mute_after_fetch(now, id, body);
        }
        Ok(Some(Answer {
            purpose: pending.purpose,
            version: pending.version,
            frame: frame.into(),
        }))
    }

    fn handle_versions(
        &mut self,
        now: &Now,
        id: ConnectionId,
        asked: i16,
        answer: &Answer<Purpose<P>>,
    ) -> Result<(), String> {
        // A broker that does not know the version answers in version 0, whatever was asked.
        let old = Answer {
            purpose: (),
            version: 0,
            frame: answer.frame.clone(),
        };
        let is_old = old
            .read::<ApiVersionsResponse<'_>>()
            .is_ok_and(|response| response.error_code == ErrorCode::UnsupportedVersion);
        if is_old && asked > 0 {
            self.ask_versions(now, id, 0);
            return Ok(());
        }
        let response: ApiVersionsResponse<'_> = answer.read()?;
        if !response.error_code.is_none() {
            return Err(format!(
                "ApiVersions failed: {}",
                response.error_code.name()
            ));
        }
        let ranges = response.api_keys.iter();
        let versions = ranges
            .map(|range| (range.api_key, (range.min_version, range.max_version)))
            .collect_by_insert();
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.versions = versions;
        }
        self.log_in(now, id)
    }

    /// Requests may go to the broker from now on.
    fn handle_ready(&mut self, now: &Now, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(&id).filter(|one| !one.is_ready) {
            connection.is_ready = true;
            self.silence.handle_heard(now, true);
            self.connects += 1;
            if let Some(dial) = self.dials.get_mut(&connection.address) {
                dial.backoff.reset();
                (dial.fault, dial.failed_at) = (None, None);
            }
            let address = connection.address.clone();
            self.handle_admitted(&address);
            self.release_attempts();
        }
    }

    /// Asks for metadata and missing topics as far as they are wanted.
    pub fn drive(&mut self, now: &Now, random: &mut Random) {
        self.close_expired_spares(now, random);
        self.renew_sessions(now);
        self.resume_stored(now);
        if let Some(id) = self.leader_to_ask() {
            let request = self.metadata.begin_brokers_request(id);
            let sent = self.try_put(now, id, &request, Purpose::Metadata);
            debug_assert!(sent.is_ok(), "a ready connection takes a Metadata request");
        }
        if (self.metadata.poll_timeout()).is_none_or(|at| at > now.monotonic) {
            return;
        }
        if !self.is_up() {
            return self.dial_any(now);
        }
        let need = self.metadata.need_of_request(now);
        let Some(id) = self.choose_broker(now, &need) else {
            return;
        };
        self.handle_asked(now, id, &need);
        // The chosen connection has room, and every ready one supports Metadata.
        if let Some(request) = self.metadata.begin_creation(now, id) {
            if (self.try_put(now, id, &request, Purpose::CreateTopics)).is_err() {
                self.metadata.handle_creation_unsupported(now, random);
            }
        } else {
            let request = self.metadata.begin_request(now, id);
            let sent = self.try_put(now, id, &request, Purpose::Metadata);
            debug_assert!(sent.is_ok(), "a ready connection takes a Metadata request");
        }
    }

    /// The ready connection to an address; starts to dial if there is none.
    pub fn connection_to(&mut self, now: &Now, address: &Address) -> Option<ConnectionId> {
        let dial = self.dials.entry(address.clone()).or_default();
        let mut connections = self.connections.iter();
        let mut spare = || connections.find(|(_, spare)| spare.address == *address);
        dial.connection = dial.connection.or_else(|| spare().map(|(id, _)| *id));
        let id = match dial.connection {
            Some(id) => id,
            None if dial.not_before > now.monotonic => return None,
            None => self.dial(now, address.clone(), false),
        };
        let connection = self.connections.get_mut(&id)?;
        (connection.is_leader, connection.is_spare) = (true, false);
        connection.is_ready.then_some(id)
    }

    fn dial(&mut self, now: &Now, address: Address, is_spare: bool) -> ConnectionId {
        let id = ConnectionId(self.next_connection);
        self.next_connection += 1;
        let dial = self.dials.entry(address.clone()).or_default();
        if !is_spare {
            dial.connection = Some(id);
        }
        let connection = Connection {
            address: address.clone(),
            dialled_at: now.monotonic,
            is_ready: false,
            is_leader: false,
            is_spare,
            asked_at: None,
            deferred_at: None,
            versions: BTreeMap::new(),
            pending: VecDeque::new(),
            next_correlation_id: 0,
            arrived_bytes: 0,
            are_fetches_small: false,
            deadline: Some(now.monotonic + CONNECT_TIMEOUT),
            sending_until: Duration::ZERO,
            muted_until: None,
            throttled_until: Duration::ZERO,
            session: Session::default(),
            activity: Activity::default(),
        };
        self.connections.insert(id, connection);
        self.outputs.push_back(LinkOutput::Connect {
            connection: id,
            address,
        });
        id
    }

    /// The ready connection to an address, without dialling.
    pub fn ready_connection(&self, address: &Address) -> Option<ConnectionId> {
        let id = self.dials.get(address)?.connection?;
        self.connections.get(&id)?.is_ready.then_some(id)
    }

    /// Why an address cannot be reached, if it cannot.
    pub fn fault_of(&self, address: &Address) -> Option<&str> {
        self.dials.get(address)?.fault.as_deref()
    }

    /// Whether a request on this connection has no response yet.
    pub fn is_busy(&self, id: ConnectionId) -> bool {
        let connection = self.connections.get(&id);
        connection.is_some_and(|connection| !connection.pending.is_empty())
    }

    /// How many more requests the connection takes.
    pub fn room(&self, id: ConnectionId) -> usize {
        self.connections.get(&id).map_or(0, Connection::room)
    }

    /// The highest version of an API that both sides speak.
    ///
    /// # Errors
    /// The connection is gone, or there is no such version.
    pub fn version(&self, id: ConnectionId, api: ApiKey) -> Result<i16, SendFault> {
        let connection = self.connections.get(&id).ok_or(SendFault::Busy)?;
        let range = connection.versions.get(&api.code());
        let (first, last) = range.copied().ok_or(SendFault::Unsupported)?;
        let table = api.table();
        let version = last.min(table.last);
        if version < first.max(table.first_advertised) || !table.is_accepted(version) {
            return Err(SendFault::Unsupported);
        }
        Ok(version)
    }

    /// Sends an ordinary request in the highest common version.
    ///
    /// # Errors
    /// Why it did not leave.
    pub fn send<'a, Q: RequestMessage<'a>>(
        &mut self,
        now: &Now,
        id: ConnectionId,
        request: &Q,
        purpose: P,
    ) -> Result<(), SendFault> {
        self.send_as(now, id, request, purpose, RequestKind::Ordinary)
    }

    /// As [`Link::send`], for any kind of request.
    ///
    /// # Errors
    /// Why it did not leave.
    pub fn send_as<'a, Q: RequestMessage<'a>>(
        &mut self,
        now: &Now,
        id: ConnectionId,
        request: &Q,
        purpose: P,
        kind: RequestKind,
    ) -> Result<(), SendFault> {
        self.try_put(now, id, request, Purpose::Owner(purpose, kind))
    }

    fn try_put<'a, Q: RequestMessage<'a>>(
        &mut self,
        now: &Now,
        id: ConnectionId,
        request: &Q,
        purpose: Purpose<P>,
    ) -> Result<(), SendFault> {
        if self.room(id) == 0 {
            return Err(SendFault::Busy);
        }
        let version = self.version(id, Q::API.key)?;
        self.put(now, id, version, request, purpose);
        Ok(())
    }

    fn put<'a, Q: RequestMessage<'a>>(
        &mut self,
        now: &Now,
        id: ConnectionId,
        version: i16,
        request: &Q,
        purpose: Purpose<P>,
    ) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        let correlation_id = connection.next_correlation_id;
        let frame = match encode_request(correlation_id, Some(CLIENT_ID), version, request) {
            Ok(frame) => frame,
            Err(error) => {
                // Only a text that is too long for its field can do this, and those are checked.
                self.last_fault = Some(error.to_string());
                return;
            }
        };
        connection.next_correlation_id = correlation_id.wrapping_add(1);
        connection.pending.push_back(Pending {
            correlation_id,
            api: Q::API.key,
            version,
            purpose,
            sent_at: now.monotonic,
        });
        // A later request gives the first one no more time.
        if connection.pending.len() == 1 {
            self.silence.set_deadline(now, connection);
        }
        let size = u64::try_from(frame.byte_count()).unwrap_or(0);
        self.sent_bytes = self.sent_bytes.saturating_add(size);
        self.outputs.push_back(LinkOutput::Send {
            connection: id,
            frame,
        });
    }

    /// Gives the last request of a connection the time that it takes on the slowest link.
    pub fn allow_slow_request(&mut self, now: &Now, id: ConnectionId, bytes: u64) {
        if let Some(connection) = self.connections.get_mut(&id) {
            let sending = Duration::from_secs(bytes.div_ceil(SLOWEST_LINK_BYTES));
            connection.sending_until = connection.sending_until.max(now.monotonic) + sending;
        }
    }

    /// Whether such a request may still be on its way.
    pub fn is_sending(&self, now: &Now) -> bool {
        let mut connections = self.connections.values();
        connections.any(|one| one.sending_until > now.monotonic)
    }

    /// Every connection.
    pub fn ids(&self) -> BTreeSet<ConnectionId> {
        self.connections.keys().copied().collect_by_insert()
    }

    /// Whether a broker has said what it speaks.
    pub fn is_up(&self) -> bool {
        self.connections.values().any(|one| one.is_ready)
    }

    /// Whether nobody could be reached the last time.
    pub fn is_failing(&self) -> bool {
        // A retired address has failures for ever.
        let mut dials = self.dials.values();
        !self.is_up() && self.last_fault.is_some() && dials.any(|dial| dial.backoff.failures() > 0)
    }

    /// When a link that is failing dials again; `now` while an attempt is under way.
    pub fn next_attempt_at(&self, now: Duration) -> Duration {
        let pauses = self.dials.values().map(|dial| dial.not_before);
        let next = pauses.filter(|at| *at > now).min();
        next.filter(|_| self.connections.is_empty()).unwrap_or(now)
    }

    /// When something behind `after` is due without an input.
    pub fn poll_timeout(&self, is_wanted: bool, after: Duration) -> Option<Duration> {
        let deadlines = self.connections.values().filter_map(Connection::deadline);
        let deadlines = deadlines.chain(self.mute_ends());
        let dials = self.dials.values().filter(|dial| dial.connection.is_none());
        let dials = dials.map(|dial| dial.not_before).filter(|_| is_wanted);
        let metadata = self.spare_deadlines().chain(self.metadata.poll_timeout());
        let metadata = metadata.filter(|_| is_wanted);
        let renewals = self.connections.values();
        let renewals = renewals.filter_map(|one| one.session.renew_at());
        let renewals = renewals.filter(|_| is_wanted);
        let all = deadlines.chain(dials).chain(metadata).chain(renewals);
        all.filter(|at| *at > after).min()
    }
}

impl<P> Connection<P> {
    fn deadline(&self) -> Option<Duration> {
        let deadline = self.deadline.filter(|_| self.muted_until.is_none());
        deadline.map(|at| at.max(self.sending_until))
    }

    /// How many more requests it takes.
    fn room(&self) -> usize {
        let count = |api| self.pending.iter().filter(|one| one.api == api).count();
        let fetches = count(ApiKey::Fetch) >> (2 * usize::from(self.are_fetches_small));
        let large = REQUESTS_PER_CONNECTION_MAX.saturating_sub(count(ApiKey::Produce) + fetches);
        match self.session.is_closing || self.muted_until.is_some() {
            true => 0,
            false => {
                large.min(SMALL_REQUESTS_PER_CONNECTION_MAX.saturating_sub(self.pending.len()))
            }
        }
    }
}
