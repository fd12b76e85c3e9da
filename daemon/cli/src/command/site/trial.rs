//! Tries the centre's address and login for `sluice site init`, before any gateway depends on them.
//!
//! A failure is only a warning: the user may be created later, or only gateways reach the centre.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use daemon_client::connection::{ADVICE, start_advice};
use daemon_client::login::Login;
use daemon_client::{ClientError, Cluster};
use daemon_config::address::Address;
use daemon_config::mirror::MirrorConfig;
use daemon_console::terminal::{complain, show};
use kafka_lite::sasl::{Credentials, Mechanism};
use rustls::ClientConfig;

/// A firewall that drops the packets must not hold up a script that prepares many sites.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Connects as the mirror would, and prints the result.
pub(super) fn run(mirror: &MirrorConfig, tls: Option<ClientConfig>, password: Option<&str>) {
    let Some(login) = login_of(mirror, tls, password) else {
        return;
    };
    let subject = match &login.credentials {
        Some(credentials) => format!("the login of {}", credentials.username),
        None => "the connection to the centre".to_owned(),
    };
    match connect(mirror.bootstrap_addresses(), login) {
        Ok(()) => show(format_args!("checked  {subject}\n")),
        Err(error) => complain(format_args!(
            "the bundles are made, but {subject} failed from this machine: {}",
            with_own_flags(&error, "--centre-username")
        )),
    }
}

/// `None` if the mirror needs a route or a secret that only its gateways have.
fn login_of(
    mirror: &MirrorConfig,
    tls: Option<ClientConfig>,
    password: Option<&str>,
) -> Option<Login> {
    if mirror.proxy.address.is_some()
        || mirror.tls_files.server_name.is_some()
        || mirror.sasl_mechanism == Some(Mechanism::OAuthBearer)
    {
        return None;
    }
    let mut login = Login {
        tls: tls.map(Arc::new),
        ..Login::default()
    };
    if let Some(mechanism) = mirror.sasl_mechanism {
        let username = mirror.sasl_username.as_deref()?;
        login.credentials = Some(Credentials::new(mechanism, username, password?).ok()?);
    }
    Some(login)
}

fn connect(addresses: Vec<Address>, login: Login) -> Result<(), ClientError> {
    let (sender, result) = mpsc::channel();
    thread::spawn(move || {
        let cluster = Cluster::connect_as(&addresses, Arc::new(login));
        // A listener that requires a login closes only at this request.
        let listed = cluster.and_then(|mut cluster| cluster.topics(Some(&[]), false));
        drop(sender.send(listed.map(drop)));
    });
    let late = |_| ClientError::Other(format!("no response within {} s", TIMEOUT.as_secs()));
    result.recv_timeout(TIMEOUT).map_err(late)?
}

/// The client's advice is for a local broker, and names the login flags of other commands.
pub(super) fn with_own_flags(error: &ClientError, user_flag: &str) -> String {
    error
        .to_string()
        .replace(start_advice(), "check --centre")
        .replace(
            ADVICE.remove_tls,
            "if the listener has no TLS, add --centre-plaintext",
        )
        .replace(
            ADVICE.add_tls,
            "leave out --centre-plaintext, and add --centre-ca FILE or set security.protocol in \
             the site's mirror.toml",
        )
        .replace("--tls-", "--centre-")
        .replace("--sasl-", "--centre-sasl-")
        .replace("--username", user_flag)
        // A later run keeps what its flags do not name.
        .replace(
            "leave out --centre-username",
            "remove SASL from the site's mirror.toml",
        )
}
