//! Asks other nodes before the shards start, and meanwhile handles signals and says what the node
//! waits for: in the log, to the service manager and on the admin listener.

use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use cluster::control::{Absence, Claimant, NoResponse, Seed, Visit, VisitResponse};
use daemon_admin::degraded::Background;
use daemon_config::cluster::ClusterConfig;
use daemon_config::{Config, HostPort};
use daemon_node::peers::Endpoint;
use daemon_runtime::sys::process::StopSignals;
use tracing::{info, warn};

use super::responder::{Callers, Responder};
use crate::limits::{ADMIN_DELAY, START_SIGNAL_PAUSE};
use crate::service_manager;
use crate::start::not_started::{NotStarted, usage};
use crate::start::prepare::end_if_told;

/// Time for a seed to respond with its status. A member's start is delayed by this much when a seed
/// is silent.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for a seed to admit a node: longer than the controller waits for a quorum.
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// Time for a visit's thread to report its own timeout, which tells more than that of the round.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(250);

/// Pause between two rounds of a waiting node. It grows with the wait, within these bounds.
const ROUND_PAUSE_MIN: Duration = Duration::from_millis(100);
const ROUND_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Time within which a living cluster connects to the address of a member that is down: it pauses
/// for a second between attempts, and on a network each may wait for a lost SYN.
const CALL_TIME: Duration = Duration::from_secs(3);
const CALL_TIME_LOOPBACK: Duration = Duration::from_millis(1250);

/// Interval at which a node repeats in its log what it waits for.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

/// A node with seeds that has no shards yet.
pub(super) struct Visitor<'a> {
    pub(super) config: &'a Config,
    pub(super) cluster: &'a ClusterConfig,
    pub(super) endpoint: &'a Arc<Endpoint>,
    /// Who this node says it is, while it checks a member's directory.
    pub(super) claimant: Option<Claimant>,
    signals: &'a StopSignals,
    callers: Callers,
    started: Instant,
    waiting_for: String,
    logged_at: Option<Instant>,
    next_report: Instant,
    admin_listener: Option<&'a TcpListener>,
    admin: Option<Background>,
    is_wait_announced: bool,
}

/// The responses of one round.
pub(super) struct Round {
    /// The seeds, then the members that have called and are no seeds.
    pub(super) addresses: Vec<HostPort>,
    pub(super) seeds: Vec<Seed>,
    pub(super) callers: Vec<Seed>,
    /// A living cluster has had the time to call, and all that did were asked.
    pub(super) has_heard_all: bool,
}

impl<'a> Visitor<'a> {
    pub(super) fn new(
        config: &'a Config,
        cluster: &'a ClusterConfig,
        endpoint: &'a Arc<Endpoint>,
        signals: &'a StopSignals,
        admin_listener: Option<&'a TcpListener>,
    ) -> Self {
        Self {
            config,
            cluster,
            endpoint,
            claimant: None,
            signals,
            callers: Callers::default(),
            started: Instant::now(),
            waiting_for: "the seeds to respond".to_owned(),
            logged_at: None,
            next_report: Instant::now(),
            admin_listener,
            admin: None,
            is_wait_announced: false,
        }
    }

    /// Gives other visitors this status until the result is dropped.
    pub(super) fn respond_with(&self, status: &VisitResponse) -> Result<Responder, NotStarted> {
        Responder::start(self.endpoint, status, &self.callers)
    }

    /// The seeds, then the members that have called and are no seeds.
    pub(super) fn contacts(&self) -> Vec<HostPort> {
        let seeds = &self.cluster.seeds;
        let callers = self.callers.addresses().into_iter();
        let is_new = |one: &HostPort| !seeds.contains(one) && one != self.endpoint.advertised();
        let callers = callers.filter(is_new);
        seeds.iter().cloned().chain(callers).collect()
    }

    /// Asks all contacts for their status.
    pub(super) fn round(&mut self, visit: &Visit) -> Round {
        let call_time = match self.cluster.is_local() {
            true => CALL_TIME_LOOPBACK,
            false => CALL_TIME,
        };
        let addresses = self.contacts();
        let mut seeds = self.ask(&addresses, visit, STATUS_TIMEOUT);
        Round {
            has_heard_all: self.started.elapsed() >= call_time && self.contacts() == addresses,
            callers: seeds.split_off(self.cluster.seeds.len()),
            seeds,
            addresses,
        }
    }

    /// Asks all addresses at once. Each has a thread, since a name lookup has no timeout.
    pub(super) fn ask(
        &mut self,
        addresses: &[HostPort],
        visit: &Visit,
        timeout: Duration,
    ) -> Vec<Seed> {
        let (sender, responses) = mpsc::channel();
        let mut seeds = Vec::new();
        for (position, address) in addresses.iter().cloned().enumerate() {
            let request = visit.encode_from(self.claimant.as_ref());
            let endpoint = Arc::clone(self.endpoint);
            let (name, sender) = (address.to_string(), sender.clone());
            let spawned = thread::Builder::new().spawn(move || {
                let response = endpoint.visit(&address, &request, timeout);
                let response = response.and_then(|bytes| {
                    VisitResponse::decode(&bytes)
                        .ok_or_else(|| io::Error::other("unknown response"))
                });
                // The receiver is gone after the timeout.
                drop(sender.send((position, response.map_err(|error| describe(&error)))));
            });
            let timeout = |_| io::Error::new(ErrorKind::HostUnreachable, "timeout");
            seeds.push(Seed {
                address: name,
                response: Err(describe(&spawned.map_or_else(|error| error, timeout))),
            });
        }
        drop(sender);
        let deadline = Instant::now() + timeout + TIMEOUT_MARGIN;
        while Instant::now() < deadline {
            self.stay_responsive();
            match responses.recv_timeout(START_SIGNAL_PAUSE) {
                Ok((position, response)) => {
                    if let Some(seed) = seeds.get_mut(position) {
                        seed.response = response;
                    }
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                Err(mpsc::RecvTimeoutError::Disconnected) => break,
            }
        }
        seeds
    }

    /// Logs what the node waits for, when that changes and now and then, and pauses.
    pub(super) fn wait_for(&mut self, waiting_for: String) {
        let is_due = self
            .logged_at
            .is_none_or(|at| at.elapsed() >= REMINDER_INTERVAL);
        if is_due || waiting_for != self.waiting_for {
            info!("waiting for {waiting_for}");
            self.waiting_for = waiting_for;
            self.logged_at = Some(Instant::now());
            self.next_report = Instant::now();
        }
        let pause = (self.started.elapsed() / 20).clamp(ROUND_PAUSE_MIN, ROUND_PAUSE_MAX);
        let until = Instant::now() + pause;
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            self.stay_responsive();
            thread::sleep(left.min(START_SIGNAL_PAUSE));
        }
    }

    /// Pauses while a round has not [heard all](Round::has_heard_all).
    pub(super) fn wait_for_callers(&mut self) {
        self.wait_for("a running cluster to contact this node, if there is one".to_owned());
    }

    pub(super) fn stay_responsive(&mut self) {
        end_if_told(self.signals);
        if !self.is_wait_announced && self.started.elapsed() >= ADMIN_DELAY {
            self.is_wait_announced = true;
            self.admin = self.admin_listener.and_then(|listener| {
                let started = Background::start(listener);
                started
                    .inspect_err(|error| warn!(%error, "admin.listen"))
                    .ok()
            });
            self.show_reason();
            // Otherwise `systemctl restart` and an upgrade would hang until the other nodes run.
            service_manager::ready(&format!("Waiting for {}", self.waiting_for));
            self.next_report = Instant::now();
        }
        if Instant::now() >= self.next_report {
            service_manager::starting(&format!("Waiting for {}", self.waiting_for));
            self.show_reason();
            self.next_report = Instant::now() + service_manager::report_interval();
        }
    }

    fn show_reason(&self) {
        if let Some(admin) = &self.admin {
            admin.set_reason(format!("the node is waiting for {}", self.waiting_for));
        }
    }

    pub(super) fn refusal(&self, reason: &str) -> NotStarted {
        let directory = self.config.data_dir.display();
        usage(format!("data directory {directory}: {reason}"))
    }
}

/// Why a seed gave no response.
fn describe(error: &io::Error) -> NoResponse {
    let unconnected = [ErrorKind::ConnectionRefused, ErrorKind::HostUnreachable];
    let absence = match unconnected.contains(&error.kind()) {
        true => Absence::Unreachable,
        false => Absence::Silent,
    };
    let reason = match error.kind() == ErrorKind::UnexpectedEof {
        true => "it closed the connection, as it does while it starts".to_owned(),
        false => error.to_string(),
    };
    NoResponse { absence, reason }
}
