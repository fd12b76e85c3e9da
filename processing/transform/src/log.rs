//! The recent log lines of a transform, in a ring in memory.
//!
//! The lines are never written to disk: a module on ingest may print what must not be stored.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::limits::{FAILURE_TEXT_BYTES_MAX, LOG_BYTES_MAX, LOG_LINE_BYTES_MAX};

/// One line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// Position in this log, from 1.
    pub number: u64,
    /// Wall clock, ms since 1970.
    pub time_ms: i64,
    /// Whether it came from standard error or reports a failure.
    pub is_error: bool,
    /// The text; control characters are replaced by spaces.
    pub text: String,
}

impl LogLine {
    fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.text.len()
    }
}

/// The log of one transform on one shard.
#[derive(Debug, Default)]
pub struct Log {
    lines: VecDeque<LogLine>,
    size_bytes: usize,
    last_number: u64,
    dropped_bytes: u64,
    /// The unfinished lines of standard output and standard error.
    partial: [Vec<u8>; 2],
    /// The start of what went to standard error during the current record.
    error_text: Vec<u8>,
}

impl Log {
    /// The lines that are kept, oldest first.
    pub fn lines(&self) -> impl Iterator<Item = &LogLine> {
        self.lines.iter()
    }

    /// Removes and returns the lines that are kept.
    pub fn take_lines(&mut self) -> VecDeque<LogLine> {
        self.size_bytes = 0;
        std::mem::take(&mut self.lines)
    }

    /// Bytes that were dropped from overlong lines and writes.
    #[must_use]
    pub fn dropped_bytes(&self) -> u64 {
        self.dropped_bytes
    }

    /// Adds a whole line.
    pub(crate) fn push(&mut self, time_ms: i64, is_error: bool, text: &[u8]) {
        self.last_number += 1;
        let line = LogLine {
            number: self.last_number,
            time_ms,
            is_error,
            text: one_line(text.get(..LOG_LINE_BYTES_MAX).unwrap_or(text)),
        };
        self.size_bytes += line.size_bytes();
        self.lines.push_back(line);
        while self.size_bytes > LOG_BYTES_MAX
            && let Some(oldest) = self.lines.pop_front()
        {
            self.size_bytes -= oldest.size_bytes();
        }
    }

    /// Takes what a module wrote to standard output or standard error.
    pub(crate) fn write(&mut self, time_ms: i64, is_error: bool, bytes: &[u8]) {
        if is_error {
            extend_up_to(&mut self.error_text, bytes, FAILURE_TEXT_BYTES_MAX);
        }
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let text = piece.strip_suffix(b"\n");
            let partial = self.partial(is_error);
            let dropped = extend_up_to(partial, text.unwrap_or(piece), LOG_LINE_BYTES_MAX);
            self.count_dropped(dropped);
            if text.is_some() {
                self.end_line(time_ms, is_error);
            }
        }
    }

    pub(crate) fn count_dropped(&mut self, bytes: usize) {
        self.dropped_bytes += u64::try_from(bytes).unwrap_or(0);
    }

    /// Forgets the error text of the previous record.
    pub(crate) fn begin_record(&mut self) {
        self.error_text.clear();
    }

    /// Ends the unfinished lines of an instance that is stopped, and returns its error text.
    pub(crate) fn end_instance(&mut self, time_ms: i64) -> String {
        self.end_line(time_ms, false);
        self.end_line(time_ms, true);
        let text = std::mem::take(&mut self.error_text);
        one_line(&text).trim_start().to_owned()
    }

    fn partial(&mut self, is_error: bool) -> &mut Vec<u8> {
        let [output, error] = &mut self.partial;
        if is_error { error } else { output }
    }

    fn end_line(&mut self, time_ms: i64, is_error: bool) {
        let text = std::mem::take(self.partial(is_error));
        if !text.is_empty() {
            self.push(time_ms, is_error, &text);
        }
    }
}

/// Returns how many bytes did not fit.
fn extend_up_to(target: &mut Vec<u8>, bytes: &[u8], bytes_max: usize) -> usize {
    let fitting = bytes_max.saturating_sub(target.len()).min(bytes.len());
    let (taken, dropped) = bytes.split_at(fitting);
    target.extend_from_slice(taken);
    dropped.len()
}

/// Text that is safe to print on one line of a terminal.
pub(crate) fn one_line(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes).replace(char::is_control, " ");
    text.trim_end().to_owned()
}
