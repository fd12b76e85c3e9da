//! The files that applied settings may name.
//!
//! Whoever applies settings chooses where a mirror connects, and may have no access to the nodes.
//! With a free choice of the password file, they could have any secret of a node sent to them.

use std::path::{Component, Path};

use health::text::printable;

use super::SiteText;
use super::text::{Entry, Section};
use crate::value;

/// Checks that each file of `proposed` is in `directory`, or that one of the `trusted` settings
/// uses it for the same key and destination. It reads no file.
///
/// # Errors
/// One line that names the key and its place.
pub fn check(proposed: &SiteText, trusted: &[&SiteText], directory: &Path) -> Result<(), String> {
    for section in &proposed.sections {
        for entry in section.entries.iter().filter(|one| names_file(one)) {
            let mut known = trusted.iter().flat_map(|text| &text.sections);
            if !entry.values.iter().all(|path| is_inside(path, directory))
                && !known.any(|known| is_same_use(known, section, &entry.key))
            {
                let cause = describe_change(trusted, section, &entry.key).unwrap_or_default();
                return Err(format!(
                    "{}.{} in {}: {cause}applied settings can name only files in {} \
                     (site.files.dir), or a file that the same destination already uses; put the \
                     file there on each node, and write its full path",
                    section.table,
                    entry.key,
                    entry.place,
                    printable(&directory.to_string_lossy()),
                ));
            }
        }
    }
    Ok(())
}

fn names_file(entry: &Entry) -> bool {
    !entry.is_variable() && is_file_key(&entry.key)
}

pub(crate) fn is_file_key(key: &str) -> bool {
    matches!(key.rsplit('.').next(), Some("file" | "location"))
}

pub(crate) fn is_inside(text: &str, directory: &Path) -> bool {
    let (path, Ok(directory)) = (Path::new(text), std::path::absolute(directory)) else {
        return false;
    };
    // An error message would show the value of a variable in the path.
    let is_literal = !text.contains('$') && value::path(text).is_ok_and(|read| read == path);
    // What does not exist yet must not be reached through a link either.
    let mut inner = path.ancestors().take_while(|one| *one != directory);
    let existing = inner.find(|one| one.symlink_metadata().is_ok());
    let stays = existing.is_none_or(|existing| {
        let real = existing
            .canonicalize()
            .ok()
            .zip(directory.canonicalize().ok());
        real.is_some_and(|(path, directory)| path.starts_with(directory))
    });
    is_literal
        && path.starts_with(&directory)
        && path.components().all(|one| one != Component::ParentDir)
        && stays
}

/// Names the keys that keep a section from using the file that it has now.
fn describe_change(trusted: &[&SiteText], proposed: &Section, file_key: &str) -> Option<String> {
    let mut sections = trusted
        .iter()
        .filter_map(|text| text.section(proposed.table, proposed.name()));
    let known = sections.find(|known| known.values(file_key) == proposed.values(file_key))?;
    let changes = changed_keys(known, proposed, file_key)
        .into_iter()
        .map(|key| match proposed.entry(key) {
            Some(_) => format!("{key} has changed"),
            None => format!("{key} is missing"),
        });
    Some(format!(
        "{}, which makes this another destination; if that is a mistake, start from `sluice site \
         export`; otherwise, ",
        Vec::from_iter(changes).join(" and ")
    ))
}

fn is_same_use(known: &Section, proposed: &Section, file_key: &str) -> bool {
    known.table == proposed.table
        && known.values(file_key) == proposed.values(file_key)
        && changed_keys(known, proposed, file_key).is_empty()
}

/// The keys by which the file under `file_key` would get another recipient.
fn changed_keys<'a>(known: &'a Section, proposed: &'a Section, file_key: &str) -> Vec<&'a str> {
    let mut keys = Vec::new();
    for Entry { key, .. } in known.entries.iter().chain(&proposed.entries) {
        let before = known.values(key);
        let after = proposed.values(key);
        let is_same = before == after
            || key == "bootstrap" && after.iter().all(|address| before.contains(address));
        if decides_recipient(key, file_key) && !is_same && !keys.contains(&key.as_str()) {
            keys.push(key.as_str());
        }
    }
    keys
}

/// Whether `key` has a say in who gets the contents of the file under `file_key`, or in how well
/// they are protected on the way.
fn decides_recipient(key: &str, file_key: &str) -> bool {
    if file_key.starts_with("proxy.") {
        return key == "proxy.url";
    }
    let is_relevant = match (
        file_key.starts_with("schemas."),
        key.starts_with("schemas."),
    ) {
        // The registry inherits the proxy and the TLS files of its mirror.
        (true, false) => key.starts_with("proxy.") || key.starts_with("ssl."),
        (false, true) => file_key == "ssl.key.location",
        (true, true) | (false, false) => true,
    };
    let is_address = matches!(key, "bootstrap" | "address") || key.ends_with(".url");
    let protections = ["protocol", "mechanism", "server.name", "ca.location"];
    is_relevant && (is_address || protections.iter().any(|one| key.ends_with(one)))
}
