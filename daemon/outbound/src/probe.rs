//! Tries an uplink on new connections, before its settings take effect. Nothing is written there.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Instant;

use daemon_config::HostPort;
use daemon_config::mirror::MirrorConfig;
use daemon_config::security::Security;
use daemon_config::uplink::Uplink;
use kafka_lite::api::metadata::{MetadataRequest, MetadataResponse};

use crate::kafka::{Connection, Problem};
use crate::limits::{PROBE_STACK_BYTES, PROBE_TIMEOUT, PROBED_BROKERS_MAX};
use crate::{Meter, registry};

/// Logs in to the brokers or the registry of a mirror. It blocks for at most ten seconds. Of other
/// uplinks only the files are checked.
///
/// # Errors
/// One line for the operator.
pub fn probe(uplink: &Uplink) -> Result<(), String> {
    let deadline = Instant::now() + PROBE_TIMEOUT;
    match uplink.clone() {
        Uplink::Mirror(mirror) => probe_brokers(&mirror, None, deadline),
        Uplink::Registry(mirror) => first_success([move || probe_registry(&mirror)], deadline),
        Uplink::Token(_) | Uplink::Bridge(_) | Uplink::Bucket(_) => Ok(uplink.check()?),
    }
}

/// As [`probe`] for a mirror's brokers, of which those with the gateway's cluster id do not count.
///
/// # Errors
/// One line for the operator.
pub fn probe_centre(mirror: &MirrorConfig, own_cluster: &str) -> Result<(), String> {
    probe_brokers(mirror, Some(own_cluster), Instant::now() + PROBE_TIMEOUT)
}

/// One bootstrap address must work, and one of the addresses that it advertises.
fn probe_brokers(
    mirror: &MirrorConfig,
    own_cluster: Option<&str>,
    deadline: Instant,
) -> Result<(), String> {
    let security = Arc::new(Security::load(mirror)?);
    let ask = |addresses: Vec<HostPort>| {
        let jobs = addresses.into_iter().map(|address| {
            let security = Arc::clone(&security);
            let own_cluster = own_cluster.map(str::to_owned);
            move || {
                list_brokers(&address, &security, own_cluster.as_deref())
                    .map_err(|one| format!("{}; {}", one.detail, one.advice))
            }
        });
        first_success(jobs.take(PROBED_BROKERS_MAX), deadline)
    };
    let (asked, advertised) = ask(mirror.bootstrap_addresses())?;
    if !advertised.contains(&asked) {
        ask(advertised)
            .map_err(|reason| format!("no broker that {asked} advertises works: {reason}"))?;
    }
    Ok(())
}

fn list_brokers(
    address: &HostPort,
    security: &Security,
    own_cluster: Option<&str>,
) -> Result<(HostPort, Vec<HostPort>), Problem> {
    let frame = Connection::open(address, security, &Meter::default())?.call(&MetadataRequest {
        topics: Some(Vec::new()),
        allow_auto_topic_creation: false,
        include_cluster_authorized_operations: false,
        include_topic_authorized_operations: false,
    })?;
    let metadata: MetadataResponse<'_> = frame.decode()?;
    if own_cluster.is_some() && metadata.cluster_id.as_deref() == own_cluster {
        return Err(Problem::new(
            format!("{address} is this gateway itself"),
            "check the centre's address, and its advertised.listeners",
        ));
    }
    let brokers = metadata.brokers.iter().map(|broker| HostPort {
        host: broker.host.to_string(),
        port: u16::try_from(broker.port).unwrap_or(0),
    });
    Ok((address.clone(), brokers.collect()))
}

fn probe_registry(mirror: &MirrorConfig) -> Result<(), String> {
    // A user who may register schemas need not have the right to read the global settings.
    let idle = &mut registry::IdleConnection::default();
    match registry::send(mirror, idle, "GET", "/config", "", &Meter::default())?.status {
        200 | 403 => Ok(()),
        401 => Err(
            "schema registry: HTTP 401; check schemas.username and schemas.password.file"
                .to_owned(),
        ),
        status => Err(format!("schema registry: HTTP {status}; check schemas.url")),
    }
}

/// Runs the jobs at once. Those that are late end by their own timeouts.
fn first_success<T: Send + 'static>(
    jobs: impl IntoIterator<Item = impl FnOnce() -> Result<T, String> + Send + 'static>,
    deadline: Instant,
) -> Result<T, String> {
    let (sender, results) = mpsc::channel();
    for job in jobs {
        let sender = sender.clone();
        let builder = thread::Builder::new().name("probe".to_owned());
        let spawned = builder
            .stack_size(PROBE_STACK_BYTES)
            .spawn(move || drop(sender.send(job())));
        drop(spawned.map_err(|error| format!("failed to start a thread: {error}"))?);
    }
    drop(sender);
    let mut failure = format!("no response within {} s", PROBE_TIMEOUT.as_secs());
    loop {
        match results.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(reason)) => failure = reason,
            Err(_) => return Err(failure),
        }
    }
}
