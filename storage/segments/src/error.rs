//! Stored bytes that are wrong: the one error that no retry and no free space cures.
//!
//! What it is not    the errors of an operation; each boundary has its own enum that carries this.

use thiserror::Error;

use crate::disk::{DiskError, Operation};
use crate::segment::SegmentError;

/// EIO, EBADMSG and EUCLEAN: the inode is unreadable or corrupt.
const BAD_INODE_CODES: [i32; 3] = [5, 74, 117];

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
                code,
                reason,
            } => {
                let is_damage = match operation {
                    Operation::Read => true,
                    Operation::Open => code.is_some_and(|code| BAD_INODE_CODES.contains(&code)),
                    Operation::Write | Operation::Other(_) => false,
                };
                is_damage.then_some((path, reason.as_str()))?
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

#[cfg(test)]
mod tests {
    use super::{DiskError, Operation};

    #[test]
    fn damage_depends_on_the_operation_and_the_code_alone() {
        for (operation, code, is_damage) in [
            (Operation::Read, None, true),
            (Operation::Open, Some(5), true),
            (Operation::Open, Some(117), true),
            (Operation::Open, Some(13), false),
            (Operation::Open, None, false),
            (Operation::Write, Some(5), false),
            (Operation::Other("read ahead"), Some(5), false),
        ] {
            for reason in ["Input/output error (os error 5)", "reworded"] {
                let error = DiskError::Io {
                    operation,
                    path: "a".to_owned(),
                    code,
                    reason: reason.to_owned(),
                };
                assert_eq!(error.damage().is_some(), is_damage, "{error:?}");
            }
        }
    }
}
