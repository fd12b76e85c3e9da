//! Whether the disk or a mirror's monthly cap will run out within days.

use std::collections::VecDeque;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::Offset;

use crate::Finding;
use crate::disk::Disk;
use crate::limits::{OUTLOOK_SECONDS, SURGE_OUTLOOK_SECONDS, TREND_SECONDS_MIN};
use crate::text::{self, size};

const HOUR_SECONDS: f64 = 3600.0;
const DAY_SECONDS: f64 = 86_400.0;

/// Longest distance between two points of a trend, in seconds.
const SPACING_SECONDS_MAX: f64 = 600.0;

/// The values of one quantity during the last day, in at most about 250 points.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trend(VecDeque<(f64, u64)>);

/// A mirror's use of its monthly cap.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Month<'a> {
    /// The name of the mirror.
    pub(crate) mirror: &'a str,
    /// Bytes on the link in this month, of all nodes.
    pub(crate) used_bytes: u64,
    /// `month.bytes.max`
    pub(crate) cap_bytes: u64,
    /// The link is held, by the cap or by a window.
    pub(crate) is_waiting: bool,
}

impl Trend {
    /// Takes a value. `now` is in seconds of a monotonic clock.
    pub(crate) fn handle_sample(&mut self, now: f64, value: u64) {
        // The newest point moves on until it is far enough from the one before it.
        let mut newest = self.0.iter().rev();
        if let (Some(last), Some(before), Some(first)) =
            (newest.next(), newest.next(), self.0.front())
            && last.0 - before.0 < ((now - first.0) / 20.0).clamp(5.0, SPACING_SECONDS_MAX)
        {
            self.0.pop_back();
        }
        self.0.push_back((now, value));
        while self
            .0
            .front()
            .is_some_and(|first| first.0 < now - DAY_SECONDS)
        {
            self.0.pop_front();
        }
    }

    /// The growth per second of up to `seconds`. It is that of the slower half of this time, so a
    /// burst counts for nothing, and neither does growth that retention takes back.
    fn rate(&self, seconds: f64) -> Option<f64> {
        let from = |time: f64| self.0.iter().find(|one| one.0 >= time);
        let last = self.0.back()?;
        let first = from(last.0 - seconds)?;
        let middle = from(f64::midpoint(first.0, last.0))?;
        let rate = |from: &(f64, u64), to: &(f64, u64)| {
            to.1.saturating_sub(from.1) as f64 / (to.0 - from.0).max(1.0)
        };
        let slower = rate(first, middle).min(rate(middle, last));
        (last.0 - first.0 >= TREND_SECONDS_MIN && slower > 0.0).then_some(slower)
    }

    /// Seconds until it has grown by `remaining`, if that is soon.
    fn runs_out(&self, remaining: u64) -> Option<f64> {
        let within = |window: f64, limit: f64| {
            Some(remaining as f64 / self.rate(window)?).filter(|seconds| *seconds < limit)
        };
        within(HOUR_SECONDS, SURGE_OUTLOOK_SECONDS).or_else(|| within(DAY_SECONDS, OUTLOOK_SECONDS))
    }
}

/// A warning if the logs will fill the disk, or the unmirrored records `storage.bytes.max`. That
/// the other records reach this limit is its purpose.
pub(crate) fn of_disk(disk: &Disk, logs: &Trend, lag: &Trend) -> Option<Finding> {
    let (trend, remaining, subject, advice) = match disk.limit_bytes() {
        Some(_) => (
            lag,
            disk.remaining_bytes(),
            "unmirrored records will reach storage.bytes.max",
            "restore or speed up the mirror's link, or raise storage.bytes.max",
        ),
        None => (
            logs,
            disk.usable_bytes,
            "the disk will be full",
            "free some space, lower the retention or set storage.bytes.max",
        ),
    };
    let lasts = duration(trend.runs_out(remaining)?);
    let remaining = size(remaining);
    let detail = format!("{subject} in {lasts} at the present rate; {remaining} are left");
    Some(Finding::warning("disk", detail).advise(advice))
}

/// A warning from 90 % of the cap on, or if it will be reached within days and before the month
/// ends. `link` has the bytes on this node's link.
pub(crate) fn of_month(month: Month<'_>, link: &Trend, now_ms: i64) -> Option<Finding> {
    let (mirror, used, cap) = (
        month.mirror,
        month.used_bytes as f64,
        month.cap_bytes as f64,
    );
    let state = match (used >= 0.9 * cap, month.is_waiting) {
        (true, true) => "has stopped at its monthly cap".to_owned(),
        (true, false) => "is near its monthly cap".to_owned(),
        (false, _) => {
            let (elapsed, left) = month_seconds(now_ms)?;
            let remaining = month.cap_bytes.saturating_sub(month.used_bytes);
            let at_average = remaining as f64 / used * elapsed.max(DAY_SECONDS);
            let lasts = link
                .runs_out(remaining)
                .unwrap_or(at_average)
                .min(at_average);
            let lasts = Some(lasts).filter(|lasts| *lasts < left.min(OUTLOOK_SECONDS))?;
            format!("will reach its monthly cap in {}", duration(lasts))
        }
    };
    let detail = format!(
        "mirror {mirror} {state}: {} of {} are used",
        size(month.used_bytes),
        size(month.cap_bytes)
    );
    let advice = "raise month.bytes.max, or records wait for the next month";
    Some(Finding::warning(&format!("cap {mirror}"), detail).advise(advice))
}

fn duration(seconds: f64) -> String {
    text::duration(Duration::try_from_secs_f64(seconds).map_or(0, |time| time.as_secs()))
}

/// The seconds of the calendar month that have passed, and those that are left.
fn month_seconds(now_ms: i64) -> Option<(f64, f64)> {
    let time = Offset::UTC.to_datetime(Timestamp::from_millisecond(now_ms).ok()?);
    let hours = f64::from(time.hour()) + f64::from(time.minute()) / 60.0;
    let elapsed = f64::from(time.day() - 1) * DAY_SECONDS + hours * HOUR_SECONDS;
    Some((
        elapsed,
        f64::from(time.days_in_month()) * DAY_SECONDS - elapsed,
    ))
}

#[cfg(test)]
mod tests {
    use super::{Disk, Month, Trend, of_disk, of_month};

    const DAY: u64 = 86_400;

    fn trend(seconds: u64, value: impl Fn(u64) -> u64) -> Trend {
        let mut trend = Trend::default();
        for now in (0..=seconds).step_by(10) {
            trend.handle_sample(now as f64, value(now));
            assert!(trend.0.len() <= 250);
        }
        trend
    }

    #[test]
    fn only_sustained_growth_fills_the_disk() {
        let warning = |usable_bytes, logs: Trend| {
            let disk = Disk {
                usable_bytes,
                ..Disk::default()
            };
            of_disk(&disk, &logs, &Trend::default()).map(|one| one.detail)
        };
        let steady = |seconds| trend(seconds, |now| now);
        assert!(
            warning(2 * DAY, steady(3 * DAY))
                .unwrap()
                .contains("full in 2 days")
        );
        assert!(warning(DAY, steady(130)).is_some());
        assert_eq!(warning(DAY, steady(60)), None);
        assert_eq!(warning(4 * DAY, steady(DAY)), None);
        let burst = trend(600, |now| now.min(100) * 1_000_000);
        assert_eq!(warning(DAY, burst), None);
        let retained = trend(3 * DAY, |now| now % 7200);
        assert_eq!(warning(DAY, retained), None);
        let surge = trend(2 * DAY, |now| now.saturating_sub(2 * DAY - 4000) * 100);
        assert!(warning(DAY, surge).is_some());
    }

    #[test]
    fn only_unmirrored_records_count_against_the_limit() {
        let disk = Disk {
            usable_bytes: DAY,
            bytes_max: Some(1000),
            ..Disk::default()
        };
        let (growing, flat) = (trend(600, |now| now), trend(600, |_| 5));
        assert_eq!(of_disk(&disk, &growing, &flat), None);
        assert!(of_disk(&disk, &flat, &growing).is_some());
    }

    #[test]
    fn a_cap_that_outlasts_the_month_is_no_warning() {
        let warns = |day: i64, used_bytes, link: &Trend| {
            let month = Month {
                mirror: "hq",
                used_bytes,
                cap_bytes: 1_000_000,
                is_waiting: false,
            };
            of_month(month, link, day * 86_400_000).is_some()
        };
        let (quiet, busy) = (Trend::default(), trend(600, |now| now * 5));
        assert!(!warns(10, 0, &quiet) && !warns(10, 500_000, &quiet));
        assert!(warns(10, 800_000, &quiet) && warns(30, 900_000, &quiet));
        assert!(warns(10, 100_000, &busy) && !warns(30, 100_000, &busy));
    }
}
