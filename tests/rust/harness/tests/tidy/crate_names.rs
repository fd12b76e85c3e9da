//! Each crate has one name, and a path in the code says where the code is.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use super::{check, code_of, packages, read, root, rust_files};

/// The package `sluice` has a binary of that name, so its library needs another.
const LIBRARY_OF_THE_BINARY: (&str, &str) = ("sluice", "daemon");

fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object[key].as_str().expect(key)
}

fn list<'a>(object: &'a Value, key: &str) -> &'a [Value] {
    object[key].as_array().expect(key)
}

fn crate_name(package: &Value) -> String {
    text(package, "name").replace('-', "_")
}

#[test]
fn crates_are_imported_by_the_names_of_their_packages() {
    let mut faults = Vec::new();
    for package in &packages(&["--no-deps", "--offline"]) {
        let name = text(package, "name");
        for dependency in list(package, "dependencies") {
            if let Some(alias) = dependency["rename"].as_str() {
                faults.push(format!("{name} calls {} `{alias}`", dependency["name"]));
            }
        }
        for target in list(package, "targets") {
            let library = text(target, "name");
            if target["kind"][0] == "lib"
                && library != crate_name(package)
                && (name, library) != LIBRARY_OF_THE_BINARY
            {
                faults.push(format!("{name} calls its library `{library}`"));
            }
        }
    }
    check("a crate has no alias", &faults);
}

/// A `use` declaration.
struct Import {
    is_private: bool,
    /// What stands between `use` and the semicolon.
    tree: String,
}

impl Import {
    fn all(source: &str) -> Vec<Self> {
        let mut imports = Vec::new();
        let mut lines = source.lines().map(code_of);
        while let Some(line) = lines.next() {
            let Some((visibility, tree)) = line.trim_start().split_once("use ") else {
                continue;
            };
            let is_private = visibility.is_empty();
            let is_restricted = visibility.starts_with("pub(") && visibility.ends_with(") ");
            if !is_private && !is_restricted && visibility != "pub " {
                continue;
            }
            let mut tree = tree.to_owned();
            while !tree.contains(';')
                && let Some(next) = lines.next()
            {
                tree.push_str(next.trim());
            }
            tree.retain(|sign| sign != ';');
            imports.push(Self { is_private, tree });
        }
        imports
    }

    /// The first segment of the path.
    fn start(&self) -> &str {
        let path = self.tree.trim_start_matches("self::");
        let mut segments = path.trim_start_matches("::").split([':', ' ']);
        segments.next().unwrap_or_default()
    }

    /// The names that it brings into scope.
    fn names(&self) -> impl Iterator<Item = &str> {
        self.tree.split([',', '}']).filter_map(|leaf| {
            let leaf = leaf.trim_end_matches("::{self");
            leaf.rsplit([':', '{', ' ']).next()
        })
    }
}

/// The declarations of a file that rename one of `crates`, or re-export anything of them.
fn second_names(source: &str, crates: &BTreeSet<String>) -> Vec<String> {
    let imports = Import::all(source);
    let is_module = |name: &str| source.contains(&format!("mod {name};"));
    let is_of_crate = |import: &Import| {
        crates.contains(import.start())
            && (import.tree.starts_with("::") || !is_module(import.start()))
    };
    let imported: BTreeSet<&str> = (imports.iter())
        .filter(|import| is_of_crate(import))
        .flat_map(Import::names)
        .filter(|name| !is_module(name))
        .collect();
    let is_fault = |import: &&Import| {
        if !import.is_private {
            return is_of_crate(import) || imported.contains(import.start());
        }
        let rest = import.tree.strip_prefix(import.start()).unwrap_or_default();
        is_of_crate(import) && (rest.starts_with(" as ") || rest.starts_with("::{self as "))
    };
    let faults = imports.iter().filter(is_fault);
    faults.map(|import| import.tree.clone()).collect()
}

#[test]
fn the_search_for_second_names_tells_crates_from_modules() {
    let crates = BTreeSet::from(["cluster".to_owned(), "storage".to_owned()]);
    for source in [
        "pub use storage::Engine;",
        "pub(crate) use storage::{\n    engine,\n};",
        "mod cluster;\npub use ::cluster::Replica;",
        "use storage::{engine, partition};\npub use self::engine::Engine;",
        "use storage::engine::{self, Opened};\npub use engine::Engine;",
        "use storage as logs;",
        "use storage::{self as logs, Engine};",
    ] {
        assert_eq!(second_names(source, &crates).len(), 1, "{source}");
    }
    for source in [
        "use storage::Engine as LogEngine;",
        "mod cluster;\npub use cluster::Broker;",
        "mod engine;\nuse storage::engine::Opened;\npub use engine::Host;",
        "pub use bytes::Bytes;",
        "// pub use storage::Engine;",
    ] {
        assert_eq!(second_names(source, &crates), [""; 0], "{source}");
    }
}

#[test]
fn no_crate_re_exports_or_renames_another() {
    let mut crates_by_directory: Vec<(&Path, BTreeSet<String>)> = Vec::new();
    let packages = packages(&["--no-deps", "--offline"]);
    for package in &packages {
        let manifest = Path::new(text(package, "manifest_path"));
        let dependencies = list(package, "dependencies").iter();
        let ours = dependencies.filter(|dependency| dependency["path"].is_string());
        let directory = manifest.parent().expect("a directory");
        crates_by_directory.push((directory, ours.map(crate_name).collect()));
    }
    // A crate may lie inside the directory of another, so the innermost comes first.
    crates_by_directory.sort_by(|left, right| right.0.cmp(left.0));
    let mut faults = Vec::new();
    for path in rust_files() {
        let file = root().join(&path);
        let mut candidates = crates_by_directory.iter();
        if let Some((_, crates)) = candidates.find(|(directory, _)| file.starts_with(directory)) {
            let found = second_names(&read(&path), crates);
            faults.extend(found.iter().map(|tree| format!("{path}: {tree}")));
        }
    }
    check("import it from the crate that defines it", &faults);
}
