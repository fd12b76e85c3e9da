//! The certificates that a client has presented, kept so that a later revocation finds it.

use std::sync::atomic::{AtomicU64, Ordering};

use rustls::pki_types::CertificateDer;
use security::crl::CertificateId;

use super::Listener;
use super::limits::CHAIN_FINGERPRINTS_MAX;

/// The chain of one connection.
#[derive(Debug)]
pub struct ClientChain {
    ids: Box<[CertificateId]>,
    /// The version of the listener's lists in which it was last not found.
    checked_version: AtomicU64,
}

impl ClientChain {
    /// `None` if the client has presented no certificate.
    pub fn new(certificates: &[CertificateDer<'_>]) -> Option<Self> {
        (!certificates.is_empty()).then(|| Self {
            ids: CertificateId::of_chain(certificates),
            checked_version: AtomicU64::new(0),
        })
    }

    /// The chain that a client has presented to another node; `None` if that has named none.
    pub(super) fn of_fingerprints(fingerprints: &[[u8; 32]]) -> Option<Self> {
        (!fingerprints.is_empty()).then(|| Self {
            ids: fingerprints.iter().map(CertificateId::from_bytes).collect(),
            checked_version: AtomicU64::new(0),
        })
    }

    pub(super) fn fingerprints(&self) -> Vec<[u8; 32]> {
        let ids = self.ids.iter().take(CHAIN_FINGERPRINTS_MAX);
        ids.map(|id| id.to_bytes()).collect()
    }

    /// Whether the listener's lists have any of it. It takes a lock only after they have changed.
    pub fn is_revoked(&self, listener: &Listener) -> bool {
        let version = listener.revocations_version();
        if self.checked_version.load(Ordering::Relaxed) == version {
            return false;
        }
        let is_revoked = listener.revocations().contains_any(&self.ids);
        if !is_revoked {
            self.checked_version.store(version, Ordering::Relaxed);
        }
        is_revoked
    }
}
