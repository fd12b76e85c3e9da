//! Servers whose certificate is itself among the trusted ones.
//!
//! `openssl req -x509` marks a certificate as an authority's, which webpki refuses for a server.
//! OpenSSL and Java accept it if they trust that very certificate.

use rustls::client::danger::ServerCertVerified;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error};
use security::certificate::Certificate;

/// Whether a server could show this certificate of an authority as its own. Public authorities name
/// no host, so they take no memory.
pub(crate) fn is_of_server(certificate: &CertificateDer<'_>) -> bool {
    Certificate::parse(certificate)
        .is_some_and(|fields| fields.issuer == fields.subject && fields.hosts().next().is_some())
}

/// Checks the dates and the name of a trusted certificate.
pub(super) fn verify(
    certificate: &CertificateDer<'_>,
    name: &ServerName<'_>,
    time: UnixTime,
) -> Result<ServerCertVerified, Error> {
    let fields = Certificate::parse(certificate).ok_or(CertificateError::BadEncoding)?;
    if fields
        .start_seconds()
        .is_none_or(|start| time.as_secs() < start)
    {
        return Err(CertificateError::NotValidYet.into());
    }
    if fields
        .expiry_seconds()
        .is_none_or(|expiry| time.as_secs() > expiry)
    {
        return Err(CertificateError::Expired.into());
    }
    verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
    Ok(ServerCertVerified::assertion())
}
