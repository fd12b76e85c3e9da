//! Recovery: checkpoint, segment tails and journal become logs.
//!
//! What it is        the reading side of every promise: what was acknowledged is there, what does
//!                   not follow without gap is cut, and a cut is recorded before anything new is
//!                   appended.
//! What it is not    a repair of damage. A single node does that in `salvage.rs` and `tails/`;
//!                   otherwise a log whose durable mark is not reached halts.
//! Source            docs/formats/journal.md "Recovery"; decision 2026-11-23 "one gateway".

use std::rc::Rc;

use storage_journal::checkpoint::{Checkpoint, checkpoint_path};
use storage_journal::journal::format::FoundCommit;
use storage_journal::journal::head::{CheckpointId, FoundHead, Head, head_path};
use storage_journal::journal::ring::{Ring, RingShape};
use storage_journal::journal::scan::{ReplayStart, ScanError, ScannedRing, scan_ring};
use storage_journal::journal::{
    Journal, JournalShape, JournalStart, commit_capacity, create_ring_file, renew_ring_file,
    ring_path, zero_piece,
};
use storage_journal::options::Options;
use storage_journal::second_copy::Restore;
use storage_segments::disk::{Clock, Disk, DiskError, Shortage};
use storage_segments::error::Corrupt;
use storage_segments::segment::remove_if_there;

use crate::engine::recovered_logs::build_logs;
use crate::engine::redistribute::restore_layout;
use crate::engine::replay::Replay;
use crate::engine::salvage::{
    SPARE_RING_INDEX, Salvaged, correct_bits, require_no_halted_log, salvage, salvage_in_memory,
};
use crate::engine::suspicion::Loss;
use crate::engine::{EngineState, RecoveredLog, Suspicion, evidence};
use crate::errors::{AppendError, OpenError};
use crate::events::LogEvents;
use crate::partition::state::Log;

/// The cursor of a journal that was created on flash, by a release that reads compressed commits.
const COMPRESSION_CURSOR: &[u8] = b"journal/compressed";

/// An engine without its workers.
pub(crate) struct Recovered<D: Disk, C: Clock> {
    pub(crate) shared: Rc<EngineState<D, C>>,
    pub(crate) logs: Vec<RecoveredLog>,
    /// Suspect logs whose active segment has bytes after its last valid batch.
    pub(crate) with_remnants: Vec<Rc<Log<D>>>,
}

/// Reads everything and builds the engine.
pub(crate) async fn recover<D: Disk, C: Clock>(
    disk: D,
    clock: C,
    options: Options,
    events: Rc<dyn LogEvents>,
) -> Result<Recovered<D, C>, OpenError> {
    let (read, salvaged) = read_or_salvage((&disk, &clock), &options).await?;
    let ReadJournal {
        head,
        checkpoint,
        restore,
        start,
        mut replay,
        scanned,
        lost,
        is_damaged,
    } = read;
    let mut repairs = Vec::from_iter(restore_layout(&disk, &options).await?);
    if let Some(restore) = restore {
        repairs.extend(restore.apply(&disk).await?);
    }
    if options.salvages() && matches!(head, FoundHead::Corrupt) {
        repairs.push(Corrupt {
            file: head_path(options.shard),
            position: 0,
            expected: "a journal head".to_owned(),
            got: "corrupt or unreadable data".to_owned(),
        });
    }
    let has_remnants = scanned.has_remnants && lost.is_none();
    let tail = has_remnants.then_some(Loss::of_tail(scanned.may_be_corrupt));
    let (suspicion, last_run) = (suspicion(&options, &head, tail), scanned.chain_incarnation);
    let is_new = scanned.next_number == 1 && checkpoint.0 == CheckpointId::default();
    let journal = open_journal(&disk, clock.clone(), &options, start.number, scanned).await?;
    let shared = Rc::new(EngineState::new(disk, clock, options, events, journal));
    shared.replay_from.set(start.number);
    shared.next_replay_from.set(start.number);
    shared.head.set_checkpoint(checkpoint.0, checkpoint.1);
    report_damage(&shared, salvaged, repairs, lost);
    *shared.cursors.borrow_mut() = std::mem::take(&mut replay.cursors);
    // Before any other entry: the first commit overwrites the remnants.
    shared.inherit_contacts(last_run);
    shared.suspect_shard(suspicion);
    choose_compression(&shared, is_new);
    repeat_lost_entries(&shared, &replay);
    let (was_stopped, has_gaps) = (replay.is_clean, replay.lost_commits.is_some());
    let recovered = build_logs(shared, replay).await?;
    if has_gaps {
        require_no_halted_log(&recovered.shared)?;
    }
    if is_damaged {
        // Write-back now retries until a checkpoint has replaced the damaged commits.
        recovered.shared.note_full(Shortage::Device);
    }
    recovered.shared.complete_suspicions();
    if was_stopped && recovered.shared.options.salvages() {
        // The old head says that no commit follows the checkpoint. The head writer reports a
        // failure.
        drop(recovered.shared.write_head(false).await);
    }
    Ok(recovered)
}

/// Journals again what only the head's summary knows, when the engine continues in a damaged ring.
/// The head is overwritten in place, so a power cut can tear it before the next checkpoint.
fn repeat_lost_entries<D: Disk, C: Clock>(shared: &EngineState<D, C>, replay: &Replay) {
    if planted!(LostEntriesNotRepeated) {
        return;
    }
    for (slot, entry) in replay.entries_from_summary(shared.options.shard) {
        // Only a poisoned journal refuses it, and then the head is not written either.
        let _refused = shared.journal.add(slot, &entry, None, true);
    }
}

/// Logs and counts the damage in the journal's files. `lost` is a lost end that was not salvaged.
fn report_damage<D: Disk, C: Clock>(
    shared: &EngineState<D, C>,
    salvaged: Option<Salvaged>,
    mut repairs: Vec<Corrupt>,
    lost: Option<Corrupt>,
) {
    match salvaged {
        Some(Salvaged::Lost(damage)) => {
            tracing::error!(%damage, "the journal has lost its end or other commits; continuing");
            shared.lost_commits.get_or_init(|| damage);
        }
        Some(Salvaged::Repaired(damage)) => repairs.push(damage),
        None => {}
    }
    repairs
        .iter()
        .for_each(|damage| shared.record_repair(damage));
    if let Some(damage) = lost {
        tracing::error!(
            %damage,
            "the journal has lost its end; the newest acknowledged records may be gone"
        );
        shared.lost_commits.get_or_init(|| damage);
    }
}

/// Only a new journal starts to compress: an upgraded gateway must be able to fall back to its
/// previous release after a crash.
fn choose_compression<D: Disk, C: Clock>(shared: &EngineState<D, C>, is_new: bool) {
    let options = &shared.options;
    if !options.is_flash {
        return;
    }
    if is_new {
        shared.queue_cursor(COMPRESSION_CURSOR, &[1]);
    }
    if shared.cursors.borrow().contains_key(COMPRESSION_CURSOR) {
        // On a full disk, half of the ring must take all append buffers again.
        shared
            .journal
            .compress_from(options.append_buffer_bytes as u64 * 2);
    }
}

/// Reads the journal. A single node first salvages one that has anything invalid.
async fn read_or_salvage<D: Disk, C: Clock>(
    (disk, clock): (&D, &C),
    options: &Options,
) -> Result<(ReadJournal<D::File>, Option<Salvaged>), OpenError> {
    let read = read_journal(disk, options).await;
    if options.repairs_as_member() && matches!(read, Err(OpenError::Damaged(_))) {
        let corrected = Box::pin(correct_bits(disk, options)).await?;
        return Ok((read_journal(disk, options).await?, corrected));
    }
    let is_doubtful = match &read {
        Ok(read) => read.lost.is_some() || read.scanned.has_remnants,
        Err(OpenError::Disk(error)) => error.damage().is_some(),
        Err(error) => error.is_corruption(),
    };
    if !is_doubtful || !options.salvages() {
        return Ok((read?, None));
    }
    let lost = read.ok().and_then(|read| read.lost);
    let error = match Box::pin(salvage((disk, clock), options, lost.clone())).await {
        Ok(salvaged) => return Ok((read_journal(disk, options).await?, salvaged)),
        Err(error @ (OpenError::Salvage { .. } | OpenError::Disk(DiskError::Full { .. }))) => error,
        Err(error) => return Err(error),
    };
    // Flipped bits are corrected without any free space.
    if let Some(corrected) = Box::pin(correct_bits(disk, options)).await?
        && let Ok(read) = read_journal(disk, options).await
        && read.lost.is_none()
    {
        return Ok((read, Some(corrected)));
    }
    if matches!(&error, OpenError::Salvage { cause, .. } if **cause != AppendError::DiskFull) {
        return Err(error);
    }
    tracing::warn!(%error, "no space to replace the damaged journal; continuing in it");
    let continued = Box::pin(salvage_in_memory(disk, options, lost)).await?;
    let (read, salvaged) = continued.ok_or(error)?;
    Ok((read, Some(salvaged)))
}

/// The head and the checkpoint of a shard.
pub(super) struct Stored {
    pub(super) head: FoundHead,
    pub(super) checkpoint: Option<Checkpoint>,
    /// The checkpoint's identity and next slot.
    pub(super) identity: (CheckpointId, u32),
    pub(super) restore: Option<Restore>,
}

impl Stored {
    pub(super) async fn read<D: Disk>(disk: &D, options: &Options) -> Result<Self, OpenError> {
        let head = match options.keeps_head {
            true => Head::read(disk, options.shard).await?,
            false => FoundHead::Missing,
        };
        let newest = head.valid().map(|head| head.checkpoint).unwrap_or_default();
        let is_current =
            |found: Option<&Checkpoint>| found.map(CheckpointId::of).unwrap_or_default() >= newest;
        let (found, restore) = Checkpoint::files(disk, options).read(is_current).await?;
        let identity = (found.as_ref()).map(|found| (CheckpointId::of(found), found.next_slot));
        Ok(Self {
            head,
            identity: identity.unwrap_or_default(),
            checkpoint: check_checkpoint(found, options)?,
            restore,
        })
    }
}

/// All that the head, the checkpoint and the ring say.
pub(super) struct ReadJournal<F> {
    pub(super) head: FoundHead,
    /// The checkpoint's identity and next slot.
    pub(super) checkpoint: (CheckpointId, u32),
    pub(super) restore: Option<Restore>,
    pub(super) start: ReplayStart,
    pub(super) replay: Replay,
    pub(super) scanned: ScannedRing<F>,
    /// The lost end of a single node's journal.
    pub(super) lost: Option<Corrupt>,
    /// The ring has damaged commits, and the disk had no space to replace it.
    pub(super) is_damaged: bool,
}

/// Replays the journal up to its first invalid commit; changes nothing.
async fn read_journal<D: Disk>(
    disk: &D,
    options: &Options,
) -> Result<ReadJournal<D::File>, OpenError> {
    let directory = options.journal_directory();
    let Stored {
        mut head,
        checkpoint,
        identity,
        restore,
    } = Stored::read(disk, options).await?;
    let start = checkpoint.as_ref().map(replay_start).unwrap_or_default();
    let has_checkpoint = checkpoint.is_some();
    let mut replay = Replay::new(checkpoint);
    let mut apply = |commit: &FoundCommit<'_>| replay.handle_commit(commit);
    let scanned = scan_ring(disk, &directory, start, &mut apply).await?;
    if !has_checkpoint {
        check_complete(&scanned, &directory)?;
    }
    let (checkpoint, mut lost) = (identity, None);
    if let FoundHead::Valid(head) = &head {
        lost = evidence::lost_commits(head, (&start, &scanned), options);
        let older = || evidence::lost_checkpoint(head, checkpoint.0, options);
        if options.is_cluster_member
            && let Some(damage) = lost.take().or_else(older)
        {
            return Err(OpenError::Damaged(damage));
        }
        if lost.is_none() {
            evidence::raise_marks(head, &start, &mut replay);
        }
    }
    // A copy of another run proves nothing: an older release changes the contacts without it.
    if matches!(head, FoundHead::Missing)
        && options.keeps_head_copy
        && let Some(copy) = Head::read_copy(disk, options.shard).await
        && copy.incarnation == scanned.chain_incarnation
        && evidence::lost_commits(&copy, (&start, &scanned), options).is_none()
        && evidence::lost_checkpoint(&copy, checkpoint.0, options).is_none()
    {
        evidence::raise_marks(&copy, &start, &mut replay);
        head = FoundHead::MissingWithCopy;
    }
    Ok(ReadJournal {
        head,
        checkpoint,
        restore,
        start,
        replay,
        scanned,
        lost,
        is_damaged: false,
    })
}

impl From<ScanError> for OpenError {
    fn from(error: ScanError) -> Self {
        match error {
            ScanError::Disk(error) => Self::Disk(error),
            ScanError::Damaged(damage) => Self::Damaged(damage),
            ScanError::Newer { file, found } => Self::NewerFormat { file, found },
        }
    }
}

/// Logs what is doubtful about the shard as a whole. Returns it for a cluster member.
fn suspicion(options: &Options, head: &FoundHead, tail: Option<Loss>) -> Option<(Suspicion, Loss)> {
    let mut found = None;
    let fault = match head {
        FoundHead::Corrupt => Some("corrupt"),
        FoundHead::Missing if planted!(MissingHeadIgnored) => None,
        FoundHead::Missing => (options.keeps_head && options.expects_head).then_some("missing"),
        FoundHead::MissingWithCopy => Some("missing"),
        FoundHead::Valid(_) => None,
    };
    if let Some(fault) = fault {
        let file = head_path(options.shard);
        tracing::warn!(file, "the journal head is {fault}; it is written again");
        // A power cut can tear the head, but does not remove it.
        let loss = match matches!(head, FoundHead::Corrupt | FoundHead::MissingWithCopy) {
            true => Loss::LastWrites,
            false => Loss::Unknown,
        };
        found = Some((Suspicion::JournalHead, loss));
    }
    if let Some(tail) = tail {
        tracing::warn!(
            directory = options.journal_directory(),
            "discarded the last journal commit, which is incomplete or corrupt; after a power cut \
             that is expected, and it had not been acknowledged"
        );
        let loss = found.map_or(tail, |(_, loss)| tail.max(loss));
        found = Some((Suspicion::JournalTail, loss));
    }
    if options.suspicion.is_some() {
        found = Some((Suspicion::Directory, Loss::Unknown));
    }
    found.filter(|_| options.is_cluster_member)
}

fn check_checkpoint(
    found: Option<Checkpoint>,
    options: &Options,
) -> Result<Option<Checkpoint>, OpenError> {
    let directory = options.journal_directory();
    match found {
        Some(checkpoint) if checkpoint.shard != options.shard => Err(OpenError::ForeignShard {
            file: checkpoint_path(&directory),
            expected: options.shard,
            got: checkpoint.shard,
        }),
        Some(checkpoint) => match checkpoint.logs.iter().find(|log| !log.is_sound()) {
            None => Ok(Some(checkpoint)),
            Some(log) => Err(OpenError::Damaged(Corrupt {
                file: checkpoint_path(&directory),
                position: 0,
                expected: format!("consistent offsets and terms for {}", log.name),
                got: "inconsistent ones".to_owned(),
            })),
        },
        None => Ok(None),
    }
}

pub(super) fn replay_start(checkpoint: &Checkpoint) -> ReplayStart {
    ReplayStart {
        number: checkpoint.replay_from,
        previous_crc: checkpoint.previous_crc,
        file_index: checkpoint.file_index,
        position: checkpoint.position,
        acknowledged: checkpoint.acknowledged,
        incarnation: checkpoint.incarnation,
    }
}

/// Without a checkpoint the ring must begin with the first commit there ever was, or be empty.
fn check_complete<F>(scanned: &ScannedRing<F>, directory: &str) -> Result<(), OpenError> {
    let first = scanned.files.iter().map(|file| file.first_commit.0).max();
    match first {
        Some(last) if last > 0 && scanned.next_number == 1 => Err(OpenError::CheckpointMissing {
            file: checkpoint_path(directory),
            first_commit: last,
        }),
        _ => Ok(()),
    }
}

pub(super) fn journal_shapes<D: Disk>(disk: &D, options: &Options) -> (JournalShape, RingShape) {
    let shape = JournalShape {
        is_flash: options.is_flash,
        is_cluster_member: options.is_cluster_member,
        shard: options.shard,
        directory: options.journal_directory(),
        block_bytes: disk.alignment_bytes(),
        commit_bytes: options.commit_bytes,
        commit_interval: options.commit_interval,
        ring_file_bytes: options.ring_file_bytes,
        store_nothing: options.store_nothing,
    };
    let ring_shape = RingShape {
        files_maximum: options.ring_files,
        file_bytes: options.ring_file_bytes,
        commit_bytes: commit_capacity(&shape) as u64,
    };
    (shape, ring_shape)
}

async fn open_journal<D: Disk, C: Clock>(
    disk: &D,
    clock: C,
    options: &Options,
    free_below: u64,
    scanned: ScannedRing<D::File>,
) -> Result<Journal<D, C>, OpenError> {
    let (shape, ring_shape) = journal_shapes(disk, options);
    let mut files = scanned.files;
    let mut end = scanned.end;
    let mut refused = Vec::new();
    if !options.store_nothing {
        for (place, file) in files.iter_mut().enumerate() {
            // A crash interrupted its creation or its first commit, or it is too short.
            let is_short = file.bytes < ring_shape.commit_bytes;
            let is_free = place != end.0 && file.last_commit < free_below;
            if file.first_commit.0 == 0 || is_short && is_free {
                let has_zeros = scanned.unused_files.contains(&file.index)
                    && file.bytes == shape.ring_file_bytes;
                // Also with its zeros: a copy of the directory may have left holes in their place.
                match renew_ring_file(disk, &shape, file).await {
                    Ok(()) if has_zeros => file.zeroed_end = file.bytes,
                    Ok(()) => {}
                    Err(DiskError::Full { .. }) if !is_short => {}
                    // The ring does without it until there is room: what is stored can be read.
                    Err(DiskError::Full { .. }) if place != end.0 => {
                        refused.push(file.index);
                        let path = ring_path(&shape.directory, file.index);
                        remove_if_there(disk, &path).await?;
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        }
        let current = files.get(end.0).map(|file| file.index);
        files.retain(|file| !refused.contains(&file.index));
        let place = files.iter().position(|file| Some(file.index) == current);
        end.0 = place.unwrap_or(0);
        if files.is_empty() {
            if free_below > 1 {
                let path = |index| ring_path(&shape.directory, index);
                match disk.rename(&path(SPARE_RING_INDEX), &path(0)).await {
                    Ok(()) | Err(DiskError::NotFound { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            files.push(create_ring_file(disk, &shape, 0).await?);
            end = (0, 0);
        }
        if let Some(file) = files.get_mut(end.0).filter(|file| file.zeroed_end == 0) {
            file.zeroed_end = zero_piece(disk, &file.file, 0, file.bytes).await?;
            end.1 = 0;
        }
    }
    if !end.1.is_multiple_of(u64::from(shape.block_bytes))
        && let Some(file) = files.get(end.0)
    {
        // The disk has larger blocks than the one before: the rest of the file is not used.
        end.1 = file.bytes;
    }
    let ring = Ring::new(files, end, free_below, ring_shape);
    let start = JournalStart {
        next_number: scanned.next_number,
        previous_crc: scanned.previous_crc,
        incarnation: scanned.incarnation.saturating_add(1),
    };
    Ok(Journal::new(disk.clone(), clock, shape, start, ring))
}
