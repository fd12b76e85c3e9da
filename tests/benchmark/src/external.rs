//! The load of the throughput and latency cells, against brokers that somebody else has started.

use std::io::Write;
use std::time::Duration;

use clap::Args;

use crate::load::{self, Shape};

/// Arguments of `load`.
#[derive(Args)]
pub(crate) struct External {
    /// Addresses of the brokers.
    #[arg(long)]
    bootstrap: String,
    /// A topic that exists.
    #[arg(long)]
    topic: String,
    /// Partitions to write to.
    #[arg(long, default_value_t = 1)]
    partitions: i32,
    /// Records per second, to measure latency; without it, as many as the brokers take.
    #[arg(long)]
    rate: Option<u64>,
}

impl External {
    /// Writes 1 KiB records with acks=all, and prints the figures as one JSON object.
    pub(crate) fn run(&self, seconds: u64) -> Result<(), String> {
        let duration = Duration::from_secs(seconds);
        let shape = Shape {
            size_bytes: 1024,
            partitions: self.partitions,
            linger_ms: if self.rate.is_some() { 0 } else { 5 },
        };
        let (bootstrap, topic) = (&self.bootstrap, &self.topic);
        let (figures, failed) = if let Some(rate) = self.rate {
            let warm_up = Duration::from_secs(2);
            let latency = load::open_loop(bootstrap, topic, shape, rate, warm_up, duration)?;
            let (p50, p99) = (latency.p50 / 1000.0, latency.p99 / 1000.0);
            (
                format!("\"p50 ms\": {p50}, \"p99 ms\": {p99}"),
                latency.failed,
            )
        } else {
            let produced = load::saturate(bootstrap, topic, shape, duration)?;
            let megabytes = produced.records as f64 * shape.size_bytes as f64 / 1e6;
            let rate = megabytes / produced.seconds.max(0.001);
            (format!("\"MB/s\": {rate}"), produced.failed)
        };
        writeln!(std::io::stdout(), "{{{figures}, \"failed\": {failed}}}")
            .map_err(|error| error.to_string())
    }
}
