//! What became of a site's newest ordered settings, by its topic of orders and its status records.
//!
//! The topic knows of orders that the site has not seen, and of the refusals of release 0.8.0. A
//! record knows of changes at the site, and of orders that a restored centre has lost.

use std::sync::Arc;

use fleet::refusal::RefusedOrder;
use health::text::printable;
use health::{orders, refused_order};

use crate::findings::shorten;
use crate::order_log::{OrderLog, Response};
use crate::{Gateway, Observation};

/// The findings with which a gateway says why it does not take an order.
const OBSTACLES: [&str; 2] = [orders::MODULES_CHECK, orders::CHECK];

const NO_RESPONSE: &str = "the site has not responded to it yet";
const NO_KEYS: &str = "the site takes no orders, because it has no fleet.keys";
const LOST: &str = "a new or restored gateway cannot take the settings that were in force";
const CHANGED: &str = "it was applied, and the settings were changed at the site since";
const SUPERSEDED: &str = "it was not applied, and other settings were applied at the site since";
const UNREADABLE: &str = "the site's topic of orders cannot be read, so a newer order may wait";
const OTHER_TOPIC: &str =
    "its topic of orders lacks its order, and its release does not report another fleet.site";
const OUTAGE: &str = "the centre cannot be read";

/// What became of an order, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OrderState {
    /// The site will not apply it.
    Refused,
    /// The site has neither applied nor refused it.
    Waiting,
    /// The centre does not tell.
    Unknown,
    /// Settings that were applied at the site have taken its place.
    Superseded,
    /// The site runs its settings.
    InForce,
}

impl OrderState {
    /// Its name in tables and JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Waiting => "waiting",
            Self::Unknown => "unknown",
            Self::Superseded => "superseded",
            Self::InForce => "in force",
        }
    }
}

/// The newest ordered settings of a site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewestOrder {
    /// What became of them.
    pub state: OrderState,
    /// The serial of their order, unless the state is unknown.
    pub serial: Option<u64>,
    /// Why they are not in force; empty if they are.
    pub reason: String,
}

impl NewestOrder {
    fn new(state: OrderState, serial: u64, reason: &str) -> Self {
        Self {
            state,
            serial: Some(serial),
            reason: shorten(&printable(reason), fleet::limits::REASON_BYTES_MAX),
        }
    }

    fn unknown(reason: &str) -> Self {
        Self {
            state: OrderState::Unknown,
            serial: None,
            reason: reason.to_owned(),
        }
    }

    /// `gateway` has the site's latest record, and `log` is `None` if the topic cannot be read.
    /// `None` for a site that was never sent settings.
    fn judge(gateway: &Gateway, log: Option<&OrderLog>) -> Option<Self> {
        let refusal = gateway.refusal.as_ref();
        let Some(log) = log else {
            let may_have_order = gateway.has_keys() || gateway.serial.is_some();
            let told = refusal.filter(|refusal| !refusal.is_superseded);
            let unknown = || may_have_order.then(|| Self::unknown(UNREADABLE));
            return told.map(Self::refused).or_else(unknown);
        };
        let reported = refusal.map(|refusal| refusal.serial).or(gateway.serial);
        let responded = log.response.as_ref().map(|(serial, _)| *serial);
        let serial = Some(log.serial).max(reported).max(responded);
        let serial = serial.filter(|serial| *serial > 0)?;
        if let Some(refusal) = refusal.filter(|refusal| refusal.serial == serial) {
            return Some(Self::refused(refusal));
        }
        // A release that does not name its mirror may take its orders from another topic.
        if gateway.mirror.is_none() && log.serial == 0 && responded.is_none() {
            return Some(Self::unknown(OTHER_TOPIC));
        }
        let response = log.response.as_ref().filter(|_| responded == Some(serial));
        Some(match response.map(|(_, response)| response) {
            _ if gateway.serial == Some(serial) => {
                Self::applied(gateway, serial, gateway.is_changed_locally == Some(true))
            }
            Some(Response::Applied { is_changed }) => Self::applied(gateway, serial, *is_changed),
            Some(Response::Refused(reason)) => Self::new(OrderState::Refused, serial, reason),
            Some(Response::Retrying(reason)) => Self::new(OrderState::Waiting, serial, reason),
            None => Self::new(OrderState::Waiting, serial, obstacle(gateway)),
        })
    }

    fn refused(refusal: &RefusedOrder) -> Self {
        match refusal.is_superseded {
            true => Self::new(OrderState::Superseded, refusal.serial, SUPERSEDED),
            false => Self::new(OrderState::Refused, refusal.serial, &refusal.reason),
        }
    }

    fn applied(gateway: &Gateway, serial: u64, is_changed: bool) -> Self {
        match (gateway.lacks_settings, is_changed) {
            (true, _) => Self::new(OrderState::Waiting, serial, LOST),
            (false, true) => Self::new(OrderState::Superseded, serial, CHANGED),
            (false, false) => Self::new(OrderState::InForce, serial, ""),
        }
    }
}

/// Why an order has no result.
fn obstacle(gateway: &Gateway) -> &str {
    let mut findings = gateway.findings.iter();
    match findings.find(|finding| OBSTACLES.contains(&finding.name.as_str())) {
        Some(finding) => &finding.detail,
        None if gateway.renewal.is_some() && !gateway.has_keys() => NO_KEYS,
        None => NO_RESPONSE,
    }
}

/// Tells the gateways of one site what became of its orders. `log_of` returns the topic of orders
/// for a value of `fleet.site`, if it can be read. A gateway is copied only if it changes.
pub fn judge_orders<'a>(
    gateways: &mut [&mut Arc<Gateway>],
    log_of: impl FnOnce(&str) -> Option<&'a OrderLog>,
) {
    let Some(latest) = gateways.iter().max_by_key(|gateway| gateway.seen_ms) else {
        return;
    };
    let log = log_of(latest.fleet_site());
    let order = NewestOrder::judge(latest, log);
    for gateway in gateways {
        let paused_mirror = log.and_then(|log| gateway.silenced_by(log));
        if gateway.order != order || gateway.paused_mirror != paused_mirror {
            let gateway = Arc::make_mut(gateway);
            gateway.paused_mirror = paused_mirror;
            gateway.set_order(order.clone());
        }
    }
}

impl Gateway {
    /// The newest ordered settings of its site, after [`judge_orders`].
    #[must_use]
    pub fn newest_order(&self, observation: &Observation) -> Option<NewestOrder> {
        let order = self.order.as_ref()?;
        Some(match observation.is_current() {
            true => order.clone(),
            false => NewestOrder::unknown(OUTAGE),
        })
    }

    /// The state of [`Self::newest_order`].
    #[must_use]
    pub fn order_state(&self, observation: &Observation) -> Option<OrderState> {
        let state = self.order.as_ref()?.state;
        Some(match observation.is_current() {
            true => state,
            false => OrderState::Unknown,
        })
    }

    /// A refusal comes first among the warnings, because nothing else shows its effects.
    fn set_order(&mut self, order: Option<NewestOrder>) {
        (self.findings).retain(|finding| finding.name != refused_order::CHECK);
        if let Some(order) = &order
            && order.state == OrderState::Refused
        {
            let findings = self.findings.iter();
            let failures = findings.take_while(|finding| finding.status == health::Status::Failed);
            let index = failures.count();
            (self.findings).insert(index, refused_order::finding(&order.reason));
        }
        self.order = order;
    }

    /// The mirror of its status records, if an order has paused that after the last of them. A
    /// record may still leave just after the result.
    fn silenced_by(&self, log: &OrderLog) -> Option<String> {
        let (mirror, paused_ms) = log.pause.as_ref()?;
        let is_own = self.mirror.as_ref().is_none_or(|own| own == mirror);
        let is_last = self.seen_ms <= paused_ms.saturating_add(crate::limits::PAUSE_DELAY_MS_MAX);
        (is_own && is_last).then(|| mirror.clone())
    }
}
