//! The profile file of the command line: a TOML file whose keys are the names of its flags.

use std::collections::BTreeMap;
use std::path::Path;

use toml::de::DeTable;

use crate::load::{flatten, line_of, read};

/// Reads the values of a profile, by the name of their flag. `tls.ca` is `tls-ca`.
///
/// # Errors
/// One line that names the file, the line and the key, and never a value.
pub fn load(file: &Path, flags: &[&str]) -> Result<BTreeMap<String, String>, String> {
    let name = file.display();
    let text = read(file).map_err(|error| error.to_string())?;
    let table = DeTable::parse(&text).map_err(|_| format!("{name}: the file is not valid TOML"))?;
    let mut found = Vec::new();
    flatten("", table.get_ref(), &mut found);
    let setting = |(key, values, span): crate::load::Found| {
        let (flag, line) = (key.replace(['.', '_'], "-"), line_of(&text, &span));
        match values.filter(|_| flags.contains(&flag.as_str())) {
            Some(values) => Ok((flag, values.join(","))),
            None => Err(format!(
                "unknown key `{key}` in file {name} line {line}; a profile has {}",
                flags.join(", ")
            )),
        }
    };
    found.into_iter().map(setting).collect()
}
