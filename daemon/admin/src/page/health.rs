//! The overview and the doctor.

use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use health::Finding;
use node::verdict::Scope;
use security::access::Resource;
use security::acl::Operation;
use serde_json::json;
use tokio::task::spawn_blocking;
use web::history::Intake;
use web::pages;
use web::pages::overview::Overview;

use super::history::history;
use super::limits::DOCTOR_AGE_MAX;
use super::questions::{Rates, Shares};
use super::{Refusal, Visit, verdict};
use crate::{Admin, process_info};

static DOCTOR: Mutex<Doctor> = Mutex::new(Doctor {
    last: None,
    is_running: false,
});

struct Doctor {
    last: Option<(Instant, Vec<Finding>)>,
    is_running: bool,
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
        memory_bytes: process.memory_bytes + process.config.mqtt_bridge_bytes(),
        uptime_seconds: process_info::uptime().as_secs(),
    };
    Ok(pages::overview::render(&visit.context, &overview))
}

pub(super) async fn doctor(visit: &Visit) -> Result<String, Refusal> {
    visit
        .caller
        .require(Operation::DescribeConfigs, Resource::CLUSTER)?;
    let age = doctor_state()
        .last
        .as_ref()
        .map(|(ended, _)| ended.elapsed());
    // It writes to the disk and uses the uplink, which is not for anybody on the network to start.
    if !visit.context.is_open && age.is_none_or(|age| age > DOCTOR_AGE_MAX) {
        run_doctor(&visit.admin).await?;
    }
    let state = doctor_state();
    let last = state
        .last
        .as_ref()
        .map(|(ended, all)| (ended.elapsed().as_secs_f64(), all.as_slice()));
    Ok(pages::doctor::render(
        &visit.context,
        last,
        state.is_running,
    ))
}

/// Starts the checks, unless they are running. A remote cluster may take longer than a request.
pub(super) async fn run_doctor(admin: &Admin) -> Result<(), Refusal> {
    if doctor_state().is_running {
        return Ok(());
    }
    let (mut facts, mirrors) = verdict::gather(admin, Scope::Site).await;
    // The result is kept, and listeners without a login show it too.
    facts.hide_clients();
    use_client_addresses(&mut facts.process);
    let mirrors = Vec::from_iter(mirrors.into_iter().map(|(status, _)| status));
    let (verdict, mirrors) = (health::examine(&facts), json!({ "mirrors": mirrors }));
    let (config, probe) = (
        config::Config::clone(&admin.process.settings()),
        admin.doctor,
    );
    if !std::mem::replace(&mut doctor_state().is_running, true) {
        drop(spawn_blocking(move || {
            let findings = probe(config, process_info::description(), mirrors, verdict);
            *doctor_state() = Doctor {
                last: Some((Instant::now(), findings)),
                is_running: false,
            };
        }));
    }
    Ok(())
}
