//! Who may still take space: preallocation of segments out of one budget with a reserve.
//!
//! What it is        a counter with two bounds, the byte budget of the data directory and the free
//!                   space of the device less a reserve of max(64 MiB, 2 %). Segments take from it
//!                   before they reserve blocks.
//! What it is not    the deleter of old segments (`retention`), nor a measurement: the owner brings
//!                   the device's figures.
//! Invariants        1. `take` never lets data into the reserve; `take_from_reserve` is for what it
//!                   is kept for. 2. what was taken is given back once, at roll or removal. 3. who
//!                   makes room hears of it as soon as it is wanted, and of how much.
//! Why               without a budget, preallocating 64 MiB for each of 1,000 partitions fills a
//!                   small disk.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::disk::Shortage;
use crate::limits::{
    DEVICE_HEADROOM_BYTES_MIN, DISK_RESERVE_BYTES_MIN, DISK_RESERVE_DIVISOR,
    PREALLOCATION_BYTES_MIN, SEGMENT_BYTES_MAX,
};
use crate::notify::Changes;
use crate::spare::SpareFile;

/// A device is nearly full once the logs take this many times its free space: 95 %.
const NEARLY_FULL_RATIO: u64 = 19;

/// The space that is made ahead of new records on a full device: half a segment.
pub fn device_headroom_bytes(limit_bytes: u64) -> u64 {
    (limit_bytes >> 7).max(DEVICE_HEADROOM_BYTES_MIN)
}

/// Space of the device that holds the data directory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceSpace {
    /// Bytes that an unprivileged process may still take (`f_bavail`).
    pub free_bytes: u64,
    /// Size of the file system.
    pub total_bytes: u64,
    /// Bytes that data leaves free; `None` is the default of [`DeviceSpace::reserve_bytes`].
    pub reserve: Option<u64>,
}

impl DeviceSpace {
    /// Bytes that data leaves to Raft, cursors and checkpoints: as set, else max(64 MiB, 2 % of the
    /// device), at most a quarter of the device.
    pub fn reserve_bytes(&self) -> u64 {
        if let Some(reserve) = self.reserve {
            return reserve;
        }
        let share = self.total_bytes.checked_div(DISK_RESERVE_DIVISOR);
        let quarter = self.total_bytes >> 2;
        DISK_RESERVE_BYTES_MIN.max(share.unwrap_or(0)).min(quarter)
    }
}

/// Bytes that the shards of a process take together; clones share the account.
#[derive(Clone, Debug, Default)]
pub struct DiskUse {
    used: Arc<AtomicU64>,
    raised_limit: Arc<AtomicU64>,
    is_auto: Arc<AtomicBool>,
    nearly_full_arrivals: Arc<AtomicU64>,
    spare: Arc<SpareFile>,
}

impl DiskUse {
    /// Applies `storage.bytes.max = "auto"`, after each shard has counted its logs: a full device
    /// asks for space as the limit does. A start on a disk that another program has filled finds a
    /// low limit, which must not cost the stored records.
    pub fn set_auto(&self, initial_bytes: u64) {
        self.is_auto.store(true, Ordering::Relaxed);
        if self.bytes() > initial_bytes {
            self.raise_limit(self.bytes() + self.bytes().div_euclid(15));
        }
    }

    /// Rises when records arrive, on any shard, while the device is nearly full.
    pub fn nearly_full_arrival_count(&self) -> u64 {
        self.nearly_full_arrivals.load(Ordering::Relaxed)
    }

    /// The space that is kept for new records.
    pub fn spare(&self) -> &SpareFile {
        &self.spare
    }

    /// Raises the limit of all shards to at least `bytes`.
    pub fn raise_limit(&self, bytes: u64) {
        self.raised_limit.fetch_max(bytes, Ordering::Relaxed);
    }

    /// The limit in force, given the one at the start.
    pub fn limit_bytes(&self, initial: Option<u64>) -> Option<u64> {
        initial.map(|bytes| bytes.max(self.raised_limit.load(Ordering::Relaxed)))
    }

    /// Bytes taken and adopted by all shards.
    pub fn bytes(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    fn add(&self, bytes: u64) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
    }

    fn remove(&self, bytes: u64) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// Bytes of the byte budget that somebody wants free, beyond what is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoomWanted {
    /// The smallest part that was refused; 0 when nothing was.
    pub refused_bytes_min: u64,
    /// The largest part that was refused.
    pub refused_bytes_max: u64,
    /// What lets writers go on for a while.
    pub ahead_bytes: u64,
    /// Records have arrived while less than that was left.
    pub has_arrivals: bool,
    /// What arriving records need of a device that is short of space; 0 when none have found it so.
    pub device_bytes: u64,
}

impl RoomWanted {
    /// What two shards want of a budget that they share.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let refused = [self.refused_bytes_min, other.refused_bytes_min];
        let refused = refused.into_iter().filter(|bytes| *bytes > 0);
        Self {
            refused_bytes_min: refused.min().unwrap_or(0),
            refused_bytes_max: self.refused_bytes_max.max(other.refused_bytes_max),
            ahead_bytes: self.ahead_bytes.max(other.ahead_bytes),
            has_arrivals: self.has_arrivals || other.has_arrivals,
            device_bytes: self.device_bytes.max(other.device_bytes),
        }
    }
}

#[derive(Debug, Default)]
struct State {
    limit_bytes: Cell<Option<u64>>,
    /// Of this shard.
    used_bytes: Cell<u64>,
    /// Of all shards that share the limit.
    all: RefCell<DiskUse>,
    device: Cell<Option<DeviceSpace>>,
    taken_since_measured_bytes: Cell<u64>,
    refused_count: Cell<u64>,
    /// Bytes that the byte budget refused since room was made the last time, in all.
    refused_bytes: Cell<u64>,
    room_wanted_bytes: Cell<RoomWanted>,
    room_wanted: Changes,
    /// Space was asked for, or the device was measured.
    changes: Changes,
}

/// The budget of one shard; clones share it.
#[derive(Clone, Debug, Default)]
pub struct DiskBudget(Rc<State>);

impl DiskBudget {
    /// A budget with a limit in bytes for all that share it ([`DiskBudget::share`]); `None` is
    /// bounded by the device alone.
    pub fn new(limit_bytes: Option<u64>) -> Self {
        let budget = Self::default();
        budget.0.limit_bytes.set(limit_bytes);
        budget
    }

    /// Counts with others from now on: the limit holds for all together. What several take at the
    /// same moment may exceed it by a piece of a segment for each.
    pub fn share(&self, all: &DiskUse) {
        let own = self.0.used_bytes.get();
        all.add(own);
        self.0.all.replace(all.clone()).remove(own);
    }

    /// Brings a fresh measurement of the device (statvfs), every few seconds and after deletions.
    pub fn set_device_space(&self, space: DeviceSpace) {
        self.0.device.set(Some(space));
        self.0.taken_since_measured_bytes.set(0);
        self.0.changes.notify();
    }

    /// Counts bytes that recovery found on the disk; never refused.
    pub fn adopt(&self, bytes: u64) {
        let used = &self.0.used_bytes;
        used.set(used.get().saturating_add(bytes));
        self.0.all.borrow().add(bytes);
    }

    /// Takes `bytes`, or takes nothing and returns false: the caller answers "full" for its
    /// partition.
    pub fn take(&self, bytes: u64) -> bool {
        self.0.changes.notify();
        if bytes > self.available_bytes() {
            self.0.refused_count.set(self.0.refused_count.get() + 1);
            self.note_refused(bytes);
            return false;
        }
        let mark = self.limit_bytes().unwrap_or(0) >> 5;
        let was_above = self.limit_left_bytes() >= mark;
        self.note_taken(bytes);
        if was_above && self.limit_left_bytes() < mark {
            self.0.room_wanted.notify();
        }
        true
    }

    /// What keeps [`DiskBudget::take`] from granting `bytes`.
    pub fn shortage(&self, bytes: u64) -> Shortage {
        match bytes > self.limit_left_bytes() {
            true => Shortage::ByteBudget,
            false => Shortage::AboveReserve,
        }
    }

    /// Remembers what the byte budget refused; what the device refuses is not for us to remove.
    fn note_refused(&self, bytes: u64) {
        if bytes > self.limit_left_bytes() {
            let refused = &self.0.refused_bytes;
            refused.set(refused.get().saturating_add(bytes));
            let wanted = &self.0.room_wanted_bytes;
            wanted.set(wanted.get().and(RoomWanted {
                refused_bytes_min: bytes,
                refused_bytes_max: bytes,
                ..RoomWanted::default()
            }));
            self.0.room_wanted.notify();
        }
    }

    /// Notes that records arrive, whether or not they are accepted. `bytes` includes all that waits
    /// to be written. `is_device_full` says that a write has failed for lack of space.
    pub fn note_arrival(&self, bytes: u64, is_device_full: bool) {
        let (all, device_bytes) = (self.0.all.borrow(), self.device_bytes());
        if is_device_full || device_bytes.saturating_mul(NEARLY_FULL_RATIO) <= all.bytes() {
            all.nearly_full_arrivals.fetch_add(1, Ordering::Relaxed);
        }
        let (limit, mut wanted) = (self.limit_bytes(), self.0.room_wanted_bytes.get());
        wanted.has_arrivals |=
            limit.is_some_and(|limit| self.limit_left_bytes() < bytes + (limit >> 4));
        let headroom_bytes = device_headroom_bytes(limit.unwrap_or_else(|| all.bytes()));
        let is_short = is_device_full || device_bytes < bytes + headroom_bytes;
        // A limit that the owner has set is the only reason to delete records.
        let follows_device = limit.is_none() || all.is_auto.load(Ordering::Relaxed);
        if is_short && bytes > wanted.device_bytes && follows_device {
            wanted.device_bytes = bytes;
            self.0.room_wanted.notify();
        }
        self.0.room_wanted_bytes.set(wanted);
    }

    /// Whether records have arrived near the limit since [`DiskBudget::take_room_wanted`].
    pub fn has_arrivals(&self) -> bool {
        self.0.room_wanted_bytes.get().has_arrivals
    }

    /// Whether the logs of this shard take 95 % of what the device has for them.
    pub fn is_nearly_full(&self) -> bool {
        self.device_bytes().saturating_mul(NEARLY_FULL_RATIO) <= self.used_bytes()
    }

    /// The space that is kept for new records.
    pub fn spare(&self) -> Arc<SpareFile> {
        Arc::clone(&self.0.all.borrow().spare)
    }

    /// Waits until the byte budget has refused somebody or comes to less than a 32nd, or until
    /// arriving records find the device short.
    pub async fn wait_room_wanted(&self) {
        let seen = self.0.room_wanted.seen();
        if self.0.refused_bytes.get() == 0 && self.0.room_wanted_bytes.get().device_bytes == 0 {
            self.0.room_wanted.after(seen).await;
        }
    }

    /// What was refused since this was asked the last time. Ahead is a sixteenth of the byte
    /// budget; or all that was refused, up to an eighth, or the largest part of that. 0 without a
    /// budget.
    pub fn take_room_wanted(&self) -> RoomWanted {
        let limit = self.limit_bytes().unwrap_or(0);
        let refused = self.0.refused_bytes.take().min(limit >> 3);
        let wanted = self.0.room_wanted_bytes.take();
        RoomWanted {
            ahead_bytes: refused.max(wanted.refused_bytes_max).max(limit >> 4),
            ..wanted
        }
    }

    /// Bytes at which a segment is closed though its topic allows more, so that what goes for lack
    /// of room is a small part of all: a 64th of the byte budget.
    pub fn segment_bytes_max(&self) -> u32 {
        let part = self.limit_bytes().map_or(u64::MAX, |limit| limit >> 6);
        let bytes = u32::try_from(part).unwrap_or(SEGMENT_BYTES_MAX);
        bytes.clamp(PREALLOCATION_BYTES_MIN, SEGMENT_BYTES_MAX)
    }

    /// Takes `bytes` for what the reserve is there for, beyond the byte budget too, or takes
    /// nothing and returns false: the device itself is full.
    pub fn take_from_reserve(&self, bytes: u64) -> bool {
        let taken = self.0.taken_since_measured_bytes.get();
        let device = self.0.device.get();
        let is_there = device.is_none_or(|space| taken.saturating_add(bytes) <= space.free_bytes);
        if is_there {
            self.note_taken(bytes);
        }
        is_there
    }

    /// Takes `bytes` of the device for what soon replaces as much, such as the output of a
    /// compaction, or takes nothing and returns false: it would stand in the reserve, which only
    /// `uses_reserve` may take. The byte budget does not count them: nothing shall go for them, and
    /// compaction is what makes room where nothing may go.
    pub fn take_scratch(&self, bytes: u64, uses_reserve: bool) -> bool {
        let taken = &self.0.taken_since_measured_bytes;
        let left = match (uses_reserve, self.0.device.get()) {
            (true, Some(space)) => space.free_bytes.saturating_sub(taken.get()),
            _ => self.above_reserve_bytes(),
        };
        if bytes <= left {
            taken.set(taken.get().saturating_add(bytes));
        }
        bytes <= left
    }

    /// Gives back what [`DiskBudget::take_scratch`] took.
    pub fn give_back_scratch(&self, bytes: u64) {
        let taken = &self.0.taken_since_measured_bytes;
        taken.set(taken.get().saturating_sub(bytes));
    }

    fn note_taken(&self, bytes: u64) {
        self.adopt(bytes);
        let taken = &self.0.taken_since_measured_bytes;
        taken.set(taken.get().saturating_add(bytes));
    }

    /// Gives bytes back that were taken or adopted.
    pub fn give_back(&self, bytes: u64) {
        let used = &self.0.used_bytes;
        let given = bytes.min(used.get());
        used.set(used.get() - given);
        self.0.all.borrow().remove(given);
        let taken = &self.0.taken_since_measured_bytes;
        taken.set(taken.get().saturating_sub(bytes));
    }

    /// Counts a file of `after` bytes that has replaced one of `before`.
    pub fn replace(&self, before: u64, after: u64) {
        self.note_taken(after);
        let taken = self.0.taken_since_measured_bytes.get();
        self.give_back(before);
        // What the last measurement counted as used is free at once, too.
        if let Some(mut device) = self.0.device.get() {
            device.free_bytes = device
                .free_bytes
                .saturating_add(before.saturating_sub(taken));
            self.0.device.set(Some(device));
        }
    }

    /// Whether at most one part in `parts` is left of what the logs may take, by the byte budget or
    /// by the device.
    pub fn has_at_most_left(&self, parts: u64) -> bool {
        let is_short = |left: u64, used: u64| left.saturating_mul(parts - 1) <= used;
        is_short(self.limit_left_bytes(), self.0.all.borrow().bytes())
            || is_short(self.device_bytes(), self.used_bytes())
    }

    /// Moves whenever space is asked for or the device is measured.
    pub fn changes(&self) -> &Changes {
        &self.0.changes
    }

    /// Bytes that [`DiskBudget::take`] would grant now.
    pub fn available_bytes(&self) -> u64 {
        self.limit_left_bytes().min(self.device_bytes())
    }

    fn limit_bytes(&self) -> Option<u64> {
        self.0.all.borrow().limit_bytes(self.0.limit_bytes.get())
    }

    fn limit_left_bytes(&self) -> u64 {
        match self.limit_bytes() {
            Some(limit) => limit.saturating_sub(self.0.all.borrow().bytes()),
            None => u64::MAX,
        }
    }

    /// Bytes of the device above the reserve and in the spare file, whatever the byte budget says.
    pub fn device_bytes(&self) -> u64 {
        let spare_bytes = self.0.all.borrow().spare.bytes();
        self.above_reserve_bytes().saturating_add(spare_bytes)
    }

    fn above_reserve_bytes(&self) -> u64 {
        match self.0.device.get() {
            Some(space) => space
                .free_bytes
                .saturating_sub(space.reserve_bytes())
                .saturating_sub(self.0.taken_since_measured_bytes.get()),
            None => u64::MAX,
        }
    }

    /// Bytes that this shard has taken and adopted: segments with their preallocated tails.
    pub fn used_bytes(&self) -> u64 {
        self.0.used_bytes.get()
    }

    /// How often a partition was refused space since the start.
    pub fn refused_count(&self) -> u64 {
        self.0.refused_count.get()
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::task::{Context, Waker};

    use super::{DeviceSpace, DiskBudget, DiskUse, RoomWanted};
    use crate::limits::SEGMENT_BYTES_MAX;

    const MIB: u64 = 1024 * 1024;

    #[test]
    fn the_limit_and_the_reserve_both_refuse() {
        let budget = DiskBudget::new(Some(100 * MIB));
        assert!(budget.take(90 * MIB));
        assert!(!budget.take(11 * MIB));
        budget.set_device_space(DeviceSpace {
            free_bytes: 70 * MIB,
            total_bytes: 1024 * MIB,
            reserve: None,
        });
        assert_eq!(budget.available_bytes(), 6 * MIB);
        assert!(budget.take(6 * MIB));
        assert!(!budget.take(1));
        budget.give_back(2 * MIB);
        assert!(budget.take(2 * MIB));
        assert_eq!(budget.refused_count(), 2);
    }

    #[test]
    fn scratch_takes_of_the_device_and_not_of_the_byte_budget() {
        let budget = DiskBudget::new(Some(100 * MIB));
        budget.set_device_space(DeviceSpace {
            free_bytes: 60 * MIB,
            total_bytes: 1000 * MIB,
            reserve: Some(40 * MIB),
        });
        budget.adopt(100 * MIB);
        assert!(budget.take_scratch(20 * MIB, false) && !budget.take_scratch(MIB, false));
        assert!(budget.take_scratch(40 * MIB, true) && !budget.take_scratch(MIB, true));
        assert_eq!(
            (budget.used_bytes(), budget.refused_count()),
            (100 * MIB, 0)
        );
        budget.give_back_scratch(60 * MIB);
        assert_eq!(budget.device_bytes(), 20 * MIB);
    }

    #[test]
    fn shards_share_one_limit_and_what_one_gives_back_another_takes() {
        let all = DiskUse::default();
        let [one, other] = [(); 2].map(|()| DiskBudget::new(Some(100 * MIB)));
        one.adopt(70 * MIB);
        one.share(&all);
        other.share(&all);
        assert!(other.take(20 * MIB) && !other.take(11 * MIB));
        assert_eq!((all.bytes(), one.available_bytes()), (90 * MIB, 10 * MIB));
        one.give_back(60 * MIB);
        assert!(other.take(70 * MIB));
        assert_eq!((one.used_bytes(), other.used_bytes()), (10 * MIB, 90 * MIB));
        // More than was taken does not come back.
        one.give_back(50 * MIB);
        assert_eq!(all.bytes(), 90 * MIB);
    }

    #[test]
    fn who_makes_room_hears_of_it_and_of_how_much() {
        let budget = DiskBudget::new(Some(64 * MIB));
        let hears = || {
            let mut wait = Box::pin(budget.wait_room_wanted());
            let mut context = Context::from_waker(Waker::noop());
            assert!(wait.as_mut().poll(&mut context).is_pending());
            move || {
                wait.as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
                    .is_ready()
            }
        };
        let ahead = || budget.take_room_wanted().ahead_bytes;
        let mut heard = hears();
        assert!(budget.take(62 * MIB));
        assert!(!heard(), "a 32nd is left");
        assert!(budget.take(1));
        assert!(heard());
        assert_eq!(ahead(), 4 * MIB);
        let mut heard = hears();
        assert!(!budget.take(3 * MIB) && !budget.take(3 * MIB));
        assert!(heard());
        assert_eq!(ahead(), 6 * MIB, "both are to find room");
        assert_eq!(ahead(), 4 * MIB, "once");
        for _ in 0..9 {
            assert!(!budget.take(3 * MIB));
        }
        assert_eq!(ahead(), 8 * MIB, "an eighth at most");
        assert!(!budget.take(30 * MIB) && !budget.take(2 * MIB));
        let wanted = RoomWanted {
            refused_bytes_min: 2 * MIB,
            refused_bytes_max: 30 * MIB,
            ahead_bytes: 30 * MIB,
            ..RoomWanted::default()
        };
        assert_eq!(budget.take_room_wanted(), wanted, "or one as it is");
        // What the device refuses is not for the byte budget to make up for.
        budget.give_back(62 * MIB);
        budget.set_device_space(DeviceSpace {
            free_bytes: 0,
            total_bytes: 1024 * MIB,
            reserve: None,
        });
        let mut heard = hears();
        assert!(!budget.take(10 * MIB));
        assert!(!heard());
        assert_eq!(ahead(), 4 * MIB);
        let nothing = DiskBudget::new(None).take_room_wanted();
        assert_eq!(nothing, RoomWanted::default());
    }

    #[test]
    fn only_records_that_arrive_while_space_is_short_ask_for_it() {
        let (all, budget) = (DiskUse::default(), DiskBudget::new(Some(64 * MIB)));
        budget.share(&all);
        let arrive = |free_bytes| {
            budget.set_device_space(DeviceSpace {
                free_bytes,
                total_bytes: 1024 * MIB,
                reserve: Some(0),
            });
            budget.note_arrival(100, false);
            let wanted = budget.take_room_wanted();
            (wanted.has_arrivals, wanted.device_bytes)
        };
        assert_eq!(
            arrive(0),
            (false, 0),
            "the owner's limit ignores the device"
        );
        all.set_auto(64 * MIB);
        assert_eq!([arrive(MIB), arrive(0)], [(false, 0), (false, 100)]);
        budget.adopt(61 * MIB);
        assert_eq!(arrive(99 * MIB), (true, 0));
        assert_eq!(all.nearly_full_arrival_count(), 2);
        budget.adopt(89 * MIB);
        all.set_auto(64 * MIB);
        assert_eq!(all.limit_bytes(Some(64 * MIB)), Some(160 * MIB));
    }

    #[test]
    fn without_a_limit_arrivals_ask_for_space_only_on_a_full_device() {
        let budget = DiskBudget::new(None);
        let arrive = |free_bytes| {
            budget.set_device_space(DeviceSpace {
                free_bytes,
                total_bytes: 1024 * MIB,
                reserve: Some(0),
            });
            budget.note_arrival(100, false);
            budget.take_room_wanted().device_bytes
        };
        assert_eq!([arrive(MIB), arrive(0)], [0, 100]);
    }

    #[test]
    fn segments_are_small_where_the_budget_is() {
        let most = |limit| DiskBudget::new(limit).segment_bytes_max();
        assert_eq!(most(None), SEGMENT_BYTES_MAX);
        assert_eq!(most(Some(1 << 60)), SEGMENT_BYTES_MAX);
        assert_eq!(most(Some(1024 * MIB)), 16 << 20);
        assert_eq!(most(Some(MIB)), 256 << 10);
    }

    #[test]
    fn the_reserve_is_there_for_those_who_ask_for_it_and_ends_with_the_device() {
        let budget = DiskBudget::new(Some(MIB));
        assert!(budget.take(MIB));
        budget.set_device_space(DeviceSpace {
            free_bytes: 60 * MIB,
            total_bytes: 1024 * MIB,
            reserve: None,
        });
        assert!(!budget.take(1));
        assert!(budget.take_from_reserve(59 * MIB));
        assert!(!budget.take_from_reserve(2 * MIB));
        assert_eq!(budget.used_bytes(), 60 * MIB);
    }

    #[test]
    fn the_reserve_scales_with_the_device() {
        let reserve = |total_mib: u64| {
            let space = DeviceSpace {
                free_bytes: 0,
                total_bytes: total_mib * MIB,
                reserve: None,
            };
            space.reserve_bytes() >> 20
        };
        assert_eq!(reserve(100), 25);
        assert_eq!(reserve(1_000), 64);
        assert_eq!(reserve(100_000), 2_000);
    }
}
