//! A secret from the terminal, or from standard input.
//!
//! Invariants        1. what is typed is not shown, and the terminal is as before afterwards.

use std::io::{self, BufRead, Write};

use daemon_config::limits::SECRET_FILE_BYTES_MAX;
use daemon_config::text_file;
use rustix::termios::{LocalModes, OptionalActions, isatty, tcgetattr, tcsetattr};

use crate::terminal::complain;

/// Reads a line. On a terminal it is asked for twice, and both must be the same.
///
/// # Errors
/// The input cannot be read, or the two lines differ.
pub fn read(prompt: &str) -> io::Result<String> {
    read_hidden(|| {
        let password = ask(prompt)?;
        if password == ask("Again: ")? {
            Ok(password)
        } else {
            Err(io::Error::other("the passwords do not match"))
        }
    })
}

/// Reads a password that a login checks at once, so that it is asked for only once.
///
/// # Errors
/// The input cannot be read.
pub fn read_existing(prompt: &str) -> io::Result<String> {
    read_hidden(|| ask(prompt))
}

fn read_hidden(dialogue: impl FnOnce() -> io::Result<String>) -> io::Result<String> {
    let input = io::stdin();
    if !isatty(&input) {
        return read_line();
    }
    let shown = tcgetattr(&input)?;
    let mut hidden = shown.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&input, OptionalActions::Flush, &hidden)?;
    let password = dialogue();
    tcsetattr(&input, OptionalActions::Flush, &shown)?;
    password
}

fn ask(prompt: &str) -> io::Result<String> {
    let mut screen = io::stderr();
    write!(screen, "{prompt}")?;
    screen.flush()?;
    let line = read_line();
    writeln!(screen)?;
    line
}

/// The first line, in the encodings of a text file: standard input may be one.
fn read_line() -> io::Result<String> {
    let mut line = Vec::new();
    let mut input = io::Read::take(io::stdin().lock(), SECRET_FILE_BYTES_MAX);
    input.read_until(b'\n', &mut line)?;
    if input.limit() == 0 {
        return Err(io::Error::other("the password is too long"));
    }
    // In little-endian UTF-16 the line end has a second byte, which has not been read.
    if line.starts_with(b"\xff\xfe") && line.ends_with(b"\n") {
        line.push(0);
    }
    // `#` begins no comment here.
    let text = text_file::decode_lossy(&line);
    let password = text.trim_end_matches('\n');
    let is_invalid = text.contains(text_file::INVALID) && std::str::from_utf8(&line).is_err();
    let invalid = is_invalid.then_some(text_file::NOT_UTF8);
    if let Some(reason) = text_file::control_character_error(password).or(invalid) {
        return Err(io::Error::other(format!("the password {reason}")));
    }
    if password.trim() != password {
        complain("the password begins or ends with a space, which counts as part of it");
    }
    Ok(password.to_owned())
}
