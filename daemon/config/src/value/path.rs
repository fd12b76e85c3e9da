//! Paths as a shell user writes them, in places where no shell has expanded them.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use health::text::printable;

use super::{clean, expected};

/// Reads a path and expands `~`, `$NAME`, `${NAME}` and `${NAME:-default}` in it.
///
/// A path that exists exactly as written is not changed: a broker that once stored its data in a
/// directory named `~` must find it again.
///
/// # Errors
/// The path is empty, or cannot be expanded.
pub fn path(text: &str) -> Result<PathBuf, String> {
    if Path::new(text).symlink_metadata().is_ok() {
        return Ok(PathBuf::from(text));
    }
    expand(text, &|name| std::env::var_os(name))
}

fn expand(text: &str, variable: &dyn Fn(&str) -> Option<OsString>) -> Result<PathBuf, String> {
    let invalid = |cause: &str| format!("invalid path `{}`: {cause}", printable(text));
    let cleaned = clean(text).replace("\\ ", " ");
    let mut rest = cleaned.strip_prefix("file://").unwrap_or(&cleaned);
    if rest.is_empty() || rest.contains("{{") || rest.starts_with('<') || rest.contains("$(") {
        return Err(expected("a path", text));
    }
    if rest.get(1..3) == Some(":\\") {
        return Err(invalid("this is a Windows path"));
    }
    let value_of = |name: &str| variable(name).filter(|value| !value.is_empty());
    let unset = |name: &str| invalid(&format!("the variable {name} is not set"));
    let mut expanded = OsString::new();
    if let Some(after) = rest.strip_prefix('~') {
        if !after.is_empty() && !after.starts_with('/') {
            return Err(invalid("~USER is not expanded; write the full path"));
        }
        expanded.push(value_of("HOME").ok_or_else(|| unset("HOME"))?);
        rest = after;
    }
    let is_of_name = |sign: char| sign.is_ascii_alphanumeric() || sign == '_';
    while let Some((before, after)) = rest.split_once('$') {
        expanded.push(before);
        let (reference, tail) = match after.strip_prefix('{') {
            Some(inner) => inner
                .split_once('}')
                .ok_or_else(|| invalid("`}` is missing"))?,
            None => {
                let tail = after.trim_start_matches(is_of_name);
                (after.strip_suffix(tail).unwrap_or_default(), tail)
            }
        };
        rest = tail;
        if reference.is_empty() {
            expanded.push("$");
            continue;
        }
        let (name, default) = match reference.split_once(":-") {
            Some((name, default)) => (name, Some(OsString::from(default))),
            None => (reference, None),
        };
        expanded.push(value_of(name).or(default).ok_or_else(|| unset(name))?);
    }
    expanded.push(rest);
    Ok(PathBuf::from(expanded))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::{expand, path};
    use crate::test_directory::TestDirectory;

    fn expanded(text: &str) -> Result<PathBuf, String> {
        expand(text, &|name| (name == "HOME").then(|| "/home/pi".into()))
    }

    #[test]
    fn home_and_variables_are_expanded() {
        for (text, wanted) in [
            ("~", "/home/pi"),
            ("~/data", "/home/pi/data"),
            ("$HOME/data", "/home/pi/data"),
            ("\"${HOME}/data\"\r", "/home/pi/data"),
            ("${STATE:-/var/lib}/data", "/var/lib/data"),
            ("my\\ data/a~b$", "my data/a~b$"),
            ("file:///data", "/data"),
        ] {
            assert_eq!(expanded(text), Ok(PathBuf::from(wanted)), "{text}");
        }
        for (text, cause) in [
            ("", "empty"),
            ("$STATE/data", "STATE is not set"),
            ("$(pwd)/data", "not expanded"),
            ("~pi/data", "full path"),
            ("C:\\data", "Windows"),
            ("{{ directory }}", "placeholder"),
        ] {
            let error = expanded(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn a_path_that_exists_as_written_is_kept() {
        let directory = TestDirectory::new("literal-path");
        let literal = directory.path().join("$HOME ");
        std::fs::create_dir(&literal).unwrap();
        assert_eq!(path(literal.to_str().unwrap()), Ok(literal));
    }
}
