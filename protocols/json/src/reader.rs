//! A JSON reader that validates in one pass and builds nothing.
//!
//! Source            RFC 8259. Strings need not be UTF-8. A value may be several objects or arrays,
//!                   with byte order marks, NULs or the record separators of RFC 7464 around them.

use std::ops::Range;

use crate::limits::{JSON_DEPTH_MAX, JSON_SEARCH_BYTES};

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
const RECORD_SEPARATOR: u8 = 0x1e;

/// What Python, C and Arduino write for a failed reading, although JSON does not allow it. The
/// longer of two that begin alike comes first.
const NOT_FINITE: [&str; 5] = ["nan(ind)", "nan", "infinity", "inf", "ovf"];

/// Why a value cannot be read. It holds nothing of the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonError {
    /// The syntax is wrong at this index.
    Invalid(usize),
    /// It is nested too deeply.
    TooDeep,
}

/// The result of a read.
pub type Parsed<T = ()> = Result<T, JsonError>;

/// A string as it is written, without its quotes.
#[derive(Clone, Copy, Debug)]
pub struct Text<'a> {
    /// With its escapes.
    pub raw: &'a [u8],
    has_escape: bool,
}

impl<'a> Text<'a> {
    /// The string with its escapes resolved, in `scratch` if it has any.
    #[inline]
    pub fn decoded<'b>(self, scratch: &'b mut Vec<u8>) -> &'b [u8]
    where
        'a: 'b,
    {
        if !self.has_escape {
            return self.raw;
        }
        scratch.clear();
        unescape(self.raw, scratch);
        scratch
    }
}

fn unescape(mut rest: &[u8], out: &mut Vec<u8>) {
    while let Some((&byte, after)) = rest.split_first() {
        if unicode_escape(rest).is_some() {
            let units = std::iter::from_fn(|| {
                let unit = unicode_escape(rest)?;
                rest = rest.get(6..)?;
                Some(unit)
            });
            for decoded in char::decode_utf16(units) {
                let character = decoded.unwrap_or(char::REPLACEMENT_CHARACTER);
                out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            }
        } else if let (b'\\', Some((&letter, tail))) = (byte, after.split_first()) {
            out.extend(short_escape(letter));
            rest = tail;
        } else {
            out.push(byte);
            rest = after;
        }
    }
}

/// The UTF-16 code unit of a leading `\uXXXX`.
fn unicode_escape(bytes: &[u8]) -> Option<u16> {
    let digits = bytes.strip_prefix(b"\\u")?.get(..4)?;
    digits.iter().try_fold(0, |unit: u16, digit| {
        let digit = u16::try_from(char::from(*digit).to_digit(16)?).ok()?;
        Some((unit << 4) | digit)
    })
}

const fn short_escape(letter: u8) -> Option<u8> {
    match letter {
        b'"' | b'\\' | b'/' => Some(letter),
        b'b' => Some(0x08),
        b'f' => Some(0x0c),
        b'n' => Some(b'\n'),
        b'r' => Some(b'\r'),
        b't' => Some(b'\t'),
        _ => None,
    }
}

/// The first index from `index` with a quote, a backslash or a control character, or the length.
#[inline]
fn end_of_plain_text(bytes: &[u8], mut index: usize) -> usize {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    // Sets the top bit of the first byte below `limit`; later bytes may get it by a borrow.
    let below = |word: u64, limit: u64| word.wrapping_sub(ONES * limit) & !word & (ONES << 7);
    while let Some(chunk) = bytes.get(index..).and_then(<[u8]>::first_chunk::<8>) {
        let word = u64::from_le_bytes(*chunk);
        let equal = |byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
        let found = equal(b'"') | equal(b'\\') | below(word, 0x20);
        if found != 0 {
            return index + usize::try_from(found.trailing_zeros() >> 3).unwrap_or(0);
        }
        index += 8;
    }
    let is_plain = |byte: &u8| !matches!(byte, b'"' | b'\\' | 0..0x20);
    while bytes.get(index).is_some_and(is_plain) {
        index += 1;
    }
    index
}

/// A position in a record's value.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    bytes: &'a [u8],
    index: usize,
    depth: usize,
}

impl<'a> Reader<'a> {
    /// Starts at the first byte.
    #[must_use]
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self {
            bytes,
            index: 0,
            depth: 0,
        }
    }

    /// A syntax error at this position.
    pub fn invalid<T>(&self) -> Parsed<T> {
        Err(JsonError::Invalid(self.index))
    }

    /// A part of the value.
    #[must_use]
    #[inline]
    pub fn slice(&self, range: Range<usize>) -> &'a [u8] {
        self.bytes.get(range).unwrap_or_default()
    }

    #[inline]
    fn rest(&self) -> &'a [u8] {
        self.bytes.get(self.index..).unwrap_or_default()
    }

    /// Skips white space and returns the next byte.
    #[inline]
    pub fn peek(&mut self) -> Option<u8> {
        loop {
            match self.bytes.get(self.index)? {
                b' ' | b'\n' | b'\r' | b'\t' => self.index += 1,
                byte => return Some(*byte),
            }
        }
    }

    /// Consumes the next byte if it is one of these.
    #[inline]
    fn take(&mut self, wanted: &[u8]) -> bool {
        let next = self.bytes.get(self.index);
        let is_wanted = next.is_some_and(|byte| wanted.iter().any(|one| one == byte));
        self.index += usize::from(is_wanted);
        is_wanted
    }

    /// Skips what may stand around a document, and returns the next byte.
    fn peek_document(&mut self) -> Option<u8> {
        loop {
            match self.peek()? {
                0 | RECORD_SEPARATOR => self.index += 1,
                _ if self.rest().starts_with(BYTE_ORDER_MARK) => self.index += 3,
                byte => return Some(byte),
            }
        }
    }

    /// Reads to the end; `each` must consume one document. A scalar must be alone, or
    /// `123-45-6789` would be three numbers.
    pub fn documents(&mut self, mut each: impl FnMut(&mut Self) -> Parsed) -> Parsed {
        let is_container = |byte| matches!(byte, Some(b'{' | b'['));
        let may_continue = is_container(self.peek_document());
        loop {
            each(self)?;
            match self.peek_document() {
                None => return Ok(()),
                next if may_continue && is_container(next) => {}
                Some(_) => return self.invalid(),
            }
        }
    }

    /// Reads the object whose `{` was peeked; `each` gets a name and must consume its value.
    #[inline]
    pub fn members(&mut self, mut each: impl FnMut(&mut Self, Text<'a>) -> Parsed) -> Parsed {
        self.sequence(b'}', |reader| {
            let name = reader.name()?;
            each(reader, name)
        })
    }

    /// Consumes the name of a member with its colon.
    #[inline]
    fn name(&mut self) -> Parsed<Text<'a>> {
        let name = self.string()?;
        if self.peek() != Some(b':') {
            return self.invalid();
        }
        self.index += 1;
        Ok(name)
    }

    /// Reads the array whose `[` was peeked; `each` must consume one element.
    pub fn elements(&mut self, each: impl FnMut(&mut Self) -> Parsed) -> Parsed {
        self.sequence(b']', each)
    }

    #[inline]
    fn sequence(&mut self, closing: u8, mut each: impl FnMut(&mut Self) -> Parsed) -> Parsed {
        if self.depth == JSON_DEPTH_MAX {
            return Err(JsonError::TooDeep);
        }
        self.depth += 1;
        self.index += 1;
        if self.peek() != Some(closing) {
            loop {
                each(self)?;
                match self.peek() {
                    Some(b',') => self.index += 1,
                    next if next == Some(closing) => break,
                    _ => return self.invalid(),
                }
            }
        }
        self.depth -= 1;
        self.index += 1;
        Ok(())
    }

    /// Returns where the value is that `consume` reads.
    #[inline]
    pub fn span(&mut self, consume: impl FnOnce(&mut Self) -> Parsed) -> Parsed<Range<usize>> {
        self.peek();
        let start = self.index;
        consume(self)?;
        Ok(start..self.index)
    }

    /// Consumes any value.
    pub fn skip(&mut self) -> Parsed {
        match self.peek() {
            Some(b'{') => self.members(|reader, _| reader.skip()),
            Some(b'[') => self.elements(Self::skip),
            _ => self.scalar(),
        }
    }

    /// As [`Self::skip`], at any depth: its nesting takes a byte for each level, and no stack.
    pub fn skip_unlimited(&mut self) -> Parsed {
        let mut closing_brackets = Vec::new();
        loop {
            if closing_brackets.last() == Some(&b'}') {
                self.name()?;
            }
            if let Some(opening @ (b'{' | b'[')) = self.peek() {
                let closing = if opening == b'{' { b'}' } else { b']' };
                closing_brackets.push(closing);
                self.index += 1;
                if self.peek() != Some(closing) {
                    continue;
                }
            } else {
                self.scalar()?;
            }
            while closing_brackets
                .pop_if(|closing| self.peek() == Some(*closing))
                .is_some()
            {
                self.index += 1;
            }
            if closing_brackets.is_empty() {
                return Ok(());
            }
            if !self.take(b",") {
                return self.invalid();
            }
        }
    }

    /// Consumes a string, a number, `true`, `false` or `null`.
    #[inline]
    pub fn scalar(&mut self) -> Parsed {
        let word: &[u8] = match self.peek() {
            Some(b'"') => return self.string().map(drop),
            Some(b't') => b"true",
            Some(b'f') => b"false",
            Some(b'n') => b"null",
            _ => {
                let start = self.index;
                return self.number().or_else(|_| self.not_finite(start));
            }
        };
        if !self.rest().starts_with(word) {
            return self.not_finite(self.index);
        }
        self.index += word.len();
        Ok(())
    }

    /// Consumes one of [`NOT_FINITE`] from `start`, so that it does not cost the other readings.
    #[cold]
    fn not_finite(&mut self, start: usize) -> Parsed {
        let rest = self.bytes.get(start..).unwrap_or_default();
        let Some(length) = not_finite_length(rest) else {
            return self.invalid();
        };
        self.index = start + length;
        Ok(())
    }

    /// Consumes a string.
    #[inline]
    pub fn string(&mut self) -> Parsed<Text<'a>> {
        if self.peek() != Some(b'"') {
            return self.invalid();
        }
        self.index += 1;
        let (start, mut has_escape) = (self.index, false);
        loop {
            self.index = end_of_plain_text(self.bytes, self.index);
            self.index += match self.rest() {
                [b'"', ..] => break,
                [b'\\', letter, ..] if short_escape(*letter).is_some() => 2,
                rest if unicode_escape(rest).is_some() => 6,
                _ => return self.invalid(),
            };
            has_escape = true;
        }
        let raw = self.slice(start..self.index);
        self.index += 1;
        Ok(Text { raw, has_escape })
    }

    fn number(&mut self) -> Parsed {
        self.take(b"-");
        if !self.take(b"0") {
            self.digits()?;
        }
        if self.take(b".") {
            self.digits()?;
        }
        if self.take(b"eE") {
            self.take(b"+-");
            self.digits()?;
        }
        Ok(())
    }

    fn digits(&mut self) -> Parsed {
        let digits = self.rest().iter().take_while(|one| one.is_ascii_digit());
        match digits.count() {
            0 => self.invalid(),
            count => {
                self.index += count;
                Ok(())
            }
        }
    }
}

/// The length of the word for a failed reading at the start of a text, with any sign and case.
#[must_use]
pub fn not_finite_length(text: &[u8]) -> Option<usize> {
    let sign_length = usize::from(matches!(text.first(), Some(b'+' | b'-')));
    NOT_FINITE.iter().find_map(|word| {
        let length = sign_length + word.len();
        let found = text.get(sign_length..length)?;
        found
            .eq_ignore_ascii_case(word.as_bytes())
            .then_some(length)
    })
}

/// The text of a valid value: a string without quotes and escapes, anything else as it is written.
pub fn text_of<'a>(value: &'a [u8], scratch: &'a mut Vec<u8>) -> &'a [u8] {
    match Reader::new(value).string() {
        Ok(text) => text.decoded(scratch),
        Err(_) => value,
    }
}

/// The finite number that a text spells.
#[must_use]
#[inline]
pub fn number_of(text: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(text.trim_ascii()).ok()?.parse().ok()?;
    number.is_finite().then_some(number)
}

/// A value without the white space, byte order mark and NULs around it.
#[must_use]
#[inline]
pub fn trimmed(value: &[u8]) -> &[u8] {
    let mut reader = Reader::new(value);
    reader.peek_document();
    let mut rest = reader.rest();
    while let [before @ .., 0 | b' ' | b'\n' | b'\r' | b'\t'] = rest {
        rest = before;
    }
    rest
}

/// Whether a value that failed to parse may still hold an object: one that is cut off, has a
/// syntax error, is in UTF-16 or in a string, or follows a prefix such as a schema id.
#[must_use]
#[inline]
pub fn may_hold_object(value: &[u8], error: JsonError) -> bool {
    let JsonError::Invalid(index) = error else {
        return true;
    };
    let is_leading = |byte: &&u8| matches!(byte, 0..=b' ' | b'[' | 0xfe | 0xff);
    let head = value.get(..JSON_SEARCH_BYTES).unwrap_or(value);
    let is_object = |rest: &[u8]| {
        let mut reader = Reader::new(rest);
        reader.take(b"{") && reader.string().is_ok() && reader.peek() == Some(b':')
    };
    value.get(..index).unwrap_or(value).contains(&b'{')
        || value.iter().find(|byte| !is_leading(byte)) == Some(&b'{')
        || (0..head.len()).any(|start| head.get(start..).is_some_and(is_object))
}

#[cfg(test)]
mod tests {
    use super::Reader;

    #[test]
    fn both_ways_to_skip_a_value_agree_on_all_short_texts() {
        let tokens = ["{", "}", "[", "]", ",", "\"a\":", "\"a\"", " NaN "];
        let mut valid_count = 0;
        for number in 0..1 << 18 {
            let text = String::from_iter((0..6).map(|place| tokens[(number >> (3 * place)) & 7]));
            let limited = Reader::new(text.as_bytes()).span(Reader::skip);
            let unlimited = Reader::new(text.as_bytes()).span(Reader::skip_unlimited);
            assert_eq!(limited, unlimited, "{text}");
            valid_count += usize::from(limited == Ok(0..text.len()));
        }
        assert!(valid_count > 10, "{valid_count}");
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        assert_eq!(Reader::new(deep.as_bytes()).skip_unlimited(), Ok(()));
    }
}
