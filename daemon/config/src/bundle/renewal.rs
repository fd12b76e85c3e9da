//! Whether a running node can take a bundle from the centre. Nothing is changed here.
//!
//! Invariant         an error names keys and files, and never a value: it goes to the centre.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use fleet::Ledger;
use fleet::bundle::{
    ACLS, AUTHORITY, Bundle, CERTIFICATE, DIRECTORY, LOGIN_FILES, MIRROR, NODE, ORDER_SECRET,
    SECRET, SETTINGS, USERS, installed,
};
use fleet::renewal::BundleOrder;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::UnixTime;
use rustls::server::ParsedCertificate;
use security::kafka::management::bundle::Import;

use super::{fit, overlay};
use crate::Config;
use crate::load::{Flags, Setting, parse_contents};
use crate::mirror::MirrorConfig;
use crate::redactor::cut_after_position;
use crate::security::{Security, authorities, certificates};
use crate::site::{confine, edits, is_site_key};
use crate::tls::ciphers;

const NO_SECRET: &str = "this gateway has no usable site/order.secret; install one bundle there \
                         with `sluice site join`";

/// Decrypts and checks the bundle of an order, and returns it as `sluice site join` would install
/// it over `present`. `running` has the settings in force. Blocks.
///
/// # Errors
/// Why the bundle is refused.
pub fn check(
    order: &BundleOrder,
    present: &Bundle,
    running: &Config,
    ledger: &Ledger,
) -> Result<Bundle, String> {
    let mut bundle = order.open(&super::order_secret().ok_or(NO_SECRET)?)?;
    fit::adapt(&mut bundle, Path::new(DIRECTORY));
    keep_seeds(&mut bundle, present);
    let mirror = mirror_of(&bundle, running)?;
    keep_applied_settings(&mut bundle, present, running, &mirror);
    let next = load(&bundle)?;
    let mut refused = fixed_keys(&load(present)?, &next, &mirror.name);
    refused.extend(fixed_files(present, &bundle).map(str::to_owned));
    if !refused.is_empty() {
        return Err(format!(
            "a renewal cannot change {}; undo that in the site's directory, or install the bundle \
             with `sluice site join`",
            Vec::from_iter(refused).join(", ")
        ));
    }
    let (next, _) = next;
    let keys = &next.fleet.keys;
    if !keys.contains(&order.signer) || ledger.has_retired(keys, order.signer) {
        return Err(format!(
            "fleet.keys must still list the key {} that signed this order, and no earlier key of \
             the site after it",
            order.signer.short_name()
        ));
    }
    let text = |name| bundle.get(name).unwrap_or_default();
    Import::parse(text(USERS), text(ACLS))?;
    overlay::try_with(&bundle, || {
        Security::load(&mirror)?;
        check_certificate(&next, Duration::from_millis(order.header.bundle))
    })?;
    Ok(bundle)
}

/// The mirror that would fetch the orders if these were the files of the bundle.
///
/// # Errors
/// The configuration does not load, or lacks that mirror.
pub fn mirror_of(bundle: &Bundle, running: &Config) -> Result<MirrorConfig, String> {
    let name = running.fleet.mirror.as_deref().unwrap_or_default();
    let (config, _) = load(bundle)?;
    let found = (config.mirrors.into_iter()).find(|mirror| mirror.name == name);
    found.ok_or_else(|| format!("it lacks the mirror {name}, which fetches the orders"))
}

fn load(bundle: &Bundle) -> Result<(Config, Vec<Setting>), String> {
    let files = fit::files_with(bundle, Path::new(DIRECTORY))?;
    let loaded = parse_contents(&Flags::default(), &files, &[]);
    loaded.map_err(|error| {
        let place = cut_after_position(&error.0);
        format!("it does not fit the other files in {DIRECTORY}: {place}")
    })
}

/// Keeps the installed seeds. A member needs no others when nodes are added, removed or stolen.
fn keep_seeds(bundle: &mut Bundle, present: &Bundle) {
    let seeds_of = |files: &Bundle| {
        let (_, rest) = files.get(NODE)?.split_once("\ncluster.seeds = \"")?;
        Some(rest.split_once('"')?.0.to_owned())
    };
    if let Some((new, old)) = seeds_of(bundle).zip(seeds_of(present))
        && let Some(text) = bundle.0.get_mut(NODE)
    {
        *text = text.replace(&format!("seeds = \"{new}\""), &format!("seeds = \"{old}\""));
    }
}

/// Keeps the installed settings file if the bundle's only repeats what was applied since, such as a
/// redaction that new cards shall have from their start.
fn keep_applied_settings(
    bundle: &mut Bundle,
    present: &Bundle,
    running: &Config,
    mirror: &MirrorConfig,
) {
    let mut kept = bundle.select(|name| name != SETTINGS);
    kept.0.extend(present.select(|name| name == SETTINGS).0);
    let (Ok((old, old_settings)), Ok((new, new_settings))) = (load(&kept), load(bundle)) else {
        return;
    };
    let mut differences =
        only_in(&old_settings, &new_settings).chain(only_in(&new_settings, &old_settings));
    if old.mirrors.contains(mirror)
        && differences.all(|setting| is_site_key(&setting.key))
        && edits::are_in_force(&old.site_text, &new.site_text, &running.site_text)
    {
        *bundle = kept;
    }
}

/// The keys that differ, and that a renewal cannot change.
fn fixed_keys(
    (old, old_settings): &(Config, Vec<Setting>),
    (new, new_settings): &(Config, Vec<Setting>),
    mirror: &str,
) -> BTreeSet<String> {
    let prefix = format!("mirror[{mirror}].");
    let is_of_login = |key: &str| key.strip_prefix(&prefix).is_some_and(edits::is_login_key);
    let mut keys = BTreeSet::new();
    for Setting { key, .. } in only_in(old_settings, new_settings) {
        if key != "fleet.keys" && !is_of_login(key) {
            keys.insert(key.clone());
        }
    }
    for Setting { key, value, .. } in only_in(new_settings, old_settings) {
        if key != "fleet.keys" && !is_of_login(key) {
            keys.insert(key.clone());
        } else if confine::is_file_key(key)
            && LOGIN_FILES.iter().all(|name| installed(name) != *value)
            && !confine::is_inside(value, &old.site_files_dir)
        {
            keys.insert(format!(
                "{key} to a file outside the bundle and site.files.dir"
            ));
        }
    }
    // The settings show neither the order of tables nor secret values.
    for (name, differs) in [
        ("the transforms", old.transforms != new.transforms),
        ("the bridges", old.mqtt_bridges != new.mqtt_bridges),
        (
            "fleet.mirror",
            old.fleet.mirror != new.fleet.mirror && new.fleet.is_enabled(),
        ),
    ] {
        if differs && keys.is_empty() {
            keys.insert(name.to_owned());
        }
    }
    keys
}

fn only_in<'a>(these: &'a [Setting], others: &'a [Setting]) -> impl Iterator<Item = &'a Setting> {
    these.iter().filter(|setting| {
        (others.iter()).all(|other| other.key != setting.key || other.value != setting.value)
    })
}

/// The files that differ, and that a renewal cannot change, add or remove.
fn fixed_files(old: &Bundle, new: &Bundle) -> impl Iterator<Item = &'static str> {
    let changed = ([SECRET, ORDER_SECRET, AUTHORITY].into_iter())
        .filter(|name| old.get(name).map(str::trim) != new.get(name).map(str::trim));
    let added_or_removed = ([MIRROR, SETTINGS].into_iter())
        .filter(|name| old.get(name).is_some() != new.get(name).is_some());
    changed.chain(added_or_removed)
}

/// Checks that the site's authority has signed the gateway's certificate, and that the listeners
/// can use it. The node's clock may be wrong, so the time is that of the bundle.
fn check_certificate(config: &Config, since_1970: Duration) -> Result<(), String> {
    let file = installed(CERTIFICATE);
    let file = Path::new(&file);
    let roots = authorities("authority", Path::new(&installed(AUTHORITY)))?;
    let chain = certificates("certificate", file)?;
    let (leaf, intermediates) = chain.split_first().ok_or("there is no certificate")?;
    let verified = ParsedCertificate::try_from(leaf).and_then(|leaf| {
        let time = UnixTime::since_unix_epoch(since_1970);
        let algorithms = ciphers::provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&leaf, &roots, intermediates, time, algorithms)
    });
    verified.map_err(|error| format!("{CERTIFICATE} is not valid under {AUTHORITY}: {error}"))?;
    for listener in &config.listeners {
        if listener.certificate.as_deref() == Some(file) {
            listener.load_tls()?;
        }
    }
    Ok(())
}
