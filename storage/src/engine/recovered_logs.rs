//! The second half of recovery: each replayed log is joined with its segments, and cut where
//! nothing follows without a gap.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use kafka_lite::order::CollectByInsert;
use kafka_lite::producer::SnapshotError;
use kafka_lite::record_batch::{BatchHeader, ControlRecord};
use storage_journal::checkpoint::{LogCheckpoint, checkpoint_path};
use storage_journal::journal::format::JournalEntry;
use storage_segments::disk::{Clock, Disk, DiskError};
use storage_segments::error::Corrupt;
use storage_segments::limits;
use storage_segments::notify::run_all;
use storage_segments::segment::SegmentError;

use crate::engine::recovery::Recovered;
use crate::engine::replay::{Candidate, Replay, ReplayedLog};
use crate::engine::suspicion::Loss;
use crate::engine::tails::{FoundSegments, recover_segments};
use crate::engine::{EngineState, RecoveredLog, Suspicion};
use crate::errors::{AppendError, OpenError};
use crate::partition::UNREACHABLE_MARK;
use crate::partition::append_buffer::counted_bytes;
use crate::partition::change::remove_log_files;
use crate::partition::producers::ProducerReplay;
use crate::partition::state::{Log, LogState};

pub(super) async fn build_logs<D: Disk, C: Clock>(
    engine: Rc<EngineState<D, C>>,
    replay: Replay,
) -> Result<Recovered<D, C>, OpenError> {
    let shared = &engine;
    shared.next_slot.set(replay.next_slot);
    shared.producers.set_base_ms(replay.producer_time_ms);
    remove_obsolete(&shared.disk, &replay).await?;
    let (is_clean, halts) = (replay.is_clean, shared.options.is_cluster_member);
    let mut replayed: Vec<ReplayedLog> = replay.logs.into_values().collect();
    for log in replayed.iter_mut().filter(|_| shared.options.salvages()) {
        if log.marked_end_offset == UNREACHABLE_MARK {
            // It was halted until a copy replaces it, and none will.
            log.marked_end_offset = log.checkpoint.segments_end_offset;
        }
    }
    let found: RefCell<Vec<_>> = RefCell::new(replayed.iter().map(|_| None).collect());
    let scans = replayed.iter().enumerate().map(|(place, log)| {
        let found = &found;
        async move {
            let segments = match replay_producers(shared, log) {
                Ok(producers) => {
                    recover_segments(&shared.store, log, producers, &shared.options).await
                }
                Err(error) => Err(error),
            };
            if let Some(slot) = found.borrow_mut().get_mut(place) {
                *slot = Some(segments);
            }
        }
    });
    run_all(scans, limits::RECOVERY_WIDTH).await;
    let (mut logs, mut with_remnants) = (Vec::with_capacity(replayed.len()), Vec::new());
    for (mut log, segments) in replayed.into_iter().zip(found.into_inner()) {
        if let Some(segments) = segments {
            let mut segments = segments?;
            let known_end = log.seen_end.max(log.marked_end_offset);
            let survived = segments.survived.take();
            let mut lost_offsets = std::mem::take(&mut segments.producers.lost_offsets);
            lost_offsets.extend(journal_placeholders(shared, &mut log, &segments));
            let uncertain_records = segments.uncertain_records;
            let unchecked = shared.unchecked_bytes.get() + segments.scanned_bytes;
            shared.unchecked_bytes.set(unchecked);
            let has_remnants = segments.has_remnants;
            let (log, lost_producers) = build_log(shared, (log, is_clean), segments);
            report_damage(
                shared,
                &log,
                (lost_offsets, known_end, uncertain_records),
                (replay.lost_commits.as_ref(), survived),
            );
            if has_remnants && shared.suspicion_of(log.key).is_some() {
                with_remnants.push(Rc::clone(&log));
            }
            let rebuilt = shared.rebuild_producers(&log, lost_producers).await;
            match rebuilt.map_err(|error| error.unreadable_as_corrupt(halts)) {
                Err(SegmentError::Disk(error)) => return Err(error.into()),
                Err(error) => tracing::warn!(
                    topic = %log.name, partition = log.key.partition, %error,
                    "failed to rebuild idempotent producers from the log"
                ),
                Ok(()) => {}
            }
            logs.push(describe(&log));
        }
    }
    shared.limit_producers();
    shared.limit_transactions();
    Ok(Recovered {
        shared: engine,
        logs,
        with_remnants,
    })
}

async fn remove_obsolete<D: Disk>(disk: &D, replay: &Replay) -> Result<(), DiskError> {
    let leftovers = replay
        .logs
        .values()
        .flat_map(ReplayedLog::other_directories);
    // A key is created again only after its earlier files are gone, and then has the same paths.
    let mut obsolete: BTreeSet<String> = replay.obsolete.iter().cloned().collect_by_insert();
    for log in replay.logs.values() {
        obsolete.remove(&log.directory());
    }
    for directory in leftovers.chain(obsolete) {
        remove_log_files(disk, &directory).await?;
    }
    Ok(())
}

/// Appends the placeholders that no segment had space for to the journal, and lets them continue
/// the log like its other batches. Returns their offsets.
fn journal_placeholders<D: Disk, C: Clock>(
    shared: &EngineState<D, C>,
    log: &mut ReplayedLog,
    found: &FoundSegments<D>,
) -> Vec<Range<i64>> {
    let mut offsets = Vec::new();
    for bytes in &found.unwritten_placeholders {
        let Ok(header) = BatchHeader::decode(bytes) else {
            unreachable!("a placeholder is a valid batch");
        };
        let entry = JournalEntry::Append {
            first_index: found.side.index_of_offset(header.base_offset),
            batches: bytes,
        };
        shared.journal.end_append();
        let _refused = shared.journal.add(log.checkpoint.slot, &entry, None, true);
        let candidate = Candidate {
            header,
            // Not the commit of that entry, which the engine of a salvage never writes.
            commit: shared.replay_from.get(),
            bytes: bytes.clone(),
        };
        log.candidates.insert(header.base_offset, candidate);
        offsets.push(header.base_offset..header.next_offset());
    }
    offsets
}

/// Records the placeholders in a log's tail, also those of an earlier start that crashed before it
/// had stored its list. Damage in the tail that has left none counts as repaired.
fn report_damage<D: Disk, C: Clock>(
    shared: &EngineState<D, C>,
    log: &Log<D>,
    (lost_offsets, known_end, mut uncertain_records): (Vec<Range<i64>>, i64, u64),
    (lost_commits, survived): (Option<&Corrupt>, Option<Corrupt>),
) {
    if lost_offsets.is_empty() {
        return survived
            .iter()
            .for_each(|damage| shared.record_repair(damage));
    }
    let damage = lost_commits
        .cloned()
        .or(survived)
        .unwrap_or_else(|| Corrupt {
            file: log.directory().to_string(),
            position: 0,
            expected: "records".to_owned(),
            got: "a placeholder for lost ones".to_owned(),
        });
    let start = log.state.borrow().log_start_offset;
    // Offsets above the last record and the journal's known end are skipped as a precaution.
    let mut records_end = log.state.borrow().log_end_offset;
    for offsets in lost_offsets.iter().rev() {
        if offsets.end >= records_end {
            records_end = records_end.min(offsets.start);
        }
    }
    let assigned_end = known_end.max(records_end);
    for offsets in lost_offsets {
        let (first, end) = (offsets.start.max(start), offsets.end);
        shared.record_loss(log, first..end.min(assigned_end), None, &damage);
        let skipped = first.max(assigned_end)..end;
        if !skipped.is_empty() {
            let records = uncertain_records.min(skipped.end.abs_diff(skipped.start));
            uncertain_records -= records;
            shared.record_loss(log, skipped, Some(records), &damage);
        }
    }
}

/// Batches below `end_offset` were held although the segments have them: until the next checkpoint
/// each start does so again.
fn note_replayed_in_vain<D: Disk, C: Clock>(
    shared: &EngineState<D, C>,
    candidates: &BTreeMap<i64, Candidate>,
    end_offset: i64,
) {
    let written = candidates.range(..end_offset);
    let bytes: usize = written.map(|(_, one)| counted_bytes(&one.bytes)).sum();
    shared
        .unchecked_buffer_bytes
        .update(|before| before + bytes as u64);
}

/// Returns the log and the producers to rebuild from it.
fn build_log<D: Disk, C: Clock>(
    shared: &Rc<EngineState<D, C>>,
    (mut replayed, is_clean): (ReplayedLog, bool),
    mut found: FoundSegments<D>,
) -> (Rc<Log<D>>, Vec<i64>) {
    let directory = replayed.directory();
    let mut candidates = std::mem::take(&mut replayed.candidates);
    let (slot, key) = (replayed.checkpoint.slot, replayed.checkpoint.key);
    let name = std::mem::take(&mut replayed.checkpoint.name);
    let is_untouched = !replayed.asks_files();
    let checkpoint = replayed.checkpoint;
    let end = first_end(&checkpoint, found.end_offset, &candidates);
    note_replayed_in_vain(shared, &candidates, end);
    let unsynced = found.durable.filter(|(offset, _)| *offset < end);
    let (durable_offset, durable_position) = unsynced.unwrap_or((end, found.end_position));
    let mut state = LogState {
        home: checkpoint.home,
        term: checkpoint.term,
        vote: checkpoint.vote,
        side: found.side,
        log_start_offset: checkpoint.log_start_offset,
        durable_start_offset: checkpoint.log_start_offset,
        log_end_offset: end,
        segments_end_offset: durable_offset,
        segments_end_position: durable_position,
        unsynced_since: unsynced.map(|_| shared.replay_from.get()),
        written_end_offset: end,
        write_goal: end,
        settled_end_offset: (is_untouched && is_clean).then_some(end),
        perhaps_settled_end_offset: is_untouched.then_some(end),
        segments: found.segments,
        marked_end_offset: replayed.marked_end_offset,
        replica: replayed.replica,
        ..LogState::default()
    };
    let was_cut = found.was_cut;
    let mut damage = found.damage;
    if damage.is_none() {
        candidates = take_candidates(&mut state, &mut found.producers, candidates);
        begin_at_log_start(&mut state);
        damage = missing_below_mark(&state, &directory);
    }
    if damage.is_some() {
        keep_candidates(&mut state, candidates);
    }
    let seen_end = replayed.seen_end.max(found.producers.known_end());
    let (producers, mut lost_producers) = found.producers.finish(state.log_end_offset);
    state.producers = producers;
    // On a single node the lost batches may have been acknowledged early (`flush.messages`): their
    // producers continue with later sequences, which only an unknown producer may do.
    if !state.is_replicated() || damage.is_some() {
        lost_producers.clear();
    }
    // A damaged log keeps those after its end as well, for the day when its files are back.
    state.lasting_side = damage.is_some().then(|| state.side.clone());
    state.switch_end = found.unrecorded_end.filter(|_| damage.is_some());
    cut_side_entries(&mut state);
    follow_last_term(&mut state);
    let batches = state.buffer.iter();
    shared.add_buffered(batches.map(|batch| counted_bytes(&batch.bytes)).sum());
    shared.update_dirty(slot, &mut state);
    resume_at_end(&mut state);
    if state.segments_end_offset.max(state.marked_end_offset) > checkpoint.segments_end_offset
        && replayed.may_have_large_batches
    {
        shared.head.track(slot);
    }
    // A torn write-back loses nothing, unless a large batch may follow it.
    let has_given_up = state.log_end_offset < replayed.seen_end
        || replayed.announced_offset >= Some(found.end_offset)
        || found.has_remnants && (replayed.may_have_large_batches || was_cut);
    let is_suspect = has_given_up && shared.options.is_cluster_member;
    let is_cut = was_cut || is_suspect || state.log_end_offset < seen_end;
    state.failure = damage.map(AppendError::Halted);
    let log = Rc::new(Log::new(slot, key, &name, state));
    shared.add_log(Rc::clone(&log));
    let loss = has_given_up.then_some(Loss::of_tail(found.may_be_corrupt));
    report_end(shared, &log, loss, is_cut);
    (log, lost_producers)
}

/// Logs and records how a log ends, if recovery has halted it or given something up.
fn report_end<D: Disk, C: Clock>(
    shared: &EngineState<D, C>,
    log: &Log<D>,
    loss: Option<Loss>,
    is_cut: bool,
) {
    let (topic, partition) = (&*log.name, log.key.partition);
    shared.note_halt(log);
    if let Some(AppendError::Halted(damage)) = &log.state.borrow().failure {
        tracing::error!(%topic, partition, %damage, "log is corrupt; partition halted");
        return;
    }
    if let Some(loss) = loss {
        tracing::warn!(
            %topic, partition, offset = log.state.borrow().log_end_offset,
            "discarded the batches from this offset on, of which one is incomplete or corrupt; \
             after a power cut that is expected, and they had not been acknowledged"
        );
        if shared.options.is_cluster_member {
            shared.suspect(log, Suspicion::SegmentTail, loss);
        }
    }
    if is_cut {
        record_cut(shared, log.slot, &log.state.borrow());
    }
}

/// Everything recovered is persisted, and no index that is kept lies above it.
fn resume_at_end<D: Disk>(state: &mut LogState<D>) {
    let last_index = state.next_index() - 1;
    state.durable.set_released(last_index);
    let replica = &mut state.replica;
    replica.has_other_directories = false;
    replica.commit_index = replica.commit_index.min(last_index);
    replica.dense_mark = replica.dense_mark.min(last_index + 1);
    if replica.dense_mark > 0 {
        state.prune_side_table();
    }
}

/// Where the journal's batches go on: the end of the segments, or the log start when they end below
/// it. A log start inside a batch that the journal alone has begins with that batch.
pub(super) fn first_end(
    checkpoint: &LogCheckpoint,
    segments_end: i64,
    candidates: &BTreeMap<i64, Candidate>,
) -> i64 {
    let start = checkpoint.log_start_offset;
    if segments_end > start {
        return segments_end;
    }
    let before = candidates.range(..start).next_back();
    before
        .filter(|(_, candidate)| candidate.header.last_offset() >= start)
        .map_or(start, |(base_offset, _)| *base_offset)
}

/// Starts with the producers of the checkpoint; a snapshot that does not decode is damage, since an
/// empty table would take duplicates.
fn replay_producers<D: Disk, C: Clock>(
    shared: &EngineState<D, C>,
    replayed: &ReplayedLog,
) -> Result<ProducerReplay, OpenError> {
    let options = shared.options.producer_options();
    let now_ms = shared.producers.now_ms(shared.clock.now());
    let snapshot = &replayed.checkpoint.producers;
    let started = ProducerReplay::new(snapshot, replayed.producers_cut(), options, now_ms);
    let mut replay = started.map_err(|error| {
        let file = checkpoint_path(&shared.options.journal_directory());
        if let SnapshotError::Version { got } = error {
            let found = format!("a producer snapshot of version {got}");
            return OpenError::NewerFormat { file, found };
        }
        OpenError::Damaged(Corrupt {
            file,
            position: 0,
            expected: format!("a valid producer snapshot for {}", replayed.checkpoint.name),
            got: error.to_string(),
        })
    })?;
    if replayed.checkpoint.replica.is_some() {
        replay.forget_at_gaps(options);
    }
    Ok(replay)
}

/// Takes the journal's batches that continue the segments without gap; returns the others.
fn take_candidates<D: Disk>(
    state: &mut LogState<D>,
    producers: &mut ProducerReplay,
    candidates: BTreeMap<i64, Candidate>,
) -> BTreeMap<i64, Candidate> {
    let mut others = BTreeMap::new();
    for (base_offset, candidate) in candidates {
        let header = candidate.header;
        let term = u32::try_from(header.partition_leader_epoch).unwrap_or(0);
        // A copy of what the segments have, a batch after a gap, or one whose term start is lost.
        let follows = header.base_offset == state.log_end_offset
            && state
                .side
                .term_at_offset(header.base_offset)
                .unwrap_or(term)
                == term;
        if !follows {
            others.insert(base_offset, candidate);
            continue;
        }
        producers.handle_batch(&header, ControlRecord::decode(&candidate.bytes));
        state.log_end_offset = header.next_offset();
        state.buffer.push(candidate.into());
    }
    others
}

/// Keeps what the journal alone may have of a log whose files are damaged: nobody reads it, but it
/// is carried forward in the ring until the files are back.
fn keep_candidates<D: Disk>(state: &mut LogState<D>, candidates: BTreeMap<i64, Candidate>) {
    let end_offset = state.marked_end_offset.max(state.log_end_offset);
    for candidate in candidates.into_values() {
        if candidate.header.base_offset >= end_offset {
            state.buffer.push_behind_gap(candidate.into());
        }
    }
}

/// A log whose batches all lie below its start, or were not taken, is empty there.
fn begin_at_log_start<D: Disk>(state: &mut LogState<D>) {
    let start = state.log_start_offset;
    if state.log_end_offset < start {
        state.log_end_offset = start;
        state.segments_end_offset = start;
        state.written_end_offset = start;
        state.write_goal = start;
    }
}

/// Segments and journal together must reach what was once durable in segments.
fn missing_below_mark<D: Disk>(state: &LogState<D>, directory: &str) -> Option<Corrupt> {
    (state.log_end_offset < state.marked_end_offset).then(|| Corrupt {
        file: directory.to_owned(),
        position: u64::from(state.segments_end_position),
        expected: format!("records up to offset {}", state.marked_end_offset),
        got: format!("log end offset {}", state.log_end_offset),
    })
}

/// Side entries after the end lost the records before them.
fn cut_side_entries<D: Disk>(state: &mut LogState<D>) {
    let end = state.log_end_offset;
    let behind = state.side.entries().iter().find(|side| side.offset > end);
    if let Some(index) = behind.map(|side| side.index) {
        state.side.truncate_from(index);
    }
}

/// Who has an entry of a term has seen that term (Raft §5.1), whatever became of the hard state.
fn follow_last_term<D: Disk>(state: &mut LogState<D>) {
    if let Some(last) = state.side.last_term().filter(|last| *last > state.term) {
        state.term = last;
        state.vote = None;
    }
}

/// What recovery gives up is given up for good: the journal says so before anything new.
fn record_cut<D: Disk, C: Clock>(shared: &EngineState<D, C>, slot: u32, state: &LogState<D>) {
    let from_index = state.next_index();
    let cut = JournalEntry::Truncate {
        from_index,
        end_offset: state.log_end_offset,
    };
    let done = JournalEntry::TruncateDone { from_index };
    for entry in [cut, done] {
        let _refused = shared.journal.add(slot, &entry, None, true);
    }
}

fn describe<D: Disk>(log: &Log<D>) -> RecoveredLog {
    let state = log.state.borrow();
    let damaged = match &state.failure {
        Some(AppendError::Halted(damage)) => Some(damage.clone()),
        _ => None,
    };
    let first_index = state.side.index_of_offset(state.log_start_offset);
    let last_index = state.next_index() - 1;
    RecoveredLog {
        key: log.key,
        name: Rc::clone(&log.name),
        slot: log.slot,
        term: state.term,
        vote: state.vote,
        side_table: state.side.clone(),
        first_index: first_index.min(last_index + 1),
        last_index,
        log_start_offset: state.log_start_offset,
        log_end_offset: state.log_end_offset,
        damaged,
    }
}
