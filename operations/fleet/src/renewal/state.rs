//! What a node keeps of its renewals.
//!
//! Invariants        1. only [`Renewals::with_next_login`] changes a file of the login in force.
//!                   2. an order never takes a node back to an older bundle.
//! Layout            docs/formats/site.md

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::cluster_secret::Rotation;
use super::order::Header;
use crate::bundle::{ACLS, Bundle, FILES, LOGIN_FILES, SECRET, USERS};

const INSTALLATION: &str = "installation";
const ORDER: &str = "order";
const REPLACED: &str = "replaced";
const FILE: &str = "file";
const NEXT: &str = "next";
const ROTATION: &str = "rotation";
const FORMER_CENTRE: &str = "former-centre";

/// The renewals of one installation. Both sets hold only files that differ from the installed ones.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Renewals {
    /// The cluster's secrets, once a renewal has changed them.
    pub rotation: Option<Rotation>,
    /// The cluster id of the centre that a renewal has moved the site away from.
    pub former_centre: Option<String>,
    /// Identifies the run of `sluice site join` whose files they replace.
    installation: String,
    /// The serial of the last order that was taken, also by an earlier installation.
    order_serial: u64,
    /// The checksum of the installed files that `files` replaces.
    replaced: String,
    /// The files in force, with those of the proven login.
    files: Bundle,
    /// The files of a login that has not worked yet.
    next_login: Option<Bundle>,
}

/// What a node does about an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Check the bundle, and take it.
    Take,
    /// The node has this bundle.
    Current,
    /// The node has a newer bundle.
    Outdated,
    /// The node had taken the order, and `sluice site join` has installed an older bundle since.
    Superseded,
}

fn is_of_login(name: &str) -> bool {
    LOGIN_FILES.contains(&name)
}

impl Renewals {
    /// The files that take the place of installed ones.
    pub const fn files(&self) -> &Bundle {
        &self.files
    }

    /// Whether a login is yet to be proven.
    pub const fn has_next_login(&self) -> bool {
        self.next_login.is_some()
    }

    /// Ends the renewals of an earlier installation. A damaged identifier, `None`, ends nothing.
    #[must_use]
    pub fn for_installation(self, installation: Option<&str>) -> Self {
        match installation {
            Some(installation) if installation != self.installation => Self {
                installation: installation.to_owned(),
                order_serial: self.order_serial,
                ..Self::default()
            },
            Some(_) | None => self,
        }
    }

    /// `bundle_serial` is that of the manifest in force.
    pub fn decide(&self, order: &Header, bundle_serial: u64) -> Decision {
        let is_superseded = self.files.0.is_empty() && order.serial <= self.order_serial;
        match order.bundle.cmp(&bundle_serial) {
            Ordering::Less => Decision::Outdated,
            Ordering::Equal => Decision::Current,
            Ordering::Greater if is_superseded => Decision::Superseded,
            Ordering::Greater => Decision::Take,
        }
    }

    /// The bundle of the last renewal was sent again. That order counts as taken too.
    pub fn handle_repeated(&mut self, order_serial: u64) {
        if self.order_serial > 0 {
            self.order_serial = self.order_serial.max(order_serial);
        }
    }

    /// Puts a checked bundle in force, except for its login, which becomes the next one.
    #[must_use]
    pub fn with_bundle(&self, installed: &Bundle, mut bundle: Bundle, order_serial: u64) -> Self {
        for name in [USERS, ACLS] {
            if installed.0.contains_key(name) {
                bundle.0.entry(name).or_default();
            }
        }
        let changed =
            bundle.select(|name| name != SECRET && bundle.get(name) != installed.get(name));
        let proven_login = self.files.select(is_of_login);
        let new_login = changed.select(is_of_login);
        let mut next = self.with_files(installed, &changed, &proven_login);
        next.order_serial = order_serial;
        next.next_login = (new_login != proven_login).then_some(new_login);
        next
    }

    /// The state once the next login has worked; `None` if there is none.
    pub fn with_next_login(&self, installed: &Bundle) -> Option<Self> {
        Some(self.with_files(installed, &self.files, self.next_login.as_ref()?))
    }

    fn with_files(&self, installed: &Bundle, others: &Bundle, login: &Bundle) -> Self {
        let mut files = others.select(|name| !is_of_login(name));
        files.0.extend(login.0.clone());
        Self {
            rotation: self.rotation.clone(),
            former_centre: self.former_centre.clone(),
            installation: self.installation.clone(),
            order_serial: self.order_serial,
            replaced: replaced_checksum(installed, &files),
            files,
            next_login: None,
        }
    }

    /// Whether an installed file was edited in vain, because a renewal replaces it.
    pub fn hides_edit(&self, installed: &Bundle) -> bool {
        !self.files.0.is_empty() && replaced_checksum(installed, &self.files) != self.replaced
    }

    /// The entries of `sluice.renewal`; `None` for a node that has never been renewed.
    pub fn encode(&self) -> Option<BTreeMap<String, Vec<u8>>> {
        let mut entries = BTreeMap::new();
        let mut add = |name: &str, text: &str| entries.insert(name.to_owned(), text.into());
        add(INSTALLATION, &self.installation);
        add(ORDER, &self.order_serial.to_string());
        add(REPLACED, &self.replaced);
        for (name, text) in &self.files.0 {
            add(&format!("{FILE} {name}"), text);
        }
        if let Some(login) = &self.next_login {
            add(NEXT, "");
            for (name, text) in &login.0 {
                add(&format!("{NEXT} {name}"), text);
            }
        }
        if let Some(cluster_id) = &self.former_centre {
            add(FORMER_CENTRE, cluster_id);
        }
        if let Some(rotation) = &self.rotation {
            add(ROTATION, &serde_json::to_string(rotation).ok()?);
            // Release 0.5.0 reads and keeps only this entry.
            add(&format!("{FILE} {SECRET}"), &rotation.own);
        }
        (self.order_serial > 0 || self.rotation.is_some()).then_some(entries)
    }

    /// `None` if an entry is missing.
    pub fn decode(entries: &BTreeMap<String, Vec<u8>>) -> Option<Self> {
        let text = |name: &str| String::from_utf8(entries.get(name)?.clone()).ok();
        let files = |prefix: &str| {
            let mut files = Bundle::default();
            for name in FILES {
                if let Some(text) = text(&format!("{prefix} {name}")) {
                    files.0.insert(name, text);
                }
            }
            files
        };
        let mut in_force = files(FILE);
        let own_secret = in_force.0.remove(SECRET);
        let rotation = match text(ROTATION) {
            Some(json) => Some(serde_json::from_str(&json).ok()?),
            None => own_secret.as_deref().map(Rotation::new),
        };
        Some(Self {
            rotation,
            former_centre: text(FORMER_CENTRE),
            installation: text(INSTALLATION)?,
            order_serial: text(ORDER)?.parse().ok()?,
            replaced: text(REPLACED)?,
            files: in_force,
            next_login: entries.contains_key(NEXT).then(|| files(NEXT)),
        })
    }
}

fn replaced_checksum(installed: &Bundle, files: &Bundle) -> String {
    let replaced = installed.select(|name| files.0.contains_key(name));
    replaced.checksum()
}
