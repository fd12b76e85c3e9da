//! The state that `summary` and `alarm` keep for one input partition, and store in its checkpoints.
//!
//! The caller asks [`PartitionState::poll`] for an [`Action`], completes it, and asks again. In
//! between it may store a [checkpoint](PartitionState::checkpoint).
//!
//! Invariants        1. from a checkpoint and the input, the same outputs follow again, so the
//!                   watermarks of [`crate::delivery`] drop exactly the repeated ones.
//!                   2. of two leaders that continue the same checkpoint, the store accepts only
//!                   one's next checkpoint. The other starts again from that.
//! Layout            `docs/formats/transforms.md`.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;

use crate::builtin::{AlarmKeys, Builtin, Summarizer};
use crate::definition::Definition;
use crate::limits::{ALARM_CHANGE_CHECKPOINT, ALARM_KEYS_MANY, ALARM_MANY_KEYS_CHECKPOINT};
use crate::memory::{Charge, MemoryPool};
use crate::output::Output;
use crate::state::{Checkpoint, State};

/// The first byte of a state.
const SUMMARY: u8 = 0;
const ALARM_ENTRIES: u8 = 1;
const ALARM: u8 = 2;

/// What the caller does next.
#[derive(Debug)]
pub enum Action {
    /// Run a [pass](crate::Pass::run_with_state) over these offsets, and commit its outputs.
    Read(Range<i64>),
    /// Commit this checkpoint, and call [`PartitionState::handle_stored`].
    Store(Checkpoint),
    /// Commit these summaries, and call [`PartitionState::handle_written`].
    Write(Output),
    /// Wait for records, for at most this time.
    Wait(Option<Duration>),
    /// Try again later: the pool lacks the memory for the keys of an alarm.
    WaitForMemory,
}

/// A checkpoint has a state that is corrupt or from a later release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the state in its checkpoint has an unknown format")]
pub struct UnknownState;

/// Another leader's checkpoint was stored first. The state must be restored from that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Superseded;

/// The checkpoint that continues `stored` at a later offset, without the input in between.
///
/// The raised keys of an alarm stay, so that later readings clear them. Its waits begin again,
/// because the condition may not have held meanwhile.
#[must_use]
pub fn skip_to(stored: &Checkpoint, offset: i64) -> Checkpoint {
    let mut state = (stored.state.clone()).filter(|state| state.bytes.first() != Some(&SUMMARY));
    if let Some(state) = &mut state {
        state.number = state.number.wrapping_add(1);
        if let Some(mut keys) = alarm_keys(&state.bytes) {
            keys.remove_waiting();
            state.bytes = vec![ALARM];
            keys.encode(&mut state.bytes);
        }
    }
    Checkpoint {
        state,
        ..Checkpoint::at(offset)
    }
}

/// `None` unless it is a readable state of an alarm.
fn alarm_keys(state: &[u8]) -> Option<AlarmKeys> {
    match state {
        [ALARM_ENTRIES, rest @ ..] => AlarmKeys::decode_entries(rest),
        [ALARM, rest @ ..] => AlarmKeys::decode(rest),
        _ => None,
    }
}

#[derive(Debug)]
pub(crate) enum Tables {
    Summary(Box<Summarizer>),
    Alarm {
        keys: AlarmKeys,
        next_offset: i64,
        charge: Charge,
    },
}

/// The state of `summary` or `alarm` in one input partition.
#[derive(Debug)]
pub struct PartitionState {
    pub(crate) tables: Tables,
    /// That of the state in the last checkpoint.
    number: u64,
    /// The definition's limit, which the partitions of a shard share.
    memory_bytes: usize,
}

impl PartitionState {
    /// The state of a checked `summary` or `alarm`. `log` begins where the checkpoint resumes, and
    /// ends with the partition's log. The state of the other built-in is ignored.
    ///
    /// # Errors
    /// [`UnknownState`].
    pub fn restore(
        definition: &Definition,
        pool: &Arc<MemoryPool>,
        checkpoint: &Checkpoint,
        log: Range<i64>,
    ) -> Result<Self, UnknownState> {
        let state = checkpoint.state.as_ref();
        let (summary, alarm) = match state.map(|state| state.bytes.as_slice()) {
            None => (None, None),
            Some([SUMMARY, rest @ ..]) => (Some(rest), None),
            Some(bytes) => (None, Some(alarm_keys(bytes).ok_or(UnknownState)?)),
        };
        let tables = if definition.builtin == Some(Builtin::Summary) {
            let summarizer = Summarizer::restore(definition, pool, summary, log);
            Tables::Summary(Box::new(summarizer.ok_or(UnknownState)?))
        } else {
            Tables::Alarm {
                keys: alarm.unwrap_or_default(),
                next_offset: log.start,
                charge: Charge::new(pool),
            }
        };
        Ok(Self {
            tables,
            number: state.map_or(0, |state| state.number),
            memory_bytes: definition.memory_bytes,
        })
    }

    /// The first offset that it has not read.
    #[must_use]
    pub fn next_offset(&self) -> i64 {
        match &self.tables {
            Tables::Summary(summarizer) => summarizer.next_offset,
            Tables::Alarm { next_offset, .. } => *next_offset,
        }
    }

    pub(crate) fn handle_read(&mut self, end_offset: i64) {
        match &mut self.tables {
            Tables::Summary(summarizer) => summarizer.next_offset = end_offset,
            Tables::Alarm { next_offset, .. } => *next_offset = end_offset,
        }
    }

    /// The input now begins at this offset. Summaries that a crash would lose are closed early.
    pub fn handle_log_start(&mut self, offset: i64) {
        if let Tables::Summary(summarizer) = &mut self.tables {
            summarizer.log_start_offset = offset;
        }
    }

    /// Says where it runs, before each action. `directory_id` is that of a single gateway's data
    /// directory, or else zero. With `has_predecessor`, the transform has run on an earlier card.
    ///
    /// On such a card, or in a copy of the directory, an alarm does not know what was last written
    /// for a key. So each key states its condition once more.
    pub fn handle_gateway(&mut self, directory_id: [u64; 2], has_predecessor: bool) {
        if let Tables::Alarm { keys, .. } = &mut self.tables {
            keys.handle_gateway(directory_id, has_predecessor);
        }
    }

    /// Whether no state is stored. Without one, a restart cannot tell that input was deleted.
    #[must_use]
    pub fn needs_first_checkpoint(&self) -> bool {
        self.number == 0
    }

    /// Gives it an equal part of the memory limit, which so many partitions share.
    pub fn share_memory(&mut self, partition_count: usize) {
        if let Tables::Summary(summarizer) = &mut self.tables {
            summarizer.limit_bytes = self.memory_bytes.div_euclid(partition_count.max(1));
        }
    }

    /// Charges the pool for what it holds; false if the pool lacks that memory.
    pub fn reserve_memory(&mut self) -> bool {
        match &mut self.tables {
            Tables::Summary(summarizer) => summarizer.reserve_memory(),
            Tables::Alarm { keys, charge, .. } => {
                charge.lower_to(keys.size_bytes());
                charge.raise_to(keys.size_bytes())
            }
        }
    }

    /// What it is charged.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        match &self.tables {
            Tables::Summary(summarizer) => summarizer.memory_bytes(),
            Tables::Alarm { charge, .. } => charge.bytes(),
        }
    }

    /// Whether a pass must end before the next record.
    pub(crate) fn is_full(&mut self) -> bool {
        match &mut self.tables {
            Tables::Summary(summarizer) => summarizer.is_full(),
            Tables::Alarm { .. } => false,
        }
    }

    /// The early closes, or the forgotten keys, since the last call.
    pub(crate) fn take_overflow_count(&mut self) -> u64 {
        std::mem::take(match &mut self.tables {
            Tables::Summary(summarizer) => &mut summarizer.early_close_count,
            Tables::Alarm { keys, .. } => &mut keys.forgotten_count,
        })
    }

    /// The next action. `now_ms` is the wall clock, and the committed input ends at `end_offset`.
    pub fn poll(&mut self, now_ms: i64, end_offset: i64) -> Action {
        let (has_memory, next_offset) = (self.reserve_memory(), self.next_offset());
        match &mut self.tables {
            Tables::Summary(summarizer) => match summarizer.poll(now_ms, end_offset) {
                Some(action) => action,
                None => Action::Store(self.checkpoint()),
            },
            Tables::Alarm { .. } if next_offset >= end_offset => Action::Wait(None),
            Tables::Alarm { .. } if has_memory => Action::Read(next_offset..end_offset),
            Tables::Alarm { .. } => Action::WaitForMemory,
        }
    }

    /// The offset of a checkpoint; `None` during a close, when none may be stored.
    #[must_use]
    pub fn checkpoint_offset(&self) -> Option<i64> {
        match &self.tables {
            Tables::Summary(summarizer) if summarizer.is_closing() => None,
            Tables::Summary(summarizer) => Some(summarizer.first_open_offset()),
            Tables::Alarm { next_offset, .. } => Some(*next_offset),
        }
    }

    /// The time between two checkpoints, if it is not the usual one.
    #[must_use]
    pub fn checkpoint_interval(&self) -> Option<Duration> {
        match &self.tables {
            Tables::Alarm { keys, .. } if keys.key_count() > ALARM_KEYS_MANY => {
                Some(ALARM_MANY_KEYS_CHECKPOINT)
            }
            Tables::Alarm { keys, .. } if keys.has_unstored_change => Some(ALARM_CHANGE_CHECKPOINT),
            Tables::Alarm { .. } | Tables::Summary(_) => None,
        }
    }

    /// The next checkpoint, while there is a [`Self::checkpoint_offset`].
    #[must_use]
    pub fn checkpoint(&self) -> Checkpoint {
        let mut bytes = Vec::new();
        let next_offset = match &self.tables {
            Tables::Summary(summarizer) => {
                bytes.push(SUMMARY);
                summarizer.encode(&mut bytes);
                summarizer.first_open_offset()
            }
            Tables::Alarm { keys, .. } => {
                bytes.push(ALARM);
                keys.encode(&mut bytes);
                self.next_offset()
            }
        };
        let number = self.number.wrapping_add(1);
        Checkpoint {
            state: Some(State { number, bytes }),
            ..Checkpoint::at(next_offset)
        }
    }

    /// The store has committed `stored` in response to the checkpoint `written`.
    ///
    /// # Errors
    /// [`Superseded`].
    pub fn handle_stored(
        &mut self,
        written: &Checkpoint,
        stored: &Checkpoint,
    ) -> Result<(), Superseded> {
        if (written.next_offset, &written.state) != (stored.next_offset, &stored.state) {
            return Err(Superseded);
        }
        self.number = self.number.wrapping_add(1);
        match &mut self.tables {
            Tables::Summary(summarizer) => summarizer.handle_stored(),
            Tables::Alarm { keys, .. } => keys.has_unstored_change = false,
        }
        Ok(())
    }

    /// The summaries of [`Action::Write`] are committed.
    pub fn handle_written(&mut self) {
        if let Tables::Summary(summarizer) = &mut self.tables {
            summarizer.handle_written();
        }
    }

    /// Closes all open summaries without a checkpoint, because no record will follow.
    pub fn handle_end_of_input(&mut self) {
        if let Tables::Summary(summarizer) = &mut self.tables {
            summarizer.close_all();
        }
    }
}
