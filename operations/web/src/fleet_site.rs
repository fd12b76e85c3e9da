//! The texts about one site, for its page and for `sluice fleet status SITE`.
//!
//! They are plain text, which the page and the terminal escape.

use fleet_status::{
    Gateway, Invocation, Observation, OrderState, Settings, State, order_date, time_text,
};
use health::wear::life_text;

use crate::units::{age, bytes, count, duration, records_noun, time};

/// The value of a figure that the gateway has not sent.
const UNKNOWN: &str = "–";

/// A labelled value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Figure {
    /// What it is.
    pub label: &'static str,
    /// A few characters.
    pub value: String,
    /// What explains the value; may be empty.
    pub remark: String,
}

/// The value and the remark of a figure; `None` if the gateway has not sent it.
type Reading = Option<(String, String)>;

/// The verdict on a site, in one sentence.
#[must_use]
pub fn headline(site: &str, gateways: &[&Gateway], observation: &Observation) -> String {
    if !observation.is_current() {
        return format!("The state of {site} is unknown.");
    }
    let states = Vec::from_iter(gateways.iter().map(|gateway| gateway.state(observation)));
    let order = (gateways.first()).and_then(|gateway| gateway.order_state(observation));
    let silent_count = states
        .iter()
        .filter(|state| **state == State::Silent)
        .count();
    let last_seen_ms = gateways.iter().map(|gateway| gateway.seen_ms).max();
    match states.iter().min() {
        Some(State::Silent) if silent_count == states.len() => {
            let since = time_text(last_seen_ms.unwrap_or_default());
            format!("{site} has been silent since {since} UTC.")
        }
        Some(State::Silent) => {
            let verb = if silent_count == 1 { "is" } else { "are" };
            let total = states.len();
            format!("{site} needs attention: {silent_count} of its {total} gateways {verb} silent.")
        }
        Some(State::Error) => format!("{site} is unhealthy."),
        Some(State::Warning) => format!("{site} needs attention."),
        Some(State::Unknown) => {
            format!("The state of {site} is unknown until it reports again.")
        }
        Some(State::Ok) if order == Some(OrderState::Waiting) => {
            format!("{site} has yet to apply its newest order.")
        }
        Some(State::Ok) | None => format!("All is well at {site}."),
    }
}

/// What became of the site's newest ordered settings, and why; `None` if it was never sent any.
#[must_use]
pub fn order_line(
    gateways: &[&Gateway],
    observation: &Observation,
    invocation: &Invocation,
) -> Option<String> {
    let gateway = gateways.first()?;
    let order = gateway.newest_order(observation)?;
    let date = order.serial.map(order_date);
    let date = date.map_or_else(String::new, |date| format!(", of {date} UTC"));
    let state = order.state.name();
    Some(match gateway.reword(&order.reason, invocation).as_str() {
        "" => format!("Newest order{date}: {state}."),
        reason => format!("Newest order{date}: {state}; {reason}."),
    })
}

/// Its machine and its node id.
#[must_use]
pub fn title(gateway: &Gateway) -> String {
    match &gateway.host {
        Some(host) => format!("{host}, node {}", gateway.node),
        None => format!("Node {}", gateway.node),
    }
}

/// When it has last reported.
#[must_use]
pub fn last_report(gateway: &Gateway, now_ms: i64) -> String {
    format!("last report {}", age(now_ms, gateway.seen_ms))
}

/// Introduces the findings and figures of a gateway that is silent, or whose state is unknown.
#[must_use]
pub fn old_note(gateway: &Gateway, now_ms: i64) -> String {
    let age = duration(gateway.age_seconds(now_ms) as f64);
    format!("The following is from its last report, and is {age} old.")
}

/// All figures of its last record.
#[must_use]
pub fn figures(gateway: &Gateway, now_ms: i64) -> Vec<Figure> {
    let readings = [
        ("Backlog", backlog(gateway)),
        ("Lost", losses(gateway)),
        ("Disk", disk(gateway)),
        ("Card life", card(gateway)),
        ("This month", month(gateway)),
        ("Clock", clock(gateway)),
        ("Certificate", certificate(gateway, now_ms)),
        ("Version", Some(version(gateway))),
        ("Settings", settings(gateway)),
    ];
    let figure = |(label, reading): (&'static str, Reading)| {
        let (value, remark) = reading.unwrap_or_else(|| (UNKNOWN.into(), "not reported".into()));
        Figure {
            label,
            value,
            remark,
        }
    };
    let modules = gateway.modules.iter();
    let modules =
        modules.map(|(name, hash)| ("Module", Some((hash.clone(), format!("of {name}")))));
    readings.into_iter().chain(modules).map(figure).collect()
}

fn records(number: u64) -> String {
    format!("{} {}", count(number), records_noun(Some(number)))
}

fn backlog(gateway: &Gateway) -> Reading {
    let waiting = gateway.lag_records?;
    let remark = match gateway.lag_seconds {
        _ if waiting == 0 => "no record waits for this centre".to_owned(),
        Some(seconds) => format!("the oldest is {} old", duration(seconds as f64)),
        None => "not yet at the centre".to_owned(),
    };
    Some((records(waiting), remark))
}

fn losses(gateway: &Gateway) -> Reading {
    let lost = gateway.missing_records?;
    let remark = if lost > 0 {
        "missing at the centre"
    } else {
        ""
    };
    Some((records(lost), remark.to_owned()))
}

fn disk(gateway: &Gateway) -> Reading {
    let free = bytes(gateway.disk_free_bytes? as f64);
    let size = bytes(gateway.disk_bytes? as f64);
    let value = format!("{}% used", gateway.disk_percent()?);
    Some((value, format!("{free} of {size} free")))
}

fn card(gateway: &Gateway) -> Reading {
    let life = gateway.flash_life_seconds().map(life_text);
    let name = gateway.flash.as_ref().map(|flash| flash.card.name());
    let written = gateway.written_bytes_per_day();
    let written = written.map(|per_day| format!("{} written a day", bytes(per_day as f64)));
    let remarks = Vec::from_iter(name.into_iter().chain(written));
    (!remarks.is_empty()).then(|| (life.unwrap_or_else(|| UNKNOWN.into()), remarks.join(", ")))
}

fn month(gateway: &Gateway) -> Reading {
    let value = bytes(gateway.month_bytes? as f64);
    Some((value, "on the link to the centre".to_owned()))
}

/// The offset includes the record's time on the link, so a few seconds mean nothing.
fn clock(gateway: &Gateway) -> Reading {
    let value = match gateway.clock_offset_seconds? {
        -5..=5 => "correct".to_owned(),
        seconds @ ..0 => format!("{} behind", duration(seconds.unsigned_abs() as f64)),
        seconds => format!("{} ahead", duration(seconds as f64)),
    };
    let remark = match gateway.is_clock_synchronized {
        Some(true) => "synchronised",
        Some(false) => "not synchronised",
        None => "",
    };
    Some((value, remark.to_owned()))
}

fn certificate(gateway: &Gateway, now_ms: i64) -> Reading {
    let expiry_ms = gateway.expiry_ms()?;
    let remark = match expiry_ms.saturating_sub(now_ms) {
        ..0 => format!("expired {}", age(now_ms, expiry_ms)),
        left_ms => format!("expires in {}", duration(left_ms as f64 / 1000.0)),
    };
    Some((time(expiry_ms, "%Y-%m-%d"), remark))
}

fn version(gateway: &Gateway) -> (String, String) {
    let uptime = gateway.uptime_seconds;
    let remark = uptime.map(|seconds| format!("up {}", duration(seconds as f64)));
    (gateway.version.clone(), remark.unwrap_or_default())
}

fn settings(gateway: &Gateway) -> Reading {
    let settings = gateway.settings()?;
    let (value, remark) = match settings {
        Settings::Files => ("files", "of its configuration".to_owned()),
        Settings::Revision(_) => ("applied", format!("at the site, {settings}")),
        Settings::ChangedSince(serial) => (
            "changed",
            format!("at the site since order {}", order(serial)),
        ),
        Settings::Order(serial) => ("order", order(serial)),
    };
    Some((value.to_owned(), remark))
}

fn order(serial: u64) -> String {
    format!("{}, serial {serial}", order_date(serial))
}
