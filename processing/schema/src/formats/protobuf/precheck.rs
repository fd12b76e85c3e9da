//! Bounds on Protobuf text and encoded messages, checked before the library sees them.

use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};

use crate::formats::bounds::{check_elements, varint};
use crate::limits::NESTING_MAX;

/// Bytes of a full name. The library stores one for each field.
const NAME_BYTES_MAX: usize = 512;

/// What a statement costs the parser, in elements.
const STATEMENT_ELEMENTS: usize = 4;

/// Checks the nesting of brackets and of dotted names; returns the number of elements.
pub(super) fn text(text: &str) -> Result<usize, String> {
    let (mut depth, mut dots, mut elements) = (0_usize, 0, 0);
    let mut rest = text.as_bytes();
    while let Some(byte) = rest.split_off_first() {
        match (byte, rest.first()) {
            (b'/', Some(b'/')) => skip_past(&mut rest, b"\n"),
            (b'/', Some(b'*')) => {
                rest.split_off_first();
                let comment = rest;
                skip_past(&mut rest, b"*/");
                // This check and the parser must agree on whether comments nest.
                let comment = comment
                    .get(..comment.len() - rest.len())
                    .unwrap_or_default();
                if comment.windows(2).any(|pair| pair == b"/*") {
                    return Err("a block comment contains \"/*\"".to_owned());
                }
            }
            (b'#', _) => return Err("'#' begins no comment in a .proto file".to_owned()),
            (b'"' | b'\'', _) => skip_string(&mut rest, *byte),
            (b'{' | b'[' | b'<' | b'(', _) => (depth, elements) = (depth + 1, elements + 1),
            (b'}' | b']' | b'>' | b')', _) => depth = depth.saturating_sub(1),
            (b'.', _) => (dots, elements) = (dots + 1, elements + usize::from(depth > 1)),
            (b'=', _) => (dots, elements) = (0, elements + STATEMENT_ELEMENTS),
            (b';' | b',' | b':', _) => (dots, elements) = (0, elements + 1),
            _ => {}
        }
        if depth.max(dots) > NESTING_MAX {
            return Err(format!(
                "it has more than {NESTING_MAX} levels of brackets or names"
            ));
        }
    }
    Ok(elements)
}

fn skip_past(rest: &mut &[u8], end: &[u8]) {
    let found = rest.windows(end.len()).position(|window| window == end);
    *rest = found
        .and_then(|at| rest.get(at + end.len()..))
        .unwrap_or_default();
}

/// A line break ends a string, as it does for the parser.
fn skip_string(rest: &mut &[u8], quote: u8) {
    while let Some(&byte) = rest.split_off_first() {
        if byte == quote || byte == b'\n' {
            return;
        }
        if byte == b'\\' && rest.first() != Some(&b'\n') {
            rest.split_off_first();
        }
    }
}

pub(super) fn names(file: &FileDescriptorProto) -> Result<(), String> {
    fn longest(message: &DescriptorProto) -> usize {
        let nested = message.nested_type.iter().map(longest);
        let enums = message.enum_type.iter().map(|one| one.name().len());
        1 + message.name().len() + nested.chain(enums).max().unwrap_or(0)
    }
    let services = file.service.iter().map(|one| one.name().len());
    let enums = file.enum_type.iter().map(|one| one.name().len());
    let longest = file
        .message_type
        .iter()
        .map(longest)
        .chain(services)
        .chain(enums)
        .max();
    if file.package().len() + longest.unwrap_or(0) > NAME_BYTES_MAX {
        return Err(format!("a full name has more than {NAME_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// The library takes for granted that the entry of a map has a key and a value.
pub(super) fn map_entries(messages: &[DescriptorProto]) -> Result<(), String> {
    messages.iter().try_for_each(|message| {
        let is_entry = message.options.as_ref().is_some_and(|options| {
            let mut written = options.uninterpreted_option.iter();
            options.map_entry()
                || written.any(|one| {
                    one.identifier_value() == "true"
                        && matches!(&one.name[..], [name] if name.name_part == "map_entry")
                })
        });
        if is_entry && !message.field.iter().map(|field| field.number()).eq([1, 2]) {
            let name = message.name();
            return Err(format!(
                "the map entry {name} must have just the fields 1 and 2"
            ));
        }
        map_entries(&message.nested_type)
    })
}

/// Checks an encoded message without its schema: whatever may be a nested message counts as one.
/// That covers the contents of `Any`, for which the library starts counting levels again.
pub(super) fn encoded(bytes: &[u8]) -> Result<(), String> {
    // A packed number may take one byte here and 32 once decoded.
    walk(bytes, 0, &mut (bytes.len() >> 4))
}

fn walk(mut bytes: &[u8], mut depth: usize, elements: &mut usize) -> Result<(), String> {
    let floor = depth;
    while let Some(tag) = varint(&mut bytes).filter(|tag| *tag >= 8) {
        if depth > 3 * NESTING_MAX {
            return Err(format!("it has more than {} levels", 3 * NESTING_MAX));
        }
        let length = match tag & 7 {
            0 => varint(&mut bytes).map(|_| 0),
            1 => Some(8),
            2 => varint(&mut bytes).and_then(|length| usize::try_from(length).ok()),
            3 => {
                (depth, *elements) = (depth + 1, *elements + 1);
                Some(0)
            }
            4 if depth > floor => {
                depth -= 1;
                Some(0)
            }
            5 => Some(4),
            _ => None,
        };
        let Some(field) = length.and_then(|length| bytes.split_off(..length)) else {
            break;
        };
        if tag & 7 == 2 {
            *elements += 1;
            walk(field, depth + 1, elements)?;
        }
        check_elements(*elements)?;
    }
    Ok(())
}
