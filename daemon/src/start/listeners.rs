//! The `[[listener]]` tables at the start: binding, announcing and serving them.

use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;

use daemon_access::{Listener, listener};
use daemon_admin::Admin;
use daemon_admin::process_info;
use daemon_config::listener::{ListenerConfig, ListenerProtocol};
use daemon_config::{Config, HostPort};
use daemon_node::peers::Resolver;
use daemon_node::shard::Protocol;
use daemon_runtime::sys::process::StopSignals;
use daemon_runtime::task;

use super::not_started::{NotStarted, failure, no_answer, usage};
use super::prepare::bind;
use crate::acceptor;

/// A listener with its socket.
pub(super) struct Bound {
    socket: TcpListener,
    pub(super) address: SocketAddr,
    pub(super) listener: Arc<Listener>,
}

impl Bound {
    /// Its table, its port and the address that it advertises.
    pub(super) fn addresses(&self) -> (&ListenerConfig, u16, &HostPort) {
        let Listener {
            config, advertised, ..
        } = &*self.listener;
        let advertised = advertised.as_ref().unwrap_or(&config.listen);
        (config, self.address.port(), advertised)
    }
}

/// Binds all of them and reads their TLS files.
pub(super) fn bind_all(
    config: &Config,
    resolver: &Arc<Resolver>,
    signals: &StopSignals,
) -> Result<Vec<Bound>, NotStarted> {
    let mut all = Vec::new();
    for table in &config.listeners {
        let socket = bind(
            config,
            &table.listen_key(),
            &table.listen,
            resolver,
            signals,
        )?;
        if table.protocol != ListenerProtocol::Admin {
            acceptor::prepare(&socket);
        }
        let address = socket.local_addr().map_err(failure("listener.listen"))?;
        process_info::set_effective(&table.listen_key(), address);
        let listener = Listener::of_table(table, address).map_err(usage)?;
        all.push(Bound {
            socket,
            address,
            listener,
        });
    }
    Ok(all)
}

impl Bound {
    /// Its line in the announcement of the start.
    pub(super) fn line(&self) -> String {
        let config = &self.listener.config;
        let authentication = config.authentication.map_or("", |one| one.name());
        let tls = if config.has_tls() { "TLS" } else { "no TLS" };
        let advertised = self.listener.advertised.iter();
        let advertised = advertised.filter(|_| config.protocol == ListenerProtocol::Kafka);
        let advertised: String = advertised
            .map(|one| format!(", clients are sent to {one}"))
            .collect();
        format!(
            "  Listen  {} on {}: {}, {tls}, authentication {authentication}{advertised}\n",
            config.name,
            self.address,
            config.protocol.name(),
        )
    }
}

/// Whether the clients of this listener could not reach the partitions that the node leads.
fn hides_partitions(listener: &Listener) -> bool {
    let config = &listener.config;
    config.protocol == ListenerProtocol::Kafka && config.has_tls() && !listener.has_loaded()
}

/// Accepts their connections from now on.
pub(super) async fn serve(
    all: Vec<Bound>,
    admin: &Arc<Admin>,
    config: &Config,
) -> Result<(), NotStarted> {
    if config.cluster.is_some() {
        let listeners = Vec::from_iter(all.iter().map(|one| Arc::clone(&one.listener)));
        let published = admin.control.execute(0, |shard| {
            let watched = listeners.clone();
            let is_needed = move || watched.iter().any(|listener| hides_partitions(listener));
            daemon_node::repair::avoid_leaderships(shard, Box::new(is_needed));
            task::spawn(listener::publish_addresses(Rc::clone(shard), listeners));
        });
        published.await.map_err(no_answer)?;
    }
    for Bound {
        socket, listener, ..
    } in all
    {
        let protocol = match listener.config.protocol {
            ListenerProtocol::Kafka => Protocol::Kafka,
            ListenerProtocol::Mqtt => Protocol::Mqtt,
            ListenerProtocol::MqttWebSocket => Protocol::MqttWebSocket,
            ListenerProtocol::Http => Protocol::Http,
            ListenerProtocol::Schemas => Protocol::Schemas,
            ListenerProtocol::Admin => {
                daemon_admin::start(socket, listener, admin).map_err(failure("listener.listen"))?;
                continue;
            }
        };
        let accepting = admin.control.execute(0, move |shard| {
            acceptor::start(shard, socket, protocol, listener)
        });
        accepting
            .await
            .map_err(no_answer)?
            .map_err(failure("listener.listen"))?;
    }
    Ok(())
}
