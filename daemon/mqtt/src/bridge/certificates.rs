//! Cause and remedy for a certificate that TLS refuses.
//!
//! Mosquitto's manual leads to X.509 version 1 certificates without a subjectAltName.
//! OpenSSL clients accept those and rustls does not, so "it works with mosquitto_sub" is common.

use std::io;
use std::net::IpAddr;

use config::tls_files::TlsFiles;
use rustls::CertificateError;

/// rustls passes this error of webpki on as an opaque value.
const VERSION_1: &str = "UnsupportedCertVersion";

/// Explains a failed handshake; `None` unless the broker's certificate was refused.
pub(super) fn explain_peer(error: &io::Error, host: &str) -> Option<String> {
    let rustls::Error::InvalidCertificate(cause) = error.get_ref()?.downcast_ref()? else {
        return None;
    };
    let kind = if host.parse::<IpAddr>().is_ok() {
        "IP"
    } else {
        "DNS"
    };
    let reissue = format!(
        "sign it again with `openssl x509 -req ... -extfile FILE`, where FILE has the line \
         `subjectAltName={kind}:{host}`"
    );
    let opaque = format!("{cause:?}");
    let problem = if opaque.contains(VERSION_1) {
        format!("is X.509 version 1, and version 3 with a subjectAltName is required: {reissue}")
    } else if opaque.contains("CaUsedAsEndEntity") {
        format!("is that of an authority (CA:TRUE): create one for the broker, and {reissue}")
    } else if let CertificateError::NotValidForNameContext { presented, .. } = cause {
        match presented.is_empty() {
            true => format!("has no subjectAltName, and its common name is not checked: {reissue}"),
            false => format!(
                "is not valid for the name {host}, only for {}: use one of these in address, or \
                 {reissue}",
                presented.join(", ")
            ),
        }
    } else if *cause == CertificateError::UnknownIssuer {
        "is not trusted (UnknownIssuer): name its authority's certificate in ssl.ca.location"
            .to_owned()
    } else {
        format!("is invalid: {cause}")
    };
    Some(format!("TLS: the broker's certificate {problem}"))
}

/// Explains why this gateway's own certificate cannot be loaded, where `reason` does not.
pub(super) fn explain_own(reason: String, files: &TlsFiles) -> String {
    match &files.certificate {
        Some(file) if reason.contains(VERSION_1) => format!(
            "ssl.certificate.location {}: the certificate is X.509 version 1, and version 3 is \
             required: sign it again with `openssl x509` and `-extfile FILE`, where FILE has \
             the line `extendedKeyUsage=clientAuth`",
            file.display()
        ),
        Some(_) | None => reason,
    }
}
