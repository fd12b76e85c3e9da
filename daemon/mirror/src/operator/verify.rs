//! The steps of `sluice mirror verify`, on the leader of a partition. See [`mirror::verify`].

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::leader_call::{Answered, LeaderCall, serve_leader};
use daemon_node::partition::Partition;
use daemon_node::peers::Call;
use daemon_node::shard::Shard;
use daemon_node::site::exit::{mirror_redaction, read_for_check};
use daemon_runtime::task;
use kafka_lite::catalog::{CatalogSnapshot, TopicId};
use kafka_lite::record_batch::BatchReadError;
use mirror::Mirror;
use mirror::mirror::Polled;
use mirror::verify::{Class, Fingerprints, Plan, Query, Request, Response};
use serde::{Deserialize, Serialize};
use storage_segments::log_key::LogKey;

use crate::base::limits::{
    MIRROR_CALL_TIMEOUT, MIRROR_CONTROL_TIMEOUT, MIRROR_LEADER_TIMEOUT, MIRROR_QUERY_PAUSE,
    MIRROR_REPLAY_TIMEOUT, MIRROR_STATE_READ_BYTES,
};
use crate::base::source_key;
use crate::forward::Forwarders;
use crate::forward::runner::Runner;
use crate::link::connection::Host;
use crate::operator::replay::ReplayStart;

/// Addresses a step. The payloads are a [`Request`] and a [`Response`] as JSON.
#[derive(Clone, Serialize, Deserialize)]
pub struct Verify {
    /// The name of the mirror.
    pub mirror: String,
    /// The source topic, or its dead-letter topic.
    pub topic_id: TopicId,
    /// Its partition.
    pub partition: i32,
}

impl Call for Verify {
    const ID: u16 = 200;
    type Response = ();
}

impl LeaderCall for Verify {
    const LEADER_TIMEOUT: Duration = MIRROR_LEADER_TIMEOUT;
    const RESPONSE_TIMEOUT: Duration = MIRROR_CALL_TIMEOUT;
    const IS_IDEMPOTENT: bool = true;

    fn partition(&self, _catalog: &CatalogSnapshot, _payload: &[u8]) -> Option<LogKey> {
        Some(LogKey {
            topic_id: self.topic_id,
            partition: self.partition,
        })
    }

    async fn handle(
        self,
        shard: &Rc<Shard>,
        led: &Rc<Partition>,
        payload: Bytes,
    ) -> Answered<Self> {
        let runner = Forwarders::of(shard).runner(&self.mirror);
        let response = match (runner, serde_json::from_slice(&payload)) {
            (Some(runner), Ok(request)) => {
                let step = Box::pin(runner.verify(led, request));
                let done = task::timeout(MIRROR_CONTROL_TIMEOUT, step).await;
                done.unwrap_or(Ok(Response::Pending))
                    .unwrap_or_else(Response::Unavailable)
            }
            (None, _) => Response::Unavailable("its leader does not run the mirror".to_owned()),
            (_, Err(error)) => Response::Refused(format!("invalid request: {error}")),
        };
        ((), vec![encode(&response).into()])
    }
}

impl Runner {
    async fn verify(
        self: &Rc<Self>,
        partition: &Rc<Partition>,
        request: Request,
    ) -> Result<Response, String> {
        let (key, first) = (source_key(partition), partition.first_offset());
        let is_loading =
            self.sources.active(key).is_none() && self.inspect(|mirror, _| mirror.has_room());
        match request {
            Request::DeadLetters(offset) => {
                let offsets = offset.max(first)..partition.last_stable_offset();
                self.examine(partition, &offsets, |mirror, pieces| {
                    mirror.dead_letter_origins(&offsets, pieces)
                })
                .await
            }
            _ if is_loading => Err("its leader does not forward it yet".to_owned()),
            Request::Begin(run) => {
                self.input(|mirror, now| mirror.begin_verification(now, run));
                Ok(Response::Done)
            }
            Request::Plan(offset, time) => {
                let from = time.map_or(ReplayStart::Offset(offset), ReplayStart::Timestamp);
                Ok(Response::Plan(
                    self.plan(partition, from.find(partition).await?),
                ))
            }
            Request::Centre(query) => Ok(self.query(partition.topic(), &query).await),
            Request::Announce(queries) => {
                self.input(|mirror, now| mirror.announce_queries(now, partition.topic(), queries));
                Ok(Response::Done)
            }
            Request::Source(offsets, _) if offsets.start < first => Ok(Response::Source(
                vec![(offsets.start..first, Class::Unreadable)],
                first,
            )),
            Request::Source(offsets, _) if offsets.end > partition.last_stable_offset() => {
                Err("its leader does not have these offsets".to_owned())
            }
            Request::Source(offsets, centre) => {
                self.examine(partition, &offsets, |mirror, pieces| {
                    mirror.classify(key, &centre, &offsets, pieces)
                })
                .await
            }
            Request::Fingerprints(run, _)
                if !self.inspect(|mirror, _| mirror.has_begun_verification(run)) =>
            {
                Ok(Response::NotBegun)
            }
            Request::Fingerprints(_, offsets) => {
                let offsets =
                    offsets.start.max(first)..offsets.end.min(partition.last_stable_offset());
                self.examine(partition, &offsets, |_, pieces| {
                    Fingerprints::read(&offsets, pieces).map(Response::Fingerprints)
                })
                .await
            }
            Request::Conclude(conclusion) => {
                self.input(|mirror, now| mirror.handle_conclusion(now, key, &conclusion));
                Ok(Response::Done)
            }
        }
    }

    fn plan(&self, partition: &Partition, from: i64) -> Plan {
        let (shard, topic, end) = (
            self.shard(),
            partition.topic(),
            partition.last_stable_offset(),
        );
        let omitted_end = self.inspect(|mirror, _| mirror.omitted_end(source_key(partition)));
        let from = from.max(omitted_end.unwrap_or(0));
        let first = from.max(partition.first_offset()).min(end);
        let name = &self.config().name;
        Plan {
            offsets: first..end,
            is_tiered: partition.is_remote(first),
            unstable_count: (partition.high_watermark() - end.max(from)).max(0),
            is_transformed: (shard.transforms())
                .is_some_and(|all| all.transforms_for_mirror(shard, name, topic)),
            is_redacted: !mirror_redaction(shard, name, topic).is_empty(),
            ..self.inspect(|mirror, _| mirror.verification_plan(source_key(partition), topic))
        }
    }

    pub(crate) async fn query(self: &Rc<Self>, topic: &str, query: &Query) -> Response {
        loop {
            let mut polled = Polled::Response(Response::Pending);
            self.input(|mirror, now| polled = mirror.poll_query(now, topic, query));
            match polled {
                Polled::Response(Response::Pending) => {
                    self.responded.wait_at_most(Some(MIRROR_QUERY_PAUSE)).await;
                }
                Polled::Response(response) => return response,
                Polled::Download(download) => {
                    let helper = self.shard().helper();
                    let (response, rest) = helper.compute(usize::MAX, || download.read()).await;
                    if let Some(rest) = rest {
                        self.input(|mirror, now| mirror.keep_download(now, topic, query, rest));
                    }
                    return response;
                }
            }
        }
    }

    /// Reads the first batches of `offsets`, and passes them to `summarise`.
    async fn examine(
        &self,
        partition: &Partition,
        offsets: &Range<i64>,
        summarise: impl FnOnce(&Mirror, &[Bytes]) -> Result<Response, BatchReadError>,
    ) -> Result<Response, String> {
        let budget = &self.shard().budgets().mirror_reads;
        let _reserved = budget.reserve(MIRROR_STATE_READ_BYTES as u64).await;
        let pieces = match offsets.is_empty() {
            true => Vec::new(),
            false => {
                let (mirror, read) = (&self.config().name, (partition, offsets.clone()));
                read_for_check(self.shard(), mirror, read, MIRROR_STATE_READ_BYTES).await?
            }
        };
        self.inspect(|mirror, _| summarise(mirror, &pieces))
            .map_err(|error| error.to_string())
    }
}

fn encode(response: &Response) -> Vec<u8> {
    admin_api::to_json(response).into_bytes()
}

/// Serves the steps that other nodes forward.
pub(crate) fn serve(shard: &Shard) {
    serve_leader::<Verify>(shard);
}

/// Takes a [`Request`] to the leader; returns its [`Response`]. Both are JSON.
pub async fn step(shard: &Rc<Shard>, call: Verify, request: Bytes) -> Vec<u8> {
    let called = daemon_node::call_leader(shard, call, request);
    let reason = match task::timeout(MIRROR_REPLAY_TIMEOUT, called).await {
        Ok(Ok(((), response))) => return response.concat(),
        Ok(Err(error)) => error.to_string(),
        Err(_elapsed) => "its leader did not respond".to_owned(),
    };
    encode(&Response::Unavailable(format!(
        "{reason}; all nodes must run this release"
    )))
}
