//! One MQTT connection: it feeds the client's bytes to the protocol's state machine, and performs
//! the actions that this asks for.
//!
//! The state machine is [`Connection`], here called the *core*. It does no I/O, and asks for each
//! action with an [`Output`] (an *order* in the comments below): open a session, store a message,
//! subscribe, close. A *frame* is the bytes of one packet.
//!
//! The task in [`super::reader`] calls [`MqttConnection::handle_bytes`] after each read. Then:
//! 1. `take_frames` gives the core one complete frame at a time. The rest stays in `pending`.
//! 2. A PUBLISH goes to [`super::publish`]. `carry_out` passes other outputs to their modules.
//! 3. An output that has to wait, for example for memory or a new topic, is held in the
//!    [`WaitState`], and no further frame is taken until [`MqttConnection::wait_for`] has ended.
//! 4. [`MqttConnection::flush`] writes the core's responses to the socket. A PUBACK follows later,
//!    when the batcher reports the commit to [`outcomes`].
//!
//! [`overtaking`] lets some packets pass a waiting PUBLISH, and [`postponed`] keeps publishes while
//! the disk stalls. [`pacing`] has the backpressure and the timeouts, and [`takeover`] the end of a
//! connection whose successor has arrived.
//!
//! Invariants:
//! 1. Outputs are performed in order. One that has to wait delays all later outputs and frames,
//!    apart from those two exceptions.
//! 2. The core is not borrowed while a module that could use it is called.

mod outcomes;
mod overtaking;
mod pacing;
mod postponed;
mod quota;
pub(crate) mod responses;
mod takeover;

use std::cell::{Cell, OnceCell, RefCell};
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use backpressure::memory_budget::Reservation;
use daemon_access::inflow::ClientSocket;
use daemon_access::limits::EOF_GRACE;
use daemon_config::pool::Kind;
use daemon_mqtt_storage::base::limits::MQTT_RESUME_CONNACK_WAIT;
use daemon_mqtt_storage::base::{BaseState, now_ms, refusals, stall};
use daemon_mqtt_storage::log::messages::Deliverable;
use daemon_mqtt_storage::state::owner::Holder;
use daemon_mqtt_storage::state::retained::Admission;
use daemon_node::shard::{ConnectionId, Shard};
use daemon_node_base::pool::Charge;
use daemon_runtime::notify::{Notify, Step};
use daemon_runtime::task;
use mqtt::connection::{Accepted, Closing, Connection, Obtained, Output, Wait};
use mqtt::gaps::Gaps;
use mqtt::session::Session;
use mqtt::store::Intents;
use mqtt_wire::framing::FrameStatus;
use mqtt_wire::packet::Connect;
use mqtt_wire::reason::ReasonCode;
use mqtt_wire::websocket::{Guard, WebSocket, WebSocketError};
use security::acl::ANONYMOUS;
use tracing::debug;

use self::pacing::PacketMemory;
use crate::client::deliver::{self, Deliveries};
use crate::client::publish::{Intake, Taken, must_wait_for_qos2};
use crate::client::reader::Framing;
use crate::client::registry::user_key;
use crate::client::sender::Sender;
use crate::client::turns::{run_in_turn, turn_size};
use crate::client::{ClientState, open, subscribe};
use crate::intake::publisher::Publishes;
use crate::intake::{exact, unstorable};

/// What a connection waits for, with the daemon's memory and admissions.
type WaitState = mqtt::connection::WaitState<Reservation, Admission>;

/// The packet type of a message.
const PUBLISH: u8 = 3;

/// One connection; its tasks and its unfinished publishes share it.
pub(crate) struct MqttConnection {
    id: ConnectionId,
    /// Who the client is and what it may do; not its MQTT session.
    pub(crate) session: daemon_access::Session,
    pub(crate) core: RefCell<Connection>,
    socket: Rc<ClientSocket>,
    pub(crate) sender: Sender,
    /// The layer between the socket and MQTT, where there is one.
    websocket: Option<Box<RefCell<WebSocket>>>,
    accepted_ms: u64,
    client_id: RefCell<Arc<str>>,
    /// The user name of its CONNECT.
    pub(crate) user: RefCell<Option<Arc<str>>>,
    /// The topic of its will, which the owner of its client identifier keeps.
    pub(crate) will_topic: RefCell<Option<Arc<str>>>,
    pub(crate) will_memory: Cell<Option<Charge>>,
    alias_memory: OnceCell<Charge>,
    /// Seconds that the session outlives the connection.
    pub(crate) expiry_seconds: Cell<u32>,
    deliveries: RefCell<Option<Rc<Deliveries>>>,
    pub(crate) publishes: Publishes,
    /// Of the writes that begin and end its session.
    pub(crate) session_urgency: Cell<storage_journal::flush::Urgency>,
    /// Bytes that were read and not taken yet.
    pending: RefCell<Vec<u8>>,
    /// Length of the packet that is being read, if it is not complete.
    needed_bytes: Cell<usize>,
    packet_memory: RefCell<Option<Box<PacketMemory>>>,
    /// For the publishes in `pending`, from the end of a wait until they have been taken.
    backlog_memory: RefCell<Option<Reservation>>,
    pub(crate) waiting: RefCell<WaitState>,
    /// It is listed in [`responses::Responses`].
    has_deferred_responses: Cell<bool>,
    is_busy: Cell<bool>,
    again: Cell<bool>,
    room: Notify,
    closed: Step,
}

impl MqttConnection {
    pub(crate) fn new(
        shard: &Shard,
        id: ConnectionId,
        (session, framing): (daemon_access::Session, Framing),
        socket: Rc<ClientSocket>,
        sender: Sender,
    ) -> Rc<Self> {
        let options = ClientState::of(shard).options;
        Rc::new(Self {
            id,
            session,
            core: RefCell::new(Connection::new(now_ms(shard), options)),
            socket,
            sender,
            websocket: (framing == Framing::WebSocket).then(Box::default),
            accepted_ms: now_ms(shard),
            client_id: RefCell::new("".into()),
            user: RefCell::default(),
            will_topic: RefCell::default(),
            will_memory: Cell::new(None),
            alias_memory: OnceCell::new(),
            expiry_seconds: Cell::new(0),
            deliveries: RefCell::default(),
            publishes: Publishes::default(),
            session_urgency: Cell::default(),
            pending: RefCell::default(),
            needed_bytes: Cell::new(0),
            packet_memory: RefCell::default(),
            backlog_memory: RefCell::default(),
            waiting: RefCell::default(),
            has_deferred_responses: Cell::new(false),
            is_busy: Cell::new(false),
            again: Cell::new(false),
            room: Notify::default(),
            closed: Step::default(),
        })
    }

    pub(crate) fn id(&self) -> ConnectionId {
        self.id
    }

    /// Its name for other shards.
    pub(crate) fn holder(&self, shard: &Shard) -> Holder {
        Holder {
            shard: shard.id(),
            connection: self.id,
            user: self.session.user().map(|user| user_key(user)),
            has_login: self.has_login(shard),
        }
    }

    pub(crate) fn client_id(&self) -> Arc<str> {
        Arc::clone(&self.client_id.borrow())
    }

    /// The user name that it proved, or else connected with.
    pub(crate) fn user(&self) -> Option<Arc<str>> {
        self.session
            .user()
            .cloned()
            .or_else(|| self.user.borrow().clone())
    }

    /// The user name that it proved, on a `[[listener]]` or against the password file.
    pub(crate) fn proven_user(&self, shard: &Shard) -> Option<Arc<str>> {
        match self.session.listener.is_table() {
            true => self.session.user().cloned(),
            false => self
                .user()
                .filter(|_| shard.config().mqtt_password_file.is_some()),
        }
    }

    /// The user name that it proved against the password file.
    pub(crate) fn password_user(&self, shard: &Shard) -> Option<String> {
        let user = self
            .proven_user(shard)
            .filter(|_| self.session.user().is_none());
        user.as_deref().map(str::to_owned)
    }

    /// Whether it has proved a name of its own.
    pub(crate) fn has_login(&self, shard: &Shard) -> bool {
        self.proven_user(shard)
            .is_some_and(|user| &*user != ANONYMOUS)
    }

    /// Whether neither side has closed the connection.
    pub(crate) fn is_alive(&self) -> bool {
        !self.is_closed() && !self.sender.has_peer_closed()
    }

    /// Whether a message may still be sent to the client.
    pub(crate) fn takes_deliveries(&self) -> bool {
        self.core.borrow().is_open() && !self.sender.is_shut_down() && !self.is_taken_over()
    }

    pub(crate) fn peer(&self) -> SocketAddr {
        self.session.peer
    }

    /// Time of the shard's clock in ms.
    pub(crate) fn accepted_ms(&self) -> u64 {
        self.accepted_ms
    }

    /// Whether nothing more is read.
    pub(crate) fn is_closed(&self) -> bool {
        self.waiting.borrow().is_closed()
    }

    /// What `wait` gives; `None` as soon as the connection is closed. A closed connection counts
    /// against no limit, so nothing may stay in a queue for it.
    pub(crate) async fn unless_closed<T>(&self, wait: impl Future<Output = T>) -> Option<T> {
        task::select! {
            biased;
            value = wait => Some(value),
            () = self.closed.taken() => None,
        }
    }

    /// Takes bytes of the client; false when nothing more is to be read.
    pub(crate) fn handle_bytes(self: &Rc<Self>, shard: &Rc<Shard>, bytes: &[u8]) -> bool {
        let (goes_on, fresh) = match &self.websocket {
            None => (true, bytes),
            Some(websocket) => (self.handle_framed(shard, websocket, bytes), &[][..]),
        };
        if self.packet_memory.borrow().is_some() || self.waiting.borrow().wait().is_some() {
            self.core.borrow_mut().handle_progress(now_ms(shard));
        }
        // What came before the end is still taken.
        self.resume_with(shard, fresh);
        goes_on
    }

    fn handle_framed(
        &self,
        shard: &Rc<Shard>,
        websocket: &RefCell<WebSocket>,
        bytes: &[u8],
    ) -> bool {
        let mut websocket = websocket.borrow_mut();
        let guard: Guard<'_> = &|handshake| super::origin::admit(shard, &self.session, handshake);
        self.pending.borrow_mut().reserve_exact(bytes.len());
        let taken = websocket.handle_guarded_bytes(bytes, &mut self.pending.borrow_mut(), guard);
        let answer = websocket.poll_send();
        drop(websocket);
        if let Err(error) = taken
            && !matches!(error, WebSocketError::Closed | WebSocketError::Origin)
        {
            refusals::WEBSOCKET.reached(format_args!("client at {}: {error}", self.peer()));
        }
        if !answer.is_empty() {
            self.sender.handle_response();
        }
        self.sender.send(shard, &answer, None) && taken.is_ok()
    }

    /// Takes as many frames as may be taken now.
    pub(crate) fn resume(self: &Rc<Self>, shard: &Rc<Shard>) {
        self.resume_with(shard, &[]);
    }

    /// Whole frames of `fresh` are taken without a copy, unless earlier bytes are pending.
    fn resume_with(self: &Rc<Self>, shard: &Rc<Shard>, mut fresh: &[u8]) {
        self.again.set(true);
        if self.is_busy.replace(true) {
            debug_assert!(fresh.is_empty(), "only the reader's task brings bytes");
            return;
        }
        while self.again.replace(false) {
            let (mut bytes, fresh) = (self.pending.take(), std::mem::take(&mut fresh));
            if bytes.is_empty() {
                let used = self.take_frames(shard, fresh);
                bytes = fresh.get(used..).unwrap_or_default().to_vec();
            } else {
                bytes.reserve_exact(fresh.len());
                bytes.extend_from_slice(fresh);
                if let used @ 1.. = self.take_frames(shard, &bytes) {
                    // The capacity has to shrink with the reservation.
                    bytes = bytes.split_off(used);
                }
            }
            self.take_overtaking_frames(shard, &mut bytes);
            *self.pending.borrow_mut() = bytes;
        }
        self.is_busy.set(false);
        self.backlog_memory.take();
        self.settle_input(shard);
        if let Some(fault) = self.core.borrow_mut().poll_fault() {
            refusals::report(self.peer(), &self.client_id.borrow(), &fault);
        }
        self.flush(shard);
        deliver::resume_if_parked(shard, self);
        self.room.notify();
    }

    fn take_frames(self: &Rc<Self>, shard: &Rc<Shard>, bytes: &[u8]) -> usize {
        let mut intake = Intake::new(shard, self);
        let (mut used, mut read_ms) = (0, None);
        self.needed_bytes.set(0);
        loop {
            self.carry_out(shard, &mut intake);
            if intake.base.stopping.get() || !self.waiting.borrow_mut().prepare_for_frame() {
                break;
            }
            let Some(rest @ [_, ..]) = bytes.get(used..) else {
                break;
            };
            let now_ms = *read_ms.get_or_insert_with(|| now_ms(shard));
            let Some((taken @ 1.., accepted)) = self.take_frame(shard, now_ms, rest) else {
                break;
            };
            used += taken;
            if let Some(one) = accepted
                && intake.take((one.token, one.exactly_once_id), one.message()) == Taken::MustWait
            {
                self.waiting.borrow_mut().hold(one.to_output());
            }
        }
        if self.core.borrow().awaits_confirmations() {
            self.watch_timeout(shard);
        }
        self.charge_aliases(shard);
        if self.is_closed() { bytes.len() } else { used }
    }

    /// An alias cannot be refused, so a client whose new one does not fit is disconnected.
    fn charge_aliases(self: &Rc<Self>, shard: &Rc<Shard>) {
        let bytes @ 1.. = self.core.borrow().alias_bytes() as u64 else {
            return;
        };
        let pool = shard.pool();
        let memory = (self.alias_memory).get_or_init(|| pool.charge(Kind::TopicAliases, 0));
        let has_grown = bytes > memory.bytes();
        memory.set(bytes);
        if has_grown && pool.ledger().is_exhausted_for(Kind::TopicAliases) {
            let (client_id, largest_user) = (self.client_id(), pool.largest_user());
            refusals::TOPIC_ALIASES.reached(format_args!("client {client_id:?}{largest_user}"));
            // A plain close, because some clients give up after a DISCONNECT with a reason.
            self.end(shard, ReasonCode::ServerUnavailable);
            // The core has dropped them, although the socket stays open for a moment.
            memory.set(0);
        }
    }

    /// Gives one frame to the core and returns its length, with its message if it has one; `None`
    /// when there is none to give.
    fn take_frame<'a>(
        &self,
        shard: &Shard,
        now_ms: u64,
        rest: &'a [u8],
    ) -> Option<(usize, Option<Accepted<'a>>)> {
        let mut core = self.core.borrow_mut();
        if core.is_opening() {
            // Not even looked at: the bound of its size is still that of a CONNECT.
            return None;
        }
        let status = core.poll_frame(rest);
        if !matches!(status, Ok(FrameStatus::Complete { .. }))
            && let Some(skipped) = core.skip_oversized(now_ms, rest)
        {
            return Some((skipped, None));
        }
        match status {
            Ok(FrameStatus::Complete { end }) => {
                let frame = rest.get(..end)?;
                let first_byte = *frame.first()?;
                let is_stalled = stall::is_stalled(shard);
                let mut waiting = self.waiting.borrow_mut();
                if !waiting.can_take(&core, first_byte, is_stalled, || self.has_open_requests()) {
                    return None;
                }
                let accepted = core.accept_frame(now_ms, frame);
                BaseState::of(shard).metrics.count_received_packet(end);
                // The message keeps the memory of its packet, so that it never waits uncounted.
                let memory = self.packet_memory.take();
                if let Some(memory) = memory.and_then(|it| it.into_grant()) {
                    waiting.keep_memory(memory);
                }
                Some((end, accepted))
            }
            Ok(FrameStatus::BodyMissing { end }) => {
                self.needed_bytes.set(end);
                None
            }
            Ok(FrameStatus::HeaderMissing) => None,
            Err(error) => {
                core.handle_framing_error(&error);
                Some((rest.len(), None))
            }
        }
    }

    /// Carries out the orders of the core, until there is none or one has to wait.
    fn carry_out(self: &Rc<Self>, shard: &Rc<Shard>, intake: &mut Intake<'_>) {
        while let Some(output) = self.poll_output(shard) {
            match output {
                Output::Publish {
                    token,
                    exactly_once_id,
                    ref message,
                } => {
                    if intake.take((token, exactly_once_id), message.view()) == Taken::MustWait {
                        self.waiting.borrow_mut().hold(output);
                    }
                }
                Output::Dropped(dropped) => {
                    let (topic, fault) = (&dropped.topic, &dropped.fault);
                    refusals::report(self.peer(), &self.client_id(), fault);
                    if dropped.is_acknowledged {
                        unstorable::count_acknowledged(shard, &**self, unstorable::cause_of(fault));
                    }
                    unstorable::report(shard, &**self, format_args!("topic {topic:?}: {fault}"));
                }
                Output::Open(connect) => open::start(shard, self, connect),
                Output::Close(closing) => self.handle_close(shard, closing),
                Output::Release(packet_id) if self.expiry_seconds.get() == 0 => {
                    self.core.borrow_mut().handle_released(packet_id);
                }
                Output::Release(packet_id) => {
                    exact::release(shard, Rc::<Self>::clone(self), packet_id)
                }
                Output::Subscribe(ref packet)
                    if self.publishes.may_match_exact(packet)
                        && must_wait_for_qos2(shard, self) =>
                {
                    self.waiting.borrow_mut().hold(output);
                }
                Output::Subscribe(packet) => match subscribe::take_turn(shard, self) {
                    Some(turn) => subscribe::subscribe(shard, self, packet, turn),
                    None => self.waiting.borrow_mut().hold(Output::Subscribe(packet)),
                },
                Output::Unsubscribe(packet) => subscribe::unsubscribe(shard, self, packet),
                Output::Delivered(packet_id) => {
                    if let Some(deliveries) = self.deliveries_if_any() {
                        deliveries.handle_puback(shard, self, packet_id);
                    }
                }
                Output::Received(packet_id) => deliver::handle_pubrec(shard, self, packet_id),
                Output::Completed(packet_id) => {
                    if let Some(deliveries) = self.deliveries_if_any() {
                        deliveries.handle_pubcomp(shard, self, packet_id);
                    }
                }
            }
        }
    }

    fn poll_output(&self, shard: &Shard) -> Option<Output> {
        let mut waiting = self.waiting.borrow_mut();
        waiting.poll_output(&mut self.core.borrow_mut(), stall::is_stalled(shard))
    }

    /// Takes no further output or frame until `work` has ended.
    pub(crate) fn wait_for<F>(self: &Rc<Self>, shard: &Rc<Shard>, wait: Wait, work: F)
    where
        F: AsyncFnOnce(Rc<Shard>, Rc<Self>) -> Obtained<Reservation, Admission> + 'static,
    {
        self.waiting.borrow_mut().begin_wait(wait);
        let (shard, this) = (Rc::clone(shard), Rc::clone(self));
        task::spawn(async move {
            let obtained = work(Rc::clone(&shard), Rc::clone(&this)).await;
            this.waiting.borrow_mut().handle_wait_ended(obtained);
            this.resume(&shard);
        });
    }

    /// What is sent to this subscriber; made with its first subscription.
    pub(crate) fn deliveries(&self, shard: &Shard) -> Rc<Deliveries> {
        let limits = self.core.borrow().receive_limits();
        let mut deliveries = self.deliveries.borrow_mut();
        let made = || Deliveries::new(shard, limits, &Session::default(), Gaps::default());
        Rc::clone(deliveries.get_or_insert_with(made))
    }

    /// What is sent to this subscriber, if it has subscribed.
    pub(crate) fn deliveries_if_any(&self) -> Option<Rc<Deliveries>> {
        self.deliveries.borrow().clone()
    }

    /// The session expiry that DISCONNECT named.
    pub(crate) fn closing_expiry(&self) -> Option<u32> {
        self.waiting.borrow().closing()?.session_expiry_seconds
    }

    /// Whether the way in which it was closed asks for its will.
    pub(crate) fn leaves_will(&self) -> bool {
        let closing = self.waiting.borrow().closing();
        closing.is_some_and(|closing| closing.publishes_will)
    }

    /// The session is open, or the client is refused.
    pub(crate) fn handle_opened(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        connect: &Connect,
        opened: Result<open::Opened, ReasonCode>,
    ) {
        match opened {
            Ok(opened) => self.enter(shard, connect, opened),
            Err(reason) => self.core.borrow_mut().handle_refused(reason),
        }
        self.resume(shard);
    }

    fn enter(self: &Rc<Self>, shard: &Rc<Shard>, connect: &Connect, opened: open::Opened) {
        self.charge_early_packets(shard);
        if connect.keep_alive_seconds == 0 {
            self.sender.start_probes();
        }
        *self.client_id.borrow_mut() = opened.client_id;
        (ClientState::of(shard).report_activity)(shard, self, None);
        self.expiry_seconds.set(connect.session_expiry_seconds);
        let received_ids = &opened.opened.received_ids;
        if !received_ids.is_empty() {
            let intents = &self.publishes.exact().intents;
            intents.replace(Intents::resumed(received_ids));
        }
        let session = opened.session;
        self.core
            .borrow_mut()
            .handle_opened(now_ms(shard), connect, opened.opened);
        if session.has_deliveries() {
            let limits = self.core.borrow().receive_limits();
            let deliveries = Deliveries::new(shard, limits, &session, opened.gaps);
            *self.deliveries.borrow_mut() = Some(Rc::clone(&deliveries));
            self.wait_for(shard, Wait::Session, async move |shard, this| {
                let turn = ClientState::of(&shard)
                    .turns
                    .subscribing
                    .reserve(turn_size(&shard))
                    .await;
                run_in_turn(turn, Box::pin(this.resume_session(&shard, &session))).await;
                Obtained::Nothing
            });
            deliver::release(shard, self, &deliveries, &deliveries.awaiting_pubcomp());
        }
        self.watch_timeout(shard);
    }

    /// Resumes the subscriptions, and lets the CONNACK leave.
    async fn resume_session(self: &Rc<Self>, shard: &Rc<Shard>, session: &Session) {
        let mut resumed = pin!(subscribe::start(shard, self, session));
        let in_time = task::timeout(MQTT_RESUME_CONNACK_WAIT, &mut resumed).await;
        if self.delays_connack() {
            self.waiting.borrow_mut().begin_wait(Wait::Subscriptions);
            self.handle_own_pause(shard);
        }
        self.flush(shard);
        self.deliveries(shard).give_room();
        if in_time.is_err() {
            resumed.await;
        }
    }

    /// See [`WaitState::delays_connack`].
    pub(crate) fn delays_connack(&self) -> bool {
        self.waiting.borrow().delays_connack()
    }

    fn handle_close(&self, shard: &Rc<Shard>, closing: Closing) {
        debug!(peer = %self.peer(), client = %self.client_id(), reason = ?closing.reason, "MQTT connection closed");
        self.waiting.borrow_mut().handle_closed(closing);
        (ClientState::of(shard).report_activity)(shard, self, Some(closing.reason));
        self.closed.take();
        self.flush(shard);
        if let Some(websocket) = &self.websocket {
            let last = websocket.borrow_mut().close();
            // It is over anyway.
            let _sent: bool = self.sender.send(shard, &last, None);
        }
        self.sender.shut_down();
        self.room.notify();
    }

    /// The socket has ended, or is about to: gives back what the connection holds.
    pub(crate) fn handle_lost(self: &Rc<Self>, shard: &Rc<Shard>) {
        if self.is_taken_over() {
            return self.give_way(shard);
        }
        self.core.borrow_mut().handle_lost();
        loop {
            let output = self.core.borrow_mut().poll_output();
            match output {
                Some(Output::Close(closing)) => self.handle_close(shard, closing),
                Some(_) => {}
                None => break,
            }
        }
        self.discard_input();
    }

    fn discard_input(&self) {
        self.waiting.borrow_mut().discard();
        self.pending.take();
        self.packet_memory.take();
        self.socket.release();
    }

    /// Ends the connection from this side.
    pub(crate) fn end(self: &Rc<Self>, shard: &Rc<Shard>, reason: ReasonCode) {
        self.core.borrow_mut().handle_end(reason);
        self.waiting.borrow_mut().discard();
        self.resume(shard);
    }

    /// Ends the connection after a failure in a cluster, so that the client reconnects and sends
    /// again what is not acknowledged.
    pub(crate) fn give_up(self: &Rc<Self>, shard: &Rc<Shard>) {
        self.publishes.sequence.abort();
        self.end(shard, ReasonCode::ServerUnavailable);
    }

    /// Ends the connection when nothing waits for a commit.
    pub(crate) fn end_when_idle(self: &Rc<Self>, shard: &Rc<Shard>) {
        if self.core.borrow().waiting_publishes() == 0 {
            self.end(shard, ReasonCode::ServerShuttingDown);
        } else {
            self.flush(shard);
        }
    }

    /// The client has closed its side: what it sent before is still taken, whatever it waits for.
    pub(crate) async fn finish_held(&self, shard: &Shard) {
        let finished = async {
            while !self.is_closed() && self.has_held() && !self.must_give_way(shard) {
                self.room.wait().await;
            }
        };
        // Whoever waits longer is not served by this.
        let _late: Result<(), task::Elapsed> = task::timeout(EOF_GRACE, finished).await;
    }

    /// Whether a SUBSCRIBE or an UNSUBSCRIBE has no response yet.
    fn has_open_requests(&self) -> bool {
        self.deliveries_if_any()
            .is_some_and(|it| !it.response_turns.is_idle())
    }

    fn has_held(&self) -> bool {
        let core = self.core.borrow();
        let waiting = self.waiting.borrow();
        let waits = core.is_opening()
            || waiting.wait().is_some()
            || self.has_open_requests()
            || core.waiting_publishes() > 0;
        waiting.output_count() > 0
            || (self.has_open_requests() && self.expiry_seconds.get() > 0)
            || waits && !self.pending.borrow().is_empty()
    }

    /// Sends what the core has to say.
    pub(crate) fn flush(&self, shard: &Rc<Shard>) {
        self.flush_with(shard, None);
    }

    /// As [`MqttConnection::flush`], then the payload of a message. The socket must not be behind.
    pub(crate) fn flush_with(&self, shard: &Rc<Shard>, message: Option<&Deliverable>) {
        if self.delays_connack() {
            debug_assert!(message.is_none(), "no message is sent before the CONNACK");
            return;
        }
        let mut bytes = self.core.borrow_mut().poll_send();
        if bytes.is_empty() {
            return;
        }
        BaseState::of(shard).metrics.count_sent_packets(&bytes);
        if bytes.first().is_some_and(|first| first >> 4 != PUBLISH) {
            self.sender.handle_response();
        }
        if let Some(websocket) = &self.websocket {
            let payload_bytes = message.map_or(0, Deliverable::payload_bytes);
            bytes = websocket.borrow().frame_head(&bytes, payload_bytes);
        }
        if self.sender.send(shard, &bytes, message) {
            return self.core.borrow_mut().reuse_send_buffer(bytes);
        }
        let (client_id, peer) = (self.client_id(), self.peer());
        refusals::SEND_BACKLOG.reached(format_args!("client {client_id:?} at {peer}"));
        self.core.borrow_mut().handle_lost();
        self.sender.shut_down();
    }

    /// Waits until the task that writes has let the socket go.
    pub(crate) async fn finish_sending(&self) {
        self.sender.finish().await;
    }
}
