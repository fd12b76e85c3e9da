//! Stored bytes that are wrong: the one error that no retry and no free space cures.
//!
//! What it is not    the errors of an operation; each boundary has its own enum that carries this.

use thiserror::Error;

use crate::disk::DiskError;
use crate::segment::SegmentError;

/// Bytes on the disk are not what was written. The log steps over them, or halts until an operator
/// or a peer repairs it.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{file} is corrupt at byte {position}: expected {expected}, got {got}")]
pub struct Corrupt {
    /// File, relative to the data directory.
    pub file: String,
    /// First byte of the damaged batch, entry or block, from the start of the file.
    pub position: u64,
    /// What a sound file has there.
    pub expected: String,
    /// What was found.
    pub got: String,
}

impl DiskError {
    /// The failure as damage, if a file is missing or the device cannot read it. A lack of
    /// permission or of resources says nothing about the file.
    pub fn damage(&self) -> Option<Corrupt> {
        let (file, got) = match self {
            Self::NotFound { path, .. } => (path, "no file"),
            Self::Io {
                operation,
                path,
                reason,
            } => {
                // EIO, EBADMSG and EUCLEAN: the inode is unreadable or corrupt.
                let codes = ["(os error 5)", "(os error 74)", "(os error 117)"];
                let is_bad_inode =
                    *operation == "open" && codes.iter().any(|code| reason.ends_with(code));
                (operation.starts_with("read") || is_bad_inode)
                    .then_some((path, reason.as_str()))?
            }
            Self::Full { .. } => return None,
        };
        Some(Corrupt {
            file: file.clone(),
            position: 0,
            expected: "a readable file".to_owned(),
            got: got.to_owned(),
        })
    }
}

impl SegmentError {
    pub fn damage(&self) -> Option<Corrupt> {
        match self {
            Self::Disk(error) => error.damage(),
            Self::Corrupt(damage) => Some(damage.clone()),
            Self::Poisoned { .. } | Self::Replaced | Self::NoRoom { .. } | Self::Refused { .. } => {
                None
            }
        }
    }
}
