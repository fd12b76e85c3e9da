//! Log lines on standard error.
//!
//! Invariants        1. the log never ends the broker.

use std::error::Error;
use std::io::{self, IsTerminal};
use std::sync::OnceLock;

use daemon_config::{Config, ConfigError, LogFormat};
use daemon_console::terminal::{Escaping, one_line};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::field::{RecordFields, VisitOutput};
use tracing_subscriber::fmt::format::{DefaultVisitor, FormatFields, Writer};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

/// Replaces the filter of the running log.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// The usual fields, in which a client's text can neither steer a terminal nor forge a line.
struct EscapedFields {
    /// Whether other machines may read the line.
    is_shared: bool,
}

/// Writes a [`ConfigError`] like a text, and for other machines without its message.
struct ConfigErrorVisitor<'a> {
    inner: DefaultVisitor<'a>,
    is_shared: bool,
}

impl Visit for ConfigErrorVisitor<'_> {
    fn record_error(&mut self, field: &Field, value: &(dyn Error + 'static)) {
        match value.downcast_ref::<ConfigError>() {
            Some(error) if self.is_shared => self.inner.record_str(field, &error.redacted()),
            Some(error) => self.inner.record_str(field, &error.to_string()),
            None => self.inner.record_error(field, value),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.inner.record_str(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.inner.record_debug(field, value);
    }
}

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut out: Writer<'writer>,
        fields: R,
    ) -> std::fmt::Result {
        let mut text = String::new();
        let mut visitor = ConfigErrorVisitor {
            inner: DefaultVisitor::new(Writer::new(&mut text), true),
            is_shared: self.is_shared,
        };
        fields.record(&mut visitor);
        visitor.inner.finish()?;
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
        let fields = EscapedFields { is_shared: true };
        if fields.format_fields(Writer::new(&mut text), event).is_ok() {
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
            let fields = EscapedFields { is_shared: false };
            let lines = lines.with_ansi(has_colours()).fmt_fields(fields);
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
