//! Keeps messages from subscribers that have expired, or that were waiting in a restored backup.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt_mapping::commands::restore::{Entry, SPACE, WAITING_MAX, entry_key};
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::{Expired, Provenance, StoredMessage};
use storage_segments::log_key::LogKey;

use crate::base::{BaseState, refusals};
use crate::log::LogState;

/// The pause after the catalog has refused the list of held commands.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A command of the site with at most this expiry does not outlast a power cut of unknown length.
const SHORT_EXPIRY_SECONDS: u32 = 60;

/// The changes to the held commands that the catalog does not have yet, on one shard.
#[derive(Default)]
pub struct Withheld {
    /// Whether each is held, or has reached a subscriber.
    offsets: RefCell<BTreeMap<PartitionName, BTreeMap<i64, bool>>>,
    is_storing: Cell<bool>,
}

const fn log_key(name: PartitionName) -> LogKey {
    LogKey {
        topic_id: name.topic_id,
        partition: name.partition,
    }
}

/// Whether a command has to wait because its age is unknown. Otherwise [`admit`] judges it.
pub fn awaits_time(
    shard: &Shard,
    (name, offset): (PartitionName, i64),
    stored: &StoredMessage,
) -> bool {
    let key = log_key(name);
    stored.awaits_time(shard.expiry_clock(), || {
        daemon_node::clock::stored_for_ms(shard, key, offset)
    })
}

/// The seconds of expiry that a message has left. One that must not be delivered is counted.
///
/// # Errors
/// The message must not be delivered.
pub fn admit(
    shard: &Rc<Shard>,
    position: (PartitionName, i64),
    stored: &StoredMessage,
) -> Result<Option<u32>, Expired> {
    let expiry = match has_expired_in_power_cut(shard, position, stored) {
        true => Err(Expired),
        false => stored.expiry_left(shard.expiry_clock()),
    };
    if expiry.is_err() {
        BaseState::of(shard).metrics.count_expired();
        report_expired(shard, stored);
        super::flows::count_expired(shard, position.0);
    } else if withhold_restored(shard, position, stored) {
        return Err(Expired);
    }
    expiry
}

/// Such a command does not wait for the time, because the site's new commands would wait behind it.
fn has_expired_in_power_cut(
    shard: &Shard,
    (name, offset): (PartitionName, i64),
    stored: &StoredMessage,
) -> bool {
    let key = log_key(name);
    let is_local_command = stored.provenance == Provenance::Local && stored.client_id.is_none();
    let is_short = |seconds| seconds <= SHORT_EXPIRY_SECONDS;
    is_local_command
        && stored.expiry_seconds().is_some_and(is_short)
        && daemon_node::clock::predates_uncounted_outage(shard, (key, offset), stored.timestamp_ms)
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
/// Otherwise the caller delivers it, so it needs no decision any more.
pub fn withhold_restored(
    shard: &Rc<Shard>,
    (name, offset): (PartitionName, i64),
    stored: &StoredMessage,
) -> bool {
    if stored.provenance == Provenance::Local || stored.is_desired() {
        return false;
    }
    let entry = Entry::decode(shard.catalog().entry(SPACE, &entry_key(name)));
    if entry.is_decided(offset) {
        return true;
    }
    let is_restored = !shard.is_clustered()
        && entry
            .lineage
            .is_restored(shard.node_id(), shard.process().directory_id, offset);
    if is_restored {
        refusals::COMMAND_RESTORED.reached(format_args!("{:?}", stored.message.topic));
    } else if !entry.may_list(offset) {
        return false;
    }
    let withheld = &LogState::of(shard).withheld;
    let mut partitions = withheld.offsets.borrow_mut();
    let offsets = partitions.entry(name).or_default();
    if offsets.len() < WAITING_MAX {
        offsets.insert(offset, is_restored);
    }
    if !withheld.is_storing.replace(true) {
        task::spawn(store_withheld(Rc::clone(shard)));
    }
    is_restored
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
    offsets: BTreeMap<i64, bool>,
) -> Result<(), String> {
    let update = move |value: Option<&[u8]>| {
        Some(Entry::changed(value, |entry| {
            for (&offset, &is_held) in &offsets {
                if is_held {
                    entry.hold_waiting(offset);
                } else {
                    entry.handle_delivered(offset);
                }
            }
        }))
    };
    daemon_node::entries::update(shard, SPACE, entry_key(name), Box::new(update)).await
}
