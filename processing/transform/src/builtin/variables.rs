//! Reading the variables of a built-in.

use std::collections::BTreeMap;

use kafka_lite::duration::parse_plain_ms;

use super::{Decision, Refusal};

const DURATION_UNITS: [&str; 6] = ["ms", "s", "m", "min", "h", "d"];

/// Variables whose names are all known.
#[derive(Clone, Copy)]
pub(super) struct Variables<'a>(&'a BTreeMap<String, String>);

impl<'a> Variables<'a> {
    pub(super) fn new(all: &'a BTreeMap<String, String>, known: &[&str]) -> Result<Self, String> {
        match all.keys().find(|name| !known.contains(&name.as_str())) {
            Some(name) => Err(format!(
                "unknown variable `{name}`; it reads {}",
                known.join(", ")
            )),
            None => Ok(Self(all)),
        }
    }

    pub(super) fn contains(self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub(super) fn required<T>(
        self,
        name: &str,
        example: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<T, String> {
        if self.0.get(name).is_none_or(|text| text.trim().is_empty()) {
            return Err(format!(
                "the variable {name} is missing, as in {name}={example}"
            ));
        }
        self.optional(name, "", parse)
    }

    pub(super) fn optional<T>(
        self,
        name: &str,
        default: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<T, String> {
        let text = self.0.get(name).map_or(default, |text| text.trim());
        parse(text).map_err(|reason| format!("variable {name}: {reason}"))
    }

    pub(super) fn if_set<T>(
        self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        let parsed = self.verbatim(name).map(|_| self.optional(name, "", parse));
        parsed.transpose()
    }

    /// The value with any white space around it.
    pub(super) fn verbatim(self, name: &str) -> Option<&'a str> {
        self.0.get(name).map(String::as_str)
    }
}

/// What becomes of a record that a built-in cannot judge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Policy {
    Pass,
    Drop,
    Reject,
}

impl Policy {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "pass" => Ok(Self::Pass),
            "drop" => Ok(Self::Drop),
            "reject" => Ok(Self::Reject),
            _ => Err(format!("expected pass, drop or reject, got `{text}`")),
        }
    }

    pub(super) const fn decide(self, refusal: Refusal) -> Decision {
        match self {
            Self::Pass => Decision::Pass,
            Self::Drop => Decision::Drop,
            Self::Reject => Decision::Reject(refusal),
        }
    }
}

/// Reads a duration above zero. The unit is required, because `60` is not obviously seconds.
pub(super) fn duration_ms(text: &str) -> Result<i64, String> {
    let unsigned = text.strip_prefix('+').unwrap_or(text);
    let found = parse_plain_ms(unsigned, &DURATION_UNITS).and_then(|ms| i64::try_from(ms).ok());
    found.ok_or_else(|| {
        format!("expected a whole number above 0 with ms, s, m, h or d, such as 30s, got `{text}`")
    })
}

/// Reads a duration that may be zero.
pub(super) fn delay_ms(text: &str) -> Result<i64, String> {
    let is_unit = |unit: &str| unit.is_empty() || DURATION_UNITS.contains(&unit.trim_start());
    match text.strip_prefix('0').is_some_and(is_unit) {
        true => Ok(0),
        false => duration_ms(text).map_err(|_| {
            format!("expected a whole number with ms, s, m, h or d, such as 2s, got `{text}`")
        }),
    }
}
