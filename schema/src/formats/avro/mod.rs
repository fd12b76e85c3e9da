//! Avro schemas. `apache-avro` parses them; resolution and decoding are ours, because the
//! library's ignore aliases and named types, and do not bound their work.

mod compatibility;
mod decode;
mod names;
mod normal;

use std::collections::BTreeMap;

use apache_avro::Schema;
use apache_avro::schema::Name;
pub(super) use compatibility::check;
pub(super) use decode::{decode, may_have_written};
use serde_json::{Value, json};

use super::bounds::{self, Budget};
use crate::definition::Bundle;

/// The record whose fields are the documents of a bundle, so that each sees those before it.
const BUNDLE_NAME: &str = "_sluice_bundle_";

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
    names::disable_library_checks();
    let mut writer = normal::Writer::default();
    let (mut fields, mut normal_form) = (Vec::new(), Value::Null);
    for (number, document) in bounds::parse_documents(bundle)?.into_iter().enumerate() {
        normal_form = writer.normalize(document)?;
        fields.push(json!({"name": format!("f{number}"), "type": normal::skeleton(&normal_form)}));
    }
    let wrapped = json!({"type": "record", "name": BUNDLE_NAME, "fields": fields});
    let Schema::Record(record) = Schema::parse(wrapped).map_err(|error| error.to_string())? else {
        return Err("it is no Avro schema".to_owned());
    };
    let mut builder = Builder::default();
    for field in &record.fields {
        builder.avro.root = builder.add(&field.schema)?;
    }
    Ok((builder.avro, normal_form.to_string()))
}

#[derive(Default)]
struct Builder {
    avro: Avro,
    names: BTreeMap<String, TypeId>,
    budget: Budget,
}

type Attributes = BTreeMap<String, Value>;

fn aliases(attributes: &Attributes) -> Vec<String> {
    let list = attributes.get(normal::ALIASES).and_then(Value::as_array);
    let names = list.into_iter().flatten().filter_map(Value::as_str);
    names.map(str::to_owned).collect()
}

fn scale(attributes: &Attributes) -> Option<u32> {
    u32::try_from(attributes.get(normal::SCALE)?.as_u64()?).ok()
}

impl Builder {
    /// Adds a type after reserving its position, which a record's own fields may name.
    fn add(&mut self, schema: &Schema) -> Result<TypeId, String> {
        if let Schema::Ref { name } = schema {
            let name = name.fullname(None);
            let found = self.names.get(&name).copied();
            return found.ok_or_else(|| format!("the type {name} is not defined"));
        }
        self.budget.spend(1)?;
        let id = self.avro.types.len();
        self.avro.types.push(Type::Primitive(Primitive::Null));
        let built = self.build(schema, id)?;
        if let Some(slot) = self.avro.types.get_mut(id) {
            *slot = built;
        }
        Ok(id)
    }

    fn name(&mut self, name: &Name, attributes: &Attributes, id: TypeId) -> Named {
        let full_name = name.fullname(None);
        self.names.insert(full_name.clone(), id);
        let aliases = aliases(attributes);
        Named { full_name, aliases }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the skeleton has no other logical types"
    )]
    fn build(&mut self, schema: &Schema, id: TypeId) -> Result<Type, String> {
        Ok(match schema {
            Schema::Null => Type::Primitive(Primitive::Null),
            Schema::Boolean => Type::Primitive(Primitive::Boolean),
            Schema::Int => Type::Primitive(Primitive::Int),
            Schema::Long => Type::Primitive(Primitive::Long),
            Schema::Float => Type::Primitive(Primitive::Float),
            Schema::Double => Type::Primitive(Primitive::Double),
            Schema::Bytes => Type::Primitive(Primitive::Bytes),
            Schema::String => Type::Primitive(Primitive::String),
            Schema::Decimal(decimal) => {
                Type::Decimal(u32::try_from(decimal.scale).unwrap_or(u32::MAX))
            }
            Schema::Array(array) => Type::Array(self.add(&array.items)?),
            Schema::Map(map) => Type::Map(self.add(&map.types)?),
            Schema::Union(union) => {
                let variants = union.variants().iter().map(|one| self.add(one));
                Type::Union(variants.collect::<Result<_, _>>()?)
            }
            Schema::Enum(one) => {
                let named = self.name(&one.name, &one.attributes, id);
                Type::Enum(named, one.symbols.clone(), one.default.is_some())
            }
            Schema::Fixed(one) => {
                let named = self.name(&one.name, &one.attributes, id);
                Type::Fixed(named, one.size, scale(&one.attributes))
            }
            Schema::Record(record) => {
                let named = self.name(&record.name, &record.attributes, id);
                let mut fields = Vec::new();
                for field in &record.fields {
                    fields.push(Field {
                        name: field.name.clone(),
                        aliases: aliases(&field.custom_attributes),
                        type_id: self.add(&field.schema)?,
                        has_default: field.custom_attributes.contains_key(normal::HAS_DEFAULT),
                    });
                }
                Type::Record(named, fields)
            }
            _ => return Err("it has an unknown type".to_owned()),
        })
    }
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
