//! The copy of a single gateway's settings and users at the centre.

use crate::Finding;
use crate::orders::CentreError;

/// The name of the check.
pub const CHECK: &str = "copy";

/// How a gateway and its copy relate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyState {
    /// The centre has not been read yet, or lacks a recent change.
    Unconfirmed,
    /// The centre lacks a change, and cannot be reached now.
    Outdated,
    /// The centre has the present settings and users.
    Current,
    /// The gateway has nothing that its bundle lacks.
    Unneeded,
    /// A new gateway has not restored the copy, because a rollback has followed it.
    RolledBack,
    /// The centre has the present settings, but the users and ACLs are too many.
    WithoutUsers,
    /// The centre refuses the copy, or the gateway cannot seal it.
    NotKept(CentreError),
    /// A new gateway holds its records, because it has not been able to read the copy.
    Unread(String),
    /// The gateway does not have all that the copy says its site had.
    Unrestored {
        /// Why not.
        reason: String,
        /// Whether it holds its records for that.
        holds_records: bool,
    },
}

impl CopyState {
    /// Whether it keeps records from leaving, which causes other findings.
    pub const fn holds_records(&self) -> bool {
        matches!(
            self,
            Self::Unread(_)
                | Self::Unrestored {
                    holds_records: true,
                    ..
                }
        )
    }

    /// A missing copy harms no running site, so it is only a note, of which the doctor warns.
    pub fn finding(&self) -> Finding {
        let ok = |detail: &str| Finding::ok(CHECK, detail);
        match self {
            Self::Unconfirmed => ok("it waits for the centre"),
            Self::Outdated => ok("a new card would lack the last changes of settings and users")
                .advise("the copy is written when the mirror can use its link to the centre again"),
            Self::Current => ok("the centre has the settings and users for a new card"),
            Self::Unneeded => ok("the bundle has all that a new card needs"),
            Self::RolledBack => ok(
                "the copy at the centre was not restored, because the site has run release 0.8.0 \
                 since it was written",
            )
            .advise("apply the site's file, and create its users again"),
            Self::WithoutUsers => ok("the users and ACLs are too many for the copy at the centre")
                .advise("put them into `users` and `acls` in the site's directory"),
            Self::NotKept(error) => ok(&format!(
                "no copy is kept at the centre, so a new card would lack the applied settings and \
                 the users: {}",
                error.detail
            ))
            .advise(match error.is_denied {
                true => "let the site's user create, read and write that topic",
                false => error.advice.as_str(),
            }),
            Self::Unread(reason) => {
                let detail = format!(
                    "records are held back until this new gateway has asked the centre for the \
                     copy of its settings: {reason}"
                );
                Finding::warning(CHECK, detail).advise(
                    "repair the connection; if that must wait, apply the site's complete file, \
                     with its redactions, which then replaces the settings in the copy",
                )
            }
            Self::Unrestored {
                reason,
                holds_records,
            } => {
                let effect = match holds_records {
                    true => "records are held back, because this site had a redaction",
                    false => "this gateway has older settings than its site had, and keeps no copy",
                };
                Finding::warning(CHECK, format!("{effect}: {reason}")).advise(
                    "supply what is missing, or apply the site's complete file, with its \
                     redactions, which then replaces the settings in the copy; this card's own \
                     export is not complete",
                )
            }
        }
    }
}

/// A port without a login that an upgrade had kept on the previous card.
pub(crate) fn missing_port(key: &str) -> Finding {
    let port = if key == "kafka.listen" { 9092 } else { 1883 };
    let detail = format!(
        "{key} is off, but the previous card had it; local programs without a login are refused"
    );
    Finding::warning("local port", detail).advise(format!(
        "set `{key} = \"127.0.0.1:{port}\"` if a program needs it, or else `{key} = \"off\"`, and \
         restart"
    ))
}

#[cfg(test)]
mod tests {
    use super::{CentreError, CopyState};

    #[test]
    fn only_a_gateway_that_lacks_its_settings_changes_the_verdict() {
        let text = || "the cause".to_owned();
        let unrestored = |holds_records| CopyState::Unrestored {
            reason: text(),
            holds_records,
        };
        let not_kept = CopyState::NotKept(CentreError {
            detail: text(),
            advice: text(),
            is_denied: false,
        });
        for (state, is_warning, is_note) in [
            (CopyState::Unconfirmed, false, false),
            (CopyState::Outdated, false, true),
            (CopyState::Current, false, false),
            (CopyState::Unneeded, false, false),
            (CopyState::RolledBack, false, true),
            (CopyState::WithoutUsers, false, true),
            (not_kept, false, true),
            (CopyState::Unread(text()), true, false),
            (unrestored(true), true, false),
            (unrestored(false), true, false),
        ] {
            let finding = state.finding();
            assert_eq!(finding.needs_attention(), is_warning, "{state:?}");
            assert_eq!(finding.is_note(), is_note, "{state:?}");
            assert_eq!(finding.detail.contains("held back"), state.holds_records());
            assert!(!is_warning || finding.detail.ends_with("the cause"));
        }
    }
}
