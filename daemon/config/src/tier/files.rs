//! What a request to the bucket needs from the keys and their files.

use std::sync::OnceLock;

use tier::s3::{Credentials, Endpoint};

use super::TierConfig;
use crate::route::{Route, Tls, TlsKeys};
use crate::security::{read_secret, secret_path};
use crate::{HostPort, text_file};

const TLS_KEYS: TlsKeys = [
    "tier.ssl.ca.location",
    "tier.ssl.certificate.location",
    "tier.ssl.key.location",
];

const INCOMPLETE: &str = "[tier] needs endpoint, bucket and credentials.file";

impl TierConfig {
    /// The store's address and the bucket's URL.
    ///
    /// # Errors
    /// One line that names the key.
    pub fn locate(&self) -> Result<(HostPort, Endpoint), String> {
        let (address, has_tls) = self.endpoint.clone().ok_or(INCOMPLETE)?;
        let url = format!("{}://{address}", if has_tls { "https" } else { "http" });
        let endpoint = Endpoint::new(
            &url,
            self.bucket.as_deref().ok_or(INCOMPLETE)?,
            &self.region,
        );
        Ok((
            address,
            endpoint.map_err(|reason| format!("tier.endpoint: {reason}"))?,
        ))
    }

    /// Reads the credentials.
    ///
    /// # Errors
    /// One line that names the key and the file.
    pub fn credentials(&self) -> Result<Credentials, String> {
        let file = self.credentials_file.as_deref().ok_or(INCOMPLETE)?;
        let text = read_secret(file).and_then(|bytes| text_file::decode(&bytes));
        let parsed = text.and_then(|text| Credentials::parse(&text, &self.credentials_profile));
        parsed.map_err(|reason| format!("tier.credentials.file {}: {reason}", secret_path(file)))
    }

    /// Reads the files of the proxy and of TLS. If TLS needs only the system's authorities, which
    /// are slow to load, it is kept in `cache`.
    ///
    /// # Errors
    /// One line that names the key and the file.
    pub fn route(&self, cache: &OnceLock<Tls>) -> Result<Route, String> {
        let proxy = self
            .proxy
            .load()
            .map_err(|reason| format!("tier.{reason}"))?;
        let (files, mut tls) = (&self.tls_files, cache.get().cloned());
        if tls.is_none() && matches!(self.endpoint, Some((_, true))) {
            let loaded = tls.insert(Tls::load(files, &TLS_KEYS)?);
            if files.authorities.is_none() && files.certificate.is_none() {
                drop(cache.set(loaded.clone()));
            }
        }
        Ok(Route { proxy, tls })
    }

    /// Reads all files.
    ///
    /// # Errors
    /// One line that names the key and the file.
    pub fn check_files(&self) -> Result<(), String> {
        drop((self.locate()?, self.credentials()?));
        self.route(&OnceLock::new()).map(drop)
    }
}
