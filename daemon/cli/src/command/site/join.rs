//! `sluice site join`: installs a bundle and restarts the service.
//!
//! Invariants        1. nothing is written before the bundle has loaded together with the machine's
//!                      other configuration files.
//!                   2. the data directory is never touched.

use std::fs::{self, Permissions};
use std::io;
use std::net::UdpSocket;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use clap::Args;
use daemon_client::local_socket::local_config;
use daemon_config::bundle::fit::{adapt, awaits_former_name, files_with, load_with, overridden};
use daemon_config::bundle::plan::Node;
use daemon_config::bundle::{INSTALLATION, new_installation};
use daemon_config::listener::exposures;
use daemon_config::load::check_contents;
use daemon_config::local_ports::without_image_listener;
use daemon_config::{Config, machine_name, text_file};
use daemon_console::terminal::{complain, show};
use daemon_runtime::data_directory::{
    DataDirectoryError, inspect, keeps_local_ports, read_renewal,
};
use fleet::bundle::{
    ARCHIVE_BYTES_MAX, AUTHORITY, Bundle, DIRECTORY, FILES, MANIFEST, MIRROR, Manifest, NODE,
    SECRET, SETTINGS, is_secret,
};
use fleet::bundle_modules::BundleModules;
use fleet::renewal::Renewals;
use health::text::printable;

use super::init::remove_if_present;
use super::used_image::Machine;
use super::{failed, modules, service};
use crate::command::client::CommandError;
use crate::command::{path_parser, tls};

const EXAMPLES: &str = "\
Exits with 0 also if the node still waits for others, and says for which.

Examples:
  sudo sluice site join gw1.tar
  ssh gw2 sudo sluice site join - < plant-7/gw2.tar
  sudo sluice site join plant-7/gw3.tar --root /mnt/card";

const ALREADY_CLUSTERED: &str = "it is for a single gateway, and this machine is in a cluster; if \
    it is the last node, set `cluster` to true in the site's site.json and make new bundles";

/// Arguments of `sluice site join`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct JoinArguments {
    /// This machine's bundle from `sluice site init`, or - for standard input
    #[arg(value_parser = path_parser())]
    bundle: PathBuf,
    /// Install into the system that is mounted here, and restart nothing
    #[arg(long, value_name = "DIR", value_parser = path_parser())]
    root: Option<PathBuf>,
    /// Install a bundle that seems to be for another machine or site, or has another secret
    #[arg(long)]
    force: bool,
    /// Send the records that the machine has stored for another site or use as this site's
    #[arg(long)]
    keep_records: bool,
}

impl JoinArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let refused = |reason| CommandError::Usage(format!("{}: {reason}", self.bundle.display()));
        let (mut bundle, manifest, modules) = self.read().map_err(refused)?;
        let directory = self.path(Path::new(DIRECTORY));
        let mut notes = adapt(&mut bundle, &directory);
        let checked = self.check(&bundle, &manifest);
        checked.map_err(|reason| refused(format!("{reason}; nothing was changed")))?;
        notes.extend(close_image_listener(&directory).map_err(failed)?);
        self.install(&bundle, &modules).map_err(failed)?;
        let config = load_with(&bundle, &directory).map_err(failed)?;
        notes.extend(overridden(&bundle, &directory));
        notes.extend(self.open_listeners(&config));
        notes.extend(self.missing_modules(&config));
        notes.into_iter().for_each(complain);
        let site = printable(&manifest.site);
        show(format_args!(
            "Installed {} of site {site}.\n",
            manifest.node_name()
        ));
        match self.root {
            Some(_) => Ok(()),
            None => service::restart(&config).map_err(failed),
        }
    }

    /// An absolute path of the system that is set up.
    fn path(&self, absolute: &Path) -> PathBuf {
        let relative = absolute.strip_prefix("/").unwrap_or(absolute);
        self.root
            .as_deref()
            .unwrap_or_else(|| Path::new("/"))
            .join(relative)
    }

    fn read(&self) -> Result<(Bundle, Manifest, BundleModules), String> {
        if self.bundle.is_dir() {
            return Err(describe_directory(&self.bundle));
        }
        let bytes = match self.bundle == Path::new("-") {
            true => text_file::read_bytes(io::stdin().lock(), ARCHIVE_BYTES_MAX),
            false => text_file::read_bytes(text_file::open(&self.bundle)?, ARCHIVE_BYTES_MAX),
        }?;
        let (modules, rest) = BundleModules::split_off(&bytes)?;
        let (bundle, manifest) = Bundle::decode(rest)?;
        Ok((bundle, manifest, modules))
    }

    /// A line for each module that the system still lacks.
    fn missing_modules(&self, config: &Config) -> Vec<String> {
        let tables = config.transforms.iter();
        let missing = tables
            .filter(|table| table.definition.builtin.is_none() && !self.path(&table.file).exists());
        Vec::from_iter(missing.map(|table| {
            let (file, name) = (table.file.display(), &table.definition.name);
            format!("warning: this machine lacks {file}, which transform {name} needs")
        }))
    }

    /// A line for each listener that other machines reach without a login or without TLS, and one
    /// for the ports that close. In a container, this command has the broker's variables, which
    /// override the files.
    fn open_listeners(&self, of_files: &Config) -> Vec<String> {
        let is_this_system = self.path(Path::new("/")) == Path::new("/");
        let with_variables = is_this_system.then(local_config).flatten();
        let config = with_variables.unwrap_or(of_files);
        let are_kept = keeps_local_ports(&self.path(&config.data_dir)).unwrap_or(false);
        let mut lines = exposures(config);
        lines.extend(config.local_ports.closed_note().filter(|_| !are_kept));
        lines
    }

    fn check(&self, bundle: &Bundle, manifest: &Manifest) -> Result<(), String> {
        if let Some(root) = self.root.as_ref().filter(|root| !root.join("etc").is_dir()) {
            return Err(format!("--root: {} has no directory etc", root.display()));
        }
        let directory = self.path(Path::new(DIRECTORY));
        let node = Node::parse(&manifest.node)?;
        let config = load_with(bundle, &directory)?;
        let inspected = inspect(&self.path(&config.data_dir), config.directory_owner());
        if matches!(inspected, Err(DataDirectoryError::Clustered { .. })) {
            return Err(ALREADY_CLUSTERED.to_owned());
        }
        if !self.keep_records {
            let machine = Machine {
                data_directory: &self.path(&config.data_dir),
                sites: installed_sites(&directory),
                is_image: self
                    .root
                    .as_deref()
                    .is_some_and(|root| root != Path::new("/")),
            };
            machine.check_records(&manifest.site)?;
        }
        if self.force {
            return Ok(());
        }
        let replaces = |name: &str| {
            let installed = fs::read_to_string(directory.join(name)).ok();
            let new = bundle.0.get(name).map(|text| text.trim());
            installed.is_some_and(|old| Some(old.trim()) != new)
        };
        if replaces(SECRET) && !has_renewed_secret(&self.path(&config.data_dir), bundle) {
            return Err(
                "this machine has the secret of another site or of an earlier cluster, and would \
                 lose its cluster; to replace the secret, add --force"
                    .to_owned(),
            );
        }
        // The bundle of a witness has no authority.
        if bundle.0.contains_key(AUTHORITY) && replaces(AUTHORITY) {
            return Err(format!(
                "its certificate authority differs from {}, so clients that trust that file could \
                 no longer connect; make the bundle in the site's original directory, or add \
                 --force and give every client the new ca.pem",
                directory.join(AUTHORITY).display()
            ));
        }
        check_renamed(&directory, &node, &config)?;
        if self.root.is_some() || is_this_machine(&node) {
            return Ok(());
        }
        let line = format!(
            "it is for {}, but this machine is {} and does not have that address",
            node.address(),
            machine_name()
        );
        if config.cluster.is_some() {
            return Err(format!("{line}; behind address translation, add --force"));
        }
        complain(format!("{line}; clients must reach it there"));
        Ok(())
    }

    fn install(&self, bundle: &Bundle, modules: &BundleModules) -> Result<(), String> {
        let directory = self.path(Path::new(DIRECTORY));
        for one in [
            directory.clone(),
            directory.join("site"),
            directory.join("conf.d"),
        ] {
            if !one.is_dir() {
                let created = fs::create_dir(&one).and_then(|()| set_mode(&one, 0o755));
                created.map_err(|error| format!("{}: {error}; is sudo missing?", one.display()))?;
            }
        }
        modules::install(modules, &directory)?;
        let group = tls::service_group(&self.path(Path::new("/etc/group")));
        if group.is_none() {
            complain("there is no group sluice, so only this user can read the keys");
        }
        for name in FILES {
            let Some(text) = bundle.0.get(name) else {
                continue;
            };
            let file = directory.join(name);
            tls::write(&file, text, if is_secret(name) { 0o600 } else { 0o644 })?;
            if is_secret(name) && group.is_some() {
                let shared = chown(&file, None, group).and_then(|()| set_mode(&file, 0o640));
                let synced = shared.and_then(|()| fs::File::open(&file)?.sync_all());
                synced.map_err(|error| format!("{}: {error}", file.display()))?;
            }
        }
        let mut stale = FILES
            .into_iter()
            .rev()
            .filter(|name| !bundle.0.contains_key(name));
        stale.try_for_each(|name| remove_if_present(&directory.join(name)))?;
        tls::write(&directory.join(INSTALLATION), &new_installation(), 0o644)
    }
}

/// Deletes `kafka.listen` if the main file is the container image's. Returns a line for the
/// operator.
fn close_image_listener(directory: &Path) -> Result<Option<String>, String> {
    let file = directory.join("sluice.toml");
    let text = fs::read_to_string(&file).unwrap_or_default();
    let Some(closed) = without_image_listener(&text) else {
        return Ok(None);
    };
    tls::write(&file, &closed, 0o644)?;
    let file = file.display();
    Ok(Some(format!(
        "the image's default kafka.listen has no login, so it was deleted from {file}"
    )))
}

/// The error for a directory in place of a bundle.
fn describe_directory(directory: &Path) -> String {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let files = entries.map(|entry| entry.path());
    let bundles = files.filter(|file| file.extension().is_some_and(|ending| ending == "tar"));
    let bundles = bundles.map(|file| file.display().to_string());
    format!(
        "this is a directory, so name this machine's bundle; {}",
        daemon_config::hint::choices("bundles", bundles)
    )
}

/// Refuses to make a cluster of a machine and its own former name.
fn check_renamed(directory: &Path, node: &Node, config: &Config) -> Result<(), String> {
    match installed_node(directory) {
        Some((old, old_config)) if awaits_former_name((&old, &old_config), (node, config)) => {
            Err(format!(
                "this machine is installed as {old}, which the bundle expects as another machine \
                 of a cluster; to rename it, run `sluice site init DIRECTORY --nodes {new} \
                 --remove {old}` and install the new bundle; if this is a copy of the card of \
                 {old}, add --force",
                old = old.name,
                new = node.name,
            ))
        }
        Some(_) | None => Ok(()),
    }
}

/// The node of the installed bundle, with its configuration.
fn installed_node(directory: &Path) -> Option<(Node, Config)> {
    let manifest = Manifest::decode(&fs::read_to_string(directory.join(MANIFEST)).ok()?)?;
    let mut installed = Bundle::default();
    for name in [MIRROR, SETTINGS, NODE] {
        if let Ok(text) = fs::read_to_string(directory.join(name)) {
            installed.0.insert(name, text);
        }
    }
    let config = check_contents(&installed.configuration(directory)).ok()?;
    Some((Node::parse(&manifest.node).ok()?, config))
}

/// Whether a renewal has already given the machine the cluster secret of this bundle.
fn has_renewed_secret(data_directory: &Path, bundle: &Bundle) -> bool {
    let entries = read_renewal(data_directory).unwrap_or_default();
    let rotation = entries.and_then(|entries| Renewals::decode(&entries)?.rotation);
    rotation.is_some_and(|rotation| bundle.get(SECRET).map(str::trim) == Some(&rotation.own))
}

/// The site of the installed bundle, or without one the names under which the machine mirrors.
fn installed_sites(directory: &Path) -> Vec<String> {
    let manifest = fs::read_to_string(directory.join(MANIFEST)).ok();
    if let Some(manifest) = manifest.as_deref().and_then(Manifest::decode) {
        return vec![manifest.site];
    }
    // Files that cannot be read prove no name.
    let files = files_with(&Bundle::default(), directory).unwrap_or_default();
    let mirrors = check_contents(&files).unwrap_or_default().mirrors;
    mirrors.iter().map(|mirror| mirror.site_name()).collect()
}

fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Whether this machine has the node's address, or else its name.
fn is_this_machine(node: &Node) -> bool {
    let mut addresses = daemon_runtime::lookups::resolve(node.address(), 0)
        .into_iter()
        .flatten();
    let machine = machine_name().to_ascii_lowercase();
    addresses.any(|address| UdpSocket::bind(address).is_ok())
        || machine.split('.').next() == node.name.split('.').next()
}
