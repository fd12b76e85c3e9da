//! A link whose owner long-polls one partition, at a centre of three brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_lite::api::api_versions::{ApiVersion, ApiVersionsResponse};
use kafka_lite::api::fetch::{FetchRequest, FetchResponse};
use kafka_lite::api::metadata::{
    MetadataRequest, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use kafka_lite::api::{ApiKey, Request, encode_response};
use kafka_lite::header::RequestHeader;
use kafka_lite::random::Random;
use mirror_policy::brokers::Address;
use mirror_policy::limits::{FETCH_WAIT_DEFAULT, HANDSHAKE_BYTES, METADATA_AGE_DEFAULT};
use mirror_policy::time::Now;
use mirror_policy::topic_names::TopicPatterns;

use crate::metadata::Selection;
use crate::{ConnectionId, Link, LinkOutput};

const MONTH_SECONDS: u64 = 31 * 86_400;

/// A broker listens at the port of its node id.
fn address(port: u16) -> Address {
    let host = "centre".to_owned();
    Address { host, port }
}

struct Site {
    link: Link<()>,
    now: Now,
    random: Random,
    /// The broker of each connection, and when it last carried something.
    open: BTreeMap<ConnectionId, (u16, Duration)>,
    /// The response to the fetch, and when it is sent.
    held: Option<(ConnectionId, Vec<u8>, Duration)>,
    /// The leader, which is also its epoch, in the view of brokers 2 and 3. Broker 1 names itself.
    leader: i32,
    /// A broker that the others no longer list.
    isolated: Option<u16>,
    /// The broker that was last asked about topics.
    asked: u16,
    nat_timeout: Duration,
    /// Only broker 1 can be reached.
    has_firewall: bool,
    dials: u64,
    /// The topics of each Metadata request that names any.
    requested: Vec<Vec<String>>,
}

impl Site {
    fn new() -> Self {
        let selection = Selection {
            patterns: TopicPatterns::new(vec!["t".to_owned(), "u".to_owned()]),
            age: METADATA_AGE_DEFAULT,
        };
        let mut link =
            Link::for_downlink(vec![address(1)], "own", None, selection, FETCH_WAIT_DEFAULT);
        link.metadata.want("t", 0);
        Self {
            link,
            now: Now::default(),
            random: Random::new(1),
            open: BTreeMap::new(),
            held: None,
            leader: 1,
            isolated: None,
            asked: 0,
            nat_timeout: Duration::MAX,
            has_firewall: false,
            dials: 0,
            requested: Vec::new(),
        }
    }

    fn run_for(&mut self, seconds: u64) {
        let end = self.now.monotonic + Duration::from_secs(seconds);
        while self.now.monotonic < end {
            self.settle();
            let timer = self.link.poll_timeout(true, self.now.monotonic);
            let fetch_end = self.held.as_ref().map(|(.., at)| *at);
            self.now.monotonic = timer.into_iter().chain(fetch_end).fold(end, Duration::min);
            if let Some((id, frame, _)) = self.held.take_if(|(.., at)| *at <= self.now.monotonic) {
                self.respond(id, frame);
            }
            for id in self.link.overdue(&self.now) {
                self.link.close(&self.now, &mut self.random, id, "timeout");
            }
        }
    }

    /// Does all that takes no time.
    fn settle(&mut self) {
        loop {
            self.link.drive(&self.now, &mut self.random);
            if self.held.is_none()
                && let Some(leader) = self.link.metadata.leader("t", 0)
                && let Some(id) = self.link.connection_to(&self.now, &leader)
                && !self.link.is_busy(id)
            {
                self.link
                    .send(&self.now, id, &FetchRequest::default(), ())
                    .unwrap();
            }
            match self.link.outputs.pop_front() {
                None => return,
                Some(LinkOutput::Connect {
                    connection,
                    address,
                }) => {
                    self.dials += 1;
                    if !self.has_firewall || address.port == 1 {
                        self.open
                            .insert(connection, (address.port, self.now.monotonic));
                        self.link.handle_connected(&self.now, connection);
                    }
                }
                Some(LinkOutput::Send { connection, frame }) => {
                    self.receive(connection, &frame.to_vec().split_off(4));
                }
                Some(LinkOutput::Close { .. } | LinkOutput::Throttled { .. }) => {}
            }
        }
    }

    fn receive(&mut self, id: ConnectionId, frame: &[u8]) {
        let (broker, used_at) = *self.open.get(&id).unwrap();
        if self.now.monotonic.saturating_sub(used_at) > self.nat_timeout {
            return;
        }
        let is_behind_fetch = self.held.as_ref().is_some_and(|(held, ..)| *held == id);
        assert!(!is_behind_fetch, "a request waits behind the fetch");
        let (header, body) = RequestHeader::decode(frame).unwrap();
        let (key, version) = (ApiKey::from_code(header.key).unwrap(), header.version);
        let response =
            if let Request::Metadata(request) = Request::decode(key, version, body).unwrap() {
                encode_response(
                    header.correlation_id,
                    version,
                    &self.metadata(broker, &request),
                )
            } else if key == ApiKey::Fetch {
                encode_response(header.correlation_id, version, &FetchResponse::default())
            } else {
                encode_response(header.correlation_id, version, &versions())
            };
        let response = response.unwrap().to_vec().split_off(4);
        match key == ApiKey::Fetch {
            true => self.held = Some((id, response, self.now.monotonic + FETCH_WAIT_DEFAULT)),
            false => self.respond(id, response),
        }
    }

    fn respond(&mut self, id: ConnectionId, frame: Vec<u8>) {
        self.open.get_mut(&id).unwrap().1 = self.now.monotonic;
        self.link
            .handle_frame(&self.now, &mut self.random, id, frame)
            .unwrap();
    }

    fn metadata(
        &mut self,
        broker: u16,
        request: &MetadataRequest<'_>,
    ) -> MetadataResponse<'static> {
        let leader = if broker == 1 { 1 } else { self.leader };
        let topics = request.topics.iter().flatten();
        let names =
            Vec::from_iter(topics.filter_map(|topic| topic.name.as_deref().map(str::to_owned)));
        let topic = |name: &String| MetadataResponseTopic {
            name: Some(name.clone().into()),
            partitions: vec![MetadataResponsePartition {
                leader_id: Some(leader),
                leader_epoch: Some(leader),
                ..MetadataResponsePartition::default()
            }],
            ..MetadataResponseTopic::default()
        };
        let unlisted = self.isolated.filter(|isolated| *isolated != broker);
        let ports = (1..=3).filter(|port| Some(*port) != unlisted);
        let brokers = ports.map(|port| MetadataResponseBroker {
            node_id: port.into(),
            host: "centre".into(),
            port: port.into(),
            rack: None,
        });
        let response = MetadataResponse {
            brokers: brokers.collect(),
            topics: names.iter().map(topic).collect(),
            ..MetadataResponse::default()
        };
        if !names.is_empty() {
            self.asked = broker;
            self.requested.push(names);
        }
        response
    }
}

fn versions() -> ApiVersionsResponse<'static> {
    let api_keys = [ApiKey::Metadata, ApiKey::Fetch].map(|key| ApiVersion {
        api_key: key.code(),
        min_version: 0,
        max_version: key.table().last,
    });
    ApiVersionsResponse {
        api_keys: api_keys.into(),
        ..ApiVersionsResponse::default()
    }
}

#[test]
fn an_isolated_leader_is_noticed_at_the_next_refresh_and_not_believed_again() {
    for idle_seconds in [10, 400, 700, 86_400] {
        let mut site = Site::new();
        site.run_for(idle_seconds);
        site.leader = 2;
        site.run_for(METADATA_AGE_DEFAULT.as_secs() + 1);
        for _ in 0..100 {
            assert_eq!(site.link.metadata.leader("t", 0), Some(address(2)));
            site.run_for(60);
        }
    }
}

#[test]
fn an_isolated_spare_broker_is_left_within_90_minutes() {
    for idle_seconds in [700, 4_000, 86_400] {
        let mut site = Site::new();
        site.run_for(idle_seconds);
        assert_ne!(site.asked, 1);
        site.isolated = Some(site.asked);
        site.run_for(90 * 60);
        for _ in 0..100 {
            assert_ne!(Some(site.asked), site.isolated);
            site.run_for(60);
        }
    }
}

#[test]
fn an_idle_month_costs_few_connections_and_no_warning() {
    for (nat_seconds, has_firewall, dials_max) in
        [(900, false, 2), (120, false, 41), (900, true, 41)]
    {
        let mut site = Site::new();
        (site.nat_timeout, site.has_firewall) = (Duration::from_secs(nat_seconds), has_firewall);
        site.run_for(MONTH_SECONDS);
        assert!(site.dials <= dials_max, "{}", site.dials);
        assert!(site.dials * HANDSHAKE_BYTES < 350_000);
        let refreshes = site.requested.len() as u64;
        assert!((7_000..=8_930).contains(&refreshes), "{refreshes}");
        assert_eq!(site.link.warnings.poll(), None);
    }
}

#[test]
fn only_a_stale_topic_is_requested_and_not_behind_the_fetch() {
    for (has_firewall, seconds) in [(false, 1), (true, 11)] {
        let mut site = Site::new();
        site.has_firewall = has_firewall;
        site.run_for(1);
        site.link.metadata.mark_stale("u");
        assert!(site.link.metadata.is_current("t"));
        site.run_for(seconds);
        assert_eq!(site.requested, [vec!["t", "u"], vec!["u"]]);
        assert!(site.link.metadata.is_current("u"));
    }
}

#[test]
fn a_topic_that_becomes_wanted_during_a_request_is_requested_next() {
    let mut site = Site::new();
    site.run_for(1);
    site.link.metadata.want("first", 0);
    site.run_for(1);
    site.link.metadata.mark_stale("first");
    site.link.drive(&site.now, &mut site.random);
    site.link.metadata.want("second", 0);
    site.run_for(1);
    assert!(
        site.requested
            .ends_with(&[vec!["first".to_owned()], vec!["second".to_owned()]])
    );
}
