//! The `ssl.*` keys, which are the same for every outgoing connection.
//!
//! What it is not    their content: that is read when the connection is built.

use std::path::PathBuf;

use crate::mirror::filled_in;
use crate::value::path;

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
    /// Takes one key; the error is `None` for an unknown one.
    pub(crate) fn apply(&mut self, key: &str, text: &str) -> Result<(), Option<String>> {
        match key {
            "ssl.ca.location" => self.authorities = Some(path(text)?),
            "ssl.certificate.location" => self.certificate = Some(path(text)?),
            "ssl.key.location" => self.key = Some(path(text)?),
            "ssl.server.name" => self.server_name = Some(filled_in(text.trim())?.to_owned()),
            _ => return Err(None),
        }
        Ok(())
    }

    /// Whether certificate and key come together.
    ///
    /// # Errors
    /// The key that is missing.
    pub fn check(&self) -> Result<(), String> {
        match (&self.certificate, &self.key) {
            (Some(_), None) => Err("ssl.key.location is missing".to_owned()),
            (None, Some(_)) => Err("ssl.certificate.location is missing".to_owned()),
            (Some(_), Some(_)) | (None, None) => Ok(()),
        }
    }
}
