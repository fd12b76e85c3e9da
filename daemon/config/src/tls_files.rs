//! The `ssl.*` keys, which are the same for every outgoing connection.
//!
//! What it is not    their content: that is read when the connection is built.

use std::path::PathBuf;

/// Files of a connection with TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// `ssl.ca.location`; `None` believes what the system believes.
    pub authorities: Option<PathBuf>,
    /// `ssl.certificate.location`
    pub certificate: Option<PathBuf>,
    /// `ssl.key.location`
    pub key: Option<PathBuf>,
    /// `ssl.server.name`; `None` is the host that is dialled.
    pub server_name: Option<String>,
}

impl TlsFiles {
    /// Whether certificate and key come together.
    ///
    /// # Errors
    /// The key that is missing.
    pub fn check(&self) -> Result<(), String> {
        self.missing_key()
            .map_or(Ok(()), |key| Err(format!("{key} is missing")))
    }

    /// The configuration key that the others need.
    pub(crate) fn missing_key(&self) -> Option<&'static str> {
        match (&self.certificate, &self.key) {
            (Some(_), None) => Some("ssl.key.location"),
            (None, Some(_)) => Some("ssl.certificate.location"),
            (Some(_), Some(_)) | (None, None) => None,
        }
    }
}
