//! How a bundle fits the other configuration files of its machine, at a join and at a renewal.

use std::fs;
use std::path::{Path, PathBuf};

use fleet::bundle::{Bundle, FILES, MIRROR, NODE};
use kafka_lite::order::StableSort;

use super::plan::Node;
use crate::Config;
use crate::listener::{ListenerConfig, ListenerProtocol};
use crate::load::{check_contents, default_files, overridden_keys};

/// The line of a node's configuration that bounds its disk, unless the operator sets the key.
pub const DISK_LIMIT: &str = "storage.bytes.max = \"auto\"\n";

/// The line of a new site's nodes that makes an open admin port read-only.
pub const NO_REMOTE_CHANGES: &str = "admin.remote.changes = false";

/// The defaults of a node's file that the site's other files replace. Those are read earlier.
#[derive(Clone, Copy, Debug, Default)]
pub struct Overrides {
    /// In place of [`DISK_LIMIT`].
    pub has_disk_limit: bool,
    /// In place of [`NO_REMOTE_CHANGES`].
    pub allows_remote_changes: bool,
}

impl Overrides {
    /// For a node's file without any of these defaults.
    pub const ALL: Self = Self {
        has_disk_limit: true,
        allows_remote_changes: true,
    };

    /// Those that these files have.
    pub fn of(files: &[(PathBuf, Vec<u8>)]) -> Self {
        let default = [(
            PathBuf::from("default"),
            NO_REMOTE_CHANGES.as_bytes().to_vec(),
        )];
        let config = check_contents(&[default.as_slice(), files].concat());
        Self {
            has_disk_limit: sets_disk_limit(files),
            allows_remote_changes: config.is_ok_and(|config| config.admin_allows_remote_changes),
        }
    }
}

/// Whether a file sets `storage.bytes.max` to a size or to `off`.
fn sets_disk_limit(files: &[(PathBuf, Vec<u8>)]) -> bool {
    let default = [(PathBuf::from("default"), DISK_LIMIT.as_bytes().to_vec())];
    check_contents(&[default.as_slice(), files].concat())
        .is_ok_and(|config| !config.is_storage_bytes_max_auto)
}

/// Leaves out the defaults of the bundle that the files in `directory` replace. Returns lines for
/// the operator.
pub fn adapt(bundle: &mut Bundle, directory: &Path) -> Vec<String> {
    keep_disk_limit(bundle, directory);
    keep_listeners(bundle, directory)
}

/// The bundle's default must not override a limit in the machine's own files.
fn keep_disk_limit(bundle: &mut Bundle, directory: &Path) {
    let mut without = bundle.clone();
    without
        .0
        .entry(NODE)
        .and_modify(|text| *text = text.replace(DISK_LIMIT, ""));
    if files_with(&without, directory).is_ok_and(|files| sets_disk_limit(&files)) {
        *bundle = without;
    }
}

/// The bundle's configuration files and the machine's own, in the order in which they are read.
///
/// # Errors
/// One of them cannot be read.
pub fn files_with(bundle: &Bundle, directory: &Path) -> Result<Vec<(PathBuf, Vec<u8>)>, String> {
    let main = directory.join("sluice.toml");
    let mut files = bundle.configuration(directory);
    for file in default_files(&main).map_err(|error| error.to_string())? {
        if FILES.iter().all(|name| directory.join(name) != file) {
            let bytes = fs::read(&file).map_err(|error| format!("{}: {error}", file.display()))?;
            files.push((file, bytes));
        }
    }
    files.stable_sort_by_key(|(file, _)| (*file != main, file.clone()));
    Ok(files)
}

/// Leaves out each listener of the bundle whose port the machine already serves with the same
/// protocol, since its clients may depend on that certificate. Returns a line for each.
fn keep_listeners(bundle: &mut Bundle, directory: &Path) -> Vec<String> {
    // A configuration with an error is reported by the check that follows.
    let load = |files: Vec<(PathBuf, Vec<u8>)>| check_contents(&files).unwrap_or_default();
    // The machine's files may refer to the mirror.
    let mut only_mirror = bundle.clone();
    only_mirror.0.retain(|name, _| *name == MIRROR);
    let own = load(files_with(&only_mirror, directory).unwrap_or_default());
    let (wanted, mut notes) = (load(bundle.configuration(directory)), Vec::new());
    let Some(text) = bundle.0.get_mut(NODE) else {
        return notes;
    };
    for offered in &wanted.listeners {
        // The nodes of a cluster find each other's Kafka listeners by name.
        let needs_name = offered.protocol == ListenerProtocol::Kafka && wanted.cluster.is_some();
        let is_in_its_place = |kept: &&ListenerConfig| {
            (kept.protocol, kept.listen.port) == (offered.protocol, offered.listen.port)
                && (!needs_name || kept.name == offered.name)
        };
        if let Some(kept) = own.listeners.iter().find(is_in_its_place) {
            *text = without_listener(text, &offered.name);
            notes.push(format!(
                "port {} keeps this machine's listener {}, with its own certificate and login, in \
                 place of the bundle's {}",
                kept.listen.port, kept.name, offered.name
            ));
        }
    }
    notes
}

/// A line for each key of the bundle that a later file of the machine overrides.
pub fn overridden(bundle: &Bundle, directory: &Path) -> impl Iterator<Item = String> + use<> {
    let all = files_with(bundle, directory).unwrap_or_default();
    let keys = overridden_keys(&bundle.configuration(directory), &all).into_iter();
    keys.map(|(key, place)| format!("{key} of the bundle has no effect, because {place} sets it"))
}

/// The configuration that the service would have with the bundle.
///
/// # Errors
/// The bundle has an error, or conflicts with the other files.
pub fn load_with(bundle: &Bundle, directory: &Path) -> Result<Config, String> {
    let own = bundle.configuration(directory);
    let wanted = check_contents(&own).map_err(|error| error.to_string())?;
    let files = files_with(bundle, directory)?;
    let config = check_contents(&files).map_err(|error| {
        format!(
            "it does not fit the other files in {}: {error}",
            directory.display()
        )
    })?;
    let membership = |config: &Config| {
        let cluster = config.cluster.clone();
        cluster.map(|cluster| (cluster.seeds, cluster.secret_file))
    };
    match membership(&config) == membership(&wanted) {
        true => Ok(config),
        false => Err(format!(
            "another file in {} sets cluster.seeds or cluster.secret.file; remove those keys",
            directory.display()
        )),
    }
}

/// Whether a machine that is installed as one node would become a node that was added later, and
/// wait for its own former name. One that was given a neighbour's bundle knows both already.
pub fn awaits_former_name(installed: (&Node, &Config), offered: (&Node, &Config)) -> bool {
    let is_seed = |node: &Node, config: &Config| {
        let mut seeds = config.cluster.iter().flat_map(|cluster| &cluster.seeds);
        seeds.any(|seed| seed.host == node.address())
    };
    let (old_node, old_config) = installed;
    let (new_node, new_config) = offered;
    old_node.name != new_node.name
        && old_node.address() != new_node.address()
        && is_seed(old_node, new_config)
        && !is_seed(new_node, old_config)
}

/// A node's configuration without the listener of this name.
fn without_listener(configuration: &str, name: &str) -> String {
    let (header, first_line) = ("\n[[listener]]\n", format!("name = \"{name}\"\n"));
    let kept = configuration
        .split(header)
        .filter(|table| !table.starts_with(&first_line));
    Vec::from_iter(kept).join(header)
}
