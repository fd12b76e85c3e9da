//! The keys `forward` and `forward.*` of a `[[mqtt.bridge]]`.

use mirror::bridge::ForwardOptions;
use mqtt::filter::{is_topic_filter, is_topic_name};
use mqtt::forward::Selection;
use mqtt::limits::{BRIDGE_FILTERS_MAX, BRIDGE_PREFIX_BYTES_MAX};

use super::mirror::{byte_rate, drops_oldest, expected, filled_in, keep_time};
use super::value::{boolean, clean, list, number, size, unless};

/// The most messages in flight that can be configured; Mosquitto queues as many by default.
const IN_FLIGHT_MAX: usize = 1_000;

/// What a bridge forwards, and how.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardConfig {
    /// `forward`, `forward.prefix`, `forward.retain` and `forward.message.max.bytes`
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
    pub(super) fn set_filters(&mut self, values: &[String]) -> Result<(), Option<String>> {
        // A topic may contain a comma, so only what is not one filter is a list.
        let items = values.iter().flat_map(|value| match value.trim() {
            filter if is_topic_filter(filter) || list(value).count() < 2 => vec![filter],
            _ => list(value).collect(),
        });
        let filters: Vec<String> = items.map(str::to_owned).collect();
        if filters.len() > BRIDGE_FILTERS_MAX {
            let reason = format!("expected at most {BRIDGE_FILTERS_MAX} topic filters");
            return Err(Some(reason));
        }
        for filter in &filters {
            if filter.contains(" qos=") {
                return Err(Some("messages are always forwarded with QoS 1".to_owned()));
            }
            if !is_topic_filter(filled_in(filter)?) || filter.starts_with("$share/") {
                return Err(expected("a topic filter", filter));
            }
            if filter.starts_with("$SYS") {
                return Err(Some(
                    "$SYS is not stored, so it cannot be forwarded".to_owned(),
                ));
            }
        }
        self.selection.filters = filters;
        Ok(())
    }

    /// Takes the value of `forward.KEY`.
    pub(super) fn apply(&mut self, key: &str, value: &str) -> Result<(), Option<String>> {
        let (selection, options) = (&mut self.selection, &mut self.options);
        match key {
            "prefix" => selection.prefix = prefix(value)?,
            "retain" => selection.clears_retain = !boolean(value)?,
            "message.max.bytes" => {
                selection.payload_bytes_max = unless("off", value, |text| size(text, 1, u64::MAX))?;
            }
            "rate.messages.per.second" => {
                let per_second = clean(value).trim_end_matches("/s");
                options.rate_messages_per_second =
                    unless("off", per_second, |text| number(text, 1, 1_000_000))?;
            }
            "rate.bytes.per.second" => options.rate_bytes_per_second = byte_rate(value)?,
            "in.flight.max" => options.in_flight_max = number(value, 1, IN_FLIGHT_MAX)?,
            "keep.ms" => options.keep = keep_time(value)?,
            "when.full" => self.rejects_when_full = !drops_oldest(value)?,
            _ => return Err(None),
        }
        Ok(())
    }
}

/// It may begin with `$`, as AWS IoT's `$aws/rules/NAME/` does.
fn prefix(value: &str) -> Result<String, Option<String>> {
    let fits = is_topic_name(value) && value.len() <= BRIDGE_PREFIX_BYTES_MAX;
    if value.is_empty() || fits && filled_in(value).is_ok() {
        return Ok(value.to_owned());
    }
    let wanted = format!("the beginning of a topic, at most {BRIDGE_PREFIX_BYTES_MAX} bytes");
    Err(expected(&wanted, value))
}
