//! The operations of FUSE, passed through to the backing directory.
//!
//! Invariants        1. nothing is cached by the kernel beyond an open file: times to live are
//!                      zero, so that readers see what a failed flush took back.

use std::ffi::OsStr;
use std::fs::{self, File, FileTimes, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use fuser::{
    FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request,
    SecurityContext, SetAttr, TimeOrNow, WriteFlags,
};
use rustix::fs::{FallocateFlags, OFlags, fallocate, statvfs};
use rustix::io::Errno;

use crate::faults::{Faults, HeldWrite, Operation};
use crate::files::Files;
use crate::speed::Speed;

/// Nothing is cached.
const TTL: Duration = Duration::ZERO;

/// The file system, which serves one request at a time.
pub(crate) struct Passthrough(Mutex<State>);

struct State {
    files: Files,
    faults: Arc<Mutex<Faults>>,
}

impl Passthrough {
    /// A file system over these files, under these orders.
    pub(crate) fn new(files: Files, faults: Arc<Mutex<Faults>>) -> Self {
        Self(Mutex::new(State { files, faults }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn strikes(&self, operation: Operation, number: u64) -> bool {
        let path = self.files.relative(number).unwrap_or_default();
        self.faults().strikes(operation, &path.to_string_lossy())
    }

    fn has_bad_block(&self, handle: u64, start: u64, size: u32) -> bool {
        let (faults, end) = (self.faults(), start + u64::from(size));
        let mut blocks = faults.bad_blocks.iter();
        self.files
            .handle(handle)
            .is_ok_and(|open| blocks.any(|one| one.overlaps(&open.file, start..end)))
    }

    /// Blocks the only thread, and so every other request, until a slow disk would have finished
    /// an operation that began at `started`.
    fn delay(&self, started: Instant, duration: impl FnOnce(&mut Speed) -> Duration) {
        let duration = duration(&mut self.faults().speed);
        std::thread::sleep(duration.saturating_sub(started.elapsed()));
    }

    fn child(&self, parent: u64, name: &OsStr) -> io::Result<PathBuf> {
        Ok(self.files.relative(parent)?.join(name))
    }

    fn entry(&mut self, relative: &Path) -> io::Result<FileAttr> {
        let metadata = fs::symlink_metadata(self.files.backing_of(relative))?;
        Ok(attributes(self.files.number_of(relative), &metadata))
    }

    fn attributes_of(&self, number: u64) -> io::Result<FileAttr> {
        let by_path = self.files.backing(number).and_then(fs::symlink_metadata);
        let metadata = match (by_path, self.files.open_file(number)) {
            (Ok(metadata), _) => metadata,
            (Err(_), Some(file)) => file.metadata()?,
            (Err(error), None) => return Err(error),
        };
        Ok(attributes(number, &metadata))
    }

    fn open_backing(
        &mut self,
        relative: &Path,
        flags: OpenFlags,
        create: Option<u32>,
    ) -> io::Result<u64> {
        let flags = open_flags(flags);
        let writes = flags.intersects(OFlags::WRONLY | OFlags::RDWR);
        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(writes)
            .truncate(writes && flags.contains(OFlags::TRUNC));
        if let Some(mode) = create {
            options.write(true).create(true).mode(mode);
            options.create_new(flags.contains(OFlags::EXCL));
        }
        let file = options.open(self.files.backing_of(relative))?;
        let number = self.files.number_of(relative);
        Ok(self.files.add_handle(number, file))
    }

    fn write_through(&mut self, handle: u64, offset: u64, data: &[u8]) -> io::Result<u64> {
        let started = Instant::now();
        let open = self.files.handle(handle)?;
        let (number, file) = (open.number, open.file.try_clone()?);
        if self.strikes(Operation::Write, number) {
            return Err(Errno::IO.into());
        }
        let length = u64::try_from(data.len()).unwrap_or(u64::MAX);
        self.files.note_change(number, &file, offset, length)?;
        file.write_all_at(data, offset)?;
        self.faults()
            .bad_blocks
            .retain(|one| !one.is_within(&file, offset..offset + length));
        self.delay(started, |speed| speed.write(number, offset, length));
        Ok(number)
    }

    /// Keeps the write back if it was ordered; returns the reply if not.
    fn held_write(
        &self,
        handle: u64,
        offset: u64,
        data: &[u8],
        reply: ReplyWrite,
    ) -> Option<ReplyWrite> {
        let Ok(open) = self.files.handle(handle) else {
            return Some(reply);
        };
        let (number, file) = (open.number, open.file.try_clone());
        let Ok(file) = file else { return Some(reply) };
        if !self.strikes(Operation::Hold, number) {
            return Some(reply);
        }
        let data = data.to_vec();
        self.faults().hold(HeldWrite {
            file,
            offset,
            data,
            reply,
        });
        None
    }

    fn flush_number(&mut self, number: u64, handle: u64) -> io::Result<()> {
        if !self.strikes(Operation::Flush, number) {
            let started = Instant::now();
            self.files.note_flushed(number);
            self.delay(started, Speed::flush);
            return Ok(());
        }
        let file = self.files.handle(handle)?.file.try_clone()?;
        let dropped = self.files.drop_unflushed(number, &file)?;
        self.faults().figures.dropped_bytes += dropped;
        Err(Errno::IO.into())
    }

    fn set_length(&mut self, number: u64, handle: Option<u64>, length: u64) -> io::Result<()> {
        let file = match handle.map(|handle| self.files.handle(handle)) {
            Some(Ok(open)) => open.file.try_clone()?,
            Some(Err(_)) | None => OpenOptions::new()
                .read(true)
                .write(true)
                .open(self.files.backing(number)?)?,
        };
        let cut = file.metadata()?.len().saturating_sub(length);
        self.files.note_change(number, &file, length, cut)?;
        file.set_len(length)
    }

    fn list(&mut self, number: u64) -> io::Result<Vec<(u64, FileType, std::ffi::OsString)>> {
        let relative = self.files.relative(number)?;
        let mut entries = vec![
            (number, FileType::Directory, ".".into()),
            (number, FileType::Directory, "..".into()),
        ];
        let mut names: Vec<_> =
            fs::read_dir(self.files.backing(number)?)?.collect::<Result<_, _>>()?;
        names.sort_by_key(fs::DirEntry::file_name);
        for name in names {
            let child = self.files.number_of(&relative.join(name.file_name()));
            entries.push((child, file_type(&name.metadata()?), name.file_name()));
        }
        Ok(entries)
    }
}

impl Filesystem for Passthrough {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // The parts of a large direct write must arrive in order, as at a card.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        Ok(())
    }

    fn lookup(&self, _: &Request, INodeNo(parent): INodeNo, name: &OsStr, reply: ReplyEntry) {
        let mut state = self.state();
        match state
            .child(parent, name)
            .and_then(|path| state.entry(&path))
        {
            Ok(found) => reply.entry(&TTL, &found, Generation(0)),
            Err(error) => reply.error(error.into()),
        }
    }

    fn getattr(
        &self,
        _: &Request,
        INodeNo(number): INodeNo,
        _: Option<FileHandle>,
        reply: ReplyAttr,
    ) {
        let state = self.state();
        match state.attributes_of(number) {
            Ok(found) => reply.attr(&TTL, &found),
            Err(error) => reply.error(error.into()),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        INodeNo(number): INodeNo,
        changes: SetAttr,
        handle: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let mut state = self.state();
        let mut change = || {
            if let Some(length) = changes.size {
                state.set_length(number, handle.map(|handle| handle.0), length)?;
            }
            if let Some(mode) = changes.mode {
                fs::set_permissions(
                    state.files.backing(number)?,
                    Permissions::from_mode(mode.bits().into()),
                )?;
            }
            if let Some(modified) = changes.mtime {
                let time = match modified {
                    TimeOrNow::SpecificTime(time) => time,
                    TimeOrNow::Now => SystemTime::now(),
                };
                let file = File::open(state.files.backing(number)?)?;
                file.set_times(FileTimes::new().set_modified(time))?;
            }
            state.attributes_of(number)
        };
        match change() {
            Ok(found) => reply.attr(&TTL, &found),
            Err(error) => reply.error(error.into()),
        }
    }

    fn mkdir(
        &self,
        _: &Request,
        INodeNo(parent): INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let mut state = self.state();
        let mut make = || {
            let path = state.child(parent, name)?;
            let mut builder = fs::DirBuilder::new();
            builder.mode((mode - umask).bits().into());
            builder.create(state.files.backing_of(&path))?;
            state.entry(&path)
        };
        match make() {
            Ok(made) => reply.entry(&TTL, &made, Generation(0)),
            Err(error) => reply.error(error.into()),
        }
    }

    fn unlink(&self, _: &Request, INodeNo(parent): INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let mut state = self.state();
        let removed = state.child(parent, name).and_then(|path| {
            fs::remove_file(state.files.backing_of(&path))?;
            state.files.forget_path(&path);
            Ok(())
        });
        answer(removed, reply);
    }

    fn rmdir(&self, _: &Request, INodeNo(parent): INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let mut state = self.state();
        let removed = state.child(parent, name).and_then(|path| {
            fs::remove_dir(state.files.backing_of(&path))?;
            state.files.forget_path(&path);
            Ok(())
        });
        answer(removed, reply);
    }

    fn rename(
        &self,
        _: &Request,
        INodeNo(parent): INodeNo,
        name: &OsStr,
        INodeNo(new_parent): INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let mut state = self.state();
        if !flags.is_empty() {
            return reply.error(fuser::Errno::EINVAL);
        }
        let mut change = || {
            let (from, to) = (
                state.child(parent, name)?,
                state.child(new_parent, new_name)?,
            );
            fs::rename(state.files.backing_of(&from), state.files.backing_of(&to))?;
            state.files.rename(&from, &to);
            Ok(())
        };
        answer(change(), reply);
    }

    fn open(
        &self,
        _: &Request,
        INodeNo(number): INodeNo,
        flags: OpenFlags,
        _: bool,
        reply: ReplyOpen,
    ) {
        let mut state = self.state();
        let relative = state.files.relative(number);
        match relative.and_then(|path| state.open_backing(&path, flags, None)) {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::empty()),
            Err(error) => reply.error(error.into()),
        }
    }

    fn create(
        &self,
        _: &Request,
        INodeNo(parent): INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let mut state = self.state();
        let mut make = || {
            let path = state.child(parent, name)?;
            let handle = state.open_backing(&path, flags, Some((mode - umask).bits().into()))?;
            state.entry(&path).map(|made| (made, handle))
        };
        match make() {
            Ok((made, handle)) => reply.created(
                &TTL,
                &made,
                Generation(0),
                FileHandle(handle),
                FopenFlags::empty(),
            ),
            Err(error) => reply.error(error.into()),
        }
    }

    fn read(
        &self,
        _: &Request,
        INodeNo(number): INodeNo,
        FileHandle(handle): FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let state = self.state();
        if state.strikes(Operation::Read, number) || state.has_bad_block(handle, offset, size) {
            return reply.error(fuser::Errno::EIO);
        }
        state.delay(Instant::now(), |speed| speed.transfer(u64::from(size)));
        let mut buffer = vec![0; usize::try_from(size).unwrap_or(0)];
        let read = state
            .files
            .handle(handle)
            .and_then(|open| read_full(&open.file, &mut buffer, offset));
        match read {
            Ok(length) => reply.data(buffer.get(..length).unwrap_or_default()),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        _number: INodeNo,
        FileHandle(handle): FileHandle,
        offset: u64,
        data: &[u8],
        _write_flags: WriteFlags,
        flags: OpenFlags,
        _owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let mut state = self.state();
        let Some(reply) = state.held_write(handle, offset, data, reply) else {
            return;
        };
        let written = state
            .write_through(handle, offset, data)
            .and_then(|number| {
                // O_SYNC contains O_DSYNC.
                if open_flags(flags).contains(OFlags::DSYNC) {
                    state.flush_number(number, handle)?;
                }
                Ok(())
            });
        match written {
            Ok(()) => reply.written(u32::try_from(data.len()).unwrap_or(u32::MAX)),
            Err(error) => reply.error(error.into()),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // This is close(2), which flushes nothing.
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        _number: INodeNo,
        FileHandle(handle): FileHandle,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        let mut state = self.state();
        state.files.remove_handle(handle);
        reply.ok();
    }

    fn fsync(
        &self,
        _: &Request,
        INodeNo(number): INodeNo,
        FileHandle(handle): FileHandle,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let mut state = self.state();
        answer(state.flush_number(number, handle), reply);
    }

    fn fsyncdir(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply.ok();
    }

    fn readdir(
        &self,
        _: &Request,
        INodeNo(number): INodeNo,
        _handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let mut state = self.state();
        let entries = match state.list(number) {
            Ok(entries) => entries,
            Err(error) => return reply.error(error.into()),
        };
        let first = usize::try_from(offset).unwrap_or(0);
        for (place, (child, kind, name)) in entries.into_iter().enumerate().skip(first) {
            let next = u64::try_from(place + 1).unwrap_or(u64::MAX);
            if reply.add(INodeNo(child), next, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let state = self.state();
        match state.files.backing(1).map(|root| statvfs(&root)) {
            Ok(Ok(found)) => {
                let small = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
                reply.statfs(
                    found.f_blocks,
                    found.f_bfree,
                    found.f_bavail,
                    found.f_files,
                    found.f_ffree,
                    small(found.f_bsize),
                    small(found.f_namemax),
                    small(found.f_frsize),
                );
            }
            Ok(Err(error)) => reply.error(io::Error::from(error).into()),
            Err(error) => reply.error(error.into()),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        INodeNo(number): INodeNo,
        FileHandle(handle): FileHandle,
        offset: u64,
        length: u64,
        mode: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let mut state = self.state();
        let mut reserve = || {
            let file = state.files.handle(handle)?.file.try_clone()?;
            let end = file.metadata()?.len();
            state.files.note_change(number, &file, end, 0)?;
            let mode = FallocateFlags::from_bits_retain(mode.bits().cast_unsigned());
            fallocate(&file, mode, offset, length)?;
            Ok(())
        };
        answer(reserve(), reply);
    }
}

fn answer(result: io::Result<()>, reply: ReplyEmpty) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error.into()),
    }
}

fn open_flags(flags: OpenFlags) -> OFlags {
    OFlags::from_bits_retain(flags.0.cast_unsigned())
}

fn read_full(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut filled = 0;
    while let Some(rest) = buffer.get_mut(filled..)
        && !rest.is_empty()
    {
        let at = offset + u64::try_from(filled).unwrap_or(0);
        match file.read_at(rest, at)? {
            0 => break,
            more => filled += more,
        }
    }
    Ok(filled)
}

fn file_type(metadata: &Metadata) -> FileType {
    if metadata.is_dir() {
        FileType::Directory
    } else if metadata.is_symlink() {
        FileType::Symlink
    } else {
        FileType::RegularFile
    }
}

fn attributes(number: u64, metadata: &Metadata) -> FileAttr {
    let small = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
    let changed = u64::try_from(metadata.ctime()).unwrap_or(0);
    FileAttr {
        ino: INodeNo(number),
        size: metadata.len(),
        blocks: metadata.blocks(),
        atime: metadata.accessed().unwrap_or(UNIX_EPOCH),
        mtime: metadata.modified().unwrap_or(UNIX_EPOCH),
        ctime: UNIX_EPOCH + Duration::from_secs(changed),
        crtime: UNIX_EPOCH,
        kind: file_type(metadata),
        perm: u16::try_from(metadata.mode() & 0o7777).unwrap_or(0),
        nlink: small(metadata.nlink()),
        uid: metadata.uid(),
        gid: metadata.gid(),
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}
