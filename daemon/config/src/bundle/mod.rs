//! The bundle that this machine was installed from, and its renewals.
//!
//! Reading order     this file, [`overlay`], [`fit`], [`renewable`], [`renewal`], [`store`].
//!                   [`plan`], [`modules`] and [`theft`] are for the operator's directory.
//! Layout            docs/formats/site.md

pub mod fit;
pub mod modules;
pub mod overlay;
pub mod plan;
pub mod renewable;
pub mod renewal;
pub mod store;
pub mod theft;

use std::io::{self, ErrorKind};
use std::path::Path;

use daemon_runtime::data_directory::read_renewal;
use fleet::bundle::{
    Bundle, DIRECTORY, FILE_BYTES_MAX, FILES, MANIFEST, Manifest, NODE, ORDER_SECRET, installed,
};
use fleet::renewal::{Phase, Renewals, Secret, Status};
use transform::Definition;

use crate::load::{Flags, parse_contents};
use crate::{Config, text_file};

/// The file that identifies the last run of `sluice site join`. It is in no bundle.
pub const INSTALLATION: &str = "site/installation";

/// A text for [`INSTALLATION`]. It has a random line twice, so that damage is not taken for a join.
pub fn new_installation() -> String {
    format!("{}\n", uuid::Uuid::new_v4()).repeat(2)
}

/// The identifier of this installation; `None` if its file is missing or damaged.
pub fn installation() -> Option<String> {
    let text = read_installed(INSTALLATION).ok()?;
    let (first, second) = text.split_once('\n')?;
    (!first.is_empty() && first == second.trim_end()).then(|| first.to_owned())
}

/// Whether the configuration has the files of `sluice site join`.
pub fn is_installed(config: &Config) -> bool {
    config.files.contains(&installed(NODE).into())
}

fn read_installed(name: &str) -> Result<String, String> {
    let path = installed(name);
    let opened = text_file::open(Path::new(&path));
    let text = opened.and_then(|file| text_file::read(file, FILE_BYTES_MAX));
    text.map_err(|reason| format!("{path}: {reason}"))
}

/// The installed files that can be read, without any renewal.
pub fn installed_files() -> Bundle {
    let mut files = Bundle::default();
    for name in FILES {
        if let Ok(text) = read_installed(name) {
            files.0.insert(name, text);
        }
    }
    files
}

/// The renewed or else the installed text of a file; empty if the bundle has no such file.
///
/// # Errors
/// The file cannot be read.
pub fn text_in_force(name: &str) -> Result<String, String> {
    let path = installed(name);
    match text_file::renewed(Path::new(&path)) {
        Some(bytes) => text_file::decode(&bytes),
        None if matches!(Path::new(&path).try_exists(), Ok(false)) => Ok(String::new()),
        None => read_installed(name),
    }
}

/// The manifest of the newest bundle that the node has taken.
pub fn manifest() -> Option<Manifest> {
    Manifest::decode(&text_in_force(MANIFEST).ok()?)
}

/// The transforms that the installed bundle declares; none if it does not load by itself.
pub fn transforms() -> Vec<Definition> {
    let files = installed_files().configuration(Path::new(DIRECTORY));
    let loaded = parse_contents(&Flags::default(), &files, &[]);
    let tables = loaded.into_iter().flat_map(|(config, _)| config.transforms);
    tables.map(|table| table.definition).collect()
}

/// The key that decrypts this node's renewals, and seals its copy at the centre.
pub fn order_secret() -> Option<Secret> {
    Secret::parse(&read_installed(ORDER_SECRET).ok()?)
}

/// The renewals of this installation in the data directory at `root`.
///
/// # Errors
/// No copy of them is intact.
pub fn stored_renewals(root: &Path) -> io::Result<Renewals> {
    let stored = match read_renewal(root)? {
        Some(entries) => Renewals::decode(&entries).ok_or(ErrorKind::InvalidData)?,
        None => Renewals::default(),
    };
    Ok(stored.for_installation(installation().as_deref()))
}

/// What a node with these renewals reports to the fleet.
pub fn status(config: &Config, renewals: &Renewals) -> Status {
    let manifest = is_installed(config).then(manifest).flatten();
    let state = if !config.takes_orders() {
        Phase::NoOrders
    } else if manifest.is_none() || order_secret().is_none() {
        Phase::NoSecret
    } else if renewals.has_next_login() {
        // Only an attempt with that login can show that it is `Stored`.
        Phase::Refused
    } else {
        Phase::Proven
    };
    Status {
        state,
        name: (manifest.as_ref()).map(|manifest| manifest.node_name().to_owned()),
        bundle: manifest.map(|manifest| manifest.serial),
    }
}
