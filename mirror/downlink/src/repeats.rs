//! Which fetched records an earlier gateway of the site has already had.
//!
//! Every start may be a restore. So until a partition has caught up with the centre, its records
//! are judged by the position that the centre keeps for the site. Without that position, a gateway
//! whose data directory is new or a copy cannot tell.
//!
//! Invariants        1. no position is committed before the partition has caught up, so a crash
//!                      meanwhile leaves the same evidence.
//!                   2. a committed position covers only durable records, so an ordinary restart
//!                      takes no record for a repeat.

use std::ops::Range;

use kafka_lite::primitive::Uuid;
use mirror_state::SourceKey;

use super::Downlink;

/// How sure it is that an earlier gateway has had a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// The position at the centre is beyond it.
    Certain,
    /// The owner has to decide.
    Possible,
}

impl Repeat {
    /// The value of [`mirror_state::origin::REPEAT_HEADER`].
    #[must_use]
    pub const fn header_value(self) -> &'static [u8] {
        match self {
            Self::Certain => b"certain",
            Self::Possible => b"possible",
        }
    }
}

/// How far a partition is, in offsets of the centre.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The centre's id of the topic; zero if it has none.
    pub topic_id: Uuid,
    /// The first offset that is not stored locally.
    pub next_offset: i64,
    /// The end of the committed records.
    pub end_offset: i64,
    /// When the partition began to read this cluster in place of another, in ms since 1970.
    pub moved_at_ms: Option<i64>,
}

/// What the centre keeps for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredPosition {
    /// The first offset that the site had not stored.
    pub next_offset: i64,
    /// It was committed under this gateway's cluster id.
    pub is_own: bool,
}

impl Downlink {
    /// The local names of the selected topics that the centre does not have.
    #[must_use]
    pub fn awaited_topics(&self) -> Vec<String> {
        let metadata = &self.link.metadata;
        if metadata.is_current() && metadata.topics().next().is_none() {
            // A pattern without a match stands for its topics.
            let topics = &self.options.topics;
            if let Some(pattern) = topics.patterns().iter().find(|name| name.contains('*')) {
                return vec![topics.local_of(&pattern.replace('*', "-"))];
            }
        }
        let absent = metadata
            .absent_names()
            .filter(|name| metadata.is_missing(name));
        absent
            .map(|name| self.options.topics.local_of(name))
            .collect()
    }

    /// `None` until the centre has responded to a fetch of the partition.
    #[must_use]
    pub fn position(&self, key: SourceKey) -> Option<Position> {
        let inlet = self.inlets.get(&key).filter(|inlet| inlet.has_start())?;
        Some(Position {
            topic_id: inlet.cursor.identity.topic_id,
            next_offset: inlet.cursor.next_offset,
            end_offset: inlet.centre_end?,
            moved_at_ms: inlet.moved_at_ms,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    Awaited,
    /// The site has had exactly the records below this offset.
    Position(i64),
    /// The same, by the card that this one replaces.
    Replaced(i64),
    /// Another gateway with this site's name has had the records below this offset. It may have
    /// stood in for this one, or have devices of its own.
    OtherGateway(i64),
    Missing,
    /// It is missing, and the uplink's records have been searched instead.
    Searched,
}

/// The judgement of one partition's records during one leadership.
#[derive(Debug)]
pub struct Repeats {
    may_have_predecessor: bool,
    /// The position at the first response. Later records are new.
    backlog: Option<Position>,
    evidence: Evidence,
    /// The first position at a new centre, whose older records may be copies from the last one.
    moved: Option<Position>,
    /// The latest position, once the partition has caught up.
    committed: Option<(Uuid, i64)>,
}

impl Repeats {
    /// `may_have_predecessor`: the data directory is new or a copy.
    #[must_use]
    pub fn new(may_have_predecessor: bool) -> Self {
        Self {
            may_have_predecessor,
            backlog: None,
            evidence: Evidence::Awaited,
            moved: None,
            committed: None,
        }
    }

    /// Takes the present position, and returns whether it is to be committed at the centre.
    pub fn handle_position(&mut self, position: Position) -> bool {
        if position.moved_at_ms != self.moved.and_then(|moved| moved.moved_at_ms) {
            self.moved = Some(position);
        }
        let backlog = self.backlog.get_or_insert(position);
        // The centre may lose records meanwhile.
        backlog.end_offset = backlog.end_offset.min(position.end_offset);
        let is_in_backlog =
            position.topic_id == backlog.topic_id && position.next_offset < backlog.end_offset;
        if is_in_backlog && !self.has_caught_up() {
            return false;
        }
        let latest = (position.topic_id, position.next_offset);
        self.committed.replace(latest) != Some(latest)
    }

    /// Whether all further records are new.
    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        self.committed.is_some()
    }

    /// Whether [`Repeats::handle_stored`] has to precede the next judgement.
    #[must_use]
    pub fn awaits_evidence(&self) -> bool {
        self.evidence == Evidence::Awaited && !self.has_caught_up()
    }

    /// Takes what the centre has for this partition, after the first [`Repeats::handle_position`].
    pub fn handle_stored(&mut self, stored: Option<&StoredPosition>) {
        let own_offset = self.backlog.map_or(0, |backlog| backlog.next_offset);
        // Otherwise the commits had stopped before the backup was made.
        let usable = stored.filter(|stored| stored.next_offset >= own_offset);
        self.evidence = match usable {
            Some(stored) if stored.is_own => Evidence::Position(stored.next_offset),
            Some(stored) if self.may_have_predecessor => Evidence::Replaced(stored.next_offset),
            Some(stored) => Evidence::OtherGateway(stored.next_offset),
            None => Evidence::Missing,
        };
    }

    /// Whether the position at the centre shows that this directory is an earlier state.
    #[must_use]
    pub fn proves_restore(&self) -> bool {
        let own_offset = self.backlog.map_or(0, |backlog| backlog.next_offset);
        let is_ahead = matches!(self.evidence, Evidence::Position(end) if end > own_offset);
        is_ahead && !self.has_caught_up()
    }

    /// Whether the next records were sent to a card whose MQTT sessions are lost.
    #[must_use]
    pub fn lacks_sessions(&self) -> bool {
        matches!(self.evidence, Evidence::Replaced(_)) && !self.has_caught_up()
    }

    /// Whether only the uplink's records at the centre could still reveal a restore.
    #[must_use]
    pub fn needs_search(&self) -> bool {
        self.evidence == Evidence::Missing && !self.may_have_predecessor && !self.has_caught_up()
    }

    /// The search has ended, and has found another copy of the data directory or not.
    pub fn handle_searched(&mut self, is_copy: bool) {
        self.evidence = Evidence::Searched;
        self.may_have_predecessor |= is_copy;
    }

    /// `None` for a new record. `run_ms` is the time for which this process has run, by its wall
    /// clock: no predecessor has had a record from that time.
    #[must_use]
    pub fn judge(&self, offset: i64, timestamp_ms: i64, run_ms: &Range<i64>) -> Option<Repeat> {
        let precedes_move = self.moved.is_some_and(|moved| {
            offset < moved.end_offset && Some(timestamp_ms) < moved.moved_at_ms
        });
        self.judge_backlog(offset, timestamp_ms, run_ms)
            .or_else(|| precedes_move.then_some(Repeat::Possible))
    }

    fn judge_backlog(&self, offset: i64, timestamp_ms: i64, run_ms: &Range<i64>) -> Option<Repeat> {
        if self.has_caught_up() || offset >= self.backlog?.end_offset {
            return None;
        }
        match self.evidence {
            Evidence::Position(end) | Evidence::Replaced(end) => {
                (offset < end).then_some(Repeat::Certain)
            }
            Evidence::OtherGateway(end) => (offset < end).then_some(Repeat::Possible),
            Evidence::Awaited | Evidence::Missing | Evidence::Searched => {
                let is_unknown = self.may_have_predecessor && !run_ms.contains(&timestamp_ms);
                is_unknown.then_some(Repeat::Possible)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Repeat::{Certain, Possible};
    use super::{Position, Repeats, StoredPosition, Uuid};

    fn position(next_offset: i64) -> Position {
        Position {
            topic_id: Uuid([1; 16]),
            next_offset,
            end_offset: 8,
            moved_at_ms: None,
        }
    }

    #[test]
    fn a_backlog_is_judged_by_the_position_at_the_centre_or_else_by_the_directory() {
        let unknown = [Some(Possible), Some(Possible), None];
        for (may_have_predecessor, stored, expected) in [
            (false, None, [None; 3]),
            (false, Some((6, true)), [Some(Certain), None, None]),
            (false, Some((6, false)), [Some(Possible), None, None]),
            (true, Some((6, false)), [Some(Certain), None, None]),
            (true, Some((5, true)), [None; 3]),
            (true, Some((99, true)), [Some(Certain), Some(Certain), None]),
            (true, Some((4, true)), unknown),
            (true, None, unknown),
        ] {
            let mut repeats = Repeats::new(may_have_predecessor);
            repeats.handle_position(position(5));
            let found = stored.map(|(next_offset, is_own)| StoredPosition {
                next_offset,
                is_own,
            });
            repeats.handle_stored(found.as_ref());
            let verdicts = [5, 6, 8].map(|offset| repeats.judge(offset, 0, &(100..200)));
            assert_eq!(verdicts, expected, "{may_have_predecessor} {stored:?}");
        }
    }

    #[test]
    fn only_a_record_from_this_run_is_new_without_evidence() {
        let mut repeats = Repeats::new(true);
        repeats.handle_position(position(5));
        repeats.handle_stored(None);
        let verdicts = [99, 150, 200].map(|time_ms| repeats.judge(5, time_ms, &(100..200)));
        assert_eq!(verdicts, [Some(Possible), None, Some(Possible)]);
    }

    #[test]
    fn the_older_records_of_a_new_centre_may_be_copies() {
        let mut repeats = Repeats::new(false);
        repeats.handle_position(position(8));
        for (next_offset, end_offset) in [(0, 3), (1, 9)] {
            repeats.handle_position(Position {
                topic_id: Uuid([2; 16]),
                next_offset,
                end_offset,
                moved_at_ms: Some(150),
            });
        }
        let records = [(1, 149), (2, 150), (3, 149)];
        let verdicts = records.map(|(offset, time_ms)| repeats.judge(offset, time_ms, &(100..200)));
        assert_eq!(verdicts, [Some(Possible), None, None]);
    }

    #[test]
    fn each_change_is_committed_once_the_backlog_is_stored() {
        let mut repeats = Repeats::new(true);
        let commits = [5, 7, 8, 8, 3].map(|offset| repeats.handle_position(position(offset)));
        assert_eq!(commits, [false, false, true, false, true]);
        assert_eq!(repeats.judge(3, 0, &(100..200)), None, "after a truncation");
    }
}
