//! Keys of the process: number, memory, threads, log.

use tracing_subscriber::EnvFilter;

use super::Key;
use super::values::{boolean, number, set, size, unless};
use crate::LogFormat;
use crate::limits::{MEMORY_BYTES_MAX, MEMORY_BYTES_MIN, SHARDS_MAX};
use crate::value::{expected, list, one_of};

/// In the order of the help.
pub(super) static KEYS: &[Key] = &[
    Key {
        name: "node.id",
        flag: None,
        default: "1",
        value: "N",
        help: "ID of this broker; with seeds it is optional, and the cluster assigns one",
        apply: |config, text| set(&mut config.node_id, number(text, 0, 0x7fff_ffff)),
    },
    Key {
        name: "site.files.dir",
        flag: None,
        default: "/etc/sluice/site-files",
        value: "DIR",
        help: "Directory of the passwords, certificates and modules that `sluice site apply` may name",
        apply: |config, text| set(&mut config.site_files_dir, crate::value::path(text)),
    },
    Key {
        name: "memory",
        flag: None,
        default: "auto",
        value: "SIZE",
        help: "Memory limit of the whole process, for example 130M or 2G; auto is a quarter of the \
               machine's memory, at most four fifths of the cgroup's limit and at most 4 GiB",
        apply: |config, text| {
            let parsed = unless("auto", text, |text| {
                size(text, MEMORY_BYTES_MIN, MEMORY_BYTES_MAX)
            });
            set(&mut config.memory_bytes, parsed)
        },
    },
    Key {
        name: "shards",
        flag: None,
        default: "auto",
        value: "N",
        help: "Number of worker threads; auto is one per CPU, but one on a slow disk such as an \
               SD card, and with less than 512 MiB of memory",
        apply: |config, text| {
            let parsed = unless("auto", text, |text| number(text, 1, SHARDS_MAX));
            set(&mut config.shards, parsed)
        },
    },
    Key {
        name: "threads.pin",
        flag: None,
        default: "true",
        value: "true|false",
        help: "Pin each shard to one CPU when there are several shards",
        apply: |config, text| set(&mut config.threads_pin, boolean(text)),
    },
    Key {
        name: "memory.lock",
        flag: Some("lock-memory"),
        default: "false",
        value: "true|false",
        help: "Lock the memory of the process, so that it is never swapped out",
        apply: |config, text| set(&mut config.memory_lock, boolean(text)),
    },
    Key {
        name: "log.level",
        flag: None,
        default: "info",
        value: "LEVEL",
        help: "error, warn, info, debug or trace, or a filter such as info,daemon_kafka=debug",
        apply: |config, text| set(&mut config.log_level, log_filter(text)),
    },
    Key {
        name: "log.format",
        flag: None,
        default: "text",
        value: "text|json",
        help: "Format of the log on standard error",
        apply: |config, text| {
            let formats = [("text", LogFormat::Text), ("json", LogFormat::Json)];
            set(&mut config.log_format, one_of(text, &formats))
        },
    },
];

/// A word without `=` would be taken for the name of a module and silence all others.
fn log_filter(text: &str) -> Result<String, String> {
    const WHAT: &str = "error, warn, info, debug or trace";
    let mut directives = Vec::new();
    for directive in list(text) {
        let (module, word) = directive.rsplit_once('=').unwrap_or(("", directive));
        let word = word.trim().to_ascii_lowercase();
        let level = match word.as_str() {
            "off" | "error" | "warn" | "info" | "debug" | "trace" => word.as_str(),
            "warning" => "warn",
            "err" => "error",
            _ => return Err(expected(WHAT, &word)),
        };
        directives.push(match module.trim() {
            "" => level.to_owned(),
            module => format!("{module}={level}"),
        });
    }
    if directives.is_empty() {
        return Err(expected(WHAT, text));
    }
    let filter = directives.join(",");
    let parsed: Result<EnvFilter, _> = filter.parse();
    parsed.map(|_| filter).map_err(|error| error.to_string())
}
