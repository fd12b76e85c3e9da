//! Serialisation with postcard, for the project's own formats and messages.
//!
//! Writing to a vector fails only for a type that postcard cannot represent, such as one with
//! `#[serde(flatten)]`. That is a mistake in the program, and must not be stored as empty bytes.

use serde::Serialize;

/// The bytes of a value.
#[must_use]
pub fn to_postcard(value: &impl Serialize) -> Vec<u8> {
    append_postcard(Vec::new(), value)
}

/// `prefix`, followed by the bytes of a value.
///
/// # Panics
/// If postcard cannot represent the type.
#[must_use]
#[expect(clippy::expect_used, reason = "see the module")]
pub fn append_postcard<B: Extend<u8>>(mut prefix: B, value: &impl Serialize) -> B {
    postcard::to_extend(value, &mut prefix).expect("postcard can represent the type");
    prefix
}
