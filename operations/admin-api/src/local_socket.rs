//! The Unix socket of an admin listener that other machines reach without a login.
//!
//! Such a listener refuses to show record contents, and may refuse changes. It names its socket in
//! each response. The socket is in Linux's abstract namespace, so the programs that can connect to
//! it are those that share the broker's loopback interface.

/// The header that has the socket's name.
pub const HEADER: &str = "sluice-local-socket";

const PREFIX: &str = "sluice-admin-";

/// The name for a random number. Nobody can bind it first, and no other broker has it.
#[must_use]
pub fn name(random: u128) -> String {
    format!("{PREFIX}{random:032x}")
}

/// Whether [`name`] can have made it, so that a server cannot send a command to another program.
#[must_use]
pub fn is_name(text: &str) -> bool {
    let digits = text.strip_prefix(PREFIX).unwrap_or_default();
    u128::from_str_radix(digits, 16).is_ok_and(|random| name(random) == text)
}

#[cfg(test)]
mod tests {
    use super::{is_name, name};

    #[test]
    fn only_the_names_of_brokers_are_accepted() {
        assert!(is_name(&name(0)) && is_name(&name(u128::MAX)));
        for other in [
            "",
            "other",
            "sluice-admin-",
            "sluice-admin-7",
            &(name(7) + "/"),
        ] {
            assert!(!is_name(other), "{other}");
        }
    }
}
