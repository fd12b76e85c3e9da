//! The files of one listener or uplink, which are reloaded together, and the expiry of their
//! certificates.

use std::path::PathBuf;

use daemon_runtime::stream::refusal::SUPPORTED_KEYS;
use health::certificates::Expiry;
use security::certificate::{Certificate, unsupported_key};

use crate::Config;
use crate::listener::ListenerConfig;
use crate::passwords::{Stamp, stamp};
use crate::security::certificates;
use crate::tls_files::TlsFiles;
use crate::uplink::Uplink;

/// The files of one owner.
#[derive(Clone, Debug)]
pub struct FileSet {
    /// Such as `listener plant`.
    pub owner: String,
    /// Each file with its key.
    files: Vec<(&'static str, PathBuf)>,
}

fn is_of_authorities(key: &str) -> bool {
    key.split('.').any(|word| word == "ca")
}

/// The names and addresses in the certificates of the listeners. Reads their files.
pub fn certified_hosts(config: &Config) -> Vec<String> {
    let files = (config.listeners.iter()).filter_map(|listener| listener.certificate.as_ref());
    let chains = files.filter_map(|file| certificates("tls.certificate", file).ok());
    let mut hosts = Vec::new();
    for certificate in chains.flatten() {
        if let Some(fields) = Certificate::parse(&certificate) {
            hosts.extend(fields.hosts());
        }
    }
    hosts
}

impl FileSet {
    pub(crate) fn new(owner: String, files: &[(&'static str, &Option<PathBuf>)]) -> Self {
        let files = files
            .iter()
            .filter_map(|(key, file)| Some((*key, (*file).clone()?)));
        let files = files.collect();
        Self { owner, files }
    }

    pub(crate) fn of_client(
        owner: String,
        files: &TlsFiles,
        others: &[(&'static str, &Option<PathBuf>)],
    ) -> Self {
        let files = [
            ("ssl.certificate.location", &files.certificate),
            ("ssl.key.location", &files.key),
            ("ssl.ca.location", &files.authorities),
        ];
        Self::new(owner, &[files.as_slice(), others].concat())
    }

    /// Those of a listener, with the default file of revocations, which may appear later.
    pub fn of_listener(listener: &ListenerConfig) -> Self {
        let lists = listener.revocations.clone();
        let lists = lists.or_else(|| listener.default_revocations.clone());
        let files = [
            ("tls.certificate", &listener.certificate),
            ("tls.key", &listener.key),
            ("tls.client.ca", &listener.client_authorities),
            ("tls.client.crl", &lists),
        ];
        Self::new(format!("listener {}", listener.name), &files)
    }

    /// Those of every listener and uplink.
    pub fn all(config: &Config) -> impl Iterator<Item = Self> {
        let listeners = config.listeners.iter().map(Self::of_listener);
        listeners.chain(Uplink::all(config).into_iter().map(|one| one.files()))
    }

    /// Whether the owner names no file.
    pub const fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// The state of the files now.
    pub fn stamps(&self) -> Vec<Option<Stamp>> {
        self.files.iter().map(|(_, file)| stamp(file)).collect()
    }

    /// Reads the files that hold certificates. A chain ends with its first certificate, and a file
    /// of authorities with its last, since bundles keep old ones.
    pub fn expiries(&self) -> Vec<Expiry> {
        let files = self.files.iter();
        let files = files.filter(|(key, _)| is_of_authorities(key) || key.contains("certificate"));
        let expiries = files.filter_map(|(key, file)| {
            let all = certificates(key, file).ok()?;
            let times = all
                .iter()
                .filter_map(|one| Certificate::parse(one)?.expiry_seconds());
            Some(Expiry {
                owner: self.owner.clone(),
                key: (*key).to_owned(),
                is_authority: is_of_authorities(key),
                at_seconds: match is_of_authorities(key) {
                    true => times.max()?,
                    false => times.min()?,
                },
            })
        });
        expiries.collect()
    }

    /// One line for each file of authorities of which none can be used.
    pub(crate) fn unusable_authorities(&self) -> Vec<String> {
        let files = self.files.iter().filter(|(key, _)| is_of_authorities(key));
        let lines = files.filter_map(|(key, file)| {
            let all = certificates(key, file).ok()?;
            let kinds = all
                .iter()
                .map(|one| unsupported_key(Certificate::parse(one)?.public_key_info));
            let kind = kinds.collect::<Option<Vec<_>>>()?.pop()?;
            Some(format!(
                "{key} of {}: the authority has {kind}, so its certificates will be refused; use \
                 an authority with {SUPPORTED_KEYS}",
                self.owner
            ))
        });
        lines.collect()
    }
}
