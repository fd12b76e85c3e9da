//! Who a data directory belongs to, as its marker `sluice.meta` says it.
//!
//! Layout            docs/formats/data-directory.md

use uuid::Uuid;

use super::features::{ALWAYS_REQUIRED, EARLIER_FEATURES, LATER_FEATURES};

/// First line of the marker.
const TITLE: &str = "sluice data directory";

/// Format of a single node's directory.
const FORMAT_SINGLE: &str = "3";

/// Format of a cluster member's directory.
const FORMAT_MEMBER: &str = "4";

/// The same two from releases up to 0.7.0, until they stored transactions, packed segments or a
/// tiered log.
const OLD_FORMAT_SINGLE: &str = "1";
const OLD_FORMAT_MEMBER: &str = "2";

const FORMATS: [&str; 4] = [
    OLD_FORMAT_SINGLE,
    OLD_FORMAT_MEMBER,
    FORMAT_SINGLE,
    FORMAT_MEMBER,
];

/// Precedes each required feature in the line of the format. Releases before 0.5.0 would skip a
/// further line, but they refuse an unknown format.
const FEATURE_SEPARATOR: &str = "+";

/// Who a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Identifier of the cluster, as Kafka's clients see it: 22 characters.
    pub cluster_id: String,
    /// Number of the broker.
    pub node_id: u32,
    /// Tells this directory from an earlier or copied one of the same broker.
    pub incarnation: Uuid,
    /// In a cluster, the node that founded it: the first voter of the controller's log.
    pub founder: Option<u32>,
    /// In a cluster, the machine name of the founder: the default site name on every member.
    pub site: Option<String>,
    /// For a replacement, the `node.id` of its configuration, which an earlier node has used up.
    pub configured_id: Option<u32>,
    /// The features that a release must have to open the directory, besides those of 0.8.0.
    pub required_features: Vec<String>,
    /// Whether a node with logins keeps its default ports, which have none. `None` in a directory
    /// that a release up to 0.8.0 has run last.
    pub keeps_local_ports: Option<bool>,
}

impl Identity {
    /// That of a new directory: a cluster of its own.
    pub fn new(node_id: u32) -> Self {
        Self {
            cluster_id: kafka_lite::primitive::Uuid(Uuid::new_v4().into_bytes()).to_string(),
            node_id,
            incarnation: Uuid::new_v4(),
            founder: None,
            site: None,
            configured_id: None,
            required_features: Vec::new(),
            keeps_local_ports: Some(false),
        }
    }

    /// That of the first member of a new cluster.
    pub fn of_founder(node_id: u32, incarnation: Uuid, site: &str) -> Self {
        let single = Self {
            incarnation,
            ..Self::new(node_id)
        };
        single.into_founder(site)
    }

    /// That of a single node that becomes the first member of its cluster.
    #[must_use]
    pub fn into_founder(self, site: &str) -> Self {
        Self {
            founder: Some(self.node_id),
            // It must fit one line of the marker.
            site: Some(site.replace(char::is_control, "_")),
            ..self
        }
    }

    /// The text of the marker.
    pub(super) fn encode(&self) -> String {
        let Self {
            cluster_id,
            node_id,
            incarnation,
            founder,
            site,
            configured_id,
            required_features,
            keeps_local_ports,
        } = self;
        let site = site.as_deref().unwrap_or_default();
        let format = founder.map_or(FORMAT_SINGLE, |_| FORMAT_MEMBER);
        let mut format = format!("{format}{FEATURE_SEPARATOR}{ALWAYS_REQUIRED}");
        for name in required_features {
            format.push_str(FEATURE_SEPARATOR);
            format.push_str(name);
        }
        let member = founder.map_or_else(String::new, |id| format!("founder={id}\nsite={site}\n"));
        let configured =
            configured_id.map_or_else(String::new, |id| format!("configured.id={id}\n"));
        let ports = match keeps_local_ports {
            Some(true) => "local.ports=kept\n",
            Some(false) => "local.ports=closed\n",
            None => "",
        };
        with_checksum(&format!(
            "{TITLE}\nformat={format}\ncluster.id={cluster_id}\nnode.id={node_id}\n\
             incarnation={incarnation}\n{member}{configured}{ports}"
        ))
    }

    /// Reads a marker; the error ends a sentence that begins with the name of the file.
    pub(super) fn decode(text: &str) -> Result<Self, String> {
        let unknown = |format: &str| {
            format!(
                "has format {format}, this version reads formats 1 to 4; use the version that \
                 wrote it"
            )
        };
        if let Some(format) = newer_format(text) {
            return Err(unknown(format));
        }
        let mut lines = checked_body(text)?.lines();
        if lines.next() != Some(TITLE) {
            return Err("was not written by Sluice".to_owned());
        }
        let mut field = |name: &str| {
            let line = lines.next().and_then(|line| line.strip_prefix(name));
            line.ok_or_else(|| format!("lacks `{name}`"))
        };
        check_features(text)?;
        let (format, required_features) = split_format(field("format=")?);
        if !FORMATS.contains(&format) {
            return Err(unknown(format));
        }
        let cluster_id = field("cluster.id=")?.to_owned();
        let node_id = field("node.id=")?.parse().map_err(|_| "has no node id")?;
        let incarnation = field("incarnation=")?
            .parse()
            .map_err(|_| "has no incarnation")?;
        let founder = match format {
            OLD_FORMAT_MEMBER | FORMAT_MEMBER => {
                Some(field("founder=")?.parse().map_err(|_| "has no founder")?)
            }
            _ => None,
        };
        let site = founder.map(|_| field("site=")).transpose()?;
        let ports = (lines.clone()).find_map(|line| line.strip_prefix("local.ports="));
        Ok(Self {
            cluster_id,
            node_id,
            incarnation,
            founder,
            site: site.map(str::to_owned),
            configured_id: lines.find_map(|line| line.strip_prefix("configured.id=")?.parse().ok()),
            required_features,
            keeps_local_ports: ports.map(|value| value == "kept"),
        })
    }
}

/// The number in the value of `format=`, and the required features that release 0.8.0 lacks.
fn split_format(value: &str) -> (&str, Vec<String>) {
    let Some((number, names)) = value.split_once(FEATURE_SEPARATOR) else {
        return (value, Vec::new());
    };
    let names = names.split(FEATURE_SEPARATOR);
    let later = names.filter(|name| !EARLIER_FEATURES.contains(name));
    (number, later.map(str::to_owned).collect())
}

/// Refuses an intact marker that names an unknown feature, whatever its other lines are. The error
/// is like that of [`Identity::decode`].
pub(super) fn check_features(text: &str) -> Result<(), String> {
    let Some(value) = text.lines().find_map(|line| line.strip_prefix("format=")) else {
        return Ok(());
    };
    let (_, mut unknown) = split_format(value);
    unknown.retain(|name| !LATER_FEATURES.contains(&name.as_str()));
    if unknown.is_empty() {
        return Ok(());
    }
    Err(format!(
        "requires features that this release does not have ({}); start the release that wrote it, \
         and stop using them before a rollback",
        unknown.join(", ").escape_debug()
    ))
}

/// What is wrong with a marker that is corrupt. One of another release is not, whatever it holds.
pub(super) fn corruption(text: &str) -> Option<&'static str> {
    let fault = checked_body(text).err();
    fault.filter(|_| newer_format(text).is_none())
}

/// The format of a marker that a later release wrote, which may have another length and checksum.
/// If the checksum fits a known format, the digit itself is corrupt.
fn newer_format(text: &str) -> Option<&str> {
    let rest = text.strip_prefix(TITLE)?.strip_prefix("\nformat=")?;
    let (format, rest) = rest.split_once('\n')?;
    let is_newer = format.parse::<u32>().is_ok_and(|number| number > 4);
    let fits = |known| checked_body(&format!("{TITLE}\nformat={known}\n{rest}")).is_ok();
    (is_newer && !FORMATS.into_iter().any(fits)).then_some(format)
}

/// Appends the line with the checksum.
pub(super) fn with_checksum(body: &str) -> String {
    let crc = crc32c::crc32c(body.as_bytes());
    format!("{body}crc32c={crc:08x}\n")
}

/// The text before the line with the checksum, if that matches.
pub(super) fn checked_body(text: &str) -> Result<&str, &'static str> {
    let (body, _) = text.rsplit_once("crc32c=").ok_or("has no checksum")?;
    if text != with_checksum(body) {
        return Err("is corrupt: checksum mismatch");
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::{Identity, corruption};

    #[test]
    fn a_marker_of_a_later_format_says_so() {
        let text = Identity::new(1).encode();
        let text = text.replace("format=3+extended-rules", "format=5");
        let body = text.split("crc32c=").next().unwrap();
        let crc = crc32c::crc32c(body.as_bytes());
        let error = Identity::decode(&format!("{body}crc32c={crc:08x}\n")).unwrap_err();
        assert!(error.contains("has format 5"), "{error}");
    }

    #[test]
    fn every_flipped_bit_is_corruption_and_a_later_layout_is_not() {
        for feature in [None, Some("new")] {
            let mut identity = Identity::new(1).into_founder("site");
            identity
                .required_features
                .extend(feature.map(str::to_owned));
            let marker = identity.encode();
            for bit in 0..marker.len() * 8 {
                let mut bytes = marker.clone().into_bytes();
                bytes[bit >> 3] ^= 1 << (bit & 7);
                let text = String::from_utf8_lossy(&bytes);
                assert!(corruption(&text).is_some(), "{text}");
            }
        }
        let later = "sluice data directory\nformat=5\nsha256=00\n";
        assert_eq!(corruption(later), None);
        let error = Identity::decode(later).unwrap_err();
        assert!(error.contains("has format 5"), "{error}");
    }
}
