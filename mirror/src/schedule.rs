//! When bytes may go onto the link: rate, monthly cap, time windows.
//!
//! What it is        one gate for all lanes of a mirror. Bytes are those of whole request frames.
//! Invariants        1. over any second the link gets at most the rate and one request. 2. nothing
//!                   leaves once the month's bytes are used up but for a rest, until the next month
//!                   (UTC); a request and what comes back fit the rest, so that the bound holds.
//!                   3. only a synchronised clock begins a month; until there is one, bytes count
//!                   for the last month that was known, and for the one that it turns out to be.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::Offset;
use mirror_policy::rate::Rate;
use mirror_policy::time::Now;
use mirror_state::progress::{Share, Usage};

use crate::link_pool::LinkPool;
use crate::options::Options;

/// Binary logarithm of the parts of the month's bytes of which a crash may forget one.
const USAGE_STEP_SHIFT: u32 = 8;

/// Without a cap the count is only shown. It is stored when it has grown by a 64th, and by at least
/// this many bytes, which takes under a thousand writes in a month.
const UNCAPPED_STEP_MIN: u64 = 4096;
const UNCAPPED_STEP_SHIFT: u32 = 6;

/// Binary logarithm of the parts of the month's bytes of which one is the rest. A batch has at most
/// half of it.
const REST_SHIFT: u32 = 5;

/// Time after which a count is written down, however small it is.
const USAGE_DELAY: Duration = Duration::from_secs(60);

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;

/// What keeps bytes from leaving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gate {
    /// Nothing.
    Open,
    /// Until this monotonic time.
    ClosedUntil(Duration),
}

/// A shard's place in a pool.
#[derive(Debug)]
struct Member {
    pool: Arc<LinkPool>,
    shard: u16,
    /// The part of the shard's count that the pool started with.
    stored: Usage,
}

/// The gate.
#[derive(Debug)]
pub(crate) struct Schedule {
    rate: Rate,
    month_bytes_max: Option<u64>,
    /// On a single node with several shards. Its limits replace those of the options.
    member: Option<Member>,
    /// In a cluster: a month, and the own bytes at which this shard stops in it.
    allowance: Option<Usage>,
    /// In a cluster: what the others had stored for this month at the last poll.
    pub(crate) others_bytes: u64,
    windows: Vec<(u16, u16)>,
    usage: Usage,
    /// Bytes counted while the clock was not synchronised.
    undated: u64,
    /// What was written down last, and when.
    written: Usage,
    written_at: Duration,
    /// That write has failed.
    is_retry_due: bool,
    /// The mirror stops, so every change is written at once.
    pub(crate) is_flushing: bool,
}

impl Schedule {
    pub(crate) fn new(options: &Options, usage: Usage) -> Self {
        Self {
            rate: Rate::new(options.rate_bytes_per_second),
            month_bytes_max: options.month_bytes_max,
            member: None,
            allowance: None,
            others_bytes: 0,
            windows: options.windows.clone(),
            usage,
            undated: 0,
            written: usage,
            written_at: Duration::ZERO,
            is_retry_due: false,
            is_flushing: false,
        }
    }

    /// Shares the limits with the other shards from now on. Nothing may have been counted yet.
    pub(crate) fn join(&mut self, pool: Arc<LinkPool>, shard: u16) {
        let stored = self.usage;
        self.member = Some(Member {
            pool,
            shard,
            stored,
        });
    }

    /// Whether a request may leave now.
    pub(crate) fn gate(&self, now: &Now) -> Gate {
        match self.shut_until(now) {
            Some(until) => Gate::ClosedUntil(until),
            None if self.rate.clear_at > now.monotonic => Gate::ClosedUntil(self.rate.clear_at),
            None => Gate::Open,
        }
    }

    /// Bytes of records in one batch, so that the month's bytes stay a bound.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        let most = self.month_bytes_max.map(|most| most >> (REST_SHIFT + 1));
        most.and_then(|most| usize::try_from(most).ok())
            .unwrap_or(usize::MAX)
    }

    /// Whether the bytes of the month are used up.
    pub(crate) fn is_month_spent(&self, now: &Now) -> bool {
        let Some(most) = self.month_bytes_max else {
            return false;
        };
        let month = now.is_synchronised.then(|| month_of(now.wall_ms));
        let is_new = month.is_some() && month != self.usage.month;
        let bytes = if is_new {
            self.undated
        } else {
            self.usage.bytes
        };
        if let Some(Member { pool, .. }) = &self.member {
            let most = pool.month_bytes_max.unwrap_or(most);
            return bytes.max(pool.month_bytes(month)) >= most - (most >> REST_SHIFT);
        }
        let month = month.or(self.usage.month);
        let allowance = self.allowance.filter(|allowance| allowance.month == month);
        bytes >= allowance.map_or(most - (most >> REST_SHIFT), |allowance| allowance.bytes)
    }

    /// Divides the cluster's `rate` among those that send, and what is left of its `month_bytes`
    /// among all. No two get the same bytes, and a shard that needs more gets it with later polls.
    pub(crate) fn share(&mut self, now: &Now, limits: (Option<u64>, Option<u64>), share: Share) {
        let (rate, month_bytes) = limits;
        let part = |rate: u64| rate.div_euclid(share.other_senders + 1).max(1);
        self.rate.per_second = rate.filter(|rate| *rate > 0).map(part);
        self.settle_month(now);
        let Usage { month, bytes: own } = self.usage;
        // Without a clock, the others' month may be this one.
        let is_current = share.others.month >= month || share.others.month.is_none();
        let others = if is_current { share.others.bytes } else { 0 };
        self.others_bytes = others;
        self.allowance = month_bytes.map(|most| {
            let left = (most - (most >> REST_SHIFT)).saturating_sub(own.saturating_add(others));
            let bytes = own + left.div_euclid(share.other_writers + 1);
            Usage { month, bytes }
        });
    }

    /// Until when nothing at all may use the link, if the month or the windows say so.
    pub(crate) fn shut_until(&self, now: &Now) -> Option<Duration> {
        if !self.is_month_spent(now) && self.is_in_window(now.wall_ms) {
            return None;
        }
        // Looked at again at the next minute: windows and months begin at one.
        let left = MINUTE_MS - now.wall_ms.rem_euclid(MINUTE_MS);
        let left = Duration::from_millis(u64::try_from(left).unwrap_or(1));
        Some(now.monotonic + left)
    }

    /// When the month and the windows allow the link again. `None` if the cap is used up and the
    /// date is unknown.
    pub(crate) fn opens_at(&self, now: &Now) -> Option<Duration> {
        let mut start_ms = now.wall_ms - now.wall_ms.rem_euclid(MINUTE_MS);
        if self.is_month_spent(now) {
            let midnight_ms = now.wall_ms - now.wall_ms.rem_euclid(DAY_MS);
            let mut days = (1..=31).map(|day| midnight_ms + day * DAY_MS);
            let next_month_ms = days.find(|day_ms| month_of(*day_ms) > month_of(now.wall_ms));
            start_ms = next_month_ms.filter(|_| now.is_synchronised)?;
        }
        let mut minutes = (0..24 * 60).map(|minute| start_ms + minute * MINUTE_MS);
        let open_ms = minutes.find(|minute_ms| self.is_in_window(*minute_ms))?;
        let wait_ms = u64::try_from(open_ms - now.wall_ms).unwrap_or(0);
        Some(now.monotonic + Duration::from_millis(wait_ms))
    }

    /// Counts bytes for the month.
    pub(crate) fn count(&mut self, now: &Now, bytes: u64) {
        self.settle_month(now);
        self.usage.bytes = self.usage.bytes.saturating_add(bytes);
        if !now.is_synchronised {
            self.undated = self.undated.saturating_add(bytes);
        }
        if let Some(member) = &self.member {
            let Usage { month, bytes } = self.usage;
            let stored = u64::from(member.stored.month == month) * member.stored.bytes;
            let bytes = bytes.saturating_sub(stored);
            (member.pool).report(member.shard, Usage { month, bytes }, self.undated);
        }
    }

    /// Begins a month, when a synchronised clock says so.
    fn settle_month(&mut self, now: &Now) {
        if !now.is_synchronised {
            return;
        }
        let month = Some(month_of(now.wall_ms));
        if self.usage.month != month {
            let bytes = self.undated;
            self.usage = Usage { month, bytes };
        }
        self.undated = 0;
    }

    /// What is to be written down now.
    pub(crate) fn poll_write(&mut self, now: &Now) -> Option<Usage> {
        let is_new_month = self.usage.month != self.written.month;
        let new_bytes = self.usage.bytes.saturating_sub(self.written.bytes);
        let is_due = now.monotonic >= self.written_at + USAGE_DELAY;
        let is_urgent = match self.month_bytes_max {
            Some(most) => is_new_month || new_bytes > most >> USAGE_STEP_SHIFT,
            None => new_bytes > (self.usage.bytes >> UNCAPPED_STEP_SHIFT).max(UNCAPPED_STEP_MIN),
        };
        let is_changed = is_new_month || new_bytes > 0 || self.is_retry_due;
        let must_write = is_urgent || (is_due && is_changed) || (self.is_flushing && new_bytes > 0);
        if !must_write {
            return None;
        }
        self.is_retry_due = false;
        self.written = self.usage;
        self.written_at = now.monotonic;
        Some(self.usage)
    }

    /// When a count that was not written down is due.
    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        (self.usage != self.written || self.is_retry_due).then(|| self.written_at + USAGE_DELAY)
    }

    /// The write failed: it is due again after the usual time.
    pub(crate) fn handle_not_written(&mut self) {
        self.is_retry_due = true;
    }

    /// Spends the rate on bytes that leave.
    pub(crate) fn spend(&mut self, now: &Now, bytes: u64) {
        match &self.member {
            Some(member) => self.rate.clear_at = member.pool.spend(now.monotonic, bytes),
            None => self.rate.spend(now.monotonic, bytes),
        }
    }

    /// Bytes of the present month.
    pub(crate) fn usage(&self) -> Usage {
        self.usage
    }

    fn is_in_window(&self, wall_ms: i64) -> bool {
        let minute = wall_ms.rem_euclid(DAY_MS).div_euclid(MINUTE_MS);
        let minute = u16::try_from(minute).unwrap_or(0);
        let is_inside = |(start, end): &(u16, u16)| {
            if start <= end {
                (*start..*end).contains(&minute)
            } else {
                minute >= *start || minute < *end
            }
        };
        self.windows.is_empty() || self.windows.iter().any(is_inside)
    }
}

/// Months since 1970-01 (UTC). A time beyond the year 9999 counts as the last month of that year.
fn month_of(wall_ms: i64) -> i64 {
    let time = Timestamp::from_millisecond(wall_ms.max(0)).unwrap_or(Timestamp::MAX);
    let date = Offset::UTC.to_datetime(time);
    (i64::from(date.year()) - 1970) * 12 + i64::from(date.month()) - 1
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mirror_policy::time::Now;
    use mirror_state::origin::Site;

    use super::{Arc, Gate, LinkPool, Schedule, Share, Usage, month_of};
    use crate::options::Options;

    const DAY_MS: i64 = 86_400_000;

    fn options() -> Options {
        Options::new("m", Site::new("s", [0; 8]).unwrap(), Vec::new())
    }

    fn at(monotonic_ms: u64, wall_ms: i64) -> Now {
        Now {
            monotonic: Duration::from_millis(monotonic_ms),
            wall_ms,
            is_synchronised: true,
            is_disputed: false,
        }
    }

    #[test]
    fn a_closed_link_opens_with_its_next_window_and_after_its_cap_in_the_next_month() {
        let options = Options {
            windows: vec![(120, 180)],
            month_bytes_max: Some(1000),
            ..options()
        };
        let (mut schedule, hour_ms) = (Schedule::new(&options, Usage::default()), 3_600_000);
        let hours = |count: u64| Some(Duration::from_secs(count * 3600));
        assert_eq!(schedule.opens_at(&at(0, hour_ms)), hours(1));
        let now = at(0, 3 * hour_ms);
        assert_eq!(schedule.opens_at(&now), hours(23));
        schedule.count(&now, 1000);
        assert_eq!(schedule.opens_at(&now), hours(31 * 24 - 1));
    }

    #[test]
    fn months_are_those_of_the_calendar() {
        let rows = [
            (0, 0),
            (30, 0),
            (31, 1),
            (58, 1),
            (59, 2),
            (364, 11),
            (365, 12),
            (19_782, 649), // 2024-02-29
            (19_783, 650), // 2024-03-01
            (20_088, 659), // 2024-12-31
            (20_089, 660), // 2025-01-01
        ];
        for (day, month) in rows {
            assert_eq!(month_of(day * DAY_MS), month, "day {day}");
        }
    }

    #[test]
    fn the_rate_holds_over_time() {
        let mut schedule = Schedule::new(
            &Options {
                rate_bytes_per_second: Some(1000),
                ..options()
            },
            Usage::default(),
        );
        assert_eq!(schedule.gate(&at(0, 0)), Gate::Open);
        schedule.spend(&at(0, 0), 500);
        let half = Duration::from_millis(500);
        assert_eq!(schedule.gate(&at(499, 0)), Gate::ClosedUntil(half));
        assert_eq!(schedule.gate(&at(500, 0)), Gate::Open);
    }

    #[test]
    fn a_spent_month_closes_until_the_next_one() {
        let mut schedule = Schedule::new(
            &Options {
                month_bytes_max: Some(1000),
                ..options()
            },
            Usage::default(),
        );
        schedule.count(&at(0, 0), 1000);
        assert!(matches!(
            schedule.gate(&at(0, 30 * DAY_MS)),
            Gate::ClosedUntil(_)
        ));
        assert_eq!(schedule.gate(&at(0, 31 * DAY_MS)), Gate::Open);
        schedule.count(&at(0, 31 * DAY_MS), 10);
        assert_eq!(
            schedule.usage(),
            Usage {
                month: Some(1),
                bytes: 10
            }
        );
    }

    #[test]
    fn an_unsynchronised_clock_begins_no_month_and_its_bytes_count_for_the_next() {
        let unset = |monotonic_ms, wall_ms| Now {
            is_synchronised: false,
            ..at(monotonic_ms, wall_ms)
        };
        let known = Usage {
            month: Some(20),
            bytes: 950,
        };
        let bounded = Options {
            month_bytes_max: Some(1000),
            ..options()
        };
        let mut schedule = Schedule::new(&bounded, known);
        schedule.count(&unset(0, 0), 60);
        assert!(matches!(schedule.gate(&unset(0, 0)), Gate::ClosedUntil(_)));
        assert!(matches!(
            schedule.gate(&unset(0, 900 * DAY_MS)),
            Gate::ClosedUntil(_)
        ));
        let next = at(1, 640 * DAY_MS);
        assert_eq!(schedule.gate(&next), Gate::Open);
        schedule.count(&next, 5);
        let expected = Usage {
            month: Some(21),
            bytes: 65,
        };
        assert_eq!(schedule.usage(), expected);
        // The same month in a process that never knew one.
        let mut fresh = Schedule::new(&bounded, Usage::default());
        fresh.count(&unset(0, 0), 60);
        fresh.count(&next, 5);
        assert_eq!(fresh.usage(), expected);
    }

    #[test]
    fn the_count_is_written_down_by_steps_and_by_time() {
        let mut schedule = Schedule::new(
            &Options {
                month_bytes_max: Some(25_600),
                ..options()
            },
            Usage::default(),
        );
        schedule.count(&at(0, 0), 1);
        assert!(schedule.poll_write(&at(0, 0)).is_some(), "a new month");
        schedule.count(&at(1, 0), 100);
        assert_eq!(schedule.poll_write(&at(1, 0)), None);
        assert_eq!(schedule.poll_timeout(), Some(Duration::from_secs(60)));
        schedule.count(&at(2, 0), 1);
        let bytes = schedule.poll_write(&at(2, 0)).map(|usage| usage.bytes);
        assert_eq!(bytes, Some(102));
        schedule.count(&at(3, 0), 1);
        assert_eq!(schedule.poll_write(&at(60_001, 0)), None);
        assert!(schedule.poll_write(&at(60_002, 0)).is_some());
        assert_eq!(schedule.poll_timeout(), None);
        schedule.handle_not_written();
        assert_eq!(schedule.poll_write(&at(60_003, 0)), None, "not at once");
        assert!(schedule.poll_timeout().is_some());
    }

    /// Four shards with 1,000 bytes per second and 3,200 per month; the first has stored a count.
    fn pooled(stored: Usage) -> Vec<Schedule> {
        let pool = Arc::new(LinkPool::new((Some(1000), Some(3200)), &[stored], 4));
        let quarter = Options {
            rate_bytes_per_second: Some(250),
            month_bytes_max: Some(800),
            ..options()
        };
        let member = |shard| {
            let usage = if shard == 0 { stored } else { Usage::default() };
            let mut schedule = Schedule::new(&quarter, usage);
            schedule.join(Arc::clone(&pool), shard);
            schedule
        };
        (0..4).map(member).collect()
    }

    #[test]
    fn idle_shards_of_a_pool_take_nothing_from_the_rate() {
        let (mut shards, now) = (pooled(Usage::default()), at(0, 0));
        let until = |ms| Gate::ClosedUntil(Duration::from_millis(ms));
        shards[0].spend(&now, 500);
        assert_eq!(shards[0].gate(&now), until(500));
        shards[1].spend(&now, 500);
        assert_eq!(shards[1].gate(&now), until(1000));
    }

    #[test]
    fn the_cap_of_a_pool_holds_for_the_sum_of_its_shards() {
        let (month, bytes) = (Some(0), 1000);
        let (mut shards, now) = (pooled(Usage { month, bytes }), at(0, 0));
        let unset = Now {
            is_synchronised: false,
            ..now
        };
        shards[0].count(&now, 1500);
        shards[1].count(&unset, 599);
        assert!(!shards.iter().any(|one| one.is_month_spent(&now)));
        shards[2].count(&now, 1);
        let is_spent = |one: &Schedule| one.is_month_spent(&now) && one.is_month_spent(&unset);
        assert!(shards.iter().all(is_spent));
        // Only the undated bytes count for the next month too.
        let next = at(1, 31 * DAY_MS);
        shards[0].count(&next, 2500);
        assert!(!shards[3].is_month_spent(&next));
        shards[0].count(&next, 1);
        assert!(shards[3].is_month_spent(&next));
    }

    #[test]
    fn windows_may_go_over_midnight() {
        let schedule = Schedule::new(
            &Options {
                windows: vec![(22 * 60, 2 * 60), (12 * 60, 13 * 60)],
                ..options()
            },
            Usage::default(),
        );
        for (hour, is_open) in [
            (0, true),
            (1, true),
            (2, false),
            (12, true),
            (13, false),
            (22, true),
        ] {
            let gate = schedule.gate(&at(0, DAY_MS + hour * 3_600_000));
            assert_eq!(gate == Gate::Open, is_open, "{hour}");
        }
    }

    #[test]
    fn a_share_divides_the_rate_and_what_is_left_of_the_month() {
        let mut options = options();
        options.month_bytes_max = Some(1_000);
        let mut schedule = Schedule::new(&options, Usage::default());
        let (now, limits) = (at(0, 0), (Some(900), Some(3_200)));
        let share = |bytes, other_senders| Share {
            others: Usage {
                month: Some(month_of(now.wall_ms)),
                bytes,
            },
            other_writers: 2,
            other_senders,
        };
        // Far more than a fixed third, as long as the others use nothing.
        for _ in 0..3 {
            schedule.share(&now, limits, share(0, 0));
            assert!(!schedule.is_month_spent(&now));
            schedule.count(&now, 700);
        }
        assert_eq!(schedule.rate.per_second, Some(900));
        schedule.share(&now, limits, share(700, 2));
        assert_eq!(schedule.rate.per_second, Some(300));
        schedule.count(&now, 99);
        assert!(!schedule.is_month_spent(&now));
        schedule.count(&now, 1);
        assert!(schedule.is_month_spent(&now), "a third of the 300 left");
        assert!(!schedule.is_month_spent(&at(0, 31 * DAY_MS)));
    }
}
