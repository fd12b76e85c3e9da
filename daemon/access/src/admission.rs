//! The places of clients that have not logged in, and the end of their wait.
//!
//! Invariants        1. each protocol has its own places, which all shards share.
//!                   2. they cover half of its connections at most, and give way at the limit, so
//!                      strangers cannot keep out the operator or other addresses.

use std::net::IpAddr;
use std::os::fd::RawFd;
use std::pin::pin;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use daemon_node::shard::{Protocol, Shard};
use daemon_node_base::ShardId;
use daemon_node_base::admission::{Admission, Applicant, Evicted, SharedPlaces};
use daemon_node_base::limit_events::Limit;
use daemon_runtime::task;

use super::limits::{
    EVICTION_WAIT, EVICTION_WAIT_STEPS, HANDSHAKE_MEMORY_BYTES, HANDSHAKE_MEMORY_DIVISOR,
    LOGIN_QUEUE, LOGIN_QUEUE_TIMEOUT, LOGIN_WAIT, LOGIN_WAIT_REPORTED, LOGINS_MAX,
    LOGINS_PER_ORIGIN_MAX, LOGINS_PER_SHARD_MIN, PLACES_MIN,
};
use super::ticket::{ConnectionTicket, MAX_CONNECTIONS_PER_IP, OPEN_FILES, Transport};
use super::{AccessService, Session};

static KAFKA: LazyLock<SharedPlaces> = LazyLock::new(SharedPlaces::default);
static MQTT: LazyLock<SharedPlaces> = LazyLock::new(SharedPlaces::default);
static HTTP: LazyLock<SharedPlaces> = LazyLock::new(SharedPlaces::default);

/// The login slots of one shard.
pub(super) fn of_shard(shard_count: u16) -> Arc<Admission> {
    let share = |count: usize| count.div_ceil(usize::from(shard_count.max(1)));
    let (all, per_origin) = (
        share(LOGINS_MAX).max(LOGINS_PER_SHARD_MIN),
        share(LOGINS_PER_ORIGIN_MAX),
    );
    Admission::new(&LOGIN_QUEUE, all, per_origin)
}

/// The handshake slots of one shard. One address, such as a NAT's, may use all that are free.
pub(super) fn handshakes_of_shard(shard: &Shard) -> Arc<Admission> {
    let process_bytes = shard
        .process()
        .memory_bytes
        .div_euclid(HANDSHAKE_MEMORY_DIVISOR);
    let shard_bytes = process_bytes.div_euclid(shard.shard_count().into());
    let slots = usize::try_from(shard_bytes.div_ceil(HANDSHAKE_MEMORY_BYTES)).unwrap_or(usize::MAX);
    Admission::new(&LOGIN_QUEUE, slots, slots)
}

/// The descriptors that places hold in addition to their connections.
pub(super) fn descriptor_count() -> u64 {
    u64::try_from(KAFKA.count() + MQTT.count() + HTTP.count()).unwrap_or(u64::MAX)
}

/// The MQTT connections that have not logged in, on listeners that need it.
pub(super) fn anonymous_mqtt_count() -> u64 {
    MQTT.count() as u64
}

fn places(protocol: Protocol) -> &'static SharedPlaces {
    match protocol {
        Protocol::Kafka => &KAFKA,
        Protocol::Mqtt | Protocol::MqttWebSocket => &MQTT,
        Protocol::Http | Protocol::Schemas => &HTTP,
    }
}

fn capacity(shard: &Shard, protocol: Protocol) -> usize {
    let process = shard.process();
    let places = (process.connection_scale(protocol) >> 1).min(process.open_files >> 3);
    usize::try_from(places.max(PLACES_MIN)).unwrap_or(usize::MAX)
}

fn evict(shard: &Rc<Shard>, (id, owner): Evicted) {
    shard.send(owner, move |owner| {
        owner.service::<AccessService>().admission.evict(id);
    });
}

/// As [`ConnectionTicket::issue`]. At a limit, a connection that has not logged in gives way.
///
/// # Errors
/// A limit is reached, and no connection has given way.
pub async fn issue_ticket(
    shard: &Rc<Shard>,
    address: IpAddr,
    way @ (protocol, _): (Protocol, Transport),
    target: ShardId,
) -> Result<ConnectionTicket, (&'static Limit, u64)> {
    let issue = || ConnectionTicket::issue(shard.process(), address, way, target);
    let mut issued = issue();
    let own = places(protocol);
    let has_own_limit = shard.process().connections_max(protocol).is_some();
    let evicted = match &issued {
        Ok(_) => None,
        Err((limit, _)) if limit.name == MAX_CONNECTIONS_PER_IP.name => None,
        // All protocols share the descriptors and the pool.
        Err((limit, _)) if limit.name == OPEN_FILES.name || !has_own_limit => {
            // Of equal counts the last one is taken.
            let all = [&*KAFKA, &*MQTT, &*HTTP, own];
            let fullest = all.into_iter().max_by_key(|places| places.count());
            fullest.and_then(|places| places.handle_connection_limit(address))
        }
        Err(_) => own.handle_connection_limit(address),
    };
    let Some(evicted) = evicted else {
        return issued;
    };
    evict(shard, evicted);
    shard.yield_now().await;
    for _ in 0..EVICTION_WAIT_STEPS {
        issued = issue();
        if issued.is_ok() {
            break;
        }
        task::sleep(EVICTION_WAIT).await;
    }
    issued
}

impl Session {
    /// Whether a client of this protocol is checked against `mqtt.password.file`.
    pub fn uses_password_file(&self, shard: &Shard, protocol: Protocol) -> bool {
        matches!(protocol, Protocol::Mqtt | Protocol::MqttWebSocket)
            && !self.listener.is_table()
            && shard.config().mqtt_password_file.is_some()
    }

    /// Takes a place until the login ends. Another connection may be closed for it.
    pub fn take_place(&self, shard: &Rc<Shard>, protocol: Protocol, socket: RawFd) {
        let admission = &shard.service::<AccessService>().admission;
        let places = (places(protocol), capacity(shard, protocol));
        let (applicant, evicted) = admission.accept_shared(places, shard.id(), self.peer, socket);
        self.applicant.replace(Some(Arc::new(applicant)));
        if let Some(evicted) = evicted {
            evict(shard, evicted);
        }
    }

    /// Waits until `applicant` has its slot; false if that takes too long or it is evicted.
    pub(super) async fn wait_for_slot(&self, applicant: &Applicant, purpose: &str) -> bool {
        let mut slot = pin!(applicant.wait_for_slot(LOGIN_QUEUE_TIMEOUT));
        let has_slot = match task::timeout(LOGIN_WAIT_REPORTED, &mut slot).await {
            Ok(has_slot) => has_slot,
            Err(_elapsed) => {
                let peer = self.peer;
                let listener = &self.listener.config.name;
                LOGIN_WAIT.reached(format_args!(
                    "client {peer} on {listener}, for its {purpose}"
                ));
                slot.await
            }
        };
        if has_slot && let Some(place) = &*self.applicant.borrow() {
            place.handle_start();
        }
        has_slot
    }

    /// What `wait` gives; `None` as soon as the connection is evicted.
    pub async fn unless_evicted<T>(&self, wait: impl Future<Output = T>) -> Option<T> {
        let applicant = self.applicant.borrow().clone();
        let Some(applicant) = applicant else {
            return Some(wait.await);
        };
        task::select! {
            biased;
            () = applicant.evicted() => None,
            value = wait => Some(value),
        }
    }

    /// A password was wrong: waits for the penalty of the client's address.
    pub async fn delay_refusal(&self) {
        let applicant = self.applicant.borrow().clone();
        if let Some(applicant) = applicant {
            let delay = task::sleep(applicant.penalize());
            self.unless_evicted(delay).await;
        }
    }
}
