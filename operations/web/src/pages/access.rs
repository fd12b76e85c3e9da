//! Users, ACLs and refused logins. These pages change nothing.

use maud::{Html, html};
use serde::{Deserialize, Serialize};

use super::clients::client_link;
use super::{Context, REFRESH_SECONDS, badge, empty, table};
use crate::display::shortened;
use crate::limits::ROWS_MAX;
use crate::query::link;
use crate::units::{age, count};

const USERS_PATH: &str = "/ui/users";
const ACLS_PATH: &str = "/ui/acls";
pub(super) const REFUSED_PATH: &str = "/ui/refused-logins";

/// A user of the site.
#[derive(Clone, Debug)]
pub struct UserRow {
    /// Its name.
    pub name: String,
    /// The kinds of password that it has.
    pub passwords: Vec<&'static str>,
    /// Whether it is listed in `super.users`.
    pub is_super_user: bool,
}

/// One ACL, in the words of `sluice acl create`.
#[derive(Clone, Debug)]
pub struct AclRow {
    /// The user, or `*`.
    pub user: String,
    /// Whether it allows the operation, or else denies it.
    pub is_allowed: bool,
    /// Such as `Read`.
    pub operation: &'static str,
    /// Such as `Topic` or `MQTT filter`.
    pub resource_type: &'static str,
    /// The name of the resource, its prefix, or `*`.
    pub resource: String,
    /// Whether `resource` is a prefix.
    pub is_prefix: bool,
    /// The client's address, or `*`.
    pub host: String,
}

/// The refusals of one client for one reason.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RefusedLogin {
    /// The user name that it claimed; empty if it sent none.
    pub user: String,
    /// Its MQTT client id; empty for other protocols.
    pub client_id: String,
    /// Its IP address.
    pub address: String,
    /// The name of the listener.
    pub listener: String,
    /// Why it was refused.
    pub reason: String,
    /// How often.
    pub count: u64,
    /// The time of the last refusal.
    pub last_ms: i64,
}

fn page(context: &Context, current: &str, hint: &str, seconds: u32, list: &Html) -> String {
    let tabs = [
        (USERS_PATH, "Users"),
        (ACLS_PATH, "ACLs"),
        (REFUSED_PATH, "Refused logins"),
    ];
    let content = html! {
        div.heading {
            h1 { "Access" }
            nav.tabs aria-label="Access" {
                @for (path, name) in tabs {
                    a href=(path) aria-current=[(path == current).then_some("page")] { (name) }
                }
            }
        }
        (context.filter(hint, hint))
        div #access data-live { (list) }
    };
    context.page("Access", "Access", seconds, &content)
}

/// One page of users. `next` is the name after which the next page starts.
#[must_use]
pub fn users(context: &Context, users: &[UserRow], next: Option<&str>) -> String {
    let rows = html! {
        @for user in users {
            tr {
                td.name { (shortened(&user.name)) }
                td.name { @if user.passwords.is_empty() { "none" } @else { (user.passwords.join(", ")) } }
                td {
                    @if user.is_super_user { (badge("super user")) }
                    @else { a href=(link(ACLS_PATH, &[("user", &user.name)])) { "ACLs" } }
                }
            }
        }
    };
    let list = html! {
        @if users.is_empty() {
            (empty("No users", &html! { "None exists, or none matches the filter." }))
        } @else {
            (table(&["User", "Password", "Rights"], &rows))
        }
        (context.pager(USERS_PATH, next))
        p.note {
            "Users who only have a certificate appear under ACLs. Those of "
            code { "mqtt.password.file" } " are not listed. " code { "sluice user" } " and "
            code { "sluice acl" } " make changes."
        }
    };
    page(context, USERS_PATH, "User name", 0, &list)
}

/// One page of ACLs. `next` is the key after which the next page starts.
#[must_use]
pub fn acls(context: &Context, acls: &[AclRow], next: Option<&str>) -> String {
    let rows = html! {
        @for acl in acls {
            tr {
                td.name {
                    @if acl.user == "*" { i { "every user" } }
                    @else { a href=(link(ACLS_PATH, &[("user", &acl.user)])) { (shortened(&acl.user)) } }
                }
                td { (badge(if acl.is_allowed { "allow" } else { "deny" })) }
                td { (acl.operation) }
                td { (acl.resource_type) }
                td.name { @if acl.is_prefix { "starts with " } code { (shortened(&acl.resource)) } }
                td { @if acl.host == "*" { "any" } @else { (acl.host) } }
            }
        }
    };
    let list = html! {
        @if let Some(user) = context.query.get("user") {
            h2 { "ACLs that apply to " (shortened(user)) }
        }
        @if acls.is_empty() {
            (empty("No ACLs", &html! { "None exists, or none matches the filter." }))
        } @else {
            (table(&["User", "Permission", "Operation", "Type", "Resource", "Address"], &rows))
        }
        (context.pager(ACLS_PATH, next))
        p.note { "On a listener with a login, an operation needs an ACL that allows it and none that denies it." }
    };
    page(context, ACLS_PATH, "User or resource", 0, &list)
}

/// The latest refused logins.
#[must_use]
pub fn refused(context: &Context, refused: &[RefusedLogin]) -> String {
    let list = html! {
        @if refused.is_empty() {
            (empty("No refused logins", &html! { "None since the start, or none matches the filter." }))
        } @else {
            (refused_table(context, refused))
        }
        @if refused.len() > ROWS_MAX {
            p.note { "These are the latest " (ROWS_MAX) ". The filter finds older ones." }
        }
    };
    let hint = "User, client id or address";
    page(context, REFUSED_PATH, hint, REFRESH_SECONDS, &list)
}

pub(super) fn refused_table(context: &Context, refused: &[RefusedLogin]) -> Html {
    let rows = html! {
        @for login in refused.iter().take(ROWS_MAX) {
            tr {
                td.name { @if login.user.is_empty() { i { "none" } } @else { (shortened(&login.user)) } }
                td.name { (client_link(&login.client_id)) }
                td { (login.address) }
                td { (login.listener) }
                td.name { (shortened(&login.reason)) }
                td.number { (count(login.count)) }
                td { (age(context.now_ms, login.last_ms)) }
            }
        }
    };
    let titles = [
        "User",
        "Client id",
        "Address",
        "Listener",
        "Reason",
        "#Attempts",
        "Last",
    ];
    table(&titles, &rows)
}
