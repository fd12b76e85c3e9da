//! Replaces the damaged journal of a single node by a checkpoint of all that has survived.
//!
//! What it is        a recovery of its own before the ordinary one. It replays the surviving
//!                   commits, writes all logs back, writes a checkpoint and replaces the ring. On a
//!                   full disk it only replays them.
//! Invariant         until that checkpoint is durable the surviving commits are unchanged, so that
//!                   a crash only repeats the salvage.
//! Source            docs/formats/journal.md "Salvage".

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use storage_journal::checkpoint::Checkpoint;
use storage_journal::journal::head::{CheckpointId, Head, Summary};
use storage_journal::journal::ring::{ReplayPoint, Ring};
use storage_journal::journal::scan::ReplayStart;
use storage_journal::journal::survivors::{Chain, DamagedRing, Location, Survivor, chain};
use storage_journal::journal::{Journal, JournalStart, create_ring_file, ring_path};
use storage_journal::options::Options;
use storage_segments::disk::{Clock, Disk};
use storage_segments::error::Corrupt;
use storage_segments::limits;

use crate::engine::recovered_logs::build_logs;
use crate::engine::recovery::{ReadJournal, Stored, journal_shapes, replay_start};
use crate::engine::redistribute::Deaf;
use crate::engine::replay::Replay;
use crate::engine::{EngineState, evidence};
use crate::errors::{AppendError, OpenError};
use crate::partition::state::Log;

/// The number of the file that a salvage reserves for the next ring. Scans ignore its five digits.
pub(super) const SPARE_RING_INDEX: u32 = 10_000;

/// What a salvage has found.
#[derive(Debug)]
pub(super) enum Salvaged {
    /// Damage that has cost nothing.
    Repaired(Corrupt),
    /// Commits that are lost, or may be.
    Lost(Corrupt),
}

/// A damaged journal whose surviving commits have been replayed.
struct Survived<D: Disk> {
    /// Without its checkpoint, which `replay` has taken.
    stored: Stored,
    ring: DamagedRing<D>,
    chain: Chain,
    /// The last commit that anything shows to have been acknowledged.
    acknowledged: u64,
    replay: Replay,
    outcome: Salvaged,
}

/// Salvages the journal; `None` if it has nothing worse than a torn write, or if its checkpoint is
/// lost. `lost_end` is damage that only the head has shown.
pub(super) async fn salvage<D: Disk, C: Clock>(
    (disk, clock): (&D, &C),
    options: &Options,
    lost_end: Option<Corrupt>,
) -> Result<Option<Salvaged>, OpenError> {
    let Some(survived) = replay_damaged(disk, options, lost_end).await? else {
        return Ok(None);
    };
    let next = JournalStart {
        // Above any commit in the ring, also one that is unreadable now.
        next_number: survived.acknowledged + 2 + (survived.ring.total_bytes() >> 9),
        previous_crc: 0,
        incarnation: survived.chain.incarnation.saturating_add(1),
    };
    let (shape, _) = journal_shapes(disk, options);
    let paths = survived.ring.into_paths();
    // First of all, so that a full disk is left unchanged. The blocks of the old ring may not
    // become available to this process.
    create_ring_file(disk, &shape, SPARE_RING_INDEX).await?;
    if let Err(error) = store((disk, clock), options, survived.replay, next).await {
        let spare = ring_path(&shape.directory, SPARE_RING_INDEX);
        disk.remove(&spare).await?;
        return Err(error);
    }
    for path in paths {
        disk.remove(&path).await?;
    }
    Ok(Some(survived.outcome))
}

/// As [`salvage`], without any free space: the engine continues in the damaged ring. Each start
/// repeats this until a checkpoint has replaced the old commits.
pub(super) async fn salvage_in_memory<D: Disk>(
    disk: &D,
    options: &Options,
    lost_end: Option<Corrupt>,
) -> Result<Option<(ReadJournal<D::File>, Salvaged)>, OpenError> {
    let Some(survived) = replay_damaged(disk, options, lost_end).await? else {
        return Ok(None);
    };
    let (ring, chain) = (survived.ring, survived.chain);
    let Some(scanned) = ring.into_scanned(&chain, disk.alignment_bytes()) else {
        return Ok(None);
    };
    if !planted!(DamagedRingNotFlushed) {
        // A killed process may have left its last commits unflushed, and readers will see them.
        for file in scanned.files.iter().filter(|file| file.last_commit > 0) {
            disk.sync(&file.file).await?;
        }
    }
    let read = ReadJournal {
        head: survived.stored.head,
        checkpoint: survived.stored.identity,
        restore: survived.stored.restore,
        start: chain.start,
        replay: survived.replay,
        scanned,
        lost: None,
        is_damaged: true,
    };
    Ok(Some((read, survived.outcome)))
}

async fn replay_damaged<D: Disk>(
    disk: &D,
    options: &Options,
    lost_end: Option<Corrupt>,
) -> Result<Option<Survived<D>>, OpenError> {
    let mut stored = Stored::read(disk, options).await?;
    let (head, checkpoint) = (stored.head.valid(), stored.checkpoint.take());
    let start = checkpoint.as_ref().map(replay_start).unwrap_or_default();
    let mut ring = DamagedRing::open(disk, options.journal_directory()).await?;
    let found = ring.search(start.number).await?;
    if is_checkpoint_lost(checkpoint.as_ref(), head, &found) {
        return Ok(None);
    }
    // A start after a clean stop writes its head before it acknowledges anything.
    let has_stopped = checkpoint.as_ref().is_some_and(|one| one.clean)
        && head.is_some_and(|head| head.incarnation <= start.incarnation);
    // An older head may describe other files and slots.
    let head = head.filter(|head| head.incarnation >= start.incarnation);
    let mut walk = Walk::new(ring, &found, (head, checkpoint), options);
    let chain = walk.run(found, has_stopped).await?;
    // Without a summary, a lost end puts every log in doubt, the catalog too. The release that
    // wrote such a head kept no copy of that, and started without the end. So does this first
    // start.
    let has_old_head = head.is_some_and(|head| head.summary.is_none());
    if has_old_head && !has_stopped && lost_end.is_some() && walk.replay.lost_commits.is_some() {
        return Ok(None);
    }
    if let Some(head) = head {
        evidence::raise_marks(head, &start, &mut walk.replay);
    }
    let repaired = walk.corrected.or_else(|| walk.ring.unreadable());
    let outcome = match (walk.replay.lost_commits.clone(), repaired.or(lost_end)) {
        (Some(damage), _) => Salvaged::Lost(damage),
        (None, Some(damage)) => Salvaged::Repaired(damage),
        (None, None) => return Ok(None),
    };
    let (ring, acknowledged, replay) = (walk.ring, walk.acknowledged, walk.replay);
    Ok(Some(Survived {
        stored,
        ring,
        chain,
        acknowledged,
        replay,
        outcome,
    }))
}

/// Replays all commits that have survived, without changing the journal or any log.
pub(super) async fn replay_survivors<D: Disk>(
    disk: &D,
    options: &Options,
) -> Result<Replay, OpenError> {
    let stored = Stored::read(disk, options).await?;
    let start = stored
        .checkpoint
        .as_ref()
        .map(replay_start)
        .unwrap_or_default();
    let head = stored
        .head
        .valid()
        .filter(|head| head.incarnation >= start.incarnation);
    let mut ring = DamagedRing::open(disk, options.journal_directory()).await?;
    let found = ring.search(start.number).await?;
    let mut walk = Walk::new(ring, &found, (head, stored.checkpoint), options);
    walk.run(found, false).await?;
    Ok(walk.replay)
}

/// Corrects flipped bits in place: for a cluster member, which must not step over a commit, and on
/// a disk that is too full for a salvage.
pub(super) async fn correct_bits<D: Disk>(
    disk: &D,
    options: &Options,
) -> Result<Option<Salvaged>, OpenError> {
    let checkpoint = Stored::read(disk, options).await?.checkpoint;
    let start = checkpoint.as_ref().map(replay_start).unwrap_or_default();
    let mut ring = DamagedRing::open(disk, options.journal_directory()).await?;
    Ok(ring
        .correct_in_place(disk, start.number)
        .await?
        .map(Salvaged::Repaired))
}

/// Whether the ring goes on from a checkpoint of which no copy is left. Nothing else names the
/// logs.
fn is_checkpoint_lost(
    checkpoint: Option<&Checkpoint>,
    head: Option<&Head>,
    found: &[Survivor],
) -> bool {
    let first = found.iter().min_by_key(|one| one.header.number);
    if checkpoint.is_some() || first.is_some_and(|first| first.header.number == 1) {
        return false;
    }
    match head {
        Some(head) => head.checkpoint != CheckpointId::default(),
        None => first.is_some_and(|first| first.location.1 == 0),
    }
}

/// The replay of a damaged ring.
struct Walk<'a, D: Disk> {
    ring: DamagedRing<D>,
    head: Option<&'a Head>,
    start: ReplayStart,
    /// The last commit that anything shows to have been acknowledged.
    acknowledged: u64,
    /// The length of the longest commit.
    commit_bytes: u64,
    /// The average length of the surviving commits.
    average_commit_bytes: u64,
    replay: Replay,
    /// The first flipped bit.
    corrected: Option<Corrupt>,
}

impl<'a, D: Disk> Walk<'a, D> {
    fn new(
        ring: DamagedRing<D>,
        found: &[Survivor],
        (head, checkpoint): (Option<&'a Head>, Option<Checkpoint>),
        options: &Options,
    ) -> Self {
        let start = checkpoint.as_ref().map(replay_start).unwrap_or_default();
        let acknowledged = (found.iter().map(|one| one.header.acknowledged))
            .chain(head.map(|head| head.acknowledged))
            .fold(start.acknowledged, u64::max);
        let found_bytes: u64 = found.iter().map(|commit| commit.padded_bytes).sum();
        let average_commit_bytes = found_bytes.checked_div(found.len() as u64);
        Self {
            average_commit_bytes: average_commit_bytes.unwrap_or(limits::COMMIT_PADDING_BYTES_MAX),
            ring,
            head,
            start,
            acknowledged,
            commit_bytes: u64::from(options.commit_bytes) + limits::COMMIT_PADDING_BYTES_MAX,
            replay: Replay::new(checkpoint),
            corrected: None,
        }
    }

    async fn run(&mut self, found: Vec<Survivor>, has_stopped: bool) -> Result<Chain, OpenError> {
        let start = self.start;
        let incarnation = (found.iter().map(|commit| commit.header.incarnation))
            .chain(self.head.map(|head| head.incarnation))
            .fold(start.incarnation, u64::max);
        let commits = chain(found, &start, self.acknowledged, |end| {
            self.hidden_bytes(end) > 0
        });
        let (mut number, mut end) = (start.number, (start.file_index, start.position));
        let hidden_bytes = match has_stopped {
            true => 0,
            false => self.hidden_bytes(commits.last().map_or(end, Survivor::end)),
        };
        let last = commits.last().map_or(number - 1, |one| one.header.number);
        let has_lost_end = last < self.acknowledged || hidden_bytes > 0;
        if has_lost_end || number + commits.len() as u64 <= last {
            self.replay.expect_gaps();
        }
        for commit in &commits {
            if commit.header.number > number {
                self.handle_gap(number..commit.header.number, end, Some(commit.location))
                    .await;
            }
            self.note_correction(commit).await;
            let replay = &mut self.replay;
            self.ring
                .replay(commit, |one| replay.handle_commit(one))
                .await?;
            (number, end) = (commit.header.number + 1, commit.end());
        }
        if has_lost_end {
            self.handle_gap(number..number.max(self.acknowledged + 1), end, None)
                .await;
            let hidden_commits = hidden_bytes.div_ceil(self.average_commit_bytes);
            self.replay.add_uncertainty(hidden_bytes, hidden_commits);
        }
        if self.replay.lost_commits.is_some() {
            let is_end_open = has_lost_end && !has_stopped && hidden_bytes == 0;
            let page_commits = limits::FLASH_PAGE_BYTES.div_ceil(self.average_commit_bytes);
            self.replay
                .finish_gaps(self.summary(), is_end_open.then_some(page_commits));
        }
        let lost_max = last.max(self.acknowledged) + 1 + (hidden_bytes >> 9);
        Ok(Chain {
            start,
            commits,
            number_after_loss: has_lost_end.then_some(lost_max + 1),
            incarnation,
        })
    }

    /// The head's summary of the logs, and the last commit that it covers.
    fn summary(&self) -> Option<(&'a Summary, u64)> {
        let head = self.head?;
        Some((head.summary.as_ref()?, head.acknowledged))
    }

    fn hidden_bytes(&self, end: Location) -> u64 {
        let lengths = self.head.map_or(&[][..], |head| &head.ring);
        self.ring.hidden_bytes(end, lengths, self.commit_bytes)
    }

    /// The commits `numbers` are lost; they were between `from` and `to`.
    async fn handle_gap(&mut self, numbers: Range<u64>, from: Location, to: Option<Location>) {
        let count = numbers.end - numbers.start;
        let bytes = match to {
            Some(to) if to.0 == from.0 && to.1 > from.1 => to.1 - from.1,
            Some(_) | None => count.saturating_mul(self.commit_bytes),
        };
        self.ring.keep_aside(from, bytes.max(1)).await;
        if let Some(to) = to.filter(|to| to.0 != from.0) {
            self.ring.keep_aside((to.0, 0), to.1).await;
        }
        let expected = match count {
            0 => format!("commit {}, or the end of the journal", numbers.start),
            _ => format!(
                "the acknowledged commits {} to {}",
                numbers.start,
                numbers.end - 1
            ),
        };
        let (damage, summary) = (self.ring.damage(from, expected), self.summary());
        self.replay
            .handle_gap(damage, count, summary.map(|(summary, _)| summary));
        if summary.is_none_or(|(_, covered)| covered + 1 < numbers.end) {
            self.replay.add_uncertainty(bytes, count);
        }
    }

    async fn note_correction(&mut self, commit: &Survivor) {
        let Some(bit) = commit.flipped_bit else {
            return;
        };
        self.ring
            .keep_aside(commit.location, commit.padded_bytes)
            .await;
        let location = (commit.location.0, commit.location.1 + (bit >> 3) as u64);
        let expected = format!("commit {}", commit.header.number);
        self.corrected.get_or_insert_with(|| Corrupt {
            got: "one with a flipped bit".to_owned(),
            ..self.ring.damage(location, expected)
        });
    }
}

/// Makes the replayed state durable without the journal, through an engine that runs no workers.
async fn store<D: Disk, C: Clock>(
    (disk, clock): (&D, &C),
    options: &Options,
    mut replay: Replay,
    next: JournalStart,
) -> Result<(), OpenError> {
    let (shape, ring_shape) = journal_shapes(disk, options);
    let ring = Ring::new(Vec::new(), (0, 0), next.next_number, ring_shape);
    let journal = Journal::new(disk.clone(), clock.clone(), shape, next, ring);
    let unlimited = Options {
        disk_limit_bytes: None,
        ..options.clone()
    };
    let shared = EngineState::new(
        disk.clone(),
        clock.clone(),
        unlimited,
        Rc::new(Deaf),
        journal,
    );
    shared.closing.set(true);
    shared.update_pacing();
    *shared.cursors.borrow_mut() = std::mem::take(&mut replay.cursors);
    let has_gaps = replay.lost_commits.is_some();
    let shared = build_logs(Rc::new(shared), replay).await?.shared;
    let logs: Vec<_> = shared.logs.borrow().values().cloned().collect();
    for log in &logs {
        // One at a time, so that each gives its preallocated space back before the next needs some.
        shared
            .write_to_end(std::slice::from_ref(log), Duration::MAX)
            .await;
        if log.state.borrow().dirty_commit.is_some() {
            return Err(not_salvaged(options, log));
        }
    }
    if has_gaps {
        require_no_halted_log(&shared)?;
    }
    let point = ReplayPoint {
        number: next.next_number,
        previous_crc: next.previous_crc,
        file_index: 0,
        position: 0,
    };
    Checkpoint::files(disk, options)
        .write(&shared.checkpoint_at(point, true))
        .await?;
    Ok(())
}

/// Refuses a salvage after lost commits that has left a log halted. No checkpoint could say that
/// such a log has yet to skip offsets.
pub(super) fn require_no_halted_log<D: Disk, C: Clock>(
    shared: &EngineState<D, C>,
) -> Result<(), OpenError> {
    let logs = shared.logs.borrow();
    let halted = logs
        .values()
        .find(|log| log.state.borrow().failure.is_some());
    halted.map_or(Ok(()), |log| Err(not_salvaged(&shared.options, log)))
}

fn not_salvaged<D: Disk>(options: &Options, log: &Log<D>) -> OpenError {
    let failure = log.state.borrow().failure.clone();
    OpenError::Salvage {
        directory: options.journal_directory(),
        log: format!("{}-{}", log.name, log.key.partition),
        cause: Box::new(failure.unwrap_or(AppendError::DiskFull)),
    }
}
