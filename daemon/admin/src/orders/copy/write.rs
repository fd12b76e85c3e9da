//! Writes the copy, and waits for the next reason to.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon_config::Config;
use daemon_config::fleet::order_topic;
use daemon_config::security::random_bytes;
use daemon_outbound::kafka::{Problem, ProblemKind};
use daemon_outbound::order_topic::OrderTopic;
use daemon_runtime::lock::lock;
use fleet::Inbox;
use fleet::copy::{Checkpoint, Contents, Header, RECORD_KEY, Step, Stored, WriteDelay};
use fleet::limits::{COPY_CHECK_INTERVAL, COPY_RETRY_PAUSE};
use health::copy::CopyState;
use tokio::task::spawn_blocking;
use tokio::time::{sleep_until, timeout};
use tracing::{info, warn};

use super::Copier;
use super::contents::{self, Change};
use crate::orders::{Link, Task, local_problem};

/// What the contents of a copy follow from: the catalog, and the settings in force.
#[derive(Default)]
pub(super) struct Version(Option<(u64, Arc<Config>)>);

impl Version {
    fn is_same(&self, other: &Self) -> bool {
        let both = self.0.as_ref().zip(other.0.as_ref());
        both.is_some_and(|(own, other)| own.0 == other.0 && Arc::ptr_eq(&own.1, &other.1))
    }
}

impl Copier {
    async fn present_version(&self) -> Version {
        let read = (self.admin.control).execute(0, |shard| {
            (contents::version(&shard.catalog()), shard.settings())
        });
        Version(read.await.ok())
    }

    /// Begins a round. A later change causes another one.
    pub(in crate::orders) async fn begin_round(&mut self) {
        self.version = self.present_version().await;
    }

    /// Notes that the topic could not be read or written.
    pub(super) fn handle_failure(&mut self, problem: &Problem, is_outdated: bool) {
        self.is_retry_wanted = !problem.is_denied;
        let is_outage = matches!(problem.kind, ProblemKind::Unreachable | ProblemKind::Lost);
        let state = match is_outage {
            true if is_outdated => CopyState::Outdated,
            true => CopyState::Unconfirmed,
            false => CopyState::NotKept(crate::orders::centre_error(problem)),
        };
        if self.report(state) && !is_outage {
            warn!(reason = ?problem.detail, "no copy of the settings is kept at the centre");
        }
    }

    /// After a read: writes a new copy if one is due.
    pub(in crate::orders) async fn save(&mut self, task: &Task) {
        let is_paused = self.retry_at.is_some_and(|at| Instant::now() < at);
        if !self.keeper.has_caught_up() || is_paused {
            return;
        }
        match self.try_save(task).await {
            Ok(state) => {
                self.backoff.reset();
                (self.retry_at, self.is_retry_wanted) = (None, false);
                self.report(state);
            }
            Err(problem) => {
                let pause =
                    (self.backoff).fail_without_jitter(COPY_RETRY_PAUSE, COPY_CHECK_INTERVAL);
                self.retry_at = Some(Instant::now() + pause);
                self.handle_failure(&problem, true);
            }
        }
    }

    async fn try_save(&mut self, task: &Task) -> Result<CopyState, Problem> {
        let mut stored = self.stored(task);
        let (snapshot, card) = self.card().await?;
        if let Step::Write(checkpoint) = self.keeper.poll(&card, &stored, None) {
            let value = self.seal(&card.contents, checkpoint)?;
            self.store_marker(checkpoint).await?;
            let mut change = Change::new(&snapshot);
            change.set_checkpoint(checkpoint);
            if self.commit(change).await.is_err() {
                // Usually another change came first, which causes the next attempt.
                return Err(Problem {
                    kind: ProblemKind::Lost,
                    ..local_problem("the checkpoint of the copy was not stored")
                });
            }
            let bytes = value.len();
            task.at_centre(move |link| link.write_copy(value)).await?;
            let counter = checkpoint.counter();
            info!(counter, bytes, "wrote the site's copy to the centre");
            stored = self.stored(task);
        }
        let (counter, copy) = match stored {
            Stored::Missing | Stored::Unreadable(_) => return Ok(CopyState::Unneeded),
            Stored::Outdated(_) => return Ok(CopyState::RolledBack),
            Stored::Readable(counter, copy) => (counter, copy),
        };
        self.copy_to_second_centre(task, counter).await?;
        Ok(match copy.access {
            Some(_) => CopyState::Current,
            None => CopyState::WithoutUsers,
        })
    }

    fn seal(&self, contents: &Contents, checkpoint: Checkpoint) -> Result<Vec<u8>, Problem> {
        let secret = self.secret.as_ref().ok_or_else(|| {
            Problem::new(
                "this gateway has no usable site/order.secret",
                "install a new bundle with `sluice site join`",
            )
        })?;
        let random = random_bytes().map_err(local_problem)?;
        let nonce = random.first_chunk().copied().unwrap_or_default();
        let sealed = contents.seal(checkpoint.counter(), &self.site, secret, nonce);
        sealed.ok_or_else(|| Problem::new("the settings are too large", "shorten them"))
    }

    /// An apply can move the mirror to another centre, which the next card's bundle then names.
    async fn copy_to_second_centre(&mut self, task: &Task, counter: u64) -> Result<(), Problem> {
        let settings = self.admin.process.settings();
        let mut mirrors = settings.mirrors.iter();
        let Some(running) = mirrors.find(|mirror| mirror.name == task.own_mirror.name) else {
            return Ok(());
        };
        let wanted = Some((running.bootstrap.clone(), counter));
        let is_same = lock(&task.link).topic.mirror().bootstrap == running.bootstrap;
        if is_same || self.mirrored == wanted {
            return Ok(());
        }
        let value = lock(&task.link).inbox.copy.clone().unwrap_or_default();
        let meter = task.progress.meter.clone();
        let mut link = Link {
            topic: OrderTopic::new(order_topic(&self.site), running.clone(), meter),
            // It runs nothing, so it needs no keys and no node.
            inbox: Inbox::new(&self.site, &[], -1, Duration::ZERO),
            is_on_fallback: false,
        };
        let copying = spawn_blocking(move || {
            link.topic.read(&mut link.inbox)?;
            let there = link.inbox.copy.as_deref().and_then(Header::decode);
            match there.is_some_and(|header| header.counter >= counter) {
                true => Ok(()),
                false => link.write_copy(value),
            }
        });
        copying.await.map_err(local_problem)??;
        self.mirrored = wanted;
        Ok(())
    }

    /// Returns when a round is due for the copy: after a change, or to repeat a failed attempt.
    pub(in crate::orders) async fn wait(&mut self) {
        let retry = async {
            match self.retry_at {
                Some(at) => sleep_until(at.into()).await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = self.wait_for_change() => {}
            () = retry => {}
            () = self.admin.process.site.connected.notified(), if self.is_retry_wanted => {}
        }
        self.retry_at = None;
    }

    async fn wait_for_change(&self) {
        let site = &self.admin.process.site;
        let mut seen = self.present_version().await;
        while seen.is_same(&self.version) {
            site.copy_outdated.notified().await;
            seen = self.present_version().await;
        }
        // The change may be the apply that the records wait for.
        if site.is_awaiting_orders() {
            return;
        }
        if self.keeper.has_caught_up() && self.retry_at.is_none() {
            self.report(CopyState::Unconfirmed);
        }
        let began = Instant::now();
        let mut delay = WriteDelay::new(Duration::ZERO);
        loop {
            let remaining = delay.remaining(began.elapsed());
            let notified = site.copy_outdated.notified();
            if remaining.is_zero() || timeout(remaining, notified).await.is_err() {
                return;
            }
            let present = self.present_version().await;
            if !present.is_same(&seen) {
                delay.handle_change(began.elapsed());
                seen = present;
            }
        }
    }
}

impl Link {
    /// After a read. The first copy creates the topic.
    fn write_copy(&mut self, value: Vec<u8>) -> Result<(), Problem> {
        let created = self.topic.create_if_missing(&mut self.inbox);
        let written = created.and_then(|()| self.topic.write(RECORD_KEY, &value));
        match &written {
            Ok(()) => self.inbox.copy = Some(value),
            // The refusal has closed the connection, which the results of orders need too.
            Err(problem) if problem.kind == ProblemKind::Other => {
                drop(self.topic.read(&mut self.inbox));
            }
            Err(_) => {}
        }
        written
    }
}
