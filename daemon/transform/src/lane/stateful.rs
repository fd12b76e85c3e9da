//! The loop of a lane of `summary` or `alarm`: it carries out the actions of their state.
//!
//! The rules are in [`transform::stateful`].

use std::convert::Infallible;
use std::time::Duration;

use daemon_node::partition::Isolation;
use daemon_runtime::task;
use transform::delivery::{Delivery, Stream};
use transform::progress::RESTORED;
use transform::state::Checkpoint;
use transform::stateful::{Action, PartitionState};
use transform::{Output, Unavailable};

use super::{Lane, Stopped, source};
use crate::limits::{BACKOFF, LOG_START_CHECK};
use crate::modules;
use crate::running::release_idle_instances;

impl Lane {
    pub(super) async fn run_with_state(
        &self,
        mut checkpoint: Checkpoint,
    ) -> Result<Infallible, Stopped> {
        let pool = self
            .retry(async || modules::pool(&self.shard).await)
            .await?;
        loop {
            let restore = async || {
                let log_end = self.partition.local_log().log_end_offset();
                let log = self.resume_offset(&checkpoint)..log_end;
                PartitionState::restore(self.running.definition(), &pool, &checkpoint, log)
                    .map_err(|error| error.to_string())
            };
            let mut state = self.retry(restore).await?;
            checkpoint = self.run_until_superseded(&mut state).await?;
        }
    }

    /// Returns the checkpoint that another leader has stored first.
    async fn run_until_superseded(
        &self,
        state: &mut PartitionState,
    ) -> Result<Checkpoint, Stopped> {
        loop {
            let due = self.prepare_action(state).await?;
            let end = self.partition.readable_end(Isolation::ReadCommitted);
            state.handle_log_start(self.partition.first_offset());
            self.describe_gateway(state);
            let action = match due == Some(Duration::ZERO) || state.needs_first_checkpoint() {
                true => Action::Store(state.checkpoint()),
                false => state.poll(self.shard.wall_clock_ms(), end),
            };
            match action {
                Action::Read(offsets) => {
                    self.step(offsets, Some(&mut *state)).await?;
                    self.shard.yield_now().await;
                }
                Action::Store(written) => {
                    let stored = self.retry(async || self.commit(&written).await).await?;
                    if state.handle_stored(&written, &stored).is_err() {
                        return Ok(stored);
                    }
                }
                Action::Write(summaries) => self.write_summaries(state, &summaries).await?,
                Action::Wait(timer) => {
                    let timer = timer.map(|left| left.min(LOG_START_CHECK));
                    let at_most = timer.into_iter().chain(due).min();
                    self.wait_for_records(at_most).await;
                }
                Action::WaitForMemory => {
                    self.fault.replace(Some(Unavailable::Memory.to_string()));
                    task::sleep(BACKOFF.1).await;
                }
            }
        }
    }

    fn describe_gateway(&self, state: &mut PartitionState) {
        // The members of a cluster continue each other's state in their own directories.
        let directory_id = match self.shard.is_clustered() {
            true => [0; 2],
            false => self.shard.process().directory_id,
        };
        let catalog = self.shard.catalog();
        let has_predecessor = catalog.entry(RESTORED, self.running.name()).is_some();
        state.handle_gateway(directory_id, has_predecessor);
    }

    /// Settles the memory, reports the position, and stores the last checkpoint after a stop.
    /// Returns the time until the next checkpoint.
    async fn prepare_action(
        &self,
        state: &mut PartitionState,
    ) -> Result<Option<Duration>, Stopped> {
        state.share_memory(self.running.lane_count.get());
        if !state.reserve_memory() {
            release_idle_instances(&self.shard).await;
        }
        self.state_bytes.set(state.memory_bytes());
        self.next_offset.set(Some(state.next_offset()));
        let offset = state.checkpoint_offset();
        let due = offset.and_then(|at| self.checkpoint_due(at, state.checkpoint_interval()));
        if self.check().is_err() && due.is_some() {
            // Without it the next lane replays a few seconds.
            drop(self.commit(&state.checkpoint()).await);
        }
        self.report_position();
        self.check().map(|()| due)
    }

    async fn write_summaries(
        &self,
        state: &mut PartitionState,
        summaries: &Output,
    ) -> Result<(), Stopped> {
        let running = &self.running;
        let bytes = u64::try_from(summaries.size_bytes()).unwrap_or(u64::MAX);
        let _memory = running.uncommitted.reserve(bytes).await;
        let source = source(&self.shard, running, &self.partition);
        for name in &running.definition().output_topics {
            let delivery = Delivery::new(summaries, 0, source.producer_id(Stream::Summaries));
            self.deliver_to(&source, (name, Stream::RefusedSummaries), delivery)
                .await?;
        }
        running.with_processor(|processor| processor.count_summaries(state, summaries));
        state.handle_written();
        Ok(())
    }
}
