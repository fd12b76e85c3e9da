//! The mirror of a new site, as `sluice site init` writes it and as `mirror.to` abbreviates it.

use mirror_state::SiteSpelling;

use crate::mirror::{MirrorConfig, SCHEMES, site};
use crate::site::quoted;
use crate::value::{KAFKA, broker_addresses, unless};
use crate::{Config, HostPort, machine_name};

/// The mirror's name. Both ways use the same one, so that its progress carries over.
pub const NAME: &str = "headquarters";

/// The key that stands for such a mirror.
pub const KEY: &str = "mirror.to";

/// The key for the `site` of every mirror that has none.
pub const SITE_KEY: &str = "site.name";

/// The default of `kafka.listen` if the centre has the usual port on this machine.
pub(crate) const LISTEN_BESIDE_CENTRE: &str = "127.0.0.1:19092";

/// Where a new mirror sends its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Centre {
    /// Some of its brokers.
    pub bootstrap: Vec<HostPort>,
    /// Whether connections use TLS.
    pub has_tls: bool,
}

impl Centre {
    /// Reads a value of [`KEY`]; `None` for `off`.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, String> {
        unless("off", text, Self::parse_addresses)
    }

    fn parse_addresses(text: &str) -> Result<Self, String> {
        let urls = broker_addresses(text, &SCHEMES)?;
        let has_scheme = |scheme| urls.iter().any(|url| url.scheme.as_deref() == Some(scheme));
        if has_scheme("sasl_ssl") || has_scheme("sasl_plaintext") {
            return Err("a login needs `sluice site init`, or a [[mirror]] in a file".to_owned());
        }
        let has_tls = has_scheme("ssl");
        if has_tls && has_scheme("plaintext") {
            return Err("the addresses have both SSL:// and PLAINTEXT://".to_owned());
        }
        let addresses = urls.into_iter().map(|url| url.remote(KAFKA.port));
        let bootstrap = addresses.collect::<Result<_, _>>()?;
        Ok(Self { bootstrap, has_tls })
    }

    /// Whether it listens where a broker on this machine does by default.
    pub(crate) fn has_default_listener(&self) -> bool {
        self.bootstrap.iter().any(|address| {
            let is_local =
                address.is_loopback() || address.host.eq_ignore_ascii_case(&machine_name());
            is_local && address.port == KAFKA.port
        })
    }

    /// The `[[mirror]]` table as TOML. It names `headers`, whose default in 0.8.0 is binary.
    pub fn mirror_table(&self, site: Option<&str>) -> String {
        let addresses = self.bootstrap.iter();
        let addresses = addresses.map(|address| quoted(&address.to_string()));
        let bootstrap = Vec::from_iter(addresses).join(", ");
        let mut lines = vec![
            "[[mirror]]".to_owned(),
            format!("name = {}", quoted(NAME)),
            format!("bootstrap = [{bootstrap}]"),
        ];
        if let Some(site) = site {
            lines.push(format!("site = {}", quoted(site)));
        }
        lines.push(r#"target = "{site}.{topic}""#.to_owned());
        lines.push(r#"headers = "text""#.to_owned());
        lines.push(r#"status.interval = "5m""#.to_owned());
        if self.has_tls {
            lines.push(r#"security.protocol = "SSL""#.to_owned());
        }
        lines.join("\n") + "\n"
    }
}

/// Reads a value of [`SITE_KEY`]; `None` for `auto`.
pub(crate) fn parse_site(text: &str) -> Result<Option<String>, String> {
    unless("auto", text, site)
}

impl MirrorConfig {
    /// `bootstrap`, in the type that clients take.
    pub fn bootstrap_addresses(&self) -> Vec<HostPort> {
        let addresses = self.bootstrap.iter().map(|address| HostPort {
            host: address.host.clone(),
            port: address.port,
        });
        addresses.collect()
    }

    /// The name of a topic at the centre, unless release 0.1.0 has chosen the site's spelling.
    pub fn target_of(&self, topic: &str) -> String {
        let site = SiteSpelling::default().label(&self.site_name());
        self.target.of(&site, topic)
    }
}

impl Config {
    /// The centre's topics for the MQTT messages that match `filter`, in the order of the rules.
    /// `*` stands for a part that depends on the message.
    pub fn mirrored_mqtt_topics(&self, mirror: &MirrorConfig, filter: &str) -> Vec<String> {
        let mut topics = Vec::new();
        for stored in self.mqtt_rules.targets(filter) {
            let target = mirror.target_of(&stored.topic);
            if mirror.priority_of(&stored.topic).is_some() && !topics.contains(&target) {
                topics.push(target);
            }
        }
        topics
    }
}
