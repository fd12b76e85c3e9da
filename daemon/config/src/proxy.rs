//! The keys of an uplink's HTTP proxy.

use std::fmt;
use std::path::PathBuf;

use crate::security::required_password;
use crate::{ConfigError, HostPort};

/// `proxy.*` of an uplink.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyConfig {
    /// `proxy.url`
    pub address: Option<HostPort>,
    /// `proxy.username`
    pub username: Option<String>,
    /// `proxy.password.file`
    pub password_file: Option<PathBuf>,
}

/// A proxy with its credentials.
#[derive(Clone)]
pub struct Proxy {
    /// Where it listens.
    pub address: HostPort,
    /// The user name and the password.
    pub login: Option<(String, String)>,
}

impl fmt::Debug for Proxy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Proxy({})", self.address)
    }
}

impl ProxyConfig {
    pub(crate) fn check(&self) -> Result<(), String> {
        self.missing_key()
            .map_or(Ok(()), |key| Err(format!("{key} is missing")))
    }

    /// The configuration key that the others need.
    pub(crate) fn missing_key(&self) -> Option<&'static str> {
        match (&self.address, &self.username, &self.password_file) {
            (None, Some(_), _) => Some("proxy.url"),
            (_, None, Some(_)) => Some("proxy.username"),
            (_, Some(_), None) => Some("proxy.password.file"),
            (_, None, None) | (Some(_), Some(_), Some(_)) => None,
        }
    }

    pub(crate) fn load(&self) -> Result<Option<Proxy>, ConfigError> {
        let read = |file: &PathBuf| required_password("proxy.password.file", file);
        let password = self.password_file.as_ref().map(read).transpose()?;
        let login = self.username.clone().zip(password);
        Ok(self.address.clone().map(|address| Proxy { address, login }))
    }
}
