//! The TLS configuration of a listener.
//!
//! Invariants        1. sessions are not resumed, so every connection is checked against the files
//!                      that are in force.

use std::iter::once;
use std::path::Path;
use std::sync::Arc;

use daemon_runtime::stream::refusal::server_extension;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{
    NoServerSessionStorage, ResolvesServerCert, ResolvesServerCertUsingSni, WebPkiClientVerifier,
};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};
use security::crl::{CertificateId, Revocations};

use super::{ciphers, identity, revocation};
use crate::listener::ListenerConfig;
use crate::security::{authorities, certificates};
use crate::{ConfigError, Position};

/// What the TLS files of a listener say.
#[derive(Clone, Debug)]
pub struct ServerTls {
    /// For new connections.
    pub config: Arc<ServerConfig>,
    /// The client certificates that it refuses.
    pub revocations: Arc<Revocations>,
    /// Checks client certificates against `tls.client.ca`.
    authorities: Option<Arc<dyn ClientCertVerifier>>,
}

/// Refuses what is revoked, in addition to what `inner` refuses.
///
/// The lists of rustls are not used: it verifies a whole list at every handshake, and takes
/// neither version 1 nor a second list of an authority.
#[derive(Debug)]
struct Unrevoked {
    inner: Arc<dyn ClientCertVerifier>,
    revocations: Arc<Revocations>,
}

/// Errors: one line that begins with the key.
pub(crate) fn load(
    listener: &ListenerConfig,
    certificate: &Path,
    key: &Path,
) -> Result<ServerTls, ConfigError> {
    let provider = ciphers::provider();
    let mut revocations = Arc::default();
    let mut verifier = None;
    if let Some(file) = &listener.client_authorities {
        let roots = Arc::new(authorities("tls.client.ca", file)?);
        let inner = WebPkiClientVerifier::builder_with_provider(roots, provider);
        let inner = inner.build();
        let inner =
            inner.map_err(|error| ConfigError::in_file("tls.client.ca", file.display(), error))?;
        if let Some(lists) = listener.revocation_file() {
            revocations = Arc::new(load_revocations(lists, file)?);
        }
        verifier = Some(inner);
    }
    let (certificate, key) = (("tls.certificate", certificate), ("tls.key", key));
    let identity = identity::load(certificate, key, &server_extension(None))?;
    ServerTls::new(identity, verifier, revocations)
}

impl ServerTls {
    /// Has no certificate, so that every handshake fails.
    ///
    /// # Errors
    /// What the TLS library says.
    pub fn refusing() -> Result<Self, String> {
        Self::new(
            Arc::new(ResolvesServerCertUsingSni::new()),
            None,
            Arc::default(),
        )
        .map_err(String::from)
    }

    fn new(
        identity: Arc<dyn ResolvesServerCert>,
        authorities: Option<Arc<dyn ClientCertVerifier>>,
        revocations: Arc<Revocations>,
    ) -> Result<Self, ConfigError> {
        let mut verifier = WebPkiClientVerifier::no_client_auth();
        if let Some(inner) = authorities.clone() {
            let revocations = Arc::clone(&revocations);
            verifier = Arc::new(Unrevoked { inner, revocations });
        }
        let provider = ciphers::provider();
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| Position::key("tls.certificate").error(error))?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(identity);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.ignore_client_order = !ciphers::has_aes_instructions();
        Ok(Self {
            config: Arc::new(config),
            revocations,
            authorities,
        })
    }

    /// Adds what the listener's lists revoke now, if they can be read, and keeps all else. This is
    /// for the time in which its other files cannot be loaded.
    #[must_use]
    pub fn with_new_revocations(self, listener: &ListenerConfig) -> Self {
        let files = listener
            .revocation_file()
            .zip(listener.client_authorities.as_deref());
        let Some(Ok(new)) = files.map(|(lists, trusted)| load_revocations(lists, trusted)) else {
            return self;
        };
        let revocations = Arc::new(self.revocations.union(&new));
        let identity = Arc::clone(&self.config.cert_resolver);
        Self::new(identity, self.authorities.clone(), revocations).unwrap_or(self)
    }
}

fn load_revocations(file: &Path, authorities: &Path) -> Result<Revocations, ConfigError> {
    let refused = |reason: String| ConfigError::in_file("tls.client.crl", file.display(), reason);
    let trusted = certificates("tls.client.ca", authorities)?;
    let trusted = identity::parse_all(&trusted)
        .map_err(|reason| ConfigError::in_file("tls.client.ca", authorities.display(), reason))?;
    let lists = revocation::read(file).map_err(refused)?;
    let lists = revocation::verify(&lists, &trusted).map_err(refused)?;
    Ok(Revocations::new(&lists, &trusted))
}

impl ClientCertVerifier for Unrevoked {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = super::validity::verify_client(now, leaf, intermediates, |time| {
            self.inner.verify_client_cert(leaf, intermediates, time)
        })?;
        let others = intermediates.iter().map(|one| &**one);
        let chain = CertificateId::of_chain(once(&**leaf).chain(others));
        match self.revocations.contains_any(&chain) {
            true => Err(CertificateError::Revoked.into()),
            false => Ok(verified),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
