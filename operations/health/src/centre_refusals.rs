//! What to say and to advise when the centre is reachable and refuses a mirror.

use serde::Deserialize;

/// A connection that has reached the centre, and has then failed.
#[derive(Debug, Deserialize)]
pub(crate) struct LinkRefusal {
    step: Step,
    user: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Step {
    Tls,
    Login,
    MissingLogin,
    /// Of a later release.
    #[serde(other)]
    Unknown,
}

/// Rights that the mirror's user lacks on a topic of the centre.
#[derive(Debug, Deserialize)]
pub(crate) struct Denial {
    user: Option<String>,
    rights: String,
    cluster_rights: Option<String>,
    topic: String,
}

/// What a link that is down cannot do, and the advice.
pub(crate) fn explain_link(refusal: Option<&LinkRefusal>) -> (String, &'static str) {
    match refusal.map(|refusal| (&refusal.step, &refusal.user)) {
        Some((Step::Login, Some(user))) => (
            format!("cannot log in at the centre as user {user}"),
            "check the password in sasl.password.file, and that the centre has this user with this \
             sasl.mechanism",
        ),
        Some((Step::Login, None)) => (
            "cannot log in at the centre with its token".to_owned(),
            "check the keys sasl.oauthbearer.*, and that the token has not expired",
        ),
        Some((Step::MissingLogin, _)) => (
            "is disconnected by the centre, which probably requires a login".to_owned(),
            "add one with `sluice site init` and --centre-username, or set the mirror's \
             security.protocol and the keys sasl.*",
        ),
        Some((Step::Tls, _)) => (
            "cannot set up TLS with the centre".to_owned(),
            "check security.protocol, the certificates and the clock; `sluice doctor` tests them",
        ),
        Some((Step::Unknown, _)) | None => (
            "cannot reach the centre".to_owned(),
            "check the uplink and the centre; `sluice doctor` tests both",
        ),
    }
}

impl Denial {
    pub(crate) fn new(topic: &str, rights: &str, user: Option<&str>) -> Self {
        Self {
            user: user.map(str::to_owned),
            rights: rights.to_owned(),
            cluster_rights: None,
            topic: topic.to_owned(),
        }
    }

    pub(crate) fn advice(&self) -> String {
        let Self {
            user,
            rights,
            cluster_rights,
            topic,
        } = self;
        let user = match user {
            Some(name) => format!("user {name}"),
            None => "the user of the mirror's certificate or token".to_owned(),
        };
        let on_cluster = cluster_rights.as_ref().map_or_else(String::new, |rights| {
            format!(", and with Kafka before 2.8 also {rights} on the cluster")
        });
        format!(
            "at the centre, grant `{rights}` on topic {topic} to {user}{on_cluster}; `sluice \
             doctor` tries all rights that the mirror needs"
        )
    }
}
