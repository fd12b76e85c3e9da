//! The Kafka APIs that describe and change ACLs, users and quotas.
//!
//! What it is        from a request and the catalog to a response, and to the commands that the
//!                   controller has to commit before that response is sent.
//! Source            Kafka 4.x `AclControlManager`, `ScramControlManager` and
//!                   `ClientQuotaControlManager`.

pub(super) mod acls;
pub mod bundle;
pub mod copy;
pub(super) mod quotas;
mod users;

use kafka_lite::api::{Request, Response};
use kafka_lite::catalog::{CatalogSnapshot, Command, Planner};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Text;

/// Why one item of a request is refused.
type Fault = (ErrorCode, String);

/// What a plan needs to know of the node that makes it.
#[derive(Clone, Copy)]
pub struct Node<'a> {
    /// Used once in the life of a cluster, as the key of the decoy credentials.
    pub random: &'a [u8],
    /// Its memory limit.
    pub memory_bytes: u64,
    /// What its memory pool has, or could keep, for one check of a password.
    pub check_bytes_max: u64,
    /// The sentences that end a refusal for lack of that memory.
    pub memory_advice: &'a str,
}

/// The commands of one request.
struct Edits<'a, 'b> {
    catalog: &'a CatalogSnapshot,
    planner: &'a mut Planner<'b>,
    commands: Vec<Command>,
}

impl Edits<'_, '_> {
    /// Whether the request has changed an entry of this space so far.
    fn has_changed(&self, name: &str) -> bool {
        let mut latest = self.commands.iter().rev();
        latest.any(|one| matches!(one, Command::SetEntry { space, .. } if space == name))
    }

    /// Sets or removes an entry, unless it is as wanted already.
    fn set(&mut self, space: &str, key: &str, value: Option<Vec<u8>>) -> Result<(), Fault> {
        if self.catalog.entry(space, key) != value.as_deref() {
            let command = self.planner.set_entry(space, key, value);
            self.commands
                .push(command.map_err(|fault| (fault.error_code, fault.message))?);
        }
        Ok(())
    }
}

/// Answers a request and plans its changes; `None` for a request of another API.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "only these APIs are routed here"
)]
pub fn plan(
    request: &Request<'_>,
    catalog: &CatalogSnapshot,
    planner: &mut Planner<'_>,
    node: Node<'_>,
) -> Option<(Vec<Command>, Response<'static>)> {
    let commands = Vec::new();
    let mut edits = Edits {
        catalog,
        planner,
        commands,
    };
    let response = match request {
        Request::CreateAcls(body) => acls::create(body, &mut edits),
        Request::DeleteAcls(body) => acls::delete(body, &mut edits),
        Request::AlterUserScramCredentials(body) => users::alter(body, &mut edits, node),
        Request::AlterClientQuotas(body) => quotas::alter(body, &mut edits),
        _ => return None,
    };
    Some((edits.commands, response))
}

/// Answers a request that changes nothing; `None` for a request of another API. It awaits `pause`
/// before each ACL and each user, so that the caller can do other work.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "only these APIs are routed here"
)]
pub async fn describe<F: Future<Output = ()>>(
    request: &Request<'_>,
    catalog: &CatalogSnapshot,
    pause: impl Fn() -> F,
) -> Option<Response<'static>> {
    match request {
        Request::DescribeAcls(body) => Some(acls::describe(body, catalog, pause).await),
        Request::DescribeUserScramCredentials(body) => {
            Some(users::describe(body, catalog, pause).await)
        }
        Request::DescribeClientQuotas(body) => Some(quotas::describe(body, catalog)),
        _ => None,
    }
}

/// The response that refuses a whole request of one of these APIs.
#[must_use]
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "only these APIs are routed here"
)]
pub fn refuse(request: &Request<'_>, code: ErrorCode) -> Response<'static> {
    match request {
        Request::CreateAcls(body) => acls::refuse_creations(body, code),
        Request::DeleteAcls(body) => acls::refuse_deletions(body, code),
        Request::AlterUserScramCredentials(body) => users::refuse_changes(body, code),
        Request::DescribeUserScramCredentials(body) => users::refuse_description(body, code),
        Request::AlterClientQuotas(body) => quotas::refuse_changes(body, code),
        Request::DescribeClientQuotas(_) => quotas::refuse_description(code, None),
        _ => acls::refuse_description(code),
    }
}

/// The error code and message of a result.
fn outcome(result: Result<(), Fault>) -> (ErrorCode, Option<Text<'static>>) {
    result.map_or_else(
        |(code, text)| (code, Some(text.into())),
        |()| (ErrorCode::None, None),
    )
}

fn invalid(message: impl Into<String>) -> Fault {
    (ErrorCode::InvalidRequest, message.into())
}
