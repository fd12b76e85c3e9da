//! Avro schemas: parsing, resolution and decoding, each with bounded work.

mod build;
mod compatibility;
mod decode;
mod names;
mod normal;

pub(super) use compatibility::check;
pub(super) use decode::{decode, may_have_written};
use serde_json::Value;

use super::bounds;
use crate::definition::Bundle;

/// The position of a type in [`Avro::types`].
type TypeId = usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Primitive {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
}

const PRIMITIVES: [(Primitive, &str); 8] = [
    (Primitive::Null, "null"),
    (Primitive::Boolean, "boolean"),
    (Primitive::Int, "int"),
    (Primitive::Long, "long"),
    (Primitive::Float, "float"),
    (Primitive::Double, "double"),
    (Primitive::Bytes, "bytes"),
    (Primitive::String, "string"),
];

struct Named {
    full_name: String,
    aliases: Vec<String>,
}

struct Field {
    name: String,
    aliases: Vec<String>,
    type_id: TypeId,
    has_default: bool,
}

/// A type, with the scale of those that are decimals.
enum Type {
    Primitive(Primitive),
    Decimal(u32),
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record(Named, Vec<Field>),
    /// Its symbols, and whether it has a default.
    Enum(Named, Vec<String>, bool),
    Fixed(Named, usize, Option<u32>),
}

/// The types of a schema and its references, with names resolved.
#[derive(Default)]
pub(super) struct Avro {
    types: Vec<Type>,
    root: TypeId,
}

impl Avro {
    /// The name of the schema's type, or those of the branches of a union.
    pub(super) fn record_names(&self) -> Vec<String> {
        let mut ids = vec![self.root];
        if let Some(Type::Union(branches)) = self.types.get(self.root) {
            ids.extend(branches);
        }
        let name = |id: TypeId| {
            Some(match self.types.get(id)? {
                Type::Record(named, _) | Type::Enum(named, ..) | Type::Fixed(named, ..) => {
                    named.full_name.as_str()
                }
                Type::Primitive(kind) => PRIMITIVES.iter().find(|one| one.0 == *kind)?.1,
                Type::Decimal(_) => "bytes",
                Type::Array(_) => "array",
                Type::Map(_) => "map",
                Type::Union(_) => "union",
            })
        };
        ids.into_iter()
            .filter_map(name)
            .map(str::to_owned)
            .collect()
    }
}

pub(super) fn parse(bundle: &Bundle) -> Result<(Avro, String), String> {
    let (mut writer, mut builder) = (normal::Writer::default(), build::Builder::default());
    let (mut root, mut normal_form) = (0, Value::Null);
    for document in bounds::parse_documents(bundle)? {
        normal_form = writer.normalize(document)?;
        root = builder.add(&normal_form)?;
    }
    Ok((builder.finish(root), normal_form.to_string()))
}

impl Avro {
    fn get(&self, id: TypeId) -> &Type {
        self.types
            .get(id)
            .unwrap_or(&Type::Primitive(Primitive::Null))
    }
}

impl Type {
    /// The primitive that it is encoded as.
    const fn primitive(&self) -> Option<Primitive> {
        match self {
            Self::Primitive(primitive) => Some(*primitive),
            Self::Decimal(_) => Some(Primitive::Bytes),
            Self::Array(_)
            | Self::Map(_)
            | Self::Union(_)
            | Self::Record(..)
            | Self::Enum(..)
            | Self::Fixed(..) => None,
        }
    }

    fn name(&self) -> &str {
        match self {
            Self::Primitive(_) | Self::Decimal(_) => {
                let found = PRIMITIVES
                    .iter()
                    .find(|(one, _)| Some(*one) == self.primitive());
                found.map_or("", |(_, name)| name)
            }
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Record(named, _) | Self::Enum(named, ..) | Self::Fixed(named, ..) => {
                &named.full_name
            }
        }
    }
}
