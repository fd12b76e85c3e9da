//! The checks that name the listeners and count their clients.

use crate::links::Mqtt;
use crate::text::count;
use crate::{Facts, Finding, OpenAdmin};

/// The addresses of these keys, and of the `[[listener]]` tables with one of these protocols.
fn addresses(facts: &Facts, keys: &[&str], protocols: &[&str]) -> Vec<String> {
    let keyed = keys.iter().filter_map(|key| facts.setting(key));
    let keyed = keyed.filter(|address| *address != "off").map(str::to_owned);
    let tables = facts.process.settings.iter().filter_map(|(key, address)| {
        let name = key.strip_prefix("listener[")?.strip_suffix("].listen")?;
        let protocol = facts.setting(&format!("listener[{name}].protocol"));
        let is_wanted = protocols.contains(&protocol.unwrap_or("kafka"));
        is_wanted.then(|| format!("{address} ({name})"))
    });
    keyed.chain(tables).collect()
}

/// " on a and b", or nothing for a user who may not see the settings.
fn on(addresses: &[String]) -> String {
    match addresses {
        [] => String::new(),
        _ => format!(" on {}", addresses.join(" and ")),
    }
}

pub(crate) fn kafka(facts: &Facts) -> Finding {
    let connections = count(facts.total(|one| one.kafka_connections), "connection");
    let mut addresses = addresses(facts, &["kafka.listen"], &["kafka"]);
    let advertised = facts.setting("kafka.advertise");
    if let Some((listen, advertised)) = addresses.first_mut().zip(advertised)
        && listen != advertised
    {
        *listen = format!("{listen} (advertised as {advertised})");
    }
    Finding::ok("kafka", format!("{connections}{}", on(&addresses)))
}

pub(crate) fn mqtt(facts: &Facts, status: &Mqtt) -> Finding {
    let keys = ["mqtt.listen", "mqtt.websocket.listen"];
    let addresses = addresses(facts, &keys, &["mqtt", "mqtt-websocket"]);
    let clients = count(status.connections, "client");
    let (sessions, on) = (count(status.sessions, "session"), on(&addresses));
    let detail = match status.home_node {
        Some(home) if on.is_empty() => {
            format!("{clients} on all nodes, {sessions}; the home is node {home}")
        }
        Some(home) => {
            format!("{clients} on all nodes, {sessions}; the home is node {home}; here{on}")
        }
        None if on.is_empty() && facts.setting("mqtt.listen").is_some() => "off".to_owned(),
        None => format!("{clients}{on}, {sessions}"),
    };
    Finding::ok("mqtt", detail)
}

/// The listeners for HTTP ingest and the schema registry, if there are any.
pub(crate) fn http(facts: &Facts) -> Option<Finding> {
    let counts = facts.shards.iter().filter_map(|one| one.http_connections);
    let connections = count(counts.reduce(u64::saturating_add)?, "connection");
    let keys = ["http.listen", "schemas.listen"];
    let on = on(&addresses(facts, &keys, &["http", "schemas"]));
    Some(Finding::ok("http", format!("{connections}{on}")))
}

/// The listeners for operators and for other nodes.
pub(crate) fn others(facts: &Facts) -> impl Iterator<Item = Finding> {
    let listening = |name, addresses: Vec<String>| {
        (!addresses.is_empty()).then(|| Finding::ok(name, format!("listening{}", on(&addresses))))
    };
    let admin = listening("admin", addresses(facts, &["admin.listen"], &["admin"]));
    let admin = admin.map(|finding| with_rights(finding, facts.process.open_admin));
    let rpc = listening("rpc", addresses(facts, &["rpc.listen"], &[]));
    admin
        .into_iter()
        .chain(rpc.filter(|_| facts.cluster().is_some()))
}

/// It is no warning, because a site may manage its gateways this way.
fn with_rights(mut admin: Finding, open: Option<OpenAdmin>) -> Finding {
    match open {
        None => admin,
        Some(OpenAdmin::ReadOnly) => {
            admin.detail += "; other machines cannot make changes through this port";
            admin
        }
        Some(OpenAdmin::Changeable) => {
            admin.detail += "; anyone who reaches it can change this gateway without a login";
            admin.advise("to prevent that, set admin.remote.changes = false and restart")
        }
    }
}

/// The listeners that no client can reach.
pub(crate) fn absent(facts: &Facts) -> impl Iterator<Item = Finding> {
    facts.process.absent_listeners.iter().map(|key| {
        let detail = format!("the machine does not have the address of {key}");
        Finding::failed("listeners", detail).advise("check the interface and its cable, or the key")
    })
}

/// The listeners that only other gateways of the site have. Their clients cannot fail over to here.
pub(crate) fn missing(facts: &Facts) -> impl Iterator<Item = Finding> {
    let all = facts
        .shards
        .iter()
        .flat_map(|shard| &shard.missing_listeners);
    all.map(|(listener, node)| {
        let detail = format!("this gateway lacks a listener that node {node} has: {listener}");
        Finding::warning("listeners", detail).advise(
            "give all gateways the same listeners; those in the site's settings.toml are in every \
             bundle",
        )
    })
}
