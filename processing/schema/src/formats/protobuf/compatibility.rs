//! Whether a reader's `.proto` file can read all messages of a writer's.
//!
//! Fields match by number, so they may be added, removed and renamed.

use std::collections::BTreeSet;

use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor, OneofDescriptor};

use super::Protobuf;

pub(in crate::formats) fn check(reader: &Protobuf, writer: &Protobuf) -> Vec<String> {
    let (to, from) = (reader.file.package_name(), writer.file.package_name());
    if to != from {
        return vec![format!("the package \"{from}\" has become \"{to}\"")];
    }
    let (mut reasons, mut seen) = (Vec::new(), BTreeSet::new());
    let mut pending: Vec<MessageDescriptor> = writer.file.messages().collect();
    while let Some(written) = pending.pop() {
        if !seen.insert(written.full_name().to_owned()) {
            continue;
        }
        let Some(read) = reader
            .file
            .parent_pool()
            .get_message_by_name(written.full_name())
        else {
            reasons.push(format!("the message {} is missing", written.full_name()));
            continue;
        };
        pending.extend(
            written
                .child_messages()
                .filter(|child| !child.is_map_entry()),
        );
        // A message of another file counts only while a field uses it.
        let shared = written
            .fields()
            .filter(|field| read.get_field(field.number()).is_some());
        let used = shared.filter_map(|field| element(&field).as_message().cloned());
        pending.extend(used);
        check_fields(&read, &written, &mut reasons);
        check_oneofs(&read, &written, &mut reasons);
    }
    reasons
}

/// The type of a field, or of a map's values.
fn element(field: &FieldDescriptor) -> Kind {
    let kind = field.kind();
    let entry = kind.as_message().filter(|_| field.is_map());
    entry.map_or_else(
        || kind.clone(),
        |entry| entry.map_entry_value_field().kind(),
    )
}

/// Types of one group have the same encoding.
fn group(kind: &Kind) -> String {
    let name = match kind {
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => {
            "a varint"
        }
        Kind::Sint32 | Kind::Sint64 => "a zigzag varint",
        Kind::Fixed32 | Kind::Sfixed32 => "fixed32",
        Kind::Fixed64 | Kind::Sfixed64 => "fixed64",
        Kind::String | Kind::Bytes => "a string or bytes",
        Kind::Float => "float",
        Kind::Double => "double",
        Kind::Message(entry) if entry.is_map_entry() => {
            let plain = |field: FieldDescriptor| {
                let kind = field.kind();
                let message = kind.as_message().map(|one| one.full_name().to_owned());
                message.unwrap_or_else(|| group(&kind))
            };
            let parts: Vec<String> = entry.fields().map(plain).collect();
            return format!("a map of {}", parts.join(" to "));
        }
        Kind::Message(message) => message.full_name(),
    };
    name.to_owned()
}

fn is_required(field: &FieldDescriptor) -> bool {
    field.cardinality() == Cardinality::Required
}

fn check_fields(read: &MessageDescriptor, written: &MessageDescriptor, reasons: &mut Vec<String>) {
    for field in read.fields() {
        let (name, source) = (field.full_name(), written.get_field(field.number()));
        if is_required(&field) && !source.as_ref().is_some_and(is_required) {
            reasons.push(format!("the required field {name} may not be written"));
        }
        let Some(source) = source else { continue };
        let (to, from) = (group(&field.kind()), group(&source.kind()));
        if to != from {
            reasons.push(format!("the field {name} is {to} instead of {from}"));
        } else if source.is_packed() && !field.is_list() {
            reasons.push(format!("the field {name} is no longer repeated"));
        }
    }
    for field in written
        .fields()
        .filter(|one| is_required(one) && read.get_field(one.number()).is_none())
    {
        reasons.push(format!(
            "the required field {} is missing",
            field.full_name()
        ));
    }
}

fn oneof(field: &FieldDescriptor) -> Option<OneofDescriptor> {
    field
        .containing_oneof()
        .filter(|oneof| !oneof.is_synthetic())
}

fn check_oneofs(read: &MessageDescriptor, written: &MessageDescriptor, reasons: &mut Vec<String>) {
    for field in written.fields().filter(|field| oneof(field).is_some()) {
        if read.get_field(field.number()).is_none() {
            reasons.push(format!("the oneof member {} is missing", field.full_name()));
        }
    }
    for group in read.oneofs() {
        // Fields that could be set together must not exclude each other now.
        let sources = group
            .fields()
            .filter_map(|field| written.get_field(field.number()));
        let origin = |source: FieldDescriptor| {
            oneof(&source).map_or_else(|| source.name().to_owned(), |oneof| oneof.name().to_owned())
        };
        if sources.map(origin).collect::<BTreeSet<_>>().len() > 1 {
            reasons.push(format!(
                "the oneof {} joins fields that were independent",
                group.full_name()
            ));
        }
    }
}
