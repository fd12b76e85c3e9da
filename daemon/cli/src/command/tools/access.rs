//! Whether the user that runs the broker can use the files that the configuration names.
//!
//! Root can read everything, so its own access proves nothing about a service. The checks here
//! evaluate owners and modes for another account. ACLs and security modules are not considered.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use daemon_config::Config;
use rustix::process::geteuid;

/// The user and the group that the packages create.
const SERVICE_NAME: &str = "sluice";

const READ: u32 = 0o4;
const WRITE: u32 = 0o2;
const SEARCH: u32 = 0o1;

/// A user other than root, with its groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// The user name, or the number if it has no name.
    pub name: String,
    user: u32,
    groups: Vec<u32>,
}

/// Something that an account cannot use, and the command that corrects it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// Which user cannot do what.
    pub problem: String,
    /// A shell command.
    pub remedy: String,
}

impl Account {
    /// The account that runs this broker: the owner of its data directory, or else the packaged
    /// user if the configuration is the packaged one. `None` for root and if it is unknown.
    pub fn of_broker(config: &Config, is_default_configuration: bool) -> Option<Self> {
        let owner = fs::metadata(&config.data_dir).map(|metadata| metadata.uid());
        let owner = owner.ok().filter(|user| *user != 0);
        let packaged = || service_id("/etc/passwd").filter(|_| is_default_configuration);
        let read = |file| fs::read_to_string(file).unwrap_or_default();
        let user = owner.or_else(packaged)?;
        Some(Self::parse(user, &read("/etc/passwd"), &read("/etc/group")))
    }

    fn parse(user: u32, users: &str, groups: &str) -> Self {
        let entry = rows(users).find(|row| number(row, 2) == Some(user));
        let name = entry.as_ref().and_then(|row| row.first());
        let name = name.map_or_else(|| user.to_string(), |name| (*name).to_owned());
        let is_member = |row: &Vec<&str>| {
            let members = row.get(3).copied().unwrap_or_default();
            members.split(',').any(|member| member == name)
        };
        let others = rows(groups).filter(is_member);
        let primary = entry.and_then(|row| number(&row, 3));
        let groups = primary
            .into_iter()
            .chain(others.filter_map(|row| number(&row, 2)));
        let groups = groups.collect();
        Self { name, user, groups }
    }

    /// Whether this process runs as the account.
    pub fn is_current(&self) -> bool {
        geteuid().as_raw() == self.user
    }

    /// The first configuration, password or certificate file that the account cannot read.
    pub fn find_unreadable_file(&self, config: &Config) -> Option<Denial> {
        let files = config.files.iter().map(PathBuf::as_path);
        files.chain(named_files(config)).find_map(|file| {
            self.find_closed_ancestor(file).or_else(|| {
                let metadata = fs::metadata(file).ok()?;
                let (file, group) = (file.display(), self.group());
                (!self.may(&metadata, READ)).then(|| Denial {
                    problem: format!("user {} cannot read {file}", self.name),
                    remedy: format!("chgrp {group} {file} && chmod 640 {file}"),
                })
            })
        })
    }

    /// The first entry of the data directory that the account cannot read and write.
    pub fn find_unwritable_data(&self, directory: &Path) -> Option<Denial> {
        if let Some(denial) = self.find_closed_ancestor(directory) {
            return Some(denial);
        }
        let mut waiting = vec![directory.canonicalize().ok()?];
        while let Some(path) = waiting.pop() {
            let Ok(metadata) = fs::symlink_metadata(&path) else {
                continue;
            };
            if !self.may(&metadata, READ | WRITE) {
                return Some(Denial {
                    problem: format!("user {} cannot write {}", self.name, path.display()),
                    remedy: format!("chown -R {}: {}", self.name, directory.display()),
                });
            }
            if metadata.is_dir() {
                let entries = fs::read_dir(&path).into_iter().flatten().flatten();
                let ours = entries.filter(|entry| entry.file_name() != "lost+found");
                waiting.extend(ours.map(|entry| entry.path()));
            }
        }
        None
    }

    fn find_closed_ancestor(&self, path: &Path) -> Option<Denial> {
        let path = path.canonicalize().ok()?;
        let is_closed = |directory: &&Path| {
            fs::metadata(directory).is_ok_and(|metadata| !self.may(&metadata, SEARCH))
        };
        let closed = path.ancestors().skip(1).find(is_closed)?.display();
        Some(Denial {
            problem: format!("user {} cannot reach {}", self.name, path.display()),
            remedy: format!(
                "move it, or chgrp {} {closed} && chmod g+x {closed}",
                self.group()
            ),
        })
    }

    fn group(&self) -> String {
        match self.groups.first() {
            Some(group) if self.name != SERVICE_NAME => group.to_string(),
            _ => self.name.clone(),
        }
    }

    fn may(&self, metadata: &Metadata, wanted: u32) -> bool {
        self.permitted(metadata.uid(), metadata.gid(), metadata.mode()) & wanted == wanted
    }

    /// Exactly one class of the mode applies, even if another would permit more.
    fn permitted(&self, owner: u32, group: u32, mode: u32) -> u32 {
        let shift = match (owner == self.user, self.groups.contains(&group)) {
            (true, _) => 6,
            (false, true) => 3,
            (false, false) => 0,
        };
        (mode >> shift) & 0o7
    }
}

/// The packaged service's group, if it exists and this process may give files to it.
pub(in crate::command) fn service_group() -> Option<u32> {
    service_id("/etc/group").filter(|_| geteuid().is_root())
}

fn service_id(database: &str) -> Option<u32> {
    let text = fs::read_to_string(database).ok()?;
    let entry = rows(&text).find(|row| row.first() == Some(&SERVICE_NAME))?;
    number(&entry, 2)
}

/// The entries of /etc/passwd or /etc/group.
fn rows(database: &str) -> impl Iterator<Item = Vec<&str>> {
    database.lines().map(|line| line.split(':').collect())
}

fn number(row: &[&str], index: usize) -> Option<u32> {
    row.get(index)?.parse().ok()
}

/// All password, certificate, key and module files of the configuration.
pub fn named_files(config: &Config) -> impl Iterator<Item = &Path> {
    let mirrors = config.mirrors.iter();
    let mirrors = mirrors.map(|mirror| (&mirror.sasl_password_file, &mirror.tls_files));
    let bridges = config.mqtt_bridges.iter();
    let bridges = bridges.map(|bridge| (&bridge.password_file, &bridge.tls_files));
    let of_links = mirrors
        .chain(bridges)
        .flat_map(|(password, tls)| [password, &tls.authorities, &tls.certificate, &tls.key]);
    let all = [&config.mqtt_password_file].into_iter().chain(of_links);
    let all = all.chain(
        config
            .cluster
            .iter()
            .flat_map(|one| [&one.secret_file, &one.accepted_secret_file]),
    );
    let modules = config.transforms.iter().map(|one| one.file.as_path());
    let of_mirrors = config.mirrors.iter().flat_map(|mirror| {
        [
            &mirror.oauth.secret_file,
            &mirror.oauth.tls_files.authorities,
            &mirror.oauth.tls_files.certificate,
            &mirror.oauth.tls_files.key,
            &mirror.proxy.password_file,
            &mirror.schemas.password_file,
            &mirror.schemas.tls_files.authorities,
            &mirror.schemas.tls_files.certificate,
            &mirror.schemas.tls_files.key,
        ]
    });
    let of_listeners = config
        .listeners
        .iter()
        .flat_map(|listener| listener.files());
    all.chain(of_mirrors)
        .filter_map(Option::as_deref)
        .chain(of_listeners)
        .chain(modules)
}

#[cfg(test)]
mod tests {
    use super::Account;

    #[test]
    fn the_class_of_the_mode_follows_owner_and_groups() {
        let users = "root:x:0:0::/root:/bin/sh\nsluice:x:990:991::/:/usr/sbin/nologin\n";
        let groups = "sluice:x:991:\nssl-cert:x:110:postgres,sluice\nadm:x:4:sluice2\n";
        let account = Account::parse(990, users, groups);
        assert_eq!(account.name, "sluice");
        assert_eq!(account.permitted(0, 0, 0o600), 0);
        assert_eq!(account.permitted(0, 991, 0o640), 4);
        assert_eq!(account.permitted(0, 110, 0o640), 4);
        assert_eq!(account.permitted(0, 4, 0o640), 0);
        assert_eq!(account.permitted(990, 991, 0o060), 0);
        assert_eq!(Account::parse(7, users, groups).name, "7");
    }
}
