//! What an error response means, and what the operator can do about it.
//!
//! An error document may repeat the signature, so only its code and its region are ever shown.
//!
//! Source            the error codes of Amazon S3, Google Cloud Storage and Cloudflare R2.

use super::Reply;
use super::xml::visit_elements;
use crate::store::{Request, TierError};

/// The same request may succeed a moment later, whatever the status.
const TRANSIENT: &[&str] = &[
    "BadDigest",
    "ClientDisconnect",
    "ConditionalRequestConflict",
    "ExpiredRequest",
    "IncompleteBody",
    "InternalError",
    "KMS.ThrottlingException",
    "OperationAborted",
    "RequestTimeTooSkewed",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
];

/// The scope of the signature is refused. It has the access key and the region.
const BAD_SCOPE: &[&str] = &[
    "AuthorizationHeaderMalformed",
    "AuthorizationQueryParametersError",
];

const BAD_REGION: &[&str] = &[
    "IllegalLocationConstraintException",
    "IncorrectEndpoint",
    "InvalidRegion",
    "InvalidRegionName",
];

/// The fields of an error document; empty if the body is none.
#[derive(Default)]
pub(super) struct Document {
    pub(super) code: String,
    region: Option<String>,
    hints: Hints,
}

/// What some stores say only in the message, under a code that has other causes too.
#[derive(Default)]
struct Hints {
    expected_region: Option<String>,
    subjects: Vec<Subject>,
}

/// What a message mentions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Subject {
    Region,
    Lock,
    Quota,
    Credentials,
}

impl Hints {
    /// The only code that reads a store's message.
    fn of(message: &str) -> Self {
        let message = message.to_ascii_lowercase();
        let phrases = [
            ("region", Subject::Region),
            ("scope", Subject::Region),
            ("object lock", Subject::Lock),
            ("worm", Subject::Lock),
            ("cap exceeded", Subject::Quota),
            ("quota", Subject::Quota),
            ("credential", Subject::Credentials),
        ];
        let found = phrases
            .iter()
            .filter(|(phrase, _)| message.contains(phrase));
        let quoted = || message.split_once("expecting '")?.1.split('\'').next();
        Self {
            expected_region: quoted().map(str::to_owned),
            subjects: found.map(|(_, subject)| *subject).collect(),
        }
    }

    fn mention(&self, subject: Subject) -> bool {
        self.subjects.contains(&subject)
    }
}

fn is_name(text: &str) -> bool {
    let is_allowed = |one: char| one.is_ascii_alphanumeric() || "._-".contains(one);
    (1..64).contains(&text.len()) && text.chars().all(is_allowed)
}

impl Document {
    pub(super) fn parse(body: &[u8]) -> Self {
        let mut document = Self::default();
        // The fields before a malformed part still count.
        let _complete: Option<()> = visit_elements(body, |path, text| {
            let text = text.trim();
            match path {
                [.., "Error", "Code"] if is_name(text) => text.clone_into(&mut document.code),
                [.., "Error", "Region"] => document.region = Some(text.to_owned()),
                [.., "Error", "Message"] => document.hints = Hints::of(text),
                _ => {}
            }
            Some(())
        });
        document
    }

    /// `region` is the one for which the request was signed.
    pub(super) fn classify(&self, request: &Request, reply: &Reply, region: &str) -> TierError {
        let (status, code) = (reply.status, self.code.as_str());
        let text = format!("HTTP {status} {code}").trim_end().to_owned();
        let with = |remedy: &str| format!("{text}: {remedy}");
        match (request, status, code) {
            (Request::Get(key, _), 404, "NoSuchKey") => TierError::Missing(key.clone()),
            (Request::Get(key, _), _, "InvalidObjectState") => TierError::Archived(key.clone()),
            (_, _, "NoSuchBucket") => {
                TierError::NoBucket(with("create the bucket, or correct tier.bucket"))
            }
            (_, 507, _) => TierError::Denied(with("the store is full")),
            (_, 408 | 429 | 499 | 500 | 502..=599, _) => TierError::Unavailable(text),
            _ if TRANSIENT.contains(&code) => TierError::Unavailable(text),
            _ => match (self.wrong_region(reply, region), self.denial(status)) {
                (Some(remedy), _) => TierError::Refused(with(&remedy)),
                (None, Some(remedy)) => TierError::Denied(with(remedy)),
                (None, None) => TierError::Refused(with(self.refusal(status))),
            },
        }
    }

    fn wrong_region(&self, reply: &Reply, region: &str) -> Option<String> {
        let code = self.code.as_str();
        let quoted = self.hints.expected_region.as_deref();
        let named = reply.bucket_region.as_deref().or(self.region.as_deref());
        let expected = named.or(quoted).filter(|name| is_name(name));
        let is_signature = BAD_SCOPE.contains(&code)
            || matches!(code, "InvalidArgument" | "SignatureDoesNotMatch");
        let is_blamed = self.hints.mention(Subject::Region);
        let is_certain = BAD_REGION.contains(&code) || is_signature && is_blamed;
        let wrong = format!("tier.region \"{region}\" is wrong");
        match (expected, reply.status) {
            (Some(expected), _) if expected == region => None,
            (Some(expected), 300..=399) => Some(format!(
                "{wrong}: the bucket is in \"{expected}\"; set that, and its tier.endpoint"
            )),
            (Some(expected), _) => (is_certain || BAD_SCOPE.contains(&code))
                .then(|| format!("{wrong}: the store expects \"{expected}\"")),
            (None, _) => is_certain.then(|| format!("{wrong}: set the bucket's region")),
        }
    }

    /// The remedy, if other requests may be allowed.
    fn denial(&self, status: u16) -> Option<&'static str> {
        let in_code = |parts: &[&str]| parts.iter().any(|part| self.code.contains(part));
        if in_code(&["Locked", "Retention", "Hold"]) || self.hints.mention(Subject::Lock) {
            Some("a lock or a retention policy of the bucket protects the object")
        } else if in_code(&["KMS", "Kms"]) {
            Some("check the bucket's encryption key")
        } else if in_code(&["Quota"]) || self.hints.mention(Subject::Quota) {
            Some("raise the quota or the cap in the store")
        } else {
            (status == 403 && matches!(&*self.code, "AccessDenied" | "Forbidden" | ""))
                .then_some("check tier.credentials.file, tier.region and the bucket's policy")
        }
    }

    fn refusal(&self, status: u16) -> &'static str {
        match (status, self.code.as_str()) {
            (_, "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired") => {
                "renew the token in tier.credentials.file"
            }
            (_, "InvalidAccessKeyId") => {
                "check tier.credentials.file: tier.endpoint does not know the access key"
            }
            (_, "AccountProblem" | "AllAccessDisabled" | "NotEntitled" | "NotSignedUp") => {
                "check the account at the store's provider"
            }
            (_, "InvalidBucketName") => "correct tier.bucket",
            (300..=399, _) => "check tier.endpoint and tier.region; redirects are not followed",
            (401 | 403, _) => "check tier.credentials.file and tier.region",
            (_, code) if BAD_SCOPE.contains(&code) || self.hints.mention(Subject::Credentials) => {
                "check tier.credentials.file and tier.region"
            }
            _ => "check that tier.endpoint is an S3 endpoint",
        }
    }
}
