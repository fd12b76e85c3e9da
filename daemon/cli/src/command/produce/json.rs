//! `produce -f json`: a record from the object that `consume`, `rpk topic consume` or `kcat -J`
//! prints for it.
//!
//! An unknown field is an error. Otherwise `{"temperature": 21}` would become an empty record.

use std::borrow::Cow;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use daemon_config::value::number;
use health::text::printable;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::input::{Header, InputRecord};
use crate::command::time::{now_ms, parse_time};

/// What is read, under our names and kcat's, and what only says where the record came from.
const FIELDS: [&str; 13] = [
    "key",
    "key_base64",
    "value",
    "value_base64",
    "payload",
    "headers",
    "timestamp",
    "ts",
    "partition",
    "topic",
    "offset",
    "tstype",
    "broker",
];

const AS_VALUES: &str = "to send each line as a value, leave out -f json";

/// The members of a record's object. A map would allocate for each name.
#[derive(Default)]
struct Fields {
    /// In the order of [`FIELDS`].
    known: [Option<Value>; FIELDS.len()],
    /// The first other name in alphabetical order.
    unknown: Option<String>,
}

/// A member's name, which is borrowed unless it has escapes.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl Fields {
    fn slot(&mut self, name: &str) -> Option<&mut Option<Value>> {
        self.known
            .get_mut(FIELDS.iter().position(|known| *known == name)?)
    }

    fn take(&mut self, name: &str) -> Option<Value> {
        self.slot(name)?.take()
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((Name(name), value)) = map.next_entry::<Name<'de>, Value>()? {
            if let Some(slot) = self.slot(&name) {
                *slot = Some(value);
            } else if self.unknown.as_deref().is_none_or(|first| *name < *first) {
                self.unknown = Some(name.into_owned());
            }
        }
        Ok(self)
    }
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

/// The record of one JSON text.
pub(super) fn record_of(json: &[u8]) -> Result<InputRecord, String> {
    let invalid = |error: serde_json::Error| format!("invalid JSON: {error}");
    if !json.trim_ascii_start().starts_with(b"{") {
        serde_json::from_slice::<Value>(json).map_err(invalid)?;
        return Err(format!(
            "expected a JSON object for each record (`jq -c '.[]'` splits an array); {AS_VALUES}"
        ));
    }
    let mut fields: Fields = serde_json::from_slice(json).map_err(invalid)?;
    if let Some(name) = &fields.unknown {
        return Err(format!(
            "unknown field `{}`; expected key, value, headers, timestamp or partition; {AS_VALUES}",
            printable(name)
        ));
    }
    let (name, value, encoded) = match (fields.take("payload"), fields.take("value_base64")) {
        (None, encoded) => ("value", fields.take("value"), encoded),
        (payload, _) => ("payload", payload, None),
    };
    if value.is_none() && encoded.is_none() {
        return Err("`value` is missing; a tombstone has \"value\": null".to_owned());
    }
    let mut field = |name: &str| fields.take(name).filter(|value| !value.is_null());
    // Tools that pass JSON through a table write 0 as 0.0 or "0".
    let partition = field("partition").map(|value| {
        let whole = value.as_u64().and_then(|whole| i32::try_from(whole).ok());
        let parsed = whole.map_or_else(|| number(&value.to_string(), 0, i32::MAX), Ok);
        parsed.map_err(|reason| format!("`partition`: {reason}"))
    });
    let timestamp = field("timestamp").or_else(|| field("ts")).map(|value| {
        match (value.as_i64(), value.as_str()) {
            (Some(ms), _) => Ok(ms),
            (None, Some(text)) => parse_time(text, now_ms()),
            (None, None) => {
                Err("`timestamp` must be whole ms since 1970, or a time in quotes".into())
            }
        }
    });
    Ok(InputRecord {
        key: bytes(field("key"), field("key_base64"), "key")?,
        value: bytes(value, encoded, name)?,
        headers: field("headers")
            .as_ref()
            .map_or_else(|| Ok(Vec::new()), headers)?,
        partition: partition.transpose()?,
        // Kafka writes -1 for a record without a timestamp.
        timestamp: timestamp.transpose()?.filter(|ms| *ms >= 0),
    })
}

/// The field `NAME` or `NAME_base64`; `None` for null.
fn bytes(
    plain: Option<Value>,
    encoded: Option<Value>,
    name: &str,
) -> Result<Option<Vec<u8>>, String> {
    let plain = text(plain, name)?;
    if encoded.is_none() {
        return Ok(plain);
    }
    let encoded_name = format!("{name}_base64");
    match (plain, text(encoded, &encoded_name)?) {
        (plain, None) => Ok(plain),
        (None, Some(text)) => match BASE64.decode(text) {
            Ok(decoded) => Ok(Some(decoded)),
            Err(error) => Err(format!("`{encoded_name}` is not valid base64: {error}")),
        },
        (Some(_), Some(_)) => Err(format!(
            "only one of `{name}` and `{encoded_name}` is allowed"
        )),
    }
}

fn text(value: Option<Value>, name: &str) -> Result<Option<Vec<u8>>, String> {
    match value {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.into_bytes())),
        Some(_) => Err(format!(
            "`{name}` must be a string or null (`jq -c '.{name} |= tojson'` makes it one)"
        )),
    }
}

/// `[{"key": K, "value": V}]`, kcat's `[K, V, K, V]`, or `{K: V}`.
fn headers(value: &Value) -> Result<Vec<Header>, String> {
    let invalid = || "`headers` must be an array of {\"key\": …, \"value\": …}".to_owned();
    let pair = |name: &str, value: &Value| {
        Ok((
            name.as_bytes().to_vec(),
            text(Some(value.clone()), "value")?,
        ))
    };
    if let Some(object) = value.as_object() {
        return object
            .iter()
            .map(|(name, value)| pair(name, value))
            .collect();
    }
    let items = value.as_array().ok_or_else(invalid)?;
    if let (pairs @ [[Value::String(_), _], ..], []) = items.as_chunks() {
        let pairs = pairs.iter();
        return pairs
            .map(|[name, value]| pair(name.as_str().ok_or_else(invalid)?, value))
            .collect();
    }
    let header = |item: &Value| {
        let object = item.as_object().ok_or_else(invalid)?;
        let field = |name: &str| object.get(name).cloned();
        Ok((
            bytes(field("key"), field("key_base64"), "key")?.ok_or_else(invalid)?,
            bytes(field("value"), field("value_base64"), "value")?,
        ))
    };
    items.iter().map(header).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::InputRecord;

    fn record_of(value: &serde_json::Value) -> Result<InputRecord, String> {
        super::record_of(value.to_string().as_bytes())
    }

    #[test]
    fn names_may_be_escaped_and_the_last_duplicate_counts() {
        let record = super::record_of(br#" {"value": "a", "\u0076alue": "b"}"#).unwrap();
        assert_eq!(record.value, Some(b"b".to_vec()));
    }

    #[test]
    fn the_output_of_consume_and_of_kcat_gives_the_same_record() {
        let expected = InputRecord {
            key: Some(b"k".to_vec()),
            value: None,
            headers: vec![(b"a".to_vec(), Some(b"1".to_vec())), (b"b".to_vec(), None)],
            partition: Some(3),
            timestamp: Some(1000),
        };
        let ours = json!({"topic": "t", "key_base64": "aw==", "value": null, "timestamp": 1000,
            "headers": [{"key": "a", "value": "1"}, {"key": "b", "value": null}],
            "partition": 3, "offset": 41});
        let of_kcat = json!({"topic": "t", "partition": 3, "offset": 41, "tstype": "create",
            "ts": 1000, "broker": 1, "headers": ["a", "1", "b", null], "key": "k", "payload": null});
        assert_eq!(record_of(&ours), Ok(expected.clone()));
        assert_eq!(record_of(&of_kcat), Ok(expected));
    }

    #[test]
    fn other_json_is_refused_with_the_cause() {
        for (value, cause) in [
            (json!({"temperature": 21}), "unknown field `temperature`"),
            (json!([{"value": "a"}]), "array"),
            (json!({"key": "k"}), "`value` is missing"),
            (json!({"value": {"a": 1}}), "string or null"),
            (json!({"value_base64": "!"}), "base64"),
            (json!({"value": "a", "headers": ["a"]}), "`headers`"),
            (json!({"value": "a", "partition": -1}), "`partition`"),
        ] {
            let error = record_of(&value).unwrap_err();
            assert!(error.contains(cause), "{value}: {error}");
        }
    }
}
