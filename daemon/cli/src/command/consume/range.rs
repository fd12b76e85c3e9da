//! Where reading starts and stops: the grammar of `consume -o`.
//!
//! What it is        `START`, `START:STOP` or `:STOP`, read once and then applied to partitions.
//! Source            the habits of rpk and kcat.

use std::collections::BTreeMap;

use daemon_client::fetch::{EndTime, Position};
use daemon_client::isolation::Isolation;
use daemon_client::offsets::{TopicPartition, Wanted, list_same};
use daemon_client::{ClientError, Cluster};
use daemon_config::value::{LogEnd, clean, log_end, number};
use kafka_lite::order::CollectByInsert;
use web::csv::LATE_RECORDS_MAX;

use crate::command::client::CommandError;
use crate::command::time::{now_ms, parse_time};

/// Where reading starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartAt {
    /// The first record that is there.
    Start,
    /// The next record that comes.
    End,
    /// This offset.
    Offset(i64),
    /// So many records after the first.
    AfterStart(i64),
    /// So many records before the end.
    BeforeEnd(i64),
    /// The first record of this time or later, ms since 1970.
    Time(i64),
}

/// Where reading stops, exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopAt {
    /// Never.
    Never,
    /// The end as it is when the command starts.
    End,
    /// This offset, or the end of a partition that is shorter.
    Offset(i64),
    /// This time, ms since 1970. See [`EndTime`].
    Time(i64),
}

/// Both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OffsetRange {
    pub(super) start: StartAt,
    pub(super) stop: StopAt,
}

/// The option as the user has given it.
#[derive(Clone, Debug)]
pub(super) struct GivenRange {
    text: String,
    /// With relative times counted from the clock of the machine.
    pub(super) range: OffsetRange,
}

impl GivenRange {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        Ok(Self {
            text: text.to_owned(),
            range: OffsetRange::parse_at(text, now_ms())?,
        })
    }

    /// With relative times counted from another time.
    pub(super) fn at(&self, now_ms: i64) -> Result<OffsetRange, CommandError> {
        OffsetRange::parse_at(&self.text, now_ms).map_err(CommandError::Usage)
    }
}

impl OffsetRange {
    fn parse_at(text: &str, now: i64) -> Result<Self, String> {
        let text = clean(text);
        // kcat writes a start time as `s@` and a stop time as `e@`.
        if let Some(time) = text.strip_prefix("e@") {
            let (start, stop) = (StartAt::Start, StopAt::Time(parse_time(time, now)?));
            return Ok(Self { start, stop });
        }
        let text = text
            .strip_prefix('s')
            .filter(|rest| rest.starts_with('@'))
            .unwrap_or(text);
        let mut cause = match parse_start(text, now) {
            Ok(start) => {
                return Ok(Self {
                    start,
                    stop: StopAt::Never,
                });
            }
            Err(cause) => text.starts_with('@').then_some(cause),
        };
        // A time has colons of its own, so every colon may be the one between.
        for (place, _) in text.match_indices(':') {
            let (Some(before), Some(after)) = (text.get(..place), text.get(place + 1..)) else {
                continue;
            };
            let start = if before.is_empty() {
                Ok(StartAt::Start)
            } else {
                parse_start(before, now)
            };
            let is_boundary = after.starts_with('@') || log_end(after).is_some();
            match (start, parse_stop(before, after, now)) {
                (Ok(start), Ok(stop)) => return Self { start, stop }.in_order(text),
                (Err(reason), _) if is_boundary && before.starts_with('@') => cause = Some(reason),
                (Ok(_), Err(reason)) if after.starts_with('@') => cause = Some(reason),
                _ => {}
            }
        }
        Err(cause.unwrap_or_else(|| {
            format!(
                "`{text}` is not an offset: give start, end, N, +N, -N or @TIME, optionally \
                 followed by :end, :N or :@TIME; for committed offsets use -g GROUP"
            )
        }))
    }

    /// Refuses what can hold no record, whatever is in the topic.
    fn in_order(self, text: &str) -> Result<Self, String> {
        let is_backwards = match (self.start, self.stop) {
            (StartAt::Offset(start), StopAt::Offset(stop))
            | (StartAt::Time(start), StopAt::Time(stop)) => stop < start,
            _ => false,
        };
        if is_backwards {
            return Err(format!("`{text}` stops before it starts"));
        }
        Ok(self)
    }

    /// The time at which reading starts, ms since 1970.
    pub(super) const fn start_time(&self) -> Option<i64> {
        if let StartAt::Time(time) = self.start {
            Some(time)
        } else {
            None
        }
    }

    /// The time at which reading stops, ms since 1970: from then on nothing is waited for.
    pub(super) const fn stop_time(&self) -> Option<i64> {
        match self.stop {
            StopAt::Time(time) => Some(time),
            StopAt::Never | StopAt::End | StopAt::Offset(_) => None,
        }
    }

    /// Turns the range into positions of partitions.
    pub(super) fn positions(
        &self,
        cluster: &mut Cluster,
        partitions: &[TopicPartition],
        isolation: Isolation,
    ) -> Result<BTreeMap<TopicPartition, Position>, ClientError> {
        let first = list_same(cluster, partitions, Wanted::Start)?;
        let end = list_same(cluster, partitions, isolation.end())?;
        let start_time = if let StartAt::Time(time) = self.start {
            list_same(cluster, partitions, Wanted::Time(time))?
        } else {
            BTreeMap::new()
        };
        let end_time = self.stop_time().map(|time_ms| EndTime {
            time_ms,
            start_ms: self.start_time(),
            skipped_max: LATE_RECORDS_MAX,
            skipped_count: 0,
        });
        let positions = partitions.iter().map(|one| {
            let first = first.get(one).copied().unwrap_or(0);
            let end = end.get(one).copied().unwrap_or(first);
            let wanted = match self.start {
                StartAt::Start => first,
                StartAt::End => end,
                StartAt::Offset(offset) => offset.max(first),
                StartAt::AfterStart(count) => first.saturating_add(count),
                StartAt::BeforeEnd(count) => end.saturating_sub(count).max(first),
                StartAt::Time(_) => start_time.get(one).copied().unwrap_or(end),
            };
            let stop = match self.stop {
                StopAt::Never | StopAt::Time(_) => None,
                StopAt::End => Some(end),
                // Only who asks for new records waits for them.
                StopAt::Offset(offset) if self.start == StartAt::End => Some(offset),
                StopAt::Offset(offset) => Some(offset.min(end)),
            };
            let position = Position {
                next: wanted.min(end),
                first_wanted: wanted,
                end: stop,
                end_time,
            };
            (one.clone(), position)
        });
        Ok(positions.collect_by_insert())
    }
}

fn parse_start(text: &str, now: i64) -> Result<StartAt, String> {
    match log_end(text) {
        Some(LogEnd::Earliest) => return Ok(StartAt::Start),
        Some(LogEnd::Latest) => return Ok(StartAt::End),
        None => {}
    }
    if let Some(time) = text.strip_prefix('@') {
        parse_time(time, now).map(StartAt::Time)
    } else if let Some(after) = text.strip_prefix('+') {
        parse_offset(after).map(StartAt::AfterStart)
    } else if let Some(before) = text.strip_prefix('-') {
        parse_offset(before).map(StartAt::BeforeEnd)
    } else {
        parse_offset(text).map(StartAt::Offset)
    }
}

fn parse_stop(start: &str, text: &str, now: i64) -> Result<StopAt, String> {
    if log_end(text) == Some(LogEnd::Latest) {
        return Ok(StopAt::End);
    }
    // rpk writes `@T1:T2`. A date, or a number as long as the start time, is not an offset.
    let is_time = start.strip_prefix('@').is_some_and(|start| {
        let is_number = start.bytes().all(|byte| byte.is_ascii_digit());
        text.len() >= 10 && (text.contains('-') || is_number && text.len() == start.len())
    });
    match text.strip_prefix('@').or_else(|| is_time.then_some(text)) {
        Some(time) => parse_time(time, now).map(StopAt::Time),
        None => parse_offset(text).map(StopAt::Offset),
    }
}

fn parse_offset(text: &str) -> Result<i64, String> {
    // A sign has its own meaning here, and `1,2` may be meant as a list.
    let is_number = text
        .trim()
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'_');
    let offset = number(text, 0, i64::MAX).ok().filter(|_| is_number);
    offset.ok_or_else(|| format!("`{text}` is not an offset"))
}

#[cfg(test)]
mod tests {
    use super::{OffsetRange, StartAt, StopAt};

    const NOW: i64 = 1_795_428_000_000;

    #[test]
    fn the_grammar_of_offsets() {
        let rows = [
            ("start", StartAt::Start, StopAt::Never),
            ("end", StartAt::End, StopAt::Never),
            ("EARLIEST:latest ", StartAt::Start, StopAt::End),
            ("s@1795428000", StartAt::Time(NOW), StopAt::Never),
            ("e@1795428000", StartAt::Start, StopAt::Time(NOW)),
            (
                "@1795428000:1795428001",
                StartAt::Time(NOW),
                StopAt::Time(NOW + 1_000),
            ),
            (
                "@2026-11-23T12:00:00+02:00:30",
                StartAt::Time(NOW),
                StopAt::Offset(30),
            ),
            ("0", StartAt::Offset(0), StopAt::Never),
            ("17", StartAt::Offset(17), StopAt::Never),
            ("+3", StartAt::AfterStart(3), StopAt::Never),
            ("-3", StartAt::BeforeEnd(3), StopAt::Never),
            (":end", StartAt::Start, StopAt::End),
            ("start:end", StartAt::Start, StopAt::End),
            ("17:20", StartAt::Offset(17), StopAt::Offset(20)),
            (":20", StartAt::Start, StopAt::Offset(20)),
            ("-3:end", StartAt::BeforeEnd(3), StopAt::End),
            ("@1000", StartAt::Time(1_000), StopAt::Never),
            ("@1000:@2000", StartAt::Time(1_000), StopAt::Time(2_000)),
            ("@-1h:end", StartAt::Time(NOW - 3_600_000), StopAt::End),
            ("@2026-11-23T10:00:00Z", StartAt::Time(NOW), StopAt::Never),
            ("@2026-11-23T10:00:00Z:end", StartAt::Time(NOW), StopAt::End),
            (
                "@2026-11-23T10:00:00Z:@2026-11-23T10:00:01Z",
                StartAt::Time(NOW),
                StopAt::Time(NOW + 1_000),
            ),
        ];
        for (text, start, stop) in rows {
            let expected = OffsetRange { start, stop };
            assert_eq!(OffsetRange::parse_at(text, NOW), Ok(expected), "{text}");
        }
        for text in [
            "", "x", "@", "@x", "+", "-", "++1", "1:", "1:x", "end:+1", "1:2:3", "5 5",
        ] {
            OffsetRange::parse_at(text, NOW).unwrap_err();
        }
        for text in [
            "@2026-11-23T10:00",
            "@2026-11-23T10:00:end",
            "0:@2026-11-23 10:00",
        ] {
            let error = OffsetRange::parse_at(text, NOW).unwrap_err();
            assert!(error.contains("time zone"), "{text}: {error}");
        }
    }

    #[test]
    fn a_range_that_stops_before_it_starts_is_refused() {
        for text in ["5:3", "1:0", "@2000:@1000", "@-1h:@-2h"] {
            let reason = OffsetRange::parse_at(text, NOW).unwrap_err();
            assert_eq!(reason, format!("`{text}` stops before it starts"));
        }
        // Nothing is asked for, or only the broker knows.
        for text in ["5:5", "@1000:@1000", "-1:0", "end:3", "@1000:3"] {
            OffsetRange::parse_at(text, NOW).unwrap();
        }
    }
}
