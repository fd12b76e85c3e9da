//! Standard output, whose reader may be slow.
//!
//! What it is        text that is collected, then written in pieces that a pipe takes without
//!                   waiting: between them a member of a group can tell that it lives.

use std::io;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Bytes that are collected before they are written. A slow reader has few of them to read between
/// two commits.
const TEXT_BYTES: usize = 16 * 1024;

/// Bytes of a piece: a pipe that has any room has this much (`PIPE_BUF`).
const PIECE_BYTES: usize = 4096;

/// Time that a piece waits for room before the caller has its turn.
const PATIENCE: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};

/// What is printed and not written yet.
#[derive(Debug, Default)]
pub(super) struct Writer {
    text: Vec<u8>,
    written_bytes: usize,
    is_stuck: bool,
}

impl Writer {
    /// Where text is added.
    pub(super) const fn text(&mut self) -> &mut Vec<u8> {
        &mut self.text
    }

    /// Whether it is time to write.
    pub(super) const fn is_full(&self) -> bool {
        self.text.len() >= TEXT_BYTES
    }

    /// Bytes of the text that were written.
    pub(super) const fn written_bytes(&self) -> usize {
        self.written_bytes
    }

    /// Whether the last piece found no room in time.
    pub(super) const fn is_stuck(&self) -> bool {
        self.is_stuck
    }

    /// Writes a piece if there is room for it in time; true when nothing is left.
    pub(super) fn write_piece(&mut self) -> io::Result<bool> {
        let rest = self.text.get(self.written_bytes..).unwrap_or_default();
        if rest.is_empty() {
            self.text.clear();
            self.written_bytes = 0;
            return Ok(true);
        }
        let output = io::stdout();
        let mut watched = [PollFd::new(&output, PollFlags::OUT)];
        self.is_stuck = poll(&mut watched, Some(&PATIENCE))? == 0;
        if !self.is_stuck {
            let piece = rest.get(..PIECE_BYTES).unwrap_or(rest);
            self.written_bytes += rustix::io::write(&output, piece)?;
        }
        Ok(false)
    }
}
