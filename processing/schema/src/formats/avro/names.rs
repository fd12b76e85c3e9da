//! Which names an Avro schema may have.
//!
//! The specification allows only ASCII names. Java's library also allows other letters,
//! and Confluent's registry any namespace, such as the `db-1.inventory` of a Debezium connector.

/// Checks the simple name of a type, a field or a symbol.
pub(super) fn check(name: &str) -> Result<(), String> {
    let is_letter = |one: char| one.is_alphabetic() || one == '_';
    if name.starts_with(is_letter) && name.chars().all(|one| is_letter(one) || one.is_numeric()) {
        return Ok(());
    }
    Err(format!(
        "the name {name:?} must have only letters, digits and _, and not begin with a digit"
    ))
}
