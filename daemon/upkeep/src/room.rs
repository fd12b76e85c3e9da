//! Room: the oldest segments of all topics go while the byte budget is short.
//!
//! What it is        one shard plans for all, since the budget is that of the data directory; the
//!                   others place their orders there, and remove what the plan names of theirs.
//! What it is not    the choice of what goes: that is `storage_policy::room`.
//! Invariants        1. without `storage.bytes.max`, only records go that a mirror has sent.
//!                   2. when nothing could go it is tried again after a pause, since what is
//!                   written now may go then. 3. a follower asks its leader to move the log start;
//!                   if the leader does not, the next plan takes from other logs.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use daemon_node::controller::CONTROLLER_SHARD;
use daemon_node::deletion::log_start_requests::wait_for_start;
use daemon_node::partition::Partition;
use daemon_node::refusals::STORAGE_BYTES_MAX;
use daemon_node::shard::{CallAnswer, Shard};
use daemon_node_base::ShardId;
use daemon_node_base::limits::{
    DEVICE_PLAN_PAUSE, HOUSEKEEPING_INTERVAL, LOG_START_REQUEST_TIMEOUT, ROOM_RETRY_PAUSE,
    ROOM_TOLD_INTERVAL,
};
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use storage::ChangeError;
use storage_policy::room::{
    BudgetLog, BudgetPlan, DeviceBackoff, Space, Unmirrored, is_permanent, plan_room,
};
use storage_segments::cache::LogSlot;
use storage_segments::disk::Clock;
use storage_segments::disk_budget::RoomWanted;
use storage_segments::log_key::LogKey;
use storage_segments::segment::SegmentFacts;
use tracing::{info, warn};

use super::capacity::{self, Capacities};
use super::leader_holds::{self, LeaderHolds};
use super::{Bounds, eviction, is_follower, is_kept_whole, is_sound, log_facts, pack, room_orders};

/// Plans in a row: what is closed by one goes with the next.
const PLANS_MAX: usize = 3;

/// What the other shards want of the one that plans.
#[derive(Default)]
pub(crate) struct RoomOrders {
    wanted: Cell<RoomWanted>,
    answers: RefCell<Vec<CallAnswer<bool>>>,
    placed: Notify,
    /// The logs that a follower with a nearly full device has reported since the last round.
    pub(super) on_nearly_full_peers: RefCell<BTreeSet<LogKey>>,
    /// What makes room without deleting.
    pub(super) packing: pack::Packing,
}

impl RoomOrders {
    /// The answer comes when room was made: false when nothing could go.
    fn place(&self, wanted: RoomWanted, answer: CallAnswer<bool>) {
        self.wanted.set(self.wanted.get().and(wanted));
        self.answers.borrow_mut().push(answer);
        self.placed.notify();
    }
}

/// Makes room for the writers of a shard until the broker stops.
pub(super) async fn run(shard: Rc<Shard>) {
    if shard.id() == CONTROLLER_SHARD {
        shard.process().disk_use.spare().load(shard.disk()).await;
    }
    let room = RoomMaker::new(&shard);
    while !shard.is_stopping() {
        let is_wanted = task::select! {
            () = task::sleep(HOUSEKEEPING_INTERVAL), if room.has_limit() => false,
            () = room.wait_wanted() => true,
        };
        // What is over the budget goes whether or not somebody writes.
        let has_arrivals = shard.storage().disk_budget().has_arrivals();
        if is_wanted || has_arrivals || shard.id() == CONTROLLER_SHARD {
            room.make().await;
        }
    }
}

/// Makes room, or has it made, for one shard.
struct RoomMaker {
    shard: Rc<Shard>,
    /// Not before this time again: at the last attempt nothing could go.
    retry_at: Cell<Duration>,
    short_told_at: Cell<Option<Duration>>,
    failure_told_at: Cell<Option<Duration>>,
    gone_told_at: Cell<Option<Duration>>,
    /// What went since the log said so.
    untold: RefCell<Gone>,
    capacities: Capacities,
    device_backoff: RefCell<DeviceBackoff>,
}

/// Records that went.
#[derive(Default)]
struct Gone {
    records: u64,
    unmirrored: u64,
}

/// What a shard did of a plan.
#[derive(Default)]
struct CarriedOut {
    gone: Gone,
    has_changed: bool,
    failed: Vec<(LogSlot, String)>,
}

impl CarriedOut {
    fn note(&mut self, partition: &Partition, result: Result<(), String>) {
        match result {
            Ok(()) => self.has_changed = true,
            Err(error) => {
                let error = format!("{partition:?}: {error}");
                self.failed.push((partition.local_log().slot(), error));
            }
        }
    }
}

/// A log of some shard.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct Candidate {
    shard: ShardId,
    slot: LogSlot,
    /// `None` if this node leads it.
    followed: Option<LogKey>,
    /// The holds that its leader on another node has reported.
    leader_holds: Option<LeaderHolds>,
    /// Larger nodes can keep its backlog without this one.
    spares_held: bool,
    segments: SegmentFacts,
    bounds: Bounds,
    yielding_from: Option<i64>,
    delete: bool,
    is_tiered: bool,
    is_permanent: bool,
    is_mirrored_unchanged: bool,
    has_queued_appends: bool,
    unmirrored: Unmirrored,
}

impl Candidate {
    fn adopt(&mut self, reported: &BTreeMap<LogKey, LeaderHolds>) {
        if let Some(holds) = self.followed.and_then(|key| reported.get(&key)) {
            (self.bounds.hold_from, self.yielding_from) = (holds.firm, holds.yielding);
            self.unmirrored = (holds.priority)
                .map_or(Unmirrored::Stays, |priority| Unmirrored::Goes { priority });
            self.leader_holds = Some(*holds);
        }
    }

    /// Whether its holds show how far its mirror is. A follower needs them from its leader.
    fn has_known_position(&self) -> bool {
        self.bounds.hold_from.is_some() && (self.followed.is_none() || self.leader_holds.is_some())
    }

    /// The request to its leader, if `start` passes a hold that the leader has reported.
    fn passing(&self, start: Option<i64>) -> Option<(LogKey, i64)> {
        let (key, start) = (self.followed?, start?);
        (start > self.leader_holds?.firm?).then_some((key, start))
    }
}

/// What becomes of one log.
struct Removal {
    slot: LogSlot,
    log_start_offset: Option<i64>,
    closes_segment: bool,
    /// The leader's holds allow it. If the leader is slow, more urgent records must not go instead.
    is_agreed: bool,
}

impl RoomMaker {
    fn new(shard: &Rc<Shard>) -> Self {
        Self {
            shard: Rc::clone(shard),
            retry_at: Cell::default(),
            short_told_at: Cell::default(),
            failure_told_at: Cell::default(),
            gone_told_at: Cell::default(),
            untold: RefCell::default(),
            capacities: Capacities::new(shard),
            device_backoff: RefCell::default(),
        }
    }

    fn has_limit(&self) -> bool {
        self.shard.config().storage_bytes_max.is_some()
    }

    /// Waits until somebody wants room that can perhaps be made.
    async fn wait_wanted(&self) {
        let pause = self.retry_at.get().saturating_sub(self.now());
        if !pause.is_zero() {
            task::sleep(pause).await;
        }
        task::select! {
            () = self.shard.storage().disk_budget().wait_room_wanted() => {}
            () = room_orders(&self.shard).placed.wait() => {}
        }
    }

    /// Makes room, a little more than is wanted now.
    async fn make(&self) {
        let engine = self.shard.storage();
        let wanted = engine.disk_budget().take_room_wanted();
        let is_made = match self.shard.id() == CONTROLLER_SHARD {
            true => self.make_for_all(wanted).await,
            false => {
                let made = self.shard.call_with(CONTROLLER_SHARD, move |all, answer| {
                    room_orders(all).place(wanted, answer);
                });
                made.await
            }
        };
        if wanted.device_bytes > 0 {
            capacity::update_budget(&self.shard).await;
            self.retry_at.set(self.now() + DEVICE_PLAN_PAUSE);
        }
        if !is_made {
            self.retry_at.set(self.now() + ROOM_RETRY_PAUSE);
        } else if wanted.refused_bytes_max > 0 || wanted.device_bytes > 0 {
            engine.handle_space_freed();
        }
    }

    fn now(&self) -> Duration {
        self.shard.clock().now()
    }

    /// Whether there is room now that was not there before, or there was enough.
    async fn make_for_all(&self, own: RoomWanted) -> bool {
        let orders = room_orders(&self.shard);
        let wanted = orders.wanted.take().and(own);
        let answers = orders.answers.take();
        let is_made = match self.has_limit() {
            true => self.keep_limit(wanted).await,
            false => self.delete_mirrored(wanted).await,
        };
        for answer in answers {
            answer.send(&self.shard, is_made);
        }
        is_made
    }

    /// [`Self::make_for_all`] without a limit: one plan, after which the device is measured again.
    async fn delete_mirrored(&self, wanted: RoomWanted) -> bool {
        if self.shard.settings().mirrors.is_empty() {
            return false;
        }
        let free_bytes = capacity::free_bytes(&self.shard).await;
        let space = || self.space(u64::MAX, free_bytes);
        let (used_bytes, excess_bytes) = (space().used_bytes, space().excess_bytes(wanted));
        if excess_bytes == 0 {
            return false;
        }
        if !pack::must_delete(&self.shard, used_bytes, excess_bytes).await {
            return true;
        }
        let mut failed = BTreeSet::new();
        match self.plan(space, wanted, &failed).await {
            Some((plan, candidates)) => self.carry_out(&plan, &candidates, &mut failed).await,
            None => true,
        }
    }

    /// [`Self::make_for_all`] with `storage.bytes.max`.
    async fn keep_limit(&self, wanted: RoomWanted) -> bool {
        let mut is_made = false;
        let mut failed = BTreeSet::new();
        let target_bytes = capacity::target_bytes(&self.shard).await;
        let free_bytes = capacity::free_bytes(&self.shard).await;
        (self.device_backoff.borrow_mut()).handle_free_space(free_bytes.unwrap_or(0));
        let space = || self.space(target_bytes, free_bytes);
        let spare = self.shard.process().disk_use.spare();
        let goal_bytes = space().device_goal_bytes(wanted);
        spare.set_goal(goal_bytes.saturating_sub(free_bytes.unwrap_or(u64::MAX)));
        for _ in 0..PLANS_MAX {
            let before = space();
            let excess_bytes = before.excess_bytes(wanted);
            if excess_bytes == 0
                || !pack::must_delete(&self.shard, before.used_bytes, excess_bytes).await
            {
                is_made = true;
                break;
            }
            let Some((plan, candidates)) = self.plan(space, wanted, &failed).await else {
                is_made = true;
                break;
            };
            if plan.remove.is_empty() && plan.roll.is_empty() {
                self.tell_short(plan.unmet_bytes);
                break;
            }
            let failure_count = spare.failure_count();
            is_made |= self.carry_out(&plan, &candidates, &mut failed).await;
            if wanted.device_bytes > 0 && before.device_bytes.is_some() && !plan.remove.is_empty() {
                let is_kept = spare.failure_count() == failure_count;
                (self.device_backoff.borrow_mut()).handle_deletion(self.now(), is_kept);
            }
        }
        is_made
    }

    /// The space now, given the last measurement of the device.
    fn space(&self, target_bytes: u64, free_bytes: Option<u64>) -> Space {
        let disk_use = &self.shard.process().disk_use;
        let limit_bytes = disk_use.limit_bytes(self.shard.config().storage_bytes_max);
        let backoff = self.device_backoff.borrow();
        let free_bytes = free_bytes.filter(|_| backoff.allows(self.now()));
        Space {
            used_bytes: disk_use.bytes(),
            limit_bytes,
            target_bytes,
            device_bytes: free_bytes.map(|bytes| bytes + disk_use.spare().bytes()),
            is_device_exhausted: backoff.is_exhausted(),
        }
    }

    /// A plan whose slots are the places of the candidates; `None` when nothing has to go. What
    /// `failed` stays.
    async fn plan(
        &self,
        space: impl Fn() -> Space,
        wanted: RoomWanted,
        failed: &BTreeSet<(ShardId, LogSlot)>,
    ) -> Option<(BudgetPlan, Vec<Candidate>)> {
        let reported = leader_holds::ask(&self.shard, &self.capacities).await;
        let space = space();
        let larger = (self.capacities).larger_nodes(&self.shard, space.target_bytes);
        let shards = 0..self.shard.shard_count();
        let asked: Vec<_> = shards
            .map(|shard| {
                let larger = larger.clone();
                self.shard
                    .call(shard, move |shard| candidates(shard, wanted, &larger))
            })
            .collect();
        let mut candidates = Vec::new();
        for answer in asked {
            candidates.append(&mut answer.await);
        }
        for candidate in &mut candidates {
            candidate.adopt(&reported);
            if candidate.spares_held {
                candidate.unmirrored = Unmirrored::Stays;
            }
        }
        let logs = candidates.iter().zip(0..).map(|(one, slot)| BudgetLog {
            slot,
            facts: log_facts(one.bounds, &one.segments),
            delete: one.delete && !failed.contains(&(one.shard, one.slot)),
            unmirrored: one.unmirrored,
            yielding_from: one.yielding_from,
            is_tiered: one.is_tiered,
            is_permanent: one.is_permanent,
            is_mirrored_unchanged: one.is_mirrored_unchanged && one.has_known_position(),
            awaits_space: one.has_queued_appends || one.segments.buffered_bytes > 0,
        });
        let logs: Vec<BudgetLog<'_>> = logs.collect();
        let plan = plan_room(&logs, space, wanted)?;
        Some((plan, candidates))
    }

    /// Whether anything has changed.
    async fn carry_out(
        &self,
        plan: &BudgetPlan,
        candidates: &[Candidate],
        failed: &mut BTreeSet<(ShardId, LogSlot)>,
    ) -> bool {
        let mut removals: BTreeMap<ShardId, Vec<Removal>> = BTreeMap::new();
        let mut passing = Vec::new();
        for (candidate, place) in candidates.iter().zip(0..) {
            let removal = Removal {
                slot: candidate.slot,
                log_start_offset: plan.log_start_offsets.get(&place).copied(),
                closes_segment: plan.roll.contains(&place),
                is_agreed: candidate.leader_holds.is_some(),
            };
            passing.extend(candidate.passing(removal.log_start_offset));
            if removal.log_start_offset.is_some() || removal.closes_segment {
                removals.entry(candidate.shard).or_default().push(removal);
            }
        }
        leader_holds::pass(&self.shard, passing);
        let begin = |(owner, removals): (ShardId, Vec<Removal>)| {
            let done = self.shard.call_with(owner, move |shard, answer| {
                let shard = Rc::clone(shard);
                task::spawn(async move {
                    let done = remove_all(&shard, removals).await;
                    answer.send(&shard, done);
                });
            });
            (owner, done)
        };
        let begun: Vec<_> = removals.into_iter().map(begin).collect();
        let mut has_changed = false;
        for (owner, done) in begun {
            let done = done.await;
            has_changed |= done.has_changed;
            self.tell(&done.gone);
            if let Some((_, error)) = done.failed.first() {
                self.tell_failure(error);
            }
            failed.extend(done.failed.into_iter().map(|(slot, _)| (owner, slot)));
        }
        has_changed
    }

    /// Whether it is time again for a line that `told_at` was the last of.
    fn is_due(&self, told_at: &Cell<Option<Duration>>) -> bool {
        let now = self.now();
        let before = told_at.get();
        let is_due = before.is_none_or(|at| now.saturating_sub(at) >= ROOM_TOLD_INTERVAL);
        if is_due {
            told_at.set(Some(now));
        }
        is_due
    }

    fn tell_failure(&self, error: &str) {
        if self.is_due(&self.failure_told_at) {
            warn!(%error, "failed to delete records to free space");
        }
    }

    fn tell_short(&self, unmet_bytes: u64) {
        if self.is_due(&self.short_told_at) {
            warn!(
                bytes = unmet_bytes,
                "storage.bytes.max reached and no segment can be deleted; appends are refused"
            );
        }
    }

    /// Says what goes, once in a while: a log that grows with the records would fill the disk too.
    fn tell(&self, gone: &Gone) {
        let mut untold = self.untold.borrow_mut();
        if gone.records > 0 && self.has_limit() {
            STORAGE_BYTES_MAX.count();
        }
        untold.records += gone.records;
        untold.unmirrored += gone.unmirrored;
        if untold.records > 0 && self.is_due(&self.gone_told_at) {
            let Gone {
                records,
                unmirrored,
            } = std::mem::take(&mut *untold);
            match self.has_limit() {
                true => warn!(
                    records,
                    unmirrored, "{}; {}", STORAGE_BYTES_MAX.effect, STORAGE_BYTES_MAX.remedy
                ),
                false => info!(
                    records,
                    "the disk is full: deleting the oldest mirrored records"
                ),
            }
        }
    }
}

/// The logs of one shard.
fn candidates(shard: &Rc<Shard>, wanted: RoomWanted, larger: &[i32]) -> Vec<Candidate> {
    (shard.state().shortage)
        .has_refusals
        .set(wanted.refused_bytes_max > 0 || daemon_node::deletion::eviction::is_stalling(shard));
    let partitions = shard.state().partitions().all();
    let candidate = |partition: &Rc<Partition>| Candidate {
        shard: shard.id(),
        slot: partition.local_log().slot(),
        followed: is_follower(partition).then(|| partition.local_log().key()),
        leader_holds: None,
        spares_held: capacity::can_commit(partition, larger),
        segments: daemon_node::deletion::ages::aged(
            shard,
            partition,
            partition.local_log().segments(),
        )
        .0,
        bounds: eviction::bounds(shard, partition),
        delete: partition.config().cleanup_policy.is_delete
            && !is_kept_whole(partition)
            && !eviction::is_blocked(shard, partition)
            && is_sound(partition),
        is_tiered: partition.tier_state().is_some(),
        is_permanent: is_permanent(&partition.config()),
        is_mirrored_unchanged: shard.config().storage_bytes_max.is_none()
            && partition.is_mirrored_unchanged(shard),
        has_queued_appends: partition.has_queued_appends(),
        unmirrored: daemon_node::deletion::holds::when_full(shard, partition),
        yielding_from: partition.holds(shard).yielding_from(),
    };
    partitions.iter().map(candidate).collect()
}

/// Carries out on one shard what the plan has for it.
async fn remove_all(shard: &Rc<Shard>, removals: Vec<Removal>) -> CarriedOut {
    let partitions = shard.state().partitions().all();
    let mut done = CarriedOut::default();
    let mut requested = Vec::new();
    for removal in removals {
        let mut partitions = partitions.iter();
        let Some(partition) = partitions.find(|one| one.local_log().slot() == removal.slot) else {
            continue;
        };
        match removal.log_start_offset.filter(|_| is_follower(partition)) {
            Some(start) => {
                partition.local_log().request_log_start(start);
                requested.push((partition, start, removal));
            }
            None => {
                if let Some(start) = removal.log_start_offset
                    && !eviction::prepare_removal(shard, partition, start).await
                {
                    continue;
                }
                let removed = remove(shard, partition, &removal, &mut done.gone).await;
                done.note(partition, removed.map_err(|error| error.to_string()));
            }
        }
    }
    let deadline = shard.clock().now() + LOG_START_REQUEST_TIMEOUT;
    for (partition, start, removal) in requested {
        let mut moved = wait_for_start(shard, partition, start, deadline).await;
        if moved.is_err() && (removal.is_agreed || eviction::is_expected(partition, start)) {
            continue;
        }
        if moved.is_ok() && removal.closes_segment {
            let closed = partition.local_log().close_segment().await;
            moved = closed.map_err(|error| error.to_string());
        }
        done.note(partition, moved);
    }
    done
}

async fn remove(
    shard: &Shard,
    partition: &Partition,
    removal: &Removal,
    gone: &mut Gone,
) -> Result<(), ChangeError> {
    if let Some(start) = removal.log_start_offset {
        let hold_from = daemon_node::deletion::holds::hold_from(shard, partition);
        // What is in the bucket is not lost.
        let uploaded = partition.tier_state().map_or(0, |state| state.end_offset());
        let before = partition.local_log().log_start_offset().max(uploaded);
        let unmirrored = start.saturating_sub(hold_from.unwrap_or(start).max(before));
        let count = |offsets: i64| u64::try_from(offsets).unwrap_or(0);
        gone.records += count(start - before);
        gone.unmirrored += count(unmirrored);
        partition.set_log_start_offset(start).await?;
    }
    if removal.closes_segment {
        partition.local_log().close_segment().await?;
    }
    Ok(())
}
