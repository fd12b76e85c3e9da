//! The CONNECT rate of all bridges. It belongs to the process, because changed settings and their
//! probes make new bridges that are the same client to the broker.

use std::sync::{LazyLock, Mutex};
use std::time::Instant;

use bridge::connect_rate::ConnectRate;
use daemon_config::mqtt_bridge::BridgeConfig;
use daemon_runtime::lock::lock;

static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
static RATE: LazyLock<Mutex<ConnectRate>> = LazyLock::new(Mutex::default);

fn client_name(config: &BridgeConfig, client_id: &str) -> String {
    format!("{} {client_id}", config.address)
}

/// Waits until the bridge may connect.
pub(super) async fn wait(config: &BridgeConfig, client_id: &str) {
    loop {
        let delay = lock(&RATE).delay(STARTED.elapsed(), &client_name(config, client_id));
        if delay.is_zero() {
            return;
        }
        tokio::time::sleep(delay).await;
    }
}

/// Starts the interval before the bridge's next CONNECT.
pub(super) fn start_interval(config: &BridgeConfig, client_id: &str) {
    lock(&RATE).handle_connect(STARTED.elapsed(), &client_name(config, client_id));
}
