//! Keeps other web sites from using a browser against a WebSocket listener; see [`web::guard`].

use daemon_access::Client;
use daemon_config::WebSocketOrigins;
use daemon_config::tls::file_set::certified_hosts;
use daemon_mqtt_storage::base::refusals;
use daemon_node::shard::Shard;
use mqtt_wire::websocket::Handshake;
use web::guard::{Exposure, Source};

/// Whether a client may open a WebSocket. A refusal is reported with its origin.
pub(super) fn admit(shard: &Shard, client: &Client, handshake: &Handshake<'_>) -> bool {
    // A value that is not text matches nothing that is allowed.
    let text = |name| Some(str::from_utf8(handshake.header(name)?).unwrap_or("?.?"));
    let source = Source {
        host: text("host"),
        origin: text("origin"),
        site: text("sec-fetch-site"),
        mode: text("sec-fetch-mode"),
    };
    // Other programs, such as Paho, send an origin too, and could send any.
    let is_browser = source.is_browser(false, text("user-agent"), text("accept-language"));
    let Some(origin) = source.origin.filter(|_| is_browser) else {
        return true;
    };
    let is_allowed = match &shard.config().mqtt_websocket_origins {
        WebSocketOrigins::Any => true,
        WebSocketOrigins::Listed(origins) => {
            (origins.iter()).any(|listed| listed.eq_ignore_ascii_case(origin))
        }
        WebSocketOrigins::Local => {
            needs_login(shard, client) || is_local_page(shard, client, &source)
        }
    };
    if !is_allowed {
        let peer = client.peer;
        refusals::WEBSOCKET_ORIGIN.reached(format_args!("origin {origin:?} at {peer}"));
    }
    is_allowed
}

fn needs_login(shard: &Shard, client: &Client) -> bool {
    match client.listener.is_table() {
        true => client.is_restricted() && !client.listener.config.admits_anonymous(),
        false => !shard.config().allows_anonymous_mqtt(),
    }
}

fn is_local_page(shard: &Shard, client: &Client, source: &Source<'_>) -> bool {
    let exposure = match client.peer.ip().to_canonical().is_loopback() {
        true => Exposure::Loopback,
        false => Exposure::Network,
    };
    let mut names = shard.process().host_names();
    names.extend(certified_hosts(&shard.process().config));
    // The MQTT home also serves the clients of the other nodes.
    names.extend(
        shard
            .catalog()
            .nodes()
            .values()
            .map(|node| node.kafka_host.clone()),
    );
    source.is_local_page(exposure, &names)
}
