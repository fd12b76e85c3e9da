//! The overview and the doctor, both from the checks of the command line.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use axum::http::StatusCode;
use cli::command::tools::Responses;
use runtime::io::mount;
use runtime::metrics::prometheus;
use security::access::Resource;
use security::acl::Operation;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use web::history::Intake;
use web::pages;
use web::pages::overview::Overview;
use web::verdict::{Disk, Finding};

use super::history::history;
use super::limits::DOCTOR_AGE_MAX;
use super::questions::Rates;
use super::{Refusal, Visit, unavailable, views};
use crate::process_info;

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

fn findings_of(mut report: Value) -> Vec<Finding> {
    let checks = report
        .get_mut("checks")
        .map(Value::take)
        .unwrap_or_default();
    serde_json::from_value(checks).unwrap_or_default()
}

/// What the commands would get from the admin routes.
async fn responses(
    visit: &mut Visit,
    mirrors: &[(Value, Option<u64>)],
) -> Result<Responses, Refusal> {
    let mirrors = Vec::from_iter(mirrors.iter().map(|(status, _)| status));
    let mut routes = BTreeMap::new();
    routes.insert("/mirrors", json!({ "mirrors": mirrors }));
    routes.insert("/config", process_info::description());
    routes.insert("/cluster", visit.gather(views::find_nodes).await?);
    routes.insert("/transforms", visit.gather(views::find_transforms).await?);
    let admin = &visit.admin;
    routes.insert(
        "/mqtt",
        crate::mqtt::report(admin).await.map_err(unavailable)?,
    );
    let refusal = admin.control.ask_all(node::health::trouble).await;
    let metrics = prometheus::render(&admin.samples().await);
    Ok(Responses {
        refusal,
        metrics,
        routes,
    })
}

pub(super) async fn overview(visit: &mut Visit) -> Result<String, Refusal> {
    let mirrors = visit.gather(views::find_mirrors).await?;
    let rates = visit
        .gather(|asker| async move { asker.ask_all(Rates).await })
        .await?;
    let responses = responses(visit, &mirrors).await?;
    let transforms = responses.routes.get("/transforms");
    let mut own_findings = transforms.map(Finding::of_transforms).unwrap_or_default();
    let number = |status: &Value, name: &str| status.get(name).and_then(Value::as_u64).unwrap_or(0);
    let caps = mirrors.iter();
    own_findings.extend(caps.filter_map(|(status, cap)| Finding::of_month(status, (*cap)?)));
    let has_losses = rates.iter().any(|(_, one)| one.has_losses);
    own_findings.extend(has_losses.then(Finding::of_losses));
    let process = &visit.admin.process;
    let (directory, reserve) = (
        process.config.data_dir.clone(),
        process.config.storage_reserve_bytes,
    );
    let examined = spawn_blocking(move || (responses.status(), mount::space(&directory, reserve)));
    let (report, space) = examined
        .await
        .map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
    let mut findings = findings_of(report);
    if !visit
        .caller
        .access()
        .allows(Operation::DescribeConfigs, Resource::CLUSTER)
    {
        // These quote settings.
        findings.retain(Finding::needs_attention);
    }
    findings.extend(own_findings);
    let overview = Overview {
        findings,
        history: history().clone(),
        intake: Intake {
            has_losses,
            records_per_second: rates
                .iter()
                .map(|(_, one)| one.records_per_second)
                .fold(0.0, |a, b| a + b),
            bytes_per_second: rates
                .iter()
                .map(|(_, one)| one.bytes_per_second)
                .fold(0.0, |a, b| a + b),
        },
        disk: Disk {
            usable_bytes: space.map_or(0, |space| {
                space.free_bytes.saturating_sub(space.reserve_bytes())
            }),
            segment_bytes: process.disk_use.bytes(),
            bytes_max: process.config.storage_bytes_max,
            lag_bytes: mirrors
                .iter()
                .map(|(status, _)| number(status, "lag_bytes"))
                .max()
                .unwrap_or(0),
        },
        mirrors,
        memory_bytes: process.memory_bytes + process.config.mqtt_bridge_bytes(),
        uptime_seconds: process_info::uptime().as_secs(),
    };
    Ok(pages::overview::render(&visit.context, &overview))
}

pub(super) async fn doctor(visit: &mut Visit) -> Result<String, Refusal> {
    visit
        .caller
        .require(Operation::DescribeConfigs, Resource::CLUSTER)?;
    let age = doctor_state()
        .last
        .as_ref()
        .map(|(ended, _)| ended.elapsed());
    // It writes to the disk and uses the uplink, which is not for anybody on the network to start.
    if !visit.context.is_open && age.is_none_or(|age| age > DOCTOR_AGE_MAX) {
        run_doctor(visit).await?;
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
pub(super) async fn run_doctor(visit: &mut Visit) -> Result<(), Refusal> {
    if doctor_state().is_running {
        return Ok(());
    }
    let mirrors = visit.gather(views::find_mirrors).await?;
    let responses = responses(visit, &mirrors).await?;
    let config = visit.admin.process.config.clone();
    if !std::mem::replace(&mut doctor_state().is_running, true) {
        drop(spawn_blocking(move || {
            let findings = findings_of(responses.doctor(config));
            *doctor_state() = Doctor {
                last: Some((Instant::now(), findings)),
                is_running: false,
            };
        }));
    }
    Ok(())
}
