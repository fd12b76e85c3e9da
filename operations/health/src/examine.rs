//! Puts the checks together.

use crate::settings::SettingsProblem;
use crate::{
    Facts, Finding, Known, SiteFacts, certificates, cluster, damage, disk, flows, forwarding,
    links, listeners, losses, node, takeovers,
};

/// All findings. The first of the worst is the headline, so causes come before their effects.
pub fn examine(facts: &Facts) -> Vec<Finding> {
    let on_host = |finding: Finding| finding.on_host(&facts.process.host);
    let mut findings = Vec::from_iter(of_node(facts).into_iter().map(on_host));
    let copy = |holds_records: bool| {
        let state = facts.process.copy.as_ref();
        let state = state.filter(|state| state.holds_records() == holds_records);
        state.map(|state| on_host(state.finding()))
    };
    let orders = |is_awaiting_first: bool| {
        let state = facts.process.orders.as_ref();
        let state = state.filter(|state| state.is_awaiting_first == is_awaiting_first);
        state.map(|state| on_host(state.finding()))
    };
    findings.extend(copy(true));
    findings.extend(orders(true));
    let mut shared = Vec::from_iter(facts.cluster().map(cluster::examine));
    if let Some(site) = &facts.site {
        shared.extend(of_site(facts, site));
        shared.extend(losses::examine(facts));
    }
    match facts.cluster().zip(facts.site.as_ref()) {
        Some((cluster, site)) => {
            findings.extend(shared);
            findings.extend(cluster::other_nodes(cluster, site));
        }
        None => findings.extend(shared.into_iter().map(on_host)),
    }
    findings.extend(forwarding::examine(facts).into_iter().map(on_host));
    findings.extend(orders(false));
    findings.extend(copy(false));
    let ports = facts.process.missing_ports.iter();
    findings.extend(ports.map(|key| on_host(crate::copy::missing_port(key))));
    let bundle = crate::bundle::examine(&facts.process.bundle);
    findings.extend(bundle.into_iter().map(on_host));
    findings.extend(facts.watch.examine(facts).into_iter().map(on_host));
    findings
}

/// The checks of this machine. The other nodes of a cluster show those that need attention.
fn of_node(facts: &Facts) -> Vec<Finding> {
    let mut findings = vec![node::readiness(facts)];
    findings.extend(node::repair(facts));
    findings.push(node::storage(facts));
    findings.extend(damage::examine(facts));
    findings.extend(if_known("free space", &facts.volume, |one| {
        [disk::examine(one)]
    }));
    findings.push(crate::memory::examine(facts));
    findings.extend(listeners::absent(facts));
    findings.extend(listeners::missing(facts));
    findings.extend(certificates::examine(&facts.process));
    findings.extend(if_known("configuration", &facts.start_refusal, |problem| {
        problem.as_ref().map(node::next_start)
    }));
    findings.extend(facts.process.settings_problem.map(SettingsProblem::finding));
    findings.extend(takeovers::examine(facts));
    let routes = facts.shards.iter().flat_map(|shard| &shard.routes);
    findings.extend(routes.map(crate::routes::Problem::finding));
    findings.extend(crate::mqtt::examine(facts));
    findings.extend(node::clock(facts));
    findings.extend(node::timestamps(facts));
    findings.extend(crate::readers::examine(facts));
    findings.extend(if_known("tier", &facts.tier, crate::tier::examine));
    findings
}

/// The checks that each node makes for the whole site.
fn of_site(facts: &Facts, site: &SiteFacts) -> Vec<Finding> {
    let mut findings = vec![listeners::kafka(facts)];
    findings.extend(if_known("mqtt", &site.mqtt, |mqtt| {
        std::iter::once(listeners::mqtt(facts, mqtt))
            .chain(mqtt.bridges.iter().map(links::bridge))
            .chain(
                mqtt.bridges
                    .iter()
                    .filter_map(|bridge| links::bridge_letters(facts, bridge)),
            )
    }));
    findings.extend(site.sensors.and_then(crate::mqtt::Sensors::finding));
    findings.extend(listeners::http(facts));
    findings.extend(listeners::others(facts));
    findings.extend(forwarding::harmful_topics(facts));
    findings.extend(if_known("mirrors", &site.mirrors, |all| {
        let caps = all
            .iter()
            .filter_map(|one| facts.watch.of_cap(one, facts.process.now_ms));
        caps.chain(all.iter().flat_map(links::mirror)).chain(
            all.iter()
                .filter_map(|one| links::untried(one, facts.process.uptime)),
        )
    }));
    findings.extend(if_known("transforms", &site.transforms, |all| {
        all.transforms.iter().flat_map(links::transform)
    }));
    findings.extend(crate::refused_order::examine(&facts.shards));
    findings.extend(flows::examine(&facts.flows, &findings));
    findings
}

/// The findings of `check`, or a warning if its fact is missing.
fn if_known<'a, T, F: IntoIterator<Item = Finding>>(
    name: &str,
    fact: &'a Known<T>,
    check: impl FnOnce(&'a T) -> F,
) -> Vec<Finding> {
    match fact {
        Ok(fact) => Vec::from_iter(check(fact)),
        Err(reason) => vec![Finding::unknown(name, reason)],
    }
}
