//! The keyword `format`, which is an assertion up to draft 7.
//!
//! Generators such as pydantic name no draft, and mean one in which it is only an annotation. Their
//! schemas also get what those programs write: times without an offset, for example.

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::library::Check;
use super::pattern;

/// The library's check of each format that a record has needed.
#[derive(Default)]
pub(super) struct Formats(RefCell<BTreeMap<String, Option<Check>>>);

impl Formats {
    pub(super) fn allows(&self, format: &str, value: &Value, names_draft: bool) -> bool {
        let Some(text) = value.as_str() else {
            return true;
        };
        if format == "regex" {
            return !names_draft || pattern::is_valid(text);
        }
        self.is_exact(format, value) || (!names_draft && self.is_customary(format, text))
    }

    fn is_exact(&self, format: &str, value: &Value) -> bool {
        let mut checks = self.0.borrow_mut();
        if !checks.contains_key(format) {
            checks.insert(
                format.to_owned(),
                Check::new(json!({"format": format})).ok(),
            );
        }
        let check = checks.get(format).and_then(Option::as_ref);
        check.is_none_or(|check| check.apply(value, "").is_ok())
    }

    fn is_customary(&self, format: &str, text: &str) -> bool {
        let has_two_parts = |separator| {
            text.split_once(separator)
                .is_some_and(|(a, b)| !a.is_empty() && !b.is_empty())
        };
        match format {
            "date-time" | "time" => ["Z", ""]
                .iter()
                .any(|offset| self.is_exact(format, &(text.replacen(' ', "T", 1) + offset).into())),
            // ISO 8601 also has signs and fractions.
            "duration" => text
                .trim_start_matches(['-', '+'])
                .strip_prefix('P')
                .is_some_and(|rest| {
                    rest.ends_with(|unit| "YMWDHS".contains(unit))
                        && rest.contains(|one: char| one.is_ascii_digit())
                        && rest
                            .chars()
                            .all(|one| one.is_ascii_digit() || "YMWDTHS.,-".contains(one))
                }),
            "email" => has_two_parts('@') && !text.contains(' '),
            "uri" => has_two_parts(':') && !text.contains(' '),
            "ipv6" => text
                .split_once('%')
                .is_some_and(|(address, _zone)| self.is_exact(format, &address.into())),
            _ => false,
        }
    }
}
