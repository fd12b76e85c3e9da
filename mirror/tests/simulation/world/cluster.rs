//! The brokers of a centre, their faults and their quotas, as the link sees them.

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::api::ApiKey;
use kafka_lite::header::RequestHeader;
use mirror_client::ConnectionId;
use mirror_policy::brokers::Address;

use super::{Event, Weather, World};
use crate::centre::brokers::{Leader, View, host_of};

/// The timeout that the mirror puts into its Produce requests.
const PRODUCE_TIMEOUT_MS: u64 = 30_000;

/// The time of which a quota allows a burst.
const BURST_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Up,
    /// It refuses connections.
    Down,
    /// It accepts connections, and reads nothing.
    Frozen,
    /// It has lost its cluster, and keeps the view that it had then.
    Isolated,
    /// It works, but a firewall drops the gateway's packets.
    Firewalled,
}

#[derive(Debug, Default)]
pub(crate) struct Broker {
    state: State,
    pub(crate) view: View,
    /// Bytes per second of Produce requests.
    pub(crate) quota: Option<u64>,
    paid_at_ms: u64,
    /// The throttle time of every Produce request while other clients use up the quota.
    pub(crate) neighbours_throttle_ms: u16,
    /// Attempts to connect to it.
    pub(crate) dials: u64,
}

/// By host. Without brokers, the centre is a single one at any host.
pub(crate) type Cluster = BTreeMap<String, Broker>;

pub(crate) fn address_of(node: i32) -> Address {
    let host = host_of(node);
    Address { host, port: 9092 }
}

impl World {
    /// A centre of three brokers, of which `bootstrap` names the first. `leaders` has the leader
    /// of each partition.
    pub(crate) fn with_brokers(seed: u64, leaders: &[i32]) -> Self {
        let partitions = i32::try_from(leaders.len()).expect("few");
        let mut world = Self::new(seed, partitions, Weather::CALM, |options| {
            options.bootstrap = vec![address_of(1)];
            options.mapping = mirror::PartitionMapping::Preserve;
        });
        for node in 1..=3 {
            let leaders = leaders.iter().map(|node| Leader {
                node: *node,
                epoch: 10,
            });
            let view = View {
                node,
                brokers: vec![1, 2, 3],
                leaders: leaders.collect(),
                ..View::default()
            };
            let broker = Broker {
                view,
                ..Broker::default()
            };
            world.cluster.insert(host_of(node), broker);
        }
        world
    }

    pub(crate) fn broker(&mut self, node: i32) -> &mut Broker {
        self.cluster.get_mut(&host_of(node)).expect("a broker")
    }

    /// Changes the state of a broker. The others notice that only with [`Self::elect`].
    pub(crate) fn set_state(&mut self, node: i32, state: State) {
        let broker = self.broker(node);
        (broker.state, broker.view.is_isolated) = (state, state == State::Isolated);
        if state == State::Down {
            let host = host_of(node);
            let open = self.open.iter().copied();
            let lost = BTreeSet::from_iter(open.filter(|id| self.hosts[&(self.life, *id)] == host));
            for connection in lost {
                let life = self.life;
                self.open.remove(&connection);
                self.drop_rest(life, connection);
                self.later(1, Event::Lost { life, connection });
            }
        }
    }

    /// The controller fences the faulty brokers, and gives their partitions to others. All brokers
    /// that it reaches get its view.
    pub(crate) fn elect(&mut self) {
        let is_member = |broker: &Broker| matches!(broker.state, State::Up | State::Firewalled);
        let members = self.cluster.values().filter(|broker| is_member(broker));
        let nodes = Vec::from_iter(members.clone().map(|broker| broker.view.node));
        let epochs = |broker: &&Broker| {
            broker
                .view
                .leaders
                .iter()
                .map(|leader| leader.epoch)
                .sum::<i32>()
        };
        let mut leaders = members
            .max_by_key(epochs)
            .expect("a member")
            .view
            .leaders
            .clone();
        for leader in leaders
            .iter_mut()
            .filter(|leader| !nodes.contains(&leader.node))
        {
            let index = self.random.below(nodes.len() as u64);
            leader.node = nodes[usize::try_from(index).expect("few")];
            leader.epoch += 1;
        }
        for broker in self.cluster.values_mut().filter(|broker| is_member(broker)) {
            broker.view.brokers.clone_from(&nodes);
            broker.view.leaders.clone_from(&leaders);
        }
    }

    /// Whether a host accepts a connection; `None` if it does not even refuse it.
    pub(super) fn accepts(&mut self, host: &str) -> Option<bool> {
        let Some(broker) = self.cluster.get_mut(host) else {
            return Some(true);
        };
        broker.dials += 1;
        (broker.state != State::Firewalled).then_some(broker.state != State::Down)
    }

    /// Has the centre act as the broker of a connection. Returns false if that reads nothing.
    pub(super) fn enter_broker(&mut self, way: (u64, ConnectionId), frame: &[u8]) -> bool {
        let Some(broker) = self.cluster.get_mut(&self.hosts[&way]) else {
            return true;
        };
        self.centre.view = Some(broker.view.clone());
        self.centre.throttle_ms = 0;
        let (header, _) = RequestHeader::decode(frame).expect("a request header");
        let (state, is_produce) = (broker.state, header.key == ApiKey::Produce.code());
        if is_produce && state == State::Isolated {
            let until_ms = self.now_ms + PRODUCE_TIMEOUT_MS;
            self.last_arrival.insert((way.0, way.1, false), until_ms);
            self.mute(way, until_ms);
        } else if is_produce && broker.neighbours_throttle_ms > 0 {
            let time_ms = broker.neighbours_throttle_ms;
            self.centre.throttle_ms = time_ms.into();
            self.mute(way, self.now_ms + u64::from(time_ms));
        } else if let Some(quota) = broker.quota.filter(|_| is_produce) {
            let start_ms = broker.paid_at_ms.max(self.now_ms.saturating_sub(BURST_MS));
            broker.paid_at_ms = start_ms + (frame.len() as u64 * 1000).div_euclid(quota);
            let until_ms = broker.paid_at_ms.max(self.now_ms);
            self.centre.throttle_ms = i32::try_from(until_ms - self.now_ms).expect("short");
            self.mute(way, until_ms);
        }
        !matches!(state, State::Frozen | State::Down)
    }

    /// The broker reads no further request of a connection before this time.
    fn mute(&mut self, way: (u64, ConnectionId), until_ms: u64) {
        let last = self.last_arrival.entry((way.0, way.1, true)).or_default();
        *last = until_ms.max(*last);
        let is_held = |event: &Event| {
            let Event::Arrive {
                life, connection, ..
            } = event
            else {
                return false;
            };
            (*life, *connection) == way
        };
        let held = self.events.iter().filter(|(_, event)| is_held(event));
        for key in Vec::from_iter(held.map(|(key, _)| *key)) {
            let event = self.events.remove(&key).expect("an event");
            self.at(key.0.max(until_ms), event);
        }
    }
}
