//! What a reader without keys takes from one site's topic of orders.
//!
//! It verifies no signature. Only the site decides about an order, and its result says how.

use std::collections::BTreeMap;

use fleet::renewal::Header;
use fleet::{Order, OrderResult, Slot};

use crate::limits::{BUNDLE_KEYS_MAX, NAME_BYTES_MAX};

/// What a site has done with ordered settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    /// It has applied them, and says whether they were changed at the site since.
    Applied { is_changed: bool },
    /// It has refused them for good, for this reason.
    Refused(String),
    /// It will try again, after a failure for this reason.
    Retrying(String),
}

/// The state of a topic after its records so far. The default is that of an empty or missing one.
#[derive(Clone, Debug, Default)]
pub struct OrderLog {
    /// The serial of the last order for settings, or 0.
    pub(crate) serial: u64,
    /// The last result for settings, with its serial.
    pub(crate) response: Option<(u64, Response)>,
    /// The last request, if it pauses or resumes a mirror: its serial, the mirror, and which.
    switch: Option<(u64, String, Switch)>,
    /// The mirror that an order has paused and none has resumed, with the time of that result.
    pub(crate) pause: Option<(String, i64)>,
    /// The serial of the last bundle, by the key of its record.
    bundles: BTreeMap<String, u64>,
}

#[derive(Clone, Copy, Debug)]
enum Switch {
    Pause,
    Resume,
}

impl OrderLog {
    /// Takes the next record of the topic, with its timestamp.
    pub fn handle_record(&mut self, key: &[u8], value: &[u8], time_ms: i64) {
        let Ok(key) = str::from_utf8(key) else {
            return;
        };
        let order = || Order::read_unverified(value).filter(|order| order.slot.key() == key);
        if key == Slot::Settings.key() {
            self.serial = order().map_or(self.serial, |order| order.serial);
        } else if key == Slot::Request.key() {
            self.switch = order().as_ref().and_then(switch_of);
        } else if key == Slot::Settings.result_key()
            && let Some(result) = OrderResult::decode(value)
        {
            self.handle_settings_result(&result);
        } else if key == Slot::Request.result_key()
            && self.switch.is_some()
            && let Some(result) = OrderResult::decode(value)
        {
            self.handle_request_result(&result, time_ms);
        } else if key.len() <= NAME_BYTES_MAX
            && (self.bundles.len() < BUNDLE_KEYS_MAX || self.bundles.contains_key(key))
            && let Some(header) = Header::read_unverified(value)
        {
            self.bundles.insert(key.to_owned(), header.bundle);
        }
    }

    /// The serial of the last bundle that was sent to the gateway with this name.
    #[must_use]
    pub fn bundle_serial(&self, node: &str) -> Option<u64> {
        self.bundles.get(&fleet::renewal::record_key(node)).copied()
    }

    fn handle_settings_result(&mut self, result: &OrderResult) {
        let has_final = self.response.as_ref().is_some_and(|(serial, response)| {
            *serial == result.serial && !matches!(response, Response::Retrying(_))
        });
        let response = match (result.retrying, result.is_success()) {
            // Another node of the site may still report a failed attempt.
            (true, _) if has_final => return,
            (true, _) => Response::Retrying(result.reason()),
            (false, false) => Response::Refused(result.reason()),
            (false, true) => Response::Applied {
                is_changed: (result.in_force.as_ref()).is_some_and(|own| own.local.is_changed),
            },
        };
        self.response = Some((result.serial, response));
    }

    fn handle_request_result(&mut self, result: &OrderResult, time_ms: i64) {
        let is_done = |(serial, ..): &mut (u64, String, Switch)| {
            *serial == result.serial && result.is_success()
        };
        match self.switch.take_if(is_done) {
            Some((_, mirror, Switch::Pause)) => self.pause = Some((mirror, time_ms)),
            Some((_, mirror, Switch::Resume)) => {
                self.pause.take_if(|(paused, _)| *paused == mirror);
            }
            None => {}
        }
    }
}

fn switch_of(order: &Order) -> Option<(u64, String, Switch)> {
    let (mirror, action) = order.path.strip_prefix("/mirrors/")?.split_once('/')?;
    let switch = match action {
        "pause" => Switch::Pause,
        "resume" => Switch::Resume,
        _ => return None,
    };
    (mirror.len() <= NAME_BYTES_MAX).then(|| (order.serial, mirror.to_owned(), switch))
}
