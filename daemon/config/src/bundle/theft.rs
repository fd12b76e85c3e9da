//! The secrets of a stolen card that come from outside the site's directory. It does no I/O.

use fleet::bundle::{
    Bundle, CENTRE_KEY, CENTRE_PASSWORD, MIRROR, PROXY_PASSWORD, SETTINGS, installed,
};

use crate::mirror_text::MirrorText;
use crate::new_mirror::NAME;

fn mirror_key(files: &Bundle, key: &str) -> Option<String> {
    MirrorText::new(files.get(MIRROR)?, NAME).ok()?.get(key)
}

/// The site's user at the centre.
pub fn username(files: &Bundle) -> Option<String> {
    mirror_key(files, "sasl.username")
}

/// Whether the configuration in `new` uses a file with the same contents as in `old`.
fn is_reused(old: &Bundle, new: &Bundle, name: &str) -> bool {
    let mut texts = [MIRROR, SETTINGS]
        .into_iter()
        .filter_map(|file| new.get(file));
    texts.any(|text| text.contains(&installed(name)))
        && old.get(name).is_some()
        && old.get(name).map(str::trim) == new.get(name).map(str::trim)
}

/// Checks that no part of a login that the card may have had stays in use.
///
/// # Errors
/// The flags of `sluice site init` that replace it.
pub fn check_login(stolen: &Bundle, new: &Bundle) -> Result<(), &'static str> {
    let mechanism = mirror_key(new, "sasl.mechanism").unwrap_or_default();
    // The hosted services with other mechanisms may dictate the name.
    if mechanism.to_ascii_uppercase().starts_with("SCRAM") && username(stolen) == username(new) {
        return Err(
            "the card has the site's user, whose connections outlive a new password; name a new \
             user with --centre-username",
        );
    }
    if is_reused(stolen, new, CENTRE_PASSWORD) {
        return Err("the card has this password; give a new one with --centre-password-file");
    }
    if is_reused(stolen, new, CENTRE_KEY) {
        return Err(
            "the card has the key of the client certificate; give a new one with \
             --centre-certificate and --centre-key",
        );
    }
    Ok(())
}

/// What only the operator can withdraw, once the other gateways have their new bundles. A card
/// that has missed a renewal has an older one of the `previous_users`.
pub fn remaining_steps(stolen: &Bundle, new: &Bundle, previous_users: &[String]) -> Vec<String> {
    let mut steps = Vec::new();
    for user in previous_users {
        steps.push(format!(
            "delete the ACLs of {user} at the centre, and then that user, if it exists"
        ));
    }
    if username(stolen) == username(new) && stolen.get(CENTRE_PASSWORD).is_some() {
        steps.push("withdraw the previous password at the centre".to_owned());
    }
    if stolen.get(CENTRE_KEY).is_some() {
        steps.push("withdraw the previous client certificate at the centre".to_owned());
    }
    if is_reused(stolen, new, PROXY_PASSWORD) {
        steps.push("renew proxy.password, and change it at the proxy".to_owned());
    }
    steps.push("change weak passwords of sensors, because the card has their hashes".into());
    steps.push("change any secret outside the bundle, as of a bridge or a bucket".to_owned());
    steps
}
