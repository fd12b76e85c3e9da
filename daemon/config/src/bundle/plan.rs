//! The machines of a site, and the configuration that follows for each. It does no I/O.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use fleet::PublicKey;
use fleet::bundle::{CERTIFICATE, KEY, SECRET, installed};
use serde_json::{Value, json};

use super::fit::{DISK_LIMIT, NO_REMOTE_CHANGES, Overrides};
use crate::HostPort;
use crate::value::{KAFKA, RPC, url};

/// Nodes that a cluster admits.
const NODES_MAX: usize = 14;

const KAFKA_TLS_PORT: u16 = 9093;
const MQTT_TLS_PORT: u16 = 8883;

/// One machine: `NAME[=ADDRESS[+OTHER...]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// It also names its bundle.
    pub name: String,
    /// The first is where nodes and clients connect; all are in the certificate.
    hosts: Vec<String>,
}

impl Node {
    /// Reads that form.
    ///
    /// # Errors
    /// As [`host`].
    pub fn parse(text: &str) -> Result<Self, String> {
        let (name, hosts) = match text.split_once('=') {
            Some((name, hosts)) => (name, hosts.split('+').map(host).collect()),
            None => (text, Ok(Vec::new())),
        };
        Ok(Self {
            name: host(name)?,
            hosts: hosts?,
        })
    }

    /// Where nodes and clients connect.
    pub fn address(&self) -> &str {
        self.hosts.first().unwrap_or(&self.name)
    }

    /// What its certificate is valid for, beginning with its name.
    pub fn certificate_hosts(&self) -> Vec<String> {
        let mut hosts = vec![self.name.clone()];
        // Raspberry Pi OS announces this name.
        let local = (!self.name.contains(['.', ':'])).then(|| format!("{}.local", self.name));
        let loopback = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
        for host in self.hosts.iter().cloned().chain(local).chain(loopback) {
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        hosts
    }

    fn at(&self, port: u16) -> String {
        let host = self.address().to_owned();
        HostPort { host, port }.to_string()
    }

    fn all_interfaces(&self, port: u16) -> String {
        match self.address().contains(':') {
            true => format!("[::]:{port}"),
            false => format!("0.0.0.0:{port}"),
        }
    }

    /// A node that is named again without an address keeps the one that it has.
    fn update(&mut self, named: &Self) {
        if !named.hosts.is_empty() {
            self.hosts.clone_from(&named.hosts);
        }
    }
}

impl fmt::Display for Node {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.hosts.is_empty() {
            true => formatter.write_str(&self.name),
            false => write!(formatter, "{}={}", self.name, self.hosts.join("+")),
        }
    }
}

/// A name or an address for a certificate.
///
/// # Errors
/// It is neither, or has a port.
pub fn host_without_port(text: &str) -> Result<String, String> {
    let address = url(text, &[])?;
    match address.port {
        None => address.remote(KAFKA.port).map(|address| address.host),
        Some(_) => Err("expected a name or an address without a port".to_owned()),
    }
}

/// A name or an address in lower case. It also names a file.
///
/// # Errors
/// Other machines cannot connect to it.
pub fn host(text: &str) -> Result<String, String> {
    let host = host_without_port(text)?.to_ascii_lowercase();
    let is_any = host == "0" || host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    match is_any || host.starts_with(['.', '-']) || host.contains('%') {
        true => Err(format!("other machines cannot connect to `{host}`")),
        false => Ok(host),
    }
}

/// A site, as `site.json` stores it.
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts about one site"
)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The prefix of its topics at the centre.
    pub name: String,
    /// The nodes that store records, in the order of the seeds.
    pub gateways: Vec<Node>,
    /// The third voter of two gateways.
    pub witness: Option<Node>,
    /// It has had more than one node. A member's data directory never runs as a single node again.
    pub is_cluster: bool,
    /// Its gateways get [`DISK_LIMIT`]. A site of release 0.2.0 does not begin to delete records.
    pub limits_disk: bool,
    /// Its nodes get [`NO_REMOTE_CHANGES`]. The scripts of a site from before 0.6.0 keep working.
    pub restricts_admin: bool,
    /// No run has named two nodes, so all may be names of one machine.
    pub may_be_one_machine: bool,
    /// The public keys whose orders its gateways obey.
    pub fleet_keys: Vec<PublicKey>,
    /// The serial of its bundles.
    pub serial: u64,
    /// A fingerprint of each address and login at the centre that its bundles have had.
    pub logins: Vec<u32>,
    /// `fleet_keys` before their last change.
    pub previous_fleet_keys: Vec<PublicKey>,
    /// The site's earlier users at the centre, the newest first.
    pub previous_users: Vec<String>,
    /// The addresses of the nodes of its last theft.
    pub stolen: Vec<String>,
}

fn key_texts(keys: &[PublicKey]) -> Vec<String> {
    keys.iter().map(PublicKey::to_string).collect()
}

/// A list of strings in `site.json`, which earlier releases may have left out.
fn list<T: FromStr>(document: &Value, field: &str) -> Option<Vec<T>> {
    let items = document.get(field).and_then(Value::as_array);
    let parse = |item: &Value| item.as_str()?.parse::<T>().ok();
    items.into_iter().flatten().map(parse).collect()
}

impl Plan {
    /// The text of `site.json`.
    pub fn encode(&self) -> String {
        let gateways: Vec<String> = self.gateways.iter().map(Node::to_string).collect();
        let document = json!({
            "format": 1,
            "name": self.name,
            "gateways": gateways,
            "witness": self.witness.as_ref().map(Node::to_string),
            "cluster": self.is_cluster,
            "limits_disk": self.limits_disk,
            "restricts_admin": self.restricts_admin,
            "may_be_one_machine": self.may_be_one_machine,
            "fleet_keys": key_texts(&self.fleet_keys),
            "serial": self.serial,
            "logins": self.logins,
            "previous_fleet_keys": key_texts(&self.previous_fleet_keys),
            "previous_users": self.previous_users,
            "stolen": self.stolen,
        });
        format!("{document:#}\n")
    }

    /// `None` if the text is corrupt or of a newer release.
    pub fn decode(text: &str) -> Option<Self> {
        let document: Value = serde_json::from_str(text).ok()?;
        let node = |value: &Value| Node::parse(value.as_str()?).ok();
        let gateways = document.get("gateways")?.as_array()?.iter().map(node);
        let witness = document.get("witness")?;
        let logins = document.get("logins").cloned().map(serde_json::from_value);
        let plan = Self {
            serial: document.get("serial").and_then(Value::as_u64).unwrap_or(0),
            logins: logins.transpose().ok()?.unwrap_or_default(),
            fleet_keys: list(&document, "fleet_keys")?,
            previous_fleet_keys: list(&document, "previous_fleet_keys")?,
            previous_users: list(&document, "previous_users")?,
            stolen: list(&document, "stolen")?,
            name: document.get("name")?.as_str()?.to_owned(),
            gateways: gateways.collect::<Option<_>>()?,
            witness: match witness.is_null() {
                true => None,
                false => Some(node(witness)?),
            },
            is_cluster: document.get("cluster")?.as_bool()?,
            restricts_admin: document.get("restricts_admin") == Some(&Value::Bool(true)),
            may_be_one_machine: document.get("may_be_one_machine") == Some(&Value::Bool(true)),
            limits_disk: document.get("limits_disk") == Some(&Value::Bool(true)),
        };
        (document.get("format")?.as_u64() == Some(1)).then_some(plan)
    }

    /// The gateways, then the witness, which must not be the first seed.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.gateways.iter().chain(&self.witness)
    }

    /// Whether this node is the witness.
    pub fn is_witness(&self, node: &Node) -> bool {
        self.witness.as_ref() == Some(node)
    }

    /// Removes, adds and updates nodes. The others stay, in their order.
    ///
    /// # Errors
    /// The result is not a valid site.
    pub fn change(
        &mut self,
        removed: &[String],
        gateways: &[Node],
        witness: Option<&Node>,
    ) -> Result<(), String> {
        let names_several = gateways.len() > 1 || witness.is_some();
        self.may_be_one_machine = (self.may_be_one_machine || !self.is_cluster) && !names_several;
        // This completes a rename. The site stays a cluster if several nodes remain.
        if self.may_be_one_machine && !gateways.is_empty() && !removed.is_empty() {
            self.is_cluster = false;
        }
        for name in removed {
            if self.nodes().all(|node| node.name != *name) {
                return Err(format!("--remove: the site has no node {name}"));
            }
            self.gateways.retain(|node| node.name != *name);
            self.witness = self.witness.take().filter(|node| node.name != *name);
        }
        let named = gateways.iter().chain(witness).map(|node| &*node.name);
        if let Some(name) = first_repeated(named.chain(removed.iter().map(String::as_str))) {
            return Err(format!("{name} is named twice"));
        }
        for named in gateways {
            match self
                .gateways
                .iter_mut()
                .find(|node| node.name == named.name)
            {
                Some(node) => node.update(named),
                None => self.gateways.push(named.clone()),
            }
        }
        if let Some(named) = witness {
            let node = self.witness.get_or_insert_with(|| named.clone());
            if node.name != named.name {
                let name = &node.name;
                return Err(format!("--witness: the site has one; add --remove {name}"));
            }
            node.update(named);
        }
        self.is_cluster |= self.nodes().count() > 1;
        // A cluster that has shrunk to one node was a real one.
        self.may_be_one_machine &= !self.is_cluster || self.nodes().count() > 1;
        self.check()
    }

    /// The gateways that a `--nodes` with these nodes leaves out, and the one that it adds, if that
    /// looks like a corrected name.
    pub fn possible_rename<'a>(&'a self, named: &'a [Node]) -> Option<(Vec<&'a Node>, &'a Node)> {
        let lacks = |nodes: &[Node], node: &Node| nodes.iter().all(|other| other.name != node.name);
        let new = named.iter().find(|node| lacks(&self.gateways, node))?;
        let old = Vec::from_iter(self.gateways.iter().filter(|node| lacks(named, node)));
        let names_all =
            named.len() == self.gateways.len() || self.may_be_one_machine && named.len() == 1;
        (names_all && !old.is_empty()).then_some((old, new))
    }

    fn check(&self) -> Result<(), String> {
        if self.gateways.is_empty() {
            return Err("--nodes: a site needs at least one gateway".to_owned());
        }
        if self.witness.is_some() && self.gateways.len() < 2 {
            return Err("--witness: a witness needs two gateways".to_owned());
        }
        if self.nodes().count() > NODES_MAX {
            return Err(format!("--nodes: a site has at most {NODES_MAX} nodes"));
        }
        if let Some(name) = first_repeated(self.nodes().map(|node| &*node.name)) {
            return Err(format!("{name} cannot be both a gateway and the witness"));
        }
        match first_repeated(self.nodes().map(Node::address)) {
            Some(address) => Err(format!(
                "two nodes have the address {address}; to rename a node, add --remove OLD-NAME"
            )),
            None => Ok(()),
        }
    }

    /// The node's own file in `conf.d`. Names and addresses hold nothing that TOML would escape.
    pub fn configuration(&self, node: &Node, overrides: Overrides) -> String {
        let mut lines = vec![format!(
            "# {}, from `sluice site init`. Every `sluice site join` replaces this file.",
            node.name
        )];
        if self.is_cluster {
            let seeds: Vec<String> = self.nodes().map(|member| member.at(RPC.port)).collect();
            lines.extend([
                format!("cluster.seeds = \"{}\"", seeds.join(",")),
                format!("cluster.secret.file = \"{}\"", installed(SECRET)),
                format!("rpc.listen = \"{}\"", node.all_interfaces(RPC.port)),
                format!("rpc.advertise = \"{}\"", node.at(RPC.port)),
            ]);
        }
        if self.restricts_admin && !overrides.allows_remote_changes {
            lines.push(NO_REMOTE_CHANGES.to_owned());
        }
        if self.is_witness(node) {
            lines.push("cluster.witness = true".to_owned());
        } else {
            if self.limits_disk && !overrides.has_disk_limit {
                lines.push(DISK_LIMIT.trim_end().to_owned());
            }
            if !self.fleet_keys.is_empty() {
                lines.push(format!(
                    "fleet.keys = {}",
                    json!(key_texts(&self.fleet_keys))
                ));
            }
            lines.extend(listener(node, "kafka", KAFKA_TLS_PORT));
            lines.push(format!("advertise = \"{}\"", node.at(KAFKA_TLS_PORT)));
            lines.extend(listener(node, "mqtt", MQTT_TLS_PORT));
        }
        lines.join("\n") + "\n"
    }
}

fn listener(node: &Node, protocol: &str, port: u16) -> [String; 7] {
    [
        "\n[[listener]]".to_owned(),
        format!("name = \"{protocol}-tls\""),
        format!("protocol = \"{protocol}\""),
        "authentication = \"sasl\"".to_owned(),
        format!("tls.certificate = \"{}\"", installed(CERTIFICATE)),
        format!("tls.key = \"{}\"", installed(KEY)),
        format!("listen = \"{}\"", node.all_interfaces(port)),
    ]
}

fn first_repeated<'a>(mut names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let mut seen = std::collections::BTreeSet::new();
    names.find(|name| !seen.insert(*name))
}
