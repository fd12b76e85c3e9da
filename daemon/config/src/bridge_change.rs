//! What a change of a bridge's keys does to its messages. `bridge::history` carries it out.

use crate::mqtt_bridge::BridgeConfig;
use crate::value::LogEnd;

/// Whole sentences for the operator. The tables have the same name; `None` is a missing one.
pub fn effects(old: Option<&BridgeConfig>, new: Option<&BridgeConfig>) -> Vec<String> {
    let forwards = |one: &&BridgeConfig| one.forward.is_enabled();
    let subscribes = |one: &&BridgeConfig| !one.filters.is_empty();
    let mut lines = outbound(old.filter(forwards), new.filter(forwards));
    let was_live = |filter: &String| {
        old.is_some_and(|old| old.forward.selection.live_filters.contains(filter))
    };
    let live = new
        .iter()
        .flat_map(|new| &new.forward.selection.live_filters);
    if let Some(filters) = missing(live, was_live) {
        lines.push(format!(
            "Because of qos=0, stored messages that match {filters} are not sent."
        ));
    }
    lines.extend(
        old.filter(subscribes)
            .map(|old| inbound(old, new))
            .unwrap_or_default(),
    );
    if let Some(old) = old.filter(|old| !new.is_some_and(|new| old.has_same_will(new)))
        && let Some(topic) = &old.will_topic
    {
        lines.push(format!("{} publishes the will to {topic}.", old.address));
    }
    lines
}

fn missing<'a>(
    these: impl Iterator<Item = &'a String>,
    is_kept: impl Fn(&String) -> bool,
) -> Option<String> {
    let names = Vec::from_iter(these.filter(|one| !is_kept(one)).map(String::as_str));
    (!names.is_empty()).then(|| names.join(", "))
}

fn outbound(old: Option<&BridgeConfig>, new: Option<&BridgeConfig>) -> Vec<String> {
    let (old, new) = match (old, new) {
        (None, None) => return Vec::new(),
        (None, Some(new)) if new.forward_start == LogEnd::Latest => {
            let line = "It sends the current retained and desired values, and the messages that \
                        are stored from now on. If it has forwarded before, also under another \
                        name with this address and forward.prefix, it continues where it stopped.";
            return vec![line.to_owned()];
        }
        (None, Some(_)) => {
            let line = "It sends all stored messages that match. If it has forwarded before, also \
                        under another name with this address and forward.prefix, it continues \
                        where it stopped.";
            return vec![line.to_owned()];
        }
        (Some(BridgeConfig { name, .. }), None) => {
            return vec![format!(
                "Waiting messages are kept until it forwards again, also under a new name, or \
                 until `sluice mqtt forget {name}`."
            )];
        }
        (Some(old), Some(new)) => (old, new),
    };
    let (before, after, name) = (&old.forward.selection, &new.forward.selection, &new.name);
    let mut lines = Vec::new();
    if old.forward_start != new.forward_start {
        lines.push(
            "It continues where it is: `forward.start` applies only to a new bridge.".to_owned(),
        );
    }
    if (&old.address, &before.prefix) != (&new.address, &after.prefix) {
        lines.push(format!(
            "Waiting messages go to the new address and prefix; `sluice mqtt replay {name}` sends \
             earlier ones. If that destination was used before, it gets all stored messages since."
        ));
    }
    if let Some(filters) = missing(before.filters.iter(), |one| after.filters.contains(one)) {
        lines.push(format!(
            "Waiting messages that match only {filters} are not sent. If the filter returns, those \
             that are still stored are."
        ));
    }
    if let Some(filters) = missing(after.filters.iter(), |one| before.filters.contains(one)) {
        lines.push(format!(
            "Forwarding of {filters} starts with the waiting messages, or where it stopped before. \
             A topic that the bridge has not read yet is sent from its oldest record."
        ));
    }
    if let Some(most) = after.payload_bytes_max
        && before
            .payload_bytes_max
            .is_none_or(|earlier| most < earlier)
    {
        lines.push(format!(
            "Waiting messages above {most} bytes become dead letters."
        ));
    }
    if old.forward.rejects_when_full && !new.forward.rejects_when_full {
        lines.push("Waiting messages may be deleted at storage.bytes.max.".to_owned());
    }
    if lines.is_empty() && old != new {
        lines.push("It reconnects, and continues with the waiting messages.".to_owned());
    }
    lines
}

fn inbound(old: &BridgeConfig, new: Option<&BridgeConfig>) -> Vec<String> {
    let (address, client_id) = (&old.address, old.client_identifier());
    let is_same =
        |new: &&BridgeConfig| new.address == *address && new.client_identifier() == client_id;
    let Some(new) = new.filter(is_same) else {
        return vec![format!(
            "Messages that {address} queues for client {client_id} stay there until a bridge \
             connects with that client.id again. A renamed bridge keeps its default id."
        )];
    };
    if !new.keeps_session() {
        return vec![format!(
            "Its session at {address} ends, with the messages queued in it."
        )];
    }
    let is_kept = |filter: &String| new.filters.iter().any(|one| one.filter == *filter);
    let removed = missing(old.filters.iter().map(|one| &one.filter), is_kept);
    let removed = removed.map(|filters| format!("It unsubscribes from {filters}."));
    let renamed = (old.renaming_text() != new.renaming_text()).then(|| {
        "Retained and queued messages arrive under the new topic.prefix. Stored ones keep theirs."
            .to_owned()
    });
    removed.into_iter().chain(renamed).collect()
}

#[cfg(test)]
mod tests {
    use super::{BridgeConfig, effects};
    use crate::tables::Table as _;

    #[test]
    fn each_change_names_its_effect() {
        let mut old = BridgeConfig::default();
        for (key, value) in [
            ("name", "c"),
            ("address", "b:1"),
            ("forward", "a"),
            ("filters", "f"),
        ] {
            old.apply(key, &[value.to_owned()]).unwrap();
        }
        assert!(effects(Some(&old), Some(&old)).is_empty());
        assert!(effects(Some(&old), None)[0].contains("sluice mqtt forget c"));
        assert!(effects(None, Some(&old))[0].contains("all stored messages"));
        for (key, value, effect) in [
            ("address", "b:2", "sluice mqtt replay c"),
            ("forward.prefix", "p/", "new address and prefix"),
            ("forward", "b", "match only a are not sent"),
            ("forward.message.max.bytes", "9", "above 9 bytes"),
            ("client.id", "other", "stay there"),
            ("filters", "g", "unsubscribes from f"),
            ("keep.alive.seconds", "9", "continues with the waiting"),
        ] {
            let mut new = old.clone();
            new.apply(key, &[value.to_owned()]).unwrap();
            let text = effects(Some(&old), Some(&new)).join(" ");
            assert!(text.contains(effect), "{key}: {text}");
        }
    }
}
