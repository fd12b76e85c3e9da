//! The findings that take the place of a broker's own report when there is none.

use crate::Finding;
use crate::node::accepting;

/// Why a running broker has not given a command its checks or its flows.
#[derive(Clone, Debug)]
pub enum Cause {
    /// The request has failed, or its response is invalid.
    Error(String),
    /// The broker's release does not have them.
    Unsupported,
    /// The report has no checks.
    Empty,
}

impl Cause {
    /// `missing` names what an older release lacks.
    fn describe(&self, missing: &str) -> String {
        match self {
            Self::Error(error) => error.clone(),
            Self::Unsupported => {
                format!("it runs a release without {missing}; restart it to upgrade")
            }
            Self::Empty => "it reports no checks".to_owned(),
        }
    }
}

/// The failure that no broker responds to a command.
pub fn no_broker(error: &str) -> Finding {
    Finding::failed("broker", error)
}

/// The failure that a status record has if the checks have not ended in time.
pub fn timed_out() -> Finding {
    Finding::failed("broker", "the broker did not finish its checks")
}

/// The verdict on a broker without checks. One that is not ready has a `refusal`, and may run no
/// shards, so that it only says why.
pub fn no_checks(cause: &Cause, refusal: Option<&str>, host: Option<&str>) -> Vec<Finding> {
    let readiness = accepting(refusal);
    match (refusal, host) {
        (Some(_), Some(host)) => vec![readiness.on_host(host)],
        (Some(_), None) => vec![readiness],
        (None, _) => {
            let reason = cause.describe("health checks");
            vec![readiness, Finding::unknown("the broker", &reason)]
        }
    }
}

/// The warning of `sluice status --flows` without its table.
pub fn no_flows(cause: &Cause) -> Finding {
    Finding::unknown("the flows", &cause.describe("them"))
}
