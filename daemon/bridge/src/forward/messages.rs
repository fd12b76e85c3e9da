//! Reads the messages that a bridge forwards, and writes the refused ones as dead letters.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bridge::RETRY_PARTITION;
use bridge::history::Routes;
use daemon_mqtt_storage::base::limits::MQTT_CURSOR_SAVE_INTERVAL;
use daemon_node::partition::DownloadPause;
use daemon_node::shard::Shard;
use daemon_node::shard::control::Control;
use daemon_node::site::exit::{self, Content, Hold};
use daemon_runtime::lock::lock;
use fleet::OrderHold;
use mirror_state::SourceKey;
use routes::Destination;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::{Forward, Task, reads_centre_clock};
use crate::history::partition_key;
use crate::limits::MQTT_FORWARD_RETRY_PAUSE;
use crate::reads::{self, Selector};
use crate::{desired, letters, resend};

impl Forward {
    pub(super) async fn read(
        self: &Arc<Self>,
        control: &Control,
        selector: Arc<Selector>,
        routes: Routes,
    ) {
        let (mut pause, mut is_downloading) = (DownloadPause::default(), false);
        loop {
            let next = self.core().poll_read();
            let Some(next) = next else {
                if !is_downloading {
                    pause = DownloadPause::default();
                    self.readable.notified().await;
                } else if timeout(pause.next_pause(), self.readable.notified())
                    .await
                    .is_err()
                {
                    is_downloading = false;
                    self.core().retry_reads();
                }
                continue;
            };
            let (forward, selector) = (Arc::clone(self), Arc::clone(&selector));
            let mut read = self
                .on_shard(control, move |shard| async move {
                    let read = forward
                        .read_in_order(Rc::clone(&shard), selector, next)
                        .await;
                    // After the read, because a period of the clock may begin with its records.
                    if forward.config.forward.selection.time_property.is_some() {
                        let status = shard.clock_status();
                        forward
                            .core()
                            .set_clock_status(status, reads_centre_clock(&shard));
                    }
                    read
                })
                .await;
            if let Ok(chunk) = &mut read {
                let (key, prefix) = (partition_key(next.0), &self.config.forward.selection.prefix);
                chunk.messages.retain(|(one, _)| {
                    one.is_desired
                        || !routes.is_sent(
                            &key,
                            one.offset,
                            one.topic.get(prefix.len()..).unwrap_or_default(),
                        )
                });
            }
            match &read {
                Ok(chunk) if chunk.end_offset <= next.1 => is_downloading = true,
                Ok(_) if !is_downloading => pause = DownloadPause::default(),
                Ok(_) | Err(_) => {}
            }
            self.core().handle_read(next, read);
            self.sendable.notify_one();
            self.refused.notify_one();
        }
    }

    /// The next messages of a partition, or none while older ones of another come first.
    async fn read_in_order(
        &self,
        shard: Rc<Shard>,
        selector: Arc<Selector>,
        next: (SourceKey, i64),
    ) -> Result<bridge::Chunk, String> {
        let is_resend = self.core().is_resend(next.0);
        let catalog = shard.catalog();
        let topic = catalog.topic_by_id(&next.0.topic_id.0);
        let content = match is_resend {
            true => Content::State,
            false => Content::Topic(&topic.ok_or("it was deleted")?.name),
        };
        let destination = Destination::Bridge(self.config.name.clone());
        let permit = match exit::admit(&shard, &destination, content) {
            // The forwarder repeats a read that has not advanced.
            Err(Hold::Orders(OrderHold::NewConnection)) => return Ok(bridge::Chunk::default()),
            decided => decided.map_err(|hold| hold.to_string())?,
        };
        if is_resend {
            // A partition that cannot be opened must not hold back the retained messages.
            let has_fault = self
                .faults()
                .keys()
                .any(|task| matches!(task, Task::Open(_)));
            let is_ready = (has_fault || self.has_opened_all())
                && !self.is_resend_delayed.load(Ordering::Relaxed);
            if !is_ready || !self.core().may_resend(&self.now()) {
                return Ok(bridge::Chunk::default());
            }
            return resend::read(&shard, &permit, &self.config, &selector, next).await;
        }
        if next.0.partition == RETRY_PARTITION {
            return letters::read(&shard, &permit, &self.config, next, self.started.elapsed())
                .await;
        }
        let filters = &self.config.forward.selection.filters[..];
        let end = |offset| {
            lock(&self.followed).sendable_end(&shard, (&self.core(), filters), (next.0, offset))
        };
        let first_end = end(next.1);
        if first_end <= next.1 {
            return Ok(bridge::Chunk::default());
        }
        let mut chunk = reads::read(Rc::clone(&shard), &permit, selector, next, end).await?;
        let prefix = &self.config.forward.selection.prefix;
        desired::keep_current(&shard, prefix, next.0, &mut chunk).await?;
        if chunk.end_offset >= first_end {
            self.core().retry_reads();
        }
        Ok(chunk)
    }

    pub(super) async fn write_letters(&self, control: &Control) {
        let mut warned_at: Option<Instant> = None;
        loop {
            let letters = self.core().dead_letters();
            let Some(letters) = letters else {
                self.refused.notified().await;
                continue;
            };
            let (count, bridge) = (letters.messages.len(), Arc::clone(&self.config));
            let first = letters.messages.first();
            let reason = first.map(|(message, reason)| format!("{:?}: {reason}", message.topic));
            let monotonic = self.started.elapsed();
            let written = self.on_shard(control, move |shard| async move {
                letters::write(&shard, &bridge, letters, monotonic).await
            });
            let Some(topic) = self.note(Task::DeadLetters, written.await) else {
                sleep(MQTT_FORWARD_RETRY_PAUSE).await;
                continue;
            };
            if warned_at.is_none_or(|at| at.elapsed() >= mirror_policy::limits::WARNING_INTERVAL) {
                warned_at = Some(Instant::now());
                let bridge = &self.config.name;
                warn!(%bridge, topic, reason, "a message cannot be forwarded and is a dead letter");
            }
            *lock(&self.letters).entry(topic).or_default() += count as u64;
            self.core().handle_dead_letters(count);
            self.readable.notify_one();
        }
    }

    pub(super) async fn keep_retrying(&self, control: &Control) {
        loop {
            sleep(MQTT_CURSOR_SAVE_INTERVAL).await;
            if self.core().needs_clock(&self.now()) {
                self.refresh_clock(control).await;
            }
            self.skip_replaced(control).await;
            self.follow_redactions(control).await;
            self.core().handle_tick(&self.now());
            self.sendable.notify_one();
            self.core().retry_reads();
            self.readable.notify_one();
        }
    }
}
