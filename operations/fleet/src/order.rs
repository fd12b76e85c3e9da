//! An order and its result, as the values of records.

use admin_api::site::ApplyRequest;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::in_force::SettingsReport;
use crate::key::{PublicKey, SigningKey};
use crate::limits::{ORDER_BYTES_MAX, REASON_BYTES_MAX, RESULT_BODY_BYTES_MAX};
use crate::rollout::Stage;

const FORMAT: u8 = 1;
const SIGNATURE_BYTES: usize = 64;
const APPLY_PATH: &str = "/site/apply";

/// The record key of an order. Of each slot, only the newest order counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Slot {
    /// An apply of site settings.
    Settings,
    /// Any other call, or a dry run.
    Request,
}

/// A call of an admin route at one site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The site's `fleet.site`.
    pub site: String,
    /// The key of the record.
    #[serde(rename = "key")]
    pub slot: Slot,
    /// The signer's clock in milliseconds since 1970. It is above 0.
    pub serial: u64,
    /// The HTTP method.
    pub method: String,
    /// The path, with its query.
    pub path: String,
    /// The HTTP body.
    pub body: String,
    /// Whether settings may replace those that were changed at the site.
    #[serde(default)]
    pub overwrite: bool,
    /// What a second run of a rollout needs to know. Gateways ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Stage>,
}

/// Why a gateway does not run a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Error)]
pub enum Rejection {
    /// The record is above [`ORDER_BYTES_MAX`].
    #[error("it is too large")]
    Oversized,
    /// The record is not an order of a known format.
    #[error("it is not an order, or has the format of a newer release")]
    Malformed,
    /// No configured key verifies the order.
    #[error("it was altered, or its key is not in fleet.keys")]
    Signature,
    /// The order was signed for another site or slot.
    #[error("it was signed for another site or record key")]
    Foreign,
    /// The site has seen a higher serial.
    #[error("it is older than an order that the site has already seen")]
    Old,
    /// The site has seen an order of a later key.
    #[error("its key was retired by a later one in fleet.keys")]
    Retired,
    /// Orders may not call the route.
    #[error("orders may not call this route")]
    Forbidden,
}

/// What became of an order. Results are not signed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderResult {
    /// The serial of the order.
    pub serial: u64,
    /// The HTTP status of the route.
    pub status: u16,
    /// The body of the response.
    pub body: String,
    /// Whether the body was cut to [`RESULT_BODY_BYTES_MAX`].
    #[serde(default)]
    pub truncated: bool,
    /// Whether the site will try the order again.
    #[serde(default)]
    pub retrying: bool,
    /// For settings, since release 0.5.0: what the site has in force after this order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_force: Option<SettingsReport>,
}

impl Slot {
    /// Both slots, in the order in which a gateway serves them.
    pub const ALL: [Self; 2] = [Self::Settings, Self::Request];

    /// The record key of its orders.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Settings => "settings",
            Self::Request => "request",
        }
    }

    /// The record key of their results.
    pub const fn result_key(self) -> &'static str {
        match self {
            Self::Settings => "settings.result",
            Self::Request => "request.result",
        }
    }
}

impl Rejection {
    /// All reasons.
    pub const ALL: [Self; 7] = [
        Self::Oversized,
        Self::Malformed,
        Self::Signature,
        Self::Foreign,
        Self::Old,
        Self::Retired,
        Self::Forbidden,
    ];

    /// The reason as the label of a metric.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Oversized => "oversized",
            Self::Malformed => "malformed",
            Self::Signature => "signature",
            Self::Foreign => "foreign",
            Self::Old => "old",
            Self::Retired => "retired",
            Self::Forbidden => "forbidden",
        }
    }
}

/// The signature and the payload of a record's value.
pub(crate) fn split_signature(value: &[u8]) -> Option<(&[u8], &[u8])> {
    let signed = value.strip_prefix(&[FORMAT])?;
    signed.split_at_checked(SIGNATURE_BYTES)
}

/// The payload of a record's value, and the one of `keys` that has signed it.
pub(crate) fn verify_payload<'a>(
    value: &'a [u8],
    keys: &[PublicKey],
) -> Result<(&'a [u8], PublicKey), Rejection> {
    let (signature, payload) = split_signature(value).ok_or(Rejection::Malformed)?;
    let signer = keys.iter().find(|key| key.verifies(payload, signature));
    Ok((payload, *signer.ok_or(Rejection::Signature)?))
}

impl Order {
    /// A call without a body. Its serial is still to be set.
    pub fn request(site: &str, method: &str, path: &str) -> Self {
        Self {
            site: site.to_owned(),
            slot: Slot::Request,
            serial: 0,
            method: method.to_owned(),
            path: path.to_owned(),
            body: String::new(),
            overwrite: false,
            rollout: None,
        }
    }

    /// An apply of a site's file, or its dry run. Its serial is still to be set.
    pub fn apply(site: &str, text: &str, is_dry_run: bool, overwrite: bool) -> Self {
        let request = ApplyRequest {
            text: text.to_owned(),
            file: Some(format!("{site}.toml")),
            dry_run: is_dry_run,
            force: false,
        };
        Self {
            slot: match is_dry_run {
                true => Slot::Request,
                false => Slot::Settings,
            },
            body: admin_api::to_json(&request),
            overwrite,
            ..Self::request(site, "POST", APPLY_PATH)
        }
    }

    /// The value of its record.
    pub fn sign(&self, key: &SigningKey) -> Vec<u8> {
        Self::sign_payload(admin_api::to_json(self).as_bytes(), key)
    }

    /// The value of a record with any payload, so that a fuzzer gets past the signature.
    pub fn sign_payload(payload: &[u8], key: &SigningKey) -> Vec<u8> {
        [[FORMAT].as_slice(), key.sign(payload).as_slice(), payload].concat()
    }

    /// Reads the value of a record in the topic of `site`, and returns the order with its signer.
    /// Nothing is parsed before the signature has been verified.
    ///
    /// # Errors
    /// The value is not an order that one of `keys` has signed for this site and slot.
    pub fn verify(
        value: &[u8],
        keys: &[PublicKey],
        site: &str,
        slot: Slot,
    ) -> Result<(Self, PublicKey), Rejection> {
        if value.len() > ORDER_BYTES_MAX {
            return Err(Rejection::Oversized);
        }
        let (payload, signer) = verify_payload(value, keys)?;
        let order: Self = serde_json::from_slice(payload).map_err(|_| Rejection::Malformed)?;
        if order.serial == 0 {
            return Err(Rejection::Malformed);
        }
        match order.site == site && order.slot == slot {
            true => Ok((order, signer)),
            false => Err(Rejection::Foreign),
        }
    }

    /// Reads the value of a record without its signature, for a reader that only shows it.
    pub fn read_unverified(value: &[u8]) -> Option<Self> {
        let (_, payload) = split_signature(value).filter(|_| value.len() <= ORDER_BYTES_MAX)?;
        serde_json::from_slice(payload).ok()
    }

    /// Whether the call changes nothing.
    pub fn is_read(&self) -> bool {
        self.method == "GET"
    }

    /// Whether a gateway makes this call for an order. A forced apply is never allowed, because it
    /// skips checks that nobody is there to make up for.
    pub fn is_allowed(&self) -> bool {
        if self.path == APPLY_PATH {
            let is_dry_run = self.slot == Slot::Request;
            let request = serde_json::from_str::<ApplyRequest>(&self.body);
            return self.method == "POST"
                && request.is_ok_and(|request| !request.force && request.dry_run == is_dry_run);
        }
        // Without escapes, the router sees the same segments as this check.
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-?=&".contains(&byte);
        let (route, query) = self.path.split_once('?').unwrap_or((&self.path, ""));
        if self.slot == Slot::Settings
            || !route.bytes().all(is_plain)
            || !query.bytes().all(|byte| is_plain(byte) || byte == b'%')
        {
            return false;
        }
        let segments = Vec::from_iter(route.split('/'));
        match segments.as_slice() {
            ["", "site" | "status" | "losses" | "mirrors" | "readers"]
            | ["", "mqtt" | "cluster" | "transforms" | "tier" | "log"]
            | ["", "site", "routes"]
            | ["", "mirrors", _, "commands"] => self.is_read(),
            ["", "mirrors", _, "pause" | "resume" | "retry"]
            | [
                "",
                "mirrors",
                _,
                "retry" | "replay" | "request" | "commands",
                _,
            ]
            | ["", "mqtt", "bridges", _, "retry" | "replay"]
            | ["", "mqtt", "bridges", _, "retry" | "replay", _]
            | ["", "site", "accept"]
            | ["", "transforms", _, "resume"]
            | ["", "readers", _, _, "forget"] => self.method == "POST",
            _ => false,
        }
    }
}

impl OrderResult {
    /// A final result. A long body is cut at the boundary of a character.
    pub fn new(serial: u64, status: u16, body: &str) -> Self {
        let mut ends = (0..=body.len().min(RESULT_BODY_BYTES_MAX)).rev();
        let kept = ends.find_map(|end| body.get(..end)).unwrap_or_default();
        Self {
            serial,
            status,
            body: kept.to_owned(),
            truncated: kept.len() < body.len(),
            retrying: false,
            in_force: None,
        }
    }

    /// Whether the route has succeeded.
    pub const fn is_success(&self) -> bool {
        matches!(self.status, 200..=299)
    }

    /// Why the route has failed, in at most [`REASON_BYTES_MAX`].
    pub fn reason(&self) -> String {
        match self.body.trim() {
            "" => format!("HTTP {}", self.status),
            body if body.len() <= REASON_BYTES_MAX => body.to_owned(),
            body => {
                let end = body.floor_char_boundary(REASON_BYTES_MAX - '…'.len_utf8());
                format!("{}…", body.split_at(end).0)
            }
        }
    }

    /// The value of its record.
    pub fn encode(&self) -> Vec<u8> {
        admin_api::to_json(self).into_bytes()
    }

    /// `None` if the value is not a result.
    pub fn decode(value: &[u8]) -> Option<Self> {
        let result: Self = serde_json::from_slice(value).ok()?;
        (result.body.len() <= RESULT_BODY_BYTES_MAX).then_some(result)
    }
}
