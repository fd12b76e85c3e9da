//! `sluice mqtt topics`

use std::time::{Duration, Instant};

use clap::Args;
use daemon_client::ClientError;
use daemon_console::terminal::{complain, show};
use serde_json::json;
use web::mqtt_tree::{OfflineClients, Report, age_text, page_path, request_path};

use super::admin_client::AdminOptions;
use super::client::CommandError;
use super::output::{self, Format, Output, Table};
use super::time::rfc3339;

const HELP: &str = "\
A topic is quiet after three of its usual intervals, and at least 30 s. Any node answers for the
whole site. With a filter, the offline clients are those that last published to its topics.

Examples:
  sluice mqtt topics
  sluice mqtt topics 'plant/+/temperature' --quiet-first
  sluice mqtt topics --output json";

/// Time for which the command lets the broker read a backlog.
const BACKLOG_WAIT: Duration = Duration::from_secs(10);

/// Characters of a value in the table.
const VALUE_WIDTH: usize = 60;

/// Arguments of `topics`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct TopicsArguments {
    /// An MQTT topic filter, such as 'plant/#'
    #[arg(value_parser = topic_filter)]
    filter: Option<String>,
    /// List the quiet topics first and the others by age, instead of as a tree
    #[arg(long, alias = "quiet")]
    quiet_first: bool,
    #[command(flatten)]
    admin: AdminOptions,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

fn topic_filter(text: &str) -> Result<String, &'static str> {
    let filter = mqtt_wire::filter::is_topic_filter(text).then(|| text.to_owned());
    filter.ok_or("expected an MQTT topic filter: + is a whole level, and # the last one")
}

impl TopicsArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let (started, mut unread) = (Instant::now(), i64::MAX);
        let mut report = self.page("")?;
        while (1..unread).contains(&report.unread_records) && started.elapsed() < BACKLOG_WAIT {
            (unread, report) = (report.unread_records, self.page("")?);
        }
        while let Some(last) = report.topics.last().filter(|_| report.topics_left_out > 0) {
            let next = self.page(&last.topic)?;
            report.extend(next);
        }
        report.finish(self.quiet_first);
        match self.output {
            Format::Json => show(format_args!("{}\n", json!(report))),
            Format::Text => self.print(&report)?,
        }
        report
            .notices()
            .iter()
            .chain(&report.offline.notices())
            .for_each(complain);
        Ok(())
    }

    fn page(&self, after: &str) -> Result<Report, CommandError> {
        let path = request_path(self.filter.as_deref().unwrap_or_default(), after);
        let page = serde_json::from_value(self.admin.ask_json(&path)?);
        Ok(page.map_err(|error| ClientError::Other(format!("invalid list of topics: {error}")))?)
    }

    fn print(&self, report: &Report) -> std::io::Result<()> {
        let mut table = Table::new(&["TOPIC", "AGE", "RATE", "CLIENT", "LAST-VALUE"]);
        for line in report.lines(!self.quiet_first) {
            let mut cells = vec![json!("  ".repeat(line.depth) + line.name)];
            if let Some(row) = line.row {
                let mut value = row.value_text();
                if let Some((end, _)) = value.char_indices().nth(VALUE_WIDTH) {
                    value.replace_range(end.., "…");
                }
                let offline = row.client_left.as_ref().map_or("", |_| " (offline)");
                cells.extend([
                    json!(age_text(row.age_ms) + if row.quiet { " (quiet)" } else { "" }),
                    json!(row.rate_text()),
                    json!(row.client_id.clone().map(|id| id + offline)),
                    json!(value),
                ]);
            }
            cells.resize(5, json!(""));
            table.push(cells);
        }
        let out = Output::new(Format::Text);
        out.table(&table)?;
        if !report.offline.clients.is_empty() {
            out.report(&with_offline(output::Report::default(), &report.offline))?;
        }
        let (label, path) = match report.topics.as_slice() {
            [] if self.filter.as_ref().is_some_and(|one| !one.ends_with('#')) => {
                complain("no topic matches; a filter for a whole branch ends in /#");
                return Ok(());
            }
            [only] if only.plot_field.is_some() => ("Plot", only.link.clone().unwrap_or_default()),
            _ => ("Plots", page_path(self.filter.as_deref().unwrap_or(""))),
        };
        if let Some(url) = self.admin.url(&path) {
            show(format_args!("\n{label}: {url}\n"));
        }
        Ok(())
    }
}

/// Adds the table of offline clients.
pub(super) fn with_offline(report: output::Report, offline: &OfflineClients) -> output::Report {
    let mut table = Table::new(&[
        "CLIENT-ID",
        "USER",
        "ADDRESS",
        "LEFT",
        "OFFLINE-FOR",
        "REASON",
    ]);
    for client in &offline.clients {
        table.push(vec![
            json!(client.client_id),
            json!(client.user),
            json!(client.address),
            json!(rfc3339(client.left_at_ms)),
            json!(age_text(client.age_ms)),
            json!(client.reason),
        ]);
    }
    report.table("OFFLINE-CLIENTS", table)
}
