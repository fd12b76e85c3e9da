//! Remarks on bridges whose client id another machine may have too.

use daemon_config::Config;
use health::Finding;

/// No warning, because the host name may well be unique.
pub(super) fn examine(config: &Config) -> Vec<Finding> {
    let mut remarks = Vec::new();
    for bridge in &config.mqtt_bridges {
        if bridge.client_id.is_none() {
            let name = format!("client id {}", bridge.name);
            let detail = "made of the host name, so a machine of the same name takes the session";
            let advice = "set the bridge's client.id to a name that no other client has";
            remarks.push(Finding::ok(&name, detail).advise(advice));
        }
    }
    remarks
}
