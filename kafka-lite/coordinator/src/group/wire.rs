//! Reads and writes the primitive types of the `__consumer_offsets` records.
//!
//! What it is        big-endian integers, strings, bytes and arrays, in the plain and in the
//!                   compact form (KIP-482).
//! What it is not    the codec of requests: these records live on disk and have their own versions.
//! Invariants        1. a length is checked against what is left before anything is allocated.
//! Source            <https://kafka.apache.org/protocol#protocol_types>; KIP-482.

use std::borrow::Cow;

use bytes::Bytes;
use kafka_lite::primitive::{Decoder, Text, Uuid, Wire};
use thiserror::Error;

/// A record of `__consumer_offsets` whose bytes do not fit its format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("corrupt __consumer_offsets record: invalid field {field}")]
pub struct RecordError {
    /// The field at which reading failed.
    pub field: &'static str,
}

/// A [`Decoder`] whose errors name the field of the record.
pub(super) struct Reader<'a>(Decoder<'a>);

impl<'a> Reader<'a> {
    /// Starts at the first byte, with plain lengths.
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self(Decoder::new(bytes, 0, false))
    }

    /// Changes to compact lengths and tagged fields from here on.
    pub(super) const fn set_flexible(&mut self, flexible: bool) {
        self.0.set_flexible(flexible);
    }

    fn read<T: Wire<'a>>(&mut self, field: &'static str) -> Result<T, RecordError> {
        T::decode(&mut self.0).map_err(|_| RecordError { field })
    }

    /// Reads an int8.
    pub(super) fn int8(&mut self, field: &'static str) -> Result<i8, RecordError> {
        self.read(field)
    }

    /// Reads the 16 bytes of an id.
    pub(super) fn uuid(&mut self, field: &'static str) -> Result<Uuid, RecordError> {
        self.read(field)
    }

    /// Reads a big-endian int16.
    pub(super) fn int16(&mut self, field: &'static str) -> Result<i16, RecordError> {
        self.read(field)
    }

    /// Reads a big-endian int32.
    pub(super) fn int32(&mut self, field: &'static str) -> Result<i32, RecordError> {
        self.read(field)
    }

    /// Reads a big-endian int64.
    pub(super) fn int64(&mut self, field: &'static str) -> Result<i64, RecordError> {
        self.read(field)
    }

    /// Returns their number.
    pub(super) fn skip_nullable_bytes(
        &mut self,
        field: &'static str,
    ) -> Result<usize, RecordError> {
        Ok(self.read::<Option<&[u8]>>(field)?.map_or(0, <[u8]>::len))
    }

    /// Reads a string that may be null.
    pub(super) fn nullable_string(
        &mut self,
        field: &'static str,
    ) -> Result<Option<String>, RecordError> {
        match self.read::<Option<Text<'_>>>(field)? {
            // The decoder has replaced bytes that are not UTF-8.
            Some(Cow::Owned(_)) => Err(RecordError { field }),
            text => Ok(text.map(Cow::into_owned)),
        }
    }

    /// Reads a string.
    pub(super) fn string(&mut self, field: &'static str) -> Result<String, RecordError> {
        self.nullable_string(field)?.ok_or(RecordError { field })
    }

    /// Reads bytes; null counts as empty.
    pub(super) fn bytes(&mut self, field: &'static str) -> Result<Bytes, RecordError> {
        let bytes = self.read::<Option<&[u8]>>(field)?;
        Ok(Bytes::copy_from_slice(bytes.unwrap_or_default()))
    }

    /// Reads the length of an array whose elements take at least `element_bytes_min` each.
    pub(super) fn array_length(
        &mut self,
        field: &'static str,
        element_bytes_min: usize,
    ) -> Result<usize, RecordError> {
        let count = self.0.array_count(element_bytes_min);
        Ok(count.map_err(|_| RecordError { field })?.unwrap_or(0))
    }

    /// Skips the tagged fields that end a struct of a flexible version.
    pub(super) fn skip_tags(&mut self) -> Result<(), RecordError> {
        self.tags(|_, _| Ok(()))
    }

    /// Gives `read` each tagged field at the end of a struct of a flexible version.
    pub(super) fn tags(
        &mut self,
        mut read: impl FnMut(u32, Self) -> Result<(), RecordError>,
    ) -> Result<(), RecordError> {
        if !self.0.is_flexible() {
            return Ok(());
        }
        let count = self.0.tagged_field_count();
        let corrupt = |_| RecordError { field: "tag" };
        for _ in 0..count.map_err(|_| RecordError { field: "tags" })? {
            let (tag, length) = self.0.tagged_field().map_err(corrupt)?;
            let value = self.0.take(length).map_err(corrupt)?;
            read(tag, Self(Decoder::new(value, 0, true)))?;
        }
        Ok(())
    }
}

/// Puts fields after each other, with plain lengths unless it is made flexible.
#[derive(Default)]
pub(super) struct Writer {
    bytes: Vec<u8>,
    flexible: bool,
}

impl Writer {
    /// Starts with a version prefix.
    pub(super) fn with_version(version: i16) -> Self {
        let mut writer = Self::default();
        writer.int16(version);
        writer
    }

    /// Changes to compact lengths from here on.
    pub(super) const fn flexible(mut self) -> Self {
        self.flexible = true;
        self
    }

    fn unsigned_varint(&mut self, mut value: usize) {
        loop {
            let [low, ..] = value.to_le_bytes();
            value >>= 7;
            if value == 0 {
                return self.bytes.push(low);
            }
            self.bytes.push(low | 0x80);
        }
    }

    /// Writes the tagged fields that end a struct, in ascending order of their tags.
    pub(super) fn tags(&mut self, fields: &[(u32, Bytes)]) {
        self.unsigned_varint(fields.len());
        for (tag, field) in fields {
            self.unsigned_varint(*tag as usize);
            self.unsigned_varint(field.len());
            self.bytes.extend_from_slice(field);
        }
    }

    /// Writes an int8.
    pub(super) fn int8(&mut self, value: i8) {
        self.bytes.push(value.cast_unsigned());
    }

    /// Writes the 16 bytes of an id.
    pub(super) fn uuid(&mut self, value: Uuid) {
        self.bytes.extend_from_slice(&value.0);
    }

    /// Writes a big-endian int16.
    pub(super) fn int16(&mut self, value: i16) {
        self.bytes.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes a big-endian int32.
    pub(super) fn int32(&mut self, value: i32) {
        self.bytes.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes a big-endian int64.
    pub(super) fn int64(&mut self, value: i64) {
        self.bytes.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes a string; what is beyond 32,767 bytes is cut (names are refused long before).
    pub(super) fn string(&mut self, value: &str) {
        let end = (0..=value.len().min(MAX_STRING_BYTES))
            .rev()
            .find(|&end| value.is_char_boundary(end));
        let text = value.get(..end.unwrap_or(0)).unwrap_or_default();
        match self.flexible {
            true => self.count(text.len()),
            false => self.int16(i16::try_from(text.len()).unwrap_or(i16::MAX)),
        }
        self.bytes.extend_from_slice(text.as_bytes());
    }

    /// Writes a string that may be null.
    pub(super) fn nullable_string(&mut self, value: Option<&str>) {
        match value {
            Some(value) => self.string(value),
            None if self.flexible => self.unsigned_varint(0),
            None => self.int16(-1),
        }
    }

    /// Writes bytes.
    ///
    /// # Panics
    /// Above 2 GiB, which no request can carry.
    pub(super) fn byte_array(&mut self, value: &[u8]) {
        self.count(value.len());
        self.bytes.extend_from_slice(value);
    }

    /// Writes the length of an array.
    ///
    /// # Panics
    /// Above 2^31 elements, which no request can carry.
    pub(super) fn count(&mut self, count: usize) {
        if self.flexible {
            return self.unsigned_varint(count + 1);
        }
        let count = i32::try_from(count);
        assert!(count.is_ok(), "a length above i32::MAX reached a record");
        self.int32(count.unwrap_or_default());
    }

    /// Returns what was written.
    pub(super) fn finish(self) -> Bytes {
        Bytes::from(self.bytes)
    }
}

const MAX_STRING_BYTES: usize = 32_767;
