//! Whether the next start would accept the configuration as it is on the disk now.

use std::net::{IpAddr, TcpListener};
use std::sync::Mutex;

use daemon_cli::command::tools::access;
use daemon_config::check::check_memory;
use daemon_config::load::Flags;
use daemon_config::passwords::{Stamp, stamp};
use daemon_config::tls::file_set::FileSet;
use daemon_config::{Config, ConfigError, Position, environment, last_run};
use daemon_node::peers::Resolver;
use daemon_runtime::data_directory::inspect;
use daemon_runtime::lock::lock;
use health::node::StartProblem;

use super::choose_memory_and_shards;
use super::named_files::{self, Fault};

/// A configuration, and the state of the files that it names.
type Inputs = (Config, Vec<Option<Stamp>>);

pub(super) struct NextStart {
    flags: Flags,
    running: Config,
    /// The configuration came from a pipe, which cannot be read again.
    is_piped: bool,
    /// The last check of the named files. It compiles modules, so it runs only after a change.
    checked: Mutex<(Inputs, Result<Vec<Fault>, Position>)>,
}

impl NextStart {
    pub(super) fn new(flags: Flags, running: Config, faults: &[Fault]) -> Self {
        let mut files = running.files.iter().filter_map(|file| file.metadata().ok());
        Self {
            flags,
            is_piped: files.any(|file| !file.is_file()),
            checked: Mutex::new((inputs(running.clone()), Ok(faults.to_vec()))),
            running,
        }
    }

    /// The key or the line that would be refused, or else the damaged files. The cause is left
    /// out: it may quote a password, and the verdict goes to other machines.
    pub(super) fn problem(&self) -> Option<StartProblem> {
        let checked = match self.is_piped {
            true => self.check_files(self.running.clone()),
            false => self.check(),
        };
        match checked {
            Ok(damaged) => (!damaged.is_empty()).then_some(StartProblem::Damaged(damaged)),
            Err(position) => Some(StartProblem::Refused(position.to_string())),
        }
    }

    /// Returns the damaged files.
    fn check(&self) -> Result<Vec<String>, Position> {
        let variables = environment::as_text(std::env::vars_os());
        let loaded = variables.and_then(|all| last_run::load(&self.flags, &all));
        let loaded = loaded.map_err(ConfigError::into_position)?;
        let config = loaded.config;
        if config != self.running {
            let (memory_bytes, shards) = choose_memory_and_shards(&config);
            check_memory(&config, memory_bytes, shards)
                .map_err(|fault| Position::key(fault.key))?;
            self.check_addresses(&config)?;
            self.check_directory(&config)?;
        }
        let mut damaged = self.check_files(config)?;
        damaged.extend(loaded.damaged.iter().map(|file| file.display().to_string()));
        Ok(damaged)
    }

    fn check_files(&self, config: Config) -> Result<Vec<String>, Position> {
        let (inputs, mut checked) = (inputs(config), lock(&self.checked));
        if checked.0 != inputs {
            let result = named_files::check(&inputs.0, &Resolver::load(&inputs.0.data_dir));
            *checked = (inputs, result.map_err(ConfigError::into_position));
        }
        let faults = checked.1.clone()?.into_iter();
        Ok(faults.filter_map(|fault| fault.place).collect())
    }

    /// Binds each new address for a moment. Names are left out, since a lookup may take minutes.
    fn check_addresses(&self, config: &Config) -> Result<(), Position> {
        let held = || self.running.listen_addresses().map(|(_, address)| address);
        for (key, address) in config.listen_addresses() {
            if let Ok(host) = address.host.parse::<IpAddr>()
                && held().all(|one| one != address)
            {
                let is_own_port = held().any(|one| one.port == address.port);
                let port = if is_own_port { 0 } else { address.port };
                drop(TcpListener::bind((host, port)).map_err(|_| Position::key(key))?);
            }
        }
        Ok(())
    }

    fn check_directory(&self, config: &Config) -> Result<(), Position> {
        let owner = |one: &Config| (one.data_dir.clone(), one.node_id, one.cluster.is_some());
        let is_changed = owner(config) != owner(&self.running);
        match is_changed && inspect(&config.data_dir, config.directory_owner()).is_err() {
            true => Err(Position::text(
                "data.dir does not fit node.id or cluster.seeds",
            )),
            false => Ok(()),
        }
    }
}

fn inputs(config: Config) -> Inputs {
    let of_sets = FileSet::all(&config).flat_map(|files| files.stamps());
    let stamps = access::named_files(&config)
        .map(stamp)
        .chain(of_sets)
        .collect();
    (config, stamps)
}
