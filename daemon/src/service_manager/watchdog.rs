//! Feeds the service manager's watchdog while every shard makes progress, and keeps the status
//! line current.
//!
//! A shard makes progress if its event loop responds and its journal, when commits are pending,
//! completes some. A full disk is not a stall: a restart would not free any space.

use std::sync::Arc;

use daemon_node::health;
use daemon_node::shard::Shard;
use daemon_node::shard::control::{Control, NoAnswer};
use tracing::{info, warn};

use super::StatusLine;

/// The state of one shard at one time.
#[derive(Clone, Debug, Default)]
struct Sample {
    /// Journal commits completed since the start.
    commits: u64,
    has_pending_commits: bool,
    /// Why the shard refuses records, if it does.
    refusal: Option<String>,
}

/// The outcome of one round over all shards.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    Serving,
    /// Alive, but records are refused.
    Refusing(String),
    /// The watchdog is not fed.
    Stalled(String),
}

/// Compares each shard with its previous sample.
#[derive(Debug, Default)]
struct Watchdog {
    previous: Vec<Sample>,
}

impl Sample {
    fn of(shard: &Shard) -> Self {
        let (commits, has_pending_commits) = health::journal_progress(shard);
        Self {
            commits,
            has_pending_commits,
            refusal: health::trouble(shard),
        }
    }

    fn is_stalled_since(&self, previous: &Self) -> bool {
        self.refusal.is_none()
            && previous.has_pending_commits
            && self.has_pending_commits
            && self.commits == previous.commits
    }
}

impl Watchdog {
    fn judge(&mut self, round: Result<Vec<Sample>, NoAnswer>) -> Verdict {
        let samples = match round {
            Ok(samples) => samples,
            Err(no_answer) => return Verdict::Stalled(no_answer.to_string()),
        };
        let mut pairs = samples.iter().zip(&self.previous);
        let stalled = pairs.position(|(sample, previous)| sample.is_stalled_since(previous));
        let refusal = samples.iter().find_map(|sample| sample.refusal.clone());
        self.previous = samples;
        match (stalled, refusal) {
            (Some(shard), _) => Verdict::Stalled(format!(
                "shard {shard} is waiting for the disk to complete a write"
            )),
            (None, Some(reason)) => Verdict::Refusing(reason),
            (None, None) => Verdict::Serving,
        }
    }
}

/// Runs until it is dropped.
pub(crate) async fn run(control: Arc<Control>, status: Arc<StatusLine>) {
    let mut watchdog = Watchdog::default();
    let mut reported = Verdict::Serving;
    let interval = super::report_interval();
    loop {
        let verdict = watchdog.judge(sample_all(&control).await);
        if !matches!(verdict, Verdict::Stalled(_)) {
            super::feed_watchdog();
        }
        if verdict != reported {
            report(&reported, &verdict, &status);
            reported = verdict;
        }
        tokio::time::sleep(interval).await;
    }
}

async fn sample_all(control: &Control) -> Result<Vec<Sample>, NoAnswer> {
    let mut samples = Vec::new();
    for shard in control.shards() {
        samples.push(control.ask(shard, |shard| Sample::of(shard)).await?);
    }
    Ok(samples)
}

fn report(before: &Verdict, now: &Verdict, status: &StatusLine) {
    if matches!(before, Verdict::Stalled(_)) && !matches!(now, Verdict::Stalled(_)) {
        info!("all shards make progress again");
    }
    match now {
        Verdict::Serving => status.set_condition(None),
        Verdict::Refusing(reason) => status.set_condition(Some(format!("Degraded: {reason}"))),
        Verdict::Stalled(reason) => {
            warn!(reason, "a shard makes no progress; the watchdog is not fed");
            status.set_condition(Some(format!("Stalled: {reason}")));
        }
    }
}

#[cfg(test)]
mod tests {
    use daemon_node::shard::control::NoAnswer;

    use super::{Sample, Verdict, Watchdog};

    fn sample(commits: u64, has_pending_commits: bool) -> Sample {
        Sample {
            commits,
            has_pending_commits,
            refusal: None,
        }
    }

    #[test]
    fn idle_and_busy_shards_make_progress() {
        let mut watchdog = Watchdog::default();
        // The third round sees a commit that has only just begun.
        for (commits, is_pending) in [(5, false), (5, false), (5, true), (6, true), (9, false)] {
            let verdict = watchdog.judge(Ok(vec![sample(commits, is_pending)]));
            assert_eq!(verdict, Verdict::Serving, "{commits} {is_pending}");
        }
    }

    #[test]
    fn one_stalled_journal_stalls_the_broker_until_it_commits() {
        let mut watchdog = Watchdog::default();
        let mut round =
            |first, second| watchdog.judge(Ok(vec![sample(first, true), sample(second, true)]));
        assert_eq!(round(1, 7), Verdict::Serving);
        let stalled = "shard 1 is waiting for the disk to complete a write";
        assert_eq!(round(2, 7), Verdict::Stalled(stalled.to_owned()));
        assert_eq!(round(3, 7), Verdict::Stalled(stalled.to_owned()));
        assert_eq!(round(4, 8), Verdict::Serving);
    }

    #[test]
    fn a_shard_that_does_not_respond_is_stalled() {
        let verdict = Watchdog::default().judge(Err(NoAnswer { shard: 2 }));
        assert!(matches!(verdict, Verdict::Stalled(reason) if reason.contains("shard 2")));
    }

    #[test]
    fn a_full_disk_is_reported_and_is_not_a_stall() {
        let mut watchdog = Watchdog::default();
        let full = Sample {
            refusal: Some("the disk is full".to_owned()),
            ..sample(3, true)
        };
        for _ in 0..3 {
            let verdict = watchdog.judge(Ok(vec![full.clone()]));
            assert_eq!(verdict, Verdict::Refusing("the disk is full".to_owned()));
        }
    }
}
