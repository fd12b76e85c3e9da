//! Whether other machines can use a listener without a login or in clear text, and whether the
//! certificates in the files are valid.

use daemon_config::listener::{ListenerProtocol, exposures};
use daemon_config::tls::file_set::FileSet;
use daemon_config::{Config, WebSocketOrigins};
use health::Finding;
use health::certificates;

use crate::command::time::now_ms;

pub(super) fn examine(config: &Config) -> Vec<Finding> {
    let advice = "bind it to 127.0.0.1 and give other machines a [[listener]] with TLS and a \
                  login; see `sluice tls init --help`";
    let warning = |line: String| Finding::warning("security", line).advise(advice);
    let mut checks: Vec<Finding> = exposures(config).into_iter().map(warning).collect();
    checks.extend(open_to_web_pages(config));
    let expiries = FileSet::all(config).flat_map(|files| files.expiries());
    checks.extend(certificates::judge(expiries.collect(), now_ms()));
    checks
}

/// A browser lets any page open a WebSocket, also to 127.0.0.1.
fn open_to_web_pages(config: &Config) -> impl Iterator<Item = Finding> {
    let keyed = config
        .mqtt_websocket_listen
        .iter()
        .filter(|_| config.allows_anonymous_mqtt());
    let keyed = keyed.map(|address| ("mqtt.websocket.listen".to_owned(), address));
    let tables = config.listeners.iter();
    let tables = tables
        .filter(|one| one.protocol == ListenerProtocol::MqttWebSocket && !one.authenticates());
    let open = keyed.chain(tables.map(|one| (one.listen_key(), &one.listen)));
    open.filter(|_| config.mqtt_websocket_origins == WebSocketOrigins::Any).map(|(key, address)| {
        let detail = format!(
            "the WebSocket listener {key} {address} has neither a login nor a list of origins: any \
             web page in a browser that reaches it can publish and subscribe"
        );
        let advice = "list your pages in mqtt.websocket.origins, or require a login";
        Finding::warning("security", detail).advise(advice)
    })
}
