//! The brokers behind a list of addresses: who leads what, and a connection to each.
//!
//! What it is        metadata on demand, connections by node id, and calls that look again when a
//!                   leader, coordinator or controller has moved.
//! Invariants        1. every call is repeated in one place, for as long as `retry` allows.
//! Source            KIP-699 (FindCoordinator 4 with many keys) is not used: version 3 is enough.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use daemon_config::address::Address;
use daemon_outbound::metadata::{self, Topic, topic_of};
use kafka_lite::api::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use kafka_lite::api::metadata::MetadataResponse;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::StableSort;
use kafka_lite::primitive::Uuid;

use super::connection::Connection;
use super::error::{ClientError, check};
use super::limits::{REQUEST_TIMEOUT, SEARCH_TIMEOUT, UNKNOWN_TOPIC_TIMEOUT};
use super::login::Login;
use super::retry::{ExpectedPartitions, Retries};

/// Last version of FindCoordinator that asks for one key.
const FIND_COORDINATOR_VERSION: i16 = 3;

/// Last version of Metadata in which every topic has a name.
const METADATA_VERSION: i16 = 11;

/// Kafka's number of topics among the resources that have configs.
pub const RESOURCE_TOPIC: i8 = 2;

/// That of brokers.
pub const RESOURCE_BROKER: i8 = 4;

/// A broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    /// Node id.
    pub id: i32,
    /// Where it says that it listens.
    pub address: Address,
    /// Its rack.
    pub rack: Option<String>,
}

/// The cluster behind some addresses.
#[derive(Debug)]
pub struct Cluster {
    seeds: Vec<Address>,
    login: Arc<Login>,
    first: Connection,
    connections: BTreeMap<i32, Connection>,
    brokers: Vec<Broker>,
    controller: Option<i32>,
    cluster_id: Option<String>,
    /// Ids of the topics that were asked for, as of the last answer about each.
    topic_ids: BTreeMap<String, Uuid>,
    expected: ExpectedPartitions,
    /// Every broker is reached here, whatever it advertises.
    through: Option<Address>,
}

impl Cluster {
    /// Connects to the first of the addresses that answers.
    ///
    /// # Errors
    /// The error of the last address.
    pub fn connect(seeds: &[Address]) -> Result<Self, ClientError> {
        Self::connect_as(seeds, Arc::clone(Login::current()))
    }

    /// As [`Self::connect`], with another login than the command's.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub fn connect_as(seeds: &[Address], login: Arc<Login>) -> Result<Self, ClientError> {
        Ok(Self {
            seeds: seeds.to_vec(),
            first: dial_any(seeds, &login)?,
            login,
            connections: BTreeMap::new(),
            brokers: Vec::new(),
            controller: None,
            cluster_id: None,
            topic_ids: BTreeMap::new(),
            expected: ExpectedPartitions::default(),
            through: None,
        })
    }

    /// Connects to a cluster of one broker that is reached here and nowhere else, whatever it
    /// advertises: behind a relay or an address translation.
    ///
    /// # Errors
    /// Of the connection.
    pub fn connect_through(address: &Address) -> Result<Self, ClientError> {
        let mut cluster = Self::connect(std::slice::from_ref(address))?;
        cluster.through = Some(address.clone());
        Ok(cluster)
    }

    /// Asks for topics, all if `names` is `None`; refreshes what is known of the brokers.
    ///
    /// # Errors
    /// Of the call; errors of topics are in the topics.
    pub fn topics(
        &mut self,
        names: Option<&[String]>,
        may_create: bool,
    ) -> Result<Vec<Topic>, ClientError> {
        let request = metadata::request(names, may_create);
        let first = self.any()?;
        let answer = first.call_up_to(METADATA_VERSION, REQUEST_TIMEOUT, &request)?;
        let response: MetadataResponse<'_> = answer.read()?;
        self.take_brokers(&response)?;
        for topic in &response.topics {
            let name = topic.name.as_deref().unwrap_or_default();
            self.topic_ids.insert(name.to_owned(), topic.topic_id);
        }
        let mut topics: Vec<Topic> = response.topics.iter().map(topic_of).collect();
        topics.stable_sort_by(|one, other| one.name.cmp(&other.name));
        let now = Instant::now();
        for topic in topics.iter().filter(|topic| topic.error.is_none()) {
            let count = topic.partition_count();
            (self.expected).add(now, &topic.name, count, UNKNOWN_TOPIC_TIMEOUT);
        }
        Ok(topics)
    }

    /// The command has created a topic, or has grown it to so many partitions. Calls now wait for
    /// brokers that do not know them yet.
    pub fn handle_created(&mut self, name: &str, partition_count: i32) {
        (self.expected).add(Instant::now(), name, partition_count, SEARCH_TIMEOUT);
    }

    /// Asks for one topic that must exist and have leaders; waits a while for leaders.
    ///
    /// # Errors
    /// The error of the topic or of the call.
    pub fn topic(&mut self, name: &str, may_create: bool) -> Result<Topic, ClientError> {
        let names = [name.to_owned()];
        if may_create {
            (self.expected).add(Instant::now(), name, 1, UNKNOWN_TOPIC_TIMEOUT);
        }
        self.search_idempotent(|cluster| {
            let found = cluster.topics(Some(&names), may_create)?.into_iter().next();
            let topic = found.ok_or_else(|| missing_topic(name))?;
            let words = super::error::mqtt_topic_words(name, topic.error);
            check(topic.error, words.as_deref(), || format!("topic {name}"))
                .map_err(|error| error.at_topic(name))?;
            match topic.partitions.iter().find(|one| one.leader.is_none()) {
                Some(partition) => Err(ClientError::refused(
                    format!("topic {name}, partition {}", partition.id),
                    ErrorCode::LeaderNotAvailable,
                    None,
                )),
                None => Ok(topic),
            }
        })
    }

    /// Asks only for the brokers.
    ///
    /// # Errors
    /// Of the call.
    pub fn refresh(&mut self) -> Result<(), ClientError> {
        self.topics(Some(&[]), false).map(drop)
    }

    /// Tries until it succeeds, fails for good, or has waited too long for a leader, a new
    /// partition or a quota. A request whose response was lost is not repeated.
    ///
    /// # Errors
    /// The last error.
    pub fn search<T>(
        &mut self,
        attempt: impl FnMut(&mut Self) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.retry(ClientError::is_unreachable, attempt)
    }

    /// As [`Cluster::search`], for a request that does no harm when it arrives twice.
    ///
    /// # Errors
    /// The last error.
    pub fn search_idempotent<T>(
        &mut self,
        attempt: impl FnMut(&mut Self) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let is_outage = |error: &ClientError| {
            use ErrorCode::{NotEnoughReplicas, NotEnoughReplicasAfterAppend, RequestTimedOut};
            let codes = [
                NotEnoughReplicas,
                NotEnoughReplicasAfterAppend,
                RequestTimedOut,
            ];
            error.is_connection() || error.code().is_some_and(|code| codes.contains(&code))
        };
        self.retry(is_outage, attempt)
    }

    /// Errors that `is_outage` accepts are retried only if another broker could take over.
    fn retry<T>(
        &mut self,
        is_outage: fn(&ClientError) -> bool,
        mut attempt: impl FnMut(&mut Self) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut retries = Retries::default();
        let mut result = attempt(self);
        while let Err(error) = &result {
            let may_fail_over = self.brokers.len() > 1 && is_outage(error);
            let now = Instant::now();
            let Some(pause) = retries.handle_error(now, error, &self.expected, may_fail_over)
            else {
                break;
            };
            std::thread::sleep(pause);
            result = self.refresh().and_then(|()| attempt(self));
        }
        result
    }

    /// A connection to any broker: one that was named, else one that the cluster has told of.
    ///
    /// # Errors
    /// None responds.
    pub fn any(&mut self) -> Result<&mut Connection, ClientError> {
        if self.first.is_broken() {
            let told = self.brokers.iter().map(|broker| &broker.address);
            let told = told.filter(|address| !self.seeds.contains(address));
            // The one that failed comes last: if it is silent, it costs a timeout.
            let mut addresses: Vec<&Address> = self.seeds.iter().chain(told).collect();
            addresses.stable_sort_by_key(|address| *address == self.first.address());
            self.first = dial_any(addresses, &self.login)?;
        }
        Ok(&mut self.first)
    }

    /// A connection to a node, at the address that it advertises.
    ///
    /// # Errors
    /// The node is unreachable or unknown.
    pub fn node(&mut self, id: i32) -> Result<&mut Connection, ClientError> {
        if !self.brokers.iter().any(|broker| broker.id == id) {
            self.refresh()?;
        }
        let broker = self.brokers.iter().find(|broker| broker.id == id);
        let Some(broker) = broker else {
            return Err(ClientError::Other(format!(
                "node {id} is a leader but not among the brokers"
            )));
        };
        let kept = self.connections.remove(&id);
        let is_good = |one: &Connection| !one.is_broken() && *one.address() == broker.address;
        let connection = match (kept.filter(is_good), self.first.local_socket()) {
            (Some(connection), _) => connection,
            (None, Some(path)) => Connection::open_local(path, Some(id), &broker.address)?,
            (None, None) => Connection::open_as(&broker.address, &self.login)
                .map_err(ClientError::of_advertised)?,
        };
        Ok(self.connections.entry(id).or_insert(connection))
    }

    /// Calls the controller, again if it has moved.
    ///
    /// # Errors
    /// Of the call, or the last of `call`.
    pub fn at_controller<T>(
        &mut self,
        mut call: impl FnMut(&mut Connection) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.refresh()?;
        self.search(|cluster| match cluster.controller {
            Some(id) => call(cluster.node(id)?),
            None => call(cluster.any()?),
        })
    }

    /// Calls the coordinator of a group, again if it has moved.
    ///
    /// # Errors
    /// Of the call, or the last of `call`.
    pub fn at_coordinator<T>(
        &mut self,
        group: &str,
        mut call: impl FnMut(&mut Connection) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.search(|cluster| {
            let id = cluster.coordinator(group)?.id;
            call(cluster.node(id)?)
        })
    }

    /// Finds the coordinator of a group.
    ///
    /// # Errors
    /// Of the call, or that there is none now.
    pub fn coordinator(&mut self, group: &str) -> Result<Broker, ClientError> {
        let request = FindCoordinatorRequest {
            key: group.into(),
            ..FindCoordinatorRequest::default()
        };
        let first = self.any()?;
        let answer = first.call_up_to(FIND_COORDINATOR_VERSION, REQUEST_TIMEOUT, &request)?;
        let response: FindCoordinatorResponse<'_> = answer.read()?;
        check(
            response.error_code,
            response.error_message.as_deref(),
            || format!("group {group}"),
        )?;
        let broker = Broker {
            id: response.node_id,
            address: address_of(&response.host, response.port)?,
            rack: None,
        };
        if !self.brokers.iter().any(|known| known.id == broker.id) {
            self.brokers.push(broker.clone());
        }
        Ok(broker)
    }

    /// Calls every broker in turn with its id.
    ///
    /// # Errors
    /// The first error.
    pub fn at_every_broker(
        &mut self,
        mut call: impl FnMut(i32, &mut Connection) -> Result<(), ClientError>,
    ) -> Result<(), ClientError> {
        self.refresh()?;
        let mut done = BTreeSet::new();
        self.search(|cluster| {
            let ids: Vec<i32> = cluster.brokers.iter().map(|broker| broker.id).collect();
            for id in ids {
                if !done.contains(&id) {
                    call(id, cluster.node(id)?)?;
                    done.insert(id);
                }
            }
            Ok(())
        })
    }

    /// The brokers of the last metadata, by rising id.
    #[must_use]
    pub fn brokers(&self) -> &[Broker] {
        &self.brokers
    }

    /// Id of a topic in the last metadata about it; zero if it has none.
    #[must_use]
    pub fn topic_id(&self, name: &str) -> Uuid {
        self.topic_ids.get(name).copied().unwrap_or_default()
    }

    /// Node id of the controller in the last metadata.
    #[must_use]
    pub const fn controller(&self) -> Option<i32> {
        self.controller
    }

    /// Id of the cluster in the last metadata.
    #[must_use]
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    fn take_brokers(&mut self, response: &MetadataResponse<'_>) -> Result<(), ClientError> {
        self.brokers.clear();
        for broker in &response.brokers {
            self.brokers.push(Broker {
                id: broker.node_id,
                address: match &self.through {
                    Some(address) => address.clone(),
                    None => address_of(&broker.host, broker.port)?,
                },
                rack: broker.rack.as_deref().map(str::to_owned),
            });
        }
        self.brokers.stable_sort_by_key(|broker| broker.id);
        self.controller = response.controller_id;
        self.cluster_id = response.cluster_id.as_deref().map(str::to_owned);
        Ok(())
    }
}

/// The error of a topic that no broker has.
#[must_use]
pub fn missing_topic(name: &str) -> ClientError {
    let subject = format!("topic {name}");
    ClientError::refused(subject, ErrorCode::UnknownTopicOrPartition, None).at_topic(name)
}

fn address_of(host: &str, port: i32) -> Result<Address, ClientError> {
    let port = u16::try_from(port);
    let port =
        port.map_err(|_| ClientError::Other(format!("a broker advertises {host}:{port:?}")))?;
    let host = host.to_owned();
    Ok(Address { host, port })
}

fn dial_any<'a>(
    addresses: impl IntoIterator<Item = &'a Address>,
    login: &Login,
) -> Result<Connection, ClientError> {
    let mut last = ClientError::Other("no broker address was given".to_owned());
    for address in addresses {
        match Connection::open_as(address, login) {
            Ok(connection) => return Ok(connection),
            Err(error) => last = error,
        }
    }
    Err(last)
}
