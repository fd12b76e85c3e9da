//! The parameters of a URL or a form, and links that carry them.

use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize};

/// Names and values. An empty value counts as absent, as browsers send every field of a form.
#[derive(Clone, Debug, Default)]
pub struct Query(Vec<(String, String)>);

/// The text of a search field. It finds any text that contains it, in upper or lower case.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TextSearch(String);

impl TextSearch {
    /// An empty text finds everything.
    #[must_use]
    pub fn new(text: &str) -> Self {
        Self(text.trim().to_lowercase())
    }

    /// Whether it finds everything.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether any of these texts contains it.
    #[must_use]
    pub fn finds(&self, texts: &[&str]) -> bool {
        let contains = |text: &&str| text.to_lowercase().contains(&self.0);
        self.is_empty() || texts.iter().any(contains)
    }
}

impl Query {
    /// Reads `application/x-www-form-urlencoded`.
    #[must_use]
    pub fn parse(text: &[u8]) -> Self {
        let pairs = form_urlencoded::parse(text).into_owned();
        Self(pairs.filter(|(_, value)| !value.is_empty()).collect())
    }

    /// The value of a parameter.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        let pair = self.0.iter().find(|(known, _)| known == name);
        pair.map(|(_, value)| value.as_str())
    }

    /// All values of a parameter that may be repeated.
    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let pairs = self.0.iter().filter(move |(known, _)| known == name);
        pairs.map(|(_, value)| value.as_str())
    }

    pub(crate) fn remove(&mut self, names: &[&str]) {
        self.0.retain(|(name, _)| !names.contains(&name.as_str()));
    }

    /// The value of a parameter, or the empty text.
    #[must_use]
    pub fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    /// A parameter that is a whole number from 0.
    ///
    /// # Errors
    /// A sentence for the user.
    pub fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let parse = |text: &str| {
            let number = text.trim().parse().ok().filter(|_| !text.contains('-'));
            number.ok_or_else(|| format!("The {name} must be a whole number from 0, not “{text}”."))
        };
        self.get(name).map(parse).transpose()
    }

    /// A parameter that is a time: milliseconds, RFC 3339, or a date and time in UTC.
    ///
    /// # Errors
    /// A sentence for the user.
    pub fn time_ms(&self, name: &str) -> Result<Option<i64>, String> {
        let parse = |text: &str| {
            let in_utc = || {
                Offset::UTC
                    .to_timestamp(text.parse::<DateTime>().ok()?)
                    .ok()
            };
            let written = || text.parse::<Timestamp>().ok().or_else(in_utc);
            let time_ms = text
                .parse()
                .ok()
                .or_else(|| written().map(Timestamp::as_millisecond));
            time_ms
                .ok_or_else(|| format!("The {name} must be like 2026-05-01T14:30, not “{text}”."))
        };
        self.get(name).map(parse).transpose()
    }

    /// A link to `path` with these parameters after `changes`. An empty value removes one.
    pub(crate) fn link(&self, path: &str, changes: &[(&str, &str)]) -> String {
        let kept = self
            .0
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        let kept = kept.filter(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
        link(path, &Vec::from_iter(kept.chain(changes.iter().copied())))
    }
}

/// A link to `path` with the parameters that are not empty.
#[must_use]
pub fn link(path: &str, parameters: &[(&str, &str)]) -> String {
    let mut text = form_urlencoded::Serializer::new(String::new());
    text.extend_pairs(parameters.iter().filter(|(_, value)| !value.is_empty()));
    format!("{path}?{}", text.finish())
        .trim_end_matches('?')
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::Query;

    #[test]
    fn a_link_keeps_any_text_as_one_value() {
        let link = Query::parse(b"a=1&b=2&c=").link("/p", &[("a", ""), ("key", "x&y=\"<#")]);
        assert_eq!(link, "/p?b=2&key=x%26y%3D%22%3C%23");
    }

    #[test]
    fn times_and_numbers_are_checked() {
        let query =
            Query::parse(b"a=1970-01-01T00:01&b=1970-01-01T01:01:00%2B01:00&c=60000&d=-1&e=x");
        assert_eq!(
            ["a", "b", "c"].map(|name| query.time_ms(name).unwrap()),
            [Some(60_000); 3]
        );
        assert!(query.time_ms("e").is_err() && query.number::<i64>("d").is_err());
    }
}
