//! This node's changes, one after the other: planned, committed, applied.
//!
//! A single node appends and applies a change itself. A member leaves that to
//! [`cluster::controller::CatalogLog::commit`].

use std::rc::Rc;
use std::sync::Weak;
use std::time::{Duration, Instant};

use cluster::controller::encode_change;
use daemon_runtime::event_rate::WARNING_INTERVAL;
use daemon_runtime::task;
use kafka_lite::catalog::{Catalog, Command, TopicId};
use kafka_lite::error_code::ErrorCode;
use storage_segments::disk::Clock;
use tracing::warn;

use super::{Controller, PlanContext, explain};
use crate::append::{Location, append_and_wait};
use crate::shard::Shard;
use crate::shard_state::partitions_max;
use crate::{peers, route};

/// Longest wait for the first leaders of new partitions. After it the change counts as made, and
/// clients retry until there are leaders.
const FIRST_LEADERS_TIMEOUT: Duration = Duration::from_secs(3);
const FIRST_LEADERS_PAUSE: Duration = Duration::from_millis(5);

/// Pause after the catalog's second copy could not be written, as on a full disk.
const COPY_RETRY_PAUSE: Duration = Duration::from_secs(30);

type Plan = Box<dyn Fn(&Catalog, &PlanContext) -> Vec<Command>>;

/// A change that has not begun.
pub(super) struct Job {
    pub(super) plan: Plan,
    /// Gets the result of the last plan.
    pub(super) done: Box<dyn FnOnce(Result<(), ErrorCode>)>,
    /// Lives while somebody waits for the change; `None` for one of the controller's own.
    pub(super) requester: Option<Weak<()>>,
    pub(super) submitted_at: Instant,
}

impl Job {
    fn is_wanted(&self) -> bool {
        let requester = self.requester.as_ref();
        requester.is_none_or(|requester| requester.strong_count() > 0)
    }
}

impl Controller {
    pub(super) fn submit(&self, job: Job) {
        self.jobs.borrow_mut().retain(Job::is_wanted);
        self.jobs.borrow_mut().push_back(job);
        self.job_added.notify();
    }

    /// Carries out the jobs, for ever.
    pub(super) async fn run_jobs(self: Rc<Self>, shard: Rc<Shard>) {
        let mut warned_at: Option<Instant> = None;
        loop {
            let job = self.jobs.borrow_mut().pop_front();
            let Some(job) = job else {
                self.wait_for_job().await;
                continue;
            };
            let committed = match shard.is_clustered() {
                true => self.commit_in_cluster(&shard, &job).await,
                false => self.commit_alone(&shard, &job).await,
            };
            match committed {
                Ok(commands) => self.finish(&shard, job, &commands),
                Err(code) => {
                    if let Some(reason) = explain(code).filter(|_| shard.is_clustered())
                        && warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
                    {
                        warned_at = Some(Instant::now());
                        warn!(reason, "a change of the cluster's metadata failed");
                    }
                    (job.done)(Err(code));
                }
            }
        }
    }

    /// May return early, to try again to write the second copy.
    async fn wait_for_job(&self) {
        let Some(copy) = self.copy.as_ref().filter(|copy| copy.is_stale()) else {
            return self.job_added.wait().await;
        };
        self.job_added.wait_at_most(Some(COPY_RETRY_PAUSE)).await;
        copy.retry(self.partition.log()).await;
    }

    async fn commit_alone(&self, shard: &Rc<Shard>, job: &Job) -> Result<Vec<Command>, ErrorCode> {
        let context = PlanContext {
            partitions_max: partitions_max(shard),
            memory_advice: shard.pool().advice(),
            ..self.context.clone()
        };
        let commands = (job.plan)(&self.log.catalog(), &context);
        if commands.is_empty() {
            return Ok(commands);
        }
        let batch = encode_change(shard.wall_clock_ms(), &commands)?;
        let offset = self.partition.log().log_end_offset();
        append_and_wait(shard, Location::of(shard, &self.partition), batch.clone()).await?;
        if let Some(copy) = &self.copy {
            copy.append(offset, &batch).await;
        }
        let next_offset = self.partition.log().log_end_offset();
        self.log
            .apply(&self.on(shard), &commands, next_offset)
            .await;
        Ok(commands)
    }

    async fn commit_in_cluster(
        &self,
        shard: &Rc<Shard>,
        job: &Job,
    ) -> Result<Vec<Command>, ErrorCode> {
        let submitted_at = shard
            .clock()
            .now()
            .saturating_sub(job.submitted_at.elapsed());
        let plan = |catalog: &Catalog| (job.plan)(catalog, &self.plan_context(shard));
        let node = self.on(shard);
        self.log
            .commit(&node, submitted_at, plan, || job.is_wanted())
            .await
    }

    fn plan_context(&self, shard: &Shard) -> PlanContext {
        let catalog = self.snapshot();
        let nodes = catalog.nodes().keys().copied();
        PlanContext {
            nodes_down: nodes.filter(|node| !peers::is_up(shard, *node)).collect(),
            partitions_max: partitions_max(shard),
            memory_advice: shard.pool().advice(),
            ..self.context.clone()
        }
    }

    /// Ends a job whose commands are applied.
    fn finish(&self, shard: &Rc<Shard>, job: Job, commands: &[Command]) {
        // A block from an earlier process or from a request with an unknown outcome is only a gap
        // in the numbers. Such a block precedes this job's in the log.
        let allocates = |command: &Command| matches!(command, Command::AllocateProducerIds { .. });
        if commands.iter().any(allocates)
            && let Some(block) = self.last_block.take()
        {
            self.producer_ids.borrow_mut().handle_block(block);
        }
        let created: Vec<_> = commands.iter().filter_map(new_partitions).collect();
        if created.is_empty() || !shard.is_clustered() {
            return (job.done)(Ok(()));
        }
        let shard = Rc::clone(shard);
        task::spawn(async move {
            wait_for_leaders(&shard, &created).await;
            (job.done)(Ok(()));
        });
    }
}

/// The topic and the first partition that a command creates.
fn new_partitions(command: &Command) -> Option<(TopicId, usize)> {
    if let Command::CreateTopic { topic_id, .. } = command {
        return Some((*topic_id, 0));
    }
    let Command::CreatePartitions {
        topic_id,
        first_partition,
        ..
    } = command
    else {
        return None;
    };
    Some((*topic_id, usize::try_from(*first_partition).ok()?))
}

async fn wait_for_leaders(shard: &Shard, created: &[(TopicId, usize)]) {
    let deadline = Instant::now() + FIRST_LEADERS_TIMEOUT;
    let catalog = shard.catalog();
    for (topic_id, first) in created {
        let Some(topic) = catalog.topic_by_id(topic_id) else {
            continue;
        };
        for index in (0..).take(topic.partitions.len()).skip(*first) {
            while route::leader(shard, topic, index).is_none() {
                if Instant::now() >= deadline {
                    return;
                }
                task::sleep(FIRST_LEADERS_PAUSE).await;
            }
        }
    }
}
