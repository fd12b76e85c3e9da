//! Records out of a stream of bytes: the grammar of `produce -f`.
//!
//! What it is        fields with text between them; the last text ends the record. Input is cut at
//!                   that text first, then at the texts between.
//! Invariants        1. a record longer than [`INPUT_RECORD_BYTES_MAX`] is an error.
//! Source            the habit of rpk, a subset: `%k`, `%v`, `%h`, `%p`.

use std::io::{self, BufRead};

use daemon_client::limits::INPUT_RECORD_BYTES_MAX;
use daemon_config::value::format_size;

use super::json;
use crate::command::escape::{self, Piece};

/// A format of input records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::command) struct InputFormat {
    /// Each record is a JSON object; there are no fields then.
    is_json: bool,
    /// Text before the first field.
    prefix: Vec<u8>,
    /// Fields, each with the text after it; the last text ends the record.
    fields: Vec<(Field, Vec<u8>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Key,
    Value,
    Headers,
    Partition,
}

/// Name and value of a header; the value may be null.
pub(in crate::command) type Header = (Vec<u8>, Option<Vec<u8>>);

/// A record as it was read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::command) struct InputRecord {
    pub(in crate::command) key: Option<Vec<u8>>,
    /// `None` is a tombstone.
    pub(in crate::command) value: Option<Vec<u8>>,
    pub(in crate::command) headers: Vec<Header>,
    pub(super) partition: Option<i32>,
    /// In ms since 1970; `None` is the time of sending.
    pub(in crate::command) timestamp: Option<i64>,
}

impl InputRecord {
    /// Bytes of key, value and headers.
    pub(super) fn size_bytes(&self) -> usize {
        let headers = self
            .headers
            .iter()
            .flat_map(|(name, value)| value.iter().chain([name]));
        let parts = self.key.iter().chain(&self.value).chain(headers);
        parts.map(Vec::len).sum()
    }
}

/// Reads records one after another.
#[derive(Debug)]
pub(in crate::command) struct InputReader<'f, R> {
    format: &'f InputFormat,
    source: R,
    number: u64,
    buffer: Vec<u8>,
    /// Whether records are lines that a person or a spreadsheet may have written.
    is_text: bool,
    /// What the user should know about the input; each text comes once.
    pub(super) notices: Vec<&'static str>,
}

impl InputFormat {
    /// Reads a format.
    pub(in crate::command) fn parse(text: &str) -> Result<Self, String> {
        let mut format = Self {
            is_json: escape::is_json(text),
            prefix: Vec::new(),
            fields: Vec::new(),
        };
        if format.is_json {
            return Ok(format);
        }
        for piece in escape::parse(text)? {
            match piece {
                Piece::Literal(bytes) => match format.fields.last_mut() {
                    Some((_, after)) => *after = bytes,
                    None => format.prefix = bytes,
                },
                Piece::Verb(verb) => {
                    let field = match (verb.letter, &verb.modifier) {
                        ('k', None) => Field::Key,
                        ('v' | 's', None) => Field::Value,
                        ('h', None) => Field::Headers,
                        ('p', None) => Field::Partition,
                        _ => return Err(verb.unknown("%k %v %h %p")),
                    };
                    if format.fields.iter().any(|(known, _)| *known == field) {
                        return Err(format!("`{text}` has %{} twice", verb.letter));
                    }
                    format.fields.push((field, Vec::new()));
                }
            }
        }
        if format.fields.is_empty() {
            return Err(format!(
                "`{text}` has no field; expected json, or a pattern with %k %v %h %p"
            ));
        }
        if format.fields.iter().any(|(_, after)| after.is_empty()) {
            return Err(format!(
                "`{text}` needs text after every field, as in '%k %v\\n'"
            ));
        }
        Ok(format)
    }

    /// Cuts one record; `text` is without the text that ends it.
    fn cut(&self, text: &[u8]) -> Result<InputRecord, String> {
        let mut rest = text
            .strip_prefix(self.prefix.as_slice())
            .ok_or_else(|| format!("it does not start with {}", quoted(&self.prefix)))?;
        let mut record = InputRecord {
            value: Some(Vec::new()),
            ..InputRecord::default()
        };
        let last = self.fields.len().saturating_sub(1);
        for (place, (field, after)) in self.fields.iter().enumerate() {
            let bytes = if place == last {
                std::mem::take(&mut rest)
            } else {
                let end = find(rest, after).ok_or_else(|| missing_separator(after, rest))?;
                let (bytes, tail) = rest.split_at_checked(end).unwrap_or_default();
                rest = tail.get(after.len()..).unwrap_or_default();
                bytes
            };
            match field {
                Field::Key => record.key = Some(bytes.to_vec()),
                Field::Value => record.value = Some(bytes.to_vec()),
                Field::Headers => record.headers = headers(bytes)?,
                Field::Partition => record.partition = Some(number(bytes)?),
            }
        }
        Ok(record)
    }

    pub(super) const fn is_json(&self) -> bool {
        self.is_json
    }

    /// Whether records are lines, so that the input is probably text.
    pub(super) fn has_lines(&self) -> bool {
        self.end().ends_with(b"\n")
    }

    fn end(&self) -> &[u8] {
        self.fields.last().map_or(b"\n", |(_, after)| after)
    }
}

impl<'f, R: BufRead> InputReader<'f, R> {
    pub(in crate::command) fn new(format: &'f InputFormat, source: R, is_raw: bool) -> Self {
        Self {
            format,
            source,
            number: 0,
            buffer: Vec::new(),
            is_text: !is_raw && !format.is_json && format.end() == b"\n",
            notices: Vec::new(),
        }
    }

    /// The next record; `None` at the end of the input. What stands after the last end text is a
    /// record too if it is not empty. A blank line that does not fit the format is skipped.
    pub(in crate::command) fn read(&mut self) -> Result<Option<InputRecord>, String> {
        loop {
            self.buffer.clear();
            self.number += 1;
            let number = self.number;
            let failed = |reason: &str| format!("input record {number}: {reason}");
            let found = read_until(&mut self.source, self.format.end(), &mut self.buffer)
                .map_err(|error| failed(&error.to_string()))?;
            if !found && self.buffer.is_empty() {
                return Ok(None);
            }
            self.handle_carriage_returns(found);
            let record = match self.format.is_json {
                true => self.read_json(),
                false => self.format.cut(&self.buffer),
            };
            if let Ok(record) = &record {
                self.notice_csv(record);
            }
            if record.is_ok() || !self.buffer.trim_ascii().is_empty() {
                return record.map(Some).map_err(|reason| failed(&reason));
            }
        }
    }

    /// The number of the line or record that was read last, from 1.
    pub(in crate::command) const fn number(&self) -> u64 {
        self.number
    }

    /// Drops the CR of CRLF, but not from binary data, where it is a byte like any other.
    fn handle_carriage_returns(&mut self, has_line_feed: bool) {
        let Some(line) = self.buffer.strip_suffix(b"\r") else {
            return;
        };
        let is_text = line
            .iter()
            .all(|byte| *byte >= b' ' || b"\t\r\x1b".contains(byte));
        if !self.is_text || !is_text {
            return;
        }
        if !has_line_feed {
            if line.contains(&b'\r') {
                self.notify("lines end in CR only and are sent as one record; use -f '%v\\r'");
            }
        } else if std::str::from_utf8(line).is_ok() {
            self.buffer.pop();
            self.notify("lines end in CRLF; the CR is not sent (--raw keeps it)");
        } else {
            self.notify("a line that is not UTF-8 ends in CRLF; it is sent with its CR");
        }
    }

    /// A format splits at its separator and nothing more, which a CSV file's author may not expect.
    fn notice_csv(&mut self, record: &InputRecord) {
        let is_separator = |after: &[u8]| matches!(after, b"," | b";" | b"\t");
        if !self.is_text
            || !self
                .format
                .fields
                .iter()
                .any(|(_, after)| is_separator(after))
        {
            return;
        }
        for field in record.key.iter().chain(&record.value) {
            if field.starts_with(b"\"") {
                self.notify("a field begins with a quote; CSV quoting is not interpreted");
            } else if field.starts_with(b" ") || field.ends_with(b" ") {
                self.notify("spaces around a field are sent as part of it");
            }
        }
    }

    pub(super) fn notify(&mut self, notice: &'static str) {
        if !self.notices.contains(&notice) {
            self.notices.push(notice);
        }
    }

    /// Parses the line in the buffer. An object that is pretty-printed, as by rpk and jq, continues
    /// up to a line that begins with its closing bracket.
    fn read_json(&mut self) -> Result<InputRecord, String> {
        if matches!(self.buffer.trim_ascii(), b"{" | b"[") {
            loop {
                self.buffer.push(b'\n');
                let start = self.buffer.len();
                let more = read_until(&mut self.source, b"\n", &mut self.buffer);
                let more = more.map_err(|error| error.to_string())?;
                if !more || matches!(self.buffer.get(start), Some(b'}' | b']')) {
                    break;
                }
            }
        }
        json::record_of(&self.buffer)
    }
}

/// Reads up to the end text and takes it away; false if the input ended before.
fn read_until(source: &mut impl BufRead, end: &[u8], buffer: &mut Vec<u8>) -> io::Result<bool> {
    let last = end.last().copied().unwrap_or(b'\n');
    loop {
        let room = INPUT_RECORD_BYTES_MAX.saturating_sub(buffer.len());
        if room == 0 {
            let text = format!(
                "longer than {}",
                format_size(u64::try_from(INPUT_RECORD_BYTES_MAX).unwrap_or(u64::MAX))
            );
            return Err(io::Error::other(text));
        }
        let mut bounded = io::Read::take(&mut *source, u64::try_from(room).unwrap_or(u64::MAX));
        if bounded.read_until(last, buffer)? == 0 {
            return Ok(false);
        }
        if buffer.ends_with(end) {
            buffer.truncate(buffer.len().saturating_sub(end.len()));
            return Ok(true);
        }
    }
}

/// The error for a line without its separator; it names another one that the line has.
fn missing_separator(wanted: &[u8], line: &[u8]) -> String {
    let missing = format!("{} is missing", quoted(wanted));
    match line.iter().find(|byte| b";\t,|".contains(byte)) {
        Some(other) => format!(
            "{missing}; if {} is the separator, put it in -f",
            quoted(&[*other])
        ),
        None => missing,
    }
}

fn find(text: &[u8], wanted: &[u8]) -> Option<usize> {
    text.windows(wanted.len().max(1))
        .position(|window| window == wanted)
}

/// Reads `name=value,name=value`; nothing is no header.
fn headers(bytes: &[u8]) -> Result<Vec<Header>, String> {
    if bytes.is_empty() {
        return Ok(Vec::new());
    }
    let pair = |pair: &[u8]| {
        let at =
            find(pair, b"=").ok_or_else(|| format!("header {} is not name=value", quoted(pair)))?;
        let (name, value) = pair.split_at_checked(at).unwrap_or_default();
        Ok((name.to_vec(), value.get(1..).map(<[u8]>::to_vec)))
    };
    bytes.split(|byte| *byte == b',').map(pair).collect()
}

fn number(bytes: &[u8]) -> Result<i32, String> {
    let text = std::str::from_utf8(bytes).ok();
    let number = text.and_then(|text| daemon_config::value::number(text, 0, i32::MAX).ok());
    number.ok_or_else(|| format!("partition {} is not a number", quoted(bytes)))
}

fn quoted(bytes: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(bytes))
}

#[cfg(test)]
mod tests {
    use super::{InputFormat, InputReader, InputRecord};

    fn read_all(format: &str, input: &str) -> Result<Vec<InputRecord>, String> {
        let format = InputFormat::parse(format)?;
        let mut reader = InputReader::new(&format, input.as_bytes(), false);
        let mut records = Vec::new();
        while let Some(record) = reader.read()? {
            records.push(record);
        }
        Ok(records)
    }

    fn pair(key: Option<&str>, value: &str) -> InputRecord {
        InputRecord {
            key: key.map(|key| key.as_bytes().to_vec()),
            value: Some(value.as_bytes().to_vec()),
            ..InputRecord::default()
        }
    }

    #[test]
    fn lines_are_values_and_the_last_needs_no_end() {
        let expected = vec![pair(None, "one"), pair(None, ""), pair(None, "two")];
        assert_eq!(read_all("%v\\n", "one\n\ntwo"), Ok(expected.clone()));
        assert_eq!(read_all("%v\\n", "one\n\ntwo\n"), Ok(expected));
        assert_eq!(read_all("%v\\n", ""), Ok(vec![]));
    }

    #[test]
    fn crlf_and_blank_lines_give_the_same_records() {
        let expected = vec![pair(Some("k"), "v"), pair(Some("l"), "")];
        assert_eq!(read_all("%k,%v\\n", "k,v\r\n\r\nl,\r\n \n"), Ok(expected));
        assert_eq!(read_all("%v\\n", "\0\r\n"), Ok(vec![pair(None, "\0\r")]));
        let format = InputFormat::parse("%v\\n").unwrap();
        let mut raw = InputReader::new(&format, b"a\r\n".as_slice(), true);
        assert_eq!(raw.read(), Ok(Some(pair(None, "a\r"))));
    }

    #[test]
    fn csv_that_the_format_does_not_understand_is_reported() {
        let format = InputFormat::parse("%k,%v\\n").unwrap();
        for (line, notices) in [("k,{\"a\": 1}", 0), ("\"k,l\",1", 1), ("k, 1", 1)] {
            let mut reader = InputReader::new(&format, line.as_bytes(), false);
            reader.read().unwrap();
            assert_eq!(reader.notices.len(), notices, "{line}");
        }
        let error = read_all("%k,%v\\n", "k;1\n").unwrap_err();
        assert!(error.contains("if \";\" is the separator"), "{error}");
    }

    #[test]
    fn json_has_one_object_on_a_line_or_is_pretty_printed() {
        let input = "{\"key\":\"k\",\"value\":\"v\"}\r\n\n{\n  \"value\": \"w\"\n}\n";
        assert_eq!(
            read_all("JSON", input),
            Ok(vec![pair(Some("k"), "v"), pair(None, "w")])
        );
        for input in ["plain\n", "{\n \"value\": \"w\"\n"] {
            let error = read_all("json", input).unwrap_err();
            assert!(error.starts_with("input record 1: invalid JSON"), "{error}");
        }
    }

    #[test]
    fn a_key_ends_at_the_first_separator() {
        let expected = vec![pair(Some("k"), "v w"), pair(Some(""), "x")];
        assert_eq!(read_all("%k %v\\n", "k v w\n x\n"), Ok(expected));
        let expected = vec![pair(Some("k"), "a\nb"), pair(Some("l"), "c")];
        assert_eq!(read_all("%k::%v--\\n", "k::a\nb--\nl::c--\n"), Ok(expected));
    }

    #[test]
    fn headers_partition_and_prefix() {
        let record = InputRecord {
            headers: vec![
                (b"a".to_vec(), Some(b"1=2".to_vec())),
                (b"b".to_vec(), Some(Vec::new())),
            ],
            partition: Some(3),
            ..pair(Some("k"), "v")
        };
        assert_eq!(
            read_all(">%p|%h|%k|%v\\n", ">3|a=1=2,b=|k|v\n"),
            Ok(vec![record])
        );
    }

    #[test]
    fn what_does_not_fit_is_named_with_its_record() {
        let rows = [
            ("%k %v\\n", "a b\nab\n", "input record 2: \" \" is missing"),
            (
                "%p %v\\n",
                "x b\n",
                "input record 1: partition \"x\" is not a number",
            ),
            (
                "%h %v\\n",
                "x b\n",
                "input record 1: header \"x\" is not name=value",
            ),
            (
                ">%v\\n",
                "b\n",
                "input record 1: it does not start with \">\"",
            ),
        ];
        for (format, input, expected) in rows {
            assert_eq!(read_all(format, input), Err(expected.to_owned()));
        }
        for format in [
            "",
            "x",
            "%v",
            "%k%v\\n",
            "%v\\n%v\\n",
            "%o\\n",
            "%k{hex} %v\\n",
        ] {
            read_all(format, "").unwrap_err();
        }
    }
}
