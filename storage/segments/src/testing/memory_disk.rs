//! A disk in memory that loses what was not synced and fails when told to.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use crate::aligned_buffer::AlignedBuffer;
use crate::disk::{
    DirectoryEntry, Disk, DiskError, OpenMode, Operation, Resize, Returned, Shortage,
};

#[derive(Debug, Default)]
struct Content {
    current: Vec<u8>,
    durable: Vec<u8>,
}

#[derive(Clone, Debug)]
pub struct MemoryFile {
    content: Rc<RefCell<Content>>,
    path: String,
    mode: OpenMode,
}

/// A disk in memory. Operations complete at once.
#[derive(Clone, Debug)]
pub struct MemoryDisk {
    files: Rc<RefCell<BTreeMap<String, Rc<RefCell<Content>>>>>,
    /// Changing operations that may still happen before everything fails; `None` is no limit.
    operations_left: Rc<Cell<Option<u64>>>,
    operation_count: Rc<Cell<u64>>,
    capacity_bytes: Rc<Cell<u64>>,
    fail_next_sync: Rc<Cell<bool>>,
    /// An operation that finds no descriptor, and how many of its kind succeed before.
    refused: Rc<Cell<Option<(&'static str, u32)>>>,
    read_count: Rc<Cell<u64>>,
    read_bytes: Rc<Cell<u64>>,
    /// Writes to and removals of paths that contain this do not complete.
    held: Rc<RefCell<Option<&'static str>>>,
    /// Writes that wait for that.
    held_count: Rc<Cell<usize>>,
    read_hold: Rc<Cell<ReadHold>>,
    unreadable: Rc<RefCell<BTreeMap<String, std::ops::Range<u64>>>>,
}

/// One read that takes as long as the test wants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ReadHold {
    #[default]
    Off,
    /// The next read will wait.
    Armed,
    /// It waits.
    Waiting,
}

impl MemoryDisk {
    pub fn new() -> Self {
        Self {
            files: Rc::default(),
            operations_left: Rc::default(),
            operation_count: Rc::default(),
            capacity_bytes: Rc::new(Cell::new(u64::MAX)),
            fail_next_sync: Rc::default(),
            refused: Rc::default(),
            read_count: Rc::default(),
            read_bytes: Rc::default(),
            held: Rc::default(),
            held_count: Rc::default(),
            read_hold: Rc::default(),
            unreadable: Rc::default(),
        }
    }

    /// Reads that touch these bytes of the file fail; `0..0` ends that.
    pub fn set_unreadable(&self, path: &str, bytes: std::ops::Range<u64>) {
        self.unreadable.borrow_mut().insert(path.to_owned(), bytes);
    }

    /// Everything fails after this many further changing operations, as if the process had been
    /// killed there.
    pub fn stop_after(&self, operations: Option<u64>) {
        self.operations_left.set(operations);
    }

    pub fn operation_count(&self) -> u64 {
        self.operation_count.get()
    }

    pub fn read_count(&self) -> u64 {
        self.read_count.get()
    }

    pub fn read_bytes(&self) -> u64 {
        self.read_bytes.get()
    }

    /// Writes to and removals of paths that contain `part` wait until this is called with `None`.
    pub fn hold_writes(&self, part: Option<&'static str>) {
        *self.held.borrow_mut() = part;
    }

    /// Writes that are under way because they are held.
    pub fn held_count(&self) -> usize {
        self.held_count.get()
    }

    /// The next read waits until [`MemoryDisk::release_read`]; those after it do not.
    pub fn hold_next_read(&self) {
        self.read_hold.set(ReadHold::Armed);
    }

    /// Lets the held read go on; whether there was one.
    pub fn release_read(&self) -> bool {
        self.read_hold.replace(ReadHold::Off) == ReadHold::Waiting
    }

    async fn wait_in_read(&self) {
        if self.read_hold.get() != ReadHold::Armed {
            return;
        }
        self.read_hold.set(ReadHold::Waiting);
        poll_fn(|_| match self.read_hold.get() {
            ReadHold::Off => Poll::Ready(()),
            ReadHold::Armed | ReadHold::Waiting => Poll::Pending,
        })
        .await;
    }

    async fn wait_while_held(&self, path: &str) {
        self.held_count.set(self.held_count.get() + 1);
        let is_held = || self.held.borrow().is_some_and(|part| path.contains(part));
        poll_fn(|_| match is_held() {
            true => Poll::Pending,
            false => Poll::Ready(()),
        })
        .await;
        self.held_count.set(self.held_count.get() - 1);
    }

    pub fn set_capacity(&self, bytes: u64) {
        self.capacity_bytes.set(bytes);
    }

    pub fn fail_next_sync(&self) {
        self.fail_next_sync.set(true);
    }

    /// One `operation` finds no free descriptor and changes nothing, after `before` that do their
    /// work.
    pub fn refuse(&self, operation: &'static str, before: u32) {
        self.refused.set(Some((operation, before)));
    }

    /// Whether such an operation is still to come.
    pub fn will_refuse(&self) -> bool {
        self.refused.get().is_some()
    }

    /// The power goes: each file falls back to what was durable; open handles are dead.
    pub fn lose_power(&self) {
        for content in self.files.borrow_mut().values_mut() {
            let durable = content.borrow().durable.clone();
            *content = Rc::new(RefCell::new(Content {
                current: durable.clone(),
                durable,
            }));
        }
        self.operations_left.set(None);
    }

    pub fn content(&self, path: &str) -> Option<Vec<u8>> {
        let files = self.files.borrow();
        files
            .get(path)
            .map(|content| content.borrow().current.clone())
    }

    pub fn set_content(&self, path: &str, bytes: &[u8]) {
        let content = Content {
            current: bytes.to_vec(),
            durable: bytes.to_vec(),
        };
        self.files
            .borrow_mut()
            .insert(path.to_owned(), Rc::new(RefCell::new(content)));
    }

    /// Makes `bytes` what a power cut would leave of a file.
    pub fn set_durable(&self, path: &str, bytes: &[u8]) {
        self.files.borrow()[path].borrow_mut().durable = bytes.to_vec();
    }

    pub fn paths(&self) -> Vec<String> {
        self.files.borrow().keys().cloned().collect()
    }

    fn begin_change(&self, operation: Operation, path: &str) -> Result<(), DiskError> {
        match self.operations_left.get() {
            Some(0) => {
                return Err(DiskError::Io {
                    operation,
                    path: path.to_owned(),
                    code: None,
                    reason: "stopped by the test".to_owned(),
                });
            }
            Some(left) => self.operations_left.set(Some(left - 1)),
            None => {}
        }
        match self
            .refused
            .get()
            .filter(|(name, _)| *name == operation.verb())
        {
            Some((_, 0)) => {
                self.refused.set(None);
                return Err(DiskError::Full {
                    shortage: Shortage::OpenFiles,
                    operation,
                    path: path.to_owned(),
                });
            }
            Some((name, before)) => self.refused.set(Some((name, before - 1))),
            None => {}
        }
        self.operation_count.set(self.operation_count.get() + 1);
        Ok(())
    }

    fn check_room(
        &self,
        operation: Operation,
        path: &str,
        more_bytes: usize,
    ) -> Result<(), DiskError> {
        let used: usize = self
            .files
            .borrow()
            .values()
            .map(|content| content.borrow().current.len())
            .sum();
        // Blocks that a file has already are written to even when nothing is left.
        if more_bytes > 0 && (used + more_bytes) as u64 > self.capacity_bytes.get() {
            return Err(DiskError::Full {
                shortage: Shortage::Device,
                operation,
                path: path.to_owned(),
            });
        }
        Ok(())
    }
}

fn to_len(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap()
}

fn overwrite(target: &mut Vec<u8>, position: usize, bytes: &[u8]) {
    if target.len() < position + bytes.len() {
        target.resize(position + bytes.len(), 0);
    }
    target[position..position + bytes.len()].copy_from_slice(bytes);
}

impl Disk for MemoryDisk {
    type File = MemoryFile;

    fn alignment_bytes(&self) -> u32 {
        512
    }

    async fn open(&self, path: &str, mode: OpenMode) -> Result<MemoryFile, DiskError> {
        let missing = !self.files.borrow().contains_key(path);
        if missing {
            if !mode.create {
                return Err(DiskError::NotFound {
                    operation: Operation::Open,
                    path: path.to_owned(),
                });
            }
            self.begin_change(Operation::Open, path)?;
            self.set_content(path, &[]);
        }
        let content = self.files.borrow().get(path).cloned().unwrap();
        Ok(MemoryFile {
            content,
            path: path.to_owned(),
            mode,
        })
    }

    async fn read(
        &self,
        file: &MemoryFile,
        position: u64,
        mut buffer: AlignedBuffer,
        length_bytes: u32,
    ) -> Returned<u32> {
        self.read_count.set(self.read_count.get() + 1);
        if file.mode.direct {
            assert_eq!(position % 512, 0, "aligned position");
            assert_eq!(length_bytes % 512, 0, "aligned length");
        }
        self.wait_in_read().await;
        if let Some(bad) = self.unreadable.borrow().get(&file.path)
            && bad.start < position + u64::from(length_bytes)
            && position < bad.end
        {
            let (operation, path, reason) =
                (Operation::Read, file.path.clone(), "bad block".to_owned());
            return (
                Err(DiskError::Io {
                    operation,
                    path,
                    code: None,
                    reason,
                }),
                buffer,
            );
        }
        let content = file.content.borrow();
        let start = to_len(position).min(content.current.len());
        let end = (start + length_bytes as usize).min(content.current.len());
        buffer.clear();
        buffer.extend_from_slice(&content.current[start..end]);
        self.read_bytes
            .set(self.read_bytes.get() + (end - start) as u64);
        (Ok(u32::try_from(end - start).unwrap()), buffer)
    }

    async fn write(&self, file: &MemoryFile, position: u64, buffer: AlignedBuffer) -> Returned<()> {
        assert!(file.mode.write, "the file is open for writing");
        if file.mode.direct {
            // The journal pads with as little as the disk takes; segments never cut a page.
            let block = if file.path.ends_with(".log") {
                4096
            } else {
                512
            };
            assert_eq!(position % block, 0, "aligned position");
            assert_eq!(buffer.len() as u64 % block, 0, "aligned length");
        }
        self.wait_while_held(&file.path).await;
        if let Err(error) = self.begin_change(Operation::Write, &file.path) {
            return (Err(error), buffer);
        }
        let end = to_len(position) + buffer.len();
        let more = end.saturating_sub(file.content.borrow().current.len());
        if let Err(error) = self.check_room(Operation::Write, &file.path, more) {
            return (Err(error), buffer);
        }
        let mut content = file.content.borrow_mut();
        overwrite(&mut content.current, to_len(position), buffer.as_slice());
        if file.mode.durable {
            overwrite(&mut content.durable, to_len(position), buffer.as_slice());
        }
        (Ok(()), buffer)
    }

    async fn sync(&self, file: &MemoryFile) -> Result<(), DiskError> {
        self.begin_change(Operation::Other("sync"), &file.path)?;
        if self.fail_next_sync.replace(false) {
            return Err(DiskError::Io {
                operation: Operation::Other("sync"),
                path: file.path.clone(),
                code: None,
                reason: "told to fail".to_owned(),
            });
        }
        let mut content = file.content.borrow_mut();
        content.durable = content.current.clone();
        Ok(())
    }

    async fn resize(&self, file: &MemoryFile, how: Resize) -> Result<(), DiskError> {
        self.begin_change(Operation::Other("resize"), &file.path)?;
        let length = file.content.borrow().current.len();
        let target = match how {
            Resize::SetLength(bytes) => to_len(bytes),
            Resize::Reserve(bytes) => to_len(bytes).max(length),
        };
        self.check_room(
            Operation::Other("resize"),
            &file.path,
            target.saturating_sub(length),
        )?;
        file.content.borrow_mut().current.resize(target, 0);
        Ok(())
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.begin_change(Operation::Other("rename"), from)?;
        let mut files = self.files.borrow_mut();
        let content = files.remove(from).ok_or_else(|| DiskError::NotFound {
            operation: Operation::Other("rename"),
            path: from.to_owned(),
        })?;
        files.insert(to.to_owned(), content);
        Ok(())
    }

    async fn remove(&self, path: &str) -> Result<(), DiskError> {
        self.wait_while_held(path).await;
        self.begin_change(Operation::Other("remove"), path)?;
        self.files
            .borrow_mut()
            .remove(path)
            .map(|_| ())
            .ok_or_else(|| DiskError::NotFound {
                operation: Operation::Other("remove"),
                path: path.to_owned(),
            })
    }

    async fn list(&self, directory: &str) -> Result<Vec<DirectoryEntry>, DiskError> {
        let prefix = format!("{directory}/");
        let files = self.files.borrow();
        let below = files.iter().filter_map(|(path, content)| {
            let (name, is_directory) = match path.strip_prefix(&prefix)?.split_once('/') {
                Some((name, _)) => (name, true),
                None => (path.strip_prefix(&prefix)?, false),
            };
            let length = content.borrow().current.len() as u64;
            Some(DirectoryEntry {
                name: name.to_owned(),
                length_bytes: if is_directory { 0 } else { length },
                is_directory,
            })
        });
        // The files of one directory follow each other.
        let mut entries: Vec<DirectoryEntry> = below.collect();
        entries.dedup();
        Ok(entries)
    }
}
