//! Which removed bridge a bridge without stored state continues.

use crate::history::{Destination, Offsets, RemoteSession, Routes};

/// The settings of a bridge without stored state.
#[derive(Clone, Debug)]
pub struct NewBridge {
    /// `address` and `forward.prefix`
    pub destination: Destination,
    /// `forward`
    pub forwarded: Vec<String>,
    /// `filters`
    pub subscribed: Vec<String>,
}

/// What a bridge that is no longer configured has stored.
#[derive(Clone, Debug, Default)]
pub struct RemovedBridge {
    /// The name under which it is stored.
    pub stored_name: String,
    /// What it has forwarded.
    pub routes: Routes,
    /// Its sessions, the latest first.
    pub sessions: Vec<RemoteSession>,
    /// Its cursors.
    pub cursors: Offsets,
}

impl NewBridge {
    /// Of several candidates, the one with the most filters in common, and then the furthest.
    #[must_use]
    pub fn predecessor<'a>(&self, removed: &'a [RemovedBridge]) -> Option<&'a RemovedBridge> {
        let ranked = removed.iter().filter_map(|bridge| {
            let progress: i128 = bridge.cursors.values().copied().map(i128::from).sum();
            Some(((self.common_filter_count(bridge)?, progress), bridge))
        });
        let best = ranked.max_by_key(|(rank, _)| *rank);
        best.map(|(_, bridge)| bridge)
    }

    /// `None` if it does not continue that bridge. Positions go only to a bridge that forwards, and
    /// the session of a bridge without positions only to one that subscribes.
    fn common_filter_count(&self, removed: &RemovedBridge) -> Option<usize> {
        let (own, others) = if removed.cursors.is_empty() {
            let session = (removed.sessions.first())
                .filter(|session| session.address == self.destination.address)?;
            (&self.subscribed, Vec::from_iter(&session.filters))
        } else {
            let filters = removed.routes.filters_to(&self.destination)?;
            (&self.forwarded, filters)
        };
        let common = own.iter().filter(|filter| others.contains(filter));
        (!own.is_empty()).then(|| common.count())
    }
}

#[cfg(test)]
mod tests {
    use super::{Destination, NewBridge, Offsets, RemoteSession, RemovedBridge};

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn destination(address: &str, prefix: &str) -> Destination {
        Destination {
            address: address.to_owned(),
            prefix: prefix.to_owned(),
        }
    }

    fn forwarder(name: &str, filters: &str, cursor: i64) -> RemovedBridge {
        let mut bridge = RemovedBridge {
            stored_name: name.to_owned(),
            cursors: Offsets::from([(([1; 16], 0), cursor)]),
            ..RemovedBridge::default()
        };
        let to = destination("cloud:1883", "site/");
        (bridge.routes).adopt(&to, &words(filters), &Offsets::new());
        bridge
    }

    #[test]
    fn a_bridge_continues_only_one_with_its_destination_and_direction() {
        let subscriber = RemovedBridge {
            stored_name: "down".to_owned(),
            sessions: vec![RemoteSession {
                address: "cloud:1883".to_owned(),
                filters: words("commands/#"),
                ..RemoteSession::default()
            }],
            ..RemovedBridge::default()
        };
        let removed = [
            forwarder("alarms", "alarms/#", 5),
            forwarder("readings", "plant/#", 90),
            forwarder("older", "plant/#", 40),
            subscriber,
        ];
        for (address, prefix, forwarded, subscribed, expected) in [
            ("cloud:1883", "site/", "plant/#", "", Some("readings")),
            ("cloud:1883", "site/", "alarms/#", "", Some("alarms")),
            ("cloud:1883", "site/", "other/#", "", Some("readings")),
            ("cloud:1883", "site/", "", "commands/#", Some("down")),
            ("cloud:1883", "other/", "plant/#", "", None),
            ("other:1883", "site/", "plant/#", "commands/#", None),
        ] {
            let new = NewBridge {
                destination: destination(address, prefix),
                forwarded: words(forwarded),
                subscribed: words(subscribed),
            };
            let found = new.predecessor(&removed);
            assert_eq!(
                found.map(|bridge| &*bridge.stored_name),
                expected,
                "{new:?}"
            );
        }
    }
}
