//! The checks of a node's bundle: its renewal, its cluster secret and its users.

use crate::Finding;

const RENEWAL_CHECK: &str = "renewal";

/// What completes a change of the cluster secret.
pub const SECRET_ADVICE: &str = "all members must be up, and run from a bundle; name all that are \
    gone for good in one --stolen, and send the new bundles";

/// What is wrong with a node's bundle.
#[derive(Clone, Debug, Default)]
pub struct Problems {
    /// The stored state of its renewals.
    pub renewal: Renewal,
    /// Why a change of the cluster secret is stuck.
    pub secret_obstacle: Option<String>,
    /// The error of the last import of its users and ACLs, as a sentence.
    pub import_error: Option<String>,
}

/// The stored state of a node's renewals.
#[derive(Clone, Debug, Default)]
pub struct Renewal {
    /// The error of the last attempt to store it, as a sentence.
    pub save_error: Option<String>,
    /// No copy of it was intact at the start, and no bundle has come since.
    pub is_lost: bool,
    /// It takes the place of an installed file that has been edited.
    pub hides_edit: bool,
}

pub(crate) fn examine(problems: &Problems) -> Vec<Finding> {
    let mut findings = Vec::from_iter(renewal(&problems.renewal));
    findings.extend(problems.secret_obstacle.as_deref().map(stuck_secret));
    if let Some(error) = &problems.import_error {
        let advice = "the node tries again; if the cause is in `users` or `acls`, correct it in \
                      the site's directory, and send it with `sluice fleet join`";
        findings.push(Finding::warning("bundle", error).advise(advice));
    }
    findings
}

fn renewal(state: &Renewal) -> Option<Finding> {
    let (detail, advice) = match &state.save_error {
        Some(error) => (error.as_str(), "free disk space; the node tries again"),
        None if state.is_lost => (
            "both copies of sluice.renewal are damaged, so the installed bundle is in force",
            "make new bundles, and send them with `sluice fleet join`; if the centre refuses the \
             installed login, use `sluice site join`",
        ),
        None if state.hides_edit => (
            "a file in /etc/sluice has changed, but a renewal takes its place",
            "make the change in the site's directory, and send it with `sluice fleet join`",
        ),
        None => return None,
    };
    Some(Finding::warning(RENEWAL_CHECK, detail).advise(advice))
}

/// The warning that a change of the cluster secret is not complete.
pub fn stuck_secret(obstacle: &str) -> Finding {
    let detail = format!("the previous cluster secret still works: {obstacle}");
    Finding::warning(RENEWAL_CHECK, detail).advise(SECRET_ADVICE)
}
