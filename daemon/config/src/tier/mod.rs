//! The `[tier]` table: the bucket of tiered storage.

mod files;

use std::path::PathBuf;
use std::time::Duration;

use crate::check::Fault;
use crate::mirror::MirrorConfig;
use crate::proxy::ProxyConfig;
use crate::tls_files::TlsFiles;
use crate::{HostPort, machine_name};

/// The `tier.*` keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TierConfig {
    /// `endpoint`, and whether it has TLS; `None` is no tier.
    pub endpoint: Option<(HostPort, bool)>,
    /// `bucket`
    pub bucket: Option<String>,
    /// `region`
    pub region: String,
    /// `prefix`, without slashes at its ends; may be empty.
    pub prefix: String,
    /// `site`; `None` is the name of the cluster's site or of the machine.
    pub site: Option<String>,
    /// No key: the data directory comes from `sluice tier restore --read-only`.
    pub is_read_only: bool,
    /// `credentials.file`
    pub credentials_file: Option<PathBuf>,
    /// `credentials.profile`
    pub credentials_profile: String,
    /// `upload.interval`
    pub upload_interval: Duration,
    /// `when.full`: whether records that cannot be uploaded may go for lack of space.
    pub drops_oldest: bool,
    /// `link`: the mirror whose limits apply.
    pub link: Option<String>,
    /// `unredacted`
    pub unredacted: Vec<String>,
    /// `rate.bytes.per.second`
    pub rate_bytes_per_second: Option<u64>,
    /// `ssl.*.location`
    pub tls_files: TlsFiles,
    /// `proxy.*`
    pub proxy: ProxyConfig,
}

impl TierConfig {
    /// Whether there is a bucket.
    pub const fn is_configured(&self) -> bool {
        self.endpoint.is_some()
    }

    /// The name under which a site without a claim would store its objects.
    pub fn site_name(&self) -> String {
        let name = self.site.clone().unwrap_or_else(machine_name);
        let is_safe = |one: char| one.is_ascii_alphanumeric() || "._-".contains(one);
        name.replace(|one| !is_safe(one), "_")
    }

    /// Checks the keys against each other and against the mirrors.
    pub(crate) fn check(&self, mirrors: &[MirrorConfig]) -> Result<(), Fault> {
        let fault = |key, reason: &str| {
            let reason = reason.to_owned();
            Err(Fault { key, reason })
        };
        let is_known = |link: &String| mirrors.iter().any(|mirror| mirror.name == *link);
        let Some((_, has_tls)) = self.endpoint else {
            return match self.bucket.is_some() || self.credentials_file.is_some() {
                true => fault(
                    "tier.endpoint",
                    "it is missing, and other keys of [tier] are set",
                ),
                false => Ok(()),
            };
        };
        if self.bucket.is_none() {
            return fault("tier.bucket", "tier.endpoint needs it");
        }
        if self.credentials_file.is_none() {
            return fault("tier.credentials.file", "tier.endpoint needs it");
        }
        if !self.link.as_ref().is_none_or(is_known) {
            return fault(
                "tier.link",
                "no [[mirror]] has this name; an applied one must be in the files too",
            );
        }
        if !has_tls && self.tls_files != TlsFiles::default() {
            return fault("tier.endpoint", "tier.ssl.* is of no use without https://");
        }
        let checked = self.tls_files.check().and_then(|()| self.proxy.check());
        checked.or_else(|reason| fault("tier.endpoint", &format!("tier.{reason}")))
    }
}
