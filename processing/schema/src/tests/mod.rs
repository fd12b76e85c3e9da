//! The registry through its routes, with every change stored and read back as records.

mod api;
mod bounds;
mod compatibility;
mod formats;
mod upload;
mod validation;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::limits::STACK_BYTES;
use crate::{Bundle, Context, Definition, Format, Index, Parsed, Record, Route};

#[derive(Default)]
struct Registry {
    index: Index,
    log: Vec<(String, Option<String>)>,
    hidden: &'static str,
    now_ms: i64,
    bytes_max: Option<usize>,
}

impl Registry {
    /// The body of the response, or its error code.
    fn call(&mut self, line: &str, body: &Value) -> Result<Value, u32> {
        let (method, target) = line.split_once(' ').unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let route = Route::parse(method, path, query).map_err(|error| error.error_code)?;
        let hidden = self.hidden;
        let context = Context {
            parser: &crate::parser::Engine::default(),
            may_read: &|subject| subject != hidden,
            now_ms: self.now_ms,
            bytes_max: self.bytes_max.unwrap_or(1 << 20),
            keeps_deleted: true,
        };
        let outcome = self
            .index
            .handle(&route, body.to_string().as_bytes(), context);
        let outcome = outcome.map_err(|error| error.error_code)?;
        assert!(route.writes() || outcome.records.is_empty());
        self.commit(outcome.records);
        Ok(serde_json::from_str(&outcome.body).unwrap())
    }

    fn commit(&mut self, records: Vec<Record>) {
        for record in records {
            self.log.push((record.key(), record.value()));
            self.index.apply(record);
        }
        self.check_replay();
    }

    /// A load of the compacted log gives the same index.
    fn check_replay(&self) {
        let last: BTreeMap<&String, usize> = self
            .log
            .iter()
            .zip(0..)
            .map(|((key, _), at)| (key, at))
            .collect();
        let mut loaded = Index::default();
        for ((key, value), _) in self
            .log
            .iter()
            .zip(0..)
            .filter(|((key, _), at)| last[key] == *at)
        {
            let record = Record::decode(key.as_bytes(), value.as_ref().map(String::as_bytes));
            loaded.apply(record.unwrap().unwrap());
        }
        let summary = |index: &Index| {
            let entries: Vec<_> = index
                .entries
                .iter()
                .map(|(id, one)| (id, &one.definition, &one.kept))
                .collect();
            format!(
                "{:?}",
                (
                    &index.subjects,
                    &index.levels,
                    &index.modes,
                    entries,
                    index.bytes()
                )
            )
        };
        assert_eq!(summary(&loaded), summary(&self.index));
    }

    fn send(&mut self, line: &str) -> Result<Value, u32> {
        self.call(line, &Value::Null)
    }

    fn register(&mut self, subject: &str, body: &Value) -> Result<i64, u32> {
        let response = self.call(&format!("POST /subjects/{subject}/versions"), body)?;
        Ok(response["id"].as_i64().unwrap())
    }
}

/// An Avro record with these fields, each a name, a type and whether it has a default.
fn record(fields: &[(&str, &str, bool)]) -> Value {
    let field = |(name, kind, has_default): &(&str, &str, bool)| match has_default {
        true => json!({"name": name, "type": kind, "default": 0}),
        false => json!({"name": name, "type": kind}),
    };
    let fields: Vec<Value> = fields.iter().map(field).collect();
    json!({"schema": json!({"type": "record", "name": "Reading", "fields": fields}).to_string()})
}

fn parse(format: Format, text: impl ToString) -> Result<Parsed, String> {
    let (text, references) = (text.to_string(), Vec::new());
    let definition = Arc::new(Definition {
        format,
        text,
        references,
        descriptor: None,
    });
    Parsed::new(&Bundle {
        definition,
        dependencies: Vec::new(),
    })
}

fn on_large_stack(test: impl FnOnce() + Send + 'static) {
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    thread.spawn(test).unwrap().join().unwrap();
}
