//! Which fetched records an earlier gateway of the site has already had.
//!
//! Every start may be a restore. So until a partition has caught up with the centre, its records
//! are judged by the position that the centre keeps for the site. Without that position, the first
//! backlog of a partition that is new, restored or at a new centre is judged by its timestamps.
//!
//! Invariants        1. no position is committed before the partition has caught up, so a crash
//!                      meanwhile leaves the same evidence.
//!                   2. a committed position covers only durable records, so an ordinary restart
//!                      takes no record for a repeat.

use kafka_lite::primitive::Uuid;
use mirror_state::SourceKey;

use super::Downlink;
use super::inlet::Phase;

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
    /// How often the partition has found another cluster at the centre in this leadership.
    pub move_count: u32,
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
    /// The cluster id of the centre, while the downlink has its metadata.
    #[must_use]
    pub fn centre_id(&self) -> Option<&str> {
        self.link.metadata.centre_id()
    }

    /// Whether a partition is storing its first cursor at a new centre. It fetches only after that.
    #[must_use]
    pub fn is_moving(&self, key: SourceKey) -> bool {
        self.inlets.get(&key).is_some_and(|inlet| {
            inlet.move_count > 0 && inlet.phase == Phase::Storing && inlet.centre_end.is_none()
        })
    }

    /// `None` until the centre has responded to a fetch of the partition.
    #[must_use]
    pub fn position(&self, key: SourceKey) -> Option<Position> {
        let inlet = self.inlets.get(&key).filter(|inlet| inlet.has_start())?;
        Some(Position {
            topic_id: inlet.cursor.identity.topic_id,
            next_offset: inlet.cursor.next_offset,
            end_offset: inlet.centre_end?,
            move_count: inlet.move_count,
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
    /// The end of the first fetch, if an earlier leadership has made that one.
    history_end: Option<i64>,
    /// The position at the first response of this centre. Later records are new.
    backlog: Option<Position>,
    evidence: Evidence,
    /// The latest position, once the partition has caught up.
    committed: Option<(Uuid, i64)>,
}

impl Repeats {
    /// `may_have_predecessor`: the partition is new or a copy, and has not caught up since.
    #[must_use]
    pub fn new(may_have_predecessor: bool, history_end: Option<i64>) -> Self {
        Self {
            may_have_predecessor,
            history_end,
            backlog: None,
            evidence: Evidence::Awaited,
            committed: None,
        }
    }

    /// Takes the present position, and returns whether it is to be committed at the centre.
    pub fn handle_position(&mut self, position: Position) -> bool {
        if position.move_count != self.backlog.map_or(0, |backlog| backlog.move_count) {
            self.handle_moved();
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

    /// Nothing that is known of the last centre holds at this one.
    fn handle_moved(&mut self) {
        if self.backlog.take().is_some() {
            self.evidence = Evidence::Searched;
        }
        self.history_end = None;
        self.committed = None;
    }

    /// Whether the backlog is that of a new centre, whose older records may be copies.
    #[must_use]
    pub fn has_moved(&self) -> bool {
        self.backlog.is_some_and(|backlog| backlog.move_count > 0)
    }

    /// The offset below which a record may be history; `None` if no further one can be.
    #[must_use]
    pub fn history_end(&self) -> Option<i64> {
        let backlog_end = self.backlog?.end_offset;
        let may_have_history = self.may_have_predecessor || self.has_moved();
        (may_have_history && !self.has_caught_up())
            .then(|| backlog_end.min(self.history_end.unwrap_or(i64::MAX)))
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

    /// Whether this directory is an earlier state, because the site has had a record that it lacks.
    /// After a crash, the position is also ahead by the transaction markers that the log omits.
    #[must_use]
    pub fn proves_restore(&self, offset: i64) -> bool {
        let is_ahead = matches!(self.evidence, Evidence::Position(end) if offset < end);
        is_ahead && !self.has_caught_up() && !self.has_moved()
    }

    /// Whether the next records were sent to a card whose MQTT sessions are lost.
    #[must_use]
    pub fn lacks_sessions(&self) -> bool {
        matches!(self.evidence, Evidence::Replaced(_)) && !self.has_caught_up()
    }

    /// Whether only the uplink's records at the centre could still reveal a restore.
    #[must_use]
    pub fn needs_search(&self) -> bool {
        self.evidence == Evidence::Missing && !self.has_caught_up()
    }

    /// The search has ended. The arguments are those of [`Repeats::new`], as they are now stored.
    pub fn handle_searched(&mut self, may_have_predecessor: bool, history_end: Option<i64>) {
        self.evidence = Evidence::Searched;
        self.may_have_predecessor |= may_have_predecessor;
        if !self.has_moved() {
            self.history_end = history_end;
        }
    }

    /// `None` for a new record. `is_history`: by its timestamp, it was sent before this data
    /// directory was configured for the topic.
    #[must_use]
    pub fn judge(&self, offset: i64, is_history: bool) -> Option<Repeat> {
        if self.has_caught_up() || offset >= self.backlog?.end_offset {
            return None;
        }
        match self.evidence {
            Evidence::Position(end) | Evidence::Replaced(end) if offset < end => {
                Some(Repeat::Certain)
            }
            Evidence::OtherGateway(end) if offset < end => Some(Repeat::Possible),
            Evidence::Position(_)
            | Evidence::Replaced(_)
            | Evidence::OtherGateway(_)
            | Evidence::Awaited
            | Evidence::Missing
            | Evidence::Searched => {
                (is_history && self.depends_on_time(offset)).then_some(Repeat::Possible)
            }
        }
    }

    /// Whether the timestamp decides about a record.
    #[must_use]
    pub fn depends_on_time(&self, offset: i64) -> bool {
        let is_decided = match self.evidence {
            // A position says nothing about the copies that a new centre has from the last one.
            Evidence::Position(end) | Evidence::Replaced(end) | Evidence::OtherGateway(end) => {
                offset < end || !self.has_moved()
            }
            Evidence::Awaited | Evidence::Missing | Evidence::Searched => false,
        };
        !is_decided && Some(offset) < self.history_end()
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
            move_count: 0,
        }
    }

    fn at_offset_5(mut repeats: Repeats, stored: Option<(i64, bool)>) -> Repeats {
        repeats.handle_position(position(5));
        let found = stored.map(|(next_offset, is_own)| StoredPosition {
            next_offset,
            is_own,
        });
        repeats.handle_stored(found.as_ref());
        repeats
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
            let repeats = at_offset_5(Repeats::new(may_have_predecessor, None), stored);
            let verdicts = [5, 6, 8].map(|offset| repeats.judge(offset, true));
            assert_eq!(verdicts, expected, "{may_have_predecessor} {stored:?}");
        }
    }

    #[test]
    fn only_history_below_the_end_of_the_first_fetch_is_held_also_after_a_restart() {
        let repeats = at_offset_5(Repeats::new(true, Some(7)), None);
        let records = [(5, true), (6, false), (7, true)];
        let verdicts = records.map(|(offset, is_history)| repeats.judge(offset, is_history));
        assert_eq!(verdicts, [Some(Possible), None, None]);
    }

    #[test]
    fn a_position_that_is_ahead_by_a_transaction_marker_proves_no_restore() {
        let repeats = at_offset_5(Repeats::new(false, None), Some((6, true)));
        assert!(repeats.proves_restore(5));
        assert!(!repeats.proves_restore(6));
    }

    #[test]
    fn the_older_records_of_a_new_centre_may_be_copies() {
        let mut repeats = Repeats::new(false, None);
        repeats.handle_position(position(8));
        for (next_offset, end_offset) in [(0, 3), (1, 9)] {
            let is_committed = repeats.handle_position(Position {
                topic_id: Uuid([2; 16]),
                next_offset,
                end_offset,
                move_count: 1,
            });
            assert!(!is_committed);
        }
        let records = [(1, true), (2, false), (3, true)];
        let verdicts = records.map(|(offset, is_history)| repeats.judge(offset, is_history));
        assert_eq!(verdicts, [Some(Possible), None, None]);
    }

    #[test]
    fn each_change_is_committed_once_the_backlog_is_stored() {
        let mut repeats = Repeats::new(true, None);
        let commits = [5, 7, 8, 8, 3].map(|offset| repeats.handle_position(position(offset)));
        assert_eq!(commits, [false, false, true, false, true]);
        assert_eq!(repeats.judge(3, true), None, "after a truncation");
    }
}
