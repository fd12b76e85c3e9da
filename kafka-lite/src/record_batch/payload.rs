//! The payload of a record on its own: key, value and headers in the encoding of the record format.
//!
//! Transforms exchange records with WebAssembly modules in this form.

use super::record::{Record, RecordHeader, take_headers, take_nullable};
use super::varint::put_varlong;

/// Appends the payload of a record to `out`.
pub fn encode_payload<'a>(
    out: &mut Vec<u8>,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: impl Iterator<Item = RecordHeader<'a>> + Clone,
) {
    put_nullable(out, key);
    put_nullable(out, value);
    put_length(out, headers.clone().count());
    for header in headers {
        put_nullable(out, Some(header.key));
        put_nullable(out, header.value);
    }
}

/// Reads exactly one payload. Offset and timestamp of the result are zero.
///
/// # Errors
/// The name of the field that is invalid.
pub fn decode_payload(mut bytes: &[u8]) -> Result<Record<'_>, &'static str> {
    Ok(Record {
        offset: 0,
        offset_delta: 0,
        timestamp: 0,
        key: take_nullable(&mut bytes).ok_or("key")?,
        value: take_nullable(&mut bytes).ok_or("value")?,
        headers: take_headers(bytes)?,
    })
}

/// Splits off a field that is prefixed with its length, as a key is; `None` if it is null or cut.
pub fn take_field<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    take_nullable(rest)?
}

fn put_nullable(out: &mut Vec<u8>, field: Option<&[u8]>) {
    let Some(field) = field else {
        return put_varlong(out, -1);
    };
    put_length(out, field.len());
    out.extend_from_slice(field);
}

fn put_length(out: &mut Vec<u8>, length: usize) {
    put_varlong(out, i64::try_from(length).unwrap_or(i64::MAX));
}

#[cfg(test)]
mod tests {
    use super::{RecordHeader, decode_payload, encode_payload};

    #[test]
    fn a_payload_reads_back_and_a_cut_or_padded_one_is_refused() {
        let (key, value) = (&b"h"[..], None);
        let headers = [RecordHeader { key, value }];
        let mut bytes = Vec::new();
        encode_payload(&mut bytes, None, Some(b"ab"), headers.into_iter());
        assert_eq!(bytes, b"\x01\x04ab\x02\x02h\x01");
        let record = decode_payload(&bytes).unwrap();
        assert_eq!((record.key, record.value), (None, Some(&b"ab"[..])));
        assert!(record.headers.eq(headers));
        for length in 0..bytes.len() {
            decode_payload(&bytes[..length]).unwrap_err();
        }
        bytes.push(0);
        assert_eq!(decode_payload(&bytes), Err("end of record"));
    }
}
