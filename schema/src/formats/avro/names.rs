//! Which names an Avro schema may have.
//!
//! The library allows only the ASCII names of the specification. Java's also allows other letters,
//! and Confluent's registry any namespace, such as the `db-1.inventory` of a Debezium connector.

use std::sync::Once;

use apache_avro::AvroResult;
use apache_avro::validator::{
    self, EnumSymbolNameValidator, RecordFieldNameValidator, SchemaNameValidator,
    SchemaNamespaceValidator,
};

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

/// Makes the library accept all names; [`check`] has seen them before.
pub(super) fn disable_library_checks() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        drop(validator::set_schema_name_validator(Box::new(AnyName)));
        drop(validator::set_schema_namespace_validator(Box::new(AnyName)));
        drop(validator::set_record_field_name_validator(Box::new(
            AnyName,
        )));
        drop(validator::set_enum_symbol_name_validator(Box::new(AnyName)));
    });
}

struct AnyName;

impl SchemaNameValidator for AnyName {
    /// The position of the simple name in a full one.
    fn validate(&self, name: &str) -> AvroResult<usize> {
        Ok(name.rfind('.').map_or(0, |dot| dot + 1))
    }
}

impl SchemaNamespaceValidator for AnyName {
    fn validate(&self, _namespace: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl RecordFieldNameValidator for AnyName {
    fn validate(&self, _name: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl EnumSymbolNameValidator for AnyName {
    fn validate(&self, _symbol: &str) -> AvroResult<()> {
        Ok(())
    }
}
