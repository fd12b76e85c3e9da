//! Clients of the group coordinators. They ask any node that takes itself for the leader, and no
//! response may be older than one that some client had before the request was sent.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use kafka_coordinator::group::{
    CommitPartition, CommitTopic, Coordinator, GroupError, HeartbeatRequest, JoinGroupReply,
    JoinGroupRequest, Now, OffsetCommitRequest, Protocol, Reply, ReplyToken, SyncGroupRequest,
    partition_for,
};
use kafka_lite::primitive::Uuid;
use storage_segments::notify::Changes;

use super::{Service, TOPIC_ID, partition_count};
use crate::cluster::calls::call;
use crate::cluster::node::Process;
use crate::cluster::world::World;

const TOPIC: &str = "sensors";
/// Partitions for which a group commits. Some rest long enough to be in old segments.
const PARTITIONS: usize = 8;

/// The highest value that any client was told, and the term of the coordinator that told it.
#[derive(Default)]
struct Latest(Cell<(i64, u32)>);

impl Latest {
    fn raise(&self, value: i64, term: u32) {
        if value > self.0.get().0 {
            self.0.set((value, term));
        }
    }
}

/// Checks a value from the coordinator of `term` against the latest one before the request.
fn check_current(what: &str, (value, term): (i64, u32), (latest, latest_term): (i64, u32)) {
    let check = match term < latest_term {
        true => "[deposed leader]",
        false => "[partial state]",
    };
    assert!(
        value >= latest,
        "{check} {what} is {value} in term {term}, and was {latest} in term {latest_term}"
    );
}

struct Group {
    world: Rc<World>,
    id: String,
    partition: usize,
    offsets: [Latest; PARTITIONS],
    /// Of the completed rebalances.
    generation: Latest,
}

/// Starts the clients. Each counts its successful requests in one of the results.
pub(super) fn start(world: &Rc<World>) -> Vec<Rc<Cell<u64>>> {
    let group = |id: String| {
        Rc::new(Group {
            world: world.clone(),
            partition: usize::try_from(partition_for(&id, partition_count())).unwrap(),
            id,
            offsets: Default::default(),
            generation: Latest::default(),
        })
    };
    let mut successes = Vec::new();
    let mut counter = || {
        successes.push(Rc::new(Cell::new(0)));
        successes[successes.len() - 1].clone()
    };
    // Consecutive names have consecutive partitions.
    for number in 0..partition_count() {
        let offsets = group(format!("offsets-{number}"));
        world.executor.spawn(offsets.clone().run_commits(counter()));
        for _ in 0..2 {
            world.executor.spawn(offsets.clone().run_fetches(counter()));
        }
        let members = group(format!("members-{number}"));
        for _ in 0..2 {
            world.executor.spawn(members.clone().run_member(counter()));
        }
    }
    successes
}

impl Group {
    /// Waits a little, and for as long as the clients rest.
    async fn pause(&self, highest_ms: usize) {
        self.world.sleep(self.world.between_ms(1, highest_ms)).await;
        while !self.world.is_loaded.get() {
            self.world.sleep(self.world.between_ms(20, 200)).await;
        }
    }

    /// Sends a request to a coordinator. Returns the response and the coordinator's term.
    async fn ask<T: 'static>(
        &self,
        handler: impl AsyncFnOnce(Rc<Service>) -> Option<T> + 'static,
    ) -> Option<(T, u32)> {
        let (world, partition) = (self.world.clone(), self.partition);
        let leaders = world.leaders_of(partition);
        let node = (!leaders.is_empty()).then(|| world.choose(&leaders).node)?;
        if leaders.len() > 1 && world.leader_of(partition)?.node != node {
            world.count("requests to deposed coordinators");
        }
        drop(leaders);
        let is_connected = Rc::new(Cell::new(true));
        let is_waiting = is_connected.clone();
        // A client that gives up closes its connection, so its next request is not overtaken.
        let handler = async move |_: Rc<Process>| {
            let service = Service::of(&world, node).filter(|_| is_connected.get())?;
            let term = service.terms[partition].get();
            Some((handler(service).await?, term))
        };
        let response = call(&self.world, (node, node), handler).await;
        is_waiting.set(false);
        response?
    }

    async fn submit(
        &self,
        input: impl FnOnce(&mut Coordinator, Now, ReplyToken) + 'static,
    ) -> Option<(Reply, u32)> {
        let partition = i32::try_from(self.partition).unwrap();
        let handler = async move |service: Rc<Service>| {
            let slot = Rc::new((Cell::new(None), Changes::default()));
            let reply = slot.clone();
            service.coordinator.submit(partition, input, move |result| {
                slot.0.set(result.ok());
                slot.1.notify();
            });
            reply.1.wait().await;
            reply.0.take()
        };
        self.ask(handler).await
    }

    /// Commits rising offsets.
    async fn run_commits(self: Rc<Self>, successes: Rc<Cell<u64>>) {
        for offset in 1..i64::MAX {
            self.pause(120).await;
            let last = *self.world.choose(&[0, 1, PARTITIONS - 1]);
            let partition = self.world.between(0, last);
            let request = OffsetCommitRequest {
                api_version: 8,
                group_id: self.id.clone(),
                generation_id: -1,
                member_id: String::new(),
                group_instance_id: None,
                retention_time_ms: None,
                topics: vec![CommitTopic {
                    name: TOPIC.to_owned(),
                    topic_id: Uuid(TOPIC_ID),
                    partitions: vec![CommitPartition {
                        partition: i32::try_from(partition).unwrap(),
                        offset,
                        leader_epoch: None,
                        metadata: ".".repeat(*self.world.choose(&[0, 200, 1000])),
                    }],
                }],
            };
            let reply = self
                .submit(move |core, now, token| core.handle_offset_commit(now, token, &request));
            if let Some((Reply::OffsetCommit(reply), term)) = reply.await
                && reply.error.is_none()
                && reply.topics[0].1[0].1.is_none()
            {
                self.offsets[partition].raise(offset, term);
                successes.set(successes.get() + 1);
            }
        }
    }

    async fn run_fetches(self: Rc<Self>, successes: Rc<Cell<u64>>) {
        loop {
            self.pause(300).await;
            let before = self.offsets.each_ref().map(|latest| latest.0.get());
            let (id, partition) = (self.id.clone(), i32::try_from(self.partition).ok());
            let handler = async move |service: Rc<Service>| {
                let fetched = service.coordinator.read(partition, |core| fetch(core, &id));
                fetched.await.ok()?
            };
            let Some((offsets, term)) = self.ask(handler).await else {
                continue;
            };
            for (partition, offset) in offsets.into_iter().enumerate() {
                let what = format!("the offset of {} for partition {partition}", self.id);
                check_current(&what, (offset, term), before[partition]);
                self.offsets[partition].raise(offset, term);
            }
            self.world.count("fetched offsets");
            successes.set(successes.get() + 1);
        }
    }

    /// Joins, and sends heartbeats until the group rebalances.
    async fn run_member(self: Rc<Self>, successes: Rc<Cell<u64>>) {
        let mut member_id = String::new();
        loop {
            self.pause(200).await;
            let Some(joined) = self.join(&member_id).await else {
                continue;
            };
            match joined.error {
                None | Some(GroupError::MemberIdRequired) => {
                    member_id.clone_from(&joined.member_id)
                }
                Some(GroupError::UnknownMemberId) => member_id.clear(),
                Some(_) => {}
            }
            if joined.error.is_some() || !self.sync(&joined).await {
                continue;
            }
            while self.heartbeat(&joined, &successes).await && !self.world.happens(5) {
                self.pause(300).await;
            }
        }
    }

    async fn join(&self, member_id: &str) -> Option<JoinGroupReply> {
        let request = JoinGroupRequest {
            api_version: 7,
            group_id: self.id.clone(),
            session_timeout_ms: 2000,
            rebalance_timeout_ms: Some(1000),
            member_id: member_id.to_owned(),
            group_instance_id: None,
            protocol_type: "sim".to_owned(),
            protocols: vec![Protocol {
                name: "range".to_owned(),
                metadata: Bytes::new(),
            }],
            client_id: "client".to_owned(),
            client_host: "/127.0.0.1".to_owned(),
        };
        let uuid = self.world.between(0, 1 << 30) as u128;
        let reply =
            self.submit(move |core, now, token| core.handle_join_group(now, token, &request, uuid));
        let (Reply::JoinGroup(reply), _) = reply.await? else {
            panic!("[groups] JoinGroup has another kind of reply");
        };
        Some(reply)
    }

    /// Returns whether the member has its assignment.
    async fn sync(&self, joined: &JoinGroupReply) -> bool {
        let members = joined.members.iter();
        let request = SyncGroupRequest {
            group_id: self.id.clone(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            group_instance_id: None,
            protocol_type: None,
            protocol_name: None,
            assignments: members
                .map(|one| (one.member_id.clone(), Bytes::from("all")))
                .collect(),
        };
        let before = self.generation.0.get();
        let reply =
            self.submit(move |core, now, token| core.handle_sync_group(now, token, &request));
        let Some((Reply::SyncGroup(reply), term)) = reply.await else {
            return false;
        };
        if reply.error.is_none() {
            self.check_generation(joined, term, before);
            self.generation.raise(joined.generation_id.into(), term);
        }
        reply.error.is_none()
    }

    /// Returns whether the member keeps its assignment.
    async fn heartbeat(&self, joined: &JoinGroupReply, successes: &Cell<u64>) -> bool {
        let request = HeartbeatRequest {
            group_id: self.id.clone(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            group_instance_id: None,
        };
        let before = self.generation.0.get();
        let is_loaded = Rc::new(Cell::new(false));
        let was_loaded = is_loaded.clone();
        let reply = self.submit(move |core, now, token| {
            is_loaded.set(fetch(core, &request.group_id).is_some());
            core.handle_heartbeat(now, token, &request);
        });
        let Some((Reply::Heartbeat(error), term)) = reply.await else {
            return true;
        };
        // During a load every heartbeat succeeds, as in Apache Kafka.
        if error.is_none() && was_loaded.get() {
            self.check_generation(joined, term, before);
            self.world.count("heartbeats");
            successes.set(successes.get() + 1);
        }
        let is_moving = |error| {
            matches!(
                error,
                GroupError::NotCoordinator | GroupError::CoordinatorLoadInProgress
            )
        };
        error.is_none_or(is_moving)
    }

    /// Two generations that both hold would read the same partitions.
    fn check_generation(&self, joined: &JoinGroupReply, term: u32, before: (i64, u32)) {
        let what = format!("the generation of {}", self.id);
        check_current(&what, (joined.generation_id.into(), term), before);
    }
}

/// The committed offsets of a group, 0 for none; `None` if the coordinator does not serve it.
fn fetch(core: &Coordinator, group_id: &str) -> Option<[i64; PARTITIONS]> {
    let mut offsets = [0; PARTITIONS];
    for topic in core.fetch_offsets(group_id, None, false).ok()? {
        for (partition, committed) in topic.partitions {
            let offset = committed.ok()?.map_or(0, |one| one.offset);
            offsets[usize::try_from(partition).unwrap()] = offset;
        }
    }
    Some(offsets)
}
