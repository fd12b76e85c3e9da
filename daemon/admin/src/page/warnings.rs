//! `GET /log`: the last warnings and errors of each node's log, which are kept in memory.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use admin_api::log::{Line, Log};
use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use daemon_config::redactor::Redactor;
use daemon_node::shard::Shard;
use daemon_runtime::lock::lock;
use kafka_lite::order::StableSort;
use security::access::Resource;
use security::acl::Operation;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::questions::{Asker, Question};
use super::wall_clock_ms;
use crate::Admin;
use crate::access::Caller;
use crate::limits::{WARNING_CHARACTERS_MAX, WARNINGS_MAX};
use crate::mirrors::{axum_json, failed};

/// The time and the text of each, the oldest first.
static WARNINGS: Mutex<VecDeque<(i64, String)>> = Mutex::new(VecDeque::new());

/// Keeps a line of the log in place of the oldest. Other machines will read it.
pub fn keep_warning(text: &str) {
    let text = text.chars().take(WARNING_CHARACTERS_MAX).collect();
    let mut warnings = lock(&WARNINGS);
    if warnings.len() == WARNINGS_MAX {
        warnings.pop_front();
    }
    warnings.push_back((wall_clock_ms(), text));
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Warnings;

impl Question for Warnings {
    const ID: u16 = 159;
    type Answer = VecDeque<(i64, String)>;

    async fn answer(self, _shard: &Rc<Shard>) -> Self::Answer {
        lock(&WARNINGS).clone()
    }
}

pub(crate) async fn log(
    State(admin): State<Arc<Admin>>,
    Extension(caller): Extension<Caller>,
) -> Response {
    if let Err(denial) = caller.require(Operation::DescribeConfigs, Resource::CLUSTER) {
        return denial.into_response();
    }
    // The lines name clients and users, which the verdict hides from such a caller too.
    if caller.is_anonymous_from_network() {
        let reason = "from another machine, the log needs a listener with a login\n";
        return (StatusCode::FORBIDDEN, reason).into_response();
    }
    let asked = admin.control.ask_async(0, |shard| async move {
        let asker = Asker::new(shard, Vec::new());
        (asker.ask_all(Warnings).await, asker.silent_nodes())
    });
    let (of_nodes, silent_nodes) = match asked.await {
        Ok(responses) => responses,
        Err(no_answer) => return failed(&no_answer),
    };
    let redactor = Redactor::of_readable(&admin.process.settings());
    let mut lines = Vec::new();
    for (node, warnings) in of_nodes {
        lines.extend(warnings.into_iter().map(|(time_ms, text)| Line {
            time_ms,
            node,
            text: redactor.text(&text),
        }));
    }
    lines.stable_sort_by_key(|line| line.time_ms);
    let lines = lines.split_off(lines.len().saturating_sub(WARNINGS_MAX));
    axum_json(&json!(Log {
        lines,
        silent_nodes
    }))
}
