//! Reads the sites' topics of orders for the page's server, with its own thread and connection.
//!
//! Invariant         a slow or unreachable leader of those topics delays the status records by at
//!                   most [`WAIT_MAX`], so it does not look like an outage of the centre.

use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use daemon_cli::command::client::TableOptions;
use daemon_client::{ClientError, Cluster};

use super::order_topics::OrderTopics;

/// Time that a caller waits for a read. After that it gets the result of the previous one.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(5);

/// Duration of a read after which the previous result is too old, and all orders are unknown.
const READ_TIME_MAX: Duration = Duration::from_secs(120);

/// The caller's end. The thread ends when this is dropped.
pub(super) struct OrderFollower {
    requests: Sender<Vec<String>>,
    results: Receiver<OrderTopics>,
    /// When the read that is in progress has begun.
    started_at: Option<Instant>,
    latest: OrderTopics,
}

impl OrderFollower {
    pub(super) fn start(options: TableOptions) -> io::Result<Self> {
        let ((requests, requested), (sender, results)) = (channel(), channel());
        std::thread::Builder::new().spawn(move || follow(&options, &requested, &sender))?;
        Ok(Self {
            requests,
            results,
            started_at: None,
            latest: OrderTopics::default(),
        })
    }

    /// Begins a read for these sites unless one is in progress, and returns the newest result.
    pub(super) fn read<'a>(&mut self, sites: impl Iterator<Item = &'a str>) -> &OrderTopics {
        let started_at = *self.started_at.get_or_insert_with(|| {
            // Without the thread no result arrives, which is handled below.
            drop(self.requests.send(sites.map(str::to_owned).collect()));
            Instant::now()
        });
        if let Ok(topics) = self.results.recv_timeout(WAIT_MAX) {
            (self.latest, self.started_at) = (topics, None);
        } else if started_at.elapsed() > READ_TIME_MAX {
            self.latest = OrderTopics::default();
        }
        &self.latest
    }
}

fn follow(options: &TableOptions, requests: &Receiver<Vec<String>>, results: &Sender<OrderTopics>) {
    let (mut topics, mut kept) = (OrderTopics::default(), None);
    for sites in requests {
        let mut read_at = |mut cluster: Cluster| -> Result<Cluster, ClientError> {
            topics.read(&mut cluster, sites.iter().map(String::as_str))?;
            Ok(cluster)
        };
        // The centre may have closed a kept connection.
        kept = kept.and_then(|cluster| read_at(cluster).ok());
        if kept.is_none() {
            kept = options.connect().and_then(read_at).ok();
        }
        let result = match kept {
            Some(_) => topics.clone(),
            None => OrderTopics::default(),
        };
        if results.send(result).is_err() {
            return;
        }
    }
}
