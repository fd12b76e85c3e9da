//! Log lines on standard error.
//!
//! Invariants        1. the log never ends the broker.

use std::io::{self, IsTerminal};
use std::sync::OnceLock;

use daemon_config::{Config, LogFormat};
use daemon_console::terminal::{Escaping, one_line};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

/// Replaces the filter of the running log.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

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
            daemon_admin::keep_warning(&text);
        }
    }
}

/// Starts logging for the whole process; a second call changes nothing.
pub(crate) fn start(config: &Config) {
    let filter = EnvFilter::try_new(&config.log_level).unwrap_or_default();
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
    let filter = EnvFilter::try_new(level);
    let filter = filter.map_err(|error| format!("log.level: {error}"))?;
    let reloaded = FILTER.get().map_or(Ok(()), |handle| handle.reload(filter));
    reloaded.map_err(|error| format!("log.level: {error}"))
}

fn has_colours() -> bool {
    io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}
