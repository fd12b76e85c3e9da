//! The requests of the schema registry's listeners: permissions, the audit trail and responses.

use std::rc::Rc;

use bytes::Bytes;
use daemon_access::Session;
use daemon_node::shard::Shard;
use daemon_schema::Rights;
use hyper::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use hyper::{Request, Response};
use schema::{Error, Permission, Route};
use security::access::{Access, Resource};
use security::acl::{Operation, SUBJECT_PREFIX};

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";

/// Serves a request of a client that has logged in. The body is whole and inflated.
#[expect(clippy::expect_used, reason = "it cannot fail")]
pub(crate) async fn handle(
    shard: &Rc<Shard>,
    session: &Rc<Session>,
    request: Request<Bytes>,
) -> Response<Bytes> {
    let (status, body) = match serve(shard, session, &request).await {
        Ok(body) => (200, body),
        Err(error) => (
            error.status(),
            serde_json::to_string(&error).expect("it has only a number and a text"),
        ),
    };
    let mut response = crate::response::json(status, body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    if status >= 500 {
        headers.insert(RETRY_AFTER, 1.into());
    }
    response
}

async fn serve(
    shard: &Rc<Shard>,
    session: &Session,
    request: &Request<Bytes>,
) -> Result<String, Error> {
    let (method, uri) = (request.method(), request.uri());
    let route = Route::parse(method.as_str(), uri.path(), uri.query().unwrap_or_default())?;
    let (access, line) = (session.access(shard), format!("{method} {uri}"));
    let subject = route.permission().and_then(|(_, subject)| subject);
    let name = subject.map(|subject| format!("{SUBJECT_PREFIX}{subject}"));
    let resource = name.as_deref().map_or(Resource::CLUSTER, Resource::topic);
    if let Some((permission, _)) = route.permission() {
        let operation = operation(permission);
        let is_allowed = match subject {
            Some(subject) => access.allows_subject(operation, subject),
            None => access.allows(operation, resource),
        };
        if !is_allowed {
            session.report_denial(shard, &line, operation, resource);
            let message = format!(
                "The user lacks the permission {} on {resource}{}.",
                operation.name(),
                crate::topics::remedy(session)
            );
            return Err(Error::new(Error::FORBIDDEN, message));
        }
    }
    // Serialisers register at every start, which must still find the existing versions.
    let lookup = route.as_lookup().filter(|_| {
        subject.is_some_and(|subject| {
            !access.allows_subject_by_name(Operation::Write, subject)
                && daemon_schema::validates_records(shard, subject)
        })
    });
    let rights = match access {
        Access::Everything | Access::NoAdministration => Rights(None),
        Access::ByRules { user, address, .. } => Rights(Some((user.to_string(), address))),
        Access::Nothing => return Err(Error::new(Error::FORBIDDEN, "The login has been revoked.")),
    };
    if let Some(lookup) = lookup {
        return match daemon_schema::request(shard, rights, &lookup, request.body()).await {
            Err(error) if error.status() == 404 => {
                session.report_denial(shard, &line, Operation::Write, resource);
                let message = format!(
                    "The user lacks the permission Write on {resource}. This subject validates \
                     records, so rights on the topic * do not cover it."
                );
                Err(Error::new(Error::FORBIDDEN, message))
            }
            found => {
                let version: serde_json::Value =
                    serde_json::from_str(&found?.0).unwrap_or_default();
                Ok(serde_json::json!({"id": version.get("id")}).to_string())
            }
        };
    }
    let result = daemon_schema::request(shard, rights, &route, request.body()).await;
    let resource = resource.to_string();
    match &result {
        Ok((body, true)) => session.report_change(shard, &line, [&resource, body, "ok"]),
        Err(error) if error.error_code == Error::FORBIDDEN => {
            session.report_denial(shard, &line, Operation::Read, &error.message);
        }
        Err(error) if route.writes() => {
            session.report_change(shard, &line, [&resource, "", &error.message])
        }
        // Serialisers register their schema at every start, which changes nothing.
        Ok((_, false)) | Err(_) => {}
    }
    result.map(|(body, _)| body)
}

const fn operation(permission: Permission) -> Operation {
    match permission {
        Permission::Read => Operation::Read,
        Permission::Write => Operation::Write,
        Permission::Delete => Operation::Delete,
        Permission::DescribeConfigs => Operation::DescribeConfigs,
        Permission::AlterConfigs => Operation::AlterConfigs,
    }
}
