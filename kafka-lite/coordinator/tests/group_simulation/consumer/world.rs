//! The coordinator, its log, the topics and time, with the checks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kafka_coordinator::group::{
    AppendError, AppendId, ConsumerMemberDescription, Coordinator, JoinGroupRequest, Now, Options,
    Output, Partitions, Protocol, Record, ReplyToken, TopicMetadata, TopicView,
};
use kafka_lite::primitive::Uuid;

use super::clients::{Client, Pending};
use crate::simulation::Random;

pub(super) const GROUP: &str = "g";
pub(super) const TOPICS: [&str; 4] = ["a-1", "a-2", "b", "secret"];
const CLIENTS: usize = 6;

#[derive(Default)]
pub(super) struct Catalog {
    version: u64,
    pub(super) topics: BTreeMap<&'static str, TopicMetadata>,
    /// The clients that may describe `secret`.
    trusted: BTreeSet<usize>,
}

/// The catalog as one client sees it.
pub(super) struct View<'a>(pub(super) &'a Catalog, pub(super) usize);

impl TopicView for View<'_> {
    fn version(&self) -> u64 {
        self.0.version
    }

    fn topic(&self, name: &str) -> Option<TopicMetadata> {
        self.0.topics.get(name).copied()
    }

    fn names(&self) -> Vec<&str> {
        self.0.topics.keys().copied().collect()
    }

    fn may_describe(&self, name: &str) -> bool {
        name != "secret" || self.0.trusted.contains(&self.1)
    }
}

pub(super) struct World {
    pub(super) random: Random,
    pub(super) coordinator: Coordinator,
    pub(super) now: Now,
    pub(super) catalog: Catalog,
    pub(super) clients: Vec<Client>,
    pub(super) pending: BTreeMap<ReplyToken, Pending>,
    pub(super) next_id: u64,
    in_flight: VecDeque<(AppendId, Vec<Record>)>,
    log: Vec<Record>,
    pub(super) has_faults: bool,
    /// The planted bug: a reply carries the member's target, whoever still holds it.
    pub(super) assigns_before_revoked: bool,
    pub(super) revoked_count: usize,
}

impl World {
    pub(super) fn new(seed: u64, assigns_before_revoked: bool) -> Self {
        let options = Options {
            initial_rebalance_delay_ms: 0,
            offsets_retention_ms: 120_000,
            offsets_retention_check_interval_ms: 30_000,
            ..Options::default()
        };
        let mut world = Self {
            random: Random(seed),
            coordinator: Coordinator::new(options),
            now: Now {
                monotonic_ms: 0,
                timestamp_ms: 1_700_000_000_000,
            },
            catalog: Catalog::default(),
            clients: vec![Client::default(); CLIENTS],
            pending: BTreeMap::new(),
            next_id: 0,
            in_flight: VecDeque::new(),
            log: Vec::new(),
            has_faults: true,
            assigns_before_revoked,
            revoked_count: 0,
        };
        (0..8).for_each(|_| world.change_catalog());
        (0..CLIENTS).for_each(|index| world.restart(index));
        world.fail_over();
        world
    }

    pub(super) fn step(&mut self) {
        let index = self.random.below(CLIENTS as u64) as usize;
        match self.random.below(200) {
            0..110 => self.act(index),
            110..170 => self.persist(),
            170..188 => {
                let milliseconds = [100, 3_000, 3_000, 30_000][self.random.below(4) as usize];
                let milliseconds = self.random.below(milliseconds);
                self.advance(milliseconds);
            }
            188..192 => self.change_catalog(),
            192..195 => self.fail_over(),
            195..197 => self.join_classic(),
            197 => {
                let token = self.token(Pending::Ignored);
                (self.coordinator).handle_delete_groups(self.now, token, &[GROUP.to_owned()]);
            }
            _ => self.restart(index),
        }
        self.drain();
    }

    pub(super) fn token(&mut self, pending: Pending) -> ReplyToken {
        self.next_id += 1;
        self.pending.insert(ReplyToken(self.next_id), pending);
        ReplyToken(self.next_id)
    }

    pub(super) fn member(&self, index: usize) -> Option<ConsumerMemberDescription> {
        let members = self
            .coordinator
            .describe_consumer_group(GROUP)
            .ok()?
            .members;
        (members.into_iter()).find(|one| one.member_id == self.clients[index].member_id)
    }

    fn change_catalog(&mut self) {
        let name = TOPICS[self.random.below(4) as usize];
        let catalog = &mut self.catalog;
        catalog.version += 1;
        let new = TopicMetadata {
            id: Uuid(u128::from(catalog.version).to_be_bytes()),
            partition_count: 2,
        };
        match self.random.below(8) {
            0 => _ = catalog.topics.remove(name),
            1 => catalog.trusted = (0..CLIENTS).filter(|_| self.random.one_in(2)).collect(),
            _ => catalog.topics.entry(name).or_insert(new).partition_count += 1,
        }
    }

    /// A classic member takes the group over if that is empty, and expires.
    fn join_classic(&mut self) {
        let request = JoinGroupRequest {
            api_version: 3,
            group_id: GROUP.to_owned(),
            session_timeout_ms: 6_000,
            rebalance_timeout_ms: None,
            member_id: String::new(),
            group_instance_id: None,
            protocol_type: "consumer".to_owned(),
            protocols: vec![Protocol {
                name: "range".to_owned(),
                metadata: Vec::new().into(),
            }],
            client_id: "classic".to_owned(),
            client_host: "/127.0.0.1".to_owned(),
        };
        let token = self.token(Pending::Ignored);
        (self.coordinator).handle_join_group(self.now, token, &request, token.0.into());
    }

    fn advance(&mut self, milliseconds: u64) {
        self.now.monotonic_ms += milliseconds;
        self.now.timestamp_ms += milliseconds as i64;
        self.coordinator.handle_timeout(self.now);
    }

    /// Ends the oldest append. One that fails may be committed all the same.
    fn persist(&mut self) {
        let Some((id, records)) = self.in_flight.pop_front() else {
            return;
        };
        let fails = self.has_faults && self.random.one_in(10);
        // Offsets and classic groups do not promise to repeat such an append.
        let is_repeated = records.last().is_some_and(|record| record.key[1] > 3);
        if !fails || (is_repeated && self.random.one_in(2)) {
            self.log.extend(records);
        }
        let result = if fails {
            Err(AppendError::Unavailable)
        } else {
            Ok(())
        };
        self.coordinator.handle_persisted(self.now, id, result);
    }

    fn fail_over(&mut self) {
        self.coordinator.unload(0);
        self.drain();
        let committed = self.random.below(self.in_flight.len() as u64 + 1) as usize;
        let appends = std::mem::take(&mut self.in_flight)
            .into_iter()
            .take(committed);
        self.log.extend(appends.flat_map(|(_, records)| records));
        if self.random.one_in(2) {
            self.compact();
        }
        self.coordinator.start_loading(0, 1);
        for record in &self.log {
            let value = record.value.as_deref();
            (self
                .coordinator
                .load_record(0, &record.key, value, record.topic_id))
            .unwrap();
        }
        self.coordinator.finish_loading(self.now, 0);
    }

    fn compact(&mut self) {
        let mut seen = BTreeSet::new();
        self.log.reverse();
        (self.log).retain(|record| seen.insert(record.key.clone()) && record.value.is_some());
        self.log.reverse();
    }

    fn drain(&mut self) {
        while let Some(output) = self.coordinator.poll_output() {
            match output {
                Output::Append { id, records, .. } => self.in_flight.push_back((id, records)),
                Output::Reply { token, reply } => self.receive(token, reply),
            }
        }
        self.coordinator.check_invariants();
        self.consumed();
    }

    fn settle(&mut self) {
        self.drain();
        while !self.in_flight.is_empty() {
            self.persist();
            self.drain();
        }
    }

    /// What the members consume. A client that was removed is fenced at its next request.
    fn consumed(&self) -> Partitions {
        let group = self.coordinator.describe_consumer_group(GROUP);
        let members = group.map(|group| group.members).unwrap_or_default();
        let is_member =
            |client: &&Client| members.iter().any(|one| one.member_id == client.member_id);
        let mut all = Partitions::new();
        for partition in self
            .clients
            .iter()
            .filter(is_member)
            .flat_map(|one| &one.owned)
        {
            assert!(all.insert(*partition), "{partition:?} has two owners");
        }
        all
    }

    fn heartbeat_rounds(&mut self, count: usize) {
        for _ in 0..count {
            for index in 0..CLIENTS {
                self.revoke(index);
                self.heartbeat(index);
                self.settle();
            }
            self.advance(5_000);
        }
    }

    pub(super) fn finish(&mut self) {
        self.has_faults = false;
        self.settle();
        self.heartbeat_rounds(16);
        let stable = self.coordinator.describe_consumer_group(GROUP).unwrap();
        assert_eq!((stable.state, stable.members.len()), ("Stable", CLIENTS));
        let subscribed = (0..CLIENTS).flat_map(|index| self.allowed(index));
        assert_eq!(self.consumed(), subscribed.collect());
        for index in 0..CLIENTS {
            assert!(self.clients[index].owned.is_subset(&self.allowed(index)));
        }
        // Offsets may expire meanwhile.
        let written = |log: &[Record]| log.iter().filter(|one| one.key[1] > 2).count();
        let before = written(&self.log);
        self.heartbeat_rounds(1);
        assert_eq!(written(&self.log), before, "a stable group writes");
        self.fail_over();
        self.heartbeat_rounds(1);
        assert_eq!(self.coordinator.describe_consumer_group(GROUP), Ok(stable));
        // The way back to the classic protocol, once the sessions have ended.
        self.advance(45_000);
        self.settle();
        if self.random.one_in(2) {
            self.join_classic();
            assert_eq!(self.coordinator.describe(GROUP).unwrap().members.len(), 1);
        }
        for _ in 0..10 {
            self.advance(30_000);
            self.settle();
        }
        assert_eq!(self.pending.len(), 0, "requests without a reply");
        assert_eq!(self.coordinator.memory_bytes(), 0);
        assert_eq!(self.coordinator.poll_timeout(), None);
        self.compact();
        assert_eq!(self.log, [], "records of the group outlive it");
    }
}
