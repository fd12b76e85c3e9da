//! Lets QoS 0 pass a Kafka topic that cannot be created while the disk stalls.
//!
//! A disk that is only slow completes commits. Messages then wait for their topic, and are stored.

use std::pin::pin;
use std::rc::Rc;

use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use node::append::Location;
use node::health::journal_progress;
use node::ingest::{is_name_transformed, judges_records};
use node::shard::Shard;
use runtime::task;

use super::{is_enabled, state};
use crate::limits::MQTT_LIVE_STALL_TIME;
use crate::topics;

/// Stands for the partition of a message whose topic is missing.
pub(crate) const NO_PARTITION: Location = Location {
    shard: 0,
    topic_id: Uuid([0; 16]),
    index: 0,
};

/// Whether messages for a Kafka topic may be delivered without an append.
pub(crate) fn may_skip_log(shard: &Rc<Shard>, name: &str) -> bool {
    let is_checked = match shard.catalog().topic(name) {
        Some(topic) => judges_records(shard, Uuid(topic.topic_id)),
        None => is_name_transformed(shard, name),
    };
    !is_checked && is_enabled(shard)
}

/// Whether the creation of a topic waits for a stalled disk.
pub(crate) fn is_creation_stalled(shard: &Shard) -> bool {
    state(shard).stalled_creation_count.get() > 0
}

/// As [`topics::make`], but `None` as soon as the disk stalls. The creation then continues.
pub(crate) async fn make_topic(shard: &Rc<Shard>, name: String) -> Option<Result<(), ErrorCode>> {
    let own = Rc::clone(shard);
    let mut making = Box::pin(async move { topics::make(&own, name).await });
    let stalled = pin!(wait_for_stall(shard));
    task::select! {
        made = &mut making => return Some(made),
        () = stalled => {}
    }
    state(shard)
        .stalled_creation_count
        .update(|count| count + 1);
    let shard = Rc::clone(shard);
    task::spawn(async move {
        // After a failure, the next message tries again.
        let _made: Result<(), ErrorCode> = making.await;
        state(&shard)
            .stalled_creation_count
            .update(|count| count - 1);
    });
    None
}

/// Returns when the controller's journal has had a commit due for some time, and completed none.
async fn wait_for_stall(shard: &Rc<Shard>) {
    let mut earlier = None;
    loop {
        let (commits, is_due) = shard.call(0, |first| journal_progress(first)).await;
        if earlier.replace(commits) == Some(commits) && is_due {
            return;
        }
        task::sleep(MQTT_LIVE_STALL_TIME).await;
    }
}
