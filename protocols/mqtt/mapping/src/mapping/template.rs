//! A piece of text with places that are filled from a message.

use std::fmt::Write as _;

use json_fields::Path;

use super::Publisher;
use super::fields::Fields;
use super::words::path_placeholder_length;

/// Stands in a key for a field that the payload lacks.
const MISSING_FIELD: char = '?';

/// Text and places, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Template {
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    Topic,
    Client,
    User,
    /// Number of a wildcard, from 0.
    Wildcard(usize),
    Json(Path),
}

/// What fills the places.
pub(super) struct Filling<'a> {
    pub(super) topic: &'a str,
    pub(super) publisher: Publisher<'a>,
    pub(super) wildcards: &'a [&'a str],
}

impl Template {
    /// Reads a template for a filter with this many wildcards. The error says what is wrong.
    pub(super) fn parse(text: &str, wildcards: usize) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('{') {
            let path_length = rest.get(before.len()..).and_then(path_placeholder_length);
            let name_length = path_length.map(|length| length - "{}".len());
            let (name, behind) = name_length
                .or_else(|| after.find('}'))
                .and_then(|length| after.get(..length).zip(after.get(length + 1..)))
                .ok_or_else(|| format!("`{text}` has no }} after {{"))?;
            if !before.is_empty() {
                parts.push(Part::Text(before.to_owned()));
            }
            parts.push(Part::parse(name, wildcards)?);
            rest = behind;
        }
        if !rest.is_empty() {
            parts.push(Part::Text(rest.to_owned()));
        }
        Ok(Self { parts })
    }

    /// The text of one message, in pieces, without the fields of its payload.
    pub(super) fn fill<'a>(&'a self, filling: &'a Filling<'a>) -> impl Iterator<Item = &'a str> {
        self.parts.iter().map(|part| part.text(filling))
    }

    /// Appends the text of one message. False if the payload lacks a field.
    pub(super) fn write(
        &self,
        filling: &Filling<'_>,
        fields: &Fields<'_>,
        output: &mut String,
    ) -> bool {
        let mut is_complete = true;
        for part in &self.parts {
            if let Part::Json(path) = part {
                match fields.text(path, &mut Vec::new()) {
                    Some(text) => output.push_str(text),
                    None => {
                        output.push(MISSING_FIELD);
                        is_complete = false;
                    }
                }
            } else {
                output.push_str(part.text(filling));
            }
        }
        is_complete
    }

    /// Whether the payload has any of its fields.
    pub(super) fn has_any_field(&self, fields: &Fields<'_>) -> bool {
        let mut paths = self.payload_paths();
        paths.any(|path| fields.text(path, &mut Vec::new()).is_some())
    }

    /// The paths of its `{json:…}`.
    pub(super) fn payload_paths(&self) -> impl Iterator<Item = &Path> {
        self.parts.iter().filter_map(|part| {
            let Part::Json(path) = part else { return None };
            Some(path)
        })
    }

    /// The path, if it is nothing but one `{json:…}`.
    pub(super) fn into_only_path(self) -> Option<Path> {
        let Ok([Part::Json(path)]) = <[Part; 1]>::try_from(self.parts) else {
            return None;
        };
        Some(path)
    }

    /// Whether `text` could come out, whatever fills the places; `fixed` changes the fixed text as
    /// it is changed in the result.
    pub(super) fn could_be(&self, text: &str) -> bool {
        let mut rest = text;
        let mut after_place = false;
        for part in &self.parts {
            let Part::Text(fixed) = part else {
                after_place = true;
                continue;
            };
            let found = if after_place {
                rest.find(&**fixed)
            } else {
                rest.starts_with(&**fixed).then_some(0)
            };
            let Some(after) = found.and_then(|place| rest.get(place + fixed.len()..)) else {
                return false;
            };
            rest = after;
            after_place = false;
        }
        after_place || rest.is_empty() || self.ends_with_text(text)
    }

    /// The last fixed text may stand more than once: what counts is that it ends the name.
    fn ends_with_text(&self, text: &str) -> bool {
        let has_place = self.parts.iter().any(|part| !matches!(part, Part::Text(_)));
        match self.parts.last() {
            Some(Part::Text(fixed)) => has_place && text.ends_with(&**fixed),
            _ => false,
        }
    }

    /// The fixed text with the places left out, to check it.
    pub(super) fn fixed_text(&self) -> String {
        let mut text = String::new();
        for part in &self.parts {
            if let Part::Text(fixed) = part {
                // Writing to a String does not fail.
                let _written: std::fmt::Result = text.write_str(fixed);
            }
        }
        text
    }

    /// Whether it contains `{user}`.
    pub(super) fn has_user(&self) -> bool {
        self.parts.contains(&Part::User)
    }

    /// Whether there is no place to fill.
    pub(super) fn is_fixed(&self) -> bool {
        self.parts.iter().all(|part| matches!(part, Part::Text(_)))
    }
}

/// Advice about the first placeholder of another product, such as `$1` or `$.id`.
pub(super) fn foreign_placeholder(text: &str) -> Option<String> {
    let is_of_path = |sign: &char| sign.is_alphanumeric() || matches!(sign, '.' | '_' | '-');
    let advice = |rest: &str| match rest.as_bytes() {
        [b'1'..=b'9', ..] => {
            let number = String::from_iter(rest.chars().take_while(char::is_ascii_digit));
            Some(format!(
                "for a wildcard of the filter, write {{{number}}} instead of ${number}"
            ))
        }
        [b'.', ..] => {
            let path = String::from_iter(rest.chars().skip(1).take_while(is_of_path));
            Some(format!(
                "for a field of the payload, write {{json:{path}}} instead of $.{path}"
            ))
        }
        [b'{', ..] => Some("write a placeholder without `$`, as in {1} or {json:id}".to_owned()),
        _ => None,
    };
    text.replace("{json:$", "")
        .split('$')
        .skip(1)
        .find_map(advice)
}

impl Part {
    fn text<'a>(&'a self, filling: &Filling<'a>) -> &'a str {
        match self {
            Self::Text(text) => text,
            Self::Topic => filling.topic,
            Self::Client => filling.publisher.client_id,
            Self::User => filling.publisher.user.unwrap_or_default(),
            Self::Wildcard(number) => filling.wildcards.get(*number).copied().unwrap_or(""),
            Self::Json(_) => "",
        }
    }

    fn parse(name: &str, wildcards: usize) -> Result<Self, String> {
        if let Some(path) = name.strip_prefix("json:") {
            return Path::parse(path).map(Self::Json);
        }
        match name {
            "topic" => return Ok(Self::Topic),
            "client" => return Ok(Self::Client),
            "user" => return Ok(Self::User),
            _ => {}
        }
        let number = name
            .parse::<usize>()
            .ok()
            .and_then(|one| one.checked_sub(1));
        match number {
            Some(number) if number < wildcards => Ok(Self::Wildcard(number)),
            Some(_) => Err(format!("{{{name}}}: the filter has {wildcards} wildcards")),
            None => Err(format!(
                "{{{name}}}: {{json:PATH}}, {{topic}}, {{client}}, {{user}} or a number is expected"
            )),
        }
    }
}
