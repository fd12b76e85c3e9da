//! Stored records as the elements of a JSON array or as server-sent events.
//!
//! Invariant         the text of a record has no line break, and is valid JSON whatever it holds.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use kafka_lite::record_batch::{BatchReadError, BatchView, DecompressLimits, Record};
use serde::{Deserialize, Serialize};

use crate::json;

/// How keys and values appear in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Encoding {
    /// As JSON. In a response, what is not JSON is a string, and `NAME_encoding` says which kind.
    Json,
    /// In base64.
    Binary,
}

/// The form of a response with records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Style {
    /// Of keys and values.
    pub encoding: Encoding,
    /// Events instead of an array.
    pub is_stream: bool,
}

/// The text of the records of one read.
#[derive(Debug)]
pub struct Renderer<'a> {
    topic: &'a str,
    partition: i32,
    style: Style,
    bytes_max: usize,
    text: String,
    next_offset: i64,
    is_full: bool,
}

impl<'a> Renderer<'a> {
    /// Takes records from `offset` on, up to `bytes_max` of text and at least one.
    #[must_use]
    pub fn new(
        topic: &'a str,
        partition: i32,
        offset: i64,
        style: Style,
        bytes_max: usize,
    ) -> Self {
        Self {
            topic,
            partition,
            style,
            bytes_max,
            text: String::new(),
            next_offset: offset,
            is_full: false,
        }
    }

    /// Takes whole batches.
    ///
    /// # Errors
    /// The batch at [`Renderer::next_offset`] cannot be read. What came before it is kept.
    pub fn handle_batches(
        &mut self,
        mut bytes: &[u8],
        limits: &DecompressLimits,
    ) -> Result<(), BatchReadError> {
        let mut scratch = Vec::new();
        while !self.is_full
            && let Some((batch, rest)) = BatchView::split_first(bytes)?
        {
            bytes = rest;
            batch.check_crc()?;
            if !batch.header().is_control() {
                for record in batch.records(limits, &mut scratch)? {
                    if !self.add(&record?) {
                        return Ok(());
                    }
                }
            }
            self.skip_to(batch.header().next_offset());
        }
        Ok(())
    }

    /// There is no further record below this offset.
    pub fn skip_to(&mut self, offset: i64) {
        if !self.is_full {
            self.next_offset = self.next_offset.max(offset);
        }
    }

    /// Where the next read begins.
    #[must_use]
    pub fn next_offset(&self) -> i64 {
        self.next_offset
    }

    /// The array or the events; empty without records.
    #[must_use]
    pub fn finish(mut self) -> String {
        if !self.style.is_stream && !self.text.is_empty() {
            self.text.push_str("]\n");
        }
        self.text.shrink_to_fit();
        self.text
    }

    /// False if the record does not fit.
    fn add(&mut self, record: &Record<'_>) -> bool {
        if record.offset < self.next_offset {
            return true;
        }
        let length_before = self.text.len();
        self.put_record(record);
        self.is_full = length_before > 0 && self.text.len() + 2 > self.bytes_max;
        match self.is_full {
            true => self.text.truncate(length_before),
            false => self.next_offset = record.offset.saturating_add(1),
        }
        !self.is_full
    }

    fn put_record(&mut self, record: &Record<'_>) {
        let (topic, partition, offset) = (self.topic, self.partition, record.offset);
        let opening = match (self.style.is_stream, self.text.is_empty()) {
            (true, _) => format!("id: {offset}\ndata: "),
            (false, true) => "[".to_owned(),
            (false, false) => ",\n".to_owned(),
        };
        let _infallible: std::fmt::Result = write!(
            self.text,
            "{opening}{{\"topic\":\"{topic}\",\"partition\":{partition},\"offset\":{offset},\
             \"timestamp\":{}",
            record.timestamp
        );
        self.put_member("key", record.key);
        self.put_member("value", record.value);
        for (index, header) in record.headers.enumerate() {
            let opening = if index == 0 { ",\"headers\":[" } else { "," };
            let name = json::string(&String::from_utf8_lossy(header.key));
            self.text.extend([opening, "{\"name\":", &name]);
            self.put_member("value", header.value);
            self.text.push('}');
        }
        let headers_end = if record.headers.count_left() > 0 {
            "]"
        } else {
            ""
        };
        let end = if self.style.is_stream { "}\n\n" } else { "}" };
        self.text.extend([headers_end, end]);
    }

    fn put_member(&mut self, name: &str, bytes: Option<&[u8]>) {
        self.text.extend([",\"", name, "\":"]);
        let Some(bytes) = bytes else {
            return self.text.push_str("null");
        };
        let is_json = self.style.encoding == Encoding::Json;
        // An escaped control character would take six bytes.
        let is_control = |byte: &u8| *byte < b' ' && !b"\t\r\n".contains(byte);
        let text = (is_json && !bytes.iter().any(is_control)).then(|| str::from_utf8(bytes));
        let encoding = match text {
            // In valid JSON a line break can only be white space.
            Some(Ok(text)) if text.trim_ascii() != "null" && json::is_strict(text) => {
                return self.text.extend(text.split(['\r', '\n']));
            }
            Some(Ok(text)) => {
                self.text.push_str(&json::string(text));
                "text"
            }
            Some(Err(_)) | None => {
                self.text.push('"');
                BASE64.encode_string(bytes, &mut self.text);
                self.text.push('"');
                "base64"
            }
        };
        if is_json {
            (self.text).extend([",\"", name, "_encoding\":\"", encoding, "\""]);
        }
    }
}
