//! The keeper of the ring: files and zeros are there before a commit needs them.
//!
//! What it is        [`Journal::run_ring_keeper`], and how a file of the ring is made.
//! What it is not    the arithmetic of the ring (`ring.rs`).

use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{Clock, Disk, DiskError, OpenMode, Resize};
use storage_segments::limits;

use super::release::CommitSink;
use super::ring::{Ring, RingFile};
use super::{Journal, JournalShape, unused};

impl<D: Disk, C: Clock> Journal<D, C> {
    /// Notes whether the disk has room for another file of the ring.
    pub fn set_growth_refused(&self, refused: bool) {
        self.state.borrow_mut().ring.set_growth_refused(refused);
    }

    /// Fills and creates the ring's files ahead of the commits, until the journal stops.
    pub async fn run_ring_keeper(&self, sink: &impl CommitSink) {
        loop {
            let seen = self.ring_changed.seen();
            if self.poisoned().is_some() || (self.is_stopping() && self.depth() == 0) {
                return;
            }
            match self.keep_ring().await {
                Ok(true) => sink.handle_ring_changed(),
                Ok(false) => self.ring_changed.after(seen).await,
                Err(error @ DiskError::Full { .. }) => {
                    if self.take_growth_telling() {
                        tracing::warn!(%error, "failed to grow the journal");
                    }
                    self.set_growth_refused(true);
                    self.ring_changed.after(seen).await;
                }
                Err(error) => {
                    self.poison(error, sink);
                    return;
                }
            }
        }
    }

    /// Whether it is told that the ring cannot grow; a full disk is tried twice a second.
    fn take_growth_telling(&self) -> bool {
        let now = self.clock.now();
        let is_repeated = |at| now.saturating_sub(at) < limits::SHORTAGE_TOLD_INTERVAL;
        let is_due = !self.growth_told_at.get().is_some_and(is_repeated);
        if is_due {
            self.growth_told_at.set(Some(now));
        }
        is_due
    }

    async fn keep_ring(&self) -> Result<bool, DiskError> {
        if self.shape.store_nothing {
            return Ok(false);
        }
        if let Some((file, from, end, index)) = self.with_ring(Ring::wants_zeros) {
            let to = match self.open_for_paced_zeros(index).await {
                Some(unsynced) => self.zero_paced(&unsynced, from, end).await?,
                None => zero_piece(&self.disk, &file, from, end).await?,
            };
            self.state.borrow_mut().ring.set_zeroed(index, to);
            self.ring_changed.notify();
            if to == end && unused::takes_header(end) {
                self.write_header_if_unused(&file, index, end).await?;
            }
            return Ok(true);
        }
        if let Some(index) = self.with_ring(Ring::wants_file) {
            let file = create_ring_file(&self.disk, &self.shape, index).await?;
            self.state.borrow_mut().ring.add_file(file);
            self.ring_changed.notify();
            return Ok(true);
        }
        Ok(false)
    }

    /// Tells later starts that a file, whose zeros are durable, holds nothing else.
    async fn write_header_if_unused(
        &self,
        file: &D::File,
        index: u32,
        file_bytes: u64,
    ) -> Result<(), DiskError> {
        let _turn = self.pacer.turn().await;
        // The header could otherwise land on top of the file's first commit.
        if !self.state.borrow_mut().ring.withhold_if_unused(index) {
            return Ok(());
        }
        let block = unused::header_block(file_bytes, self.shape.block_bytes);
        let (written, _block) = self.disk.write(file, 0, block).await;
        self.state.borrow_mut().ring.set_zeroed(index, file_bytes);
        self.ring_changed.notify();
        written
    }

    /// A handle without a flush per write, since each flush of new zeros costs a transaction of the
    /// file system. `None` if nothing is paced, or if there is no descriptor for it.
    async fn open_for_paced_zeros(&self, index: u32) -> Option<D::File> {
        self.pacer.piece_bytes()?;
        let mode = OpenMode {
            durable: false,
            ..RING_MODE
        };
        let path = ring_path(&self.shape.directory, index);
        self.disk.open(&path, mode).await.ok()
    }

    /// As [`zero_piece`], in several writes between the commits and one sync.
    async fn zero_paced(&self, file: &D::File, from: u64, end: u64) -> Result<u64, DiskError> {
        let end = end.min(from + u64::from(limits::ZERO_CHUNK_BYTES));
        let mut position = from;
        while position < end {
            let _turn = self.pacer.turn().await;
            let bytes = self.pacer.limit_bytes(limits::ZERO_CHUNK_BYTES as usize);
            let piece_end = end.min(position + bytes as u64);
            position = zero_piece(&self.disk, file, position, piece_end).await?;
        }
        let _turn = self.pacer.turn().await;
        self.disk.sync(file).await?;
        Ok(end)
    }
}

/// Path of a file of the ring.
pub fn ring_path(directory: &str, index: u32) -> String {
    format!("{directory}/ring-{index:04}.journal")
}

/// How the ring's files are opened.
pub const RING_MODE: OpenMode = OpenMode {
    create: false,
    write: true,
    durable: true,
    direct: true,
};

/// Creates a file of the ring and reserves its space; the zeros follow in pieces.
pub async fn create_ring_file<D: Disk>(
    disk: &D,
    shape: &JournalShape,
    index: u32,
) -> Result<RingFile<D::File>, DiskError> {
    let mode = OpenMode {
        create: true,
        ..RING_MODE
    };
    let path = ring_path(&shape.directory, index);
    let file = disk.open(&path, mode).await?;
    let reserved = disk
        .resize(&file, Resize::Reserve(shape.ring_file_bytes))
        .await;
    if let Err(error) = reserved {
        // On a full disk what it took would only be missing elsewhere.
        let _stays: Result<(), DiskError> = disk.remove(&path).await;
        return Err(error);
    }
    disk.sync(&file).await?;
    Ok(RingFile {
        index,
        file,
        bytes: shape.ring_file_bytes,
        zeroed_end: 0,
        first_commit: (0, 0),
        first_position: 0,
        last_commit: 0,
    })
}

/// Reserves the space of an existing file that holds no needed commit; the zeros follow in pieces.
/// After a failure the file keeps its length.
pub async fn renew_ring_file<D: Disk>(
    disk: &D,
    shape: &JournalShape,
    file: &mut RingFile<D::File>,
) -> Result<(), DiskError> {
    (file.zeroed_end, file.last_commit) = (0, 0);
    (file.first_commit, file.first_position) = ((0, 0), 0);
    let length = Resize::Reserve(shape.ring_file_bytes);
    disk.resize(&file.file, length).await?;
    file.bytes = shape.ring_file_bytes;
    disk.sync(&file.file).await
}

/// Writes zeros from `from`, at most one piece; returns the new end.
pub async fn zero_piece<D: Disk>(
    disk: &D,
    file: &D::File,
    from: u64,
    end: u64,
) -> Result<u64, DiskError> {
    let length = (end - from).min(u64::from(limits::ZERO_CHUNK_BYTES));
    let length = usize::try_from(length).unwrap_or(limits::ZERO_CHUNK_BYTES as usize);
    let mut buffer = AlignedBuffer::with_capacity(length);
    buffer.set_len(length);
    let (result, _buffer) = disk.write(file, from, buffer).await;
    result.map(|()| from + length as u64)
}
