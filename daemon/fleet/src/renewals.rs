//! How far each gateway is with its renewal, for the list of the fleet.
//!
//! A gateway that is offline cannot report that a bundle waits for it. So for one that is not
//! well, its site's topic of orders counts too.

use fleet::renewal::{Phase, Status};
use fleet_status::{Gateway, Observation, State};

use super::order_topics::OrderTopics;

/// The column `RENEWAL`, which is empty for a site that takes no orders.
pub(super) fn describe_if_used(
    gateway: &Gateway,
    orders: &OrderTopics,
    observation: &Observation,
) -> Option<String> {
    let phase = gateway.renewal.as_ref().map(|status| status.state);
    (phase != Some(Phase::NoOrders)).then(|| describe(gateway, orders, observation))
}

/// The field `renewal`.
pub(super) fn describe(
    gateway: &Gateway,
    orders: &OrderTopics,
    observation: &Observation,
) -> String {
    if let Some(reason) = Status::obstacle(gateway.renewal.as_ref()) {
        return format!("cannot: {reason}");
    }
    let status = gateway.renewal.clone().unwrap_or_default();
    let is_well = gateway.state(observation) == State::Ok;
    let Some(name) = status.name.filter(|_| !is_well) else {
        return status.state.name().to_owned();
    };
    let word = match orders.log(gateway.fleet_site()) {
        Some(log) if log.bundle_serial(&name) > status.bundle && status.state != Phase::Refused => {
            "waiting"
        }
        None if status.state == Phase::Proven => "unknown",
        Some(_) | None => status.state.name(),
    };
    word.to_owned()
}
