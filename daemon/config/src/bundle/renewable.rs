//! The parts of a bundle that a running node takes, and the names of the rest.
//!
//! The installed configuration files get the renewable keys of the bundle, and keep all others.

use std::collections::BTreeSet;
use std::path::Path;

use fleet::bundle::{
    AUTHORITY, Bundle, CERTIFICATE, DIRECTORY, KEY, MANIFEST, MIRROR, Manifest, NODE, SETTINGS,
};

use super::plan::Node;
use super::text_in_force;
use crate::Config;
use crate::former_keys::contents_with_current_names;
use crate::load::{Flags, Setting, parse_contents};
use crate::mirror::MirrorConfig;
use crate::mirror_text::{MirrorText, written_value};
use crate::site::{edits, is_site_key};

const FLEET_KEYS: &str = "fleet.keys";

/// A member needs no other seeds when nodes are added or removed.
const SEEDS: &str = "cluster.seeds";

/// The `present` files, whose configuration has `mirrors`, with the renewable parts of `offered`.
pub(super) fn take(
    present: &Bundle,
    offered: &Bundle,
    mirrors: &[MirrorConfig],
) -> Result<Bundle, String> {
    let is_kept = |name: &str| [MIRROR, SETTINGS, NODE, AUTHORITY].contains(&name);
    let mut taken = offered.select(|name| !is_kept(name));
    taken.0.extend(present.select(is_kept).0);
    for mirror in mirrors {
        if let Some((_, source)) = find_mirror(offered, &mirror.name)
            && let Some((file, mut target)) = find_mirror(&taken, &mirror.name)
        {
            target.take_login(&source);
            taken.0.insert(file, target.into_text());
        }
    }
    let keys = fleet_keys(offered);
    if keys != fleet_keys(present)
        && let Some(text) = taken.0.get_mut(NODE)
    {
        *text = with_fleet_keys(text, keys.as_deref());
    }
    if !suits_clients(present, offered) {
        for name in [CERTIFICATE, KEY] {
            taken.0.insert(name, text_in_force(name)?);
        }
    }
    Ok(taken)
}

/// The mirror of this name, and the file that has it.
pub(super) fn find_mirror(bundle: &Bundle, name: &str) -> Option<(&'static str, MirrorText)> {
    let mut files = [MIRROR, SETTINGS].into_iter();
    files.find_map(|file| Some((file, MirrorText::named(bundle.get(file)?, name)?)))
}

fn fleet_keys(bundle: &Bundle) -> Option<String> {
    let mut last_first = [NODE, SETTINGS, MIRROR].into_iter();
    last_first.find_map(|file| written_value(bundle.get(file)?, FLEET_KEYS))
}

/// The node's file is read after the others, so its keys count wherever the earlier ones were.
fn with_fleet_keys(text: &str, keys: Option<&str>) -> String {
    match (written_value(text, FLEET_KEYS), keys) {
        (Some(old), Some(new)) => text.replace(&old, new),
        (Some(old), None) => text.replace(&format!("{FLEET_KEYS} = {old}\n"), ""),
        (None, Some(new)) => format!("{FLEET_KEYS} = {new}\n{text}"),
        (None, None) => text.to_owned(),
    }
}

/// Whether the offered certificate has the authority and the address that the clients know.
fn suits_clients(present: &Bundle, offered: &Bundle) -> bool {
    let node = |bundle: &Bundle| Node::parse(&Manifest::decode(bundle.get(MANIFEST)?)?.node).ok();
    let nodes = node(present).zip(node(offered));
    !differs(present, offered, AUTHORITY)
        && nodes.is_none_or(|(old, new)| new.certificate_hosts().contains(&old.address().into()))
}

fn differs(first: &Bundle, second: &Bundle, name: &str) -> bool {
    first.get(name).map(str::trim) != second.get(name).map(str::trim)
}

/// The keys and files of `offered` that neither `taken` nor the `running` settings have.
pub(super) fn omitted(taken: &Bundle, offered: &Bundle, running: &Config) -> BTreeSet<String> {
    let keys = omitted_keys(taken, offered, running);
    let mut files = vec![AUTHORITY, CERTIFICATE];
    if keys.is_none() {
        // They may have the keys of a later release.
        files.extend([MIRROR, SETTINGS, NODE]);
    }
    files.retain(|name| differs(taken, offered, name));
    let mut names = keys.unwrap_or_default();
    names.extend(files.into_iter().map(str::to_owned));
    names
}

fn omitted_keys(taken: &Bundle, offered: &Bundle, running: &Config) -> Option<BTreeSet<String>> {
    let load = |bundle: &Bundle| {
        let mut files = bundle.configuration(Path::new(DIRECTORY));
        for (_, bytes) in &mut files {
            *bytes = contents_with_current_names(bytes);
        }
        parse_contents(&Flags::default(), &files, &[]).ok()
    };
    let (old, old_settings) = load(taken)?;
    let (new, new_settings) = load(offered)?;
    let are_applied = edits::are_in_force(&old.site_text, &new.site_text, &running.site_text);
    let removed = only_in(&old_settings, &new_settings);
    let mut keys = BTreeSet::new();
    for Setting { key, .. } in only_in(&new_settings, &old_settings).chain(removed) {
        let is_applied = are_applied && is_site_key(key);
        if key != SEEDS && !is_applied {
            keys.insert(key.clone());
        }
    }
    // The settings show neither the order of tables nor secret values.
    if !are_applied && !keys.iter().any(|key| is_site_key(key)) {
        keys.insert("the transforms or bridges".to_owned());
    }
    Some(keys)
}

pub(super) fn only_in<'a>(
    these: &'a [Setting],
    others: &'a [Setting],
) -> impl Iterator<Item = &'a Setting> {
    these.iter().filter(|setting| {
        (others.iter()).all(|other| other.key != setting.key || other.value != setting.value)
    })
}
