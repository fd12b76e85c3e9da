//! `sluice mqtt retry` and `sluice mqtt replay`.
//!
//! Both stop the bridge on the home, change its stored cursors and start it again. So a request is
//! durable before its response, and denied topics and subscriptions are tried at once.

use std::rc::Rc;
use std::time::Duration;

use admin_api::bridges::ResentPartition;
use bridge::history::{Routes, encode};
use bridge::{RETRY_PARTITION, StateRecord, StoredCursor};
use bytes::Bytes;
use daemon_mqtt::home;
use daemon_mqtt_storage::base::limits::MQTT_CALL_TIMEOUT;
use daemon_node::leader_call::{Answered, LeaderCall, serve_leader};
use daemon_node::partition::{Isolation, Partition};
use daemon_node::peers::{self, Call};
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::order::StableSort;
use kafka_lite::primitive::Uuid;
use mirror_policy::time::Now;
use mirror_policy::topic_names::DEAD_LETTER_SUFFIX;
use mirror_state::SourceKey;
use serde::{Deserialize, Serialize};
use storage_segments::log_key::LogKey;

use super::Mode;
use super::history::{self, LETTERS, LetterCounts, ROUTES, partition_key};
use super::reads::{self, Query};
use super::state::{self, Stored, forwarding, log_key};
use crate::limits::{MQTT_FORWARD_RETRY_PAUSE, MQTT_FORWARD_WATCH_PAUSE};

/// Where a replay starts in each partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Start {
    /// At this offset.
    Offset(i64),
    /// At the first record of this time, in ms, or a later one.
    Timestamp(i64),
}

/// A request to send messages again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Resend {
    /// The name of the bridge.
    pub bridge: String,
    /// Only this Kafka topic.
    pub topic: Option<String>,
    /// Only this partition.
    pub partition: Option<i32>,
    /// `None` asks for the dead letters.
    pub from: Option<Start>,
    /// Nothing is changed.
    pub is_dry_run: bool,
}

/// Why a request has failed.
#[derive(Debug, Serialize, Deserialize)]
pub enum ResendError {
    /// It names something that does not exist.
    NotFound(String),
    /// It may be repeated.
    Unavailable(String),
}

impl From<String> for ResendError {
    fn from(reason: String) -> Self {
        Self::Unavailable(reason)
    }
}

impl Call for Resend {
    const ID: u16 = 72;
    type Response = Result<Vec<ResentPartition>, ResendError>;
}

/// Asks a leader for the stored offset at which a replay starts.
#[derive(Clone, Serialize, Deserialize)]
struct FindStart(LogKey, Start);

impl Call for FindStart {
    const ID: u16 = 73;
    type Response = Result<i64, String>;
}

impl LeaderCall for FindStart {
    const LEADER_TIMEOUT: Duration = MQTT_FORWARD_RETRY_PAUSE;
    const RESPONSE_TIMEOUT: Duration = MQTT_CALL_TIMEOUT;
    const IS_IDEMPOTENT: bool = true;

    fn partition(&self, _catalog: &CatalogSnapshot, _payload: &[u8]) -> Option<LogKey> {
        Some(self.0)
    }

    async fn handle(self, _shard: &Rc<Shard>, led: &Rc<Partition>, _: Bytes) -> Answered<Self> {
        let found = match self.1 {
            Start::Offset(offset) => Ok(offset.max(led.first_offset())),
            Start::Timestamp(ms) => {
                led.offset_at_time(ms, led.readable_end(Isolation::ReadCommitted))
                    .await
            }
        };
        (found.map_err(|error| error.to_string()), Vec::new())
    }
}

/// Serves the requests of other nodes.
pub(super) fn register(shard: &Shard) {
    serve_leader::<FindStart>(shard);
    peers::serve(shard, |shard, _from, request: Resend, _| async move {
        (request.on_home(&shard).await, Bytes::new())
    });
}

type Plan = (Vec<ResentPartition>, Vec<StateRecord>);

impl Resend {
    /// Takes the request to the home.
    ///
    /// # Errors
    /// [`ResendError`].
    pub async fn submit(self, shard: Rc<Shard>) -> Result<Vec<ResentPartition>, ResendError> {
        let Some(node) = home::node(&shard).filter(|node| *node != shard.node_id()) else {
            return self.on_home(&shard).await;
        };
        let called = peers::call(&shard, node, self, Bytes::new(), MQTT_CALL_TIMEOUT).await;
        called
            .map_err(|_| format!("node {node}, the MQTT home, does not respond"))?
            .0
    }

    async fn on_home(&self, shard: &Rc<Shard>) -> Result<Vec<ResentPartition>, ResendError> {
        let name = &self.bridge;
        let bridge = forwarding(shard)
            .bridges
            .borrow()
            .iter()
            .find(|one| one.config.name == *name)
            .cloned();
        let bridge = bridge.ok_or_else(|| {
            let all = forwarding(shard).bridges.borrow();
            let names = all.iter().map(|bridge| bridge.config.name.clone());
            let choices = daemon_config::hint::choices("bridges", names);
            ResendError::NotFound(format!("there is no bridge {name}; {choices}"))
        })?;
        let now = bridge.forward.as_ref().map(|forward| forward.now());
        if now.is_none() && self.from.is_some() {
            return Err(ResendError::NotFound(format!(
                "bridge {name} forwards nothing"
            )));
        }
        if !daemon_mqtt_storage::base::role::is_here(shard) {
            return Err("no node is the MQTT home at the moment".to_owned().into());
        }
        self.check_topic(shard)?;
        if self.is_dry_run {
            return Ok(self.plan(shard, now).await?.0);
        }
        if !bridge.request_stop(true) {
            return Err(format!("bridge {name} is being changed; try again").into());
        }
        let changed = task::timeout(MQTT_CALL_TIMEOUT, async {
            while bridge.mode() != Mode::Stopped {
                task::sleep(MQTT_FORWARD_WATCH_PAUSE).await;
            }
            let (queued, records) = self.plan(shard, now).await?;
            state::save(Rc::clone(shard), name.clone(), records).await?;
            Ok(queued)
        });
        let changed = changed.await;
        bridge.mode.send_replace(Mode::Running);
        changed.unwrap_or_else(|_| Err("timeout: failed to store the request".to_owned().into()))
    }

    /// The one topic that is read.
    fn wanted_topic(&self) -> Option<String> {
        let topic = self.topic.clone()?;
        let is_complete = self.from.is_some() || topic.ends_with(DEAD_LETTER_SUFFIX);
        Some(if is_complete {
            topic
        } else {
            topic + DEAD_LETTER_SUFFIX
        })
    }

    fn check_topic(&self, shard: &Shard) -> Result<(), ResendError> {
        let Some(name) = self.wanted_topic() else {
            return Ok(());
        };
        let index = self.partition.unwrap_or(0);
        Err(ResendError::NotFound(match shard.catalog().topic(&name) {
            None => format!("there is no topic {name}"),
            Some(topic) if topic.partition(index).is_none() => {
                format!("there is no partition {index} of topic {name}")
            }
            Some(_) => return Ok(()),
        }))
    }

    /// `now` is `None` for a bridge that forwards nothing.
    async fn plan(&self, shard: &Rc<Shard>, now: Option<Now>) -> Result<Plan, String> {
        let Some(now) = now else {
            return Ok(Plan::default());
        };
        let stored = state::load(Rc::clone(shard), self.bridge.clone()).await?;
        let mut plan = match self.from {
            Some(start) => self.plan_replay(shard, &stored, start, &now).await?,
            None => self.plan_retry(shard, &stored, &now).await?,
        };
        plan.0
            .stable_sort_by_key(|one| (one.topic.clone(), one.partition));
        Ok(plan)
    }

    async fn plan_replay(
        &self,
        shard: &Rc<Shard>,
        stored: &Stored,
        start: Start,
        now: &Now,
    ) -> Result<Plan, String> {
        let ((mut queued, mut records), catalog) = (Plan::default(), shard.catalog());
        let mut routes: Routes = history::read(stored, ROUTES);
        for (key, mut cursor) in history::cursors(stored) {
            let (topic, partition) = (catalog.topic_by_id(&key.topic_id.0), key.partition);
            let is_wanted = |name: &String| {
                self.topic.as_ref().is_none_or(|only| only == name)
                    && self.partition.is_none_or(|only| only == partition)
            };
            let Some(topic) = topic.map(|one| one.name.to_string()).filter(is_wanted) else {
                continue;
            };
            let found =
                daemon_node::call_leader(shard, FindStart(log_key(key), start), Bytes::new()).await;
            let found = found
                .map_err(|error| error.to_string())
                .and_then(|(found, _)| found);
            let found =
                found.map_err(|reason| format!("partition {partition} of {topic}: {reason}"))?;
            let (first_offset, end_offset) = (found.min(cursor.sent_end()), cursor.sent_end());
            queued.push(ResentPartition {
                topic,
                partition,
                first_offset,
                end_offset,
                records: end_offset - first_offset,
            });
            routes.rewind(&partition_key(key), found);
            cursor.rewind(found);
            records.extend(cursor.records(now, key));
        }
        records.insert(0, (ROUTES, Some(encode(&routes))));
        Ok((queued, records))
    }

    async fn plan_retry(
        &self,
        shard: &Rc<Shard>,
        stored: &Stored,
        now: &Now,
    ) -> Result<Plan, String> {
        let ((mut queued, mut records), catalog) = (Plan::default(), shard.catalog());
        let only = self.wanted_topic();
        // Letters outlive their source.
        let was_read = |source: &str| {
            let topic = catalog.topic(source);
            topic.is_none_or(|topic| stored.keys().any(|key| key.topic_id.0 == topic.topic_id))
        };
        let is_wanted = |name: &str| match &only {
            Some(only) => only == name,
            None => name.strip_suffix(DEAD_LETTER_SUFFIX).is_some_and(was_read),
        };
        for topic in catalog.topics().filter(|one| is_wanted(&one.name)) {
            let key = SourceKey {
                topic_id: Uuid(topic.topic_id),
                partition: RETRY_PARTITION,
            };
            let asked = reads::ask(Rc::clone(shard), key, Query::EndOfEpoch(0)).await;
            let (bounds, ..) = asked.map_err(|reason| format!("topic {}: {reason}", topic.name))?;
            let mut cursor = StoredCursor::find(stored, key)
                .and_then(Result::ok)
                .unwrap_or_default();
            let (count, end_offset) = (cursor.extend_retry(bounds), bounds.stable_offset);
            let topic = topic.name.to_string();
            queued.push(ResentPartition {
                topic,
                partition: 0,
                first_offset: end_offset - count,
                end_offset,
                records: count,
            });
            records.extend(cursor.records(now, key));
        }
        let mut letters: LetterCounts = history::read(stored, LETTERS);
        letters.retain(|topic, _| only.as_ref().is_some_and(|only| only != topic));
        records.push((LETTERS, Some(encode(&letters))));
        Ok((queued, records))
    }
}
