//! The keys `forward` and `forward.*` of a `[[mqtt.bridge]]`.

use std::sync::Arc;

use bridge::ForwardOptions;
use bridge::echo::ORIGIN;
use bridge::limits::{BRIDGE_FILTERS_MAX, BRIDGE_PREFIX_BYTES_MAX};
use mqtt_mapping::forward::Selection;
use mqtt_wire::filter::{is_clean, is_topic_filter, is_topic_name};

use super::key_types::{UNSET, set, set_some};
use super::mirror::{byte_rate, drops_oldest, filled_in, keep_time};
use super::mqtt_bridge::Key;
use super::value::{boolean, clean, expected, list, number, size, start, unless};

/// The most messages in flight that can be configured; Mosquitto queues as many by default.
const IN_FLIGHT_MAX: usize = 1_000;

/// The longest name of a user property that can be configured; every message carries it.
const PROPERTY_NAME_BYTES_MAX: usize = 128;

/// Follows a filter whose messages are forwarded only while the bridge is connected.
const LIVE_ONLY: &str = " qos=0";

/// In the order of the reference.
#[rustfmt::skip]
pub(super) const KEYS: &[Key] = &[
    Key::array("forward", UNSET, "FILTERS",
        "Up to 64 filters for the messages to publish at that broker; after a filter, ` qos=0` \
         drops its messages during an outage",
        |bridge, values| bridge.forward.set_filters(values)),
    Key::new("forward.start", "earliest", "earliest|latest",
        "latest leaves out what was stored before the bridge first forwarded, except for current \
         retained and desired values",
        |bridge, text| set(&mut bridge.forward_start, start(text))),
    Key::new("forward.prefix", UNSET, "TEXT",
        "Prepended to each forwarded topic, such as site-7/; up to 128 bytes",
        |bridge, text| set(&mut bridge.forward.selection.prefix, prefix(text))),
    Key::new("forward.retain", "true", "true|false",
        "Keep the retain flag of forwarded messages",
        |bridge, text| set(&mut bridge.forward.selection.clears_retain, Ok(!boolean(text)?))),
    Key::new("forward.properties", "true", "true|false",
        "Send the MQTT 5 properties of forwarded messages; false saves their bytes",
        |bridge, text| set(&mut bridge.forward.selection.drops_properties, Ok(!boolean(text)?))),
    Key::new("forward.time.property", UNSET, "NAME",
        "MQTT 5 user property that gets the time of each forwarded message, in ms since 1970, \
         unless its sender has set it",
        |bridge, text| set_some(&mut bridge.forward.selection.time_property, property_name(text))),
    Key::new("forward.message.max.bytes", "off", "SIZE|off",
        "A message whose payload and properties are larger becomes a dead letter",
        |bridge, text| {
            let parsed = unless("off", text, |text| size(text, 1, u64::MAX));
            set(&mut bridge.forward.selection.payload_bytes_max, parsed)
        }),
    Key::new("forward.rate.messages.per.second", "off", "N|off",
        "Rate limit in messages",
        |bridge, text| {
            let per_second = clean(text).trim_end_matches("/s");
            let parsed = unless("off", per_second, |text| number(text, 1, 1_000_000));
            set(&mut bridge.forward.options.rate_messages_per_second, parsed)
        }),
    Key::new("forward.rate.bytes.per.second", "off", "SIZE|off",
        "Rate limit in bytes, at least 100",
        |bridge, text| set(&mut bridge.forward.options.rate_bytes_per_second, byte_rate(text))),
    Key::new("forward.in.flight.max", "100", "N",
        "Messages without a PUBACK, up to 1000",
        |bridge, text| {
            set(&mut bridge.forward.options.in_flight_max, number(text, 1, IN_FLIGHT_MAX))
        }),
    Key::new("forward.keep.ms", "3600000", "DURATION",
        "How long a forwarded record is exempt from retention, up to a year",
        |bridge, text| set(&mut bridge.forward.options.keep, keep_time(text))),
    Key::new("forward.when.full", "drop_oldest", "drop_oldest|reject",
        "What happens at storage.bytes.max: unforwarded records are deleted, or appends are \
         refused",
        |bridge, text| set(&mut bridge.forward.rejects_when_full, Ok(!drops_oldest(text)?))),
];

/// What a bridge forwards, and how.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardConfig {
    /// `forward`, and the keys that decide what is sent of each message.
    pub selection: Selection,
    /// The rates, `forward.in.flight.max` and `forward.keep.ms`
    pub options: ForwardOptions,
    /// `forward.when.full = "reject"`
    pub rejects_when_full: bool,
}

impl ForwardConfig {
    /// Whether the bridge forwards anything.
    pub fn is_enabled(&self) -> bool {
        !self.selection.filters.is_empty()
    }

    /// Takes the value of `forward`.
    pub(super) fn set_filters(&mut self, values: &[String]) -> Result<(), String> {
        // A topic may contain a comma, so only what is not one filter is a list.
        let items = values.iter().flat_map(|value| match value.trim() {
            filter if is_one_filter(filter) || list(value).count() < 2 => vec![filter],
            _ => list(value).collect(),
        });
        let mut filters = Vec::new();
        let mut live_filters = Vec::new();
        for item in items {
            let live = item.strip_suffix(LIVE_ONLY).map(str::trim_end);
            filters.push(live.unwrap_or(item).to_owned());
            live_filters.extend(live.map(str::to_owned));
        }
        if filters.len() > BRIDGE_FILTERS_MAX {
            let reason = format!("expected at most {BRIDGE_FILTERS_MAX} topic filters");
            return Err(reason);
        }
        for filter in &filters {
            if filter.contains(" qos=") {
                return Err(expected("a filter alone for QoS 1, or with qos=0", filter));
            }
            if !is_topic_filter(filled_in(filter)?) || filter.starts_with("$share/") {
                return Err(expected("a topic filter", filter));
            }
            if filter.starts_with("$SYS") {
                return Err("$SYS is not stored, so it cannot be forwarded".to_owned());
            }
        }
        self.selection.filters = filters;
        self.selection.live_filters = live_filters;
        Ok(())
    }
}

fn is_one_filter(text: &str) -> bool {
    let filter = text.strip_suffix(LIVE_ONLY).unwrap_or(text).trim_end();
    is_topic_filter(filter) && !filter.contains(LIVE_ONLY)
}

/// It may begin with `$`, as AWS IoT's `$aws/rules/NAME/` does.
fn prefix(value: &str) -> Result<String, String> {
    let fits = is_topic_name(value) && value.len() <= BRIDGE_PREFIX_BYTES_MAX;
    if value.is_empty() || fits && filled_in(value).is_ok() {
        return Ok(value.to_owned());
    }
    let wanted = format!("the beginning of a topic, at most {BRIDGE_PREFIX_BYTES_MAX} bytes");
    Err(expected(&wanted, value))
}

/// A gateway further on would not store a name that begins with `mqtt.`.
fn property_name(text: &str) -> Result<Arc<str>, String> {
    let name = filled_in(clean(text))?;
    let is_reserved = name.starts_with("mqtt.") || name == ORIGIN;
    if is_clean(name) && name.len() <= PROPERTY_NAME_BYTES_MAX && !is_reserved {
        return Ok(name.into());
    }
    let wanted = format!(
        "a name of at most {PROPERTY_NAME_BYTES_MAX} bytes that is not `{ORIGIN}` and does not \
         begin with `mqtt.`"
    );
    Err(expected(&wanted, text))
}
