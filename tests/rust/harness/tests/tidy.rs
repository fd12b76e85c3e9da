//! The rules of the house that a machine can hold.
//!
//! Each test names the rule in its failure, with the place and what to do instead.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

#[path = "tidy/arrows.rs"]
mod arrows;
#[path = "tidy/crate_names.rs"]
mod crate_names;
#[path = "tidy/string_errors.rs"]
mod string_errors;

use arrows::ARROWS;

/// The crates that decide and do no I/O of their own.
const CORES: [&str; 33] = [
    "operations/fleet",
    "operations/fleet/status",
    "operations/admin-api",
    "processing/routes",
    "operations/health",
    "protocols/backpressure",
    "protocols/json",
    "protocols/sparkplug",
    "protocols/http-api",
    "processing/schema",
    "storage/tier",
    "protocols/security",
    "kafka-lite",
    "kafka-lite/coordinator",
    "kafka-lite/timeline",
    "storage",
    "storage/journal",
    "storage/policy",
    "storage/segments",
    "replication",
    "replication/cluster",
    "mirror",
    "mirror/policy",
    "mirror/state",
    "mirror/client",
    "mirror/downlink",
    "mirror/bridge",
    "protocols/mqtt",
    "protocols/mqtt/wire",
    "protocols/mqtt/mapping",
    "protocols/mqtt/activity",
    "processing/transform",
    "operations/web",
];

/// The visible directories of the root. ARCHITECTURE.md says what each contains.
const ROOT_DIRECTORIES: [&str; 14] = [
    "kafka-lite",
    "storage",
    "replication",
    "protocols",
    "processing",
    "mirror",
    "operations",
    "daemon",
    "cross",
    "systemd",
    "yocto",
    "tests",
    "docs",
    "examples",
];

/// The folders of `tests/`. docs/internals/testing.md says what each contains.
const TEST_FOLDERS: [&str; 7] = [
    "system",
    "clients",
    "release",
    "rust",
    "benchmark",
    "support",
    "tools",
];

/// Names that are not used in the code of a core, each with what to use instead.
const WORDS_IN_CORES: [(&str, &str); 6] = [
    ("Instant::now(", "take `now` as an argument"),
    ("SystemTime::now(", "take `now` as an argument"),
    ("thread_rng", "take a seed as an argument"),
    ("HashMap", "BTreeMap, so that a seed replays"),
    ("HashSet", "BTreeSet, so that a seed replays"),
    ("std::fs", "the Disk trait"),
];

/// Marks of unfinished work.
const MARKS: [&str; 5] = ["FIXME", "TODO", "todo!(", "unimplemented!(", "dbg!("];

/// Abbreviations that are not names, each with the word to use.
const ABBREVIATIONS: [(&str, &str); 9] = [
    ("hw", "high_watermark"),
    ("leo", "log_end_offset"),
    ("lso", "last_stable_offset"),
    ("idx", "index"),
    ("msg", "message"),
    ("req", "request"),
    ("resp", "response"),
    ("cfg", "config"),
    ("pos", "position"),
];

/// File and folder names that say nothing.
const DRAWERS: [&str; 7] = [
    "util", "utils", "helper", "helpers", "common", "misc", "impls",
];

/// Licences under which the binary may contain what others wrote. Each asks for no more than its
/// notice.
const LICENCES: [&str; 11] = [
    "0BSD",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "MIT",
    "MIT-0",
    "Unicode-3.0",
    "Unlicense",
    "Zlib",
];

/// Crates whose source is in folders. Each folder imports only those before it.
const ORDERED_FOLDERS: [(&str, &[&str]); 3] = [
    ("daemon/mqtt/storage/src/", &["base", "log", "state"]),
    (
        "daemon/mqtt/src/",
        &["routing", "intake", "client", "service"],
    ),
    (
        "daemon/mirror/src/",
        &["base", "link", "forward", "downlink", "operator", "service"],
    ),
];

const CRATE_LINES_MAX: usize = 25_000;
const LINES_MAX: usize = 900;
const COLUMNS_MAX: usize = 100;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(3)
        .expect("this crate is tests/rust/harness")
        .to_path_buf()
}

/// Files that git knows or would add, relative to the root.
fn files() -> Vec<String> {
    let output = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(root())
        .output()
        .expect("git runs");
    assert!(
        output.status.success(),
        "git ls-files works in the checkout"
    );
    let text = String::from_utf8(output.stdout).expect("paths are UTF-8");
    let exists = |path: &&str| root().join(path).is_file();
    text.lines().filter(exists).map(str::to_owned).collect()
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_default()
}

fn rust_files() -> Vec<String> {
    files()
        .into_iter()
        .filter(|path| path.ends_with(".rs"))
        .collect()
}

/// What stands before the tests of the file.
fn production(text: &str) -> &str {
    text.split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or(text)
}

/// The line without comment and string contents; good enough to look for names.
fn code_of(line: &str) -> String {
    let code = line.split("//").next().unwrap_or_default();
    code.split('"').step_by(2).collect::<Vec<_>>().join("\"\"")
}

/// Whether the file belongs to the product and not to its tests.
fn is_product(path: &str) -> bool {
    !path.starts_with("tests/")
        && !path.contains("/tests/")
        && !path.contains("/fuzz/")
        && !path.ends_with("/tests.rs")
}

fn is_core(path: &str) -> bool {
    CORES
        .iter()
        .any(|name| path.starts_with(&format!("{name}/src")))
}

fn check(rule: &str, faults: &[String]) {
    assert!(faults.is_empty(), "{rule}:\n  {}", faults.join("\n  "));
}

/// What cargo knows of the workspace's packages, or of all that they need with other flags.
fn packages(flags: &[&str]) -> Vec<serde_json::Value> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1"])
        .args(flags)
        .current_dir(root())
        .output()
        .expect("cargo runs");
    let metadata: serde_json::Value =
        serde_json::from_slice(&output.stdout).expect("metadata is JSON");
    metadata["packages"].as_array().expect("packages").clone()
}

#[test]
fn crates_depend_only_along_the_arrows() {
    let packages = packages(&["--no-deps", "--offline"]);
    let members: BTreeSet<&str> = packages
        .iter()
        .filter_map(|one| one["name"].as_str())
        .collect();
    let mut faults = Vec::new();
    for package in &packages {
        let name = package["name"].as_str().expect("name");
        let manifest = package["manifest_path"].as_str().expect("manifest");
        let manifest = Path::new(manifest)
            .strip_prefix(root())
            .expect("inside the checkout");
        let Some((_, allowed)) = ARROWS.iter().find(|(known, _)| *known == name) else {
            let is_of_tests =
                manifest.starts_with("tests") || manifest.ends_with("fuzz/Cargo.toml");
            if !is_of_tests {
                faults.push(format!("{name}: a new crate needs its row in ARROWS"));
            }
            continue;
        };
        for dependency in package["dependencies"].as_array().expect("dependencies") {
            let target = dependency["name"].as_str().expect("name");
            let is_dev = dependency["kind"].as_str() == Some("dev");
            if members.contains(target) && !allowed.contains(&target) && !is_dev {
                faults.push(format!("{name} -> {target}"));
            }
        }
    }
    check("arrows that the design does not have", &faults);
}

/// The lines of a file below `source` that import a later folder, or the root of the crate.
fn imports_against_the_order(path: &str, source: &str, folders: &[&str]) -> Vec<String> {
    let module = path.trim_start_matches(source);
    let is_its_folder = |folder: &&str| module.starts_with(&format!("{folder}/"));
    let Some(rank) = folders.iter().position(is_its_folder) else {
        return vec![format!("{path}: it is in none of the folders")];
    };
    let depth = module.trim_end_matches("/mod.rs").split('/').count();
    let is_allowed = |import: &str| {
        let folder = import.split([':', ';']).next().unwrap_or_default();
        folders[..=rank].contains(&folder)
    };
    let is_fault = |line: &String| {
        !line.split("crate::").skip(1).all(is_allowed) || line.contains(&"super::".repeat(depth))
    };
    let text = read(path);
    let faults = production(&text).lines().map(code_of).filter(is_fault);
    faults
        .map(|line| format!("{path}: {}", line.trim()))
        .collect()
}

#[test]
fn the_folders_of_a_daemon_crate_import_in_one_direction() {
    let mut faults = Vec::new();
    for (source, folders) in ORDERED_FOLDERS {
        let mut paths = rust_files();
        paths.retain(|path| path.starts_with(source) && !path.ends_with("/lib.rs"));
        assert!(!paths.is_empty(), "{source} has no files");
        for path in paths {
            faults.extend(imports_against_the_order(&path, source, folders));
        }
    }
    check(
        "import only crate::FOLDER, with this folder or an earlier one of ORDERED_FOLDERS",
        &faults,
    );
}

/// Empty bytes would be stored or sent with a valid checksum.
#[test]
fn no_serialisation_falls_back_to_empty_bytes() {
    let calls = ["postcard::to_", "serde_json::to_"];
    let is_fault = |statement: &&str| {
        let mut after_calls = calls.iter().filter_map(|call| statement.split_once(call));
        after_calls.any(|(_, rest)| rest.contains(".unwrap_or"))
    };
    let mut faults = Vec::new();
    for path in rust_files().iter().filter(|path| is_product(path)) {
        let text = read(path);
        let statements = production(&text).split([';', '}']).filter(is_fault);
        faults.extend(statements.map(|statement| format!("{path}: {}", statement.trim())));
    }
    check(
        "use `kafka_lite::serialize`, `admin_api::to_json` or `expect`",
        &faults,
    );
}

#[test]
fn the_root_has_only_the_directories_of_the_architecture() {
    let files = files();
    let directories: BTreeSet<&str> = files
        .iter()
        .filter_map(|path| Some(path.split_once('/')?.0))
        .filter(|directory| !directory.starts_with('.'))
        .collect();
    assert_eq!(
        directories,
        BTreeSet::from(ROOT_DIRECTORIES),
        "put a new crate into the directory of its layer"
    );
}

#[test]
fn tests_are_only_in_the_listed_folders() {
    let files = files();
    let folders: BTreeSet<&str> = files
        .iter()
        .filter_map(|path| Some(path.strip_prefix("tests/")?.split_once('/')?.0))
        .collect();
    assert_eq!(
        folders,
        BTreeSet::from(TEST_FOLDERS),
        "put the process tests of a new feature into tests/system"
    );
}

/// Whether one of the alternatives of an SPDX expression has only licences of the list.
fn is_allowed(expression: &str) -> bool {
    let plain = expression.replace(['(', ')'], "").replace('/', " OR ");
    let parts = |text: &str, word: &str| -> Vec<String> {
        text.split(word)
            .map(|part| part.trim().to_owned())
            .collect()
    };
    // `A OR B AND C` is read as (A OR B) AND C: the stricter way.
    parts(&plain, " AND ").iter().all(|all| {
        let one_of = parts(all, " OR ");
        one_of.iter().any(|one| LICENCES.contains(&one.as_str()))
    })
}

#[test]
fn what_others_wrote_comes_from_the_registry_under_a_licence_of_the_list() {
    assert!(is_allowed("(MIT OR GPL-2.0) AND Unicode-3.0") && is_allowed("GPL-2.0/MIT"));
    assert!(!is_allowed("MIT AND GPL-2.0") && !is_allowed(""));
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let packages = packages(&["--locked", "--filter-platform", &platform]);
    assert!(packages.len() > 50, "{} packages", packages.len());
    let mut faults = Vec::new();
    for package in packages {
        let name = package["name"].as_str().expect("name");
        let licence = package["license"].as_str().unwrap_or_default();
        if !is_allowed(licence) {
            faults.push(format!("{name}: licence `{licence}`"));
        }
        // Without a source it is ours.
        let source = package["source"].as_str().unwrap_or("registry+");
        if !source.starts_with("registry+") {
            faults.push(format!("{name}: {source}"));
        }
    }
    check("dependencies that may not be shipped", &faults);
}

#[test]
fn only_the_daemon_knows_the_runtime() {
    let mut faults = Vec::new();
    for name in CORES {
        let manifest = read(&format!("{name}/Cargo.toml"));
        for word in ["monoio", "tokio", "rustix", "libc"] {
            if manifest.lines().any(|line| line.starts_with(word)) {
                faults.push(format!("{name}/Cargo.toml: {word}"));
            }
        }
        if !read(&format!("{name}/src/lib.rs")).contains("#![forbid(unsafe_code)]") {
            faults.push(format!(
                "{name}/src/lib.rs: #![forbid(unsafe_code)] is missing"
            ));
        }
    }
    check("a core knows no runtime and has no unsafe code", &faults);
}

#[test]
fn tasks_and_timers_go_through_one_module() {
    let is_fault = |path: &String| {
        let names: &[&str] = match path.strip_prefix("daemon/runtime/") {
            Some(rest) if rest.starts_with("src/task") || rest.ends_with("tests.rs") => &[],
            Some(_) => &["monoio::spawn", "monoio::time", "monoio::{"],
            None if path == "daemon/Cargo.toml" || path.starts_with("daemon/src/") => {
                &["monoio::spawn", "monoio::time", "monoio::{"]
            }
            None => &["monoio"],
        };
        let has_name = |line: &str| names.iter().any(|name| code_of(line).contains(name));
        read(path).lines().any(has_name)
    };
    let mut faults = files();
    faults.retain(|path| path.ends_with(".rs") || path.ends_with("Cargo.toml"));
    faults.retain(|path| path.starts_with("daemon/") && is_fault(path));
    check(
        "use `daemon_runtime::task` and `daemon_runtime::net`",
        &faults,
    );
}

/// The engine is generic, so each crate that reaches it compiles a copy.
#[test]
fn only_the_node_compiles_the_engine() {
    let types = [
        "Groups",
        "Log",
        "LogEngine",
        "PartitionLog",
        "Replica",
        "ShardHost",
    ];
    let paths = [
        "PartitionLog",
        "Engine::open",
        "Engine<",
        "Replica<",
        "Groups<",
    ];
    // Their futures call the engine only through functions that are not generic.
    let may_be_async = [
        "append.rs",
        "leader_call.rs",
        "peers/calls.rs",
        "peers/tunnel.rs",
        "shard/",
        "verdict.rs",
    ];
    let mut faults = Vec::new();
    let is_checked = |path: &&String| path.starts_with("daemon/") && is_product(path);
    for path in rust_files().iter().filter(is_checked) {
        let lines: Vec<String> = production(&read(path)).lines().map(code_of).collect();
        let code = lines.join(" ");
        let Some(file) = path.strip_prefix("daemon/node/src/") else {
            let named = paths.iter().filter(|name| code.contains(*name));
            faults.extend(named.map(|name| format!("{path}: `{name}`: use `Partition`")));
            continue;
        };
        if code.contains("pub async fn") && !may_be_async.iter().any(|one| file.starts_with(one)) {
            faults.push(format!(
                "{path}: `pub async fn`: return `task::boxed` or `task::outlined`"
            ));
        }
        let kinds = ["pub fn ", "pub const fn ", "pub type ", "pub struct "];
        for item in kinds.iter().flat_map(|kind| code.split(kind).skip(1)) {
            let head = item.split(['{', ';']).next().unwrap_or_default();
            let mut names = head.split(|sign: char| !sign.is_alphanumeric());
            if names.any(|name| types.contains(&name)) {
                faults.push(format!("{path}: `{head}` hands out the engine"));
            }
        }
    }
    check("the engine is private to daemon/node", &faults);
}

#[test]
fn unsafe_code_is_in_one_room() {
    let mut faults = Vec::new();
    for path in rust_files() {
        if path.starts_with("daemon/runtime/src/sys") || path.starts_with("tests/") {
            continue;
        }
        for (number, line) in read(&path).lines().enumerate() {
            let code = code_of(line);
            if ["unsafe {", "unsafe fn", "unsafe impl"]
                .iter()
                .any(|word| code.contains(word))
            {
                faults.push(format!("{path}:{}", number + 1));
            }
        }
    }
    check("unsafe outside daemon/runtime/src/sys", &faults);
}

/// `tests/system/limits/test_shared_locks.py` sees only the locks that are counted.
#[test]
fn mutexes_that_shards_share_are_counted() {
    let crates = "access bridge http kafka mirror mqtt mqtt/storage node node/base schema site tier \
                  transform upkeep";
    let is_of_shards = |path: &String| {
        let is_in = |name| path.starts_with(&format!("daemon/{name}/src/"));
        crates.split(' ').any(is_in)
    };
    let locks = |line: &str| {
        let code = code_of(line);
        code.contains("RwLock") || (code.contains(".lock()") && !code.contains(".lock().await"))
    };
    let mut faults = rust_files();
    faults.retain(|path| is_of_shards(path) && production(&read(path)).lines().any(locks));
    check("take a mutex with `daemon_runtime::lock::lock`", &faults);
}

#[test]
fn every_module_says_what_it_is() {
    let missing: Vec<String> = rust_files()
        .into_iter()
        .filter(|path| !read(path).starts_with("//!"))
        .collect();
    check("a file starts with a //! header", &missing);
}

#[test]
fn lines_and_files_have_a_readable_size() {
    let mut faults = Vec::new();
    for path in rust_files() {
        let text = read(&path);
        let lines = production(&text).lines().count();
        if lines > LINES_MAX {
            faults.push(format!(
                "{path}: {lines} lines; which noun wants its own room?"
            ));
        }
        for (number, line) in text.lines().enumerate() {
            let columns = line.chars().count();
            let is_text = line.contains('"');
            if columns > COLUMNS_MAX && !is_text {
                faults.push(format!("{path}:{}: {columns} columns", number + 1));
            }
        }
    }
    check("sizes", &faults);
}

/// An edit recompiles its whole crate, so unit tests count too.
#[test]
fn crates_have_a_bounded_size() {
    let files = files();
    let mut faults = Vec::new();
    for directory in files
        .iter()
        .filter_map(|path| path.strip_suffix("/Cargo.toml"))
    {
        let source = format!("{directory}/src/");
        let inside = files.iter().filter(|path| path.starts_with(&source));
        let lines: usize = inside.map(|path| read(path).lines().count()).sum();
        if lines > CRATE_LINES_MAX {
            faults.push(format!("{source}: {lines} lines"));
        }
    }
    check(
        &format!("split a crate of more than {CRATE_LINES_MAX} lines"),
        &faults,
    );
}

#[test]
fn a_crate_without_a_test_program_has_no_tests() {
    let files = files();
    let mut faults = Vec::new();
    for directory in files
        .iter()
        .filter_map(|path| path.strip_suffix("Cargo.toml"))
    {
        if !read(&format!("{directory}Cargo.toml")).contains("[lib]\ntest = false") {
            continue;
        }
        let source = format!("{directory}src/");
        let has_test = |path: &&String| path.starts_with(&source) && read(path).contains("#[test]");
        faults.extend(files.iter().filter(has_test).cloned());
    }
    check(
        "these tests would never run; move the rule to a core",
        &faults,
    );
}

#[test]
fn no_mark_of_unfinished_work_is_left() {
    let mut faults = Vec::new();
    for path in rust_files().iter().filter(|path| is_product(path)) {
        for (number, line) in read(path).lines().enumerate() {
            for mark in MARKS.iter().filter(|mark| line.contains(*mark)) {
                faults.push(format!(
                    "{path}:{}: `{mark}`: do it, or open an issue",
                    number + 1
                ));
            }
        }
    }
    check("marks", &faults);
}

#[test]
fn words_are_the_words_of_the_house() {
    let mut faults = Vec::new();
    for path in rust_files().iter().filter(|path| is_product(path)) {
        let text = read(path);
        for (number, line) in production(&text).lines().enumerate() {
            let place = format!("{path}:{}", number + 1);
            let code = code_of(line);
            for (word, instead) in WORDS_IN_CORES {
                if is_core(path) && code.contains(word) {
                    faults.push(format!("{place}: `{word}`: {instead}"));
                }
            }
            // `cfg` is Rust's own word in an attribute and as a macro.
            let names = code.split("#[cfg(").last().unwrap_or_default();
            let names = names.split("cfg!(").last().unwrap_or_default();
            for name in names.split(|sign: char| !sign.is_ascii_alphanumeric()) {
                if let Some((_, instead)) = ABBREVIATIONS.iter().find(|(word, _)| *word == name) {
                    faults.push(format!("{place}: `{name}`: write `{instead}`"));
                }
            }
        }
    }
    check("words", &faults);
}

#[test]
fn commands_print_through_the_escaping_writer() {
    // These draw on the terminal, or write records that they have escaped.
    let exempt = [
        "terminal.rs",
        "progress.rs",
        "secret.rs",
        "demo/table.rs",
        "consume/mod.rs",
        "consume/writer.rs",
    ];
    let prints = |line: &str| {
        (line.contains("io::stdout") || line.contains("io::stderr"))
            && !line.contains("is_terminal")
    };
    let mut faults = rust_files();
    let folders = ["daemon/cli/", "daemon/console/", "daemon/fleet/"];
    faults.retain(|path| folders.iter().any(|folder| path.starts_with(folder)));
    faults.retain(|path| read(path).lines().any(prints));
    faults.retain(|path| !exempt.iter().any(|name| path.ends_with(name)));
    check("commands print through `daemon_console::terminal`", &faults);
}

#[test]
fn findings_are_made_only_by_the_checks() {
    let makers = [
        "operations/health/",
        // The doctor's own probes.
        "daemon/cli/src/command/tools/doctor/",
        // What the centre concludes from the status records of its gateways.
        "operations/fleet/status/",
        // It only rewords the advice to run the doctor.
        "operations/web/src/pages/doctor.rs",
    ];
    let constructors = ["new", "ok", "skipped", "warning", "failed", "unknown"];
    let constructors = constructors.map(|name| format!("Finding::{name}"));
    let makes_finding = |line: &str| {
        let code = code_of(line).replace("-> Finding {", "");
        constructors.iter().any(|call| code.contains(call))
            || code.contains("Finding {")
            || code.contains(".advise(")
    };
    let mut faults = rust_files();
    faults.retain(|path| is_product(path) && !makers.iter().any(|name| path.starts_with(name)));
    faults.retain(|path| production(&read(path)).lines().any(makes_finding));
    check(
        "report a fact, and make its finding in operations/health",
        &faults,
    );
}

#[test]
fn front_ends_read_the_whole_log() {
    let local = [
        ".log_start_offset()",
        ".local_start_offset()",
        ".offset_for_timestamp(",
        ".read_on(",
        ".read_parts(",
    ];
    // Fetch reads ahead only after it has chosen the tier.
    let exempt = [
        "daemon/node/",
        "daemon/upkeep/",
        "daemon/tier/",
        "daemon/kafka/src/handlers/fetch/read_ahead.rs",
    ];
    let mut faults = rust_files();
    faults.retain(|path| path.starts_with("daemon/") && is_product(path));
    faults.retain(|path| !exempt.iter().any(|name| path.starts_with(name)));
    faults.retain(|path| local.iter().any(|call| read(path).contains(call)));
    check(
        "the local log lacks evicted records; use `Partition::{first_offset, read, search_time}`",
        &faults,
    );
}

#[test]
fn records_leave_only_with_a_permit() {
    let senders = ["daemon/bridge/", "daemon/mirror/", "daemon/tier/"];
    // What these read stays on the node.
    let exempt = [
        "daemon/mirror/src/downlink/commands/",
        "daemon/mirror/src/forward/letter_writers.rs",
    ];
    let has_unchecked_read = |path: &String| {
        let text = read(path);
        let reads = text.contains("read_stable(") || text.contains("Query::Records(");
        let exits = ["permit.redaction(", "exit::release(", "exit::admit("];
        reads && !exits.iter().any(|call| text.contains(call))
    };
    let mut faults = rust_files();
    faults.retain(|path| senders.iter().any(|name| path.starts_with(name)));
    faults.retain(|path| !exempt.iter().any(|name| path.starts_with(name)));
    faults.retain(has_unchecked_read);
    check(
        "an outbound read needs a permit of `daemon_node::site::exit`",
        &faults,
    );
}

#[test]
fn site_settings_are_read_from_the_snapshot() {
    let fields = "mirrors mqtt_bridges mqtt_rules mqtt_publish_rules transforms";
    let is_stale = |path: &String| {
        let code: String = read(path).split_whitespace().collect();
        let reads = |field| ["config()", "process.config"].map(|from| format!("{from}.{field}"));
        let mut all = fields.split(' ').flat_map(reads);
        all.any(|text| code.contains(&text))
    };
    let mut faults = rust_files();
    // The memory plan follows the files at the start.
    faults.retain(|path| path.starts_with("daemon/") && !path.ends_with("core_options.rs"));
    faults.retain(is_stale);
    check("they change at run time; use `Shard::settings`", &faults);
}

#[test]
fn no_room_is_a_drawer() {
    let is_drawer = |path: &String| path.split(['/', '.']).any(|part| DRAWERS.contains(&part));
    let faults: Vec<String> = rust_files().into_iter().filter(is_drawer).collect();
    check("a file is named after a noun of the field", &faults);
}

#[test]
fn every_limit_has_a_reason() {
    let mut faults = Vec::new();
    for path in rust_files()
        .iter()
        .filter(|path| path.ends_with("/limits.rs"))
    {
        let text = read(path);
        let lines: Vec<&str> = text.lines().collect();
        for (number, line) in lines.iter().enumerate() {
            let is_limit = line.starts_with("pub const") || line.starts_with("pub(crate) const");
            let is_documented = number > 0 && lines[number - 1].trim_start().starts_with("///");
            if is_limit && !is_documented {
                faults.push(format!("{path}:{}: {line}", number + 1));
            }
        }
    }
    check("limits without a reason", &faults);
}
