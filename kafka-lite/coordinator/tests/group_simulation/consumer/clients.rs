//! Clients that follow the protocol: they consume what they are given, and revoke it in their own
//! time.

use std::collections::BTreeSet;

use kafka_coordinator::group::{
    CommitPartition, CommitTopic, ConsumerHeartbeatReply, ConsumerHeartbeatRequest, GroupError,
    OffsetCommitRequest, Partitions, Reply, ReplyToken, TopicView,
};

use super::world::{GROUP, TOPICS, View, World};

/// Patterns, with the topics that they match.
const PATTERNS: [(&str, &[&str]); 3] = [("", &[]), ("a-.", &["a-1", "a-2"]), (".*", &TOPICS)];

#[derive(Clone, Default)]
pub(super) struct Client {
    pub(super) member_id: String,
    epoch: i32,
    names: BTreeSet<String>,
    pattern: usize,
    /// What it consumes.
    pub(super) owned: Partitions,
    /// The last assignment that it received.
    assigned: Partitions,
    /// What it has reported as owned; `None` if the next heartbeat must state everything.
    reported: Option<Partitions>,
    waits: Option<ReplyToken>,
}

/// A request without a reply yet.
pub(super) enum Pending {
    Heartbeat(usize),
    /// Whether the client was a member when it committed.
    Commit(bool),
    Ignored,
}

impl World {
    pub(super) fn act(&mut self, index: usize) {
        match self.random.below(40) {
            0..22 => self.heartbeat(index),
            22..33 => self.revoke(index),
            33..37 => self.commit(index),
            37 => self.subscribe(index),
            38 => self.give_up_waiting(index),
            _ => self.leave(index),
        }
    }

    /// A new process, which knows nothing of the old one.
    pub(super) fn restart(&mut self, index: usize) {
        self.next_id += 1;
        let member_id = format!("member-{}", self.next_id);
        self.clients[index] = Client {
            member_id,
            ..Client::default()
        };
        self.subscribe(index);
    }

    fn subscribe(&mut self, index: usize) {
        let names = TOPICS.into_iter().filter(|_| self.random.one_in(2));
        self.clients[index].names = names.map(str::to_owned).collect();
        self.clients[index].pattern = [0, 0, 0, 0, 1, 2][self.random.below(6) as usize];
        self.clients[index].reported = None;
    }

    fn give_up_waiting(&mut self, index: usize) {
        (self.clients[index].waits, self.clients[index].reported) = (None, None);
    }

    /// The partitions that the client subscribes to and may describe.
    pub(super) fn allowed(&self, index: usize) -> Partitions {
        let (client, view) = (&self.clients[index], View(&self.catalog, index));
        let topics = self.catalog.topics.iter().filter(|(name, _)| {
            let is_wanted =
                client.names.contains(**name) || PATTERNS[client.pattern].1.contains(name);
            is_wanted && view.may_describe(name)
        });
        let all = topics.flat_map(|(_, one)| (0..one.partition_count).map(|index| (one.id, index)));
        all.collect()
    }

    pub(super) fn revoke(&mut self, index: usize) {
        let client = &mut self.clients[index];
        self.revoked_count += client.owned.difference(&client.assigned).count();
        client.owned.clone_from(&client.assigned);
    }

    fn request(&self, index: usize, member_epoch: i32) -> ConsumerHeartbeatRequest {
        ConsumerHeartbeatRequest {
            group_id: GROUP.to_owned(),
            member_id: self.clients[index].member_id.clone(),
            member_epoch,
            instance_id: (index < 2).then(|| format!("instance-{index}")),
            ..ConsumerHeartbeatRequest::default()
        }
    }

    pub(super) fn heartbeat(&mut self, index: usize) {
        if self.clients[index].waits.is_some() {
            return;
        }
        let token = self.token(Pending::Heartbeat(index));
        let mut request = self.request(index, self.clients[index].epoch);
        let client = &mut self.clients[index];
        if client.reported.is_none() {
            request.rebalance_timeout_ms = Some(20_000);
            request.topic_names = Some(client.names.clone());
            request.topic_regex = Some(PATTERNS[client.pattern].0.to_owned());
            request.assignor = ["range", "uniform"]
                .get(index % 3)
                .map(|one| (*one).to_owned());
        }
        request.owned =
            Some(client.owned.clone()).filter(|one| Some(one) != client.reported.as_ref());
        (client.reported, client.waits) = (Some(client.owned.clone()), Some(token));
        let before = self
            .member(index)
            .map(|one| one.assignment)
            .unwrap_or_default();
        let view = View(&self.catalog, index);
        (self.coordinator).handle_consumer_heartbeat(self.now, token, &request, &view);
        let after = self
            .member(index)
            .map(|one| one.assignment)
            .unwrap_or_default();
        let allowed = self.allowed(index);
        assert!(after.difference(&before).all(|one| allowed.contains(one)));
    }

    fn leave(&mut self, index: usize) {
        let request = self.request(index, if index < 2 { -2 } else { -1 });
        self.restart(index);
        let token = self.token(Pending::Ignored);
        let view = View(&self.catalog, index);
        (self.coordinator).handle_consumer_heartbeat(self.now, token, &request, &view);
    }

    fn commit(&mut self, index: usize) {
        let client = &self.clients[index];
        let topics = client
            .owned
            .iter()
            .map(|(topic_id, partition)| CommitTopic {
                name: topic_id.to_string(),
                topic_id: *topic_id,
                partitions: vec![CommitPartition {
                    partition: *partition,
                    offset: 1,
                    leader_epoch: None,
                    metadata: String::new(),
                }],
            });
        let request = OffsetCommitRequest {
            api_version: 9,
            group_id: GROUP.to_owned(),
            generation_id: client.epoch,
            member_id: client.member_id.clone(),
            group_instance_id: None,
            retention_time_ms: None,
            topics: topics.collect(),
        };
        let token = self.token(Pending::Commit(self.member(index).is_some()));
        self.coordinator
            .handle_offset_commit(self.now, token, &request);
    }

    pub(super) fn receive(&mut self, token: ReplyToken, reply: Reply) {
        match (self.pending.remove(&token).expect("one reply"), reply) {
            (Pending::Heartbeat(index), Reply::ConsumerHeartbeat(reply))
                if self.clients[index].waits == Some(token) =>
            {
                match self.has_faults && self.random.one_in(12) {
                    true => self.give_up_waiting(index),
                    false => self.receive_heartbeat(index, reply),
                }
            }
            (Pending::Commit(is_member), Reply::OffsetCommit(reply)) => {
                for (_, error) in reply.topics.iter().flat_map(|(_, results)| results) {
                    let is_retriable = matches!(
                        error,
                        Some(GroupError::NotCoordinator | GroupError::CoordinatorNotAvailable)
                    );
                    assert!(is_retriable || error.is_none() == is_member, "{error:?}");
                }
            }
            _ => {}
        }
    }

    fn receive_heartbeat(&mut self, index: usize, mut reply: ConsumerHeartbeatReply) {
        if self.assigns_before_revoked {
            reply.assignment = self.member(index).map(|member| member.target);
        }
        let client = &mut self.clients[index];
        client.waits = None;
        let Some(error) = reply.error else {
            client.epoch = reply.member_epoch;
            if let Some(assigned) = reply.assignment {
                client.owned.extend(&assigned);
                client.assigned = assigned;
            }
            return;
        };
        client.reported = None;
        let removed = [
            GroupError::UnknownMemberId,
            GroupError::GroupIdNotFound,
            GroupError::UnreleasedInstanceId,
        ];
        if removed.contains(&error) {
            (client.epoch, client.owned, client.assigned) = Default::default();
        } else {
            let retriable = [
                GroupError::NotCoordinator,
                GroupError::CoordinatorNotAvailable,
                GroupError::CoordinatorLoadInProgress,
            ];
            assert!(retriable.contains(&error), "{error:?}: {:?}", reply.message);
        }
    }
}
