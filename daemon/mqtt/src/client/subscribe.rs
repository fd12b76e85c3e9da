//! SUBSCRIBE and UNSUBSCRIBE, and the subscriptions of a session that resumes.
//!
//! A request takes effect when it is read. A task then finds its cursors and its retained state,
//! stores the session and responds, while the connection reads on.
//!
//! Invariants:
//! 1. Requests get their cursors, and their responses, in the order in which they were read.
//! 2. The session is stored before the response leaves, unless the disk [stalls](stall).
//! 3. Nothing here waits for the client.
//!
//! Source: MQTT 5.0 §3.8, §3.10, §4.8.2.

use std::rc::Rc;
use std::sync::Arc;

use backpressure::memory_budget::Reservation;
use daemon_mqtt_storage::base::limits::{
    MQTT_FILTERS_PER_TURN, MQTT_REQUEST_BYTES, MQTT_SUBSCRIPTIONS_MAX,
};
use daemon_mqtt_storage::base::stall::Purpose;
use daemon_mqtt_storage::base::{refusals, role, stall};
use daemon_mqtt_storage::state::retained::StateAtCut;
use daemon_mqtt_storage::state::{retained, sessions};
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt::connection::{Obtained, Wait};
use mqtt::limits::SESSION_REWRITTEN_SUBSCRIPTIONS_MAX;
use mqtt::live::CutId;
use mqtt::session::{Session, Subscription};
use mqtt_wire::filter::{is_shared, split_shared};
use mqtt_wire::message::Qos;
use mqtt_wire::packet::{FilterRequest, RetainHandling, Subscribe, Unsubscribe};
use mqtt_wire::reason::ReasonCode;
use storage_segments::disk::Clock as _;

use crate::client::connection::MqttConnection;
use crate::client::deliver::{self, Deliveries};
use crate::client::owed::Values;
use crate::client::turns::{run_in_turn, turn_size};
use crate::client::{ClientState, member, missed_values, open, owed, sys};
use crate::routing::RoutingState;
use crate::routing::live::cut::Cut;
use crate::routing::live::{Receiver as _, successors};

/// Starts the subscriptions of a SUBSCRIBE now. SUBACK follows, and then what is retained.
pub(crate) fn subscribe(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    packet: Subscribe,
    turn: Reservation,
) {
    let mut request = Request::new(shard, connection, &packet);
    if packet.filters.len() <= MQTT_FILTERS_PER_TURN {
        request.take_all(&packet.filters);
        let rest = run_in_turn(turn, Box::pin(request.start()));
        return respond_later(shard, connection, filter_bytes(&packet), rest);
    }
    let rest = async move {
        for filters in packet.filters.chunks(MQTT_FILTERS_PER_TURN) {
            request.take_all(filters);
            request.shard.yield_now().await;
        }
        request.start().await;
    };
    respond_later(shard, connection, None, run_in_turn(turn, Box::pin(rest)));
}

/// The turn for a SUBSCRIBE; `None` when the connection has to wait for it.
pub(crate) fn take_turn(shard: &Rc<Shard>, connection: &Rc<MqttConnection>) -> Option<Reservation> {
    // A packet that needed memory to be read is limited by that.
    let obtained = connection.waiting.borrow_mut().take_memory();
    let turn = obtained.or_else(|| free_turn(shard));
    if turn.is_none() {
        connection.wait_for(shard, Wait::Subscriptions, async |shard, connection| {
            let turn = ClientState::of(&shard)
                .turns
                .subscribing
                .reserve(turn_size(&shard));
            let turn = connection.unless_closed(turn).await;
            turn.map_or(Obtained::Nothing, Obtained::Memory)
        });
    }
    turn
}

/// The turn for a SUBSCRIBE, if there is one now.
pub(crate) fn free_turn(shard: &Shard) -> Option<Reservation> {
    ClientState::of(shard)
        .turns
        .subscribing
        .try_reserve(turn_size(shard))
}

/// Whether the connection would read on during this request.
pub(crate) fn needs_no_pause(shard: &Shard, packet: &Subscribe) -> bool {
    packet.filters.len() <= MQTT_FILTERS_PER_TURN
        && filter_bytes(packet).is_some_and(|bytes| reserve(shard, bytes).is_some())
}

/// `None` with a shared subscription. That starts on its group's shard, so the next packet waits.
fn filter_bytes(packet: &Subscribe) -> Option<usize> {
    let filters = packet.filters.iter().map(|request| &request.filter);
    filters
        .map(|filter| (!is_shared(filter)).then(|| Subscription::size_bytes(filter)))
        .sum()
}

/// When all devices return after an outage, their requests also take memory that appends leave.
fn reserve(shard: &Shard, filter_bytes: usize) -> Option<Reservation> {
    let bytes = filter_bytes + MQTT_REQUEST_BYTES;
    stall::try_reserve(shard, Purpose::Requests, bytes).or_else(|| {
        shard
            .budgets()
            .requests
            .try_reserve_leaving_half(bytes as u64)
    })
}

/// Runs the rest of a request. The connection reads on meanwhile if there is memory for it.
fn respond_later(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    filter_bytes: Option<usize>,
    rest: impl Future<Output = ()> + 'static,
) {
    let deliveries = connection.deliveries(shard);
    let rest = Box::pin(rest);
    let rest = async move {
        rest.await;
        deliveries.handle_request_ended();
    };
    let Some(memory) = filter_bytes.and_then(|bytes| reserve(shard, bytes)) else {
        return connection.wait_for(shard, Wait::Subscriptions, async |_, _| {
            rest.await;
            Obtained::Nothing
        });
    };
    let shard = Rc::clone(shard);
    let connection = Rc::clone(connection);
    task::spawn(async move {
        rest.await;
        drop(memory);
        connection.resume(&shard);
    });
}

/// A request has changed the session. Returns the number of that change, for [`save`].
fn count_change(deliveries: &Deliveries) -> u64 {
    deliveries
        .change_count
        .set(deliveries.change_count.get() + 1);
    deliveries.change_count.get()
}

/// Stores a change, unless an earlier request of the same burst has done so. Of a large session
/// only the changes are written, and the whole session follows a second later.
async fn save(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, change: u64) -> bool {
    let deliveries = connection.deliveries(shard);
    if change <= deliveries.saved_change_count.get() {
        return true;
    }
    let change_count = deliveries.change_count.get();
    let is_saved = open::save_now(shard, connection).await;
    if is_saved {
        deliveries.saved_change_count.set(change_count);
    }
    if deliveries.counts().0 > SESSION_REWRITTEN_SUBSCRIPTIONS_MAX {
        deliver::schedule_save(shard, &deliveries);
    }
    is_saved
}

/// A SUBSCRIBE in progress.
struct Request {
    shard: Rc<Shard>,
    connection: Rc<MqttConnection>,
    deliveries: Rc<Deliveries>,
    packet_id: u16,
    identifier: Option<u32>,
    /// The filters beyond the limit of one packet.
    excess_count: usize,
    /// One for each filter.
    reasons: Vec<ReasonCode>,
    /// The new filters, with their positions in `reasons`.
    added: Vec<(usize, Arc<str>)>,
    /// A subscription was added, or has other options now.
    is_changed: bool,
    /// The filters whose retained messages are to be sent.
    retained_filters: Vec<Arc<str>>,
}

impl Request {
    fn new(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, packet: &Subscribe) -> Box<Self> {
        let deliveries = connection.deliveries(shard);
        Box::new(Self {
            shard: Rc::clone(shard),
            connection: Rc::clone(connection),
            packet_id: packet.packet_id,
            identifier: packet.identifier,
            excess_count: packet.excess_count,
            deliveries,
            reasons: Vec::new(),
            added: Vec::new(),
            is_changed: false,
            retained_filters: Vec::new(),
        })
    }

    fn take_all(&mut self, filters: &[FilterRequest]) {
        for filter in filters {
            let reason = self.take(filter);
            self.reasons.push(reason);
        }
    }

    /// Takes one filter, and returns its reason code.
    fn take(&mut self, request: &FilterRequest) -> ReasonCode {
        let filter = &request.filter;
        if let Some(refusal) = request.refusal() {
            let rule = "a filter has at most 1024 bytes and 201 levels, and no control characters";
            refusals::FILTER.reached(format_args!("{rule}: {}", self.describe(filter)));
            return refusal;
        }
        if !self.is_allowed(filter) {
            return ReasonCode::NotAuthorized;
        }
        let earlier = self.deliveries.subscription(filter);
        if !self.put(request, earlier.as_ref()) {
            self.report_too_many(filter);
            return ReasonCode::QuotaExceeded;
        }
        if earlier.is_none() {
            self.added.push((self.reasons.len(), Arc::clone(filter)));
        }
        if !is_shared(filter) && !self.deliveries.has_ended() {
            self.deliveries
                .register(&self.shard, &self.connection)
                .subscribe(filter);
            let wants_retained = match request.retain_handling {
                RetainHandling::Send => true,
                RetainHandling::SendIfNew => earlier.is_none(),
                RetainHandling::Never => false,
            };
            self.retained_filters
                .extend(wants_retained.then(|| Arc::clone(filter)));
        }
        match request.qos {
            Qos::AtMostOnce => ReasonCode::Success,
            Qos::AtLeastOnce => ReasonCode::GrantedQos1,
            Qos::ExactlyOnce => ReasonCode::GrantedQos2,
        }
    }

    /// Asks the ACLs, and notes their decision for the verdict.
    fn is_allowed(&self, filter: &str) -> bool {
        let is_allowed = self.connection.may_subscribe(&self.shard, filter);
        let unshared = split_shared(filter).map_or(filter, |(_, unshared)| unshared);
        let mut refused = ClientState::of(&self.shard).refused_filters.borrow_mut();
        let user = self.connection.user();
        let user = user.as_deref().unwrap_or_default();
        refused.handle_subscribe(self.shard.clock().now(), user, unshared, is_allowed);
        is_allowed
    }

    fn report_too_many(&self, filter: &str) {
        let (subscription, largest_user) =
            (self.describe(filter), self.shard.pool().largest_user());
        refusals::SUBSCRIPTIONS.reached(format_args!("{subscription}{largest_user}"));
    }

    fn describe(&self, filter: &str) -> String {
        format!(
            "client {:?}, filter {filter:?}",
            self.connection.client_id()
        )
    }

    /// Adds a subscription, or replaces the earlier one to its filter. False at a limit.
    fn put(&mut self, request: &FilterRequest, earlier: Option<&Subscription>) -> bool {
        let subscription = Subscription {
            filter: request.filter.to_string(),
            qos: request.qos.level(),
            no_local: request.no_local,
            retain_as_published: request.retain_as_published,
            identifier: self.identifier,
        };
        if earlier == Some(&subscription) {
            return true;
        }
        let router = &RoutingState::of(&self.shard).router;
        let count_max = if router.accepts_subscriptions(&self.shard) {
            MQTT_SUBSCRIPTIONS_MAX
        } else {
            0
        };
        let is_taken = self
            .deliveries
            .subscriptions
            .borrow_mut()
            .put(subscription, count_max);
        self.is_changed |= is_taken;
        is_taken
    }

    /// Makes the cut at the call. The future does the rest.
    fn start(mut self: Box<Self>) -> impl Future<Output = ()> {
        let added = self.added.iter().map(|(_, filter)| filter);
        let own_filters = Vec::from_iter(added.filter(|it| !is_shared(it)).cloned());
        let (cut, state) = make_cut(
            &self.shard,
            &self.deliveries,
            own_filters,
            &self.retained_filters,
        );
        let mut joins = Vec::new();
        for (index, group) in self.added.iter().filter(|(_, filter)| is_shared(filter)) {
            joins.push((*index, task::spawn_joinable(self.join(Arc::clone(group)))));
        }
        let confirmed = sessions::confirm(&self.shard);
        let opening_turn = self.deliveries.opening_turns.take();
        let lookup_turn = self.deliveries.lookup_turns.take();
        let response_turn = self.deliveries.response_turns.take();
        async move {
            let cut_id = cut.id;
            opening_turn.wait().await;
            for (index, joined) in joins {
                if let Err(reason) = joined.await {
                    self.refuse(index, reason);
                }
            }
            // Boxed, so that their states take no memory while the request waits for its turn.
            Box::pin(self.refuse_beyond_session_limit()).await;
            Box::pin(deliver::start_filters(
                &self.shard,
                &self.connection,
                cut,
                self.is_changed,
            ))
            .await;
            drop(opening_turn);
            lookup_turn.wait().await;
            let wanted = self
                .retained_filters
                .iter()
                .map(|it| (Arc::clone(it), ""))
                .collect();
            if Box::pin(look_up(
                &self.shard,
                &self.connection,
                confirmed,
                state,
                wanted,
            ))
            .await
            {
                let change = count_change(&self.deliveries);
                drop(lookup_turn);
                response_turn.wait().await;
                Box::pin(self.respond(cut_id, change)).await;
            }
        }
    }

    fn join(&self, group: Arc<str>) -> impl Future<Output = Result<(), ReasonCode>> + use<> {
        let shard = Rc::clone(&self.shard);
        let connection = Rc::clone(&self.connection);
        let deliveries = Rc::clone(&self.deliveries);
        async move { member::join(&shard, &connection, &deliveries, &group).await }
    }

    /// Takes a new subscription back. It has not got a message yet.
    fn refuse(&mut self, index: usize, reason: ReasonCode) {
        for (_, filter) in self
            .added
            .extract_if(.., |(position, _)| *position == index)
        {
            self.deliveries.drop_subscription(&filter);
        }
        if let Some(granted) = self.reasons.get_mut(index) {
            *granted = reason;
        }
    }

    /// Only the shard that owns the session knows how much it may still store.
    async fn refuse_beyond_session_limit(&mut self) {
        let mut free_bytes = open::free_bytes(&self.shard, &self.connection).await;
        for (index, filter) in self.added.clone() {
            if free_bytes == 0 {
                self.report_too_many(&filter);
                self.refuse(index, ReasonCode::QuotaExceeded);
                member::unsubscribe(&self.shard, &self.deliveries, &filter).await;
                self.shard.yield_if_due().await;
            }
            free_bytes = free_bytes.saturating_sub(Subscription::size_bytes(&filter));
        }
    }

    async fn respond(&mut self, cut: CutId, change: u64) {
        let Self {
            shard,
            connection,
            deliveries,
            reasons,
            ..
        } = self;
        if connection.is_closed() {
            return;
        }
        // What is owed is stored with the subscription: a crash after SUBACK must not forget it.
        // Most clients repeat their subscriptions at each connect, and those are stored already.
        if self.is_changed && !save(shard, connection, change).await {
            return connection.end(
                shard,
                role::failure_reason(shard, ReasonCode::QuotaExceeded),
            );
        }
        if self.excess_count > 0 {
            refusals::PACKET_FIELDS.reached(format_args!("client {:?}", connection.client_id()));
            reasons.resize(reasons.len() + self.excess_count, ReasonCode::QuotaExceeded);
        }
        connection
            .core
            .borrow_mut()
            .handle_subscribed(self.packet_id, reasons);
        connection.flush(shard);
        member::start(shard, connection, deliveries);
        sys::start(shard, connection, deliveries, &self.retained_filters);
        owed::start(shard, connection, deliveries, cut);
    }
}

/// Starts new filters now, and holds later messages until [`owed::start`] has done its work.
fn make_cut(
    shard: &Rc<Shard>,
    deliveries: &Rc<Deliveries>,
    mut filters: Vec<Arc<str>>,
    retained_filters: &[Arc<str>],
) -> (Cut, Option<StateAtCut>) {
    let is_first = !filters.is_empty() && deliveries.has_only_new_filters(filters.len());
    let has_retained = !retained_filters.is_empty();
    filters.extend_from_slice(retained_filters);
    filters.sort_unstable();
    filters.dedup();
    let cut = Cut::make(
        shard,
        Rc::<Deliveries>::clone(deliveries),
        &filters,
        is_first,
        has_retained,
    );
    deliveries.subscriptions.borrow_mut().handle_cut(cut.id);
    owed::hold_later_messages(deliveries, cut.id);
    let state = has_retained.then(|| StateAtCut {
        shard: Rc::clone(shard),
        cut: cut.id,
    });
    (cut, state)
}

/// Looks up the retained messages of filters, each from a topic on, once they are loaded and known
/// to be the cluster's latest. False if the connection has ended.
async fn look_up(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    confirmed: impl Future<Output = bool>,
    state: Option<StateAtCut>,
    wanted: Vec<(Arc<str>, &str)>,
) -> bool {
    let work = async {
        if !retained::wait_until_loaded(shard).await || !confirmed.await {
            connection.end(shard, ReasonCode::ServerUnavailable);
        } else if let Some(state) = state {
            connection
                .deliveries(shard)
                .owed
                .look_up(shard, state, &wanted)
                .await;
        }
    };
    connection.unless_closed(work).await;
    !connection.is_closed()
}

/// Drops the filters of an UNSUBSCRIBE now. UNSUBACK follows.
pub(crate) fn unsubscribe(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, packet: Unsubscribe) {
    let deliveries = connection.deliveries(shard);
    let Unsubscribe {
        packet_id, filters, ..
    } = packet;
    if connection.expiry_seconds.get() > 0 {
        deliveries.add_live_orphans();
    }
    let reasons =
        Vec::from_iter(
            filters
                .iter()
                .map(|filter| match deliveries.drop_subscription(filter) {
                    true => ReasonCode::Success,
                    false => ReasonCode::NoSubscriptionExisted,
                }),
        );
    let groups = Vec::from_iter(filters.into_iter().filter(|filter| is_shared(filter)));
    // The next packet may join such a group again, and has to wait.
    let bytes = groups.is_empty().then_some(reasons.len());
    let change = count_change(&deliveries);
    let turn = deliveries.response_turns.take();
    let own_shard = Rc::clone(shard);
    let client = Rc::clone(connection);
    respond_later(shard, connection, bytes, async move {
        turn.wait().await;
        for group in &groups {
            member::unsubscribe(&own_shard, &deliveries, group).await;
        }
        if !Box::pin(save(&own_shard, &client, change)).await {
            return client.end(&own_shard, ReasonCode::QuotaExceeded);
        }
        client
            .core
            .borrow_mut()
            .handle_unsubscribed(packet_id, &reasons);
    });
}

/// Goes on where a session that was resumed had ended.
pub(crate) async fn start(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, session: &Session) {
    let deliveries = connection.deliveries(shard);
    successors::take(shard, connection.client_id(), deliveries.live()).await;
    let saved = session.retained.iter();
    let wanted = Vec::from_iter(saved.map(|(filter, from)| (Arc::from(&**filter), &**from)));
    let (cut, state) = resume_retained(shard, &deliveries, &wanted).unzip();
    deliver::resume_sources(shard, connection, &deliveries, session, cut).await;
    sys::start(shard, connection, &deliveries, &[]);
    if let Some(cut) = state.as_ref().map(|state| state.cut) {
        let start_ms = Box::pin(deliver::backlog_start_ms(shard, &deliveries)).await;
        deliveries.owed.select(cut, Values::Before(start_ms));
        let confirmed = sessions::confirm(shard);
        if !Box::pin(look_up(shard, connection, confirmed, state, wanted)).await {
            return;
        }
        owed::start(shard, connection, &deliveries, cut);
    }
    for one in session.subscriptions.iter().filter(|one| one.is_shared()) {
        if !connection.may_subscribe(shard, &one.filter) {
            // The session may have been another user's, or the rules have changed.
            deliveries.drop_subscription(&one.filter);
            continue;
        }
        let group = one.filter.as_str().into();
        if let Err(reason) = member::join(shard, connection, &deliveries, &group).await {
            return connection.end(shard, reason);
        }
    }
    member::start(shard, connection, &deliveries);
    missed_values::handle_resumed(shard, connection);
}

/// The present state of the retained messages that a session has not got. See [`Values`].
fn resume_retained(
    shard: &Rc<Shard>,
    deliveries: &Rc<Deliveries>,
    wanted: &[(Arc<str>, &str)],
) -> Option<(Cut, StateAtCut)> {
    if wanted.is_empty() {
        return None;
    }
    let filters = Vec::from_iter(wanted.iter().map(|(filter, _)| Arc::clone(filter)));
    let (cut, state) = make_cut(shard, deliveries, Vec::new(), &filters);
    Some(cut).zip(state)
}

/// Sends the retained values that an earlier stage has left out, as after another SUBSCRIBE.
pub(crate) fn send_deferred(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, values: Values) {
    let deliveries = connection.deliveries(shard);
    let filters = Vec::from_iter(deliveries.owed.backlog.borrow().deferred().into_keys());
    if filters.is_empty() || deliveries.has_ended() {
        return;
    }
    let (cut, state) = make_cut(shard, &deliveries, Vec::new(), &filters);
    let cut_id = cut.id;
    deliveries.owed.select(cut_id, values);
    let opening_turn = deliveries.opening_turns.take();
    let lookup_turn = deliveries.lookup_turns.take();
    let response_turn = deliveries.response_turns.take();
    let shard = Rc::clone(shard);
    let connection = Rc::clone(connection);
    task::spawn(async move {
        opening_turn.wait().await;
        deliver::start_filters(&shard, &connection, cut, false).await;
        drop(opening_turn);
        response_turn.wait().await;
        // A SUBSCRIBE in an earlier turn may have taken some over.
        let deferred = deliveries.owed.backlog.borrow().deferred();
        let wanted = deferred
            .iter()
            .map(|(filter, from)| (Arc::clone(filter), &**from));
        let confirmed = sessions::confirm(&shard);
        if look_up(&shard, &connection, confirmed, state, wanted.collect()).await {
            owed::start(&shard, &connection, &deliveries, cut_id);
        }
        drop(lookup_turn);
        drop(response_turn);
        connection.resume(&shard);
    });
}
