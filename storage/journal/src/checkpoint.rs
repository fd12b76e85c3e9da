//! Checkpoint: the state of all logs of a shard at one commit of the journal.
//!
//! What it is        one file per shard, replaced by write to a temporary name, sync and rename.
//! What it is not    a list of records: it names positions in segments and commits.
//! Layout            docs/formats/checkpoint.md: 24 bytes of header, then postcard.
//! Invariants        1. everything below `replay_from` is in segments, durably, or in the
//!                   checkpoint itself.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{Disk, DiskError, OpenMode, Operation};
use storage_segments::error::Corrupt;
use storage_segments::limits;
use storage_segments::log_key::LogKey;
use storage_segments::segment::{ClosedSegment, remove_if_there};

use crate::journal::format::Reader;
use crate::options::Options;
use crate::second_copy::FilePair;
use crate::side_table::SideTable;

const MAGIC: [u8; 8] = *b"SLCHKPT1";
const HEADER_BYTES: usize = 24;
/// Piece in which a checkpoint is read.
const READ_BYTES: u32 = 128 * 1024;

/// State of one log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogCheckpoint {
    pub slot: u32,
    pub key: LogKey,
    pub name: String,
    /// Shard that was to create the log: it belongs to shard `home % shards`.
    pub home: u32,
    pub term: u32,
    pub vote: Option<i32>,
    pub side: SideTable,
    pub log_start_offset: i64,
    /// Everything below is in segments, durably (exclusive).
    pub segments_end_offset: i64,
    /// Segments were seen to hold everything below; less is damage.
    pub marked_end_offset: i64,
    /// Closed segments, oldest first.
    pub closed: Vec<ClosedCheckpoint>,
    /// Active segment: base offset, position that `segments_end_offset` stands for, and the largest
    /// timestamp before it (ms since 1970).
    pub active: Option<(i64, u32, Option<i64>)>,
    pub halted: Halted,
    /// `ProducerSnapshot` of every batch that was in the log, durable or not; empty for no
    /// producer.
    pub producers: Vec<u8>,
    /// Stored after the body, in version 2 only.
    #[serde(skip)]
    pub replica: Option<ReplicaState>,
}

/// What only a replicated log has. All zero on a single node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaState {
    /// Entries up to here are committed and persisted.
    pub commit_index: u64,
    /// Entries below are committed and may have holes.
    pub dense_mark: u64,
    /// Number of installs; names the log's directory.
    pub generation: u32,
    /// Journal commits up to here describe the log that the last install replaced.
    pub installed_commit: u64,
    /// Log end offset of the last install. Closed segments reach it, possibly with a hole.
    pub installed_end_offset: i64,
    /// The directories of the previous and the next generation may exist.
    pub has_other_directories: bool,
}

impl ReplicaState {
    /// The generations besides the current one whose directories may exist.
    pub fn other_generations(&self) -> impl Iterator<Item = u32> + use<> {
        let others = [
            self.generation.checked_sub(1),
            self.generation.checked_add(1),
        ];
        let may_exist = self.has_other_directories;
        others.into_iter().flatten().filter(move |_| may_exist)
    }
}

/// Whether the log had stopped, so that its segments are looked at again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Halted {
    No,
    Yes,
    /// While compaction replaced closed segments that begin below `end_offset`: only files tell
    /// which.
    InSwitch {
        end_offset: i64,
    },
}

impl LogCheckpoint {
    /// Whether its parts can belong to one log.
    pub fn is_sound(&self) -> bool {
        let segments = self.closed.iter();
        let follow = segments.is_sorted_by(|one, next| one.next_offset <= next.base_offset);
        let rise = |one: &ClosedCheckpoint| one.base_offset <= one.next_offset;
        self.side.is_sound()
            && (self.replica.is_some() || self.side.fits_version_1())
            && follow
            && self.closed.iter().all(rise)
            && self.log_start_offset >= 0
            && self.segments_end_offset >= 0
    }
}

/// A closed segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedCheckpoint {
    pub base_offset: i64,
    pub next_offset: i64,
    pub max_timestamp: Option<i64>,
    pub size_bytes: u32,
}

impl From<&ClosedSegment> for ClosedCheckpoint {
    fn from(segment: &ClosedSegment) -> Self {
        Self {
            base_offset: segment.base_offset,
            next_offset: segment.next_offset,
            max_timestamp: segment.max_timestamp,
            size_bytes: segment.size_bytes,
        }
    }
}

impl From<ClosedCheckpoint> for ClosedSegment {
    fn from(segment: ClosedCheckpoint) -> Self {
        Self {
            base_offset: segment.base_offset,
            next_offset: segment.next_offset,
            max_timestamp: segment.max_timestamp,
            size_bytes: segment.size_bytes,
            // The directory shows which are packed.
            packed_bytes: 0,
        }
    }
}

/// State of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub shard: u32,
    pub incarnation: u64,
    /// First commit that recovery replays.
    pub replay_from: u64,
    /// CRC of the commit before it.
    pub previous_crc: u32,
    /// File of the ring and position where that commit begins or will begin.
    pub file_index: u32,
    pub position: u64,
    /// Last commit acknowledged when this was written.
    pub acknowledged: u64,
    pub next_slot: u32,
    /// Time of the producers' clock, ms; it stands still while the broker is down.
    pub producer_time_ms: i64,
    /// Written by an orderly stop.
    pub clean: bool,
    pub logs: Vec<LogCheckpoint>,
    pub cursors: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Why a checkpoint cannot be used.
#[derive(Debug)]
pub enum CheckpointError {
    Disk(DiskError),
    Damaged(Corrupt),
    /// Its header names a later version.
    Newer {
        file: String,
        found: String,
    },
}

impl From<DiskError> for CheckpointError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

/// Path of the checkpoint in a shard's journal directory.
pub fn checkpoint_path(directory: &str) -> String {
    format!("{directory}/checkpoint")
}

/// The body of a framed file. Version 2 appends the replica state of each log in it.
pub trait Framed: Serialize + DeserializeOwned {
    /// The checkpoints that the body contains.
    fn checkpoints(&self) -> &[Checkpoint] {
        &[]
    }

    /// The same, to fill in the replica states.
    fn checkpoints_mut(&mut self) -> &mut [Checkpoint] {
        &mut []
    }
}

impl Framed for Checkpoint {
    fn checkpoints(&self) -> &[Checkpoint] {
        std::slice::from_ref(self)
    }

    fn checkpoints_mut(&mut self) -> &mut [Checkpoint] {
        std::slice::from_mut(self)
    }
}

impl Checkpoint {
    /// The checkpoint of the shard that has these options, and its copy.
    pub fn files<'a, D: Disk>(disk: &'a D, options: &Options) -> FilePair<'a, D> {
        FilePair::new(
            disk,
            &checkpoint_path(&options.journal_directory()),
            MAGIC,
            options,
        )
    }

    /// Reads the shard's checkpoint or else its copy; `None` when there is none.
    pub async fn read<D: Disk>(
        disk: &D,
        options: &Options,
    ) -> Result<Option<Self>, CheckpointError> {
        Ok(Self::files(disk, options).read(|_| true).await?.0)
    }
}

/// Encodes version 1 unless a log is replicated.
fn framed(magic: [u8; 8], value: &impl Framed) -> std::io::Result<AlignedBuffer> {
    let logs = value.checkpoints().iter().flat_map(|one| &one.logs);
    let replicas = logs.map(|log| log.replica);
    if replicas.clone().all(|replica| replica.is_none()) {
        return encode(magic, 1, value);
    }
    encode(magic, 2, &(value, replicas.collect::<Vec<_>>()))
}

/// Header and value in a buffer of just their size: ten thousand logs take megabytes.
pub(crate) fn encode(
    magic: [u8; 8],
    version: u32,
    value: &impl Serialize,
) -> std::io::Result<AlignedBuffer> {
    encode_into(None, magic, version, value)
}

/// As [`encode`], in the buffer `spare` if that is large enough.
pub(crate) fn encode_into(
    spare: Option<AlignedBuffer>,
    magic: [u8; 8],
    version: u32,
    value: &impl Serialize,
) -> std::io::Result<AlignedBuffer> {
    let body_bytes = postcard::serialized_size(value).map_err(std::io::Error::other)?;
    let spare = spare.filter(|spare| spare.capacity() >= HEADER_BYTES + body_bytes);
    let mut buffer =
        spare.unwrap_or_else(|| AlignedBuffer::with_capacity(HEADER_BYTES + body_bytes));
    buffer.set_len(HEADER_BYTES + body_bytes);
    let (header, body) = buffer.as_mut_slice().split_at_mut(HEADER_BYTES);
    let crc = crc32c::crc32c(postcard::to_slice(value, body).map_err(std::io::Error::other)?);
    let fields: [&[u8]; 4] = [
        &magic,
        &version.to_le_bytes(),
        &crc.to_le_bytes(),
        &(body_bytes as u64).to_le_bytes(),
    ];
    for (target, byte) in header.iter_mut().zip(fields.into_iter().flatten()) {
        *target = *byte;
    }
    Ok(buffer)
}

/// Replaces a small file: header, then `value` in postcard; durable when it returns. Returns its
/// bytes.
pub(crate) async fn write_framed<D: Disk>(
    disk: &D,
    path: &str,
    magic: [u8; 8],
    value: &impl Framed,
) -> Result<u64, DiskError> {
    let temporary = temporary_path(path);
    let buffer = write_new(disk, &temporary, encode_file(path, magic, value)?).await?;
    disk.rename(&temporary, path).await?;
    Ok(buffer.len() as u64)
}

/// The name under which [`write_framed`] writes a file. All releases use the same.
pub fn temporary_path(path: &str) -> String {
    format!("{path}.tmp")
}

/// The bytes of a framed file.
pub(crate) fn encode_file(
    path: &str,
    magic: [u8; 8],
    value: &impl Framed,
) -> Result<AlignedBuffer, DiskError> {
    framed(magic, value).map_err(|error| DiskError::Io {
        operation: Operation::Other("encode"),
        path: path.to_owned(),
        code: None,
        reason: error.to_string(),
    })
}

/// Writes and syncs a new file, in the place of any that has this name.
pub(crate) async fn write_new<D: Disk>(
    disk: &D,
    path: &str,
    buffer: AlignedBuffer,
) -> Result<AlignedBuffer, DiskError> {
    remove_if_there(disk, path).await?;
    let mode = OpenMode {
        create: true,
        write: true,
        durable: false,
        direct: false,
    };
    let file = disk.open(path, mode).await?;
    disk.reserve_own_pages(&file, buffer.len() as u64).await;
    let (written, buffer) = disk.write(&file, 0, buffer).await;
    written?;
    disk.sync(&file).await?;
    Ok(buffer)
}

/// Reads what [`write_framed`] wrote; `None` when there is no such file.
pub(crate) async fn read_framed<D: Disk, T: Framed>(
    disk: &D,
    path: &str,
    magic: [u8; 8],
) -> Result<Option<T>, CheckpointError> {
    let Some(bytes) = read_whole(disk, path).await? else {
        return Ok(None);
    };
    decode_file(path, &bytes, magic).map(Some)
}

/// Decodes the bytes of the framed file at `path`.
pub(crate) fn decode_file<T: Framed>(
    path: &str,
    bytes: &[u8],
    magic: [u8; 8],
) -> Result<T, CheckpointError> {
    let file = path.to_owned();
    if let Some(found) = newer_version(bytes, magic).filter(|_| !planted!(NewerFormatIsCorrupt)) {
        return Err(CheckpointError::Newer { file, found });
    }
    decode_framed(bytes, magic).map_err(|(position, expected)| {
        CheckpointError::Damaged(Corrupt {
            file,
            position,
            expected: expected.to_owned(),
            got: format!("{} invalid bytes", bytes.len()),
        })
    })
}

/// The version in a header, if it is a later one. No checksum covers it, so it may also be corrupt;
/// but only corruption lets a cluster member delete its logs.
fn newer_version(bytes: &[u8], magic: [u8; 8]) -> Option<String> {
    let mut reader = Reader::new(bytes);
    let (found, version) = (reader.array()?, reader.u32()?);
    (found == magic && version > 2).then(|| format!("format version {version}"))
}

/// Decodes a framed file that was overwritten in place, and may end with bytes of a longer version.
pub(crate) fn decode_padded<T: Framed>(bytes: &[u8], magic: [u8; 8]) -> Option<T> {
    let length = Reader::new(bytes.get(16..)?).u64()?;
    let end = usize::try_from(length).ok()?.checked_add(HEADER_BYTES)?;
    decode_framed(bytes.get(..end)?, magic).ok()
}

/// Reads a small file; `None` when there is none.
pub(crate) async fn read_whole<D: Disk>(
    disk: &D,
    path: &str,
) -> Result<Option<Vec<u8>>, DiskError> {
    let mode = OpenMode {
        create: false,
        write: false,
        durable: false,
        direct: false,
    };
    let file = match disk.open(path, mode).await {
        Ok(file) => file,
        Err(DiskError::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = Vec::new();
    let mut buffer = AlignedBuffer::with_capacity(READ_BYTES as usize);
    loop {
        let position = bytes.len() as u64;
        let (result, returned) = disk.read(&file, position, buffer, READ_BYTES).await;
        let count = result?;
        buffer = returned;
        bytes.extend_from_slice(buffer.as_slice());
        if count < READ_BYTES || bytes.len() as u64 > limits::CHECKPOINT_BYTES_MAXIMUM {
            return Ok(Some(bytes));
        }
    }
}

fn decode_framed<T: Framed>(bytes: &[u8], magic: [u8; 8]) -> Result<T, (u64, &'static str)> {
    let mut reader = Reader::new(bytes);
    let version = match (reader.array(), reader.u32()) {
        (Some(found), Some(version @ 1..=2)) if found == magic => version,
        _ => return Err((0, "a valid magic number and version 1 or 2")),
    };
    let crc = reader.u32().ok_or((12, "a CRC"))?;
    let length = reader.u64().ok_or((16, "a length"))?;
    let body = reader.rest();
    if body.len() as u64 != length {
        return Err((16, "the length given in the header"));
    }
    if crc32c::crc32c(body) != crc {
        return Err((12, "a matching CRC"));
    }
    decode_body(body, version).ok_or((HEADER_BYTES as u64, "a valid body"))
}

fn decode_body<T: Framed>(body: &[u8], version: u32) -> Option<T> {
    let (mut value, rest) = postcard::take_from_bytes::<T>(body).ok()?;
    if version == 2 {
        let replicas: Vec<Option<ReplicaState>> = postcard::from_bytes(rest).ok()?;
        let mut replicas = replicas.into_iter();
        for checkpoint in value.checkpoints_mut() {
            for log in &mut checkpoint.logs {
                log.replica = replicas.next()?;
            }
        }
    }
    Some(value)
}
