//! Log lines on standard error.
//!
//! Invariants        1. the log never ends the broker.

use std::io::{self, IsTerminal};
use std::sync::OnceLock;

use config::{Config, LogFormat};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

/// Replaces the filter of the running log.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// Targets of the first release, by the prefix that replaces `daemon::` for them.
const MOVED_TARGETS: [(&str, &[&str]); 4] = [
    (
        "daemon::kafka_server::",
        &["connection", "group_service", "handlers"],
    ),
    (
        "daemon_node::",
        &[
            "controller",
            "housekeeping",
            "partition",
            "shard",
            "shard_state",
        ],
    ),
    ("daemon_runtime::", &["data_directory", "io"]),
    ("daemon::", &["command::start"]),
];

/// Keeps a filter working that names a module under its path of the first release.
fn with_moved_targets(filter: &str) -> String {
    let translate = |directive: &str| {
        let rest = directive.trim().strip_prefix("daemon::")?;
        let is_named = |module: &&str| rest.starts_with(*module);
        let (prefix, _) = MOVED_TARGETS
            .iter()
            .find(|(_, modules)| modules.iter().any(is_named))?;
        Some(format!("{prefix}{}", rest.trim_start_matches("command::")))
    };
    let moved: Vec<String> = filter.split(',').filter_map(translate).collect();
    moved
        .iter()
        .fold(filter.to_owned(), |all, one| format!("{all},{one}"))
}

/// Starts logging for the whole process; a second call changes nothing.
pub(crate) fn start(config: &Config) {
    let filter = EnvFilter::try_new(with_moved_targets(&config.log_level)).unwrap_or_default();
    let (filter, handle) = reload::Layer::new(filter);
    FILTER.get_or_init(|| handle);
    let registry = Registry::default().with(filter);
    // A line that cannot be written (the reader of the pipe is gone, the disk of the log is full)
    // is lost; complaining about it on the same standard error would end the process.
    let lines = fmt::layer()
        .log_internal_errors(false)
        .with_writer(io::stderr);
    let result = match config.log_format {
        LogFormat::Text => registry.with(lines.with_ansi(has_colours())).try_init(),
        LogFormat::Json => registry.with(lines.json()).try_init(),
    };
    drop(result);
}

/// Changes `log.level` while the process runs.
pub(crate) fn set_level(level: &str) -> Result<(), String> {
    let filter = EnvFilter::try_new(with_moved_targets(level));
    let filter = filter.map_err(|error| format!("log.level: {error}"))?;
    let reloaded = FILTER.get().map_or(Ok(()), |handle| handle.reload(filter));
    reloaded.map_err(|error| format!("log.level: {error}"))
}

fn has_colours() -> bool {
    io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::with_moved_targets;

    #[test]
    fn a_filter_with_released_module_paths_also_names_the_present_ones() {
        assert_eq!(with_moved_targets("info,daemon=debug"), "info,daemon=debug");
        assert_eq!(
            with_moved_targets("warn,daemon::handlers::fetch=debug,daemon::io=off"),
            "warn,daemon::handlers::fetch=debug,daemon::io=off,\
             daemon::kafka_server::handlers::fetch=debug,daemon_runtime::io=off"
        );
    }
}
