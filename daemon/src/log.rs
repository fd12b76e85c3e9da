//! Log lines on standard error.
//!
//! Invariants        1. the log never ends the broker.

use std::io::{self, IsTerminal};
use std::sync::OnceLock;

use cli::command::terminal::{Escaping, one_line};
use config::{Config, LogFormat};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

/// Replaces the filter of the running log.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// Modules that a release had in another place, each with its present path.
const MOVED_TARGETS: [(&str, &str); 38] = [
    ("daemon::access", "daemon_access"),
    ("daemon::admin", "daemon_admin"),
    ("daemon::command::start", "daemon::start"),
    ("daemon::connection", "daemon_kafka::connection"),
    ("daemon::controller", "daemon_node::controller"),
    ("daemon::data_directory", "daemon_runtime::data_directory"),
    ("daemon::group_service", "daemon_kafka::group_service"),
    ("daemon::handlers", "daemon_kafka::handlers"),
    ("daemon::housekeeping", "daemon_node::housekeeping"),
    ("daemon::io", "daemon_runtime::io"),
    ("daemon::kafka_server", "daemon_kafka"),
    ("daemon::mirror_service", "daemon_mirror"),
    ("daemon::mqtt_bridge", "daemon_bridge"),
    ("daemon::mqtt_server", "daemon_mqtt"),
    ("daemon::partition", "daemon_node::partition"),
    ("daemon::process_info", "daemon_admin::process_info"),
    ("daemon::shard", "daemon_node::shard"),
    ("daemon::transform_service", "daemon_transform"),
    (
        "daemon_mirror::commands",
        "daemon_mirror::downlink::commands",
    ),
    (
        "daemon_mirror::handover",
        "daemon_mirror::service::handover",
    ),
    (
        "daemon_mirror::lifecycle",
        "daemon_mirror::service::lifecycle",
    ),
    ("daemon_mirror::naming", "daemon_mirror::forward::naming"),
    ("daemon_mirror::replay", "daemon_mirror::operator::replay"),
    ("daemon_mirror::replies", "daemon_mirror::downlink::replies"),
    ("daemon_mirror::runner", "daemon_mirror::forward::runner"),
    (
        "daemon_mirror::schema_aliases",
        "daemon_mirror::downlink::schemas::aliases",
    ),
    (
        "daemon_mirror::schema_fetches",
        "daemon_mirror::downlink::schemas",
    ),
    ("daemon_mirror::schemas", "daemon_mirror::forward::schemas"),
    ("daemon_mirror::sources", "daemon_mirror::base::sources"),
    ("daemon_mirror::state", "daemon_mirror::base::state"),
    ("daemon_mirror::token", "daemon_mirror::link::token"),
    ("daemon_mqtt::log", "daemon_mqtt_storage::log"),
    ("daemon_mqtt::state", "daemon_mqtt_storage::state"),
    ("storage::compaction", "storage_segments::compaction"),
    ("storage::journal", "storage_journal::journal"),
    ("storage::losses", "storage_policy::losses"),
    ("storage::lost", "storage_segments::lost"),
    ("storage::segment", "storage_segments::segment"),
];

/// Keeps a filter working that names a module under the path that it had in a release.
fn with_moved_targets(filter: &str) -> String {
    let translate = |directive: &str| {
        let path = directive.trim();
        let mut moved = MOVED_TARGETS.iter();
        moved.find_map(|(old, new)| Some(format!("{new}{}", path.strip_prefix(old)?)))
    };
    let mut moved: Vec<String> = filter.split(',').filter_map(translate).collect();
    // A module may have moved again in a later release.
    let moved_again: Vec<String> = moved.iter().filter_map(|path| translate(path)).collect();
    moved.extend(moved_again);
    moved
        .iter()
        .fold(filter.to_owned(), |all, one| format!("{all},{one}"))
}

/// The usual fields, in which a client's text can neither steer a terminal nor forge a line.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut out: Writer<'writer>,
        fields: R,
    ) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        out.write_str(&one_line(&text))
    }
}

/// Keeps warnings and errors for `GET /log`.
struct KeptWarnings;

impl<S: Subscriber> Layer<S> for KeptWarnings {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let level = *event.metadata().level();
        if level > Level::WARN {
            return;
        }
        let mut text = format!("{level} ");
        if EscapedFields
            .format_fields(Writer::new(&mut text), event)
            .is_ok()
        {
            admin::keep_warning(&text);
        }
    }
}

/// Starts logging for the whole process; a second call changes nothing.
pub(crate) fn start(config: &Config) {
    let filter = EnvFilter::try_new(with_moved_targets(&config.log_level)).unwrap_or_default();
    let (filter, handle) = reload::Layer::new(filter);
    FILTER.get_or_init(|| handle);
    let registry = Registry::default().with(filter).with(KeptWarnings);
    // A line that cannot be written (the reader of the pipe is gone, the disk of the log is full)
    // is lost; complaining about it on the same standard error would end the process.
    let lines = fmt::layer().log_internal_errors(false);
    let result = match config.log_format {
        LogFormat::Text => {
            let lines = lines.with_ansi(has_colours()).fmt_fields(EscapedFields);
            registry.with(lines.with_writer(io::stderr)).try_init()
        }
        LogFormat::Json => {
            let lines = lines.with_writer(|| Escaping::lines(io::stderr().lock()));
            registry.with(lines.json()).try_init()
        }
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
            with_moved_targets("storage::segment::roll=off,storage::engine=debug"),
            "storage::segment::roll=off,storage::engine=debug,storage_segments::segment::roll=off"
        );
        assert_eq!(
            with_moved_targets("warn,daemon::handlers::fetch=debug,daemon::io=off"),
            "warn,daemon::handlers::fetch=debug,daemon::io=off,\
             daemon_kafka::handlers::fetch=debug,daemon_runtime::io=off"
        );
        assert_eq!(
            with_moved_targets("daemon::mqtt_bridge=debug,daemon::shard_state=off"),
            "daemon::mqtt_bridge=debug,daemon::shard_state=off,\
             daemon_bridge=debug,daemon_node::shard_state=off"
        );
        assert_eq!(
            with_moved_targets("daemon::mirror_service::runner=warn"),
            "daemon::mirror_service::runner=warn,daemon_mirror::runner=warn,\
             daemon_mirror::forward::runner=warn"
        );
    }
}
