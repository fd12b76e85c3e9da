//! The memory budgets of a shard, sized by its [`ShardPlan`], and their metrics.

use std::cell::Cell;
use std::rc::Rc;

use backpressure::input::InputBudgets;
use backpressure::memory_budget::{MemoryBudget, Reservation};
use daemon_config::plan::ShardPlan;
use daemon_runtime::metrics::{Collector, Family, Kind};

use super::pace::Pace;
use crate::limits::{
    ANSWER_BYTES_PER_TURN, FIRST_BATCH_BYTES, MQTT_READS_BYTES_MIN, MQTT_RECORDS_PER_TURN,
    REQUESTS_AT_DISK_MAX, TIGHT_BUDGET_BYTES_MIN,
};

/// Part of the requests' budget that is kept for small ones: an eighth.
const SMALL_REQUESTS_SHIFT: u32 = 3;

/// Part of the answers' budget that records may not take: an eighth.
const SMALL_RESPONSES_SHIFT: u32 = 3;

/// The budgets of one shard.
#[derive(Debug)]
pub struct ShardBudgets {
    /// The numbers, for rooms that keep their own account.
    pub plan: ShardPlan,
    has_mirrors: Cell<bool>,
    /// Requests from the socket until their answer is written. Used up: sockets are not read.
    pub requests: Rc<MemoryBudget>,
    /// What requests that fit a read buffer may take beyond that: clients that send large ones
    /// slowly must not keep heartbeats and small records waiting.
    pub small_requests: Rc<MemoryBudget>,
    /// See [`MemoryBudget::reserve_in_turn`]; for `small_requests`.
    pub backlog_turn: Rc<MemoryBudget>,
    /// Bytes that were read and are not requests or messages yet.
    pub input: InputBudgets,
    /// What the kernel may hold in the sockets that wait for any of these budgets.
    pub unread_bytes: Cell<u64>,
    /// Fetch requests while half of `requests` is used: they wait for records, and must not keep
    /// the memory from those who bring them. Used up: the next fetch waits.
    pub long_polls: Rc<MemoryBudget>,
    /// Requests with far more elements than their size lets expect. Used up: the next such request
    /// waits, and its socket is not read.
    pub long_lists: Rc<MemoryBudget>,
    /// Large read buffers of Kafka connections. Used up: further connections keep a small one.
    pub read_buffers: Rc<MemoryBudget>,
    /// Answers that handlers build. Used up: fetches wait or return less.
    pub responses: Rc<MemoryBudget>,
    /// What answers without records may take beyond that: a client that does not read what it
    /// fetched must not keep metadata from the others.
    pub small_responses: Rc<MemoryBudget>,
    /// What fetches take a little of while `responses` is used up: consumers at the end of their
    /// logs must not wait for slow ones that catch up.
    pub small_fetches: Rc<MemoryBudget>,
    /// The building of large answers without records, by their bytes.
    pub large_answers: Pace,
    /// Deliveries to MQTT subscribers, by records.
    pub deliveries: Pace,
    /// Answers, not bytes, that are built before their size is known. Used up: the next waits.
    pub answers_in_building: Rc<MemoryBudget>,
    /// What reads under way may find beyond what they asked for. Used up: the next read waits, for
    /// the disk and never for a client.
    first_batches: Rc<MemoryBudget>,
    /// Partitions that are read for MQTT subscribers, beyond the first few of each. It only
    /// measures them: the pool is their limit.
    pub mqtt_sources: Rc<MemoryBudget>,
    /// Reads for MQTT subscribers, under way or kept for others. Used up: the next read waits, for
    /// the disk and never for a client.
    pub mqtt_reads: Rc<MemoryBudget>,
    /// Messages that were read for MQTT subscribers which cannot take them yet. Used up: they are
    /// read again.
    pub mqtt_read_ahead: Rc<MemoryBudget>,
    /// Payloads that wait for the sockets of MQTT subscribers. Used up: they come from the log.
    pub mqtt_unsent: Rc<MemoryBudget>,
    /// What the kernel holds in the sockets of MQTT clients, beyond a first page. Used up: writes
    /// are smaller.
    pub mqtt_sockets: Rc<MemoryBudget>,
    /// Requests, not bytes, that search logs or delete records. Used up: the next waits.
    pub requests_at_disk: Rc<MemoryBudget>,
    /// The same for requests about tiered topics, which may wait for the bucket.
    pub requests_at_bucket: Rc<MemoryBudget>,
    /// Partitions that fetches have from their sessions: as many as two fetches of each. Used up:
    /// the client is told to name its partitions.
    pub incremental_fetches: Rc<MemoryBudget>,
    /// Batches that wait for room in their partition, perhaps longer than the client waits for its
    /// answer. Used up: further ones are refused.
    pub waiting_appends: Rc<MemoryBudget>,
    /// Source batches that mirrors read, and what is built of them. Used up: the next read waits.
    pub mirror_reads: Rc<MemoryBudget>,
    /// Large answers of the centre. Used up: the next one stays in its socket.
    pub mirror_responses: Rc<MemoryBudget>,
    /// Calls of other nodes, until their response is sent. Used up: request links are not read.
    pub peer_calls: Rc<MemoryBudget>,
}

impl ShardBudgets {
    /// Budgets with nothing used.
    pub fn new(plan: ShardPlan) -> Self {
        let small_bytes = plan.requests_bytes >> SMALL_REQUESTS_SHIFT;
        let small_answers_bytes = plan.responses_bytes >> SMALL_RESPONSES_SHIFT;
        Self {
            plan,
            has_mirrors: Cell::new(plan.mirror_bytes > 0),
            requests: MemoryBudget::new("requests", plan.requests_bytes - small_bytes),
            small_requests: MemoryBudget::new("small_requests", small_bytes),
            backlog_turn: MemoryBudget::new("turn", 1),
            input: InputBudgets::new(plan.requests_bytes),
            unread_bytes: Cell::new(0),
            long_polls: MemoryBudget::new("long_polls", plan.requests_bytes >> 1),
            read_buffers: MemoryBudget::new("read_buffers", plan.connections_bytes),
            long_lists: MemoryBudget::new("long_lists", plan.requests_bytes >> 1),
            responses: MemoryBudget::new("responses", plan.responses_bytes - small_answers_bytes),
            small_responses: MemoryBudget::new("small_responses", small_answers_bytes),
            small_fetches: MemoryBudget::new("small_fetches", small_answers_bytes),
            large_answers: Pace::new(ANSWER_BYTES_PER_TURN),
            deliveries: Pace::new(MQTT_RECORDS_PER_TURN),
            answers_in_building: MemoryBudget::new("answers_in_building", 1),
            first_batches: MemoryBudget::new("first_batches", plan.responses_bytes),
            mqtt_sources: MemoryBudget::new("mqtt_sources", plan.shard_bytes),
            mqtt_reads: MemoryBudget::new(
                "mqtt_reads",
                small_answers_bytes.max(MQTT_READS_BYTES_MIN),
            ),
            mqtt_read_ahead: MemoryBudget::new("mqtt_read_ahead", plan.mqtt_bytes >> 2),
            mqtt_unsent: MemoryBudget::new("mqtt_unsent", plan.mqtt_bytes >> 2),
            mqtt_sockets: MemoryBudget::new("mqtt_sockets", plan.mqtt_bytes >> 1),
            requests_at_bucket: MemoryBudget::new("requests_at_bucket", 8 * REQUESTS_AT_DISK_MAX),
            requests_at_disk: MemoryBudget::new("requests_at_disk", REQUESTS_AT_DISK_MAX),
            incremental_fetches: MemoryBudget::new(
                "incremental_fetches",
                2 * plan.fetch_sessions_bytes,
            ),
            waiting_appends: MemoryBudget::new("waiting_appends", plan.waiting_appends_bytes),
            mirror_reads: MemoryBudget::new("mirror_reads", plan.mirror_reads_bytes()),
            mirror_responses: MemoryBudget::new("mirror_responses", plan.mirror_responses_bytes()),
            peer_calls: MemoryBudget::new("peer_calls", plan.peer_calls_bytes()),
        }
    }

    /// What a read of `reserved_bytes` needs beside them while it is under way: on each of its
    /// `shards` the first batch comes whole, however little is wanted.
    pub async fn reserve_first_batch(&self, reserved_bytes: u64, shards: u64) -> Reservation {
        let bytes = (shards * FIRST_BATCH_BYTES).saturating_sub(reserved_bytes);
        self.first_batches.reserve(bytes).await
    }

    /// Whether a request waits for memory of its answer.
    pub fn are_answers_waited_for(&self) -> bool {
        [&self.responses, &self.small_responses, &self.long_lists]
            .iter()
            .any(|budget| budget.is_waited_for())
    }

    /// Whether requests or answers hold more than sensors and idle consumers make them.
    pub fn is_busy(&self) -> bool {
        let is_used = |budget: &Rc<MemoryBudget>| budget.used_bytes() > budget.limit_bytes() >> 4;
        self.elastic().into_iter().any(is_used)
    }

    /// Whether the process is near its memory limit.
    pub fn is_tight(&self) -> bool {
        self.requests.is_tight()
    }

    /// Lets fewer requests and answers in, or as many as planned again.
    pub fn set_tight(&self, is_tight: bool, shard_count: u16) {
        let floor_bytes = TIGHT_BUDGET_BYTES_MIN.div_euclid(u64::from(shard_count));
        let of_subscribers = [&self.mqtt_read_ahead, &self.mqtt_unsent, &self.mqtt_sockets];
        // With the smallest receive queues, a client with a backlog often counts as quiet.
        let others = of_subscribers.into_iter().chain([&self.input.quiet]);
        for budget in self.elastic().into_iter().chain(others) {
            budget.set_tight(is_tight, floor_bytes);
        }
    }

    /// Leaves only the floor of the tight budgets for what clients send, or a quarter again.
    pub fn set_critical(&self, is_critical: bool) {
        self.requests.set_critical(is_critical);
        self.input.shared.set_critical(is_critical);
    }

    /// The budgets of mirrors are in the metrics only while there are any.
    pub fn set_has_mirrors(&self, has_mirrors: bool) {
        self.has_mirrors.set(has_mirrors);
    }

    /// The large budgets for which clients wait, and are not refused.
    fn elastic(&self) -> [&Rc<MemoryBudget>; 6] {
        [
            &self.requests,
            &self.input.shared,
            &self.long_polls,
            &self.long_lists,
            &self.responses,
            &self.first_batches,
        ]
    }

    /// Adds limits, use and high-water marks.
    pub fn collect(&self, collector: &mut Collector) {
        let all = [
            &self.requests,
            &self.small_requests,
            &self.input.shared,
            &self.input.quiet,
            &self.long_polls,
            &self.long_lists,
            &self.responses,
            &self.small_responses,
            &self.small_fetches,
            &self.read_buffers,
            &self.incremental_fetches,
            &self.mqtt_sources,
            &self.mqtt_reads,
            &self.mqtt_read_ahead,
            &self.mqtt_unsent,
            &self.mqtt_sockets,
            &self.waiting_appends,
            &self.peer_calls,
        ];
        let of_mirrors = [&self.mirror_reads, &self.mirror_responses].into_iter();
        let all = (all.into_iter()).chain(of_mirrors.filter(|_| self.has_mirrors.get()));
        for budget in all.filter(|budget| budget.limit_bytes() > 0) {
            let labels = [("budget", budget.name())];
            collector.number(&LIMIT, &labels, budget.limit_bytes());
            collector.number(&USED, &labels, budget.used_bytes());
            collector.number(&HIGH_WATER, &labels, budget.high_water_bytes());
            collector.number(&WAITS, &labels, budget.waits());
        }
        collector.number(&TIGHT, &[], u64::from(self.is_tight()));
        for (name, bytes) in self.plan.self_accounted() {
            let bytes = match name {
                "mirrors" if self.has_mirrors.get() => self.plan.mirrors_need_bytes(),
                _ => bytes,
            };
            collector.number(&PLAN, &[("budget", name)], bytes);
        }
    }
}

static LIMIT: Family = Family {
    name: "sluice_memory_budget_limit_bytes",
    help: "Size of a memory budget.",
    kind: Kind::Gauge,
};
static TIGHT: Family = Family {
    name: "sluice_memory_tight",
    help: "1 while the process is near its memory limit and applies backpressure.",
    kind: Kind::Gauge,
};
static PLAN: Family = Family {
    name: "sluice_memory_plan_bytes",
    help: "Memory planned for a component that does its own accounting.",
    kind: Kind::Gauge,
};
static USED: Family = Family {
    name: "sluice_memory_budget_used_bytes",
    help: "Bytes in use in a memory budget.",
    kind: Kind::Gauge,
};
static HIGH_WATER: Family = Family {
    name: "sluice_memory_budget_high_water_bytes",
    help: "Peak bytes in use in a memory budget.",
    kind: Kind::Gauge,
};
static WAITS: Family = Family {
    name: "sluice_memory_budget_waits_total",
    help: "Waits for a memory budget (backpressure).",
    kind: Kind::Counter,
};
