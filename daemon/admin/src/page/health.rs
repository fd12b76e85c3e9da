//! The overview and the doctor.

use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use daemon_node::verdict::Scope;
use health::{Finding, Status};
use security::access::Resource;
use security::acl::Operation;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use web::history::Intake;
use web::pages;
use web::pages::overview::Overview;

use super::history::history;
use super::limits::{DOCTOR_AGE_MAX, DOCTOR_PROBLEM_AGE_MAX};
use super::questions::{Rates, Shares};
use super::{Refusal, Visit, verdict, wall_clock_ms};
use crate::{Admin, process_info};

static DOCTOR: Mutex<Doctor> = Mutex::new(Doctor {
    last: None,
    is_running: false,
});

struct Doctor {
    /// `None` while the checks run.
    last: Option<DoctorResult>,
    is_running: bool,
}

struct DoctorResult {
    ended_at: Instant,
    ended_at_ms: i64,
    /// Those of the verdict when the checks began.
    problems: Vec<Problem>,
    findings: Vec<Finding>,
}

/// The name, status and advice of a finding. Its detail has figures that change all the time.
type Problem = (String, Status, Option<String>);

impl DoctorResult {
    fn is_current(&self, verdict: &[Finding]) -> bool {
        let age_max = match self.problems.is_empty() {
            true => DOCTOR_AGE_MAX,
            false => DOCTOR_PROBLEM_AGE_MAX,
        };
        self.problems == problems(verdict) && self.ended_at.elapsed() <= age_max
    }
}

fn problems(verdict: &[Finding]) -> Vec<Problem> {
    let problems = verdict.iter().filter(|finding| finding.needs_attention());
    Vec::from_iter(
        problems.map(|finding| (finding.name.clone(), finding.status, finding.advice.clone())),
    )
}

fn doctor_state() -> MutexGuard<'static, Doctor> {
    DOCTOR.lock().unwrap_or_else(PoisonError::into_inner)
}

/// No client can connect to `0.0.0.0`, so the page shows the name of the machine in its place.
fn use_client_addresses(process: &mut health::Process) {
    for (key, value) in &mut process.settings {
        if key.ends_with(".listen")
            && let Ok(address) = value.parse::<SocketAddr>()
            && address.ip().is_unspecified()
        {
            *value = format!("{}:{}", process.host, address.port());
        }
    }
}

pub(super) async fn overview(visit: &mut Visit) -> Result<String, Refusal> {
    let (mut facts, mirrors) = verdict::gather_for(&visit.admin, &visit.caller).await;
    if let Some(site) = &facts.site {
        visit.context.silent_nodes.clone_from(&site.silent_nodes);
    }
    let shares = Shares {
        is_day: visit.context.query.text("range") == "day",
    };
    let (rates, shares) = visit
        .gather(|asker| async move { (asker.ask_all(Rates).await, asker.ask_all(shares).await) })
        .await?;
    let process = &visit.admin.process;
    let shows_settings = verdict::restrict(&mut facts, &visit.caller);
    use_client_addresses(&mut facts.process);
    let mut findings = health::examine(&facts);
    findings.retain(|one| shows_settings || one.needs_attention());
    let overview = Overview {
        findings,
        flows: facts.flows.rows(),
        history: history().clone(),
        intake: Intake {
            has_losses: rates.iter().any(|(_, one)| one.has_losses),
            records_per_second: rates
                .iter()
                .map(|(_, one)| one.records_per_second)
                .fold(0.0, |a, b| a + b),
            bytes_per_second: rates
                .iter()
                .map(|(_, one)| one.bytes_per_second)
                .fold(0.0, |a, b| a + b),
        },
        shares: shares.into_iter().map(|(_, shares)| shares).collect(),
        disk: facts.disk.unwrap_or_default(),
        free_bytes: facts.volume.as_ref().map_or(0, |volume| volume.free_bytes),
        flash: facts.flash_life(),
        sensors: facts.site.as_ref().and_then(|site| site.sensors),
        mirrors,
        memory_bytes: process.memory_bytes,
        uptime_seconds: process_info::uptime().as_secs(),
    };
    Ok(pages::overview::render(&visit.context, &overview))
}

pub(super) async fn doctor(visit: &Visit) -> Result<String, Refusal> {
    visit
        .caller
        .require(Operation::DescribeConfigs, Resource::CLUSTER)?;
    if !doctor_state().is_running {
        let (verdict, mirrors) = doctor_verdict(&visit.admin).await;
        let is_current = {
            let mut state = doctor_state();
            state.last.take_if(|last| !last.is_current(&verdict));
            state.last.is_some()
        };
        // It writes to the disk and uses the uplink, which is not for anybody on the network to
        // start.
        if !is_current && !visit.context.is_open {
            start_doctor(&visit.admin, verdict, mirrors);
        }
    }
    let state = doctor_state();
    let last = state.last.as_ref();
    let last = last.map(|last| (last.ended_at_ms, last.findings.as_slice()));
    Ok(pages::doctor::render(
        &visit.context,
        last,
        state.is_running,
    ))
}

/// The action of the button.
pub(super) async fn run_doctor(admin: &Admin) {
    let (verdict, mirrors) = doctor_verdict(admin).await;
    start_doctor(admin, verdict, mirrors);
}

/// The verdict, and the body of `GET /mirrors`.
async fn doctor_verdict(admin: &Admin) -> (Vec<Finding>, Value) {
    let (mut facts, mirrors) = verdict::gather(admin, Scope::Site).await;
    // The result is kept, and listeners without a login show it too.
    facts.hide_clients();
    use_client_addresses(&mut facts.process);
    let mirrors = Vec::from_iter(mirrors.into_iter().map(|(status, _)| status));
    (health::examine(&facts), json!({ "mirrors": mirrors }))
}

/// Starts the checks, unless they are running. A remote cluster may take longer than a request.
fn start_doctor(admin: &Admin, verdict: Vec<Finding>, mirrors: Value) {
    let mut state = doctor_state();
    if state.is_running {
        return;
    }
    (state.last, state.is_running) = (None, true);
    let config = daemon_config::Config::clone(&admin.process.settings());
    let probe = admin.doctor;
    drop(spawn_blocking(move || {
        let problems = problems(&verdict);
        let findings = probe(config, process_info::description(), mirrors, verdict);
        *doctor_state() = Doctor {
            last: Some(DoctorResult {
                ended_at: Instant::now(),
                ended_at_ms: wall_clock_ms(),
                problems,
                findings,
            }),
            is_running: false,
        };
    }));
}
