//! The file with the revocation lists of a listener.
//!
//! Invariants        1. a list counts only if a trusted authority has signed it. Any other is an
//!                      error, since it would revoke nothing.

use std::path::{Path, PathBuf};

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;
use security::certificate::Certificate;
use security::crl::RevocationList;

use crate::limits::REVOCATION_FILE_BYTES_MAX;
use crate::text_file;

/// Where `sluice tls revoke` writes the list of an authority, and the default of a listener.
pub fn default_file(authority: &Path) -> PathBuf {
    authority.with_extension("revoked.pem")
}

/// Reads one list in DER, or any number in PEM.
///
/// # Errors
/// What is wrong with the file.
pub fn read(file: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
    let bytes = text_file::read_bytes(text_file::open(file)?, REVOCATION_FILE_BYTES_MAX)?;
    if matches!(*bytes, [0x30, 0x81..=0x84, ..]) {
        return Ok(vec![bytes.into()]);
    }
    let pem = text_file::pem(&bytes)?;
    let all: Result<Vec<_>, _> =
        CertificateRevocationListDer::pem_slice_iter(pem.as_bytes()).collect();
    match all {
        Ok(all) if all.is_empty() => Err("the file has no revocation list (X509 CRL)".to_owned()),
        Ok(all) if !hides_list(&text_file::decode_lossy(&bytes), all.len()) => Ok(all),
        Ok(_) | Err(_) => Err("the PEM data is corrupt".to_owned()),
    }
}

/// Whether damage may have hidden a list, since PEM skips all text outside an intact section.
fn hides_list(text: &str, found_count: usize) -> bool {
    let comments = (text.lines()).filter(|line| line.trim_start().starts_with(['#', ';', '/']));
    let commented = comments.filter(|line| line.contains("-----BEGIN X509 CRL"));
    text.matches("-----END X509 CRL").count() > found_count + commented.count()
        || text.contains("\0\0")
}

/// The fields of each list, once its signature is verified.
///
/// # Errors
/// What is wrong with a list.
pub fn verify<'a>(
    lists: &'a [CertificateRevocationListDer<'_>],
    authorities: &[Certificate<'_>],
) -> Result<Vec<RevocationList<'a>>, String> {
    let mut verified = Vec::new();
    for der in lists {
        let list = RevocationList::parse(der).ok_or("a revocation list is corrupt")?;
        let issuers = || authorities.iter().filter(|one| one.subject == list.issuer);
        if issuers().next().is_none() {
            return Err(
                "a list is from an authority that is not in tls.client.ca; add that \
                        authority's certificate, or remove the list"
                    .to_owned(),
            );
        }
        if !issuers().any(|issuer| is_signed_by(&list, issuer)) {
            return Err(
                "the signature of a list is wrong, or uses an unsupported hash such as \
                        SHA-1; have the authority issue it again with SHA-256"
                    .to_owned(),
            );
        }
        verified.push(list);
    }
    Ok(verified)
}

fn is_signed_by(list: &RevocationList<'_>, issuer: &Certificate<'_>) -> bool {
    let Some((kind, key)) = issuer.public_key() else {
        return false;
    };
    let supported = super::ciphers::provider().signature_verification_algorithms;
    supported.all.iter().any(|one| {
        one.public_key_alg_id().as_ref() == kind
            && one.signature_alg_id().as_ref() == list.algorithm
            && one
                .verify_signature(key, list.signed, list.signature)
                .is_ok()
    })
}
