//! SUBSCRIBE and UNSUBSCRIBE, and the subscriptions of a session that goes on.
//!
//! Invariants        1. a subscription is stored and in force before its SUBACK leaves. 2. what is
//!                      retained comes behind the SUBACK, and never for a shared subscription.
//!                   3. nothing here waits for the client: it is not heard until this is done.
//!                   4. the connection's earlier publishes are committed before a subscription
//!                      begins, so it gets none of them except as retained messages.
//! Source            MQTT 5.0 §3.8, §3.10, §4.8.2.

use std::rc::Rc;
use std::sync::Arc;

use mqtt::filter::is_shared;
use mqtt::message::Qos;
use mqtt::packet::{FilterRequest, RetainHandling, Subscribe, Unsubscribe};
use mqtt::reason::ReasonCode;
use mqtt::session::{Session, Subscription};
use node::shard::Shard;

use super::connection::MqttConnection;
use super::deliver::{self, Deliveries};
use super::router::offline::{self, Known};
use super::{home, member, open, owed, refusals, retained, sessions, sys};
use crate::MqttService;

/// Takes the filters of a SUBSCRIBE; SUBACK leaves, then what is retained.
pub(super) async fn subscribe(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    subscribe: Subscribe,
) {
    let ready = async {
        connection.exact.ended().await;
        connection.appends.ended().await;
        is_retained_current(shard, connection).await
    };
    if connection.unless_closed(ready).await != Some(true) {
        return;
    }
    let deliveries = connection.deliveries();
    let service = shard.service::<MqttService>();
    let fits = open::has_room(shard, connection).await;
    let count_max = match fits && service.router.accepts_subscriptions(shard) {
        true => service.subscriptions_max(&deliveries, subscribe.filters.len()),
        false => 0,
    };
    let mut reasons = Vec::new();
    let mut retained_filters = Vec::new();
    for request in &subscribe.filters {
        let detail = || {
            let (client_id, filter) = (connection.client_id(), &request.filter);
            format!("client {client_id:?}, filter {filter:?}")
        };
        let reason = if let Some(refusal) = request.refusal() {
            let rule = "a filter has at most 512 bytes and 32 levels, and no control characters";
            refusals::FILTER.reached(format_args!("{rule}: {}", detail()));
            refusal
        } else if !connection.may_subscribe(shard, &request.filter) {
            ReasonCode::NotAuthorized
        } else if is_shared(&request.filter) {
            let wanted = (request, subscribe.identifier);
            take_shared(shard, connection, wanted, count_max).await
        } else if !deliver::has_room_for(shard, &deliveries, &request.filter) {
            refusals::SUBSCRIBED_PARTITIONS.reached(detail());
            ReasonCode::QuotaExceeded
        } else {
            let wants_retained = wants_retained(&deliveries, request);
            let reason = take(connection, (request, subscribe.identifier), count_max);
            if !reason.is_error() && !deliveries.has_ended() {
                let registration = deliveries.register(shard, connection);
                registration.subscribe(&request.filter);
            }
            if wants_retained && !reason.is_error() {
                retained_filters.push(Arc::clone(&request.filter));
            }
            reason
        };
        reasons.push(reason);
    }
    deliver::open_sources(shard, connection, &deliveries, Known::new()).await;
    if deliveries.has_ended() || connection.sequence.is_aborted() {
        return;
    }
    // Looked up before SUBACK leaves: what is published behind it comes once, and not as retained.
    for filter in &retained_filters {
        deliveries.owed.look_up(shard, filter, "").await;
    }
    // What is owed is stored with the subscription: a crash behind SUBACK must not forget it.
    if !open::save_now(shard, connection).await {
        let reason = home::failure_reason(shard, ReasonCode::QuotaExceeded);
        return connection.end(shard, reason);
    }
    connection
        .core
        .borrow_mut()
        .handle_subscribed(subscribe.packet_id, &reasons);
    connection.flush(shard);
    member::start(shard, connection, &deliveries);
    owed::start(shard, connection, &deliveries);
    sys::start(shard, connection, &deliveries, &retained_filters);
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

fn wants_retained(deliveries: &Deliveries, request: &FilterRequest) -> bool {
    match request.retain_handling {
        RetainHandling::Send => true,
        RetainHandling::SendIfNew => deliveries.subscription(&request.filter).is_none(),
        RetainHandling::Never => false,
    }
}

/// Takes one filter; what it says replaces an earlier subscription to the same filter.
fn take(
    connection: &MqttConnection,
    (request, identifier): (&FilterRequest, Option<u32>),
    count_max: usize,
) -> ReasonCode {
    let subscription = Subscription {
        filter: request.filter.to_string(),
        qos: request.qos.level(),
        no_local: request.no_local,
        retain_as_published: request.retain_as_published,
        identifier,
    };
    let deliveries = connection.deliveries();
    if !deliveries
        .subscriptions
        .borrow_mut()
        .put(subscription, count_max)
    {
        let (client_id, filter) = (connection.client_id(), &request.filter);
        refusals::SUBSCRIPTIONS.reached(format_args!("client {client_id:?}, filter {filter:?}"));
        return ReasonCode::QuotaExceeded;
    }
    match request.qos {
        Qos::AtMostOnce => ReasonCode::Success,
        Qos::AtLeastOnce => ReasonCode::GrantedQos1,
        Qos::ExactlyOnce => ReasonCode::GrantedQos2,
    }
}

async fn take_shared(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    (request, identifier): (&FilterRequest, Option<u32>),
    count_max: usize,
) -> ReasonCode {
    let deliveries = connection.deliveries();
    let reason = take(connection, (request, identifier), count_max);
    if reason.is_error() {
        return reason;
    }
    match member::join(shard, connection, &deliveries, &request.filter).await {
        Ok(()) => reason,
        Err(refused) => {
            deliveries.drop_subscription(&request.filter);
            refused
        }
    }
}

/// Drops the filters of an UNSUBSCRIBE; UNSUBACK leaves.
pub(super) async fn unsubscribe(
    shard: &Rc<Shard>,
    connection: &Rc<MqttConnection>,
    unsubscribe: Unsubscribe,
) {
    let deliveries = connection.deliveries();
    let mut reasons = Vec::new();
    for filter in &unsubscribe.filters {
        reasons.push(if deliveries.drop_subscription(filter) {
            ReasonCode::Success
        } else {
            ReasonCode::NoSubscriptionExisted
        });
        member::unsubscribe(shard, &deliveries, filter).await;
    }
    if !open::save_now(shard, connection).await {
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
    let deliveries = connection.deliveries();
    let known = offline::take(shard, connection.client_id(), session).await;
    deliver::open_sources(shard, connection, &deliveries, known).await;
    sys::start(shard, connection, &deliveries, &[]);
    // Behind that, as for new filters: what is published in between comes as retained.
    for (filter, from) in &session.retained {
        let filter = filter.as_str().into();
        deliveries.owed.look_up(shard, &filter, from).await;
    }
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
