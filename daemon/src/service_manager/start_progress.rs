//! Extends the service manager's start timeout while the shards make progress in opening.
//!
//! A start makes progress if the event loop of every shard runs, and a shard that is not open yet
//! completes disk operations or waits for other nodes. Otherwise the timeout ends the process.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use daemon_node::shard::Shard;
use daemon_runtime::task;
use tracing::warn;

/// The interval at which an opening shard publishes its progress.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// The time without progress after which the status line and the log report it.
const STALL_TIME: Duration = Duration::from_secs(10);

/// What one shard publishes while it opens.
#[derive(Debug, Default)]
pub(crate) struct ShardProgress {
    ticks: AtomicU64,
    steps: AtomicU64,
    is_open: AtomicBool,
    awaits_cluster: AtomicBool,
}

/// The progress of one shard at one time.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    /// It rises while the event loop runs.
    ticks: u64,
    /// It rises while the shard works, or waits for a good reason.
    steps: u64,
    is_open: bool,
}

impl ShardProgress {
    /// Publishes the progress of `shard` until [`Self::handle_opened`].
    pub(crate) async fn publish(self: Arc<Self>, shard: Rc<Shard>) {
        let mut operations = 0;
        while !self.is_open.load(Ordering::Relaxed) {
            let previous = std::mem::replace(&mut operations, shard.disk().completed_operations());
            // A member whose logs are open waits only for its cluster.
            let awaits_cluster = shard.is_clustered() && shard.state().is_open();
            self.awaits_cluster.store(awaits_cluster, Ordering::Relaxed);
            let has_progress = operations > previous || awaits_cluster;
            self.steps.fetch_add(has_progress.into(), Ordering::Relaxed);
            self.ticks.fetch_add(1, Ordering::Relaxed);
            task::sleep(TICK_INTERVAL).await;
        }
    }

    pub(crate) fn handle_opened(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    fn sample(&self) -> Sample {
        Sample {
            ticks: self.ticks.load(Ordering::Relaxed),
            steps: self.steps.load(Ordering::Relaxed),
            is_open: self.is_open.load(Ordering::Relaxed),
        }
    }
}

/// The main thread's view of the opening shards.
#[derive(Debug)]
pub(crate) struct StartProgress {
    shards: Vec<Arc<ShardProgress>>,
    started: Instant,
    /// The samples and the time of the last extension.
    extended: (Vec<Sample>, Instant),
    is_stall_reported: bool,
}

impl StartProgress {
    /// Extends the timeout for the first time. The process has run since `started`.
    pub(crate) fn begin(shards: Vec<Arc<ShardProgress>>, started: Instant) -> Self {
        super::recovering(started.elapsed());
        Self {
            extended: (vec![Sample::default(); shards.len()], Instant::now()),
            shards,
            started,
            is_stall_reported: false,
        }
    }

    /// Whether all shards have opened their logs, and only the cluster's metadata is missing.
    pub(crate) fn awaits_cluster(&self) -> bool {
        self.shards
            .iter()
            .all(|shard| shard.awaits_cluster.load(Ordering::Relaxed))
    }

    /// Extends the timeout if that is due. `waiting` is the status line while the start needs other
    /// nodes.
    pub(crate) fn report(&mut self, waiting: Option<&str>) {
        let waited = self.extended.1.elapsed();
        if waited < super::report_interval() {
            return;
        }
        let samples = Vec::from_iter(self.shards.iter().map(|shard| shard.sample()));
        match stall(&self.extended.0, &samples, waiting.is_some()) {
            None => {
                match waiting {
                    Some(line) => super::starting(line),
                    None => super::recovering(self.started.elapsed()),
                }
                (self.extended, self.is_stall_reported) = ((samples, Instant::now()), false);
            }
            Some(reason) if waited >= STALL_TIME && !self.is_stall_reported => {
                warn!(
                    reason,
                    "the start makes no progress; its timeout is not extended"
                );
                super::status(&format!("Stalled: {reason}"));
                self.is_stall_reported = true;
            }
            Some(_) => {}
        }
    }
}

/// Why the start has made no progress between two samples of all shards, if it has made none.
fn stall(before: &[Sample], now: &[Sample], awaits_nodes: bool) -> Option<String> {
    let mut has_progress = awaits_nodes;
    for (shard, (before, now)) in before.iter().zip(now).enumerate() {
        if !now.is_open && now.ticks == before.ticks {
            return Some(format!("shard {shard} does not respond"));
        }
        has_progress |= now.steps > before.steps;
    }
    (!has_progress).then(|| "recovery completes no disk operation".to_owned())
}

#[cfg(test)]
mod tests {
    use super::{Sample, stall};

    fn opening(ticks: u64, steps: u64) -> Sample {
        Sample {
            ticks,
            steps,
            is_open: false,
        }
    }

    #[test]
    fn one_working_shard_is_progress_unless_another_does_not_respond() {
        let before = [opening(5, 3), opening(5, 1)];
        let open = Sample {
            is_open: true,
            ..before[1]
        };
        assert_eq!(stall(&before, &[opening(9, 4), opening(9, 1)], false), None);
        assert_eq!(stall(&before, &[opening(9, 4), open], false), None);
        let reason = stall(&before, &[opening(9, 4), before[1]], true);
        assert_eq!(reason.as_deref(), Some("shard 1 does not respond"));
    }

    #[test]
    fn an_idle_shard_is_stalled_unless_it_waits_for_other_nodes() {
        let (before, now) = ([opening(5, 3)], [opening(9, 3)]);
        assert!(stall(&before, &now, false).is_some());
        assert_eq!(stall(&before, &now, true), None);
    }
}
