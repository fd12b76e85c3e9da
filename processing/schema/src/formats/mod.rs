//! One interface over the three formats.

mod avro;
mod bounds;
mod json;
mod protobuf;

use crate::definition::{Bundle, Format};
use crate::limits::{DECODED_BYTES_MAX, SCHEMA_BYTES_MAX};

/// A parsed schema takes up to about this many times the size of its text.
const EXPANSION: usize = 24;

enum Tree {
    Avro(avro::Avro),
    Protobuf(protobuf::Protobuf),
    Json(json::Json),
}

/// A schema with its references resolved. All methods need a stack of
/// [`STACK_BYTES`](crate::limits::STACK_BYTES). The broker calls them only through a
/// [`Parser`](crate::parser::Parser).
pub struct Parsed {
    tree: Tree,
    normal_form: String,
    text_bytes: usize,
}

impl Parsed {
    /// Parses a schema.
    ///
    /// # Errors
    /// What is wrong with it, and where.
    pub fn new(bundle: &Bundle) -> Result<Self, String> {
        let (format, text_bytes) = (bundle.definition.format, bundle.bytes());
        if text_bytes > SCHEMA_BYTES_MAX {
            return Err(format!("it has more than {SCHEMA_BYTES_MAX} bytes"));
        }
        let mut dependencies = bundle.dependencies.iter();
        if let Some(other) = dependencies.find(|one| one.definition.format != format) {
            let (name, format) = (&other.reference.name, format.name());
            return Err(format!("the reference \"{name}\" is not of type {format}"));
        }
        let (tree, normal_form) = match format {
            Format::Avro => avro::parse(bundle).map(|(one, form)| (Tree::Avro(one), form)),
            Format::Protobuf => {
                protobuf::parse(bundle).map(|(one, form)| (Tree::Protobuf(one), form))
            }
            Format::Json => json::parse(bundle).map(|(one, form)| (Tree::Json(one), form)),
        }?;
        Ok(Self {
            tree,
            normal_form,
            text_bytes,
        })
    }

    /// The text that all spellings of this schema share. Ids depend on it, so it never changes.
    #[must_use]
    pub fn normal_form(&self) -> &str {
        &self.normal_form
    }

    /// About the memory that it takes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let extra = match &self.tree {
            Tree::Avro(_) => 0,
            Tree::Protobuf(schema) => schema.bundled_bytes,
            Tree::Json(schema) => schema.pattern_bytes(),
        };
        4096 + EXPANSION * self.text_bytes + extra
    }

    /// Why this schema cannot read what `writer` writes; empty if it can.
    #[must_use]
    pub fn incompatibilities(&self, writer: &Self) -> Vec<String> {
        let result = match (&self.tree, &writer.tree) {
            (Tree::Avro(reader), Tree::Avro(writer)) => avro::check(reader, writer),
            (Tree::Json(reader), Tree::Json(writer)) => json::check(reader, writer),
            (Tree::Protobuf(reader), Tree::Protobuf(writer)) => {
                return protobuf::check(reader, writer);
            }
            _ => Err("the schemas are of different types".to_owned()),
        };
        result.err().into_iter().collect()
    }

    /// The JSON of a key or value, given the bytes after its schema id.
    ///
    /// # Errors
    /// It does not follow the schema, or is too large.
    pub fn decode(&self, payload: &[u8]) -> Result<String, String> {
        check_size(payload)?;
        let text = match &self.tree {
            Tree::Avro(schema) => avro::decode(schema, payload)?,
            Tree::Protobuf(schema) => protobuf::decode(schema, payload)?,
            Tree::Json(_) => {
                let text = str::from_utf8(payload).map_err(|error| error.to_string())?;
                let checked = serde_json::from_str::<serde::de::IgnoredAny>(text);
                checked.map_err(|error| format!("it is not JSON: {error}"))?;
                bounds::minified(text)
            }
        };
        check_size(text.as_bytes())?;
        Ok(text)
    }

    /// Checks plain JSON against a JSON schema.
    ///
    /// # Errors
    /// The first violation and its place, or why this schema cannot validate.
    pub fn validate(&self, json: &[u8]) -> Result<(), String> {
        let Tree::Json(schema) = &self.tree else {
            return Err("only a JSON schema can validate plain JSON".to_owned());
        };
        check_size(json)?;
        if crate::definition::split_prefix(json).is_some() {
            let remedy = "confluent.value.schema.validation=true";
            return Err(format!(
                "it begins with a schema id, for which the topic needs {remedy}"
            ));
        }
        let text = str::from_utf8(json).map_err(|error| format!("it is not UTF-8: {error}"))?;
        schema.validate(text)
    }

    /// The form in which the registry stores and returns the text that this was parsed from.
    pub(crate) fn stored_text(&self, text: &str) -> String {
        match &self.tree {
            Tree::Protobuf(schema) => schema.printed.as_deref().unwrap_or(text).to_owned(),
            Tree::Avro(_) => bounds::minified(&bounds::without_comments(text)),
            Tree::Json(_) => bounds::minified(text),
        }
    }

    /// Whether it was parsed from a Protobuf file descriptor.
    pub(crate) fn is_descriptor(&self) -> bool {
        matches!(&self.tree, Tree::Protobuf(schema) if schema.printed.is_some())
    }

    /// The names after which a serialiser may name a subject. Some leave out the namespace.
    pub(crate) fn record_names(&self) -> Vec<String> {
        let full = match &self.tree {
            Tree::Avro(schema) => schema.record_names(),
            Tree::Protobuf(schema) => schema.record_names(),
            Tree::Json(schema) => return Vec::from_iter(schema.title().map(str::to_owned)),
        };
        let short = full
            .iter()
            .filter_map(|name| Some(name.rsplit_once('.')?.1.to_owned()));
        [short.collect(), full].concat()
    }

    /// False only if the bytes after a schema id certainly were not written with this schema.
    pub(crate) fn may_have_written(&self, payload: &[u8]) -> bool {
        check_size(payload).is_err()
            || match &self.tree {
                Tree::Avro(schema) => avro::may_have_written(schema, payload),
                Tree::Protobuf(schema) => schema.may_have_written(payload),
                Tree::Json(_) => self.decode(payload).is_ok(),
            }
    }

    /// A Protobuf schema's file descriptor, in base64.
    pub(crate) fn serialized(&self) -> Option<String> {
        let Tree::Protobuf(schema) = &self.tree else {
            return None;
        };
        Some(schema.serialized())
    }
}

fn check_size(bytes: &[u8]) -> Result<(), String> {
    if bytes.len() > DECODED_BYTES_MAX {
        return Err(format!("it has more than {DECODED_BYTES_MAX} bytes"));
    }
    Ok(())
}
