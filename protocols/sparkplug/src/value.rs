//! Sparkplug's data types, and the scalars and arrays that have them.

use crate::Error;
use crate::json::{Json, Written};
use crate::wire::{Field, WRONG_TYPE};

/// By their numbers.
const TYPE_NAMES: [&str; 35] = [
    "Unknown",
    "Int8",
    "Int16",
    "Int32",
    "Int64",
    "UInt8",
    "UInt16",
    "UInt32",
    "UInt64",
    "Float",
    "Double",
    "Boolean",
    "String",
    "DateTime",
    "Text",
    "UUID",
    "DataSet",
    "Bytes",
    "File",
    "Template",
    "PropertySet",
    "PropertySetList",
    "Int8Array",
    "Int16Array",
    "Int32Array",
    "Int64Array",
    "UInt8Array",
    "UInt16Array",
    "UInt32Array",
    "UInt64Array",
    "FloatArray",
    "DoubleArray",
    "BooleanArray",
    "StringArray",
    "DateTimeArray",
];

const RAGGED: Error = Error::Malformed("the length of an array does not fit its type");

fn type_name(data_type: u64) -> Option<&'static str> {
    TYPE_NAMES.get(usize::try_from(data_type).ok()?).copied()
}

/// The name of a type, or the number of one from a later specification.
pub(crate) fn put_type(json: &mut Json<'_>, data_type: u64) -> Written {
    match type_name(data_type) {
        Some(name) => json.value(name),
        None => json.value(&data_type),
    }
}

/// The six fields that every value begins with: int, long, float, double, boolean and string.
pub(crate) type Scalars<'a> = [Option<Field<'a>>; 6];

/// Writes the scalar that is set, or `null`.
pub(crate) fn put_scalar(json: &mut Json<'_>, scalars: Scalars<'_>, data_type: u64) -> Written {
    match scalars {
        [Some(int), ..] => put_integer(json, int.number()?, data_type, 32),
        [_, Some(long), ..] => put_integer(json, long.number()?, data_type, 64),
        [_, _, Some(Field::Fixed32(bits)), ..] => json.float(f32::from_bits(bits)),
        [.., Some(Field::Fixed64(bits)), _, _] => json.float(f64::from_bits(bits)),
        [.., Some(boolean), _] => json.value(&(boolean.number()? != 0)),
        [.., Some(text)] => json.text(text.bytes()?),
        [None, None, None, None, None, None] => json.value(&()),
        _ => Err(WRONG_TYPE),
    }
}

/// Signed numbers travel as two's complement, of their own width or of the field's.
fn put_integer(json: &mut Json<'_>, number: u64, data_type: u64, field_bits: u32) -> Written {
    let bits = match type_name(data_type) {
        Some("Int8") => 8,
        Some("Int16") => 16,
        Some("Int32") => 32,
        Some("Int64" | "DateTime") => field_bits,
        _ => return json.value(&(number & (u64::MAX >> (u64::BITS - field_bits)))),
    };
    let unused = u64::BITS - bits;
    json.value(&((number << unused).cast_signed() >> unused))
}

/// Writes a metric's bytes: an array in little-endian order, or else base64.
pub(crate) fn put_bytes(json: &mut Json<'_>, bytes: &[u8], data_type: u64) -> Written {
    match type_name(data_type).unwrap_or_default() {
        "Int8Array" => put_each(json, bytes, |json, one| json.value(&i8::from_le_bytes(one))),
        "Int16Array" => put_each(json, bytes, |json, one| {
            json.value(&i16::from_le_bytes(one))
        }),
        "Int32Array" => put_each(json, bytes, |json, one| {
            json.value(&i32::from_le_bytes(one))
        }),
        "Int64Array" | "DateTimeArray" => put_each(json, bytes, |json, one| {
            json.value(&i64::from_le_bytes(one))
        }),
        "UInt8Array" => put_each(json, bytes, |json, one| json.value(&u8::from_le_bytes(one))),
        "UInt16Array" => put_each(json, bytes, |json, one| {
            json.value(&u16::from_le_bytes(one))
        }),
        "UInt32Array" => put_each(json, bytes, |json, one| {
            json.value(&u32::from_le_bytes(one))
        }),
        "UInt64Array" => put_each(json, bytes, |json, one| {
            json.value(&u64::from_le_bytes(one))
        }),
        "FloatArray" => put_each(json, bytes, |json, one| json.float(f32::from_le_bytes(one))),
        "DoubleArray" => put_each(json, bytes, |json, one| json.float(f64::from_le_bytes(one))),
        "BooleanArray" => put_booleans(json, bytes),
        "StringArray" => json.array(bytes.split_inclusive(|byte| *byte == 0), |json, text| {
            json.text(text.strip_suffix(&[0]).unwrap_or(text))
        }),
        _ => json.base64(bytes),
    }
}

fn put_each<'a, const N: usize>(
    json: &mut Json<'a>,
    bytes: &[u8],
    put: fn(&mut Json<'a>, [u8; N]) -> Written,
) -> Written {
    let (elements, []) = bytes.as_chunks() else {
        return Err(RAGGED);
    };
    json.array(elements.iter().copied(), put)
}

/// A count of four bytes, then the bits, the most significant first.
fn put_booleans(json: &mut Json<'_>, bytes: &[u8]) -> Written {
    let (count, packed) = bytes.split_first_chunk().ok_or(RAGGED)?;
    let count = usize::try_from(u32::from_le_bytes(*count)).map_err(|_| RAGGED)?;
    if count.div_ceil(8) > packed.len() {
        return Err(RAGGED);
    }
    let bits = packed
        .iter()
        .flat_map(|byte| (0..8).map(move |bit| byte & (0x80 >> bit) != 0));
    json.array(bits.take(count), |json, bit| json.value(&bit))
}
