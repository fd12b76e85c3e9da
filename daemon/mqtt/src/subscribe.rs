//! SUBSCRIBE and UNSUBSCRIBE, and the subscriptions of a session that goes on.
//!
//! Invariants        1. a subscription is stored and in force before its SUBACK leaves. 2. what is
//!                      retained comes behind the SUBACK, and never for a shared subscription.
//!                   3. nothing here waits for the client: it is not heard until this is done.
//!                   4. the connection's earlier publishes are committed before a subscription
//!                      begins, so it gets none of them except as retained messages.
//!                   While the disk [stalls](stall), 1 and 4 wait for no commit.
//! Source            MQTT 5.0 §3.8, §3.10, §4.8.2.

use std::rc::Rc;
use std::sync::Arc;

use mqtt::filter::is_shared;
use mqtt::limits::SESSION_REWRITTEN_SUBSCRIPTIONS_MAX;
use mqtt::message::Qos;
use mqtt::packet::{FilterRequest, RetainHandling, Subscribe, Unsubscribe};
use mqtt::reason::ReasonCode;
use mqtt::session::{Session, Subscription};
use node::shard::Shard;

use super::connection::MqttConnection;
use super::deliver::{self, Deliveries};
use super::live::{Receiver as _, stall, successors};
use super::{home, member, open, owed, refusals, retained, sessions, sys};
use crate::MqttService;
use crate::limits::MQTT_FILTERS_PER_TURN;

/// Takes the filters of a SUBSCRIBE; SUBACK leaves, then what is retained.
pub(super) async fn subscribe(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    subscribe: Subscribe,
) {
    let ready = async {
        stall::unless_stalled(shard, connection.exact.ended()).await;
        stall::unless_stalled(shard, connection.appends.ended()).await;
        is_retained_current(shard, connection).await
    };
    if connection.unless_closed(ready).await != Some(true) {
        return;
    }
    let deliveries = connection.deliveries(shard);
    owed::hold_later_messages(&deliveries);
    let service = shard.service::<MqttService>();
    let mut request = Request {
        shard,
        connection,
        deliveries: &deliveries,
        identifier: subscribe.identifier,
        free_bytes: open::free_bytes(shard, connection).await,
        count_max: service.subscriptions_max(shard, &deliveries, subscribe.filters.len()),
        is_changed: false,
        retained_filters: Vec::new(),
    };
    let mut reasons = Vec::new();
    for filters in subscribe.filters.chunks(MQTT_FILTERS_PER_TURN) {
        if !reasons.is_empty() {
            shard.yield_now().await;
        }
        for filter in filters {
            reasons.push(request.take(filter).await);
        }
    }
    if subscribe.excess_count > 0 {
        refusals::PACKET_FIELDS.reached(format_args!("client {:?}", connection.client_id()));
        reasons.resize(
            reasons.len() + subscribe.excess_count,
            ReasonCode::QuotaExceeded,
        );
    }
    if request.is_changed {
        deliver::open_sources(shard, connection, &deliveries, None).await;
    }
    if deliveries.has_ended() || connection.sequence.is_aborted() {
        return;
    }
    // Looked up before SUBACK leaves: what is published behind it comes once, and not as retained.
    let filters = request.retained_filters.iter();
    let wanted: Vec<_> = filters.map(|filter| (Arc::clone(filter), "")).collect();
    deliveries
        .owed
        .look_up(shard, deliveries.live(), &wanted)
        .await;
    // What is owed is stored with the subscription: a crash behind SUBACK must not forget it.
    // Most clients repeat their subscriptions at each connect, and those are stored already.
    if request.is_changed && !save(shard, connection).await {
        let reason = home::failure_reason(shard, ReasonCode::QuotaExceeded);
        return connection.end(shard, reason);
    }
    connection
        .core
        .borrow_mut()
        .handle_subscribed(subscribe.packet_id, &reasons);
    connection.flush(shard);
    member::start(shard, connection, &deliveries);
    sys::start(shard, connection, &deliveries, &request.retained_filters);
    owed::start(shard, connection, &deliveries);
}

/// Stores changed subscriptions. Of a large session that is only the change, and the whole session
/// follows a second later.
async fn save(shard: &Rc<Shard>, connection: &Rc<MqttConnection>) -> bool {
    let deliveries = connection.deliveries(shard);
    let is_saved = open::save_now(shard, connection).await;
    if deliveries.counts().0 > SESSION_REWRITTEN_SUBSCRIPTIONS_MAX {
        deliver::schedule_save(shard, &deliveries);
    }
    is_saved
}

/// A SUBSCRIBE whose filters are being taken.
struct Request<'a> {
    shard: &'a Rc<Shard>,
    connection: &'a Rc<MqttConnection>,
    deliveries: &'a Rc<Deliveries>,
    identifier: Option<u32>,
    /// What the session may still store.
    free_bytes: usize,
    /// The subscriptions that the client may have.
    count_max: usize,
    /// A subscription was added, or has other options now.
    is_changed: bool,
    /// The filters whose retained messages are to be sent.
    retained_filters: Vec<Arc<str>>,
}

impl Request<'_> {
    /// Takes one filter, and returns its reason code.
    async fn take(&mut self, request: &FilterRequest) -> ReasonCode {
        let (shard, connection, deliveries) = (self.shard, self.connection, self.deliveries);
        let filter = &request.filter;
        let detail = || format!("client {:?}, filter {filter:?}", connection.client_id());
        if let Some(refusal) = request.refusal() {
            let rule = "a filter has at most 1024 bytes and 201 levels, and no control characters";
            refusals::FILTER.reached(format_args!("{rule}: {}", detail()));
            return refusal;
        }
        if !connection.may_subscribe(shard, filter) {
            return ReasonCode::NotAuthorized;
        }
        let earlier = deliveries.subscription(filter);
        let is_new = earlier.is_none();
        if !self.put(request, earlier.as_ref()) {
            refusals::SUBSCRIPTIONS.reached(detail());
            return ReasonCode::QuotaExceeded;
        }
        if is_shared(filter) {
            if let Err(refusal) = member::join(shard, connection, deliveries, filter).await {
                deliveries.drop_subscription(filter);
                return refusal;
            }
        } else if !deliveries.has_ended() {
            deliveries.register(shard, connection).subscribe(filter);
            let wants_retained = match request.retain_handling {
                RetainHandling::Send => true,
                RetainHandling::SendIfNew => is_new,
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
        let bytes = earlier.map_or_else(|| Subscription::size_bytes(&request.filter), |_| 0);
        let router = &self.shard.service::<MqttService>().router;
        let fits = self.free_bytes > 0 && router.accepts_subscriptions(self.shard);
        let count_max = if fits { self.count_max } else { 0 };
        let is_taken = self
            .deliveries
            .subscriptions
            .borrow_mut()
            .put(subscription, count_max);
        if is_taken {
            self.free_bytes = self.free_bytes.saturating_sub(bytes);
            self.is_changed = true;
        }
        is_taken
    }
}

/// Waits until the retained messages here are all loaded and known to be the cluster's latest. If
/// they are not, the connection ends.
async fn is_retained_current(shard: &Rc<Shard>, connection: &Rc<MqttConnection>) -> bool {
    let is_current = retained::wait_until_loaded(shard).await && sessions::confirm(shard).await;
    if !is_current {
        connection.end(shard, ReasonCode::ServerUnavailable);
    }
    !connection.is_closed() && is_current
}

/// Drops the filters of an UNSUBSCRIBE; UNSUBACK leaves.
pub(super) async fn unsubscribe(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    unsubscribe: Unsubscribe,
) {
    let deliveries = connection.deliveries(shard);
    let mut reasons = Vec::new();
    for filter in &unsubscribe.filters {
        reasons.push(if deliveries.drop_subscription(filter) {
            ReasonCode::Success
        } else {
            ReasonCode::NoSubscriptionExisted
        });
        member::unsubscribe(shard, &deliveries, filter).await;
    }
    if !save(shard, connection).await {
        return connection.end(shard, ReasonCode::QuotaExceeded);
    }
    connection
        .core
        .borrow_mut()
        .handle_unsubscribed(unsubscribe.packet_id, &reasons);
}

/// Goes on where a session that was resumed had ended.
pub(super) async fn start(shard: &Rc<Shard>, connection: &Rc<MqttConnection>, session: &Session) {
    if !session.retained.is_empty() && !is_retained_current(shard, connection).await {
        return;
    }
    let deliveries = connection.deliveries(shard);
    successors::take(shard, connection.client_id(), deliveries.live()).await;
    deliver::open_sources(shard, connection, &deliveries, Some(session)).await;
    sys::start(shard, connection, &deliveries, &[]);
    // Behind that, as for new filters: what is published in between comes as retained.
    let saved = session.retained.iter();
    let wanted = Vec::from_iter(saved.map(|(filter, from)| (filter.as_str().into(), &**from)));
    deliveries
        .owed
        .look_up(shard, deliveries.live(), &wanted)
        .await;
    owed::start(shard, connection, &deliveries);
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
}
