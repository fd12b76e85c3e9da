//! Lets a gateway with a slow clock accept a certificate that was issued after that clock's time.
//!
//! Invariants        1. only the time of a centre that TLS has authenticated is used.
//!                   2. it is used only if it is later than the system's, so a certificate that has
//!                      expired by either time is refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use runtime::sys::clock::boot_ms;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

/// The centre's clock minus the boot clock. Like the system's clock, it holds for the process.
static CENTRE_ORIGIN_MS: AtomicI64 = AtomicI64::new(i64::MIN);

/// An authenticated centre's clock shows at most the boot clock plus this many milliseconds.
pub fn set_centre_origin(origin_ms: i64) {
    CENTRE_ORIGIN_MS.store(origin_ms, Ordering::Relaxed);
}

fn centre_time() -> Option<UnixTime> {
    let time_ms = CENTRE_ORIGIN_MS
        .load(Ordering::Relaxed)
        .saturating_add(boot_ms());
    Some(UnixTime::since_unix_epoch(Duration::from_millis(
        time_ms.try_into().ok()?,
    )))
}

/// Verifies a chain at the system's time, and at the centre's if it is not valid yet.
pub(super) fn verify<T>(
    now: UnixTime,
    at: impl Fn(UnixTime) -> Result<T, Error>,
) -> Result<T, Error> {
    let result = at(now);
    let is_early = matches!(
        result,
        Err(Error::InvalidCertificate(
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. }
        ))
    );
    match centre_time() {
        Some(later) if is_early && later > now => at(later),
        Some(_) | None => result,
    }
}

/// The standard verification of a server, at the times of [`verify`].
#[derive(Debug)]
pub(crate) struct ServerVerifier(pub(crate) Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        verify(now, |time| {
            self.0
                .verify_server_cert(leaf, intermediates, name, ocsp_response, time)
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
