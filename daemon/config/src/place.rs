//! The names of the places where a value can be written.
//!
//! `GET /config` and the service's journal have a place only as text, so the functions that read
//! these names stand beside those that write them.

use std::fmt::Display;

const LINE: &str = " line ";
const VARIABLE: &str = "variable ";
const FLAG: &str = "flag --";

pub(crate) fn file_line(file: impl Display, line: usize) -> String {
    format!("file {file}{LINE}{line}")
}

pub(crate) fn variable(name: &str) -> String {
    format!("{VARIABLE}{name}")
}

pub(crate) fn flag(name: impl Display) -> String {
    format!("{FLAG}{name}")
}

/// Whether the origin of a setting that a broker reports is a flag or a variable.
pub fn is_flag_or_variable(origin: &str) -> bool {
    origin.starts_with(FLAG) || origin.starts_with(VARIABLE)
}

/// An entry of the journal up to its first line number, if it has one. Earlier releases have
/// written some of the entries.
pub(crate) fn up_to_line_number(entry: &str) -> Option<&str> {
    entry.match_indices(LINE).find_map(|(index, _)| {
        let start = index + LINE.len();
        let rest = entry.get(start..)?.bytes();
        let digit_count = rest.take_while(u8::is_ascii_digit).count();
        entry.get(..start + digit_count).filter(|_| digit_count > 0)
    })
}
