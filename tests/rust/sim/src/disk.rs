//! A disk in memory that keeps after a crash only what the contract of `Disk` promises.
//!
//! Fault model
//! * An operation takes virtual time. Its effect is in doubt from its start to its completion.
//! * A write to a file opened `durable` is safe when it completes; any other write is safe when a
//!   `sync`
//!   that started after its completion completes. Creation, rename and remove are safe at
//!   completion.
//! * A crash may strike at the start of any operation ([`SimDisk::crash_at`]). What was in doubt
//!   then follows [`Loss`]: dropped, kept as a prefix in time, kept as a random subset, or torn
//!   inside a write at any 512-byte boundary (or any byte, one time in four).
//! * The process alone may end ([`SimDisk::after_exit`]): what had completed is still seen, and as
//!   little safe as before; what was under way happens or does not.
//! * Failures on request: the n-th write, sync or change of a name fails and what it carried is
//!   lost; a byte budget that answers [`DiskError::Full`]; bytes flipped at rest.
//!
//! What it is not    it does not model reads that fail by themselves nor misdirected writes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{
    Clock, DirectoryEntry, Disk, DiskError, OpenMode, Operation, Resize, Returned, Shortage,
};

use self::medium::{Inode, NameChange, What, World, change_name, settle, settle_names};
use self::model::Request;
use super::executor::Executor;
use super::random::Random;

mod medium;
mod model;

pub use model::DiskModel;

/// What becomes of writes that were not safe when the power went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// None of them happened.
    DropAll,
    /// The older ones happened, the younger ones did not.
    Prefix,
    /// Any of them happened, independently.
    RandomSubset,
    /// As `RandomSubset`, and each that happened may have happened in part.
    Torn,
}

/// All of [`Loss`].
pub const LOSSES: [Loss; 4] = [Loss::DropAll, Loss::Prefix, Loss::RandomSubset, Loss::Torn];

/// The disk; clones share it.
#[derive(Clone)]
pub struct SimDisk {
    world: Rc<RefCell<World>>,
    executor: Executor,
    alignment_bytes: u32,
}

/// An open file of a [`SimDisk`].
#[derive(Clone)]
pub struct SimFile {
    inode: u64,
    path: Rc<str>,
    mode: OpenMode,
}

/// What failures to inject; counts are of operations from now on, 1 = the next.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// The write that fails with an I/O error.
    pub fail_write: Option<u64>,
    /// The sync that fails with an I/O error; what it should have made safe is lost.
    pub fail_sync: Option<u64>,
    /// The creation, renaming or removal that fails with an I/O error and does nothing.
    pub fail_name: Option<u64>,
    /// Bytes that all files together may hold.
    pub capacity_bytes: Option<u64>,
}

/// Figures of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Operations started.
    pub operations: u64,
    /// Durable writes and syncs completed.
    pub flushes: u64,
    /// Bytes written.
    pub bytes_written: u64,
    /// Operations that were made to fail.
    pub failures: u64,
}

impl SimDisk {
    /// An empty disk.
    pub fn new(seed: u64, executor: &Executor, alignment_bytes: u32) -> Self {
        let world = World::new(seed);
        Self {
            world: Rc::new(RefCell::new(world)),
            executor: executor.clone(),
            alignment_bytes,
        }
    }

    /// The world stops at the start of operation `number` (1 = the first ever).
    pub fn crash_at(&self, number: u64) {
        self.world.borrow_mut().crash_at = Some(number);
    }

    /// Sets the failures to inject, counted from now.
    pub fn inject(&self, faults: Faults) {
        self.world.borrow_mut().faults = faults;
    }

    /// Leaves room for so many more bytes from now on; `None` for any number.
    pub fn leave_room(&self, bytes: Option<u64>) {
        let mut world = self.world.borrow_mut();
        let used_bytes = world.used_bytes();
        world.faults.capacity_bytes = bytes.map(|bytes| used_bytes + bytes);
    }

    /// Takes all free blocks and inodes, also those that are freed later, or gives them back.
    pub fn set_exhausted(&self, is_exhausted: bool) {
        self.world.borrow_mut().is_exhausted = is_exhausted;
    }

    /// From now on each operation takes up to a second.
    pub fn set_slow(&self, is_slow: bool) {
        self.world.borrow_mut().is_slow = is_slow;
    }

    /// From now on operations take the time of this kind of disk.
    pub fn set_model(&self, model: DiskModel) {
        self.world.borrow_mut().model = Some(model);
    }

    /// A disk with a model begins no further operation for so long.
    pub fn stall(&self, time: Duration) {
        let mut world = self.world.borrow_mut();
        world.queue.busy_until = world.queue.busy_until.max(self.executor.now()) + time;
    }

    /// Figures so far.
    pub fn counts(&self) -> Counts {
        self.world.borrow().counts
    }

    /// The disk as the next start of the process finds it when the power was gone, under another
    /// executor.
    pub fn after_crash(&self, loss: Loss, executor: &Executor) -> Self {
        self.next_start(executor, loss == Loss::DropAll, |inode, random| {
            Inode::of(settle(inode, loss, random))
        })
    }

    /// The disk as the next start finds it when the process alone was gone, under another executor.
    pub fn after_exit(&self, executor: &Executor) -> Self {
        self.next_start(executor, false, Inode::after_exit)
    }

    /// A copy of what is safe at this moment, under another executor. This disk does not change.
    pub fn flushed_copy(&self, executor: &Executor) -> Self {
        let copy = Self::new(0, executor, self.alignment_bytes);
        let (world, mut state) = (self.world.borrow(), copy.world.borrow_mut());
        state.names = world.names.clone();
        state.inode_next = world.inode_next;
        state.unreadable = world.unreadable.clone();
        state.bad_blocks = world.bad_blocks.clone();
        for number in world.names.values() {
            if let Some(inode) = world.inodes.get(number) {
                state.inodes.insert(*number, Inode::of(inode.safe.clone()));
            }
        }
        drop(state);
        copy
    }

    fn next_start(
        &self,
        executor: &Executor,
        drops_names: bool,
        left: impl Fn(&Inode, &mut Random) -> Inode,
    ) -> Self {
        let mut world = self.world.borrow_mut();
        let mut random = world.random.clone();
        let seed = random.draw();
        let next = Self::new(seed, executor, self.alignment_bytes);
        settle_names(&mut world, drops_names, &mut random);
        let mut state = next.world.borrow_mut();
        state.names = world.names.clone();
        state.inode_next = world.inode_next;
        state.unreadable = world.unreadable.clone();
        state.bad_blocks = world.bad_blocks.clone();
        state.change_next = world.change_next;
        for (&number, inode) in &world.inodes {
            state.inodes.insert(number, left(inode, &mut random));
        }
        state.forget_removed();
        drop(state);
        next
    }

    /// The bytes of a file as a reader sees them.
    pub fn contents(&self, path: &str) -> Option<Vec<u8>> {
        let world = self.world.borrow();
        let inode = world.names.get(path)?;
        world.inodes.get(inode).map(|inode| inode.seen.clone())
    }

    /// Changes one byte at rest (bit rot).
    pub fn flip_byte(&self, path: &str, position: usize) {
        let mut world = self.world.borrow_mut();
        let Some(&number) = world.names.get(path) else {
            return;
        };
        let Some(inode) = world.inodes.get_mut(&number) else {
            return;
        };
        for bytes in [&mut inode.safe, &mut inode.seen] {
            if let Some(byte) = bytes.get_mut(position) {
                *byte ^= 0x40;
            }
        }
    }

    /// Makes all reads of a file fail, also after a restart, or ends that. Another file of the same
    /// name is not affected.
    pub fn set_unreadable(&self, path: &str, is_unreadable: bool) {
        let mut world = self.world.borrow_mut();
        if let Some(&number) = world.names.get(path) {
            world.unreadable.retain(|other| *other != number);
            world.unreadable.extend(is_unreadable.then_some(number));
        }
    }

    /// Makes the reads fail that touch the block at `position`, until it is written again.
    pub fn set_block_unreadable(&self, path: &str, position: usize) {
        let mut world = self.world.borrow_mut();
        if let Some(&number) = world.names.get(path) {
            world.bad_blocks.insert((number, position >> 12));
        }
    }

    /// Makes the reads fail for whose path `is_failed` says so, until the process ends.
    pub fn fail_reads(&self, is_failed: impl Fn(&str) -> bool + 'static) {
        self.world.borrow_mut().read_faults.push(Rc::new(is_failed));
    }

    /// Puts a file there, as if another program had written it.
    pub fn plant(&self, path: &str, bytes: &[u8]) {
        let mut world = self.world.borrow_mut();
        let number = world.new_inode();
        world.inodes.insert(number, Inode::of(bytes.to_vec()));
        world.names.insert(path.to_owned(), number);
    }

    /// Takes a file away, as a file system check may.
    pub fn unlink(&self, path: &str) {
        self.world.borrow_mut().names.remove(path);
    }

    /// All paths, in order.
    pub fn paths(&self) -> Vec<String> {
        self.world.borrow().names.keys().cloned().collect()
    }

    /// Starts an operation: counts it, and stops the world when its time has come.
    fn start(&self) {
        let mut world = self.world.borrow_mut();
        world.counts.operations += 1;
        if world
            .crash_at
            .is_some_and(|number| world.counts.operations >= number)
        {
            self.executor.stop();
        }
    }

    /// The time an operation takes that moves `bytes`.
    async fn take_time(&self, bytes: usize, flushes: bool) {
        let request = Request {
            bytes,
            flushes,
            writes_at: None,
        };
        self.serve(request).await;
    }

    async fn serve(&self, request: Request) {
        let model = self.world.borrow().model;
        if let Some(model) = model {
            let now = self.executor.now();
            let end = {
                let mut world = self.world.borrow_mut();
                let draw = world.random.draw();
                world.queue.serve(&model, now, request, draw)
            };
            return self.executor.sleep(end - now).await;
        }
        let micros = {
            let mut world = self.world.borrow_mut();
            let micros = 20 + world.random.draw() % 400;
            if world.is_slow {
                micros * 2_500
            } else {
                micros
            }
        };
        self.executor.sleep(Duration::from_micros(micros)).await;
    }
}

fn not_found(operation: Operation, path: &str) -> DiskError {
    DiskError::NotFound {
        operation,
        path: path.to_owned(),
    }
}

fn full(operation: Operation, path: &str) -> DiskError {
    DiskError::Full {
        shortage: Shortage::Device,
        operation,
        path: path.to_owned(),
    }
}

fn failed(operation: Operation, path: &str) -> DiskError {
    DiskError::Io {
        operation,
        path: path.to_owned(),
        code: None,
        reason: "injected failure".to_owned(),
    }
}

/// Counts an armed failure down; true when it strikes.
fn strikes(armed: &mut Option<u64>) -> bool {
    match armed {
        Some(1) => {
            *armed = None;
            true
        }
        Some(count) => {
            *count -= 1;
            false
        }
        None => false,
    }
}

/// The keys of the blocks that hold the bytes `from..to`.
fn blocks(file: &SimFile, from: usize, to: usize) -> std::ops::Range<(u64, usize)> {
    (file.inode, from >> 12)..(file.inode, to.div_ceil(4096))
}

fn memory_length(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

impl SimDisk {
    /// Applies a change of names in two steps, so that a crash between them leaves it in doubt.
    async fn rename_durably(&self, change: NameChange) -> Result<(), DiskError> {
        self.start();
        if strikes(&mut self.world.borrow_mut().faults.fail_name) {
            self.world.borrow_mut().counts.failures += 1;
            return Err(failed(
                Operation::Other("change names"),
                &format!("{change:?}"),
            ));
        }
        let number = self.world.borrow_mut().begin_name_change(change.clone());
        self.take_time(0, false).await;
        let mut world = self.world.borrow_mut();
        world.names_in_doubt.remove(&number);
        change_name(&mut world.names, &change);
        Ok(())
    }
}

impl Disk for SimDisk {
    type File = SimFile;

    fn alignment_bytes(&self) -> u32 {
        self.alignment_bytes
    }

    async fn open(&self, path: &str, mode: OpenMode) -> Result<SimFile, DiskError> {
        let known = self.world.borrow().names.get(path).copied();
        let inode = match known {
            Some(inode) => inode,
            None if !mode.create => return Err(not_found(Operation::Open, path)),
            None if self.world.borrow().is_exhausted => return Err(full(Operation::Open, path)),
            None => {
                let inode = {
                    let mut world = self.world.borrow_mut();
                    let inode = world.new_inode();
                    world.inodes.insert(inode, Inode::default());
                    inode
                };
                self.rename_durably(NameChange::Create {
                    path: path.to_owned(),
                    inode,
                })
                .await?;
                inode
            }
        };
        Ok(SimFile {
            inode,
            path: path.into(),
            mode,
        })
    }

    async fn read(
        &self,
        file: &SimFile,
        position: u64,
        mut buffer: AlignedBuffer,
        length_bytes: u32,
    ) -> Returned<u32> {
        let alignment = u64::from(self.alignment_bytes);
        let is_aligned =
            position.is_multiple_of(alignment) && u64::from(length_bytes).is_multiple_of(alignment);
        assert!(
            !file.mode.direct || is_aligned,
            "direct read of {} is aligned",
            file.path
        );
        self.start();
        self.take_time(length_bytes as usize, false).await;
        let faults = self.world.borrow().read_faults.clone();
        let is_failed = faults.iter().any(|is_failed| is_failed(&file.path));
        let mut world = self.world.borrow_mut();
        buffer.clear();
        if is_failed || world.unreadable.contains(&file.inode) {
            world.counts.failures += 1;
            return (Err(failed(Operation::Read, &file.path)), buffer);
        }
        let Some(inode) = world.inodes.get(&file.inode) else {
            return (Err(not_found(Operation::Read, &file.path)), buffer);
        };
        let from = memory_length(position).min(inode.seen.len());
        let to = (from + memory_length(u64::from(length_bytes))).min(inode.seen.len());
        if from < to
            && world
                .bad_blocks
                .range(blocks(file, from, to))
                .next()
                .is_some()
        {
            return (Err(failed(Operation::Read, &file.path)), buffer);
        }
        buffer.extend_from_slice(inode.seen.get(from..to).unwrap_or_default());
        let count = u32::try_from(to - from).unwrap_or(u32::MAX);
        (Ok(count), buffer)
    }

    async fn write(&self, file: &SimFile, position: u64, buffer: AlignedBuffer) -> Returned<()> {
        let alignment = u64::from(self.alignment_bytes);
        let is_aligned =
            position.is_multiple_of(alignment) && (buffer.len() as u64).is_multiple_of(alignment);
        assert!(file.mode.write, "{} is open for writing", file.path);
        assert!(
            !file.mode.direct || is_aligned,
            "direct write of {} is aligned",
            file.path
        );
        self.start();
        let position = memory_length(position);
        let (number, fails, is_full) = {
            let mut world = self.world.borrow_mut();
            let is_full = world.is_over_capacity(file.inode, position + buffer.len());
            let what = What::Write {
                position,
                bytes: buffer.as_slice().to_vec(),
            };
            let fails = strikes(&mut world.faults.fail_write);
            world.counts.failures += u64::from(fails);
            let number = if is_full {
                0
            } else {
                world.begin_change(file.inode, what)
            };
            (number, fails, is_full)
        };
        let request = Request {
            bytes: buffer.len(),
            flushes: file.mode.durable,
            writes_at: Some((file.inode, position)),
        };
        self.serve(request).await;
        if is_full {
            return (Err(full(Operation::Write, &file.path)), buffer);
        }
        if fails {
            return (Err(failed(Operation::Write, &file.path)), buffer);
        }
        let mut world = self.world.borrow_mut();
        let written = blocks(file, position, position + buffer.len());
        world.bad_blocks.retain(|block| !written.contains(block));
        world.counts.bytes_written += buffer.len() as u64;
        world.counts.flushes += u64::from(file.mode.durable);
        if let Some(inode) = world.inodes.get_mut(&file.inode) {
            if file.mode.durable {
                inode.complete_durably(number);
            } else {
                inode.complete(number);
            }
        }
        (Ok(()), buffer)
    }

    async fn sync(&self, file: &SimFile) -> Result<(), DiskError> {
        self.start();
        let covered: Vec<u64> = {
            let world = self.world.borrow();
            let changes = world
                .inodes
                .get(&file.inode)
                .map(|inode| inode.in_doubt.iter());
            let completed = changes
                .into_iter()
                .flatten()
                .filter(|change| change.completed);
            completed.map(|change| change.number).collect()
        };
        let fails = strikes(&mut self.world.borrow_mut().faults.fail_sync);
        self.take_time(0, true).await;
        let mut world = self.world.borrow_mut();
        let Some(inode) = world.inodes.get_mut(&file.inode) else {
            return Ok(());
        };
        if fails {
            // The kernel forgets the dirty pages of a failed flush: readers see the old bytes
            // again.
            inode.forget(|change| covered.contains(&change.number));
            world.counts.failures += 1;
            return Err(failed(Operation::Other("sync"), &file.path));
        }
        inode.make_safe(|change| covered.contains(&change.number));
        world.counts.flushes += 1;
        Ok(())
    }

    async fn resize(&self, file: &SimFile, how: Resize) -> Result<(), DiskError> {
        self.start();
        let (what, length) = match how {
            Resize::SetLength(length) => (What::Length(memory_length(length)), length),
            Resize::Reserve(length) => (What::AtLeast(memory_length(length)), length),
        };
        let grows = matches!(how, Resize::Reserve(_)) || self.world.borrow().is_exhausted;
        if grows
            && self
                .world
                .borrow()
                .is_over_capacity(file.inode, memory_length(length))
        {
            return Err(full(Operation::Other("reserve"), &file.path));
        }
        let number = self.world.borrow_mut().begin_change(file.inode, what);
        self.take_time(0, false).await;
        let mut world = self.world.borrow_mut();
        if let Some(inode) = world.inodes.get_mut(&file.inode) {
            inode.complete(number);
        }
        Ok(())
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        let prefix = format!("{from}/");
        let exists = self
            .world
            .borrow()
            .names
            .keys()
            .any(|name| name == from || name.starts_with(&prefix));
        if !exists {
            return Err(not_found(Operation::Other("rename"), from));
        }
        self.rename_durably(NameChange::Rename {
            from: from.to_owned(),
            to: to.to_owned(),
        })
        .await
    }

    async fn remove(&self, path: &str) -> Result<(), DiskError> {
        let prefix = format!("{path}/");
        let (is_file, is_directory) = {
            let world = self.world.borrow();
            let is_directory = world.names.keys().any(|name| name.starts_with(&prefix));
            (world.names.contains_key(path), is_directory)
        };
        if is_directory {
            return Err(failed(Operation::Other("remove"), path));
        }
        if !is_file {
            // Directories exist by their files only: an empty one is already gone.
            return Ok(());
        }
        self.rename_durably(NameChange::Remove {
            path: path.to_owned(),
        })
        .await
    }

    async fn list(&self, directory: &str) -> Result<Vec<DirectoryEntry>, DiskError> {
        self.start();
        self.take_time(0, false).await;
        let world = self.world.borrow();
        let prefix = if directory.is_empty() {
            String::new()
        } else {
            format!("{directory}/")
        };
        let mut entries: BTreeMap<String, DirectoryEntry> = BTreeMap::new();
        for (path, inode) in &world.names {
            let Some(rest) = path.strip_prefix(&prefix) else {
                continue;
            };
            let (name, is_directory) = match rest.split_once('/') {
                Some((name, _)) => (name, true),
                None => (rest, false),
            };
            let length = world
                .inodes
                .get(inode)
                .map_or(0, |inode| inode.seen.len() as u64);
            entries
                .entry(name.to_owned())
                .or_insert_with(|| DirectoryEntry {
                    name: name.to_owned(),
                    length_bytes: if is_directory { 0 } else { length },
                    is_directory,
                });
        }
        Ok(entries.into_values().collect())
    }
}

#[cfg(test)]
mod tests;
