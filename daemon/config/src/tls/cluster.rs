//! TLS 1.3 keyed by the cluster's secret.
//!
//! Every node derives the same Ed25519 key pair from the secret, presents it as a raw public key
//! (RFC 7250) and accepts only that key. There are no certificates, so nothing depends on a clock
//! or a name. While the secret is being changed, a node also accepts the key of a second one.

use std::io;
use std::net::Ipv4Addr;
use std::num::NonZeroU32;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName,
    Error, PeerIncompatible, ServerConfig, SignatureScheme,
};

use super::ciphers;
use crate::cluster::ClusterSecrets;

const SALT: &[u8] = b"sluice cluster links 1";

/// Rounds of PBKDF2: they slow down guessing, and take some tens of milliseconds on a gateway.
const ROUNDS: NonZeroU32 = NonZeroU32::MIN.saturating_add(19_999);

/// What precedes an Ed25519 seed in PKCS #8 (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// Both roles of a node.
#[derive(Clone, Debug)]
pub struct Tls {
    /// For the connections that it opens.
    pub client: Arc<ClientConfig>,
    /// For those that it accepts.
    pub server: Arc<ServerConfig>,
}

impl Tls {
    /// Derives the keys.
    ///
    /// # Errors
    /// The cryptographic provider lacks Ed25519 or TLS 1.3.
    pub fn from_secrets(secrets: &ClusterSecrets) -> Result<Self, Error> {
        let provider = ciphers::provider();
        let own = Arc::new(derive_key(&provider, &secrets.own)?);
        let mut public_keys = own.cert.clone();
        for accepted in &secrets.accepted {
            public_keys.extend(derive_key(&provider, accepted)?.cert);
        }
        let verifier = Arc::new(SameKey {
            public_keys,
            algorithms: provider.signature_verification_algorithms,
        });
        let versions = [&rustls::version::TLS13];
        let presented = AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&own));
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&verifier) as _)
            .with_client_cert_resolver(Arc::new(presented));
        client.resumption = Resumption::disabled();
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(own)));
        server.send_tls13_tickets = 0;
        server.ignore_client_order = !ciphers::has_aes_instructions();
        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
        })
    }
}

/// The key pair of a secret. Its only "certificate" is the raw public key.
fn derive_key(provider: &CryptoProvider, secret: &str) -> Result<CertifiedKey, Error> {
    let mut seed = [0; 32];
    let algorithm = ring::pbkdf2::PBKDF2_HMAC_SHA256;
    ring::pbkdf2::derive(algorithm, ROUNDS, SALT, secret.as_bytes(), &mut seed);
    let pkcs8 = PrivatePkcs8KeyDer::from([PKCS8_PREFIX.as_slice(), &seed].concat());
    let key = provider.key_provider.load_private_key(pkcs8.into())?;
    let public_key = key.public_key().map(|public| public.as_ref().to_vec());
    let public_key = public_key.ok_or_else(|| Error::General("no public key".to_owned()))?;
    Ok(CertifiedKey::new(vec![public_key.into()], key))
}

/// rustls wants a name. It is not checked, and an address is not even sent.
pub fn server_name() -> ServerName<'static> {
    ServerName::from(Ipv4Addr::UNSPECIFIED)
}

/// Whether a handshake failed because one end did not accept the other's key.
pub fn is_wrong_secret(error: &io::Error) -> bool {
    matches!(
        error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<Error>()),
        Some(Error::InvalidCertificate(_) | Error::AlertReceived(AlertDescription::AccessDenied))
    )
}

/// Accepts a peer that proves to have the key of one of this node's secrets.
#[derive(Debug)]
struct SameKey {
    public_keys: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl SameKey {
    fn check_key(&self, presented: &CertificateDer<'_>) -> Result<(), Error> {
        match self
            .public_keys
            .iter()
            .any(|key| key.as_ref() == presented.as_ref())
        {
            true => Ok(()),
            false => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }

    fn check_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_key(presented)?;
        let key = SubjectPublicKeyInfoDer::from(presented.as_ref());
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }
}

/// The methods that the verifiers of both roles have.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _key: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.check_signature(message, key, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for SameKey {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_key(presented)?;
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for SameKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_key(presented)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::os::unix::net::UnixStream;

    use rustls::{ClientConfig, ClientConnection, ServerConnection};

    use super::{ClusterSecrets, Tls, is_wrong_secret, server_name};

    fn tls(secret: &str) -> Tls {
        let secrets = ClusterSecrets {
            own: secret.to_owned(),
            accepted: Vec::new(),
        };
        Tls::from_secrets(&secrets).unwrap()
    }

    /// The result of a handshake at the host.
    fn accept(host: &Tls, client: ClientConfig) -> io::Result<()> {
        let (mut host_socket, mut client_socket) = UnixStream::pair()?;
        let mut client = ClientConnection::new(client.into(), server_name()).unwrap();
        let mut server = ServerConnection::new(host.server.clone()).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| client.complete_io(&mut client_socket));
            server.complete_io(&mut host_socket).map(drop)
        })
    }

    #[test]
    fn a_visitor_that_accepts_the_host_still_needs_the_key() {
        let host = tls("one");
        let mut client = (*host.client).clone();
        accept(&host, client.clone()).unwrap();
        client.client_auth_cert_resolver = tls("other").client.client_auth_cert_resolver.clone();
        assert!(is_wrong_secret(&accept(&host, client).unwrap_err()));
    }
}
