//! The changes of `fleet.keys` that a renewal may make. An order retires all keys before its own.

use thiserror::Error;

use crate::key::PublicKey;

/// A renewal would retire a key that it installs.
#[derive(Debug, PartialEq, Eq, Error)]
#[error(
    "the new key {} precedes the signing key in fleet.keys, so this order would retire it at once; \
     list it after the key that signs, or leave it out",
    .0.short_name()
)]
pub struct RetiredAtOnce(PublicKey);

/// Checks an order of `signer` that changes the list from `old` to `new`.
///
/// # Errors
/// A key precedes the signer, and did not before.
pub fn check_change(
    old: &[PublicKey],
    new: &[PublicKey],
    signer: PublicKey,
) -> Result<(), RetiredAtOnce> {
    // Such an order is for gateways that already have the new list.
    if !old.contains(&signer) {
        return Ok(());
    }
    let retired_anyway = Vec::from_iter(old.iter().take_while(|key| **key != signer));
    let mut retired = new.iter().take_while(|key| **key != signer);
    match retired.find(|key| !retired_anyway.contains(key)) {
        Some(key) => Err(RetiredAtOnce(*key)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::{PublicKey, check_change};

    #[test]
    fn only_a_key_that_moves_before_the_signer_is_refused() {
        let keys = |names: &str| Vec::from_iter(names.bytes().map(|name| PublicKey([name; 32])));
        for (old, new, signer, is_allowed) in [
            ("ds", "ns", b's', false),
            ("ds", "sd", b'd', false),
            ("ds", "ds", b's', true),
            ("ds", "sn", b's', true),
            ("ds", "dns", b'd', true),
            ("dns", "ns", b'n', true),
        ] {
            let checked = check_change(&keys(old), &keys(new), PublicKey([signer; 32]));
            assert_eq!(checked.is_ok(), is_allowed, "{old} to {new}");
        }
    }
}
