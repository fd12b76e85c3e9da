//! Keeps the batches that a full disk refuses, so that clients meet it as a stalled disk.
//!
//! Such a batch keeps its ticket and is appended again when there is space. Its messages give their
//! memory back, because the requests that free space need it. QoS 0 alone is not kept.
//!
//! A cluster keeps no batch. Its clients stay connected as well, and repeat their messages later.
//!
//! Invariant: no batch overtakes a kept one of its partition.

use std::rc::Rc;

use bytes::Bytes;
use daemon_mqtt_storage::base::limits::MQTT_FULL_DISK_RETRY_INTERVAL;
use daemon_mqtt_storage::base::partitions::PartitionRef;
use daemon_mqtt_storage::base::stall::Purpose;
use daemon_mqtt_storage::base::{BaseState, live_setting, stall};
use daemon_mqtt_storage::log::rules;
use daemon_node::health::has_space;
use daemon_node::shard::Shard;
use daemon_node_base::append::AppendFault;
use daemon_runtime::task;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::StableSort;

use super::{
    Batch, Member, State, handle_result, handle_withdrawn, key_of, release, state, withdraw_or_end,
};
use crate::routing::live::publisher as live;

/// A stop and a change of rules wait for all batches.
fn may_keep(shard: &Shard) -> bool {
    stall::is_watched(shard) && !BaseState::of(shard).stopping.get() && !rules::is_changing(shard)
}

/// A batch was refused. Returns whether it waits for space.
pub(super) fn keep(
    shard: &Rc<Shard>,
    number: usize,
    place: PartitionRef,
    fault: &AppendFault,
) -> bool {
    if fault.is_unknown || !fault.is_temporary() || !may_keep(shard) {
        return false;
    }
    let mut state = state(shard).borrow_mut();
    if fault.is_disk_full && state.chains.block(&key_of(place)) {
        state.full_partitions.push(place);
        if !stall::is_disk_full(shard) {
            stall::set_disk_full(shard, true);
            task::spawn(wait_for_space(Rc::clone(shard)));
        }
    }
    state.chains.is_keeping(&key_of(place))
        && state
            .batch(number)
            .and_then(|batch| batch.keep(shard))
            .is_some()
}

/// A cluster has failed to store a batch. The home leaves a full disk if it can, so if its own disk
/// is full, reconnecting would not help the clients.
pub(super) fn watch_home_disk(shard: &Rc<Shard>) {
    let is_full = |shard: &Shard| {
        !has_space(shard, 1)
            && live_setting::is_enabled(shard)
            && !BaseState::of(shard).stopping.get()
    };
    if stall::is_disk_full(shard) || !is_full(shard) {
        return;
    }
    stall::set_disk_full(shard, true);
    let shard = Rc::clone(shard);
    task::spawn(async move {
        while is_full(&shard) {
            task::sleep(MQTT_FULL_DISK_RETRY_INTERVAL).await;
        }
        stall::set_disk_full(&shard, false);
    });
}

impl Batch {
    /// `None` if no client waits for it, or if there is no memory.
    fn keep(&mut self, shard: &Shard) -> Option<()> {
        let is_awaited = |member: &&Member| {
            member.is_acknowledged() && !member.has_failed() && !member.connection.is_closed()
        };
        self.members.iter().find(is_awaited)?;
        if self.kept_memory.is_none() {
            let bytes = self
                .bytes
                .take()
                .or_else(|| live::of(shard).records(self.live_id))?;
            self.members.shrink_to_fit();
            // Live delivery has a batch of its own, and retained messages are copies too.
            let size_bytes = 3 * (size_of::<Self>() + bytes.len()) + size_of_val(&*self.members);
            self.kept_memory = Some(stall::try_reserve(shard, Purpose::Kept, size_bytes)?);
            self.bytes = Some(Bytes::copy_from_slice(&bytes));
        }
        for member in &mut self.members {
            member.is_kept |= !member.has_failed();
            member.memory = None;
        }
        self.is_waiting = true;
        Some(())
    }
}

/// The numbers and the records of the waiting batches that `is_wanted` selects, the oldest first.
fn waiting(state: &State, is_wanted: impl Fn(&Batch) -> bool) -> Vec<(usize, Bytes)> {
    let numbered = state.sent.iter().enumerate();
    let all = numbered.filter_map(|(number, batch)| Some((number, batch.as_ref()?)));
    let mut selected =
        Vec::from_iter(all.filter(|(_, batch)| batch.is_waiting && is_wanted(batch)));
    selected.stable_sort_by_key(|(_, batch)| batch.live_id);
    let with_records = |(number, batch): (usize, &Batch)| Some((number, batch.bytes.clone()?));
    selected.into_iter().filter_map(with_records).collect()
}

/// The waiting batches of a partition, which are to be appended now.
pub(super) fn take_waiting(state: &mut State, place: PartitionRef) -> Vec<(usize, Bytes)> {
    let batches = waiting(state, |batch| batch.place == place);
    for (number, _) in &batches {
        if let Some(batch) = state.batch(*number) {
            batch.is_waiting = false;
        }
    }
    batches
}

/// Gives up the waiting messages of closed connections. Their clients send them again.
pub(crate) fn withdraw_closed(shard: &Rc<Shard>) {
    let batches = waiting(&state(shard).borrow(), |batch| {
        batch.members.iter().any(Member::has_failed)
    });
    for (number, mut bytes) in batches {
        if !withdraw_or_end(shard, number, &mut bytes) {
            continue;
        }
        let mut state = state(shard).borrow_mut();
        let withdrawn = state
            .batch(number)
            .map(|batch| (batch.live_id, std::mem::take(&mut batch.withdrawn)));
        drop(state);
        if let Some((live_id, members)) = withdrawn {
            live::of(shard).handle_refused(live_id);
            handle_withdrawn(shard, members);
        }
    }
}

/// Runs until no partition is full.
async fn wait_for_space(shard: Rc<Shard>) {
    let full_partitions = || state(&shard).borrow().full_partitions.clone();
    while !full_partitions().is_empty() {
        task::sleep(MQTT_FULL_DISK_RETRY_INTERVAL).await;
        stall::set_disk_full(&shard, true);
        refuse_delaying(&shard);
        withdraw_closed(&shard);
        for place in full_partitions() {
            if !may_keep(&shard) {
                give_up(&shard, place);
            } else if is_full(&shard, place).await {
                continue;
            }
            let mut state = state(&shard).borrow_mut();
            state.full_partitions.retain(|other| *other != place);
            let released = state.chains.resume(&key_of(place));
            drop(state);
            release(&shard, place, released);
        }
    }
    stall::set_disk_full(&shard, false);
}

fn give_up(shard: &Rc<Shard>, place: PartitionRef) {
    let batches = take_waiting(&mut state(shard).borrow_mut(), place);
    refuse(shard, batches);
}

/// QoS 0 goes on while the disk is full. A client sends its refused message again afterwards.
fn refuse_delaying(shard: &Rc<Shard>) {
    let is_delaying = |batch: &Batch| live::of(shard).delays_qos_0(batch.live_id);
    let batches = waiting(&state(shard).borrow(), is_delaying);
    refuse(shard, batches);
}

fn refuse(shard: &Rc<Shard>, batches: Vec<(usize, Bytes)>) {
    for (number, _) in batches {
        let fault = AppendFault::with_message(ErrorCode::KafkaStorageError, "the disk is full");
        handle_result(shard, number, Err(fault));
    }
}

async fn is_full(shard: &Rc<Shard>, place: PartitionRef) -> bool {
    let PartitionRef::Local(place) = place else {
        return false;
    };
    let response = shard.call(place.shard, move |there| {
        let partition = there.state().partitions().get(place.topic_id, place.index);
        partition.is_some_and(|partition| partition.stays_full())
    });
    response.await
}
