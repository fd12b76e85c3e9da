//! Carries out the steps of a [`Rollout`], for `sluice fleet apply` and `join`.

use std::time::{Duration, Instant};

use fleet::Order;
use fleet::rollout::{Options, Rollout, Site, Step, Stop};

use super::centre::{Centre, POLL_INTERVAL};
use daemon_cli::command::client::CommandError;
use daemon_console::progress::write_to_terminal;

const DEFAULT_WATCH: Duration = Duration::from_secs(600);

/// The sites of a rollout, and the way to them.
pub(super) trait Recipients {
    /// What is known of each.
    fn sites(&self) -> &[Site];

    /// Sends each order to the site at its index.
    fn send_orders(&mut self, orders: Vec<(usize, Order)>) -> Result<(), CommandError>;

    /// Reads the results of the `waiting` sites, and the status records in `topic`.
    fn refresh(&mut self, waiting: &[usize], topic: &str) -> Result<(), CommandError>;
}

impl Recipients for Centre {
    fn sites(&self) -> &[Site] {
        &self.sites
    }

    fn send_orders(&mut self, orders: Vec<(usize, Order)>) -> Result<(), CommandError> {
        self.publish(orders)
    }

    fn refresh(&mut self, waiting: &[usize], topic: &str) -> Result<(), CommandError> {
        self.read(waiting)?;
        Ok(self.read_status(topic)?)
    }
}

/// The options for the flags of these names.
pub(super) fn rollout_options(
    first: Option<u32>,
    watch: Option<Duration>,
    timeout: Duration,
) -> Options {
    let first = first.map(|count| usize::try_from(count).unwrap_or(usize::MAX));
    Options {
        // Without --first, --watch covers all sites that are online.
        first: first.or_else(|| watch.map(|_| usize::MAX)),
        watch: watch.unwrap_or(DEFAULT_WATCH),
        timeout,
    }
}

/// Returns why the rollout has stopped, if it has.
pub(super) fn roll_out(
    centre: &mut impl Recipients,
    rollout: &mut Rollout,
    status_topic: &str,
) -> Result<Option<Stop>, CommandError> {
    let (started, mut shown) = (Instant::now(), String::new());
    let mut report = |line: String| {
        if line != shown {
            write_to_terminal(&format!("{line}\n"));
            shown = line;
        }
    };
    loop {
        let waiting = match rollout.poll(started.elapsed(), centre.sites()) {
            Step::Publish(orders) => {
                let indexes = Vec::from_iter(orders.iter().map(|(index, _)| *index));
                report(format!(
                    "sending orders to {}",
                    list(&indexes, centre.sites())
                ));
                centre.send_orders(orders)?;
                continue;
            }
            Step::AwaitResults(waiting) => {
                report(format!("waiting for {}", list(&waiting, centre.sites())));
                waiting
            }
            Step::Watch(left) => {
                report(match left.as_secs().next_multiple_of(60) {
                    _ if left.is_zero() => "waiting for their next status records".to_owned(),
                    rounded => format!(
                        "watching the first sites, up to {} more",
                        health::text::duration(rounded.max(60))
                    ),
                });
                Vec::new()
            }
            Step::Stop(stop) => return Ok(Some(stop)),
            Step::Done => return Ok(None),
        };
        std::thread::sleep(POLL_INTERVAL);
        centre.refresh(&waiting, status_topic)?;
    }
}

/// A few sites by name, or many by their number.
fn list(indexes: &[usize], sites: &[Site]) -> String {
    let names = indexes.iter().filter_map(|index| sites.get(*index));
    match indexes.len() {
        0..=5 => Vec::from_iter(names.map(|site| site.name.as_str())).join(", "),
        count => format!("{count} sites"),
    }
}
