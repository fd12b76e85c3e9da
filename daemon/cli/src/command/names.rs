//! Parsers of names that become part of an admin route.

use daemon_config::mirror::name;

/// Parses the name of a topic.
///
/// # Errors
/// The name is empty, or has an illegal character.
pub fn topic_name(text: &str) -> Result<String, String> {
    let is_legal = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    match !text.is_empty() && text.chars().all(is_legal) {
        true => Ok(text.to_owned()),
        false => Err("a topic name has only letters, digits, `.`, `_` and `-`".to_owned()),
    }
}

pub(super) fn mirror_name(text: &str) -> Result<String, String> {
    name(text)
}
