//! The order of cipher suites, for all TLS connections.
//!
//! Without AES instructions, as on a Raspberry Pi 3 or 4, ChaCha20 costs less CPU than AES-GCM.

use std::sync::Arc;

use rustls::CipherSuite;
use rustls::crypto::CryptoProvider;

const CHACHA20_SUITES: [CipherSuite; 3] = [
    CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
];

/// Whether `ring` can use AES instructions on this CPU. On 32-bit ARM it never does. A server
/// without them puts its own order of suites above the client's.
pub fn has_aes_instructions() -> bool {
    #[cfg(any(target_arch = "x86", target_arch = "x86_64"))]
    {
        std::arch::is_x86_feature_detected!("aes")
    }
    #[cfg(target_arch = "aarch64")]
    {
        std::arch::is_aarch64_feature_detected!("aes")
    }
    #[cfg(not(any(target_arch = "x86", target_arch = "x86_64", target_arch = "aarch64")))]
    {
        false
    }
}

/// All of `ring`'s algorithms, in the order that suits this CPU.
pub fn provider() -> Arc<CryptoProvider> {
    #[expect(
        deprecated,
        reason = "it lacks post-quantum key exchange, which needs a second crypto library"
    )]
    let mut provider = rustls::crypto::ring::default_provider();
    if !has_aes_instructions() {
        let suites = provider.cipher_suites.into_iter();
        let (chacha20, aes): (Vec<_>, Vec<_>) =
            suites.partition(|suite| CHACHA20_SUITES.contains(&suite.suite()));
        provider.cipher_suites = [chacha20, aes].concat();
    }
    Arc::new(provider)
}
