//! What InfluxDB's clients ask and expect besides their writes.

use serde_json::json;

use crate::Refusal;
use crate::query::Query;

/// The value of `X-Influxdb-Version`: the release that has both write routes and `/health`.
pub const VERSION: &str = "1.8.10";

/// Bytes of a form that are searched for the statement.
const FORM_BYTES_MAX: usize = 8 * 1024;

/// Whether a path is one of InfluxDB's.
#[must_use]
pub fn has_path(path: &str) -> bool {
    let first = path.split('/').find(|one| !one.is_empty());
    matches!(
        first,
        Some("write" | "api" | "query" | "ping" | "health" | "ready")
    )
}

/// The status and the body for a health check; `None` if the request is none.
#[must_use]
pub fn health(method: &str, path: &str, query: &str) -> Option<(u16, String)> {
    let is_verbose =
        |query: Query<'_>| !matches!(query.bytes("verbose"), None | Some(b"" | b"0" | b"false"));
    let body = match path.trim_matches('/') {
        _ if !matches!(method, "GET" | "HEAD") => return None,
        "ping" if Query::parse(query).is_ok_and(is_verbose) => json!({ "version": VERSION }),
        "ping" => return Some((204, String::new())),
        "health" => json!({
            "name": "influxdb",
            "message": "ready for writes",
            "status": "pass",
            "checks": [],
            "version": VERSION,
        }),
        "ready" => json!({ "status": "ready" }),
        _ => return None,
    };
    Some((200, format!("{body}\n")))
}

/// The response to `/query`. Telegraf and others begin with `CREATE DATABASE`, which does nothing
/// here: the first write creates the topic.
///
/// # Errors
/// 400 for every other statement.
pub fn query(url_query: &str, form: &[u8]) -> Result<&'static str, Refusal> {
    let both = format!(
        "{url_query}&{}",
        String::from_utf8_lossy(form.get(..FORM_BYTES_MAX).unwrap_or(form))
    );
    let statement = Query::parse(&both)?
        .text("q")?
        .unwrap_or_default()
        .to_ascii_lowercase();
    let is_single = !statement.trim_end_matches([';', ' ']).contains(';');
    match is_single
        && statement
            .split_whitespace()
            .take(2)
            .eq(["create", "database"])
    {
        true => Ok("{\"results\":[{\"statement_id\":0}]}\n"),
        false => Err(Refusal::malformed(
            "Sluice takes InfluxDB's writes, but no queries",
        )),
    }
}

/// The body of an error. Clients of version 1 read `error`, and later ones `code` and `message`.
#[must_use]
pub fn error(refusal: &Refusal) -> String {
    let code = match refusal.status {
        401 => "unauthorized",
        403 => "forbidden",
        404 => "not found",
        413 => "request too large",
        429 => "too many requests",
        500.. => "unavailable",
        _ => "invalid",
    };
    let Refusal {
        error_code,
        message,
        ..
    } = refusal;
    let body =
        json!({"error_code": error_code, "message": message, "code": code, "error": message});
    format!("{body}\n")
}
