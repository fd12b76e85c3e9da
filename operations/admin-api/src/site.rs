//! `GET /site`, `POST /site/apply` and `POST /site/rollback`

use std::fmt;

use serde::{Deserialize, Serialize};

/// The response to `GET /site`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Export {
    /// The settings in force, as TOML.
    pub text: String,
}

/// The body of `POST /site/apply`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApplyRequest {
    /// The settings, as TOML.
    pub text: String,
    /// The name of their file, for messages.
    pub file: Option<String>,
    /// Whether to check only.
    #[serde(default)]
    pub dry_run: bool,
    /// Whether to accept failed uplinks, replicas that are down, and an empty text.
    #[serde(default)]
    pub force: bool,
}

/// The body of `POST /site/rollback`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RollbackRequest {
    /// Whether to check only.
    pub dry_run: bool,
    /// Whether to return to the nodes' files instead of the previous settings.
    pub to_files: bool,
}

/// What an apply or a rollback has done, or would do.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// Whether the catalog was changed.
    pub committed: bool,
    /// The revision that stored the settings in force; `None` for the nodes' files.
    pub revision: Option<u64>,
    /// What differs from the settings of some node.
    pub changes: Vec<ChangeReport>,
    /// What the user may not expect.
    pub warnings: Vec<String>,
    /// The routes that end, after `- `, and those that begin, after `+ `. A witness and release
    /// 0.3.0 report none.
    #[serde(default)]
    pub routes: Vec<String>,
    /// The uplinks that did not work. If there is one, nothing is committed.
    pub failed_uplinks: Vec<String>,
    /// The nodes that have confirmed the change.
    pub nodes_in_force: Vec<i32>,
    /// The nodes that are down.
    pub nodes_away: Vec<i32>,
    /// For each other node, why it has not confirmed the change.
    pub unconfirmed: Vec<String>,
}

/// A change, with the backlog that it affects.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangeReport {
    /// The change.
    #[serde(flatten)]
    pub change: Change,
    /// The records that waited for its mirror, bridge or transform before the change.
    pub waiting_records: Option<u64>,
}

/// A mirror, bridge, transform or list of rules that differs. Nodes also exchange it in postcard,
/// so its fields cannot change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// `add`, `change` or `remove`.
    pub action: String,
    /// `mirror`, `bridge`, `transform` or `rules`.
    pub kind: String,
    /// Its name; for rules, their key.
    pub name: String,
    /// The lines that go, after `- `, and those that come, after `+ `. None holds a secret.
    pub lines: Vec<String>,
    /// Sentences on what happens to records.
    pub effects: Vec<String>,
}

impl fmt::Display for Change {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {} {}", self.action, self.kind, self.name)
    }
}
