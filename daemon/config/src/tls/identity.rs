//! A certificate chain with its key, as a listener, a mirror, a bridge or a command presents it.
//!
//! Invariants        1. an error names the file that has to change, and how.

use std::path::Path;
use std::sync::Arc;

use daemon_runtime::stream::refusal::{SUPPORTED_KEYS, certificate_problem};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use security::certificate::{Certificate, chain_order, unsupported_key};
use security::ec_key::PrivateScalar;

use crate::ConfigError;
use crate::security::{certificates, private_key};

/// A file with the key or flag that names it.
pub(crate) type NamedFile<'a> = (&'a str, &'a Path);

/// Reads a chain in any order, and its key. `extension` is the line of an OpenSSL extension file
/// that such a certificate needs.
pub(crate) fn load(
    certificate: NamedFile<'_>,
    key: NamedFile<'_>,
    extension: &str,
) -> Result<Arc<SingleCertAndKey>, ConfigError> {
    let refused = |(name, file): NamedFile<'_>, reason: &str| {
        ConfigError::in_file(name, file.display(), reason)
    };
    let chain = certificates(certificate.0, certificate.1)?;
    let private = private_key(key.0, key.1)?;
    let parsed = parse_all(&chain).map_err(|reason| refused(certificate, reason))?;
    let foreign_key = || {
        let (name, file) = (certificate.0, certificate.1.display());
        let reason = format!(
            "the key belongs to no certificate in {name} {file}; use the key that the certificate \
             was requested with"
        );
        refused(key, &reason)
    };
    let der = private.secret_der();
    let signer = match PrivateScalar::parse(der) {
        Some(scalar) if unsupported_key(der).is_none() => {
            complete_key(&scalar, &parsed).ok_or_else(foreign_key)?
        }
        Some(_) | None => {
            any_supported_type(&private).map_err(|_| refused(key, &unusable_key(der)))?
        }
    };
    let public = signer.public_key();
    let is_own = |fields: &Certificate<'_>| {
        public
            .as_ref()
            .is_some_and(|key| fields.has_public_key(key))
    };
    let leaf = parsed.iter().position(is_own).ok_or_else(foreign_key)?;
    let order = chain_order(&parsed, leaf).into_iter();
    let ordered = order.filter_map(|index| chain.get(index).cloned());
    let certified = CertifiedKey::new(ordered.collect(), signer);
    match certified.keys_match() {
        Ok(()) => Ok(Arc::new(SingleCertAndKey::from(certified))),
        Err(rustls::Error::InvalidCertificate(cause)) => {
            let problem = certificate_problem(&cause, extension, "");
            Err(refused(certificate, &format!("the certificate {problem}")))
        }
        Err(error) => Err(refused(certificate, &error.to_string())),
    }
}

/// Completes a key from its own certificate. ring refuses the public key of any other.
fn complete_key(
    scalar: &PrivateScalar<'_>,
    chain: &[Certificate<'_>],
) -> Option<Arc<dyn SigningKey>> {
    chain.iter().find_map(|certificate| {
        let der = scalar.with_public_key_of(certificate)?;
        any_supported_type(&PrivateKeyDer::Sec1(der.into())).ok()
    })
}

/// The fields of each certificate of a file.
pub(crate) fn parse_all<'a>(
    all: &'a [CertificateDer<'_>],
) -> Result<Vec<Certificate<'a>>, &'static str> {
    let parsed: Option<_> = all.iter().map(|one| Certificate::parse(one)).collect();
    parsed.ok_or("a certificate is corrupt")
}

/// Why a private key cannot be used, and what to do.
pub(crate) fn unusable_key(der: &[u8]) -> String {
    let cause = match unsupported_key(der) {
        Some(kind) => format!("{kind} is not supported"),
        None => "the key is corrupt, or its type, size or curve is not supported".to_owned(),
    };
    format!(
        "{cause}; use {SUPPORTED_KEYS}, as from `openssl genpkey -algorithm EC -pkeyopt \
         ec_paramgen_curve:P-256`, and request a certificate for it"
    )
}
