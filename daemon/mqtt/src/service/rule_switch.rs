//! The home's change of rules: pause, take the end offsets, commit them with the rules, resume.
//!
//! The commit is one batch of the controller, so a crash leaves either the old rules or the new.

use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::{
    MQTT_RULE_CHANGE_TIMEOUT, MQTT_RULE_ENDS_AT_ONCE, MQTT_RULE_HISTORY_BYTES,
    MQTT_UNREADABLE_PAUSE,
};
use daemon_mqtt_storage::base::partitions::{PartitionRef, locate};
use daemon_mqtt_storage::base::role;
use daemon_mqtt_storage::log::fetch::{Unreadable, start_offset};
use daemon_mqtt_storage::log::rules::commit::commit;
use daemon_mqtt_storage::log::rules::{bypass, history, is_due, state, wanted};
use daemon_mqtt_storage::log::{LogState, leader_reads, rules};
use daemon_mqtt_storage::state::sessions;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use futures_util::future::try_join_all;
use kafka_lite::catalog::Topic;
use mqtt_mapping::history::{History, TopicEnds};
use tracing::{info, warn};

use crate::client::{deliver, missed_values};
use crate::routing::shares;
use crate::service::rule_upgrade;

pub(super) fn start(shard: &Rc<Shard>) {
    task::spawn(follow(Rc::clone(shard), rules::start(shard)));
    if shard.id() == 0 {
        bypass::log(shard);
        task::spawn(run(Rc::clone(shard)));
    }
}

/// Gives connected subscribers the topics that new rules fill for them.
async fn follow(shard: Rc<Shard>, mut previous: Arc<History>) {
    loop {
        let has_changed = || !Arc::ptr_eq(&history(&shard), &previous);
        state(&shard).changed.until(has_changed).await;
        let present = history(&shard);
        if present.version() != previous.version() {
            let is_gaining = |topic: &&Arc<Topic>| {
                previous.is_affected(present.rules(), &topic.name)
                    || present.has_spans(&topic.topic_id)
            };
            let topics = Vec::from_iter(shard.catalog().topics().filter(is_gaining).cloned());
            LogState::of(&shard).reads.clear();
            crate::routing::router::scanner::handle_rules_changed(&shard, &previous, &topics);
            deliver::handle_rules_changed(&shard, &previous, &topics);
            shares::handle_rules_changed(&shard, &previous, &topics);
            missed_values::handle_rules_changed(&shard);
        }
        previous = present;
    }
}

/// Runs on shard 0.
async fn run(shard: Rc<Shard>) {
    let own = state(&shard);
    loop {
        let is_postponed = own.postponed.borrow().is_some();
        own.changed.until(|| is_postponed || is_due(&shard)).await;
        let settings = shard.settings();
        let attempt = Box::pin(attempt(&shard, is_postponed));
        let failure = match task::timeout(MQTT_RULE_CHANGE_TIMEOUT, attempt).await {
            Ok(result) => result.err().filter(|_| is_due(&shard)),
            Err(_elapsed) => Some("appends or the controller took too long".to_owned()),
        };
        if failure.is_some() && *own.postponed.borrow() != failure && !shard.is_stopping() {
            let reason = failure.as_deref();
            warn!(
                reason,
                "failed to change the MQTT rules; keeping the old ones and retrying"
            );
        }
        for id in 0..shard.shard_count() {
            let failure = failure.clone();
            let resumed = shard.call(id, move |there| {
                state(there).postponed.replace(failure);
                state(there).is_held.set(false);
                state(there).changed.notify();
            });
            resumed.await;
        }
        if failure.is_some() {
            let is_outdated = || !is_due(&shard) || !Arc::ptr_eq(&settings, &shard.settings());
            let outdated = own.changed.until(is_outdated);
            let _due: Result<(), _> = task::timeout(MQTT_UNREADABLE_PAUSE, outdated).await;
        }
    }
}

async fn attempt(shard: &Rc<Shard>, is_retry: bool) -> Result<(), String> {
    if !is_due(shard) {
        return Ok(());
    }
    if let Some(reason) = &*state(shard).unreadable.borrow() {
        return Err(format!(
            "this release cannot read the stored rules: {reason}"
        ));
    }
    let (old, next, term) = (history(shard), wanted(&shard.settings()), role::term(shard));
    let affected = || {
        let is_cut = |one: &&Arc<Topic>| !one.is_internal() && old.is_affected(&next, &one.name);
        Vec::from_iter(shard.catalog().topics().filter(is_cut).cloned())
    };
    if is_retry {
        // Clients are not paused again for a fault that is still there.
        ends_of(shard, &affected()).await?;
        commit(shard, &old, |_, _| false).await?;
    }
    for id in 0..shard.shard_count() {
        shard.call(id, |there| state(there).is_held.set(true)).await;
    }
    for id in 0..shard.shard_count() {
        let drained = shard.call_async(id, |there| async move {
            there.state().wait_until_open().await;
            state(&there).appends.ended().await;
        });
        drained.await;
    }
    let mut topics = ends_of(shard, &affected()).await?;
    if old.version() == 0 {
        let abandoned = rule_upgrade::abandoned_topics(shard, &topics).await;
        topics.extend(ends_of(shard, &abandoned).await?);
    }
    if !sessions::confirm(shard).await || role::term(shard) != term {
        return Err("no majority confirms this node as the MQTT home".to_owned());
    }
    let bypassed = bypass::remaining(shard, &old, &shard.settings());
    let committed = commit(shard, &old, move |history, catalog| {
        history.change(next.clone(), catalog.version() + 1, &topics);
        history.bypassed.clone_from(&bypassed);
        if history.compact(MQTT_RULE_HISTORY_BYTES, |id| {
            catalog.topic_by_id(id).is_some()
        }) {
            warn!(
                "the history of MQTT rules is full; messages that have waited since its oldest \
                 changes may be delivered out of order, or by a later publish rule"
            );
        }
        true
    });
    committed.await?;
    info!("the MQTT rules are in force");
    bypass::log(shard);
    Ok(())
}

async fn ends_of(shard: &Rc<Shard>, topics: &[Arc<Topic>]) -> Result<Vec<TopicEnds>, String> {
    let numbered = topics.iter().flat_map(|topic| {
        let indexes = (0..).take(topic.partitions.len());
        indexes.map(move |index| (topic, index))
    });
    let mut ends = Vec::new();
    for some in Vec::from_iter(numbered).chunks(MQTT_RULE_ENDS_AT_ONCE) {
        let asked = some.iter().map(|&(topic, index)| async move {
            let end = end_of(shard, topic, index).await;
            end.map_err(|_| format!("partition {index} of topic {} is unavailable", topic.name))
        });
        ends.extend(try_join_all(asked).await?);
    }
    let mut ends = ends.into_iter();
    let of_topic = |topic: &Arc<Topic>| TopicEnds {
        topic_id: topic.topic_id,
        name: topic.name.to_string(),
        ends: ends.by_ref().take(topic.partitions.len()).collect(),
    };
    Ok(topics.iter().map(of_topic).collect())
}

/// The offset below which all messages lie that any home has sent to a partition.
async fn end_of(shard: &Rc<Shard>, topic: &Topic, index: i32) -> Result<i64, Unreadable> {
    let place = locate(shard, topic, index).ok_or(Unreadable)?;
    leader_reads::fence_if_clustered(shard, place).await?;
    let end = start_offset(shard, place).await;
    let (Err(Unreadable), PartitionRef::Local(place)) = (end, place) else {
        return end;
    };
    // A halted log must not keep a rule from routing around it. A missing one is being created.
    let end = shard.call(place.shard, move |there| {
        let partition = there.state().partitions().get(place.topic_id, place.index);
        partition.map_or(0, |one| one.high_watermark())
    });
    Ok(end.await)
}
