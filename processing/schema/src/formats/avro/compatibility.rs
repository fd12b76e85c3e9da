//! Whether a reader's schema can read all data of a writer's.
//!
//! Source            "Schema Resolution" in the Avro specification 1.12.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use super::{Avro, Field, Named, Primitive, Type, TypeId};
use crate::formats::bounds::Budget;

pub(in crate::formats) fn check(reader: &Avro, writer: &Avro) -> Result<(), String> {
    let resolution = Resolution {
        reader,
        writer,
        budget: Budget::default(),
        assumed: RefCell::default(),
    };
    let result = resolution.resolve(reader.root, writer.root);
    resolution.budget.spend(0).and(result)
}

struct Resolution<'a> {
    reader: &'a Avro,
    writer: &'a Avro,
    budget: Budget,
    /// Pairs of records that match, or that are being compared further up.
    assumed: RefCell<BTreeSet<(TypeId, TypeId)>>,
}

impl Resolution<'_> {
    fn resolve(&self, reader: TypeId, writer: TypeId) -> Result<(), String> {
        self.budget.descend(
            || match (self.reader.get(reader), self.writer.get(writer)) {
                (_, Type::Union(variants)) => variants
                    .iter()
                    .try_for_each(|one| self.resolve(reader, *one)),
                (Type::Union(variants), _) => self.resolve_in_union(variants, writer),
                (Type::Array(reader), Type::Array(writer))
                | (Type::Map(reader), Type::Map(writer)) => self.resolve(*reader, *writer),
                (Type::Record(name, fields), Type::Record(written_name, written)) => {
                    self.check_name(name, written_name)?;
                    if !self.assumed.borrow_mut().insert((reader, writer)) {
                        return Ok(());
                    }
                    self.resolve_fields(fields, written)
                }
                (Type::Enum(name, symbols, has_default), Type::Enum(written_name, written, _)) => {
                    self.check_name(name, written_name)?;
                    self.budget.spend((symbols.len() + written.len()) >> 3)?;
                    let symbols: BTreeSet<&String> = symbols.iter().collect();
                    match written
                        .iter()
                        .find(|one| !has_default && !symbols.contains(one))
                    {
                        Some(symbol) => Err(format!(
                            "the enum {} lacks {symbol} and has no default",
                            name.full_name
                        )),
                        None => Ok(()),
                    }
                }
                (Type::Fixed(name, size, _), Type::Fixed(written_name, written, _)) => {
                    self.check_name(name, written_name)?;
                    if size == written {
                        return Ok(());
                    }
                    Err(format!(
                        "{} has {size} bytes instead of {written}",
                        name.full_name
                    ))
                }
                (reader, writer) => match (reader.primitive(), writer.primitive()) {
                    (Some(to), Some(from)) if is_promotion(from, to) => Ok(()),
                    _ => Err(format!(
                        "{} cannot be read as {}",
                        writer.name(),
                        reader.name()
                    )),
                },
            },
        )
    }

    fn resolve_in_union(&self, variants: &[TypeId], writer: TypeId) -> Result<(), String> {
        let written = self.writer.get(writer);
        let mut reason = format!("the union has no type that reads {}", written.name());
        for variant in variants {
            if !self.may_match(self.reader.get(*variant), written)? {
                continue;
            }
            // What was assumed on the way to a failure may be wrong.
            let before = self.assumed.borrow().clone();
            self.budget.spend(before.len() >> 6)?;
            match self.resolve(*variant, writer) {
                Ok(()) => return Ok(()),
                Err(why) => reason = why,
            }
            self.assumed.replace(before);
        }
        Err(reason)
    }

    fn may_match(&self, reader: &Type, writer: &Type) -> Result<bool, String> {
        self.budget.spend(1)?;
        Ok(match (reader, writer) {
            (Type::Record(to, _), Type::Record(from, _))
            | (Type::Enum(to, ..), Type::Enum(from, ..))
            | (Type::Fixed(to, ..), Type::Fixed(from, ..)) => self.check_name(to, from).is_ok(),
            (Type::Array(_), Type::Array(_)) | (Type::Map(_), Type::Map(_)) => true,
            _ => (writer.primitive().zip(reader.primitive()))
                .is_some_and(|(from, to)| is_promotion(from, to)),
        })
    }

    fn resolve_fields(&self, fields: &[Field], written: &[Field]) -> Result<(), String> {
        self.budget.spend(written.len())?;
        let written: BTreeMap<&String, TypeId> =
            written.iter().map(|one| (&one.name, one.type_id)).collect();
        for field in fields {
            self.budget.spend(1 + field.aliases.len())?;
            let mut sources = [&field.name]
                .into_iter()
                .chain(&field.aliases)
                .filter_map(|one| written.get(one));
            match (sources.next(), sources.next()) {
                (Some(first), Some(second)) if first != second => {
                    return Err(format!(
                        "the field {} matches two written fields",
                        field.name
                    ));
                }
                (Some(source), _) => {
                    let resolved = self.resolve(field.type_id, *source);
                    resolved.map_err(|reason| format!("field {}: {reason}", field.name))?;
                }
                (None, _) if field.has_default => {}
                (None, _) => {
                    return Err(format!(
                        "the field {} is not written and has no default",
                        field.name
                    ));
                }
            }
        }
        Ok(())
    }

    fn check_name(&self, reader: &Named, writer: &Named) -> Result<(), String> {
        self.budget.spend(reader.aliases.len() >> 3)?;
        let (to, from) = (&reader.full_name, &writer.full_name);
        if to.rsplit('.').next() == from.rsplit('.').next() || reader.aliases.contains(from) {
            return Ok(());
        }
        Err(format!("the name {from} has become {to}, without an alias"))
    }
}

fn is_promotion(from: Primitive, to: Primitive) -> bool {
    use Primitive::{Bytes, Double, Float, Int, Long, String};
    from == to
        || matches!(
            (from, to),
            (Int, Long)
                | (Int | Long, Float)
                | (Int | Long | Float, Double)
                | (String, Bytes)
                | (Bytes, String)
        )
}
