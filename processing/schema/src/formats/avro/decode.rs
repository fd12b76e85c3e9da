//! From Avro's binary encoding to JSON.
//!
//! A union is shown as its value, bytes as base64 and a decimal as a number.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{Avro, Primitive, Type, TypeId};
use crate::formats::bounds::{Budget, zigzag};
use crate::limits::DECODED_BYTES_MAX;

const TRUNCATED: &str = "the record ends before its schema does";

pub(in crate::formats) fn decode(schema: &Avro, payload: &[u8]) -> Result<String, String> {
    decode_within(schema, payload, &Budget::default())
}

/// A payload that exceeds a limit may still be valid.
pub(in crate::formats) fn may_have_written(schema: &Avro, payload: &[u8]) -> bool {
    let budget = Budget::default();
    decode_within(schema, payload, &budget).is_ok() || budget.spend(0).is_err()
}

fn decode_within(schema: &Avro, payload: &[u8], budget: &Budget) -> Result<String, String> {
    // Confluent's serialisers write a bare `bytes` value without its length.
    if matches!(schema.get(schema.root), Type::Primitive(Primitive::Bytes)) {
        return Ok(json!(STANDARD.encode(payload)).to_string());
    }
    let mut decoder = Decoder {
        schema,
        budget,
        rest: payload,
        text: String::new(),
    };
    decoder.value(schema.root)?;
    if !decoder.rest.is_empty() {
        return Err(format!("{} bytes follow the value", decoder.rest.len()));
    }
    Ok(decoder.text)
}

struct Decoder<'a> {
    schema: &'a Avro,
    budget: &'a Budget,
    rest: &'a [u8],
    text: String,
}

impl<'a> Decoder<'a> {
    fn long(&mut self) -> Result<i64, String> {
        zigzag(&mut self.rest).ok_or_else(|| TRUNCATED.to_owned())
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], String> {
        self.rest
            .split_off(..length)
            .ok_or_else(|| TRUNCATED.to_owned())
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], String> {
        self.take(N)?.try_into().map_err(|_| TRUNCATED.to_owned())
    }

    fn bytes(&mut self) -> Result<&'a [u8], String> {
        let length = usize::try_from(self.long()?).map_err(|_| "a length is negative")?;
        self.take(length)
    }

    fn chosen<T>(&mut self, choices: &'a [T]) -> Result<&'a T, String> {
        let index = self.long()?;
        let chosen = usize::try_from(index)
            .ok()
            .and_then(|index| choices.get(index));
        chosen.ok_or_else(|| format!("a union or enum has no member {index}"))
    }

    fn push(&mut self, value: &Value) {
        self.text.push_str(&value.to_string());
    }

    fn value(&mut self, id: TypeId) -> Result<(), String> {
        if self.text.len() > DECODED_BYTES_MAX {
            let exhausted = self.budget.spend(usize::MAX);
            return exhausted
                .map_err(|_| format!("its JSON has more than {DECODED_BYTES_MAX} bytes"));
        }
        let (schema, budget) = (self.schema, self.budget);
        budget.descend(|| {
            match schema.get(id) {
                Type::Primitive(primitive) => self.primitive(*primitive)?,
                Type::Decimal(scale) => {
                    let bytes = self.bytes()?;
                    self.binary(bytes, Some(*scale));
                }
                Type::Fixed(_, size, scale) => {
                    let bytes = self.take(*size)?;
                    self.binary(bytes, *scale);
                }
                Type::Enum(_, symbols, _) => {
                    let symbol = self.chosen(symbols)?;
                    self.push(&json!(symbol));
                }
                Type::Union(variants) => {
                    return self.chosen(variants).and_then(|one| self.value(*one));
                }
                Type::Array(items) => self.blocks(*items, false)?,
                Type::Map(values) => self.blocks(*values, true)?,
                Type::Record(_, fields) => {
                    self.text.push('{');
                    for (count, field) in fields.iter().enumerate() {
                        self.text.push_str(if count == 0 { "" } else { "," });
                        self.push(&json!(field.name));
                        self.text.push(':');
                        self.value(field.type_id)?;
                    }
                    self.text.push('}');
                }
            }
            Ok(())
        })
    }

    fn primitive(&mut self, primitive: Primitive) -> Result<(), String> {
        let value = match primitive {
            Primitive::Null => Value::Null,
            Primitive::Boolean => json!(self.array()? != [0]),
            Primitive::Int | Primitive::Long => json!(self.long()?),
            // Through its shortest text, so that 0.1 is not shown with seventeen digits.
            Primitive::Float => number(&f32::from_le_bytes(self.array()?).to_string()),
            Primitive::Double => number(&f64::from_le_bytes(self.array()?).to_string()),
            Primitive::Bytes => json!(STANDARD.encode(self.bytes()?)),
            Primitive::String => {
                json!(str::from_utf8(self.bytes()?).map_err(|_| "a string is not UTF-8")?)
            }
        };
        self.push(&value);
        Ok(())
    }

    fn binary(&mut self, bytes: &[u8], scale: Option<u32>) {
        let Some(scale) = scale.filter(|_| (1..=16).contains(&bytes.len())) else {
            return self.push(&json!(STANDARD.encode(bytes)));
        };
        let sign = -i128::from(bytes.first().is_some_and(|first| *first >= 0x80));
        let unscaled = bytes
            .iter()
            .fold(sign, |all, byte| (all << 8) | i128::from(*byte));
        let scale = scale as usize;
        let mut digits = format!("{:0width$}", unscaled.unsigned_abs(), width = scale + 1);
        if scale > 0 {
            digits.insert(digits.len() - scale, '.');
        }
        self.text.push_str(if unscaled < 0 { "-" } else { "" });
        self.text.push_str(&digits);
    }

    fn blocks(&mut self, id: TypeId, is_map: bool) -> Result<(), String> {
        self.text.push(if is_map { '{' } else { '[' });
        let mut separator = "";
        loop {
            let count = match self.long()? {
                0 => break,
                // The block's size in bytes follows.
                count @ ..0 => self.long().map(|_| count.unsigned_abs())?,
                count => count.unsigned_abs(),
            };
            for _ in 0..count {
                self.text.push_str(std::mem::replace(&mut separator, ","));
                if is_map {
                    self.primitive(Primitive::String)?;
                    self.text.push(':');
                }
                self.value(id)?;
            }
        }
        self.text.push(if is_map { '}' } else { ']' });
        Ok(())
    }
}

/// JSON has no NaN or infinity; they become strings.
fn number(text: &str) -> Value {
    let finite = text.parse::<f64>().ok().filter(|number| number.is_finite());
    finite.map_or_else(|| json!(text), |number| json!(number))
}
