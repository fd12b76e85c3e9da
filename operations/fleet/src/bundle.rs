//! A bundle: the files of one machine, as a tar archive with the layout of `/etc/sluice`.
//!
//! Invariant         a bundle has only the names in [`FILES`], after its [`crate::bundle_modules`].
//! Layout            docs/formats/site.md

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// Where the service reads its configuration.
pub const DIRECTORY: &str = "/etc/sluice";

/// The [`Manifest`].
pub const MANIFEST: &str = "site/node.json";
/// The secret of the cluster.
pub const SECRET: &str = "site/cluster.secret";
/// The key that decrypts this node's renewals.
pub const ORDER_SECRET: &str = "site/order.secret";
/// The certificate of the site's authority.
pub const AUTHORITY: &str = "site/ca.pem";
/// The certificate of the node's listeners.
pub const CERTIFICATE: &str = "site/gateway.pem";
/// Its private key.
pub const KEY: &str = "site/gateway.key";
/// The authorities of the centre's certificate.
pub const CENTRE_AUTHORITY: &str = "site/centre-ca.pem";
/// The client certificate for the centre.
pub const CENTRE_CERTIFICATE: &str = "site/centre.pem";
/// Its private key.
pub const CENTRE_KEY: &str = "site/centre.key";
/// The password at the centre, or the secret of an OAuth client.
pub const CENTRE_PASSWORD: &str = "site/centre.password";
/// The password at the proxy.
pub const PROXY_PASSWORD: &str = "site/proxy.password";
/// The sensors' logins, as a Mosquitto password file.
pub const USERS: &str = "site/users";
/// The sensors' rights, as a Mosquitto ACL file.
pub const ACLS: &str = "site/acls";
/// The configuration of the mirror.
pub const MIRROR: &str = "conf.d/10-site-mirror.toml";
/// Further configuration for all gateways.
pub const SETTINGS: &str = "conf.d/10-site-settings.toml";
/// The configuration of this node.
pub const NODE: &str = "conf.d/10-site.toml";

/// All names, in the order of installation. A file precedes the configuration that names it, and
/// the users precede the manifest, whose serial starts their import.
pub const FILES: [&str; 16] = [
    USERS,
    ACLS,
    MANIFEST,
    SECRET,
    ORDER_SECRET,
    AUTHORITY,
    CERTIFICATE,
    KEY,
    CENTRE_AUTHORITY,
    CENTRE_CERTIFICATE,
    CENTRE_KEY,
    CENTRE_PASSWORD,
    PROXY_PASSWORD,
    MIRROR,
    SETTINGS,
    NODE,
];

/// The files that decide how a node reaches the centre.
pub const LOGIN_FILES: [&str; 7] = [
    CENTRE_AUTHORITY,
    CENTRE_CERTIFICATE,
    CENTRE_KEY,
    CENTRE_PASSWORD,
    PROXY_PASSWORD,
    MIRROR,
    SETTINGS,
];

/// Largest file in a bundle, in bytes; enough for all public authorities.
pub const FILE_BYTES_MAX: u64 = 1 << 20;

/// Largest archive in bytes, with its modules.
pub const ARCHIVE_BYTES_MAX: u64 = 128 << 20;

pub(crate) const CORRUPT: &str =
    "it is incomplete, or no bundle of `sluice site init`; copy it again";

/// The CRC-32 of the files before it. Tar itself protects only its headers.
const CHECKSUM: &str = "site/checksum";

/// The absolute path of a file on a gateway.
pub fn installed(name: &str) -> String {
    format!("{DIRECTORY}/{name}")
}

/// Whether only root and the service may read the file.
pub fn is_secret(name: &str) -> bool {
    let passwords = [CENTRE_PASSWORD, PROXY_PASSWORD, USERS];
    [SECRET, ORDER_SECRET, KEY, CENTRE_KEY].contains(&name) || passwords.contains(&name)
}

pub(crate) fn append_file(
    archive: &mut tar::Builder<Vec<u8>>,
    name: &str,
    bytes: &[u8],
    seconds: u64,
) -> io::Result<()> {
    let mut header = tar::Header::new_ustar();
    header.set_size(u64::try_from(bytes.len()).unwrap_or(u64::MAX));
    header.set_mode(if is_secret(name) { 0o600 } else { 0o644 });
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(seconds);
    archive.append_data(&mut header, name, bytes)
}

/// Files of one machine, by name. It has no `Debug`, so that no secret can reach a log.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Bundle(pub BTreeMap<&'static str, String>);

/// Whose a bundle is, and when it was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// [`Self::FORMAT`]
    pub format: u32,
    /// The name of the site.
    pub site: String,
    /// The node, as `NAME[=ADDRESS[+NAME...]]`.
    pub node: String,
    /// Milliseconds since 1970, above those of all earlier bundles of the site; 0 before 0.5.0.
    #[serde(default)]
    pub serial: u64,
    /// A fingerprint of each address and login at the centre that the site's bundles have had.
    #[serde(default)]
    pub logins: Vec<u32>,
    /// The addresses of the nodes that were stolen with the previous cluster secret.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stolen: Vec<String>,
}

impl Manifest {
    /// The only format so far.
    pub const FORMAT: u32 = 1;

    /// The text of its file.
    #[expect(
        clippy::expect_used,
        clippy::missing_panics_doc,
        reason = "it cannot fail"
    )]
    pub fn encode(&self) -> String {
        serde_json::to_string_pretty(self).expect("its maps have text keys") + "\n"
    }

    /// `None` if the text is corrupt or of a newer release.
    pub fn decode(text: &str) -> Option<Self> {
        let manifest: Self = serde_json::from_str(text).ok()?;
        (manifest.format == Self::FORMAT).then_some(manifest)
    }

    /// The name of the node, without its addresses.
    pub fn node_name(&self) -> &str {
        self.node.split('=').next().unwrap_or_default()
    }
}

impl Bundle {
    /// The text of a file.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The files whose names are wanted.
    #[must_use]
    pub fn select(&self, is_wanted: impl Fn(&str) -> bool) -> Self {
        let mut selected = self.clone();
        selected.0.retain(|name, _| is_wanted(name));
        selected
    }

    /// Its files for `conf.d`, as they would be below `directory`.
    pub fn configuration(&self, directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
        let file = |name| Some((directory.join(name), self.0.get(name)?.clone().into_bytes()));
        [MIRROR, SETTINGS, NODE]
            .into_iter()
            .filter_map(file)
            .collect()
    }

    /// The archive. It is valid UTF-8, as its headers and all its files are.
    ///
    /// Release 0.4.0 refuses an unknown name. So [`ORDER_SECRET`] follows in a second archive,
    /// which that release does not read.
    ///
    /// # Errors
    /// Those of the tar library.
    pub fn encode(&self, seconds: u64) -> io::Result<String> {
        let first = self.select(|name| name != ORDER_SECRET);
        let mut bytes = first.archive(&first.checksum(), seconds)?;
        if self.0.contains_key(ORDER_SECRET) {
            let second = self.select(|name| name == ORDER_SECRET);
            bytes.extend(second.archive(&self.checksum(), seconds)?);
        }
        String::from_utf8(bytes).map_err(io::Error::other)
    }

    fn archive(&self, checksum: &str, seconds: u64) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(Vec::new());
        let files = self.0.iter().map(|(name, text)| (*name, text.as_str()));
        for (name, text) in files.chain([(CHECKSUM, checksum)]) {
            append_file(&mut archive, name, text.as_bytes(), seconds)?;
        }
        archive.into_inner()
    }

    /// Reads an archive.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn decode(bytes: &[u8]) -> Result<(Self, Manifest), String> {
        let (mut bundle, mut checksum) = (Self::default(), None);
        let mut archive = tar::Archive::new(bytes);
        archive.set_ignore_zeros(true);
        for entry in archive.entries().map_err(|_| CORRUPT)? {
            let mut entry = entry.map_err(|_| CORRUPT)?;
            // A sparse entry could be far larger than its archive.
            if entry.size() > FILE_BYTES_MAX {
                return Err(CORRUPT.to_owned());
            }
            let found = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            let mut text = String::new();
            entry.read_to_string(&mut text).map_err(|_| CORRUPT)?;
            match FILES.into_iter().find(|name| *name == found) {
                Some(name) => drop(bundle.0.insert(name, text)),
                None if found == CHECKSUM => checksum = Some(text),
                None => {
                    let found = found.escape_debug();
                    return Err(format!(
                        "it holds `{found}`, which no bundle of this release has"
                    ));
                }
            }
        }
        if checksum != Some(bundle.checksum()) || !bundle.0.contains_key(NODE) {
            return Err(CORRUPT.to_owned());
        }
        let manifest = bundle.get(MANIFEST).and_then(Manifest::decode);
        let manifest = manifest.ok_or("it is of a newer release; upgrade this machine first")?;
        let needs_secret = manifest.serial > 0 && bundle.0.contains_key(CERTIFICATE);
        if needs_secret && !bundle.0.contains_key(ORDER_SECRET) {
            return Err(CORRUPT.to_owned());
        }
        Ok((bundle, manifest))
    }

    pub(crate) fn checksum(&self) -> String {
        let mut crc = flate2::Crc::new();
        for (name, text) in &self.0 {
            crc.update(name.as_bytes());
            crc.update(text.as_bytes());
        }
        format!("{:08x}\n", crc.sum())
    }
}
