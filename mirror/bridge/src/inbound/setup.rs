//! The requests with which a connection begins: subscriptions, and the message that revokes the
//! will.
//!
//! Invariants        1. one request is open at a time. 2. a refusal, by a code or by closing the
//!                      connection, stops only what was refused, which is asked for again later.

use std::time::Duration;

use kafka_lite::backoff::Backoff;
use mqtt_mapping::renaming::BridgeFilter;
use mqtt_wire::message::Qos;

use crate::limits::{
    BRIDGE_CLOSING_REQUEST_PAUSE_MS, BRIDGE_FILTERS_PER_PACKET_MAX,
    BRIDGE_REFUSED_REQUEST_PAUSE_MS, BRIDGE_REQUEST_LOSSES,
};

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// Ends subscriptions of earlier settings.
    Unsubscribe,
    /// Subscribes, and asks for the retained messages.
    Subscribe,
    /// Repeats subscriptions that the session is known to have had.
    Renew,
    /// Publishes that the site is connected. The one filter is the topic.
    Announce,
}

/// One packet for the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// What it does.
    pub kind: RequestKind,
    /// At least one.
    pub filters: Vec<BridgeFilter>,
}

#[derive(Debug)]
struct Item {
    kind: RequestKind,
    filter: BridgeFilter,
    is_done: bool,
    is_open: bool,
    /// Connections that were lost in a row while it was open.
    losses: u32,
    refusals: Backoff,
    due_ms: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Setup {
    items: Vec<Item>,
}

impl Item {
    fn refuse(&mut self, now_ms: u64, (first_ms, longest_ms): (u64, u64)) {
        let [first, longest] = [first_ms, longest_ms].map(Duration::from_millis);
        let pause = self.refusals.fail_without_jitter(first, longest);
        self.due_ms = now_ms + u64::try_from(pause.as_millis()).unwrap_or(longest_ms);
    }
}

impl Setup {
    /// `subscribed` are the filters that the session at the broker may have from earlier starts.
    /// With `has_retained`, their retained messages are not asked for again.
    #[must_use]
    pub fn new(
        filters: &[BridgeFilter],
        (subscribed, has_retained): (&[String], bool),
        will_topic: Option<&str>,
    ) -> Self {
        let named = |name: &str| BridgeFilter {
            filter: name.to_owned(),
            qos: Qos::AtLeastOnce,
        };
        let wanted =
            filters.iter().map(
                |one| match has_retained && subscribed.contains(&one.filter) {
                    true => (RequestKind::Renew, one.clone()),
                    false => (RequestKind::Subscribe, one.clone()),
                },
            );
        let is_removed = |old: &&String| filters.iter().all(|one| one.filter != **old);
        let removed = subscribed
            .iter()
            .filter(is_removed)
            .map(|old| (RequestKind::Unsubscribe, named(old)));
        let announcement = will_topic.map(|topic| (RequestKind::Announce, named(topic)));
        // A new filter may replace an old one, so it comes first.
        let items = wanted
            .chain(removed)
            .chain(announcement)
            .map(|(kind, filter)| Item {
                kind,
                filter,
                is_done: false,
                is_open: false,
                losses: 0,
                refusals: Backoff::default(),
                due_ms: 0,
            });
        Self {
            items: items.collect(),
        }
    }

    pub(super) fn has_filters(&self) -> bool {
        self.items
            .iter()
            .any(|one| matches!(one.kind, RequestKind::Subscribe | RequestKind::Renew))
    }

    /// Subscriptions are not repeated for each connection: in MQTT 3.1.1 that would bring all
    /// retained messages again.
    pub(super) fn handle_connected(&mut self, session_present: bool) {
        for item in &mut self.items {
            item.is_done &= session_present && item.kind != RequestKind::Announce;
        }
    }

    /// The subscriptions have to be made again, with the options of another protocol version.
    pub fn renew(&mut self) {
        self.handle_connected(false);
    }

    /// The next request of a connection.
    pub fn poll_request(&mut self, now_ms: u64) -> Option<Request> {
        if self.is_open() {
            return None;
        }
        let mut due = self
            .items
            .iter_mut()
            .filter(|one| !one.is_done && one.due_ms <= now_ms);
        let first = due.next()?;
        let (kind, is_alone) = (first.kind, first.losses > 0);
        let others = due.filter(|one| !is_alone && one.kind == kind && one.losses == 0);
        let mut filters = Vec::new();
        for item in std::iter::once(first)
            .chain(others)
            .take(BRIDGE_FILTERS_PER_PACKET_MAX)
        {
            item.is_open = true;
            filters.push(item.filter.clone());
        }
        Some(Request { kind, filters })
    }

    /// The response came, with these reason codes. One that is missing is a success.
    pub fn handle_response(&mut self, now_ms: u64, codes: &[u8]) {
        for (index, item) in self.items.iter_mut().filter(|one| one.is_open).enumerate() {
            (item.is_open, item.losses) = (false, 0);
            if codes.get(index).is_some_and(|code| *code >= 0x80) {
                item.refuse(now_ms, BRIDGE_REFUSED_REQUEST_PAUSE_MS);
                continue;
            }
            (item.is_done, item.refusals) = (true, Backoff::default());
            if item.kind == RequestKind::Subscribe {
                item.kind = RequestKind::Renew;
            }
        }
        self.items
            .retain(|one| !one.is_done || one.kind != RequestKind::Unsubscribe);
    }

    /// Returns whether the loss counts as a refusal, so that the next connection may last.
    pub(super) fn handle_lost(&mut self, now_ms: u64) -> bool {
        let closing = self
            .items
            .iter()
            .filter(|one| one.losses > 0)
            .count()
            .max(1) as u64;
        let (first_ms, longest_ms) = BRIDGE_CLOSING_REQUEST_PAUSE_MS;
        let mut is_refused = false;
        for item in self.items.iter_mut().filter(|one| one.is_open) {
            (item.is_open, item.losses) = (false, item.losses.saturating_add(1));
            if item.losses >= BRIDGE_REQUEST_LOSSES {
                item.refuse(now_ms, (first_ms * closing, longest_ms * closing));
                is_refused = true;
            }
        }
        is_refused
    }

    /// Whether a request waits for its response.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.items.iter().any(|one| one.is_open)
    }

    /// Whether a subscription has yet to be made or repeated.
    #[must_use]
    pub fn has_pending_subscription(&self) -> bool {
        let mut pending = self.items.iter().filter(|item| !item.is_done);
        pending.any(|item| matches!(item.kind, RequestKind::Subscribe | RequestKind::Renew))
    }

    /// Whether each request was granted or refused.
    pub(super) fn is_settled(&self) -> bool {
        self.items
            .iter()
            .all(|one| one.is_done || one.refusals.failures() > 0)
    }

    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let waiting = self.items.iter().filter(|one| !one.is_done);
        waiting
            .map(|one| one.due_ms)
            .min()
            .filter(|_| !self.is_open())
    }

    /// The filters that the session at the broker has.
    #[must_use]
    pub fn subscribed(&self) -> Vec<String> {
        let is_there =
            |one: &&Item| matches!(one.kind, RequestKind::Renew | RequestKind::Unsubscribe);
        self.items
            .iter()
            .filter(is_there)
            .map(|one| one.filter.filter.clone())
            .collect()
    }

    /// Whether the broker has refused the subscription to a filter, and has not granted it since.
    #[must_use]
    pub fn is_refused(&self, filter: &str) -> bool {
        self.items.iter().any(|item| {
            matches!(item.kind, RequestKind::Subscribe | RequestKind::Renew)
                && item.filter.filter == filter
                && item.refusals.failures() > 0
        })
    }

    /// What the broker refuses.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        let mut refused = self.items.iter().filter(|one| one.refusals.failures() > 0);
        let first = refused.next()?;
        let what = match first.kind {
            RequestKind::Subscribe | RequestKind::Renew => "the subscription to",
            RequestKind::Unsubscribe => "to end the subscription to",
            RequestKind::Announce => "messages to will.topic",
        };
        let line = format!("the broker refuses {what} {}", first.filter.filter);
        Some(match refused.count() {
            0 => line,
            others => format!("{line}, and {others} more"),
        })
    }
}
