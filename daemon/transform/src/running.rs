//! One deployment on one shard: its processor, and who may use it when.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use backpressure::memory_budget::{MemoryBudget, Reservation};
use daemon_node::losses;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use storage_policy::losses::{Recipient, RecipientKind};
use storage_segments::disk::Clock;
use tracing::warn;
use transform::mirror_cache::MirrorCache;
use transform::stateful::PartitionState;
use transform::{
    Definition, Deployment, Pass, PassError, Place, Processor, Progress, Turn, Unavailable,
};

use super::limits::{BACKOFF, UNCOMMITTED_BYTES};
use super::undecided::Undecided;
use super::{TransformService, metrics, modules, progress};

/// Pauses that double after each failure.
pub(super) struct Backoff(kafka_lite::backoff::Backoff);

impl Backoff {
    pub(super) fn new() -> Self {
        Self(kafka_lite::backoff::Backoff::default())
    }

    pub(super) fn next_pause(&mut self) -> Duration {
        self.0.fail_without_jitter(BACKOFF.0, BACKOFF.1)
    }

    pub(super) fn is_at_maximum(&self) -> bool {
        Self(self.0).next_pause() == BACKOFF.1
    }

    pub(super) async fn wait(&mut self) {
        task::sleep(self.next_pause()).await;
    }
}

/// A deployment on this shard.
pub(super) struct Running {
    pub(super) deployment: Deployment,
    /// Names the module in the cache. The file of a declared one may get other contents.
    pub(super) contents: transform::ModuleHash,
    /// Tells the log of this object from those of other shards, nodes and deployments.
    pub(super) log_id: u64,
    /// `None` until the module is loaded.
    processor: RefCell<Option<Processor>>,
    must_forget: Cell<bool>,
    /// On ingest: the transaction that the module's state depends on.
    pub(super) undecided: Cell<Option<Rc<Undecided>>>,
    /// Held for a whole pass.
    lock: Rc<MemoryBudget>,
    pub(super) uncommitted: Rc<MemoryBudget>,
    pub(super) cache: RefCell<MirrorCache>,
    /// Its lanes on this shard.
    pub(super) lane_count: Cell<usize>,
    pub(super) is_paused: Cell<bool>,
    /// It is declared, and may have to take the id of an earlier transform before it runs.
    pub(super) awaits_claim: Cell<bool>,
    /// It was replaced or deleted.
    pub(super) is_retired: Cell<bool>,
    /// Why the module is not loaded or does not run.
    pub(super) fault: RefCell<Option<String>>,
    /// The id of the input topic in which it has a stored position, or is storing one.
    pub(super) registered_in: Cell<Option<[u8; 16]>>,
    /// Records that are committed in the dead-letter topic.
    pub(super) dead_letters: Cell<u64>,
}

impl Running {
    /// Begins to load the module.
    pub(super) fn start(
        shard: &Rc<Shard>,
        deployment: Deployment,
        contents: transform::ModuleHash,
    ) -> Rc<Self> {
        let awaits_claim = deployment.is_declared
            && deployment.definition.on == Place::Topic
            && !shard.config().is_witness;
        let running = Rc::new(Self {
            awaits_claim: Cell::new(awaits_claim),
            deployment,
            contents,
            log_id: uuid::Uuid::new_v4().as_u64_pair().1,
            processor: RefCell::default(),
            must_forget: Cell::new(false),
            undecided: Cell::new(None),
            lock: MemoryBudget::new("transform_lock", 1),
            uncommitted: MemoryBudget::new("transform_outputs", UNCOMMITTED_BYTES),
            cache: RefCell::default(),
            lane_count: Cell::new(0),
            is_paused: Cell::new(false),
            is_retired: Cell::new(false),
            fault: RefCell::default(),
            registered_in: Cell::new(None),
            dead_letters: Cell::new(0),
        });
        task::spawn(Rc::clone(&running).load(Rc::clone(shard)));
        if awaits_claim {
            task::spawn(progress::claim(Rc::clone(shard), Rc::clone(&running)));
        }
        running
    }

    async fn load(self: Rc<Self>, shard: Rc<Shard>) {
        let mut backoff = Backoff::new();
        while !self.is_retired.get() {
            match modules::processor(&shard, &self.deployment, self.contents).await {
                Ok(processor) => {
                    self.processor.replace(Some(processor));
                    self.fault.take();
                    return shard.service::<TransformService>().changed.notify();
                }
                Err(reason) => {
                    let fault = format!("failed to load the module: {reason}");
                    // After a start the state topic needs a moment to find its leader.
                    if backoff.is_at_maximum() {
                        metrics::STALLED.reached(format_args!("{}: {fault}", self.name()));
                    }
                    self.fault.replace(Some(fault));
                    backoff.wait().await;
                }
            }
        }
    }

    pub(super) fn definition(&self) -> &Definition {
        &self.deployment.definition
    }

    /// The transform as the loss list names it.
    pub(super) fn recipient(&self) -> Recipient {
        Recipient::new(RecipientKind::Transform, self.name())
    }

    /// This shard's part of the input offsets that it has missed.
    pub(super) fn skipped_records(&self, shard: &Shard) -> u64 {
        losses::shard_count(shard, RecipientKind::Transform, self.name())
    }

    pub(super) fn name(&self) -> &str {
        &self.definition().name
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.processor.borrow().is_some()
    }

    pub(super) fn may_run(&self) -> bool {
        self.is_loaded()
            && !self.awaits_claim.get()
            && !self.is_paused.get()
            && !self.is_retired.get()
    }

    /// Calls `use_it` if the module is loaded.
    pub(super) fn with_processor<T>(&self, use_it: impl FnOnce(&mut Processor) -> T) -> Option<T> {
        self.processor.borrow_mut().as_mut().map(use_it)
    }

    /// Waits until the module is loaded.
    ///
    /// Errors: why the transform cannot take records; the deadline is on the shard's clock.
    pub(super) async fn wait_until_loaded(
        &self,
        shard: &Shard,
        deadline: Duration,
    ) -> Result<(), String> {
        loop {
            if self.is_paused.get() {
                return Err("it is paused".to_owned());
            }
            if self.is_loaded() {
                return Ok(());
            }
            if self.is_retired.get() || shard.is_stopping() || shard.clock().now() >= deadline {
                let fault = self.fault.borrow().clone();
                return Err(fault.unwrap_or_else(|| "its module is not loaded yet".to_owned()));
            }
            task::sleep(BACKOFF.0).await;
        }
    }

    /// Waits for the exclusive use of the processor, in the order of arrival.
    pub(super) async fn lock(&self) -> Reservation {
        self.lock.reserve(1).await
    }

    /// The module has seen records that will come again, and a filter with state would drop them.
    pub(super) fn forget(&self) {
        self.must_forget.set(true);
    }

    /// Runs a pass to its end, yielding to the shard between turns; `None` if it was cancelled.
    pub(super) async fn run(
        &self,
        shard: &Rc<Shard>,
        lock: &Reservation,
        pass: &mut Pass,
        is_cancelled: impl Fn() -> bool,
    ) -> Option<Result<(), PassError>> {
        self.run_with_state(shard, lock, (pass, None), is_cancelled)
            .await
    }

    /// As [`Self::run`], with the state that `summary` and `alarm` have in the pass's partition.
    pub(super) async fn run_with_state(
        &self,
        shard: &Rc<Shard>,
        _lock: &Reservation,
        (pass, mut state): (&mut Pass, Option<&mut PartitionState>),
        is_cancelled: impl Fn() -> bool,
    ) -> Option<Result<(), PassError>> {
        if self.must_forget.take() {
            self.with_processor(Processor::reset);
        }
        let clock = shard.clock();
        let result = loop {
            let turn = Turn {
                clock: &|| clock.now(),
                wall_ms: shard.wall_clock_ms(),
            };
            let state = state.as_deref_mut();
            match self.with_processor(|processor| pass.run_with_state(processor, state, turn)) {
                Some(Ok(Progress::Yield)) if is_cancelled() => {
                    self.with_processor(Processor::reset);
                    return None;
                }
                Some(Ok(Progress::Yield)) => shard.yield_now().await,
                Some(Ok(Progress::Done)) | None => break Ok(()),
                Some(Err(error)) => break Err(error),
            }
        };
        for rejection in pass.rejections() {
            let (name, cause) = (self.name(), &rejection.failure.cause);
            metrics::REJECTED.reached(format_args!("transform {name}: {cause}"));
        }
        let warnings = self.with_processor(|processor| processor.take_warnings(false));
        for warning in warnings.into_iter().flatten() {
            warn!(transform = self.name(), "{warning}");
        }
        if self.with_processor(Processor::take_field_change) == Some(true) {
            daemon_node::health::FIELDS_CHANGED.notify_one();
        }
        let fault = match &result {
            Err(PassError::Unavailable(error)) => Some(error.to_string()),
            Ok(()) | Err(PassError::Corrupt(_)) => None,
        };
        if fault.is_some() && self.fault.borrow().is_none() {
            warn!(transform = self.name(), fault, "the module cannot run");
        }
        self.fault.replace(fault);
        if result == Err(Unavailable::Memory.into()) {
            release_idle_instances(shard).await;
        }
        Some(result)
    }
}

/// Frees the instances that are between two passes, on all shards. Each starts anew when it is
/// needed, so transforms that do not fit together take turns.
pub(super) async fn release_idle_instances(shard: &Rc<Shard>) {
    for target in 0..shard.shard_count() {
        let release = |there: &Rc<Shard>| {
            for running in there.service::<TransformService>().all() {
                if running.lock.used_bytes() == 0 {
                    running.with_processor(Processor::reset);
                }
            }
        };
        shard.call(target, release).await;
    }
}
