//! `summary`: one record of statistics for each key and interval.
//!
//! The open summaries are not stored: the checkpoint stays at their first reading. What a timer or
//! the memory limit has decided cannot be derived from the input, so each [`Close`] is stored with
//! the variables before its summaries are written, and is repeated after a crash.
//!
//! Invariants        1. a reading has been summarised if it is below the checkpoint's offset, or
//!                   below the cut of the last close and included in that.
//!                   2. a close summarises all that the previous close has left open.
//!                   3. a summary's number for [`crate::delivery`] is the offset of its first
//!                   reading plus the previous cut. By 2, these numbers only rise.
//! Source            `docs/internals/decisions/transforms.md`.

mod close;
mod fields;
mod figures;
mod settings;
mod table;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use json_fields::members::Members;
use kafka_lite::record_batch::Record;
use kafka_lite::wall_clock::{ClockTag, arrival_ms};

use self::close::{Close, Stored};
use self::fields::Scan;
use self::figures::Figures;
pub(super) use self::figures::write_number;
pub(crate) use self::settings::Settings;
use self::table::{Group, Table, write_id};
use crate::definition::Definition;
use crate::limits::PASS_OUTPUT_BYTES;
use crate::memory::{Charge, MemoryPool};
use crate::output::Output;
use crate::stateful::Action;

#[derive(Debug)]
enum Phase {
    /// It adds readings until a close is due.
    Open,
    /// The close must be stored.
    Storing(Close),
    /// The close is stored. After a start, the input must be read up to its cut.
    Stored(Close),
    /// These groups of the close are still to be written. They are sorted by their first readings.
    Writing(Close, BTreeMap<i64, Box<Group>>),
}

/// The memory that adding a reading reuses.
#[derive(Debug, Default)]
struct Buffers {
    id: Vec<u8>,
    figures: Vec<Figures>,
    text: Vec<u8>,
}

/// The open summaries of one input partition.
#[derive(Debug)]
pub(crate) struct Summarizer {
    settings: Settings,
    /// The transform's settings, while a stored close is repeated with other ones.
    postponed: Option<Settings>,
    last: Close,
    phase: Phase,
    /// The groups that the next close writes, whatever its time.
    due: Table,
    /// The groups of later intervals, whose readings are all above the last cut.
    later: Table,
    pub(crate) next_offset: i64,
    /// The readings below this offset cannot be read again.
    pub(crate) log_start_offset: i64,
    /// The end of the input when the last read began, and the wall clock then.
    last_read: Option<(i64, i64)>,
    last_arrival_ms: i64,
    charge: Charge,
    pub(crate) limit_bytes: usize,
    /// The closes for lack of memory that have not been counted yet.
    pub(crate) early_close_count: u64,
    buffers: Buffers,
}

impl Summarizer {
    /// `log` begins at the checkpoint's offset, and ends with the partition's log. `None` if the
    /// state cannot be decoded.
    pub(crate) fn restore(
        definition: &Definition,
        pool: &Arc<MemoryPool>,
        state: Option<&[u8]>,
        log: Range<i64>,
    ) -> Option<Self> {
        let mut restored = Self {
            settings: Settings::new(&definition.variables).ok()?,
            postponed: None,
            last: Close::initial(log.start),
            phase: Phase::Open,
            due: Table::default(),
            later: Table::default(),
            next_offset: log.start,
            log_start_offset: 0,
            last_read: None,
            last_arrival_ms: i64::MIN,
            charge: Charge::new(pool),
            limit_bytes: definition.memory_bytes,
            early_close_count: 0,
            buffers: Buffers::default(),
        };
        let Some(state) = state else {
            return Some(restored);
        };
        // A log that was restored from a bucket may end below a cut.
        let clamp = |close: Close| Close {
            cut: close.cut.min(log.end),
            ..close
        };
        let Stored { last, pending } = Stored::decode(state)?;
        restored.last = clamp(last);
        if let Some((close, variables)) = pending {
            restored.phase = Phase::Stored(clamp(close));
            if variables != definition.variables {
                let former = Settings::new(&variables).ok()?;
                restored.postponed = Some(std::mem::replace(&mut restored.settings, former));
            }
        }
        Some(restored)
    }

    /// Appends the state for a checkpoint at [`Self::first_open_offset`].
    pub(crate) fn encode(&self, bytes: &mut Vec<u8>) {
        let pending = match self.phase {
            Phase::Open => None,
            Phase::Storing(close) => Some((close, self.settings.variables.clone())),
            Phase::Stored(_) | Phase::Writing(..) => unreachable!("a stored close is not done"),
        };
        let last = self.last;
        Stored { last, pending }.encode(bytes);
    }

    pub(crate) fn first_open_offset(&self) -> i64 {
        let lowest = [self.due.lowest, self.later.lowest].into_iter().flatten();
        lowest.fold(self.next_offset, |first, (offset, _)| first.min(offset))
    }

    pub(crate) fn is_closing(&self) -> bool {
        !matches!(self.phase, Phase::Open)
    }

    /// Whether a record is read again, and perhaps not searched for the transform's fields.
    pub(super) fn is_repeat(&self, record: &Record<'_>) -> bool {
        self.postponed.is_some() || record.offset < self.last.cut
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.charge.bytes()
    }

    /// Charges the pool for the open summaries; false if it lacks that memory.
    pub(crate) fn reserve_memory(&mut self) -> bool {
        let bytes = self.due.size_bytes + self.later.size_bytes;
        bytes <= self.charge.bytes() || self.charge.raise_to(bytes)
    }

    /// Whether it must close before it takes another reading. A stored close is repeated whole.
    pub(crate) fn is_full(&mut self) -> bool {
        let is_over_limit = self.due.size_bytes + self.later.size_bytes > self.limit_bytes;
        !self.is_closing() && (is_over_limit || !self.reserve_memory())
    }

    /// Adds a reading. `members` are the transform's fields, which note what has occurred.
    pub(super) fn add(&mut self, record: &Record<'_>, tag: ClockTag, members: &mut Members) {
        self.last_arrival_ms = arrival_ms(record);
        let payload = record.value.unwrap_or_default();
        let is_below_cut = record.offset < self.last.cut;
        if payload.is_empty() || (is_below_cut && self.last.includes(record.timestamp)) {
            return;
        }
        let table = match is_below_cut || record.timestamp < self.due_end_ms() {
            true => &mut self.due,
            false => &mut self.later,
        };
        let members = match self.postponed {
            Some(_) => &mut self.settings.members,
            None => members,
        };
        let bare_field = self.settings.layout.bare_field;
        let Buffers { id, figures, text } = &mut self.buffers;
        write_id(id, record, tag, self.settings.interval_ms);
        let field_count = members.paths().len();
        // The figures are changed in a copy, because the payload may turn out to be malformed.
        let mut add_to = |earlier: &[Figures], figures: &mut Vec<Figures>| {
            let restart = |figures: &mut Vec<Figures>| {
                figures.clear();
                figures.extend_from_slice(earlier);
                figures.resize(field_count, Figures::default());
            };
            restart(figures);
            let mut scan = Scan::new(members, figures, text);
            if scan.read_json(payload, bare_field).is_ok() {
                return scan.has_added;
            }
            restart(figures);
            let as_text = |field| Scan::new(members, figures, text).read_text(payload, field);
            bare_field.map(as_text).is_some()
        };
        let updated = table.update(id, |group| {
            if add_to(&group.figures, figures) {
                group.figures.copy_from_slice(figures);
            }
        });
        if updated.is_none() && add_to(&[], figures) {
            table.insert(Box::new(Group::new(id, record, figures)));
        }
    }

    /// The end of the interval in which the last close was. The next close includes all before it.
    fn due_end_ms(&self) -> i64 {
        let start_ms = self.settings.interval_start(self.last.clock_ms);
        start_ms.saturating_add(self.settings.interval_ms)
    }

    /// See [`crate::stateful::PartitionState::poll`]. `None` asks for a checkpoint with the close.
    pub(crate) fn poll(&mut self, now_ms: i64, end_offset: i64) -> Option<Action> {
        loop {
            match self.phase {
                Phase::Open => match self.due_close(now_ms, end_offset) {
                    None => return Some(self.read_or_wait(now_ms, end_offset)),
                    Some(close) if self.has_summaries(&close) => self.phase = Phase::Storing(close),
                    // Nothing is written, so nothing has to be repeated.
                    Some(close) => self.begin_writing(close),
                },
                Phase::Storing(_) => return None,
                Phase::Stored(close) if self.next_offset >= close.cut => self.begin_writing(close),
                Phase::Stored(close) if self.next_offset < end_offset => {
                    return Some(Action::Read(self.next_offset..close.cut.min(end_offset)));
                }
                Phase::Stored(_) => return Some(Action::Wait(None)),
                Phase::Writing(..) => return Some(Action::Write(self.render())),
            }
        }
    }

    fn read_or_wait(&mut self, now_ms: i64, end_offset: i64) -> Action {
        if self.next_offset < end_offset {
            self.last_read = Some((end_offset, now_ms));
            return Action::Read(self.next_offset..end_offset);
        }
        self.buffers = Buffers::default();
        let is_open = self.due.lowest.or(self.later.lowest).is_some();
        Action::Wait(is_open.then(|| self.settings.until_next_close(now_ms)))
    }

    fn due_close(&mut self, now_ms: i64, end_offset: i64) -> Option<Close> {
        let cut = self.next_offset;
        let is_full = self.is_full();
        let has_deleted_readings = self.first_open_offset() < self.log_start_offset.min(cut);
        if is_full || has_deleted_readings {
            self.early_close_count += u64::from(is_full);
            return Some(Close {
                cut,
                time_ms: i64::MAX,
                ..self.last
            });
        }
        // The time up to which all arrivals have been read.
        let (clock_ms, is_wall_clock) = match self.last_read {
            _ if cut >= end_offset => (now_ms, true),
            Some((read_end, read_ms)) if cut >= read_end => (read_ms, true),
            Some(_) => (self.last_arrival_ms.min(now_ms), false),
            None => return None,
        };
        let start_ms = self.settings.interval_start(clock_ms);
        let last_start_ms = self.settings.interval_start(self.last.clock_ms);
        // The wall clock may have been set back. In a backlog, an earlier time is a late reading.
        let has_moved = start_ms > last_start_ms || (is_wall_clock && start_ms < last_start_ms);
        // A close within the grace period would make the next one split the interval that begins.
        let is_due = has_moved && !self.settings.is_in_grace(clock_ms) && cut >= self.last.cut;
        is_due.then(|| Close {
            cut,
            time_ms: start_ms.max(self.due_end_ms()),
            clock_ms: start_ms,
        })
    }

    fn has_summaries(&self, close: &Close) -> bool {
        let has_ended = |(_, timestamp): (i64, i64)| close.includes(timestamp);
        self.due.lowest.is_some() || self.later.lowest.is_some_and(has_ended)
    }

    /// The checkpoint with the close is committed.
    pub(crate) fn handle_stored(&mut self) {
        if let Phase::Storing(close) = self.phase {
            self.phase = Phase::Stored(close);
        }
    }

    fn begin_writing(&mut self, close: Close) {
        let mut closed = BTreeMap::new();
        for group in self.due.drain() {
            closed.insert(group.offset, group);
        }
        for group in self.later.drain() {
            if close.includes(group.timestamp) {
                closed.insert(group.offset, group);
            } else {
                self.due.insert(group);
            }
        }
        self.phase = Phase::Writing(close, closed);
        self.handle_written();
    }

    fn render(&mut self) -> Output {
        let (mut output, mut value) = (Output::default(), Vec::new());
        output.offset_shift = self.last.cut;
        while output.size_bytes() < PASS_OUTPUT_BYTES
            && let Phase::Writing(_, closed) = &mut self.phase
            && let Some((_, group)) = closed.pop_first()
        {
            value.clear();
            self.settings.layout.write(&group.figures, &mut value);
            group.write(&value, &mut output);
        }
        output
    }

    /// All summaries that were rendered are committed.
    pub(crate) fn handle_written(&mut self) {
        let close = match &self.phase {
            Phase::Writing(close, closed) if closed.is_empty() => *close,
            Phase::Open | Phase::Storing(_) | Phase::Stored(_) | Phase::Writing(..) => return,
        };
        self.phase = Phase::Open;
        // Memory may run out while the readings below the last cut are read again.
        if close.cut >= self.last.cut {
            self.last = close;
        }
        if let Some(settings) = self.postponed.take() {
            self.next_offset = self.first_open_offset();
            (self.settings, self.due) = (settings, Table::default());
        }
        self.charge.lower_to(self.due.size_bytes);
    }

    /// Closes all open summaries, because no reading will follow.
    pub(crate) fn close_all(&mut self) {
        self.begin_writing(Close {
            cut: self.next_offset,
            time_ms: i64::MAX,
            ..self.last
        });
    }
}
