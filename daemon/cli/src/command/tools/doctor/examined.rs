//! The configuration of the broker that runs on this machine: its file, flags and variables.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use admin_api::site::Export;
use daemon_config::load::{self, Flags, Setting};
use daemon_config::site::recorded_keys::RecordedKeys;
use daemon_config::site::{confine, is_site_key};
use daemon_config::{Config, keys};
use health::Finding;
use kafka_lite::order::CollectByInsert;
use rustix::process::geteuid;

use super::super::Target;
use super::super::broker::{Process, Snapshot};
use daemon_config::place::is_flag_or_variable;

const NAME: &str = "configuration";

/// Keys that a finding names.
const NAMED_KEYS_MAX: usize = 5;

/// The configuration that a command examines.
pub(in crate::command::tools) struct Examined {
    /// Where it is from.
    pub(in crate::command::tools) target: Target,
    pub(in crate::command::tools) config: Result<Config, String>,
    /// Why it is not the configuration in force, although that was wanted.
    pub(super) mismatch: Option<Finding>,
}

impl Examined {
    /// Loads what the broker's next start would, unless `target` names another file or no broker
    /// runs here. `values` override the broker's own.
    ///
    /// The process moves to the broker's working directory, where its relative paths start.
    pub(in crate::command::tools) fn load(
        target: &Target,
        broker: Option<&Snapshot>,
        values: Vec<(&'static str, String)>,
    ) -> Self {
        let as_given = |mismatch| Self {
            target: target.clone(),
            config: target.load(values.clone()).map(|(config, _)| config),
            mismatch,
        };
        let broker = broker.filter(|broker| broker.is_local());
        let process = broker.and_then(|broker| broker.process.as_ref());
        let Some((broker, process)) = broker.zip(process) else {
            return as_given(None);
        };
        // Older releases do not report it.
        let Some(directory) = &process.working_directory else {
            return as_given(None);
        };
        let file = process.config_file.as_ref().map(PathBuf::from);
        match (&target.config, &file) {
            (Some(named), used) if !is_same_file(named, used.as_deref()) => return as_given(None),
            (None, Some(used)) if !is_trusted(used) => {
                let used = used.display();
                let detail = format!("the broker runs with {used}, which is not examined here");
                let advice = format!("add --config {used}");
                return as_given(Some(Finding::warning(NAME, detail).advise(advice)));
            }
            _ => {}
        }
        let overridden: Vec<&str> = values.iter().map(|(key, _)| *key).collect();
        let flags = Flags {
            file: file.clone(),
            values: flags_and_variables(process).chain(values).collect(),
        };
        // If this user may not enter it, the checks name the files that are not found.
        drop(std::env::set_current_dir(directory));
        let loaded = load::load_with_settings(&flags, std::iter::empty());
        let settings = loaded.as_ref().ok().map(|(_, settings)| settings);
        Self {
            target: Target {
                config: file,
                admin: Some(broker.address.clone()),
            },
            mismatch: settings.and_then(|settings| changes(process, settings, &overridden)),
            config: loaded
                .map(|(config, _)| match process.site_revision {
                    Some(_) => with_applied_settings(config, broker),
                    None if config.mirrors.is_empty() => config,
                    None => with_recorded_keys(config, broker),
                })
                .map_err(|error| error.to_string()),
        }
    }
}

/// Applied settings take the place of those in the files. They come from whoever responds on the
/// admin port, so they are left out unless their files are ones that `sluice site apply` may name.
fn with_applied_settings(config: Config, broker: &Snapshot) -> Config {
    let applied = broker.get_json("/site").ok().and_then(|export: Export| {
        let mut applied = load::parse_site("export", export.text.as_bytes()).ok()?;
        confine::check(
            &applied.site_text,
            &[&config.site_text],
            &config.site_files_dir,
        )
        .ok()?;
        // An export lacks their variables, and the broker's verdict covers them.
        applied.transforms.clear();
        applied.complete_mirrors(config.site_name.as_deref(), RecordedKeys::default());
        config.resolve_site(&applied, None).ok()
    });
    applied.unwrap_or_else(|| config.with_site_of(&Config::default()))
}

/// An export shows the keys that the mirrors of the files keep from before an upgrade.
fn with_recorded_keys(mut config: Config, broker: &Snapshot) -> Config {
    let export: Option<Export> = broker.get_json("/site").ok();
    let recorded = export.and_then(|export| RecordedKeys::decode(export.text.as_bytes()));
    let site_name = config.site_name.clone();
    config.complete_mirrors(site_name.as_deref(), recorded.unwrap_or_default());
    config
}

fn is_same_file(named: &Path, used: Option<&Path>) -> bool {
    let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    used.is_some_and(|used| resolve(used) == resolve(named))
}

/// A configuration makes this command send passwords from files to other machines, and any local
/// user can answer on the admin port of a stopped broker.
fn is_trusted(file: &Path) -> bool {
    let owners = [0, geteuid().as_raw()];
    file.metadata()
        .is_ok_and(|file| file.is_file() && owners.contains(&file.uid()))
}

fn flags_and_variables(process: &Process) -> impl Iterator<Item = (&'static str, String)> {
    process.settings.iter().filter_map(|setting| {
        let key = keys::find(&setting.key)?;
        is_flag_or_variable(&setting.origin).then(|| (key.name, setting.value.clone()))
    })
}

/// Names the keys whose value in the files is not the one in force.
fn changes(process: &Process, loaded: &[Setting], overridden: &[&str]) -> Option<Finding> {
    // Defaults are left out, since they depend on the release.
    let reported = process.settings.iter();
    let in_force: BTreeMap<&str, &str> = reported
        .filter(|setting| setting.origin != "default")
        .map(|setting| (setting.key.as_str(), setting.value.as_str()))
        .collect_by_insert();
    let loaded = loaded.iter().filter(|setting| setting.origin != "default");
    let loaded: BTreeMap<&str, String> = loaded
        .map(|one| (&*one.key, one.shown_value()))
        .collect_by_insert();
    let keys: BTreeSet<&str> = in_force
        .keys()
        .chain(loaded.keys())
        .copied()
        .collect_by_insert();
    let is_changed = |key: &&str| {
        in_force.get(key).copied() != loaded.get(key).map(String::as_str)
            && !overridden.contains(key)
            && !(is_site_key(key) && process.site_revision.is_some())
    };
    let mut changed: Vec<&str> = keys.into_iter().filter(is_changed).collect();
    let advice = match changed.iter().all(|key| is_site_key(key)) {
        true => "the checks are about the files; reload or restart the broker to apply them",
        false => "the checks are about the files; restart the broker to apply them",
    };
    if changed.len() > NAMED_KEYS_MAX {
        changed.truncate(NAMED_KEYS_MAX);
        changed.push("and more");
    }
    let detail = format!(
        "the files have changed since the broker started: {}",
        changed.join(", ")
    );
    (!changed.is_empty()).then(|| Finding::warning(NAME, detail).advise(advice))
}
