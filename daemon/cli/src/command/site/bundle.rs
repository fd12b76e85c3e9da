//! A bundle: the files of one machine, as a tar archive with the layout of `/etc/sluice`.
//!
//! Invariant         only the names in [`FILES`] are read, written or removed.
//! Layout            docs/formats/site.md

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use config::value::printable;
use serde_json::{Value, json};

use super::plan::Node;

/// Where the service reads its configuration.
pub(super) const DIRECTORY: &str = "/etc/sluice";

pub(super) const MANIFEST: &str = "site/node.json";
pub(super) const SECRET: &str = "site/cluster.secret";
pub(super) const AUTHORITY: &str = "site/ca.pem";
pub(super) const CERTIFICATE: &str = "site/gateway.pem";
pub(super) const KEY: &str = "site/gateway.key";
pub(super) const CENTRE_AUTHORITY: &str = "site/centre-ca.pem";
pub(super) const CENTRE_CERTIFICATE: &str = "site/centre.pem";
pub(super) const CENTRE_KEY: &str = "site/centre.key";
pub(super) const CENTRE_PASSWORD: &str = "site/centre.password";
pub(super) const MIRROR: &str = "conf.d/10-site-mirror.toml";
pub(super) const SETTINGS: &str = "conf.d/10-site-settings.toml";
pub(super) const NODE: &str = "conf.d/10-site.toml";

/// All names, in the order of installation: a file comes before the configuration that names it.
pub(super) const FILES: [&str; 12] = [
    MANIFEST,
    SECRET,
    AUTHORITY,
    CERTIFICATE,
    KEY,
    CENTRE_AUTHORITY,
    CENTRE_CERTIFICATE,
    CENTRE_KEY,
    CENTRE_PASSWORD,
    MIRROR,
    SETTINGS,
    NODE,
];

/// Largest file in a bundle, in bytes; enough for all public authorities.
pub(super) const FILE_BYTES_MAX: u64 = 1 << 20;

/// The last entry: the CRC-32 of the others. Tar itself protects only its headers.
const CHECKSUM: &str = "site/checksum";

/// Largest archive in bytes.
pub(super) const ARCHIVE_BYTES_MAX: u64 = 16 << 20;

/// The absolute path of a file on a gateway.
pub(super) fn installed(name: &str) -> String {
    format!("{DIRECTORY}/{name}")
}

/// Whether only root and the service may read the file.
pub(super) fn is_secret(name: &str) -> bool {
    [SECRET, KEY, CENTRE_KEY, CENTRE_PASSWORD].contains(&name)
}

/// The files of one machine, by name.
#[derive(Clone, Default)]
pub(super) struct Bundle(pub(super) BTreeMap<&'static str, String>);

/// Whose a bundle is.
pub(super) struct Manifest {
    pub(super) site: String,
    pub(super) node: Node,
}

impl Manifest {
    pub(super) fn encode(&self) -> String {
        let document = json!({ "format": 1, "site": self.site, "node": self.node.to_string() });
        format!("{document:#}\n")
    }

    fn decode(text: &str) -> Option<Self> {
        let document: Value = serde_json::from_str(text).ok()?;
        let manifest = Self {
            site: printable(document.get("site")?.as_str()?),
            node: Node::parse(document.get("node")?.as_str()?).ok()?,
        };
        (document.get("format")?.as_u64() == Some(1)).then_some(manifest)
    }
}

impl Bundle {
    /// Its files for `conf.d`, as they would be below `directory`.
    pub(super) fn configuration(&self, directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
        let file = |name| Some((directory.join(name), self.0.get(name)?.clone().into_bytes()));
        [MIRROR, SETTINGS, NODE]
            .into_iter()
            .filter_map(file)
            .collect()
    }

    /// The archive. It is valid UTF-8, as its headers and all its files are.
    pub(super) fn encode(&self, seconds: u64) -> io::Result<String> {
        let mut archive = tar::Builder::new(Vec::new());
        let checksum = self.checksum();
        for (name, text) in self.0.iter().chain([(&CHECKSUM, &checksum)]) {
            let mut header = tar::Header::new_ustar();
            header.set_size(u64::try_from(text.len()).unwrap_or(u64::MAX));
            header.set_mode(if is_secret(name) { 0o600 } else { 0o644 });
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(seconds);
            archive.append_data(&mut header, name, text.as_bytes())?;
        }
        String::from_utf8(archive.into_inner()?).map_err(io::Error::other)
    }

    /// Reads an archive. The error says what is wrong with it.
    pub(super) fn decode(bytes: &[u8]) -> Result<(Self, Manifest), String> {
        const CORRUPT: &str = "it is incomplete, or no bundle of `sluice site init`; copy it again";
        let (mut bundle, mut checksum) = (Self::default(), None);
        let mut archive = tar::Archive::new(bytes);
        for entry in archive.entries().map_err(|_| CORRUPT)? {
            let mut entry = entry.map_err(|_| CORRUPT)?;
            let found = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            let mut text = String::new();
            entry.read_to_string(&mut text).map_err(|_| CORRUPT)?;
            match FILES.into_iter().find(|name| *name == found) {
                Some(name) => drop(bundle.0.insert(name, text)),
                None if found == CHECKSUM => checksum = Some(text),
                None => {
                    let found = printable(&found);
                    return Err(format!(
                        "it holds `{found}`, which no bundle of this release has"
                    ));
                }
            }
        }
        if checksum != Some(bundle.checksum()) || !bundle.0.contains_key(NODE) {
            return Err(CORRUPT.to_owned());
        }
        let manifest = bundle
            .0
            .get(MANIFEST)
            .and_then(|text| Manifest::decode(text));
        let manifest = manifest.ok_or("it is of a newer release; upgrade this machine first")?;
        Ok((bundle, manifest))
    }

    fn checksum(&self) -> String {
        let mut crc = flate2::Crc::new();
        for (name, text) in &self.0 {
            crc.update(name.as_bytes());
            crc.update(text.as_bytes());
        }
        format!("{:08x}\n", crc.sum())
    }
}
