//! Commands that may take longer than an admin request. They run on shard 0.

use std::cell::RefCell;
use std::rc::Rc;

use daemon_node::shard::Shard;
use daemon_runtime::task;
use storage_segments::disk::Clock;
use tier::TierError;

use crate::TierService;
use crate::flush::Flushed;
use crate::limits::{JOB_WAIT, POLL_TICK};
use crate::takeover::Claimed;

/// The result of a command or a sentence for the operator; `None` while it runs.
pub type JobResult<T> = Option<Result<T, String>>;

/// The latest run of one command.
struct Job<T>(RefCell<Rc<RefCell<JobResult<T>>>>);

#[derive(Default)]
pub(crate) struct Jobs {
    claim: Job<Claimed>,
    flush: Job<Flushed>,
}

impl<T> Default for Job<T> {
    fn default() -> Self {
        let absent = "the broker has not run this command since its start; repeat it".to_owned();
        Self(RefCell::new(Rc::new(RefCell::new(Some(Err(absent))))))
    }
}

impl<T: Clone + 'static> Job<T> {
    /// Ends an earlier run. Whoever waits for that gets the result of this one.
    fn start(&self, task: impl Future<Output = Result<T, TierError>> + 'static) {
        self.0.replace(Rc::default());
        let (slot, mut task) = (Rc::downgrade(&self.0.borrow()), Box::pin(task));
        task::spawn(async move {
            while let Some(slot) = slot.upgrade() {
                if let Ok(result) = task::timeout(JOB_WAIT, &mut task).await {
                    slot.replace(Some(result.map_err(|error| error.to_string())));
                    break;
                }
            }
        });
    }

    async fn result(&self, shard: &Shard) -> JobResult<T> {
        let deadline = shard.clock().now() + JOB_WAIT;
        loop {
            let result = self.0.borrow().borrow().clone();
            if result.is_some() || shard.clock().now() >= deadline {
                return result;
            }
            task::sleep(POLL_TICK).await;
        }
    }
}

/// With `starts`, begins to take the site over or to move to `site`. Waits briefly for the result.
pub async fn claim(shard: Rc<Shard>, starts: bool, site: Option<String>) -> JobResult<Claimed> {
    let (job, own) = (
        &shard.service::<TierService>().jobs.claim,
        Rc::clone(&shard),
    );
    if starts {
        job.start(async move { crate::takeover::claim(&own, site).await });
    }
    job.result(&shard).await
}

/// With `starts`, begins to upload all that is committed. Waits briefly for the result.
pub async fn flush(shard: Rc<Shard>, starts: bool) -> JobResult<Flushed> {
    let (job, own) = (
        &shard.service::<TierService>().jobs.flush,
        Rc::clone(&shard),
    );
    if starts {
        job.start(async move { crate::flush::run(&own).await });
    }
    job.result(&shard).await
}
