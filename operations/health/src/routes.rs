//! The checks of a site's routes: redacted fields that leave or are held back, and readings that
//! no longer reach a destination.
//!
//! The crate `routes` describes each way, in the words with which it also refuses a change.

use crate::Finding;

const CHECK: &str = "routes";

/// A standing problem of the routes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Which records it affects, as a sentence.
    pub description: String,
    /// Its cause.
    pub cause: Cause,
}

/// Why records do not take their intended route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The stored routes cannot be read.
    Unreadable,
    /// A destination would get something that a transform redacts.
    Exposure {
        /// The name of that transform.
        transform: String,
        /// The changes of the settings that close this way, or allow it.
        remedy: String,
    },
    /// A new gateway has stored records before it had a redaction.
    EarlyRecords {
        /// The name of the redacting transform.
        transform: String,
        /// The setting that lets them leave unredacted.
        permission: String,
    },
    /// A change has taken readings away from a destination.
    Gap {
        /// The topic that has them.
        topic: String,
    },
}

impl Problem {
    /// Its warning, which the node also logs.
    pub fn finding(&self) -> Finding {
        let (name, advice) = match &self.cause {
            Cause::Unreadable => (
                CHECK.to_owned(),
                "install the release that has last run on this site".to_owned(),
            ),
            Cause::Exposure { transform, remedy } => {
                (format!("transform {transform}"), remedy.clone())
            }
            Cause::EarlyRecords {
                transform,
                permission,
            } => (
                format!("transform {transform}"),
                format!(
                    "if those records must not leave, first delete them with `sluice topic trim`; \
                     {permission}"
                ),
            ),
            Cause::Gap { topic } => (
                CHECK.to_owned(),
                format!(
                    "send topic {topic} there too, or accept this with `sluice site accept \
                     '{topic}'`"
                ),
            ),
        };
        Finding::warning(&name, &self.description).advise(advice)
    }
}
