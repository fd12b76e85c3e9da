//! Splits a body that is too large for one record into several records of the same shape.
//!
//! A collector such as Telegraf or Fluent Bit posts its whole backlog as one list, and never sends
//! a smaller one instead. Each piece is a body that it could have sent, so consumers can read it.

use crate::route::Syntax;
use crate::window::Window;
use crate::{Refusal, influx, json};

/// Where a body may be cut.
pub(crate) enum List {
    /// After any line.
    Lines,
    /// After a line of InfluxDB's protocol, whose strings may contain line breaks.
    InfluxLines,
    /// Between JSON values that follow each other.
    Values,
    /// Between the objects of `[...]` or `{"name":[...]}`. Each piece repeats the brackets.
    Array { open: String, close: &'static str },
}

impl List {
    /// Recognises the shape by the start of the body, and moves to the first item.
    pub(crate) fn begin(window: &mut Window<'_>, syntax: Syntax) -> Result<Self, Refusal> {
        window.skip_byte_order_mark()?;
        let text = window.rest().trim_ascii_start();
        let is_one_value = match json::value_length(text) {
            Ok(length) => text.trim_ascii_end().len() == length,
            Err(error) => error.may_be_cut_off,
        };
        if is_one_value && matches!(text.first(), Some(b'[' | b'{')) {
            return Self::begin_array(window);
        }
        Ok(match (syntax, influx::next_line(text)) {
            (Syntax::Json, _) => Self::Values,
            (Syntax::Text, (_, Ok(Some(_)))) => Self::InfluxLines,
            (Syntax::Text, _) => Self::Lines,
        })
    }

    fn begin_array(window: &mut Window<'_>) -> Result<Self, Refusal> {
        let (open, close) = match window.accept(b'{')? {
            true => (format!("{{{}:[", json::string(&window.name()?)), "]}"),
            false => ("[".to_owned(), "]"),
        };
        match window.accept(b'[')? {
            true => Ok(Self::Array { open, close }),
            false => Err(not_a_list()),
        }
    }

    /// The next items, up to `bytes_max` but at least one, and whether they are the last.
    pub(crate) fn next_piece(
        &self,
        window: &mut Window<'_>,
        bytes_max: usize,
    ) -> Result<(Vec<u8>, bool), Refusal> {
        let (open, separator, close) = match self {
            Self::Array { open, close } => (open.as_str(), ",", *close),
            Self::Lines | Self::InfluxLines | Self::Values => ("", "", ""),
        };
        let mut piece = Vec::from(open);
        let is_last = loop {
            let length = self.item_length(window)?;
            if piece.len() > open.len() {
                if piece.len() + separator.len() + length + close.len() > bytes_max {
                    break false;
                }
                piece.extend_from_slice(separator.as_bytes());
            }
            piece.extend_from_slice(window.rest().get(..length).unwrap_or_default());
            window.advance(length);
            if !self.has_next(window)? {
                break true;
            }
        };
        piece.extend_from_slice(close.as_bytes());
        match str::from_utf8(&piece) {
            Ok(_) => Ok((piece, is_last)),
            Err(_) => Err(Refusal::malformed("it is not UTF-8")),
        }
    }

    fn item_length(&self, window: &mut Window<'_>) -> Result<usize, Refusal> {
        window.fill()?;
        let length = match self {
            Self::Lines => {
                let mut lines = window.rest().split_inclusive(|byte| *byte == b'\n');
                lines.next().map_or(0, <[u8]>::len)
            }
            Self::InfluxLines => influx::next_line(window.rest()).0,
            Self::Values => {
                let length = window.value()?.0.len();
                let after = window.rest().get(length..).unwrap_or_default();
                return Ok(length + json::whitespace_length(after));
            }
            // An array of numbers is one measurement, such as a waveform.
            Self::Array { .. } => match window.peek()? {
                Some(b'{') => window.value()?.0.len(),
                _ => return Err(not_a_list()),
            },
        };
        window.check_length("a line", length).map(|()| length)
    }

    fn has_next(&self, window: &mut Window<'_>) -> Result<bool, Refusal> {
        match self {
            Self::Lines | Self::InfluxLines => window.fill().map(|()| !window.rest().is_empty()),
            Self::Values => Ok(window.peek()?.is_some()),
            Self::Array { close, .. } => {
                if window.has_next(b']')? {
                    return Ok(true);
                }
                if close.ends_with('}') && window.has_next(b'}')? {
                    return Err(not_a_list());
                }
                window.require_end().map(|()| false)
            }
        }
    }
}

fn not_a_list() -> Refusal {
    Refusal::malformed("it is not an array of objects, or an object with only such an array")
}
