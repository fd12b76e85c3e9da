//! Connects [`transform::progress`] to the catalog, the state topic and the leaders of the input.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use daemon_node::controller;
use daemon_node::losses;
use daemon_node::partition::Partition;
use daemon_node::readers::start;
use daemon_node::shard::Shard;
use futures_util::future::try_join_all;
use kafka_lite::catalog::TRANSFORMS_TOPIC;
use kafka_lite::primitive::Uuid;
use storage_policy::losses::Cause;
use storage_policy::readers::{Reader, ReaderKind};
use transform::progress::{Host, Positions, Registry, Start};
use transform::state::{Checkpoint, StateKey};
use transform::{Definition, StartOffset};

use super::calls::{self, Request, Response, UNEXPECTED};
use super::manage::{Refusal, change_registry, check_members, patiently};
use super::running::{Backoff, Running};
use super::{TransformService, metrics, registry, store};

/// Decides where a deployment starts, and stores that.
pub(super) async fn prepare(
    shard: &Rc<Shard>,
    definition: &Definition,
    from_offset: Option<StartOffset>,
) -> Result<Start, String> {
    let settings = shard.settings();
    let registry = registry(&settings.transforms, &shard.catalog());
    // An orphan's position would have a new alarm or command act on history.
    let is_new = !registry.all().contains_key(&definition.name);
    let end = (is_new && settings.starts_at_end(definition)).then_some(StartOffset::BeforeEnd(0));
    let from_offset = from_offset.or(end);
    transform::progress::prepare(&Leaders(shard), &registry, definition, from_offset).await
}

/// Lets a declared transform run once its id is settled. If the claim changes the id, another
/// [`Running`] takes its place.
pub(super) async fn claim(shard: Rc<Shard>, running: Rc<Running>) {
    let (service, mut backoff) = (shard.service::<TransformService>(), Backoff::new());
    while let Err(reason) = try_claim(&shard, &running).await {
        if running.is_retired.get() {
            return;
        }
        // After a start the state topic needs a moment to find its leader.
        if backoff.is_at_maximum() {
            metrics::STALLED.reached(format_args!("{}: {reason}", running.name()));
        }
        running.fault.replace(Some(reason));
        backoff.wait().await;
    }
    service.refresh(&shard);
    running.fault.take();
    running.awaits_claim.set(false);
    service.changed.notify();
}

async fn try_claim(shard: &Rc<Shard>, running: &Running) -> Result<(), String> {
    let (definition, name) = (running.definition(), running.name().to_owned());
    check_members(shard, definition)?;
    if start::is_awaited_by_transform(shard, &name) {
        return Err("it waits until the end of its input is stored as its start".to_owned());
    }
    let has_position = |positions: &Positions| positions.progress(running.deployment.id).is_some();
    let mut positions = read_positions(shard, definition, None).await?;
    if shard.is_clustered() && !has_position(&positions) {
        // Before its first run: this node may not have heard of the transform that it continues.
        let caught_up = controller::catch_up(shard).await;
        caught_up.map_err(|code| format!("the controller is unavailable: {}", code.name()))?;
        positions = read_positions(shard, definition, None).await?;
    }
    if running.is_retired.get() {
        return Ok(());
    }
    let settings = shard.settings();
    let claim = match (settings.transforms_starting_at_end()).any(|it| it.name == name) {
        true => Registry::claim_without_history,
        false => Registry::claim,
    };
    let known = registry(&settings.transforms, &shard.catalog());
    if claim(&known, &name, &positions).is_empty() {
        return Ok(());
    }
    let claimed = change_registry(shard, move |latest| Ok(claim(latest, &name, &positions))).await;
    claimed.map_err(|refusal| match refusal {
        Refusal::Invalid(reason) | Refusal::NotFound(reason) | Refusal::Unavailable(reason) => {
            format!("failed to take over a position: {reason}")
        }
    })
}

/// See [`Host::positions`].
async fn read_positions(
    shard: &Rc<Shard>,
    definition: &Definition,
    id: Option<u64>,
) -> Result<Positions, String> {
    let catalog = shard.catalog();
    let topic_id = |name: &String| catalog.topic(name).map(|topic| topic.topic_id);
    let outputs = definition.output_topics.iter();
    let mut positions = Positions {
        input: topic_id(&definition.input_topic),
        outputs: outputs.filter_map(topic_id).collect(),
        checkpoints: Vec::new(),
    };
    if let Some(topic) = catalog.topic(TRANSFORMS_TOPIC) {
        let request = Request::Checkpoints(positions.input, id);
        let (response, _) = calls::ask(shard, (topic, 0), request, Bytes::new()).await?;
        let Response::Checkpoints(checkpoints) = response else {
            return Err(UNEXPECTED.to_owned());
        };
        positions.checkpoints = checkpoints;
    }
    Ok(positions)
}

/// On the leader of an input partition: lists the offsets that a transform has not delivered yet.
pub(super) async fn record_skip(
    shard: &Rc<Shard>,
    partition: &Partition,
    name: &str,
    offsets: Range<i64>,
) {
    let reader = Reader::new(ReaderKind::Transform, name);
    // A running transform is ahead of its checkpoint.
    let reached = partition.position(&reader).map_or(0, |at| at.next_offset);
    let skipped = offsets.start.max(reached).max(partition.first_offset())..offsets.end;
    if !skipped.is_empty() {
        partition.record_loss((&reader).into(), skipped, Cause::Forgotten);
        losses::flush(shard).await;
    }
}

/// The leaders of the state topic and of the inputs, as a deployment reaches them.
struct Leaders<'a>(&'a Rc<Shard>);

impl Leaders<'_> {
    /// Sends each partition of a topic its request, if it has one, and returns the responses.
    async fn ask_each(
        &self,
        topic_id: [u8; 16],
        request_for: impl Fn(usize) -> Option<Request>,
    ) -> Result<Vec<Response>, String> {
        let (shard, catalog) = (self.0, self.0.catalog());
        let Some(topic) = catalog.topic_by_id(&topic_id) else {
            return Ok(Vec::new());
        };
        let requests = (0..).zip(0..topic.partitions.len());
        let requests =
            requests.filter_map(|(partition, index)| Some((partition, request_for(index)?)));
        let responses = requests.map(|(partition, request)| async move {
            let ask =
                async || calls::ask(shard, (topic, partition), request.clone(), Bytes::new()).await;
            patiently(shard, ask).await.map(|(response, _)| response)
        });
        try_join_all(responses).await
    }
}

impl Host for Leaders<'_> {
    fn random(&self) -> u64 {
        uuid::Uuid::new_v4().as_u64_pair().0
    }

    fn topic_id(&self, name: &str) -> Option<[u8; 16]> {
        self.0.catalog().topic(name).map(|topic| topic.topic_id)
    }

    async fn positions(
        &self,
        definition: &Definition,
        id: Option<u64>,
    ) -> Result<Positions, String> {
        patiently(self.0, async || {
            read_positions(self.0, definition, id).await
        })
        .await
    }

    async fn locate(&self, topic_id: [u8; 16], start: StartOffset) -> Result<Vec<i64>, String> {
        let responses = self.ask_each(topic_id, |_| Some(Request::Locate(start)));
        let offset_of = |response| match response {
            Response::Offset(offset) => Ok(offset),
            Response::Done | Response::Refused(_) | Response::Checkpoints(_) => {
                Err(UNEXPECTED.to_owned())
            }
        };
        responses.await?.into_iter().map(offset_of).collect()
    }

    async fn list_skipped(
        &self,
        name: &str,
        topic_id: [u8; 16],
        ranges: Vec<Range<i64>>,
    ) -> Result<(), String> {
        let request_for = |index: usize| {
            let range = ranges.get(index).filter(|range| !range.is_empty())?;
            Some(Request::Skip(name.to_owned(), range.clone()))
        };
        self.ask_each(topic_id, request_for).await.map(drop)
    }

    async fn store_offsets(
        &self,
        id: u64,
        topic_id: [u8; 16],
        offsets: Vec<i64>,
    ) -> Result<(), String> {
        let (shard, topic_id) = (self.0, Uuid(topic_id));
        let writes = (0..)
            .zip(offsets)
            .map(|(partition, next_offset)| async move {
                let key = StateKey::Checkpoint {
                    id,
                    topic_id,
                    partition,
                };
                let checkpoint = Checkpoint::at(next_offset);
                let write = async || store::write(shard, key, checkpoint.encode().into()).await;
                patiently(shard, write).await
            });
        try_join_all(writes).await.map(drop)
    }
}
