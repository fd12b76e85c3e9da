//! Verifies certificates at the [`CertificateTime`] of this process, whose clock may be slow.

use std::iter::once;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use daemon_runtime::lock::lock;
use daemon_runtime::sys::clock::boot_ms;
use kafka_lite::wall_clock::CertificateTime;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use security::certificate::Certificate;

/// How long a certificate is refused that its own server's clock has shown to be expired. That
/// clock may be the wrong part, and only a new connection can show that it has been corrected.
const DISPUTE_MS: i64 = 60_000;

/// Like the system's clock, it holds for the process.
static TIME: Mutex<CertificateTime> = Mutex::new(CertificateTime::SYSTEM);

/// The last such certificate, and the boot clock at the end of its refusal.
static DISPUTED: Mutex<Option<(Expiry, i64)>> = Mutex::new(None);

/// Takes what the node knows about the time.
pub fn set_time(time: CertificateTime) {
    *lock(&TIME) = time;
}

/// The end of the validity of a server's certificate, in ms since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry(i64);

impl Expiry {
    /// The first in a chain that has just been verified. A server may also send certificates that
    /// had expired before, which the verification has not needed.
    #[must_use]
    pub fn of_chain(chain: &[CertificateDer<'_>]) -> Option<Self> {
        let (leaf, intermediates) = chain.split_first()?;
        let verified_ms = milliseconds(time_for(UnixTime::now(), leaf, intermediates).as_secs());
        let expiries = intermediates
            .iter()
            .filter_map(|certificate| Self::of(certificate));
        expiries
            .filter(|expiry| expiry.0 > verified_ms)
            .chain(Self::of(leaf))
            .min()
    }

    /// `None` if the certificate is unreadable.
    fn of(certificate: &[u8]) -> Option<Self> {
        // The last second is still valid.
        Some(Self(milliseconds(
            Certificate::parse(certificate)?.expiry_seconds()? + 1,
        )))
    }

    /// The server has shown this time. Returns whether the certificate authenticates it.
    #[must_use]
    pub fn handle_server_time(self, time_ms: i64) -> bool {
        if time_ms >= self.0 {
            *lock(&DISPUTED) = Some((self, boot_ms() + DISPUTE_MS));
        }
        time_ms < self.0
    }

    /// Whether a centre's clock shows that it has passed, which a handshake may not have known.
    #[must_use]
    pub fn has_passed(self) -> bool {
        let time = *lock(&TIME);
        let is_disputed = lock(&DISPUTED)
            .is_some_and(|(expiry, until_ms)| expiry == self && boot_ms() < until_ms);
        time != CertificateTime::SYSTEM
            && (is_disputed || time.for_chain(0, boot_ms(), 0) >= self.0)
    }
}

fn milliseconds(seconds: u64) -> i64 {
    i64::try_from(seconds.saturating_mul(1000)).unwrap_or(i64::MAX)
}

/// The time at which a chain is verified.
fn time_for(
    now: UnixTime,
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> UnixTime {
    let chain = once(&**leaf).chain(intermediates.iter().map(|certificate| &**certificate));
    let starts = chain
        .clone()
        .filter_map(|certificate| Certificate::parse(certificate)?.start_seconds());
    let start_ms = milliseconds(starts.max().unwrap_or(0));
    let mut time_ms = lock(&TIME).for_chain(milliseconds(now.as_secs()), boot_ms(), start_ms);
    for expiry in chain
        .filter_map(Expiry::of)
        .filter(|expiry| expiry.has_passed())
    {
        time_ms = time_ms.max(expiry.0);
    }
    UnixTime::since_unix_epoch(Duration::from_millis(time_ms.unsigned_abs()))
}

/// Verifies a client's chain at the system's time, and at a later one only if it is not valid yet.
/// So a centre whose clock is ahead locks no local device out.
pub(super) fn verify_client<T>(
    now: UnixTime,
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    verify_at: impl Fn(UnixTime) -> Result<T, Error>,
) -> Result<T, Error> {
    match verify_at(now) {
        Err(Error::InvalidCertificate(
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
        )) if lock(&TIME).origin_ms.is_some() => verify_at(time_for(now, leaf, intermediates)),
        result => result,
    }
}

/// The standard verification of a server, at the time of [`time_for`].
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) standard: Arc<WebPkiServerVerifier>,
    /// The trusted certificates that a server may show as its own.
    pub(crate) self_signed: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let time = time_for(now, leaf, intermediates);
        let verified =
            self.standard
                .verify_server_cert(leaf, intermediates, name, ocsp_response, time);
        match verified {
            // rustls has no variant for the refusal of an authority's certificate.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.self_signed.iter().any(|trusted| **trusted == **leaf) =>
            {
                super::self_signed::verify(leaf, name, time)
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard
            .verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard
            .verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}
