//! Keys of a cluster. `cluster.seeds` comes first: the others complete what it creates.

use super::Key;
use crate::cluster::{ClusterConfig, is_unspecified};
use crate::key_types::values::{boolean, number, set, unless};
use crate::value::{RPC, clean, expected, listen_address, path, url};
use crate::{Config, HostPort};

/// Longest name of a rack in bytes.
const RACK_BYTES_MAX: usize = 255;

/// In the order of the help.
#[rustfmt::skip]
pub(super) static KEYS: &[Key] = &[
    Key::new("cluster.seeds", "off", "ADDRESSES|off",
        "RPC addresses (HOST:PORT) of the nodes that form the cluster, the same list on every \
         node; off is a single node",
        |config, text| {
            let parsed = unless("off", text, ClusterConfig::from_seeds);
            set(&mut config.cluster, parsed)
        })
        .with_flag("seeds"),
    Key::new("cluster.secret.file", "off", "FILE|off",
        "File with the secret that all nodes share, at least 16 characters; required unless every \
         RPC address is loopback",
        |config, text| {
            let file = unless("off", text, path)?;
            change(config, |cluster| cluster.secret_file = file);
            Ok(())
        }),
    Key::new("cluster.secret.accepted.file", "off", "FILE|off",
        "File with a second secret that is accepted from other nodes, to change the secret one \
         node at a time",
        |config, text| {
            let file = unless("off", text, path)?;
            change(config, |cluster| cluster.accepted_secret_file = file);
            Ok(())
        }),
    Key::new("cluster.witness", "false", "true|false",
        "Be the third voter of two gateways: serve no clients, keep only the records that one of \
         them lacks, and use 64 MB unless memory is set",
        |config, text| set(&mut config.is_witness, boolean(text)))
        .with_flag("witness"),
    Key::new("cluster.two.voters", "false", "true|false",
        "In a cluster of two nodes, acknowledge only what both have; either failure then stops \
         writes. Otherwise the second node is a standby",
        |config, text| set(&mut config.has_two_voters, boolean(text)))
        .with_flag("two-voters"),
    Key::new("cluster.protocol.version", "auto", "NUMBER|auto",
        "Keeps the cluster from raising its protocol version above this, so that an upgrade can be \
         rolled back; auto raises it when all nodes are upgraded",
        |config, text| {
            let version = unless("auto", text, |text| number(text, 1, u16::MAX));
            set(&mut config.protocol_version_max, version)
        }),
    Key::new("rpc.listen", "auto", "HOST:PORT",
        "Address of the listener for other nodes; auto is all interfaces with the port of the \
         first seed. Unless kafka.listen is set, a cluster of several machines serves Kafka on \
         this host too",
        |config, text| {
            if let Some(listen) = unless("auto", text, |text| listen_address(text, RPC))? {
                change(config, |cluster| cluster.listen = listen);
            }
            Ok(())
        }),
    Key::new("rpc.advertise", "auto", "HOST:PORT",
        "Address that other nodes connect to; auto is rpc.listen, with the address from which this \
         machine reaches the seeds in place of 0.0.0.0",
        |config, text| {
            let port = config.cluster.as_ref().map(|cluster| cluster.listen.port);
            let parse = |text: &str| advertised(text, port.unwrap_or(RPC.port));
            let advertise = unless("auto", text, parse)?;
            change(config, |cluster| cluster.advertise = advertise);
            Ok(())
        }),
    Key::new("broker.rack", "off", "NAME|off",
        "Rack of this node, as clients see it in the cluster's metadata",
        |config, text| set(&mut config.rack, rack(text)))
        .with_flag("rack"),
];

fn change(config: &mut Config, change: impl FnOnce(&mut ClusterConfig)) {
    if let Some(cluster) = &mut config.cluster {
        change(cluster);
    }
}

fn advertised(text: &str, listen_port: u16) -> Result<HostPort, String> {
    let address = url(text, RPC.schemes)?.remote(listen_port)?;
    if is_unspecified(&address) {
        return Err(format!(
            "nodes cannot connect to `{address}`; give a name or an address of this machine"
        ));
    }
    Ok(address)
}

/// Only `off` itself is no rack: `0` and `no` are ordinary names.
fn rack(text: &str) -> Result<Option<String>, String> {
    let name = clean(text);
    if name.is_empty() || name.len() > RACK_BYTES_MAX || name.contains(char::is_control) {
        return Err(expected("a name of up to 255 bytes", text));
    }
    Ok((name != "off").then(|| name.to_owned()))
}
