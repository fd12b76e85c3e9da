//! Percent-encoded path segments and query parameters. Values are bytes, since a key may be.

use std::str::FromStr;

use crate::Refusal;
use crate::refusal::quoted;

/// How the names of parameters with a secret end.
const SECRET_ENDINGS: [&str; 4] = ["password", "token", "secret", "apikey"];

/// The parameters of a URL.
#[derive(Debug, Default)]
pub struct Query<'a>(Vec<(&'a str, Vec<u8>)>);

impl<'a> Query<'a> {
    /// Reads what follows the `?`.
    ///
    /// # Errors
    /// 400 for an incomplete percent escape.
    pub fn parse(text: &'a str) -> Result<Self, Refusal> {
        let pairs = text.split('&').filter(|pair| !pair.is_empty());
        let decoded = pairs.map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            // The value may be a password.
            let decoded = decode(value, b' ');
            Ok((
                name,
                decoded.ok_or_else(|| invalid_escape(&format!("parameter {}", quoted(name))))?,
            ))
        });
        decoded.collect::<Result<_, _>>().map(Self)
    }

    /// Refuses other parameters than these, and a repeated one, since it would have no effect.
    pub(crate) fn allow_only(&self, names: &[&str]) -> Result<(), Refusal> {
        for (index, (name, _)) in self.0.iter().enumerate() {
            if !names.contains(name) {
                let known = match names {
                    [] => "none".to_owned(),
                    _ => names.join(", "),
                };
                let name = quoted(name);
                let message = format!("unknown parameter {name}; this request takes: {known}");
                return Err(Refusal::malformed(message));
            }
            if self.0.iter().take(index).any(|(other, _)| other == name) {
                return Err(Refusal::malformed(format!("parameter {name} is repeated")));
            }
        }
        Ok(())
    }

    /// Removes the parameters that carry a login, which must never be stored.
    pub(crate) fn remove_credentials(&mut self) {
        // A number without a user is no login, but a reading such as a pressure.
        let has_user = self
            .0
            .iter()
            .any(|(name, _)| matches!(*name, "u" | "org") || name.starts_with("user"));
        let is_number = matches!(self.text("p"), Ok(Some(text)) if text.parse::<f64>().is_ok());
        let has_password = self.bytes("p").is_some() && (has_user || !is_number);
        self.0.retain(|(name, _)| {
            let name = name.to_ascii_lowercase().replace(['_', '-'], "");
            let is_login = has_password && matches!(&*name, "u" | "p");
            !is_login && !SECRET_ENDINGS.iter().any(|ending| name.ends_with(ending))
        });
    }

    /// Removes the parameters that a webhook has added, and returns them. What looks like a
    /// misspelt `key` or `partition` stays, to be refused.
    pub(crate) fn take_foreign(&mut self) -> Result<Vec<(String, Vec<u8>)>, Refusal> {
        let foreign = self.0.extract_if(.., |(name, _)| {
            let name = name.to_ascii_lowercase();
            let is_near = |ours, distance| strsim::osa_distance(&name, ours) <= distance;
            !(is_near("key", 1) || name.starts_with("partition") || is_near("partition", 2))
        });
        foreign
            .map(|(name, value)| Ok((decode_segment(name)?, value)))
            .collect()
    }

    /// The value of a parameter.
    #[must_use]
    pub fn bytes(&self, name: &str) -> Option<&[u8]> {
        let pair = self.0.iter().find(|(known, _)| *known == name);
        pair.map(|(_, value)| value.as_slice())
    }

    /// The value of a parameter that is text.
    ///
    /// # Errors
    /// 400 if it is not UTF-8.
    pub fn text(&self, name: &str) -> Result<Option<&str>, Refusal> {
        let text = self.bytes(name).map(str::from_utf8).transpose();
        text.map_err(|_| Refusal::malformed(format!("parameter {name} is not UTF-8")))
    }

    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, Refusal> {
        self.text(name)?.map(|text| number(name, text)).transpose()
    }
}

/// A whole number from 0.
pub(crate) fn number<T: FromStr>(name: &str, text: &str) -> Result<T, Refusal> {
    let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_digits).ok_or_else(|| {
        let text = quoted(text);
        Refusal::malformed(format!("{name} must be a whole number from 0, not {text}"))
    })
}

/// The text of one segment of a path.
///
/// # Errors
/// 400 for an incomplete percent escape, or if it is not UTF-8.
pub fn decode_segment(segment: &str) -> Result<String, Refusal> {
    String::from_utf8(decode(segment, b'+').ok_or_else(|| invalid_escape(&quoted(segment)))?)
        .map_err(|_| Refusal::malformed("the path is not UTF-8"))
}

/// `plus` is what a `+` stands for.
fn decode(text: &str, plus: u8) -> Option<Vec<u8>> {
    let (mut decoded, mut bytes) = (Vec::with_capacity(text.len()), text.bytes());
    while let Some(byte) = bytes.next() {
        let mut digit = || char::from(bytes.next()?).to_digit(16);
        let byte = match byte {
            b'+' => Some(plus),
            b'%' => {
                (digit().zip(digit())).and_then(|(high, low)| u8::try_from(high * 16 + low).ok())
            }
            other => Some(other),
        };
        decoded.push(byte?);
    }
    Some(decoded)
}

fn invalid_escape(place: &str) -> Refusal {
    Refusal::malformed(format!("invalid percent escape in {place}; write % as %25"))
}
