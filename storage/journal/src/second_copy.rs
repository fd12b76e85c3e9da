//! The second copy of the checkpoint, the layout and the manifest of a redistribution.
//!
//! Invariant         the copy is never older than its file. It is replaced first, and it has the
//!                   name of the temporary file that a writer without copies removes before it
//!                   writes. So a rollback to an earlier release leaves no stale copy.
//! Layout            docs/formats/checkpoint.md "The second copy".

use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{Disk, DiskError, OVERWRITE_MODE, Resize, overwrite};
use storage_segments::error::Corrupt;
use storage_segments::segment::remove_if_there;

use crate::checkpoint::{
    CheckpointError, Framed, decode_file, encode_file, read_framed, read_whole, temporary_path,
    write_framed, write_new,
};
use crate::options::{OnCorruption, Options};

/// A framed file that is stored twice, unless corruption is to halt the engine.
pub struct FilePair<'a, D: Disk> {
    disk: &'a D,
    path: String,
    magic: [u8; 8],
    has_copy: bool,
}

/// What makes both files of a pair equal again.
pub struct Restore {
    path: String,
    bytes: Vec<u8>,
    /// The content was taken from the copy.
    pub is_from_copy: bool,
    /// `None` if a crash or an upgrade explains the difference.
    pub damage: Option<Corrupt>,
}

impl<'a, D: Disk> FilePair<'a, D> {
    pub fn new(disk: &'a D, path: &str, magic: [u8; 8], options: &Options) -> Self {
        Self {
            disk,
            path: path.to_owned(),
            magic,
            has_copy: options.on_corruption == OnCorruption::Continue,
        }
    }

    /// Durably replaces both files, and returns the bytes written. A disk with space for only one
    /// gets no copy.
    pub async fn write(&self, value: &impl Framed) -> Result<u64, DiskError> {
        let (disk, path) = (self.disk, self.path.as_str());
        if !self.has_copy {
            return write_framed(disk, path, self.magic, value).await;
        }
        let (staged, copy) = (staged_path(path), temporary_path(path));
        let buffer = write_new(disk, &staged, encode_file(path, self.magic, value)?).await?;
        let mut bytes = buffer.len() as u64;
        match replace(disk, &copy, buffer).await {
            Ok(()) => bytes *= 2,
            Err(DiskError::Full { .. }) => remove_if_there(disk, &copy).await?,
            Err(error) => return Err(error),
        }
        if let Err(error) = disk.rename(&staged, path).await {
            // The caller may undo what the copy describes.
            remove_if_there(disk, &copy).await?;
            return Err(error);
        }
        Ok(bytes)
    }

    /// Removes both files.
    pub async fn remove(&self) -> Result<(), DiskError> {
        remove_if_there(self.disk, &self.path).await?;
        remove_if_there(self.disk, &temporary_path(&self.path)).await
    }

    /// Reads the file, or else its copy; changes nothing. `is_current` says whether a content, or
    /// none, agrees with what other files show to have been written.
    pub async fn read<T: Framed>(
        &self,
        is_current: impl Fn(Option<&T>) -> bool,
    ) -> Result<(Option<T>, Option<Restore>), CheckpointError> {
        if !self.has_copy {
            return Ok((read_framed(self.disk, &self.path, self.magic).await?, None));
        }
        let copy_path = temporary_path(&self.path);
        let (bytes, first) = self.load::<T>(&self.path).await;
        let copy = read_whole(self.disk, &copy_path).await;
        if copy.is_ok_and(|copy| copy.as_ref() == Some(&bytes)) {
            return Ok((first?, None));
        }
        let (copy_bytes, second) = self.load::<T>(&copy_path).await;
        let is_usable = match &first {
            Ok(value) => value.is_some() && is_current(value.as_ref()),
            Err(CheckpointError::Disk(error)) if error.damage().is_none() => {
                return Ok((first?, None));
            }
            // That includes a later version: its release would have replaced the copy first.
            Err(_) => false,
        };
        match second {
            Ok(Some(value)) if !is_usable && is_current(Some(&value)) => {
                let damage = match first {
                    Ok(None) if is_current(None) => None,
                    Ok(_) => Some(damaged(&self.path, "an older one, or none".to_owned())),
                    Err(error) => Some(describe(&self.path, error)),
                };
                let restore = Restore {
                    path: self.path.clone(),
                    bytes: copy_bytes,
                    is_from_copy: true,
                    damage,
                };
                Ok((Some(value), Some(restore)))
            }
            Ok(_) | Err(_) => {
                let value = first?;
                let restore = value.is_some().then(|| Restore {
                    damage: second.err().map(|error| describe(&copy_path, error)),
                    path: copy_path,
                    bytes,
                    is_from_copy: false,
                });
                Ok((value, restore))
            }
        }
    }

    async fn load<T: Framed>(&self, path: &str) -> (Vec<u8>, Result<Option<T>, CheckpointError>) {
        match read_whole(self.disk, path).await {
            Ok(Some(bytes)) => {
                let value = decode_file(path, &bytes, self.magic).map(Some);
                (bytes, value)
            }
            Ok(None) => (Vec::new(), Ok(None)),
            Err(error) => (Vec::new(), Err(error.into())),
        }
    }
}

impl Restore {
    /// Replaces the file that differs, and returns its damage. On a full disk it is overwritten in
    /// place, or else removed.
    pub async fn apply<D: Disk>(self, disk: &D) -> Result<Option<Corrupt>, DiskError> {
        if self.damage.is_some()
            && let Ok(Some(bytes)) = read_whole(disk, &self.path).await
        {
            storage_segments::lost::keep_aside(disk, &self.path, 0, &bytes).await;
        }
        let mut buffer = AlignedBuffer::with_capacity(self.bytes.len());
        buffer.extend_from_slice(&self.bytes);
        match replace(disk, &self.path, buffer).await {
            Ok(()) => {}
            Err(DiskError::Full { .. }) => {
                if self.apply_in_place(disk).await.is_err() {
                    remove_if_there(disk, &self.path).await?;
                }
            }
            Err(error) => return Err(error),
        }
        Ok(self.damage)
    }

    async fn apply_in_place<D: Disk>(&self, disk: &D) -> Result<(), DiskError> {
        let file = disk.open(&self.path, OVERWRITE_MODE).await?;
        let length = Resize::SetLength(self.bytes.len() as u64);
        disk.resize(&file, length).await?;
        overwrite(disk, &self.path, 0, &self.bytes).await
    }
}

fn staged_path(path: &str) -> String {
    format!("{path}.new")
}

async fn replace<D: Disk>(disk: &D, path: &str, buffer: AlignedBuffer) -> Result<(), DiskError> {
    let staged = staged_path(path);
    if let Err(error) = write_new(disk, &staged, buffer).await {
        remove_if_there(disk, &staged).await?;
        return Err(error);
    }
    disk.rename(&staged, path).await
}

fn describe(path: &str, error: CheckpointError) -> Corrupt {
    match error {
        CheckpointError::Damaged(damage) => damage,
        CheckpointError::Disk(error) => damaged(path, error.to_string()),
        CheckpointError::Newer { found, .. } => damaged(path, found),
    }
}

fn damaged(path: &str, got: String) -> Corrupt {
    Corrupt {
        file: path.to_owned(),
        position: 0,
        expected: "the same file as its other copy".to_owned(),
        got,
    }
}
