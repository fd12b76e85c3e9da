//! MQTT connections in a cluster: a node that is not the home passes their bytes to it.
//!
//! The node that accepts a client ends its TLS and checks its certificate. The home learns who the
//! client is, and does the rest: passwords, ACLs, WebSocket and MQTT.
//!
//! Invariants        1. a relay holds one read in each direction, and reads again when that is
//!                      written.
//!                   2. nothing is read from a client before a home has accepted it.
//!                   3. the home learns of a revoked certificate before the client's tunnel ends,
//!                      which would publish its will.

mod copy;

use std::cell::Cell;
use std::future::ready;
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::rc::Rc;

use daemon_access::inflow::ClientReader;
use daemon_access::ticket::{ConnectionTicket, Transport};
use daemon_access::{Client, Listener, Session};
use daemon_config::listener::Authentication;
use daemon_config::pool::{Kind, prices};
use daemon_mqtt_storage::base::limits::{
    MQTT_HOME_WAIT, MQTT_LEADER_POLL_INTERVAL, MQTT_LOADING_WAIT, MQTT_RELAY_UNSENT_BYTES,
};
use daemon_mqtt_storage::base::{BaseState, refusals, role};
use daemon_node::peers::{self, Tunnel, TunnelKind};
use daemon_node::shard::{ConnectionId, Protocol, Shard};
use daemon_runtime::stream::Stream;
use daemon_runtime::sys::socket;
use daemon_runtime::task;
use futures_util::future::join;
use mqtt_wire::keep_alive::{KeepAlive, KeepAliveReader};
use serde::{Deserialize, Deserializer, Serialize};
use storage_segments::disk::Clock as _;
use tracing::debug;

use crate::client::reader::{self, Framing};
use crate::client::sender::start_probes;
use crate::client::users::{self, Relayed};
use crate::service::{MqttService, home};

/// What a relay takes beyond a client that is served here, beside its tunnel.
const RELAY_BYTES: u64 = 1_000;

/// What the home receives about a client. Layout: docs/formats/cluster-links.md.
#[derive(Serialize, Deserialize)]
struct RelayedClient {
    /// Its address, as text.
    address: String,
    is_websocket: bool,
    /// The name of the listener that has accepted it.
    listener: String,
    login: RelayedLogin,
    /// The fingerprints of its certificates. Release 0.1.0 does not send the field.
    #[serde(deserialize_with = "empty_if_missing")]
    certificates: Vec<[u8; 32]>,
}

#[expect(clippy::unnecessary_wraps, reason = "serde requires this signature")]
fn empty_if_missing<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<[u8; 32]>, D::Error> {
    Ok(Vec::deserialize(input).unwrap_or_default())
}

/// How a client logs in.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
enum RelayedLogin {
    /// By `mqtt.password.file` and `mqtt.anonymous`.
    Keys {
        has_password_file: bool,
        allows_anonymous: bool,
    },
    /// Not at all.
    None,
    /// With the password of one of the cluster's users.
    Password,
    /// It has shown the certificate of this user.
    Certificate(String),
    /// No longer: its certificate is revoked. Such a tunnel carries nothing but this notice.
    Revoked,
    /// With a password, or as `User:ANONYMOUS`. Releases before 0.3.0 refuse the tunnel.
    PasswordOrAnonymous,
}

enum Found {
    Here,
    There(Box<Tunnel>),
}

/// Serves a connection to a node of a cluster, here or through the home.
pub async fn serve(
    shard: Rc<Shard>,
    stream: Stream,
    session: Session,
    id: ConnectionId,
    framing: Framing,
) {
    let client = RelayedClient::of(&shard, &session, framing);
    // Each step is boxed, so that a connection takes the memory of its current one only.
    match Box::pin(find_home(&shard, &session, client)).await {
        Some(Found::Here) => reader::serve(shard, stream, session, id, framing).await,
        Some(Found::There(tunnel)) => {
            let tunnel_bytes = prices::SOCKET_BYTES + prices::TLS_BYTES + RELAY_BYTES;
            let _memory = shard.pool().charge(Kind::MqttClients, tunnel_bytes);
            let revocable = Relayed::new(&shard, id, &session, stream.descriptor());
            // This frees its login slot.
            drop(session);
            Box::pin(relay(
                &shard,
                (stream, framing),
                *tunnel,
                revocable.as_ref(),
            ))
            .await;
        }
        None if shard.is_stopping() || session.unless_evicted(ready(())).await.is_none() => {}
        None => refusals::NO_HOME.reached(format_args!("closing client {}", session.peer)),
    }
}

async fn find_home(shard: &Rc<Shard>, session: &Session, client: RelayedClient) -> Option<Found> {
    let deadline = shard.clock().now() + MQTT_HOME_WAIT;
    let is_over = || shard.is_stopping() || shard.clock().now() >= deadline;
    let turns = &shard.service::<MqttService>().relay_turns;
    let _turn = match role::is_here(shard) {
        true => return Some(Found::Here),
        false => session.unless_evicted(turns.reserve(1)).await?,
    };
    // The turn may have taken long, so there is one attempt in any case.
    loop {
        if role::is_here(shard) {
            return Some(Found::Here);
        }
        if let Some(node) = home::node(shard).filter(|node| *node != shard.node_id()) {
            match Box::pin(peers::open_tunnel(shard, node, TunnelKind::Mqtt, &client)).await {
                Ok(tunnel) => return Some(Found::There(Box::new(tunnel))),
                Err(error) => debug!(node, %error, "the MQTT home did not accept a client"),
            }
        }
        if is_over() {
            return None;
        }
        home::establish(shard).await;
        task::sleep(MQTT_LEADER_POLL_INTERVAL).await;
    }
}

/// Copies bytes in both directions until the home ends the connection or goes down.
async fn relay(
    shard: &Rc<Shard>,
    (client, framing): (Stream, Framing),
    tunnel: Tunnel,
    revocable: Option<&Relayed>,
) {
    let is_reported = Cell::new(false);
    let report = async || {
        let revoked = revocable.and_then(|one| one.revoked_client(shard));
        if let Some(client) = revoked.filter(|_| !is_reported.get()) {
            Box::pin(report_revocation(shard, &client)).await;
            is_reported.set(true);
        }
    };
    let (to_client, to_home) = (client.descriptor(), tunnel.stream.descriptor());
    socket::limit_unsent(to_client, MQTT_RELAY_UNSENT_BYTES);
    let (client_reader, mut client_writer) = client.split();
    let mut client_reader = ClientReader::new(shard, client_reader);
    let (mut home_reader, mut home_writer) = tunnel.stream.split();
    let upstream = async {
        let inspect = probe_without_keep_alive(to_client, framing);
        let sockets = (to_client, to_home);
        copy::to_home(
            shard,
            &mut client_reader,
            &mut home_writer,
            sockets,
            inspect,
        )
        .await;
        report().await;
        // The home handles what it has received, then closes.
        drop(home_writer);
    };
    let downstream = async {
        copy::to_client(&mut home_reader, &mut client_writer, (to_home, to_client)).await;
        client_writer.send_close_notify();
        socket::shut_down(to_client);
        report().await;
        socket::shut_down(to_home);
    };
    join(upstream, downstream).await;
    drop(tunnel.guard);
}

/// Returns a function for the client's bytes that starts TCP probes if its keep-alive is 0. The
/// home cannot do that, because it only has the tunnel.
fn probe_without_keep_alive(descriptor: RawFd, framing: Framing) -> impl FnMut(&[u8]) {
    let is_websocket = framing == Framing::WebSocket;
    let mut reader = Some(Box::new(KeepAliveReader::new(is_websocket)));
    move |bytes| match reader.as_mut().map(|reader| reader.handle_bytes(bytes)) {
        None | Some(KeepAlive::Incomplete) => {}
        Some(keep_alive) => {
            reader = None;
            if keep_alive == KeepAlive::Seconds(0) {
                start_probes(descriptor);
            }
        }
    }
}

/// Returns when the home has ended the client's connection, or cannot be reached. The notice
/// arrives on the same shard as the client's tunnel.
async fn report_revocation(shard: &Shard, client: &Client) {
    let notice = RelayedClient {
        login: RelayedLogin::Revoked,
        ..RelayedClient::of(shard, client, Framing::Plain)
    };
    let _turn = shard.service::<MqttService>().relay_turns.reserve(1).await;
    if let Some(node) = home::node(shard).filter(|node| *node != shard.node_id())
        && let Err(error) = peers::open_tunnel(shard, node, TunnelKind::Mqtt, &notice).await
    {
        debug!(node, %error, "failed to report a revoked client to the MQTT home");
    }
}

/// Serves the clients that other nodes relay to this shard.
pub(crate) fn register(shard: &Shard) {
    let handler = |shard: Rc<Shard>, client: RelayedClient, tunnel| async move {
        let Some((ticket, session, tunnel)) = Box::pin(admit(&shard, &client, tunnel)).await else {
            return;
        };
        let framing = match client.is_websocket {
            true => Framing::WebSocket,
            false => Framing::Plain,
        };
        drop(client);
        let id = shard.next_connection_id();
        reader::serve(shard, tunnel.stream, session, id, framing).await;
        drop((tunnel.guard, ticket));
    };
    peers::serve_tunnels(shard, TunnelKind::Mqtt, handler);
}

async fn admit(
    shard: &Rc<Shard>,
    client: &RelayedClient,
    mut tunnel: Tunnel,
) -> Option<(ConnectionTicket, Session, Tunnel)> {
    if client.login == RelayedLogin::Revoked {
        users::handle_revoked_elsewhere(shard, &client.address, &client.certificates);
        tunnel.accept().await.ok()?;
        return None;
    }
    let deadline = shard.clock().now() + MQTT_LOADING_WAIT;
    let stopping = &BaseState::of(shard).stopping;
    while !role::is_here(shard) && !stopping.get() && shard.clock().now() < deadline {
        task::sleep(MQTT_LEADER_POLL_INTERVAL).await;
    }
    if !role::is_here(shard) || shard.is_stopping() {
        return None;
    }
    // From here on a refusal is final, and closes the client's connection.
    tunnel.accept().await.ok()?;
    let session = Session::new(client.identity(shard)?);
    if session.is_restricted() {
        daemon_access::audit::enable();
    }
    let way = (Protocol::Mqtt, Transport::Tls);
    let ticket = ConnectionTicket::for_relayed(shard, session.peer.ip(), way).await?;
    if session.listener.takes_passwords() || session.uses_password_file(shard, Protocol::Mqtt) {
        session.take_place(shard, Protocol::Mqtt, tunnel.stream.descriptor());
    }
    if session.listener.takes_passwords() && !session.begin_login(shard).await {
        return None;
    }
    role::is_here(shard).then_some((ticket, session, tunnel))
}

impl RelayedClient {
    fn of(shard: &Shard, client: &Client, framing: Framing) -> Self {
        let listener = &client.listener;
        let login = match client.user() {
            _ if !listener.is_table() => RelayedLogin::of_keys(shard),
            Some(user) => RelayedLogin::Certificate(user.to_string()),
            None if listener.config.admits_anonymous() => RelayedLogin::PasswordOrAnonymous,
            None if client.is_restricted() => RelayedLogin::Password,
            None => RelayedLogin::None,
        };
        Self {
            address: client.peer.to_string(),
            is_websocket: framing == Framing::WebSocket,
            listener: listener.config.name.clone(),
            login,
            certificates: client.certificate_fingerprints(),
        }
    }

    /// The client as the home sees it; `None` if the home would check it differently.
    fn identity(&self, shard: &Shard) -> Option<Client> {
        let address: SocketAddr = self.address.parse().ok()?;
        let of_table = |authentication| Listener::of_other_node(&self.listener, authentication);
        Some(match &self.login {
            RelayedLogin::Keys { .. } if self.login != RelayedLogin::of_keys(shard) => {
                refusals::RELAYED_LOGIN.reached(format_args!("client {address}"));
                return None;
            }
            RelayedLogin::Keys { .. } => Client::new(Listener::keyed(&self.listener), address),
            RelayedLogin::None => Client::new(of_table(Authentication::None), address),
            RelayedLogin::Password => Client::new(of_table(Authentication::Sasl), address),
            RelayedLogin::PasswordOrAnonymous => {
                Client::new(of_table(Authentication::SaslOrAnonymous), address)
            }
            RelayedLogin::Certificate(user) => {
                Client::logged_in(of_table(Authentication::Mtls), address, user)
                    .with_certificates(&self.certificates)
            }
            RelayedLogin::Revoked => return None,
        })
    }
}

impl RelayedLogin {
    fn of_keys(shard: &Shard) -> Self {
        Self::Keys {
            has_password_file: shard.config().mqtt_password_file.is_some(),
            allows_anonymous: shard.config().allows_anonymous_mqtt(),
        }
    }
}
