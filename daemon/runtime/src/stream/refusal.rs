//! Cause and remedy of a failed TLS handshake, for the client's side and for the server's.
//!
//! OpenSSL accepts certificates that rustls does not, such as those that Mosquitto's manual leads
//! to, so "it works with mosquitto_sub" is common and the library's own words do not help.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "the enums of rustls are large and not exhaustive"
)]

use std::net::IpAddr;

use rustls::{AlertDescription, CertificateError, Error};

/// The keys that work.
pub const SUPPORTED_KEYS: &str = "P-256, P-384, Ed25519 or RSA with 2048 to 4096 bits";

/// The line of an OpenSSL extension file that makes a client's certificate.
pub const CLIENT_EXTENSION: &str = "extendedKeyUsage=clientAuth";

/// The keys or flags that name the files of a client.
#[derive(Clone, Copy, Debug)]
pub struct ClientKeys {
    /// Of the trusted authorities.
    pub authorities: &'static str,
    /// Of its own certificate.
    pub certificate: &'static str,
}

impl ClientKeys {
    /// Those of mirrors and bridges.
    pub const CONFIGURATION: Self = Self {
        authorities: "ssl.ca.location",
        certificate: "ssl.certificate.location",
    };
}

/// Why a connection to a server failed; `host` is the name that it was reached by, if known.
pub fn explain_to_client(error: &Error, host: Option<&str>, keys: ClientKeys) -> String {
    match error {
        Error::InvalidCertificate(cause) => {
            let problem = certificate_problem(cause, &server_extension(host), keys.authorities);
            format!("the server's certificate {problem}")
        }
        Error::AlertReceived(alert) => format!("{error}; {}", server_alert(*alert, keys)),
        Error::InvalidMessage(_) => format!("{error}; is it a listener with TLS?"),
        _ => error.to_string(),
    }
}

/// Why a client's connection to a listener failed.
pub fn explain_to_server(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(cause) => {
            let problem = certificate_problem(cause, CLIENT_EXTENSION, "tls.client.ca");
            format!("the client's certificate {problem}")
        }
        Error::NoCertificatesPresented => format!(
            "the client sent no certificate: it has none, or one with an unsupported key such as \
             P-521, RSA-PSS or Ed448; give it one with {SUPPORTED_KEYS}"
        ),
        Error::AlertReceived(_) => format!(
            "{error}; check that the client trusts the authority of tls.certificate, uses one of \
             its host names, and that it has not expired"
        ),
        Error::InvalidMessage(_) => format!("{error}; the client does not use TLS"),
        Error::PeerIncompatible(_) => format!(
            "{error}; the client needs TLS 1.2 or 1.3 with ECDHE and AES-GCM or ChaCha20, and \
             support for the key of tls.certificate"
        ),
        _ => error.to_string(),
    }
}

/// The line of an OpenSSL extension file that makes a server's certificate.
pub fn server_extension(host: Option<&str>) -> String {
    match host {
        Some(host) if host.parse::<IpAddr>().is_ok() => format!("subjectAltName=IP:{host}"),
        host => format!("subjectAltName=DNS:{}", host.unwrap_or("HOST")),
    }
}

/// The rest of a sentence that begins with "the certificate". `extension` is the line that such a
/// certificate needs, and `authorities` the key that says whom to trust.
pub fn certificate_problem(cause: &CertificateError, extension: &str, authorities: &str) -> String {
    let reissue = format!(
        "sign it again with `openssl x509 -req ... -extfile FILE`, where FILE has the line \
         `{extension}`"
    );
    // rustls passes some errors of webpki on as opaque values.
    let opaque = match cause {
        CertificateError::Other(other) => other.0.downcast_ref::<webpki::Error>(),
        _ => None,
    };
    match cause {
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            format!("has no subjectAltName, and its common name is not checked: {reissue}")
        }
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => format!(
            "is not valid for the name {}, only for {}: connect to one of these, or {reissue}",
            expected.to_str(),
            presented.join(", ")
        ),
        CertificateError::UnknownIssuer => format!(
            "is not trusted (UnknownIssuer): {authorities} names the file with the certificate of \
             its authority, and any intermediate ones must be sent with it"
        ),
        CertificateError::Revoked => "is revoked".to_owned(),
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            format!("has expired: renew it, or correct this machine's clock ({cause})")
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            format!("is not valid yet: is this machine's clock set? ({cause})")
        }
        CertificateError::BadSignature => format!(
            "has a signature that cannot be verified: it is from another authority of the same \
             name than that in {authorities}, or an RSA key has fewer than 2048 bits"
        ),
        _ if matches!(opaque, Some(webpki::Error::UnsupportedCertVersion)) => {
            format!("is X.509 version 1, and version 3 is required: {reissue}")
        }
        _ if matches!(opaque, Some(webpki::Error::CaUsedAsEndEntity)) => format!(
            "is that of an authority (CA:TRUE). A server's self-signed certificate needs a \
             subjectAltName, and must itself be in the client's CA file ({authorities}). Otherwise \
             reverse the chain, or create a certificate for its owner and {reissue}"
        ),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            format!("is for another purpose ({cause}): {reissue}")
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "or its authority has an unsupported key or hash, such as P-521, RSA-PSS, SHA-1 or \
             ECDSA with SHA-512: use SHA-256 and keys with {SUPPORTED_KEYS}"
        ),
        _ => format!("is invalid: {cause}"),
    }
}

fn server_alert(alert: AlertDescription, keys: ClientKeys) -> String {
    let own = keys.certificate;
    match alert {
        AlertDescription::HandshakeFailure | AlertDescription::InsufficientSecurity => format!(
            "the server may have an unsupported key such as P-521, RSA-PSS or Ed448 (give it one \
             with {SUPPORTED_KEYS}), offer no cipher with ECDHE and AES-GCM or ChaCha20, or \
             require {own}"
        ),
        AlertDescription::ProtocolVersion => "the server needs TLS 1.2 or 1.3".to_owned(),
        AlertDescription::CertificateRequired => format!("the server requires {own}"),
        AlertDescription::CertificateRevoked => format!("{own} is revoked; get a new one"),
        AlertDescription::CertificateExpired => {
            format!("{own} has expired or is not valid yet by the server's clock")
        }
        AlertDescription::UnknownCA => format!("the server does not trust the authority of {own}"),
        _ => format!("check {own}; the server's log has the cause"),
    }
}
