//! Names the clients whose logins or TLS handshakes were refused recently.

use crate::limits::{LOGIN_CAUSES_MAX, LOGIN_CLIENTS_MAX, REFUSAL_WARNING_TIME};
use crate::{Finding, Process, text};

/// The refusals of one client for one reason.
#[derive(Clone, Debug, Default)]
pub struct RefusedLogin {
    /// The client's IP address.
    pub address: String,
    /// The MQTT client id; empty for other protocols.
    pub client_id: String,
    /// The claimed user name; empty if there was none.
    pub user: String,
    /// The name of the listener.
    pub listener: String,
    /// Why the login was refused.
    pub reason: String,
    /// How often it was refused.
    pub count: u64,
    /// When it was last refused, in milliseconds since 1970.
    pub last_ms: i64,
}

impl RefusedLogin {
    fn client(&self) -> String {
        let (user, client_id, address) = (&self.user, &self.client_id, &self.address);
        match (user.is_empty(), client_id.is_empty()) {
            (true, true) => format!("a client at {address}"),
            (true, false) => format!("MQTT client {client_id:?} at {address}"),
            (false, true) => format!("user {user:?} at {address}"),
            (false, false) => format!("user {user:?} (MQTT client {client_id:?}) at {address}"),
        }
    }

    fn age_seconds(&self, now_ms: i64) -> u64 {
        now_ms.abs_diff(self.last_ms).div_euclid(1000)
    }
}

/// One finding for each listener and reason. A few refusals are shown but need no attention,
/// because a typing error or a port scan also causes them.
pub(crate) fn examine(process: &Process, is_warning: bool) -> Vec<Finding> {
    let is_shown = |login: &&RefusedLogin| {
        !process.hides_clients && login.age_seconds(process.now_ms) < REFUSAL_WARNING_TIME.as_secs()
    };
    let mut remaining = Vec::from_iter(process.refused_logins.iter().filter(is_shown));
    let mut findings = Vec::new();
    while let Some(latest) = remaining.first().copied()
        && findings.len() < LOGIN_CAUSES_MAX
    {
        let (listener, reason) = (&latest.listener, &latest.reason);
        let has_same_cause =
            |login: &mut &RefusedLogin| login.listener == *listener && login.reason == *reason;
        let logins = Vec::from_iter(remaining.extract_if(.., has_same_cause));
        let named = logins.iter().take(LOGIN_CLIENTS_MAX);
        let mut clients = Vec::from_iter(named.map(|login| login.client())).join(", ");
        if let others @ 1.. = logins.len().saturating_sub(LOGIN_CLIENTS_MAX) {
            clients = format!("{clients} and {others} more");
        }
        let times = text::count(logins.iter().map(|login| login.count).sum(), "time");
        let age = text::duration(latest.age_seconds(process.now_ms));
        let detail = format!(
            "{clients} could not log in on listener {listener}: {reason} ({times}, most recently \
             {age} ago)"
        );
        let advice = "correct the user name, the password or the TLS settings on that client";
        findings.push(match is_warning {
            true => Finding::warning("refusals", detail).advise(advice),
            false => Finding::ok("refusals", detail),
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::{Process, RefusedLogin, examine};

    #[test]
    fn clients_with_the_same_cause_share_a_finding_and_old_refusals_have_none() {
        let login = |user: &str, reason: &str, last_ms| RefusedLogin {
            address: "10.0.0.7".to_owned(),
            user: user.to_owned(),
            listener: "plant".to_owned(),
            reason: reason.to_owned(),
            count: 2,
            last_ms,
            ..RefusedLogin::default()
        };
        let mut process = Process {
            now_ms: 400_000,
            refused_logins: vec![
                login("pump", "wrong password", 397_000),
                login("", "TLS", 390_000),
                login("fan", "wrong password", 380_000),
                login("repaired", "wrong password", 100_000),
            ],
            ..Process::default()
        };
        let details = Vec::from_iter(
            examine(&process, true)
                .into_iter()
                .map(|found| found.detail),
        );
        let expected = [
            "user \"pump\" at 10.0.0.7, user \"fan\" at 10.0.0.7 could not log in on listener \
             plant: wrong password (4 times, most recently 3 s ago)",
            "a client at 10.0.0.7 could not log in on listener plant: TLS (2 times, most recently \
             10 s ago)",
        ];
        assert_eq!(details, expected);
        process.hides_clients = true;
        assert!(examine(&process, true).is_empty());
    }
}
