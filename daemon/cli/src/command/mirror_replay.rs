//! `sluice mirror replay`

use std::time::Duration;

use admin_api::mirror_status::{Lane, Mirror, Mirrors};
use admin_api::mirrors::{Replayed, ReplayedPartition};
use clap::Args;
use daemon_config::remote_cause::RemoteCause;
use health::text::count;
use serde_json::json;

use super::admin_client::AdminOptions;
use super::client::CommandError;
use super::names::{mirror_name, topic_name};
use super::output::{Format, Output, Table};
use super::progress::{size, write_to_terminal};
use super::time::{GivenTime, now_ms, parse_given_time};

const EXAMPLES: &str = "\
Examples:
  sluice mirror replay headquarters --topic sensors --from lost
  sluice mirror replay headquarters --topic sensors --from -2h --dry-run
  sluice mirror replay headquarters --topic sensors --from 2026-11-23T10:00:00Z --wait
  sluice mirror replay headquarters --topic sensors --partition 2 --from 15000";

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// An offset has fewer digits in practice, and seconds since 1970 have this many.
const TIMESTAMP_DIGITS: usize = 10;

const HEADINGS: &[&str] = &[
    "PARTITION",
    "LOG-START",
    "FIRST-OFFSET",
    "END-OFFSET",
    "RECORDS",
    "BYTES",
];

/// Arguments of `replay`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ReplayArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Name of the mirror
    #[arg(value_parser = mirror_name)]
    name: String,
    /// The local topic
    #[arg(long, value_parser = topic_name)]
    topic: String,
    /// Where to start: an offset, `start`, a time such as -2h or 2026-11-23T10:00:00Z, or `lost`
    /// for only the records that the remote cluster is known to have lost
    #[arg(long, value_name = "TIME|OFFSET", allow_hyphen_values = true, value_parser = start)]
    from: Start,
    /// Only this partition
    #[arg(long, value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Only say how much would be sent
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Show the progress until the remote cluster has acknowledged everything
    #[arg(long)]
    wait: bool,
    /// Output format
    #[arg(long, alias = "format", value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// The value of `--from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// This offset.
    Offset(i64),
    /// The records that the remote cluster is known to have lost.
    Lost,
    /// The first record of this time or later.
    Time(GivenTime),
}

impl Start {
    /// The time from which it counts on this broker.
    pub(super) fn now_ms(self, admin: &AdminOptions) -> Result<i64, CommandError> {
        match self {
            Self::Time(time) => admin.now_ms(&[time]),
            Self::Offset(_) | Self::Lost => Ok(now_ms()),
        }
    }
}

/// Reads `--from`.
///
/// # Errors
/// The text is neither a time nor an offset.
pub fn start(text: &str) -> Result<Start, String> {
    let text = text.trim();
    if ["start", "earliest", "beginning"].contains(&text) {
        return Ok(Start::Offset(0));
    }
    if text == "lost" {
        return Ok(Start::Lost);
    }
    if let Some(offset) = text.strip_prefix("offset:") {
        let offset = offset.parse::<i64>().ok().filter(|offset| *offset >= 0);
        return Ok(Start::Offset(offset.ok_or("expected offset:NUMBER")?));
    }
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return match text.parse::<i64>() {
            Ok(offset) if text.len() < TIMESTAMP_DIGITS => Ok(Start::Offset(offset)),
            _ => Err(format!("write @{text} for a time, or offset:{text}")),
        };
    }
    parse_given_time(text.strip_prefix('@').unwrap_or(text), now_ms()).map(Start::Time)
}

/// The query of a replay. A relative time counts from `now_ms`.
pub fn query(from: Start, now_ms: i64, partition: Option<i32>, is_dry_run: bool) -> String {
    let from = match from {
        Start::Offset(offset) => format!("offset={offset}"),
        Start::Lost => "offset=lost".to_owned(),
        Start::Time(time) => format!("timestamp={}", time.resolve(now_ms)),
    };
    let partition = partition.map(|index| format!("&partition={index}"));
    let dry_run = if is_dry_run { "&dry_run=true" } else { "" };
    format!("?{from}{}{dry_run}", partition.unwrap_or_default())
}

/// Prints what a mirror sends again.
///
/// # Errors
/// Standard output cannot be written.
pub fn show(response: &Replayed, output: Format) -> Result<(), CommandError> {
    let mut table = Table::new(HEADINGS);
    for row in &response.partitions {
        table.push(vec![
            json!(row.partition),
            json!(row.log_start_offset),
            json!(row.first_offset),
            json!(row.end_offset),
            json!(row.records),
            json!(row.bytes),
        ]);
    }
    Ok(Output::new(output).table(&table)?)
}

impl ReplayArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let now_ms = self.from.now_ms(&self.admin)?;
        if self.wait && self.from == Start::Lost {
            self.wait_for_confirmation(&self.path(now_ms, true));
        }
        let path = self.path(now_ms, self.dry_run);
        let response: Replayed = self.admin.call("POST", &path, &[])?;
        show(&response, self.output)?;
        let partitions = response.partitions.as_slice();
        let records: u64 = partitions.iter().map(|row| row.records).sum();
        let bytes = size(partitions.iter().map(|row| row.bytes).sum());
        let amount = format!("{} ({bytes})", count(records, "record"));
        let summary = match (records, self.dry_run, self.wait) {
            (0, ..) => "nothing to replay: no stored record from there on has been sent".to_owned(),
            (_, true, _) => format!("{amount} would be sent again"),
            (_, _, true) => format!("replaying {amount}"),
            _ => format!("replaying {amount}; `sluice mirror status` shows the progress"),
        };
        write_to_terminal(&format!("{summary}\n"));
        match self.wait {
            true => self.follow(partitions),
            false => Ok(()),
        }
    }

    fn path(&self, now_ms: i64, is_dry_run: bool) -> String {
        let query = query(self.from, now_ms, self.partition, is_dry_run);
        format!("/mirrors/{}/replay/{}{query}", self.name, self.topic)
    }

    /// Repeats a dry run until the mirror knows what the centre lacks, as after a move.
    fn wait_for_confirmation(&self, dry_run_path: &str) {
        let is_unconfirmed = || {
            let refusal = self.admin.ask("POST", dry_run_path).err();
            refusal.is_some_and(|refusal| {
                RemoteCause::of(&refusal.to_string()) == RemoteCause::LossUnconfirmed
            })
        };
        if is_unconfirmed() {
            write_to_terminal("waiting until the mirror knows what the centre lacks\n");
            while is_unconfirmed() {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }

    /// Prints a line for each change until the replay is complete.
    fn follow(&self, partitions: &[ReplayedPartition]) -> Result<(), CommandError> {
        let total: u64 = partitions.iter().map(|row| row.records).sum();
        let mut shown = String::new();
        loop {
            let status: Mirrors = self.admin.call("GET", "/mirrors", &[])?;
            let mirror = status
                .mirrors
                .iter()
                .find(|mirror| mirror.name == self.name);
            // A partition between two leaders is missing from the status.
            let left = partitions.iter().map(|one| self.records_left(mirror, one));
            if let Some(left) = left.sum::<Option<u64>>() {
                let link = mirror.and_then(|mirror| mirror.totals.link.as_deref());
                let (sent, link) = (total.saturating_sub(left), link.unwrap_or("unknown"));
                let line = format!("{sent} of {total} records acknowledged, link {link}\n");
                if line != shown {
                    write_to_terminal(&line);
                    shown = line;
                }
                if left == 0 {
                    return Ok(());
                }
            } else {
                // Fails if the topic or the mirror is gone.
                let (name, topic) = (&self.name, &self.topic);
                let path = format!("/mirrors/{name}/replay/{topic}?offset=0&dry_run=true");
                self.admin.ask("POST", &path)?;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn records_left(&self, mirror: Option<&Mirror>, queued: &ReplayedPartition) -> Option<u64> {
        if queued.records == 0 {
            return Some(0);
        }
        let lanes = (mirror?.lanes.iter())
            .filter(|lane| lane.topic == self.topic && lane.partition == queued.partition);
        let left = |lane: &Lane| lane.replay.map_or(0, |replay| replay.remaining());
        lanes.map(left).max()
    }
}

#[cfg(test)]
mod tests {
    use super::{query, start};

    #[test]
    fn a_number_is_an_offset_unless_it_could_be_a_time() {
        for (text, parameter) in [
            ("15000", "offset=15000"),
            ("start", "offset=0"),
            ("-2s", "timestamp=7000"),
            ("offset:1795428000", "offset=1795428000"),
            ("@1795428000", "timestamp=1795428000000"),
            ("2026-11-23T10:00:00Z", "timestamp=1795428000000"),
        ] {
            let found = query(start(text).unwrap(), 9000, None, false);
            assert_eq!(found, format!("?{parameter}"), "{text}");
        }
        for (text, cause) in [("1795428000", "@1795428000"), ("-5", "unit"), ("", "time")] {
            assert!(start(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
