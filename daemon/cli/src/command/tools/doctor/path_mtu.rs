//! The largest packet that reaches the server of each uplink, or its proxy.

use std::collections::BTreeMap;

use daemon_config::proxy::ProxyConfig;
use daemon_config::registry::RemoteRegistry;
use daemon_config::{Config, HostPort};
use daemon_outbound::path_mtu::{
    MTU_BYTES_MAX, PACKET_BYTES, PathMtu, Protocol, SMALL_PACKET_BYTES, measure,
};
use health::Finding;

const NAME: &str = "path MTU";

const ADVICE: &str = "set the link's MTU on its interface, or let its router clamp the TCP MSS";

/// One finding for all servers on other machines, with the status of the worst.
pub(super) fn examine(config: &Config) -> Option<Finding> {
    let mut findings = Vec::new();
    for (server, protocol) in servers(config) {
        match measure(&server, protocol) {
            Ok(mtu) => findings.extend(judge(&server, mtu)),
            Err(error) => findings.push(Finding::skipped(
                NAME,
                format!("unknown for {server}: {error}"),
            )),
        }
    }
    let worst = findings.iter().max_by_key(|finding| finding.status)?;
    let details = Vec::from_iter(findings.iter().map(|finding| finding.detail.as_str()));
    Some(Finding {
        detail: details.join("; "),
        ..worst.clone()
    })
}

fn servers(config: &Config) -> BTreeMap<HostPort, Protocol> {
    let mut servers = BTreeMap::new();
    let mut add =
        |server: &HostPort, proxy: &ProxyConfig, has_tls: bool, protocol: Protocol| match &proxy
            .address
        {
            Some(proxy) => servers.insert(proxy.clone(), Protocol::Http),
            None if has_tls => servers.insert(server.clone(), Protocol::Tls),
            None => servers.insert(server.clone(), protocol),
        };
    for mirror in &config.mirrors {
        if let Some(broker) = mirror.bootstrap.first() {
            let server = HostPort {
                host: broker.host.clone(),
                port: broker.port,
            };
            let has_tls = mirror.security_protocol.has_tls();
            add(&server, &mirror.proxy, has_tls, Protocol::Kafka);
        }
        // The check `permissions` reports files that cannot be loaded.
        if let Ok(registry) = RemoteRegistry::load(mirror) {
            let has_tls = registry.route.tls.is_some();
            add(&registry.address, &mirror.proxy, has_tls, Protocol::Http);
        }
    }
    for bridge in &config.mqtt_bridges {
        let protocol = match bridge.websocket_path {
            Some(_) => Protocol::Http,
            None => Protocol::Mqtt,
        };
        add(&bridge.address, &bridge.proxy, bridge.has_tls, protocol);
    }
    if config.tier.is_configured()
        && let Some((server, has_tls)) = &config.tier.endpoint
    {
        add(server, &config.tier.proxy, *has_tls, Protocol::Http);
    }
    servers
}

fn judge(server: &HostPort, mtu: PathMtu) -> Option<Finding> {
    Some(match mtu {
        PathMtu::Loopback => return None,
        PathMtu::Bytes(bytes @ MTU_BYTES_MAX..) => {
            Finding::ok(NAME, format!("packets of {bytes} bytes reach {server}"))
        }
        PathMtu::Bytes(bytes) | PathMtu::BlackHole(bytes @ PACKET_BYTES..) => {
            Finding::ok(NAME, format!("{bytes} bytes to {server}"))
        }
        PathMtu::BlackHole(bytes) => {
            let detail = format!(
                "{bytes} bytes to {server}, so connections stall before they use small packets"
            );
            Finding::warning(NAME, detail).advise(ADVICE)
        }
        PathMtu::TooSmall => {
            let detail = format!("packets of {SMALL_PACKET_BYTES} bytes do not reach {server}");
            Finding::failed(NAME, detail).advise(ADVICE)
        }
    })
}
