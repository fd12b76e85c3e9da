//! Protobuf schemas, as text or as a file descriptor in base64.
//!
//! A descriptor is first printed as text, so the library links only what its own parser has made.

mod bundled;
mod compatibility;
mod precheck;
mod print;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
pub(super) use compatibility::check;
use print::Maps;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FileDescriptor, MessageDescriptor, SerializeOptions,
};
use protox::file::File;

use super::bounds::{self, zigzag};
use crate::definition::Bundle;
use crate::limits::{DECODED_BYTES_MAX, SCHEMA_BYTES_MAX};

/// The name of the schema's own file, which clients replace.
const FILE_NAME: &str = "default";

const DESCRIPTOR_TYPE: &str = "google.protobuf.FileDescriptorProto";

pub(super) struct Protobuf {
    file: FileDescriptor,
    /// The text for a schema that came as a descriptor.
    pub(super) printed: Option<String>,
    /// About the memory of the bundled files that it imports.
    pub(super) bundled_bytes: usize,
}

pub(super) fn parse(bundle: &Bundle) -> Result<(Protobuf, String), String> {
    let mut linker = Linker::default();
    for dependency in &bundle.dependencies {
        let name = &dependency.reference.name;
        // Clients may register Google's files too; the library needs its own copies.
        if linker.pool.get_file_by_name(name).is_none() && bundled::google(name).is_none() {
            let added = linker.add(name, &dependency.definition.text);
            added.map_err(|reason| format!("the reference \"{name}\": {reason}"))?;
        }
    }
    let text = &bundle.definition.text;
    let file = linker.add(FILE_NAME, text)?;
    let linked = read_descriptor(&linker.pool, &file.encode_to_vec())?;
    let normal_form = print::file(&linked, Maps::Short)?;
    let printed = as_descriptor(text).map(|_| print::file(&linked, Maps::Countable));
    let schema = Protobuf {
        file,
        printed: printed.transpose()?,
        bundled_bytes: linker.bundled_bytes,
    };
    Ok((schema, normal_form))
}

fn as_descriptor(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text.trim()).ok()
}

/// Decodes a descriptor, with the custom options that `pool` defines.
fn read_descriptor(pool: &DescriptorPool, bytes: &[u8]) -> Result<DynamicMessage, String> {
    let google = || DescriptorPool::global().get_message_by_name(DESCRIPTOR_TYPE);
    let own = pool.get_message_by_name(DESCRIPTOR_TYPE);
    let own = own.filter(|one| bundled::google(one.parent_file().name()).is_some());
    let message = own.or_else(google).ok_or("descriptor.proto is missing")?;
    precheck::encoded(bytes)?;
    let decoded = DynamicMessage::decode(message, bytes);
    decoded.map_err(|error| format!("it is neither .proto text nor a file descriptor: {error}"))
}

#[derive(Default)]
struct Linker {
    pool: DescriptorPool,
    elements: usize,
    bundled_bytes: usize,
}

impl Linker {
    fn add(&mut self, name: &str, text: &str) -> Result<FileDescriptor, String> {
        let Some(bytes) = as_descriptor(text) else {
            return self.add_text(name, text);
        };
        // Custom options can be read only once the files that define them are linked, and this
        // file may be one of them.
        let first = print::file(&read_descriptor(&self.pool, &bytes)?, Maps::Short)?;
        let mut trial = Self {
            pool: self.pool.clone(),
            ..*self
        };
        trial.add_text(name, &first)?;
        self.add_text(
            name,
            &print::file(&read_descriptor(&trial.pool, &bytes)?, Maps::Short)?,
        )
    }

    fn add_text(&mut self, name: &str, text: &str) -> Result<FileDescriptor, String> {
        if text.len() > 2 * SCHEMA_BYTES_MAX {
            return Err(format!("as text it has more than {SCHEMA_BYTES_MAX} bytes"));
        }
        self.elements += precheck::text(text)?;
        bounds::check_elements(self.elements)?;
        // The debug form has the line and column.
        let file = File::from_source(name, text).map_err(|error| format!("{error:?}"))?;
        let mut descriptor = file.file_descriptor_proto().clone();
        drop(file);
        descriptor.source_code_info = None;
        for import in &descriptor.dependency {
            self.add_bundled(import)?;
        }
        precheck::names(&descriptor)?;
        if self.pool.get_file_by_name(name).is_some() {
            return Err(format!("the file {name} is defined twice"));
        }
        precheck::map_entries(&descriptor.message_type)?;
        // Kafka Connect uses Confluent's options without importing their file.
        let may_lack_import = text.contains("confluent.")
            && name != bundled::META
            && descriptor.dependency.iter().all(|one| one != bundled::META);
        let second = may_lack_import.then(|| descriptor.clone());
        let mut linked = self.pool.add_file_descriptor_proto(descriptor);
        if let (Err(_), Some(mut descriptor)) = (&linked, second) {
            self.add_bundled(bundled::META)?;
            descriptor.dependency.push(bundled::META.to_owned());
            linked = self.pool.add_file_descriptor_proto(descriptor);
        }
        linked.map_err(|error| error.to_string())?;
        self.pool
            .get_file_by_name(name)
            .ok_or_else(|| format!("the file {name} was not linked"))
    }

    fn add_bundled(&mut self, name: &str) -> Result<(), String> {
        if self.pool.get_file_by_name(name).is_some() {
            return Ok(());
        }
        if let Some(file) = bundled::google(name) {
            for import in file.dependencies() {
                self.add_bundled(import.name())?;
            }
            let descriptor = file.file_descriptor_proto().clone();
            self.bundled_bytes += 32 * file.encode_to_vec().len();
            return self
                .pool
                .add_file_descriptor_proto(descriptor)
                .map_err(|error| error.to_string());
        }
        let missing = || format!("the import \"{name}\" is not among the schema's references");
        self.add_text(name, &bundled::text(name).ok_or_else(missing)?)
            .map(drop)
    }
}

impl Protobuf {
    pub(super) fn serialized(&self) -> String {
        STANDARD.encode(self.file.encode_to_vec())
    }

    pub(super) fn record_names(&self) -> Vec<String> {
        let all = self.file.parent_pool().all_messages();
        let own = all.filter(|one| one.parent_file() == self.file && !one.is_map_entry());
        own.map(|one| one.full_name().to_owned()).collect()
    }

    pub(super) fn may_have_written(&self, mut payload: &[u8]) -> bool {
        self.message(&mut payload).is_some_and(|message| {
            message.is_map_entry()
                || precheck::encoded(payload).is_err()
                || DynamicMessage::decode(message, payload).is_ok()
        })
    }

    /// Reads the indexes that follow the schema id: a path to a message, or 0 for the first one.
    fn message(&self, payload: &mut &[u8]) -> Option<MessageDescriptor> {
        let mut next = || usize::try_from(zigzag(payload)?).ok();
        let count = next()?;
        let mut message = self
            .file
            .messages()
            .nth(if count == 0 { 0 } else { next()? })?;
        for _ in 1..count {
            let child = message.child_messages().nth(next()?)?;
            message = child;
        }
        Some(message)
    }
}

pub(super) fn decode(schema: &Protobuf, mut payload: &[u8]) -> Result<String, String> {
    let message = schema
        .message(&mut payload)
        .filter(|message| !message.is_map_entry())
        .ok_or("its message indexes name no message")?;
    precheck::encoded(payload)?;
    let message = DynamicMessage::decode(message, payload).map_err(|error| error.to_string())?;
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .skip_default_fields(false);
    let mut serializer = serde_json::Serializer::new(Bounded(Vec::new()));
    let written = message.serialize_with_options(&mut serializer, &options);
    written.map_err(|error| error.to_string())?;
    String::from_utf8(serializer.into_inner().0).map_err(|error| error.to_string())
}

/// Output that fails beyond [`DECODED_BYTES_MAX`].
struct Bounded(Vec<u8>);

impl std::io::Write for Bounded {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if self.0.len() + bytes.len() > DECODED_BYTES_MAX {
            let reason = format!("its JSON has more than {DECODED_BYTES_MAX} bytes");
            return Err(std::io::Error::other(reason));
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
