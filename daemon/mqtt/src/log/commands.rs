//! Keeps messages from subscribers that have expired, or that were waiting in a restored backup.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use mqtt::commands::restore::{Entry, Lineage, SPACE, WAITING_MAX, entry_key};
use mqtt::record::{Expired, Provenance, StoredMessage};
use mqtt::session::PartitionName;
use node::shard::Shard;
use runtime::task;

use crate::base::{BaseState, refusals};
use crate::log::LogState;

/// The pause after the catalog has refused the list of held commands.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The withheld commands of one shard that the catalog does not list yet.
#[derive(Default)]
pub(crate) struct Withheld {
    offsets: RefCell<BTreeMap<PartitionName, BTreeSet<i64>>>,
    is_storing: Cell<bool>,
}

/// The seconds of expiry that a message has left. One that must not be delivered is counted.
pub(crate) fn admit(
    shard: &Rc<Shard>,
    position: (PartitionName, i64),
    stored: &StoredMessage,
) -> Result<Option<u32>, Expired> {
    let expiry = stored.expiry_left(shard.expiry_clock());
    if expiry.is_err() {
        BaseState::of(shard).metrics.count_expired();
        report_expired(shard, stored);
    } else if withhold_restored(shard, position, stored) {
        return Err(Expired);
    }
    expiry
}

/// The expiry that an MQTT client has chosen for its own message is no warning.
fn report_expired(shard: &Shard, stored: &StoredMessage) {
    if stored.client_id.is_some() {
        return;
    }
    let confirmed_ms = shard.expiry_clock().confirmed_now_ms();
    let now_ms = confirmed_ms.unwrap_or_else(|| shard.wall_clock_ms());
    let age_seconds = now_ms.saturating_sub(stored.timestamp_ms).div_euclid(1000);
    let age = health::text::duration(age_seconds.unsigned_abs());
    let relation = if age_seconds < 0 { "ahead" } else { "old" };
    let caveat = confirmed_ms.map_or(" by an unconfirmed clock", |_| "");
    let topic = &stored.message.topic;
    refusals::COMMAND_EXPIRED.reached(format_args!("{topic:?}, {age} {relation}{caveat}"));
}

/// Holds a command for the owner's decision if it came from a backup, and returns whether it did.
pub fn withhold_restored(
    shard: &Rc<Shard>,
    (name, offset): (PartitionName, i64),
    stored: &StoredMessage,
) -> bool {
    if stored.provenance == Provenance::Local || shard.is_clustered() {
        return false;
    }
    let lineage = Lineage::decode(shard.catalog().entry(SPACE, &entry_key(name)));
    if !lineage.is_restored(shard.node_id(), shard.process().directory_id, offset) {
        return false;
    }
    refusals::COMMAND_RESTORED.reached(format_args!("{:?}", stored.message.topic));
    let withheld = &LogState::of(shard).withheld;
    let mut partitions = withheld.offsets.borrow_mut();
    let offsets = partitions.entry(name).or_default();
    if offsets.len() < WAITING_MAX {
        offsets.insert(offset);
    }
    if !withheld.is_storing.replace(true) {
        task::spawn(store_withheld(Rc::clone(shard)));
    }
    true
}

async fn store_withheld(shard: Rc<Shard>) {
    let withheld = &LogState::of(&shard).withheld;
    loop {
        let next = withheld.offsets.borrow_mut().pop_first();
        let Some((name, offsets)) = next else { break };
        while store(&shard, name, offsets.clone()).await.is_err() {
            task::sleep(RETRY_PAUSE).await;
        }
    }
    withheld.is_storing.set(false);
}

async fn store(
    shard: &Rc<Shard>,
    name: PartitionName,
    offsets: BTreeSet<i64>,
) -> Result<(), String> {
    let update = move |value: Option<&[u8]>| {
        Some(Entry::changed(value, |entry| {
            for &offset in &offsets {
                entry.hold_waiting(offset);
            }
        }))
    };
    node::entries::update(shard, SPACE, entry_key(name), Box::new(update)).await
}
