//! `sluice transform logs`

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use clap::Args;
use daemon_console::terminal;
use daemon_console::terminal::complain;
use serde_json::Value;

use super::{EXAMPLES, transform_name};
use crate::command::admin_client::{AdminOptions, read_field, read_list};
use crate::command::client::CommandError;
use crate::command::output::Format;
use crate::command::time::rfc3339;

/// Pause between two requests with `--follow`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `logs`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct LogsArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Name of the transform
    #[arg(value_parser = transform_name)]
    name: String,
    /// Keep printing new lines
    #[arg(short, long)]
    follow: bool,
    /// Begin with the last COUNT lines
    #[arg(long, value_name = "COUNT")]
    tail: Option<usize>,
    /// Output format; JSON is one object per line
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

impl LogsArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let path = format!("/transforms/{}/logs", self.name);
        // The number of the last line seen, for each shard's log.
        let mut seen: BTreeMap<String, u64> = BTreeMap::new();
        let mut tail = self.tail;
        loop {
            let response = self.admin.ask_json(&path)?;
            let mut lines = Vec::new();
            for line in read_list(&response, "/lines")? {
                if is_new(line, read_field(line, "/number")?, &mut seen) {
                    lines.push(line);
                }
            }
            let skipped = lines
                .len()
                .saturating_sub(tail.take().unwrap_or(usize::MAX));
            let mut out = terminal::stdout();
            for line in lines.into_iter().skip(skipped) {
                self.print(line, &mut out)?;
            }
            out.flush()?;
            if !self.follow {
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn print(&self, line: &Value, out: &mut impl Write) -> io::Result<()> {
        if self.output == Format::Json {
            return writeln!(out, "{line}");
        }
        let time_ms = line.get("time_ms").and_then(Value::as_i64);
        let time = time_ms.map_or_else(|| "unknown".to_owned(), rfc3339);
        writeln!(
            out,
            "{time} {:5} {}",
            text(line, "level"),
            terminal::one_line(text(line, "text"))
        )
    }
}

fn text<'a>(line: &'a Value, name: &str) -> &'a str {
    line.get(name).and_then(Value::as_str).unwrap_or_default()
}

fn is_new(line: &Value, number: u64, seen: &mut BTreeMap<String, u64>) -> bool {
    let log = text(line, "log");
    match seen.get(log) {
        Some(last) if number <= *last => return false,
        Some(last) if number > last + 1 => {
            complain(format!("{} lines were dropped", number - last - 1));
        }
        Some(_) | None => {}
    }
    seen.insert(log.to_owned(), number);
    true
}
