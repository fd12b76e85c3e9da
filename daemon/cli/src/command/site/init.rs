//! `sluice site init`: keeps a site's directory, and writes a bundle for each of its machines.
//!
//! Invariants        1. the authority is never replaced, and a secret only after a theft.
//!                   2. nothing is written before the configuration of every node has loaded.
//!                   3. a login at the centre is kept before another takes its place.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use clap::Args;
use daemon_config::bundle::fit::Overrides;
use daemon_config::bundle::plan::{self, Node, Plan};
use daemon_config::bundle::{modules, theft};
use daemon_config::fleet::public_keys;
use daemon_config::load::check_contents;
use daemon_config::site::edits::login_fingerprint;
use daemon_config::value::unless;
use daemon_console::terminal::{complain, show};
use fleet::bundle::{
    ACLS, AUTHORITY, Bundle, CERTIFICATE, KEY, MANIFEST, MIRROR, Manifest, NODE, ORDER_SECRET,
    PROXY_PASSWORD, SECRET, SETTINGS, USERS,
};
use fleet::bundle_modules::BundleModules;
use fleet::renewal::Secret;
use security::kafka::management::bundle::Import;

use super::account::Creation;
use super::centre::{CENTRE_FILES, CentreArguments, random_secret, read_text};
use super::{failed, previous};
use crate::command::client::CommandError;
use crate::command::time::now_ms;
use crate::command::{path_parser, tls};

/// The stored [`Plan`].
const PLAN: &str = "site.json";

const EXAMPLES: &str = "\
A node is NAME, or NAME=ADDRESS if the machines cannot resolve each other's names. Further names for
its certificate follow with +.

Keep the directory, and keep it secret. A later run changes only what its flags name. Run it without
flags to renew the certificates, or after a change of mirror.toml, settings.toml, users or acls.
The bundles carry the modules that settings.toml names, from site-files in the directory.

Examples:
  sluice site init pump-2 --nodes gw1 --centre kafka.example.com:9093 --centre-admin admin
  sluice site init plant-7 --nodes gw1,gw2,gw3 --centre kafka.example.com:9093
  sluice site init plant-8 --nodes gw1=10.0.0.1,gw2=10.0.0.2 --witness panel=10.0.0.9
  sluice site init plant-7 --nodes gw4
  sluice site init plant-7 --centre-password-file new-password
  sluice site init plant-7 --stolen gw2 --centre-username plant-7-b --centre-admin admin";

/// No other node can give the replacement of a site's only gateway its users and topics.
const RESTORE_STEP: &str = "restore the backup on the replacement, for the sensors' users";

/// Arguments of `sluice site init`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct InitArguments {
    /// The site's directory, created if it does not exist; its name is the site's
    #[arg(value_parser = path_parser())]
    directory: PathBuf,
    /// Add or update these gateways, comma separated. To rename one, also --remove its old name
    #[arg(long, value_name = "NODE", value_delimiter = ',', value_parser = Node::parse)]
    nodes: Vec<Node>,
    /// A third voter for two gateways, which serves no clients
    #[arg(long, value_name = "NODE", value_parser = Node::parse)]
    witness: Option<Node>,
    /// Leave out these nodes from now on
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = plan::host)]
    remove: Vec<String>,
    /// Replace the secrets that these nodes had. They keep their names and addresses
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = plan::host)]
    stolen: Vec<String>,
    /// Obey orders that this public key verifies; repeat it for a spare key, or write `off`
    #[arg(long, value_name = "KEY")]
    fleet_key: Vec<String>,
    #[command(flatten)]
    centre: CentreArguments,
}

impl InitArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let mut plan = self.stored_plan().map_err(CommandError::Usage)?;
        let is_new = plan.gateways.is_empty();
        let mut shared = self.shared_files().map_err(CommandError::Usage)?;
        // The files of the directory may have been edited since the last bundles.
        let last = plan.gateways.iter().find_map(|node| self.last_bundle(node));
        let last = last.map_or_else(|| shared.clone(), |(bundle, _)| bundle);
        self.note_theft(&mut plan, &last)
            .map_err(CommandError::Usage)?;
        let rename_note = self.rename_note(&plan);
        let changed = plan.change(&self.remove, &self.nodes, self.witness.as_ref());
        changed.map_err(CommandError::Usage)?;
        if !self.fleet_key.is_empty() {
            let keys = unless("off", &self.fleet_key.join(","), public_keys);
            let keys =
                keys.map_err(|reason| CommandError::Usage(format!("--fleet-key: {reason}")))?;
            let keys = keys.unwrap_or_default();
            if keys != plan.fleet_keys {
                plan.previous_fleet_keys = std::mem::replace(&mut plan.fleet_keys, keys);
            }
        }
        self.centre
            .apply(&plan.name, &last, &mut shared)
            .map_err(CommandError::Usage)?;
        if self.is_gateway_stolen(&plan) {
            self.check_stolen_logins(&last, &shared)
                .map_err(CommandError::Usage)?;
        }
        plan.previous_users.splice(..0, theft::username(&last));
        plan.previous_users
            .retain(|user| Some(user) != theft::username(&shared).as_ref());
        plan.previous_users
            .retain(|user| Some(user) != self.centre.centre_admin.as_ref());
        let (overrides, modules) = self
            .check(&mut plan, &shared)
            .map_err(CommandError::Usage)?;
        let account = self
            .centre
            .log_in(&plan, &shared, |name| self.stored(name))?;
        if !is_new {
            previous::keep(&self.directory, plan.serial, &last, &shared).map_err(failed)?;
            self.replace_stolen_secrets(&plan).map_err(failed)?;
        }
        plan.serial = now_ms().unsigned_abs().max(plan.serial.saturating_add(1));
        self.write(&plan, &shared, overrides, &modules)
            .map_err(failed)?;
        let created = account.map_or(Ok(()), Creation::run);
        // The steps after a theft are shown in any case, because a repetition has no --stolen.
        if created.is_err() && self.stolen.is_empty() {
            return created;
        }
        self.centre
            .try_connection(&shared, |name| self.stored(name));
        show(self.summary(&plan, &shared, is_new));
        match self.stolen.is_empty() {
            true => show(self.next_steps(&plan)),
            false => show(self.steps_after_theft(&plan, &last, &shared)),
        }
        rename_note.into_iter().for_each(complain);
        created
    }

    fn rename_note(&self, plan: &Plan) -> Option<String> {
        let (old, new) = plan.possible_rename(&self.nodes)?;
        if !self.remove.is_empty() {
            let has_address = |node: &Node| node.address() != node.name;
            let old = old
                .iter()
                .find(|old| has_address(old) && !has_address(new))?;
            return Some(format!(
                "the certificate of {new} lacks the address of {}; if it is the same machine, run \
                 this again with only `--nodes {new}={}`",
                old.name,
                old.address(),
                new = new.name,
            ));
        }
        let old = Vec::from_iter(old.iter().map(|node| node.name.as_str())).join(",");
        Some(format!(
            "--nodes only adds, so {old} and {new} are now machines of one cluster. If you meant \
             to rename {old}, install no bundle yet, and run `sluice site init {} --nodes {new} \
             --remove {old}`",
            self.directory.display(),
            new = new.name,
        ))
    }

    /// The list of stolen nodes belongs to one change of the cluster secret.
    fn note_theft(&self, plan: &mut Plan, last: &Bundle) -> Result<(), String> {
        let secret = read_if_present(&self.stored(SECRET))?;
        let is_edited = last
            .get(SECRET)
            .is_some_and(|old| Some(old) != secret.as_deref());
        if is_edited || !self.stolen.is_empty() {
            for node in plan
                .nodes()
                .filter(|node| !self.stolen.contains(&node.name))
            {
                if plan.stolen.iter().any(|address| address == node.address()) {
                    complain(format_args!(
                        "{} was stolen before. If it has not been replaced yet, do not send these \
                         bundles: repeat this command with all stolen nodes, as in --stolen A,B, \
                         and another new login",
                        node.name
                    ));
                }
            }
            plan.stolen.clear();
        }
        for name in &self.stolen {
            let node = plan.nodes().find(|node| node.name == *name);
            let node = node.ok_or_else(|| format!("--stolen: the site has no node {name}"))?;
            plan.stolen.push(node.address().to_owned());
        }
        Ok(())
    }

    /// A witness has no secret but that of the cluster.
    fn is_gateway_stolen(&self, plan: &Plan) -> bool {
        let witness = plan.witness.as_ref().map(|node| &node.name);
        self.stolen.iter().any(|name| Some(name) != witness)
    }

    /// A card has the login of its installation, and that of its last renewal.
    fn check_stolen_logins(&self, last: &Bundle, shared: &Bundle) -> Result<(), String> {
        for login in previous::read_all(&self.directory)?.iter().chain([last]) {
            theft::check_login(login, shared).map_err(|reason| {
                format!("--stolen: {reason}; to correct only the login, leave out --stolen")
            })?;
        }
        Ok(())
    }

    /// The earlier secrets are kept, because the flag may have named the wrong node.
    fn replace_stolen_secrets(&self, plan: &Plan) -> Result<(), String> {
        for name in &self.stolen {
            previous::keep_file(&self.directory, plan.serial, &order_secret_name(name))?;
            remove_if_present(&self.order_secret_file(name))?;
        }
        if plan.is_cluster && !self.stolen.is_empty() {
            previous::keep_file(&self.directory, plan.serial, SECRET)?;
            tls::write(&self.stored(SECRET), &random_secret()?, 0o600)?;
        }
        Ok(())
    }

    fn steps_after_theft(&self, plan: &Plan, last: &Bundle, shared: &Bundle) -> String {
        let mut steps = Vec::new();
        let is_alone = plan.nodes().count() == 1;
        if !is_alone {
            steps.push(match plan.fleet_keys.is_empty() {
                true => "install the other nodes' bundles with `sluice site join --force`".into(),
                false => "run `sluice fleet join` until the other gateways are `proven`".into(),
            });
        }
        if self.is_gateway_stolen(plan) {
            steps.extend(theft::remaining_steps(last, shared, &plan.previous_users));
        }
        for name in self
            .stolen
            .iter()
            .filter(|name| !self.remove.contains(name))
        {
            if is_alone {
                // The last node of a cluster has the previous cluster secret in its backup.
                let force = if plan.is_cluster { " --force" } else { "" };
                steps.push(RESTORE_STEP.to_owned());
                steps.push(format!(
                    "then run `sudo sluice site join {name}.tar{force}` there, because the backup \
                     has the stolen secrets"
                ));
            } else {
                steps.push(format!("install {name}.tar on the replacement"));
            }
        }
        format!(
            "\nThe bundles have new secrets. Now:\n  {}\n",
            steps.join("\n  ")
        )
    }

    /// Says which site this is, because a run in the wrong directory makes a second one.
    fn summary(&self, plan: &Plan, shared: &Bundle, is_new: bool) -> String {
        let directory = self.directory.canonicalize();
        let directory = directory.as_deref().unwrap_or(&self.directory).display();
        let nodes = Vec::from_iter(plan.nodes().map(|node| node.name.as_str())).join(", ");
        let action = if is_new {
            "Created a NEW"
        } else {
            "Updated the"
        };
        let mut text = format!(
            "\n{action} site {} in {directory}, with {nodes}.\n",
            plan.name
        );
        if is_new && !shared.0.contains_key(MIRROR) && !shared.0.contains_key(SETTINGS) {
            text += "It has no mirror, so no records leave it; --centre adds one.\n\
                     If you meant to add to an existing site, do not join these bundles: delete \
                     this directory,\nand run the command again with the path of that site's \
                     directory.\n";
        }
        text
    }

    fn stored(&self, name: &str) -> PathBuf {
        stored_in(&self.directory, name)
    }

    fn bundle_file(&self, node: &str) -> PathBuf {
        self.directory.join(format!("{node}.tar"))
    }

    fn stored_plan(&self) -> Result<Plan, String> {
        let file = self.directory.join(PLAN);
        let Some(text) = read_if_present(&file)? else {
            let directory = self.directory.canonicalize();
            let directory = directory.as_deref().unwrap_or(&self.directory);
            let name = directory.file_name().and_then(|name| name.to_str());
            let name = name.ok_or("the directory needs a name, which becomes the site's")?;
            return Ok(Plan {
                name: name.to_owned(),
                limits_disk: true,
                restricts_admin: true,
                ..Plan::default()
            });
        };
        let plan = Plan::decode(&text);
        let plan =
            plan.ok_or_else(|| format!("{} is corrupt or of a newer release", file.display()))?;
        for name in [AUTHORITY]
            .into_iter()
            .chain(plan.is_cluster.then_some(SECRET))
        {
            if !self.stored(name).exists() {
                return Err(format!(
                    "{} is missing, and a new one would not match the site's; restore it, or take \
                     {name} from the newest bundle; a gateway's /etc/sluice may have an older one",
                    self.stored(name).display()
                ));
            }
        }
        Ok(plan)
    }

    /// What all gateways get.
    fn shared_files(&self) -> Result<Bundle, String> {
        let mut shared = Bundle::default();
        for name in shared_names() {
            if let Some(text) = read_if_present(&self.stored(name))? {
                shared.0.insert(name, text);
            }
        }
        let text = |name| shared.get(name).unwrap_or_default();
        Import::parse(text(USERS), text(ACLS))
            .map_err(|reason| format!("{}/{reason}", self.directory.display()))?;
        Ok(shared)
    }

    /// Loads the configuration of each node, and adds its login at the centre to the plan. Returns
    /// the defaults that the shared files replace, and the modules that they name.
    fn check(
        &self,
        plan: &mut Plan,
        shared: &Bundle,
    ) -> Result<(Overrides, BundleModules), String> {
        let mut login = None;
        let mut overrides = None;
        let mut transforms = Vec::new();
        let file = |name| Some((self.stored(name), shared.0.get(name)?.clone().into_bytes()));
        for node in plan.nodes() {
            let mut files: Vec<_> = [MIRROR, SETTINGS].into_iter().filter_map(file).collect();
            let own = self.bundle_file(&node.name).join(NODE);
            files.push((own, plan.configuration(node, Overrides::ALL).into_bytes()));
            let config = check_contents(&files).map_err(|error| error.to_string())?;
            overrides.get_or_insert_with(|| Overrides::of(&files));
            let first_mirror = config.mirrors.first().map(|mirror| &mirror.name);
            if let Some(mirror) = config.fleet.mirror.as_ref().or(first_mirror) {
                login = login_fingerprint(&config.site_text, mirror);
            }
            if !plan.is_witness(node) {
                transforms = config.transforms;
            }
        }
        if let Some(login) = login.filter(|login| !plan.logins.contains(login)) {
            plan.logins.push(login);
        }
        let modules = modules::collect(&self.directory, &transforms, complain)?;
        Ok((overrides.unwrap_or_default(), modules))
    }

    fn write(
        &self,
        plan: &Plan,
        shared: &Bundle,
        overrides: Overrides,
        modules: &BundleModules,
    ) -> Result<(), String> {
        let mut builder = DirBuilder::new();
        let created = builder.recursive(true).mode(0o700).create(&self.directory);
        created.map_err(|error| format!("{}: {error}", self.directory.display()))?;
        self.store_centre(shared)?;
        let secret = plan
            .is_cluster
            .then(|| kept_secret(&self.stored(SECRET)))
            .transpose()?;
        let seconds = now_ms().unsigned_abs().div_euclid(1000);
        let modules = modules.encode(seconds).map_err(|error| error.to_string())?;
        let mut archives = Vec::new();
        for node in plan.nodes() {
            let mut bundle = match plan.is_witness(node) {
                true => Bundle::default(),
                false => self.with_certificate(node, shared.clone())?,
            };
            if !plan.is_witness(node) {
                bundle.0.insert(ORDER_SECRET, self.order_secret(node)?);
            }
            let manifest = Manifest {
                format: Manifest::FORMAT,
                site: plan.name.clone(),
                node: node.to_string(),
                serial: plan.serial,
                logins: plan.logins.clone(),
                stolen: plan.stolen.clone(),
            };
            bundle.0.insert(MANIFEST, manifest.encode());
            bundle.0.insert(NODE, plan.configuration(node, overrides));
            bundle
                .0
                .extend(secret.clone().map(|secret| (SECRET, secret)));
            let archive = bundle.encode(seconds);
            archives.push((node, archive.map_err(|error| error.to_string())?));
        }
        tls::write(&self.directory.join(PLAN), &plan.encode(), 0o600)?;
        for (node, archive) in archives {
            let modules = if plan.is_witness(node) {
                &[]
            } else {
                modules.as_slice()
            };
            let bytes = [modules, archive.as_bytes()].concat();
            tls::write_bytes(&self.bundle_file(&node.name), &bytes, 0o600)?;
        }
        for name in &self.remove {
            remove_if_present(&self.bundle_file(name))?;
            remove_if_present(&self.order_secret_file(name))?;
        }
        Ok(())
    }

    fn with_certificate(&self, node: &Node, mut bundle: Bundle) -> Result<Bundle, String> {
        let (certificate, key) = match self.kept_certificate(node) {
            Some(kept) => kept,
            None => tls::gateway_certificate(&self.directory, node.certificate_hosts())?,
        };
        bundle.0.insert(CERTIFICATE, certificate);
        bundle.0.insert(KEY, key);
        bundle
            .0
            .insert(AUTHORITY, read_text(&self.stored(AUTHORITY))?);
        Ok(bundle)
    }

    fn last_bundle(&self, node: &Node) -> Option<(Bundle, Manifest)> {
        let bytes = fs::read(self.bundle_file(&node.name)).ok()?;
        Bundle::decode(BundleModules::split_off(&bytes).ok()?.1).ok()
    }

    /// The certificate and key of the node's last bundle, unless they are to be renewed.
    fn kept_certificate(&self, node: &Node) -> Option<(String, String)> {
        let names_nodes = !self.nodes.is_empty()
            || !self.remove.is_empty()
            || !self.stolen.is_empty()
            || self.witness.is_some();
        let has_flags =
            names_nodes || !self.fleet_key.is_empty() || self.centre != CentreArguments::default();
        let is_named = self.nodes.iter().any(|named| named.name == node.name)
            || self.stolen.contains(&node.name);
        let (Bundle(mut files), manifest) = self.last_bundle(node)?;
        let is_current = manifest.node == node.to_string()
            && files.remove(ORDER_SECRET) == read_text(&self.order_secret_file(&node.name)).ok()
            && files.remove(AUTHORITY) == read_text(&self.stored(AUTHORITY)).ok();
        let kept = files.remove(CERTIFICATE).zip(files.remove(KEY));
        kept.filter(|_| has_flags && !is_named && is_current)
    }

    /// Writes the files of the centre that have changed, and keeps the previous mirror.
    fn store_centre(&self, shared: &Bundle) -> Result<(), String> {
        for name in CENTRE_FILES {
            let (file, new) = (self.stored(name), shared.0.get(name));
            let old = read_if_present(&file)?;
            if old.as_ref() == new {
                continue;
            }
            if let Some(old) = old.filter(|_| name == MIRROR) {
                tls::write(&file.with_extension("toml.old"), &old, 0o600)?;
            }
            match new {
                Some(text) => tls::write(&file, text, 0o600)?,
                None => remove_if_present(&file)?,
            }
        }
        Ok(())
    }

    fn order_secret_file(&self, node: &str) -> PathBuf {
        self.directory.join(order_secret_name(node))
    }

    fn order_secret(&self, node: &Node) -> Result<String, String> {
        let file = self.order_secret_file(&node.name);
        let secret = kept_secret(&file)?;
        if Secret::parse(&secret).is_none() {
            return Err(format!(
                "{}: expected 64 hexadecimal digits; restore it, or copy \
                 /etc/sluice/{ORDER_SECRET} from that gateway",
                file.display()
            ));
        }
        Ok(secret)
    }

    fn next_steps(&self, plan: &Plan) -> String {
        let mut lines = vec!["\nCopy each bundle to its machine, and run there:".to_owned()];
        let join = |node: &Node| format!("  sudo sluice site join {}.tar", node.name);
        lines.extend(plan.nodes().map(join));
        if !plan.fleet_keys.is_empty() {
            lines.push("To renew installed gateways, use `sluice fleet join`.".to_owned());
        }
        let authority = self.stored(AUTHORITY);
        lines.push(format!(
            "Clients need {}. All other files are secret.",
            authority.display()
        ));
        if plan.nodes().count() == 2 {
            lines.push("Two gateways fail over by themselves only with --witness.".to_owned());
        }
        if !self.remove.is_empty() && plan.is_cluster {
            lines
                .push("A node leaves the running cluster with `sluice cluster remove`.".to_owned());
        }
        lines.join("\n") + "\n"
    }
}

fn order_secret_name(node: &str) -> String {
    format!("{node}.order.secret")
}

/// The files that all gateways get as they are in the site's directory.
fn shared_names() -> impl Iterator<Item = &'static str> {
    let others = [SETTINGS, PROXY_PASSWORD, USERS, ACLS];
    CENTRE_FILES.into_iter().chain(others)
}

/// Where the site's directory keeps a file of the bundles.
pub(super) fn stored_in(directory: &Path, name: &str) -> PathBuf {
    let name = name.trim_start_matches("site/");
    directory.join(name.trim_start_matches("conf.d/10-site-"))
}

/// Refuses a bundle that lacks a later edit of the site's directory, such as a withdrawn user.
///
/// # Errors
/// The bundle is outdated, or a file cannot be read.
pub fn check_current(directory: &Path, bundle: &Bundle) -> Result<(), String> {
    for name in shared_names() {
        let file = stored_in(directory, name);
        if read_if_present(&file)?.as_deref() != bundle.get(name) {
            return Err(format!(
                "{} has changed since the bundles were made; run `sluice site init {}`",
                file.display(),
                directory.display()
            ));
        }
    }
    Ok(())
}

/// The plan in a site's directory.
///
/// # Errors
/// The plan cannot be read, or is invalid.
pub fn read_plan(directory: &Path) -> Result<Plan, String> {
    let file = directory.join(PLAN);
    let text = read_text(&file)
        .map_err(|reason| format!("{reason}; expected a directory of `sluice site init`"))?;
    Plan::decode(&text)
        .ok_or_else(|| format!("{} is corrupt or of a newer release", file.display()))
}

/// The text of a file, which gets 32 random bytes if it does not exist.
fn kept_secret(file: &Path) -> Result<String, String> {
    if let Some(secret) = read_if_present(file)? {
        return Ok(secret);
    }
    let secret = random_secret()?;
    tls::write(file, &secret, 0o600).map(|()| secret)
}

pub(super) fn read_if_present(file: &Path) -> Result<Option<String>, String> {
    match file.try_exists() {
        Ok(false) => Ok(None),
        Ok(true) | Err(_) => read_text(file).map(Some),
    }
}

pub(super) fn remove_if_present(file: &Path) -> Result<(), String> {
    match fs::remove_file(file) {
        Ok(()) => show(format_args!("removed  {}\n", file.display())),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(format!("{}: {error}", file.display())),
    }
    Ok(())
}
