//! The body of `GET /log`.

use serde::{Deserialize, Serialize};

/// The last warnings and errors of the nodes that are up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Log {
    /// The oldest first.
    pub lines: Vec<Line>,
    /// The nodes that did not respond, such as those of a release before 0.5.0.
    pub silent_nodes: Vec<i32>,
}

/// One warning or error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The node's clock, in milliseconds since 1970.
    pub time_ms: i64,
    /// The id of the node.
    pub node: i32,
    /// The level, the message and its fields.
    pub text: String,
}
