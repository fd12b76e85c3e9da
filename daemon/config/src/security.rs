//! What a mirror proves itself with, and what it asks of the centre.
//!
//! What it is        passwords, keys and certificates from their files, checked.
//! Invariants        1. a secret that everybody on this machine can read is refused. 2. no error
//!                   shows what is in a file. 3. a server's certificate is always verified.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use daemon_runtime::stream::refusal::CLIENT_EXTENSION;
use kafka_lite::sasl::{Credentials, Mechanism};
use mirror_client::Login;
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::limits::{CERTIFICATE_FILE_BYTES_MAX, SECRET_FILE_BYTES_MAX};
use crate::mirror::MirrorConfig;
use crate::mqtt_bridge::BridgeConfig;
use crate::oauth::TokenSource;
use crate::route::{Route, SSL_KEYS};
use crate::site::BRIDGE;
use crate::tls::validity::ServerVerifier;
use crate::tls::{ciphers, identity, self_signed};
use crate::tls_files::TlsFiles;
use crate::{ConfigError, Position, text_file};

/// What the files say.
#[derive(Debug, Default)]
pub struct Security {
    /// Who this gateway is, with SASL.
    pub login: Option<Login>,
    /// The proxy and TLS.
    pub route: Route,
    /// With OAUTHBEARER. `login` has no token then, until one is fetched from here.
    pub tokens: Option<Arc<TokenSource>>,
}

impl Security {
    /// Reads the files of a mirror's connections to brokers.
    ///
    /// # Errors
    /// One line that names the key and the file.
    pub fn load(config: &MirrorConfig) -> Result<Self, ConfigError> {
        let protocol = config.security_protocol;
        let tls = protocol.has_tls().then_some(&config.tls_files);
        Ok(Self {
            tokens: match config.sasl_mechanism == Some(Mechanism::OAuthBearer) {
                true => Some(Arc::new(config.oauth.load(&config.proxy)?)),
                false => None,
            },
            login: match protocol.has_sasl() {
                true => Some(login(config)?),
                false => None,
            },
            route: Route::load(&config.proxy, tls, &SSL_KEYS)?,
        })
    }
}

/// What the files of a bridge say. It has no `Debug`, so that the password cannot reach a log.
pub struct BridgeSecurity {
    /// With `password.file`.
    pub password: Option<String>,
    /// The proxy and TLS.
    pub route: Route,
}

impl BridgeSecurity {
    /// Reads the files of a bridge.
    ///
    /// # Errors
    /// One line that names the key, the file and the bridge.
    pub fn load(config: &BridgeConfig) -> Result<Self, ConfigError> {
        let named = |error: ConfigError| error.in_table(BRIDGE, &config.name);
        let password = config
            .password_file
            .as_deref()
            .map(|file| required_password("password.file", file));
        let password = password.transpose().map_err(named)?;
        let tls = config.has_tls.then_some(&config.tls_files);
        let route = Route::load(&config.proxy, tls, &SSL_KEYS).map_err(named)?;
        Ok(Self {
            password,
            route: route.with_alpn(config.alpn.as_slice()),
        })
    }
}

/// The login that a mirror with SASL starts with. No broker accepts it: its credentials are
/// replaced when the files have been read.
///
/// # Errors
/// As [`random_bytes`].
pub fn pending_login(config: &MirrorConfig) -> Result<Option<Login>, String> {
    let login = |nonce_key| Login {
        credentials: Credentials::bearer("", &[]),
        nonce_key,
    };
    config
        .security_protocol
        .has_sasl()
        .then(|| random_bytes().map(login))
        .transpose()
}

fn login(config: &MirrorConfig) -> Result<Login, ConfigError> {
    let credentials = match config.sasl_mechanism {
        Some(Mechanism::OAuthBearer) => Credentials::bearer("", &[]),
        _ => password_credentials(config)?,
    };
    let nonce_key = random_bytes()
        .map_err(|message| Position::key("sasl.mechanism").error_with_message(message))?;
    Ok(Login {
        credentials,
        nonce_key,
    })
}

fn password_credentials(config: &MirrorConfig) -> Result<Credentials, ConfigError> {
    let missing = || {
        let message = "sasl.mechanism, sasl.username or sasl.password.file is missing";
        Position::key("sasl.mechanism").error_with_message(message)
    };
    let file = config.sasl_password_file.as_deref().ok_or_else(missing)?;
    let mechanism = config.sasl_mechanism.ok_or_else(missing)?;
    let username = config.sasl_username.as_deref().ok_or_else(missing)?;
    let refused =
        |reason: &str| ConfigError::in_file("sasl.password.file", secret_path(file), reason);
    let password = required_password("sasl.password.file", file)?;
    Credentials::new(mechanism, username, &password).map_err(refused)
}

/// Reads the files of a connection with TLS.
///
/// # Errors
/// One line that names the key and the file.
pub fn tls(files: &TlsFiles) -> Result<ClientConfig, ConfigError> {
    client_tls(
        files,
        [
            "ssl.ca.location",
            "ssl.certificate.location",
            "ssl.key.location",
        ],
    )
}

/// As [`tls`], where the three files are set by other keys or by flags.
///
/// # Errors
/// As there.
pub fn client_tls(files: &TlsFiles, names: [&str; 3]) -> Result<ClientConfig, ConfigError> {
    let [authorities_name, certificate_name, key_name] = names;
    let mut trusted = match &files.authorities {
        Some(file) => certificates(authorities_name, file)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let roots = match &files.authorities {
        Some(file) => authorities(authorities_name, file)?,
        None => system_authorities(authorities_name, &trusted)?,
    };
    trusted.retain(self_signed::is_of_server);
    let provider = ciphers::provider();
    let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
        .build()
        .map_err(|error| Position::key(authorities_name).error(error))?;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| Position::key(authorities_name).error_with_message(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ServerVerifier {
            standard: verifier,
            self_signed: trusted,
        }));
    let (Some(certificate), Some(key)) = (&files.certificate, &files.key) else {
        return Ok(builder.with_no_client_auth());
    };
    let (certificate, key) = ((certificate_name, &**certificate), (key_name, &**key));
    Ok(builder.with_client_cert_resolver(identity::load(certificate, key, CLIENT_EXTENSION)?))
}

/// Reads an unencrypted PEM key.
///
/// # Errors
/// One line that names `key` and the file.
pub fn private_key(key: &str, file: &Path) -> Result<PrivateKeyDer<'static>, ConfigError> {
    let refused = |reason: &str| ConfigError::in_file(key, secret_path(file), reason);
    let bytes = read_secret(file).map_err(|reason| refused(&reason))?;
    let pem = text_file::pem(&bytes).map_err(|reason| refused(&reason))?;
    if pem.contains("BEGIN ENCRYPTED") || pem.contains("DEK-Info:") {
        return Err(refused(
            "the key is encrypted; decrypt it with `openssl pkey`",
        ));
    }
    let private = PrivateKeyDer::from_pem_slice(pem.as_bytes());
    private.map_err(|_| match pem.contains("PRIVATE KEY-----") {
        true => refused(&identity::unusable_key(&[])),
        false => refused("the file has no PEM private key"),
    })
}

pub(crate) fn authorities(key: &str, file: &Path) -> Result<RootCertStore, ConfigError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(key, file)? {
        let added = roots.add(certificate);
        added.map_err(|error| ConfigError::in_file(key, file.display(), error))?;
    }
    Ok(roots)
}

fn system_authorities(key: &str, all: &[CertificateDer<'_>]) -> Result<RootCertStore, ConfigError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(all.iter().cloned());
    if roots.is_empty() {
        let message = format!("no CA certificates found on this system; set {key}");
        return Err(Position::key(key).error_with_message(message));
    }
    Ok(roots)
}

/// Reads the certificates of a PEM file.
///
/// # Errors
/// One line that names `key` and the file.
pub fn certificates(key: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let refused = |reason: &str| ConfigError::in_file(key, file.display(), reason);
    let bytes = text_file::read_in_force(file, text_file::open, CERTIFICATE_FILE_BYTES_MAX);
    let pem = bytes.and_then(|bytes| text_file::pem(&bytes));
    let pem = pem.map_err(|reason| refused(&reason))?;
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let all = all.map_err(|_| refused("the PEM data is corrupt"))?;
    if all.is_empty() {
        return Err(refused("the file has no PEM certificate"));
    }
    Ok(all)
}

/// Reads a password from a file of its own; see [`text_file::password`].
///
/// # Errors
/// What is wrong with the file.
pub fn read_password(file: &Path) -> Result<String, String> {
    let text = text_file::decode(&read_secret(file)?)?;
    Ok(text_file::password(&text).to_owned())
}

/// Reads the password of an uplink, which must not log in without one. A power cut can leave a file
/// empty, or filled with zeros.
pub(crate) fn required_password(key: &str, file: &Path) -> Result<String, ConfigError> {
    let refused = |reason: &str| ConfigError::in_file(key, secret_path(file), reason);
    let password = read_password(file).map_err(|reason| refused(&reason))?;
    match password.bytes().all(|byte| byte == 0) {
        true => Err(refused("the file is empty")),
        false => Ok(password),
    }
}

/// The path of a secret as it may be shown. Unless its first component exists, it may be the secret
/// itself, typed in place of the path.
pub(crate) fn secret_path(file: &Path) -> String {
    let mut named = file.ancestors().filter(|one| one.file_name().is_some());
    match named.any(|one| one.symlink_metadata().is_ok()) || file.starts_with(".") {
        true => file.display().to_string(),
        false => "(hidden, as it may be a secret instead of a path)".to_owned(),
    }
}

/// A file that only its owner and group may read.
pub(crate) fn read_secret(path: &Path) -> Result<Vec<u8>, String> {
    text_file::read_in_force(path, text_file::open_secret, SECRET_FILE_BYTES_MAX)
}

/// Bytes for a nonce, a salt or a key.
///
/// # Errors
/// The system has none.
pub fn random_bytes() -> Result<[u8; 32], String> {
    let mut bytes = [0; 32];
    let read = File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut bytes));
    read.map_err(|error| format!("failed to read /dev/urandom: {error}"))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use crate::test_directory::TestDirectory;

    use super::Security;
    use crate::mirror::MirrorConfig;
    use crate::tables::Table as _;

    fn config(rows: &[(&str, &str)]) -> MirrorConfig {
        let mut config = MirrorConfig::default();
        for (key, value) in rows {
            config.apply(key, &[(*value).to_owned()]).unwrap();
        }
        config
    }

    #[test]
    fn a_password_comes_from_a_file_that_not_everybody_can_read() {
        let directory = TestDirectory::new("mirror-security");
        let path = directory.path().join("password");
        let config = config(&[
            ("security.protocol", "SASL_PLAINTEXT"),
            ("sasl.mechanism", "SCRAM-SHA-512"),
            ("sasl.username", "gateway"),
            ("sasl.password.file", path.to_str().unwrap()),
        ]);
        let refusal = || Security::load(&config).unwrap_err().to_string();
        assert!(refusal().contains("No such file"));
        fs::write(&path, "secret\n").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        assert!(refusal().contains("chmod o= "), "{}", refusal());
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        let security = Security::load(&config).unwrap();
        assert!(!format!("{security:?}").contains("secret"));
        let credentials = security.login.unwrap().credentials;
        let mechanism = credentials.mechanism;
        let expected = kafka_lite::sasl::Credentials::new(mechanism, "gateway", "secret");
        assert_eq!(Ok(credentials), expected);
        fs::write(&path, "\n").unwrap();
        assert!(refusal().contains("empty"), "{}", refusal());
    }

    #[test]
    fn files_that_are_no_certificates_are_named() {
        let directory = TestDirectory::new("mirror-security-tls");
        let path = directory.path().join("ca.pem");
        fs::write(&path, "nothing\n").unwrap();
        let place = path.to_str().unwrap();
        let config = config(&[("security.protocol", "SSL"), ("ssl.ca.location", place)]);
        let error = Security::load(&config).unwrap_err().to_string();
        let expected = format!("ssl.ca.location {place}: the file has no PEM certificate");
        assert_eq!(error, expected);
    }
}
