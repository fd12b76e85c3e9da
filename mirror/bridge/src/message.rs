//! A message on its way to the broker, and the MQTT 5 properties with which it leaves.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::wall_clock::{Arrival, CLOCK_SET_MS, ClockStatus, ClockTag, Correction};
use mirror::CorrectedArrival;
use mirror_policy::time::Now;
use mqtt_mapping::forward::Selection;
use mqtt_wire::message::MessageProperties;

use crate::echo::is_origin;
use crate::limits::BRIDGE_MESSAGE_OVERHEAD_BYTES;

/// The user property beside a time that may be wrong. The mirror's header is the same.
const UNVERIFIED: (&str, &str) = ("_clock", "unverified");

/// A message for the broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// Offset of its record.
    pub offset: i64,
    /// Timestamp of its record, ms.
    pub timestamp_ms: i64,
    /// Its topic at the broker.
    pub topic: Arc<str>,
    /// Its payload.
    pub payload: Bytes,
    /// The retain flag.
    pub is_retained: bool,
    /// Its publish rule has `retain=true`, so a later record may replace it.
    pub is_desired: bool,
    /// Its MQTT 5 properties. The expiry in them is replaced when it is sent.
    pub properties: Option<Box<MessageProperties>>,
    /// The monotonic time at which it expires.
    pub expires_at: Option<Duration>,
    /// The tag and the timestamp with which it was first stored, if they are known.
    pub stored_at: Option<(ClockTag, i64)>,
    /// If that timestamp is a device's.
    pub arrival: Option<Arrival>,
}

/// The time that a bridge adds to a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AddedTime {
    /// In ms since 1970.
    pub(crate) time_ms: i64,
    pub(crate) is_marked: bool,
    /// The time by this site's clock for which evidence may still arrive.
    pub(crate) pending_ms: Option<i64>,
}

impl Message {
    /// Bytes of its properties in a PUBLISH.
    #[must_use]
    pub fn property_bytes(&self) -> usize {
        let Some(properties) = &self.properties else {
            return 0;
        };
        let texts = [&properties.content_type, &properties.response_topic];
        let lengths = texts.into_iter().flatten().map(|text| text.len());
        let lengths = lengths.chain(properties.correlation_data.as_ref().map(Bytes::len));
        let pairs = properties.user_properties.iter();
        let pairs = pairs.map(|(name, value)| name.len() + 2 + value.len());
        // Each has an identifier and a length.
        let variable: usize = lengths.chain(pairs).map(|bytes| 3 + bytes).sum();
        variable
            + properties.payload_is_utf8.map_or(0, |_| 2)
            + properties.expiry_seconds.map_or(0, |_| 5)
    }

    /// Bytes of its topic, properties and payload.
    #[must_use]
    pub fn content_bytes(&self) -> usize {
        self.topic.len() + self.property_bytes() + self.payload.len()
    }

    /// Bytes of memory that it takes, roughly.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let properties = self.properties.as_deref();
        let properties = properties.map_or(0, MessageProperties::size_bytes);
        self.topic.len() + properties + self.payload.len() + BRIDGE_MESSAGE_OVERHEAD_BYTES
    }

    pub(crate) fn has_expired(&self, now: &Now) -> bool {
        self.expires_at.is_some_and(|at| at <= now.monotonic)
    }

    /// Its properties with the expiry that remains at a monotonic time, rounded up.
    #[must_use]
    pub fn properties_at(&self, monotonic: Duration) -> MessageProperties {
        let mut properties = self.properties.as_deref().cloned().unwrap_or_default();
        properties.expiry_seconds = self.expires_at.map(|at| {
            let seconds = at.saturating_sub(monotonic).as_millis().div_ceil(1000);
            u32::try_from(seconds).unwrap_or(u32::MAX).max(1)
        });
        // The origin that an earlier bridge has added is valid only at the broker it was sent to.
        let pairs = &mut properties.user_properties;
        pairs.retain(|(name, value)| !is_origin(name, value));
        properties
    }

    /// The properties that the settings ask for. They are decided only when the message is sent,
    /// because it may wait in memory while it ages and while the clock is corrected.
    pub(crate) fn outgoing_properties(
        &self,
        now: &Now,
        selection: &Selection,
        clock: &ClockStatus,
    ) -> Option<Box<MessageProperties>> {
        let mut properties = self.properties_at(now.monotonic);
        let time_name = selection.time_property.as_ref();
        if selection.drops_properties {
            let is_of_time = |name: &Arc<str>| {
                time_name.is_some_and(|time| time == name || **name == *UNVERIFIED.0)
            };
            let mut user_properties = properties.user_properties;
            user_properties.retain(|(name, _)| is_of_time(name));
            properties = MessageProperties {
                user_properties,
                ..MessageProperties::default()
            };
        }
        let pairs = &mut properties.user_properties;
        if let Some(time_name) = time_name
            && let Some(AddedTime {
                time_ms, is_marked, ..
            }) = self.added_time(now, selection, clock)
        {
            // The time of a clock that was never set says nothing.
            if time_ms >= CLOCK_SET_MS {
                pairs.push((Arc::clone(time_name), time_ms.to_string().into()));
            }
            if is_marked {
                pairs.push((UNVERIFIED.0.into(), UNVERIFIED.1.into()));
            }
        }
        properties.boxed()
    }

    /// The corrected time, if the bridge is to add it as a property.
    pub(crate) fn added_time(
        &self,
        now: &Now,
        selection: &Selection,
        clock: &ClockStatus,
    ) -> Option<AddedTime> {
        let time_name = selection.time_property.as_ref()?;
        let mut pairs = self
            .properties
            .iter()
            .flat_map(|properties| &properties.user_properties);
        if pairs.any(|(name, _)| name == time_name) {
            return None;
        }
        let (tag, stored_ms) = self.stored_at?;
        let corrections = &clock.corrections;
        let is_pending = |correction| matches!(correction, Correction::Pending(_));
        if let Some(arrival) = self.arrival {
            let arrival = CorrectedArrival::new(arrival, corrections);
            let now_ms = now.wall_ms.saturating_add(clock.shift_ms);
            let judged = arrival.judge(stored_ms, clock.is_confirmed.then_some(now_ms));
            let (time_ms, is_marked) = judged.unwrap_or((stored_ms, false));
            let pending_ms = is_pending(arrival.correction).then_some(arrival.time_ms);
            return Some(AddedTime {
                time_ms,
                is_marked,
                pending_ms,
            });
        }
        let is_unset_producer = tag == ClockTag::NONE && (0..CLOCK_SET_MS).contains(&stored_ms);
        let correction = mirror::correction_of(corrections, tag, stored_ms);
        let time_ms = match is_unset_producer {
            true => stored_ms.saturating_add(corrections.unset_shift_ms),
            false => correction.apply(stored_ms),
        };
        Some(AddedTime {
            time_ms,
            is_marked: correction.is_marked(),
            pending_ms: is_pending(correction).then_some(time_ms),
        })
    }
}
