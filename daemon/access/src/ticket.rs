//! The limits on connections, and the ticket that counts one against them.

use std::fmt::Display;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use daemon_config::pool::{Kind, prices};
use daemon_node::shard::{Process, Protocol, Shard};
use daemon_node_base::ShardId;
use daemon_node_base::limit_events::Limit;
use daemon_node_base::pool::Charge;
use daemon_runtime::lock::lock;

/// The Kafka connections that the owner's commands may open beyond the limit.
const OWNER_CONNECTION_COUNT: u64 = 16;

static MAX_CONNECTIONS: Limit = Limit::new(
    "max_connections",
    "connection refused: too many Kafka connections",
    "raise max.connections or `memory`",
);
static MQTT_CONNECTIONS_MAX: Limit = Limit::new(
    "mqtt_connections_max",
    "connection refused: too many MQTT connections",
    "raise mqtt.connections.max or `memory`",
);
static HTTP_CONNECTIONS_MAX: Limit = Limit::new(
    "http_connections_max",
    "connection refused: too many HTTP connections",
    "raise http.connections.max or `memory`",
);
pub(crate) static MAX_CONNECTIONS_PER_IP: Limit = Limit::new(
    "max_connections_per_ip",
    "connection refused: too many connections from one address",
    "raise max.connections.per.ip",
);
pub(crate) static OPEN_FILES: Limit = Limit::new(
    "open_files",
    "connection refused: connections may use only half of the open file limit",
    "raise ulimit -n (LimitNOFILE with systemd)",
);

/// The place of one connection in all counts; gives it back when dropped.
#[derive(Debug)]
pub struct ConnectionTicket {
    process: Arc<Process>,
    /// What the connection speaks.
    pub protocol: Protocol,
    /// The shard that serves it.
    pub shard: ShardId,
    counted_address: Option<IpAddr>,
    memory: Charge,
}

/// How a client reaches the broker, which decides its price.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// TCP.
    Plain,
    /// TLS, or a tunnel between two nodes.
    Tls,
    /// The owner's socket, which has a reserve of its own.
    LocalSocket,
}

/// Shows the limits of a protocol's listener in the metrics before one is reached.
pub fn register_limits(protocol: Protocol) {
    let limits = [total_limit(protocol), &MAX_CONNECTIONS_PER_IP, &OPEN_FILES];
    limits.into_iter().for_each(Limit::register);
}

/// The limit on all connections of a protocol, whether it is configured or the pool's.
const fn total_limit(protocol: Protocol) -> &'static Limit {
    match protocol {
        Protocol::Kafka => &MAX_CONNECTIONS,
        Protocol::Mqtt | Protocol::MqttWebSocket => &MQTT_CONNECTIONS_MAX,
        Protocol::Http | Protocol::Schemas => &HTTP_CONNECTIONS_MAX,
    }
}

/// The account of a connection, and its price.
fn price(protocol: Protocol, transport: Transport) -> (Kind, u64) {
    let (kind, bytes) = match protocol {
        Protocol::Kafka if transport == Transport::LocalSocket => {
            (Kind::Administration, prices::KAFKA_CONNECTION_BYTES)
        }
        Protocol::Kafka => (Kind::KafkaConnections, prices::KAFKA_CONNECTION_BYTES),
        Protocol::Mqtt | Protocol::MqttWebSocket => {
            (Kind::MqttClients, prices::MQTT_CONNECTION_BYTES)
        }
        Protocol::Http | Protocol::Schemas => {
            (Kind::HttpConnections, prices::HTTP_CONNECTION_BYTES)
        }
    };
    let tls_bytes = u64::from(transport == Transport::Tls) * prices::TLS_BYTES;
    (kind, bytes + prices::SOCKET_BYTES + tls_bytes)
}

/// The configured limit of a protocol, or else how many of its connections an empty pool holds.
pub fn connections_alone(process: &Process, protocol: Protocol) -> u64 {
    let empty = daemon_config::pool::Ledger::new(process.memory.pool.ledger().pool_bytes());
    let (kind, bytes) = price(protocol, Transport::Plain);
    let fitting = empty.free_bytes(kind).div_euclid(bytes);
    process.connections_max(protocol).unwrap_or(fitting)
}

/// The connections of a protocol that its users share.
pub(super) fn shared_count(process: &Process, protocol: Protocol) -> u64 {
    let (kind, bytes) = price(protocol, Transport::Plain);
    let more = process.memory.pool.free_bytes(kind).div_euclid(bytes);
    let fitting = process.connection_count(protocol) + more;
    // Those that were connected must not meet a lower limit when they return to a full site.
    let count = fitting.max(process.connection_scale(protocol));
    process.connections_max(protocol).unwrap_or(count)
}

/// About what the MQTT connections take that have not logged in.
pub fn anonymous_mqtt_bytes() -> u64 {
    super::admission::anonymous_mqtt_count() * price(Protocol::Mqtt, Transport::Tls).1
}

/// Reports a connection that [`ConnectionTicket::issue`] has refused.
pub fn report_refusal(
    shard: &Shard,
    client: impl Display,
    protocol: Protocol,
    (limit, value): (&'static Limit, u64),
) {
    let is_configured = shard.process().connections_max(protocol) == Some(value);
    if limit.name == total_limit(protocol).name && !is_configured {
        let largest_user = shard.pool().largest_user();
        limit.reached(format_args!("{client}, limit {value}{largest_user}"));
    } else {
        limit.reached(format_args!("{client}, limit {value}"));
    }
    shard.metrics().count_connection_refused();
}

impl ConnectionTicket {
    /// Counts a client whose bytes pass between this shard and another node; `None` at a limit.
    pub async fn for_relayed(
        shard: &Rc<Shard>,
        address: IpAddr,
        way: (Protocol, Transport),
    ) -> Option<Self> {
        let issued = super::admission::issue_ticket(shard, address, way, shard.id()).await;
        let reported = issued.inspect_err(|refusal| {
            report_refusal(
                shard,
                format_args!("relayed client {address}"),
                way.0,
                *refusal,
            );
        });
        reported.ok()
    }

    /// Counts a connection to a shard, or returns the limit that refuses it, with its value.
    ///
    /// # Errors
    /// A limit is reached.
    pub fn issue(
        process: &Arc<Process>,
        address: IpAddr,
        (protocol, transport): (Protocol, Transport),
        shard: ShardId,
    ) -> Result<Self, (&'static Limit, u64)> {
        let (limit, count) = (total_limit(protocol), process.connection_count(protocol));
        let (kind, bytes) = price(protocol, transport);
        // Without logins there is no socket for the owner, whose commands come from loopback.
        let may_be_owner = kind == Kind::KafkaConnections
            && address.to_canonical().is_loopback()
            && !super::proof::has_logins();
        let has_extra_count = kind == Kind::Administration
            || may_be_owner && process.config.max_connections.is_none();
        let extra_count = u64::from(has_extra_count) * OWNER_CONNECTION_COUNT;
        if let Some(count_max) = process.connections_max(protocol)
            && count >= count_max + extra_count
        {
            return Err((limit, count_max));
        }
        let pool = &process.memory.pool;
        let memory = (pool.try_reserve(kind, bytes))
            .or_else(|| may_be_owner.then(|| pool.try_reserve(Kind::Administration, bytes))?);
        let memory = memory.ok_or((limit, count))?;
        // The other half of the descriptors is for the logs.
        let [kafka, mqtt, http] = [Protocol::Kafka, Protocol::Mqtt, Protocol::Http]
            .map(|one| process.connection_count(one));
        // In a cluster an MQTT client may need a second socket, to the home node.
        let relayed = mqtt * u64::from(process.endpoint.is_some());
        if kafka + mqtt + http + relayed + super::admission::descriptor_count()
            >= process.open_files >> 1
        {
            return Err((&OPEN_FILES, process.open_files));
        }
        let per_address_max = process.config.max_connections_per_ip;
        let counted_address = (per_address_max > 0).then_some(address);
        if counted_address.is_some() {
            let mut counts = lock(&process.address_counts);
            let count = counts.entry(address).or_insert(0);
            if *count >= per_address_max {
                return Err((&MAX_CONNECTIONS_PER_IP, u64::from(per_address_max)));
            }
            *count += 1;
        }
        let counts = process.connections_of(protocol);
        if let Some(count) = counts.get(usize::from(shard)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        Ok(Self {
            process: Arc::clone(process),
            protocol,
            shard,
            counted_address,
            memory,
        })
    }
}

impl Drop for ConnectionTicket {
    fn drop(&mut self) {
        if matches!(self.protocol, Protocol::Mqtt | Protocol::MqttWebSocket) {
            // Its own price is left out, or else each refused login would raise the figure.
            let anonymous_bytes = anonymous_mqtt_bytes() + self.memory.bytes();
            let pool = &self.process.memory.pool;
            pool.ledger().remember_clients(anonymous_bytes);
        }
        let counts = self.process.connections_of(self.protocol);
        if let Some(count) = counts.get(usize::from(self.shard)) {
            count.fetch_sub(1, Ordering::Relaxed);
        }
        let Some(address) = self.counted_address else {
            return;
        };
        let mut counts = lock(&self.process.address_counts);
        match counts.get_mut(&address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&address)),
        }
    }
}
