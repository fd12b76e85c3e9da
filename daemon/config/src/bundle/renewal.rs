//! Whether a running node can take a bundle from the centre. Nothing is changed here.
//!
//! Invariant         an error names keys and files, and never a value: it goes to the centre.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use fleet::Ledger;
use fleet::bundle::{
    ACLS, AUTHORITY, Bundle, CERTIFICATE, DIRECTORY, LOGIN_FILES, SECRET, USERS, installed,
};
use fleet::renewal::BundleOrder;
use fleet::renewal::keys::check_change;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::UnixTime;
use rustls::server::ParsedCertificate;
use security::kafka::management::bundle::Import;

use super::renewable::{self, find_mirror, only_in};
use super::{fit, overlay};
use crate::Config;
use crate::former_keys::contents_with_current_names;
use crate::limits::CLUSTER_SECRET_CHARS_MIN;
use crate::load::{Flags, Setting, parse_contents};
use crate::mirror::MirrorConfig;
use crate::security::{Security, authorities, certificates};
use crate::site::confine;
use crate::tls::ciphers;

const NO_SECRET: &str = "this gateway has no usable site/order.secret; install one bundle there \
                         with `sluice site join`";

/// The bundle of an order as `sluice site join` would install it.
fn open(order: &BundleOrder) -> Result<Bundle, String> {
    let mut bundle = order.open(&super::order_secret().ok_or(NO_SECRET)?)?;
    fit::adapt(&mut bundle, Path::new(DIRECTORY));
    Ok(bundle)
}

/// The keys and files of an order's bundle that a renewal of the `present` files leaves out.
/// `running` has the settings in force. Blocks.
///
/// # Errors
/// The bundle or the node's files cannot be read.
pub fn omitted(
    order: &BundleOrder,
    present: &Bundle,
    running: &Config,
) -> Result<BTreeSet<String>, String> {
    let offered = open(order)?;
    let taken = renewable::take(present, &offered, &config_of(present)?.mirrors)?;
    Ok(renewable::omitted(&taken, &offered, running))
}

/// Decrypts and checks the bundle of an order, and returns the `present` files with its renewable
/// parts. `own` is what the node's files say now. Blocks.
///
/// # Errors
/// Why the bundle is refused.
pub fn check(
    order: &BundleOrder,
    present: &Bundle,
    own: &Config,
    ledger: &Ledger,
) -> Result<Bundle, String> {
    let offered = open(order)?;
    let name = own.fleet.mirror.as_deref().unwrap_or_default();
    if find_mirror(present, name).is_some() != find_mirror(&offered, name).is_some() {
        return Err(format!(
            "a renewal cannot add or remove the mirror {name}, which fetches the orders"
        ));
    }
    let bundle = renewable::take(present, &offered, &own.mirrors)?;
    let (next, settings) = load(&bundle)?;
    check_named_files(&load(present)?.1, &settings, own)?;
    let keys = &next.fleet.keys;
    if !keys.contains(&order.signer) || ledger.has_retired(keys, order.signer) {
        return Err(format!(
            "fleet.keys must still list the key {} that signed this order, and no earlier key of \
             the site after it",
            order.signer.short_name()
        ));
    }
    check_change(&own.fleet.keys, keys, order.signer).map_err(|error| error.to_string())?;
    if let Some(secret) = bundle.get(SECRET)
        && secret.trim().chars().count() < CLUSTER_SECRET_CHARS_MIN
    {
        return Err(format!(
            "{SECRET} needs at least {CLUSTER_SECRET_CHARS_MIN} characters"
        ));
    }
    let text = |name| bundle.get(name).unwrap_or_default();
    Import::parse(text(USERS), text(ACLS))?;
    overlay::try_with(&bundle, || {
        Security::load(fleet_mirror(&next, own)?)?;
        check_certificate(&next, Duration::from_millis(order.header.bundle))
    })?;
    Ok(bundle)
}

/// The mirror of `config` that `own` names for fetching the orders.
///
/// # Errors
/// The configuration lacks it.
pub fn fleet_mirror<'a>(config: &'a Config, own: &Config) -> Result<&'a MirrorConfig, String> {
    let name = own.fleet.mirror.as_deref().unwrap_or_default();
    let found = config.mirrors.iter().find(|mirror| mirror.name == name);
    found.ok_or_else(|| format!("it lacks the mirror {name}, which fetches the orders"))
}

/// What the node's files would say if these were those of its bundle.
///
/// # Errors
/// The configuration does not load.
pub fn config_of(bundle: &Bundle) -> Result<Config, String> {
    load(bundle).map(|(config, _)| config)
}

/// Whether a renewal can replace this file of a login.
pub fn is_login_file(path: &Path) -> bool {
    LOGIN_FILES
        .iter()
        .any(|name| Path::new(&installed(name)) == path)
}

fn load(bundle: &Bundle) -> Result<(Config, Vec<Setting>), String> {
    let mut files = fit::files_with(bundle, Path::new(DIRECTORY))?;
    for (_, bytes) in &mut files {
        *bytes = contents_with_current_names(bytes);
    }
    let loaded = parse_contents(&Flags::default(), &files, &[]);
    loaded.map_err(|error| {
        let place = error.redacted();
        format!("it does not fit the other files in {DIRECTORY}: {place}")
    })
}

/// An order must not make the node send any of its other files as a password.
fn check_named_files(old: &[Setting], new: &[Setting], own: &Config) -> Result<(), String> {
    for Setting { key, value, .. } in only_in(new, old) {
        if confine::is_file_key(key)
            && !is_login_file(Path::new(value))
            && !confine::is_inside(value, &own.site_files_dir)
        {
            return Err(format!(
                "a renewal cannot change {key} to a file outside the bundle and site.files.dir"
            ));
        }
    }
    Ok(())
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
