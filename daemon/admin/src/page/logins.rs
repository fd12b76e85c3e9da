//! Users, ACLs and refused logins. As in Kafka, whoever may describe the cluster may list them.
//!
//! The lists are made on the control thread, from a snapshot of the catalog.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;

use axum::http::StatusCode;
use daemon_node::shard::Shard;
use kafka_lite::order::{CollectByInsert, StableSort};
use security::acl::{self, Acl, PatternType, Permission, WILDCARD};
use security::user;
use serde::{Deserialize, Serialize};
use web::limits::ROWS_MAX;
use web::pages::access::{self as page, AclRow, RefusedLogin, UserRow};
use web::query::TextSearch;

use super::questions::Question;
use super::views::paginate;
use super::{Refusal, Visit};

/// The latest refused logins of a node, and one more than fit a page.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum RefusedLogins {
    /// Those whose user name, client id or address contains a text.
    Matching(TextSearch),
    /// Those of one MQTT client id.
    OfClient(String),
}

impl Question for RefusedLogins {
    const ID: u16 = 158;
    type Answer = Vec<RefusedLogin>;

    async fn answer(self, _shard: &Rc<Shard>) -> Vec<RefusedLogin> {
        let entries = daemon_access::refused_logins::entries().into_iter();
        let logins = entries.map(|entry| RefusedLogin {
            user: entry.attempt.user,
            client_id: entry.attempt.client_id,
            address: entry.attempt.address.to_string(),
            listener: entry.attempt.listener,
            reason: entry.attempt.reason,
            count: entry.count,
            last_ms: entry.last_ms,
        });
        let found = logins.filter(|login| match &self {
            Self::Matching(search) => {
                search.finds(&[&login.user, &login.client_id, &login.address].map(String::as_str))
            }
            Self::OfClient(client_id) => login.client_id == *client_id,
        });
        found.take(ROWS_MAX + 1).collect()
    }
}

/// The refused logins of all nodes, the latest first. A listener without a login shows none.
pub(super) async fn find_refused(
    visit: &mut Visit,
    question: RefusedLogins,
) -> Result<Vec<RefusedLogin>, Refusal> {
    if visit.context.is_open {
        return Ok(Vec::new());
    }
    let answers = visit.gather(move |asker| async move { asker.ask_all(question).await });
    let answers = answers.await?;
    let mut logins = Vec::from_iter(answers.into_iter().flat_map(|(_, logins)| logins));
    logins.stable_sort_by_key(|login| Reverse(login.last_ms));
    Ok(logins)
}

/// The search of the page, unless the listener hides the users.
fn allowed_search(visit: &Visit) -> Result<TextSearch, Refusal> {
    let reason = "This listener has no login, so it shows no users. Use the command line on the \
        gateway, or an admin listener with authentication.";
    match visit.context.is_open {
        true => Err((StatusCode::FORBIDDEN, reason.to_owned())),
        false => Ok(TextSearch::new(visit.context.query.text("filter"))),
    }
}

pub(super) async fn refused(visit: &mut Visit) -> Result<String, Refusal> {
    let question = RefusedLogins::Matching(allowed_search(visit)?);
    let logins = find_refused(visit, question).await?;
    Ok(page::refused(&visit.context, &logins))
}

pub(super) async fn users(visit: &Visit) -> Result<String, Refusal> {
    let (search, catalog) = (allowed_search(visit)?, visit.catalog().await?);
    let after = visit.context.query.text("after");
    let super_users = &visit.admin.process.config.super_users;
    let is_wanted = |name: &str| name > after && search.finds(&[name]);
    let stored = catalog
        .entries(user::SPACE)
        .filter(|(name, _)| is_wanted(name));
    let mut users: BTreeMap<&str, &[u8]> = stored.take(ROWS_MAX + 1).collect_by_insert();
    for name in super_users.iter().filter(|name| is_wanted(name)) {
        users.entry(name).or_default();
    }
    let mut rows = Vec::from_iter(users.into_iter().map(|(name, stored)| UserRow {
        name: name.to_owned(),
        passwords: user::password_kinds(stored),
        is_super_user: super_users.iter().any(|listed| listed == name),
    }));
    let next = paginate(&mut rows, |row| row.name.clone());
    Ok(page::users(&visit.context, &rows, next.as_deref()))
}

pub(super) async fn acls(visit: &Visit) -> Result<String, Refusal> {
    let (search, catalog) = (allowed_search(visit)?, visit.catalog().await?);
    let query = &visit.context.query;
    let (after, only_user) = (query.text("after"), query.get("user"));
    let keys = catalog.entries(acl::SPACE).map(|(key, _)| key);
    let found = keys
        .filter(|key| *key > after)
        .filter_map(Acl::from_key)
        .filter(|rule| only_user.is_none_or(|name| [name, WILDCARD].contains(&&*rule.user)))
        .filter(|rule| search.finds(&[&*rule.user, &*rule.name]));
    let mut rules = Vec::from_iter(found.take(ROWS_MAX + 1));
    let next = paginate(&mut rules, Acl::key);
    let rows = Vec::from_iter(rules.iter().map(acl_row));
    Ok(page::acls(&visit.context, &rows, next.as_deref()))
}

fn acl_row(rule: &Acl) -> AclRow {
    let subject = rule.name.strip_prefix(acl::SUBJECT_PREFIX);
    let subject = subject.filter(|_| rule.resource_type == acl::ResourceType::Topic);
    let (resource_type, resource) = match (rule.mqtt_filter(), subject) {
        (Some(filter), _) => ("MQTT filter", filter),
        (None, Some(subject)) => ("Subject", subject),
        (None, None) => (rule.resource_type.name(), &*rule.name),
    };
    AclRow {
        user: rule.user.to_string(),
        is_allowed: rule.permission == Permission::Allow,
        operation: rule.operation.name(),
        resource_type,
        resource: resource.to_owned(),
        is_prefix: rule.pattern_type == PatternType::Prefixed,
        host: rule.host.to_string(),
    }
}
