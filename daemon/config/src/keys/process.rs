//! Keys of the process: number, memory, threads, log.

use tracing_subscriber::EnvFilter;

use super::{Change, Key};
use crate::LogFormat;
use crate::key_types::values::{boolean, number, set, size, unless};
use crate::limits::{MEMORY_BYTES_MAX, MEMORY_BYTES_MIN, SHARDS_MAX};
use crate::value::{expected, list, one_of};

/// In the order of the help.
#[rustfmt::skip]
pub(super) static KEYS: &[Key] = &[
    Key::new("node.id", "1", "N",
        "ID of this broker; with seeds it is optional, and the cluster assigns one",
        |config, text| set(&mut config.node_id, number(text, 0, 0x7fff_ffff))),
    Key::new("site.files.dir", "/etc/sluice/site-files", "DIR",
        "Directory of the passwords, certificates and modules that `sluice site apply` may name",
        |config, text| set(&mut config.site_files_dir, crate::value::path(text))),
    Key::new("memory", "auto", "SIZE",
        "Memory limit of the whole process, for example 130M or 2G; auto is a quarter of the \
         machine's memory, at most four fifths of the cgroup's limit, and at most 4 GiB or \
         256 MiB per CPU, whichever is more",
        |config, text| {
            let parsed = unless("auto", text, |text| {
                size(text, MEMORY_BYTES_MIN, MEMORY_BYTES_MAX)
            });
            set(&mut config.memory_bytes, parsed)
        }),
    Key::new("shards", "auto", "N",
        "Number of worker threads; auto is one per CPU, as far as each gets 256 MiB of memory, \
         but one on flash or a gateway's slow disk",
        |config, text| {
            let parsed = unless("auto", text, |text| number(text, 1, SHARDS_MAX));
            set(&mut config.shards, parsed)
        }),
    Key::new("threads.pin", "true", "true|false",
        "Pin each shard to one CPU when there are several shards",
        |config, text| set(&mut config.threads_pin, boolean(text))),
    Key::new("memory.lock", "false", "true|false",
        "Lock the memory of the process, so that it is never swapped out",
        |config, text| set(&mut config.memory_lock, boolean(text)))
        .with_flag("lock-memory"),
    Key::new("log.level", "info", "LEVEL",
        "error, warn, info, debug or trace, or a filter such as info,daemon_kafka=debug",
        |config, text| set(&mut config.log_level, log_filter(text)))
        .with_change(Change::Reload),
    Key::new("log.format", "text", "text|json",
        "Format of the log on standard error",
        |config, text| {
            let formats = [("text", LogFormat::Text), ("json", LogFormat::Json)];
            set(&mut config.log_format, one_of(text, &formats))
        }),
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
