//! Standard output and standard error, on which text that clients chose stays text.
//!
//! Invariants        1. whatever a command prints passes through [`Escaping`], except its own
//!                      progress display, and records that are to stay raw.
//!                   2. an escape is valid in a JSON string, so JSON keeps its meaning.
//!                   3. [`Escaping`] lets line feeds and tabs pass. A name or a message that must
//!                      stay on its line goes through [`one_line`] first.

use std::io::{self, IsTerminal, StdoutLock, Write};

use health::text::is_terminal_control;

/// A writer that escapes control and direction characters, and bytes that are not UTF-8. A write
/// must not end inside a character.
#[derive(Debug)]
pub struct Escaping<W> {
    inner: W,
    /// Control characters that pass; `None` if everything does.
    passed: Option<&'static [char]>,
}

impl<W: Write> Escaping<W> {
    /// For text with lines and tabs.
    pub const fn lines(inner: W) -> Self {
        let passed: Option<&[char]> = Some(&['\n', '\t']);
        Self { inner, passed }
    }

    /// For one field of a line.
    pub const fn field(inner: W) -> Self {
        let passed: Option<&[char]> = Some(&[]);
        Self { inner, passed }
    }

    /// Lets everything pass if `is_raw`.
    pub fn unless(mut self, is_raw: bool) -> Self {
        self.passed = self.passed.filter(|_| !is_raw);
        self
    }

    fn write_text(&mut self, text: &str, passed: &[char]) -> io::Result<()> {
        let is_escaped = |sign: char| is_terminal_control(sign) && !passed.contains(&sign);
        for piece in text.split_inclusive(is_escaped) {
            let plain = piece.strip_suffix(is_escaped).unwrap_or(piece);
            self.inner.write_all(plain.as_bytes())?;
            match piece.chars().next_back().filter(|last| is_escaped(*last)) {
                Some(sign @ ('\n' | '\r' | '\t')) => {
                    write!(self.inner, "{}", sign.escape_default())?
                }
                Some(sign) => write!(self.inner, "\\u{:04x}", u32::from(sign))?,
                None => {}
            }
        }
        Ok(())
    }
}

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(passed) = self.passed else {
            return self.inner.write(bytes);
        };
        for chunk in bytes.utf8_chunks() {
            self.write_text(chunk.valid(), passed)?;
            for byte in chunk.invalid() {
                write!(self.inner, "\\x{byte:02x}")?;
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Standard output, locked.
pub type Stdout = Escaping<StdoutLock<'static>>;

/// Standard output.
pub fn stdout() -> Stdout {
    Escaping::lines(io::stdout().lock())
}

/// Whether records are printed as they are: on request, and where the output is no terminal.
pub fn has_raw_records(is_requested: bool) -> bool {
    is_requested || !io::stdout().is_terminal()
}

/// Prints one line on standard error, if anybody still reads it.
pub fn print_error_line(line: &str) {
    let _gone: io::Result<()> = writeln!(io::stderr(), "{}", one_line(line));
}

/// The text with all its control and direction characters escaped, line feeds and tabs too.
pub fn one_line(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let _infallible: io::Result<()> = Escaping::field(&mut bytes).write_all(text.as_bytes());
    String::from_utf8(bytes).unwrap_or_default()
}

/// One line on standard error.
pub fn complain(line: impl std::fmt::Display) {
    print_error_line(&format!("sluice: {line}"));
}

/// Text on standard output.
pub fn show(text: impl std::fmt::Display) {
    let mut output = stdout();
    let _gone: io::Result<()> = write!(output, "{text}").and_then(|()| output.flush());
}

/// Asks a question on the terminal. Without a terminal, the answer is no.
pub fn confirm(question: &str) -> bool {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return false;
    }
    let mut answer = String::new();
    write!(io::stderr(), "{} [y/N] ", one_line(question)).is_ok()
        && io::stdin().read_line(&mut answer).is_ok()
        && matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}
