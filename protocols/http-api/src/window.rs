//! Reads a body from its start to its end, inflating only the part that is being parsed.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::Read;

use flate2::bufread::MultiGzDecoder;

use crate::limits::{INFLATE_STEP_BYTES, LINES_BYTES_MAX};
use crate::spool::{Body, invalid_gzip};
use crate::{Refusal, json};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The text from the next line or JSON value on, as far as that can reach.
pub(crate) struct Window<'a> {
    text: Cow<'a, [u8]>,
    start: usize,
    /// `None` once `text` has the end.
    decoder: Option<Box<MultiGzDecoder<&'a [u8]>>>,
    /// The longest line or value.
    pub(crate) item_bytes_max: usize,
    pub(crate) consumed_bytes: usize,
    /// The number of the current line, from 1.
    pub(crate) line: usize,
    /// The gzip stream is invalid, which is no fault of the text.
    pub(crate) is_corrupt: bool,
}

impl<'a> Window<'a> {
    pub(crate) fn new(body: &'a Body, item_bytes_max: usize) -> Self {
        let decoder = || Box::new(MultiGzDecoder::new(&*body.bytes));
        Self {
            text: match body.is_gzip {
                true => Cow::default(),
                false => Cow::from(&body.bytes),
            },
            start: 0,
            decoder: body.is_gzip.then(decoder),
            item_bytes_max,
            consumed_bytes: 0,
            line: 1,
            is_corrupt: false,
        }
    }

    /// Makes [`Self::rest`] longer than an item may be, unless the body ends before that.
    pub(crate) fn fill(&mut self) -> Result<(), Refusal> {
        if self.rest().len() <= self.item_bytes_max
            && let Some(decoder) = &mut self.decoder
        {
            let text = self.text.to_mut();
            text.drain(..std::mem::take(&mut self.start));
            let wanted = self.item_bytes_max + INFLATE_STEP_BYTES - text.len();
            text.reserve_exact(wanted);
            let inflated = decoder.take(wanted as u64).read_to_end(text);
            self.is_corrupt = inflated.is_err();
            if inflated.map_err(invalid_gzip)? < wanted {
                self.decoder = None;
            }
        }
        if self.consumed_bytes > LINES_BYTES_MAX {
            let message = format!("after gzip: a body may have {LINES_BYTES_MAX} bytes");
            return Err(Refusal::new(413, message));
        }
        Ok(())
    }

    pub(crate) fn rest(&self) -> &[u8] {
        let rest = self.text.get(self.start..).unwrap_or_default();
        rest.get(..=self.item_bytes_max).unwrap_or(rest)
    }

    pub(crate) fn advance(&mut self, length: usize) {
        let passed = self.rest().iter().take(length);
        self.line += passed.filter(|byte| **byte == b'\n').count();
        self.start += length;
        self.consumed_bytes += length;
    }

    /// Skips the byte order mark that Windows tools write at the start.
    pub(crate) fn skip_byte_order_mark(&mut self) -> Result<(), Refusal> {
        self.fill()?;
        if self.consumed_bytes == 0 && self.rest().starts_with(BYTE_ORDER_MARK) {
            self.advance(BYTE_ORDER_MARK.len());
        }
        Ok(())
    }

    /// Refuses a line or a value that may continue beyond the window.
    pub(crate) fn check_length(&self, what: &str, length: usize) -> Result<(), Refusal> {
        let bytes_max = self.item_bytes_max;
        if length <= bytes_max {
            return Ok(());
        }
        let message = format!("line {}: {what} may have {bytes_max} bytes", self.line);
        Err(Refusal::new(413, message))
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    pub(crate) fn peek(&mut self) -> Result<Option<u8>, Refusal> {
        loop {
            self.fill()?;
            match json::whitespace_length(self.rest()) {
                0 => return Ok(self.rest().first().copied()),
                length => self.advance(length),
            }
        }
    }

    /// Consumes this punctuation if it comes next.
    pub(crate) fn accept(&mut self, byte: u8) -> Result<bool, Refusal> {
        let is_next = self.peek()? == Some(byte);
        self.advance(usize::from(is_next));
        Ok(is_next)
    }

    pub(crate) fn require(&mut self, byte: u8) -> Result<(), Refusal> {
        match self.accept(byte)? {
            true => Ok(()),
            false => Err(self.invalid_json(format_args!("expected `{}`", char::from(byte)), 1)),
        }
    }

    pub(crate) fn require_end(&mut self) -> Result<(), Refusal> {
        match self.peek()? {
            None => Ok(()),
            Some(_) => Err(self.invalid_json("trailing characters", 1)),
        }
    }

    /// Consumes the comma after an element or a member, or else the closing bracket.
    pub(crate) fn has_next(&mut self, closing_bracket: u8) -> Result<bool, Refusal> {
        if self.accept(b',')? {
            return Ok(true);
        }
        self.require(closing_bracket).map(|()| false)
    }

    /// The next JSON value, which is checked but not consumed.
    pub(crate) fn value(&mut self) -> Result<json::Json<'_>, Refusal> {
        self.peek()?;
        let rest = self.rest();
        let length = match json::value_length(rest) {
            Ok(length) => length,
            Err(error) if error.may_be_cut_off && rest.len() > self.item_bytes_max => rest.len(),
            Err(error) => return Err(self.invalid_json(error.cause, error.line)),
        };
        self.check_length("a JSON value", length)?;
        let text = str::from_utf8(rest.get(..length).unwrap_or_default());
        text.map(json::Json)
            .map_err(|_| Refusal::malformed(format!("line {}: invalid UTF-8", self.line)))
    }

    /// Consumes the name of a member with its colon.
    pub(crate) fn name(&mut self) -> Result<String, Refusal> {
        let value = self.value()?;
        let (length, name) = (value.0.len(), value.text("a name")?);
        self.advance(length);
        self.require(b':').map(|()| name)
    }

    /// `line` counts from 1 at the current position.
    fn invalid_json(&self, cause: impl Display, line: usize) -> Refusal {
        let line = self.line + line.saturating_sub(1);
        Refusal::malformed(format!("invalid JSON: {cause} at line {line}"))
    }
}
