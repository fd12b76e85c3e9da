//! What a mirror proves itself with, and what it asks of the centre: files read at the start.
//!
//! What it is        passwords, keys and certificates from their files, checked.
//! What it is not    kept fresh: a changed file counts from the next start on.
//! Invariants        1. a secret that everybody on this machine can read is refused. 2. no error
//!                   shows what is in a file. 3. a server's certificate is always verified.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use kafka_lite::sasl::Credentials;
use mirror::options::Login;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::limits::{CERTIFICATE_FILE_BYTES_MAX, SECRET_FILE_BYTES_MAX};
use crate::mirror::MirrorConfig;
use crate::text_file;
use crate::tls_files::TlsFiles;

/// What the files say.
#[derive(Debug, Default)]
pub struct Security {
    /// Who this gateway is, with SASL.
    pub login: Option<Login>,
    /// With TLS.
    pub tls: Option<Arc<ClientConfig>>,
}

impl Security {
    /// Reads the files of a mirror.
    ///
    /// # Errors
    /// One line that names the key and the file.
    pub fn load(config: &MirrorConfig) -> Result<Self, String> {
        let protocol = config.security_protocol;
        Ok(Self {
            login: match protocol.has_sasl() {
                true => Some(login(config)?),
                false => None,
            },
            tls: match protocol.has_tls() {
                true => Some(Arc::new(tls(&config.tls_files)?)),
                false => None,
            },
        })
    }
}

fn login(config: &MirrorConfig) -> Result<Login, String> {
    let missing = || "sasl.mechanism, sasl.username or sasl.password.file is missing".to_owned();
    let file = config.sasl_password_file.as_deref().ok_or_else(missing)?;
    let mechanism = config.sasl_mechanism.ok_or_else(missing)?;
    let username = config.sasl_username.as_deref().ok_or_else(missing)?;
    let refused = |reason: &str| format!("sasl.password.file {}: {reason}", file.display());
    let password = read_password(file).map_err(|reason| refused(&reason))?;
    let credentials = Credentials::new(mechanism, username, &password).map_err(refused)?;
    let nonce_key =
        random_bytes().map_err(|error| format!("failed to read /dev/urandom: {error}"))?;
    Ok(Login {
        credentials,
        nonce_key,
    })
}

/// Reads the files of a connection with TLS.
///
/// # Errors
/// One line that names the key and the file.
pub fn tls(files: &TlsFiles) -> Result<ClientConfig, String> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(roots(files.authorities.as_deref())?);
    let (Some(certificate), Some(key)) = (&files.certificate, &files.key) else {
        return Ok(builder.with_no_client_auth());
    };
    let chain = certificates("ssl.certificate.location", certificate)?;
    let refused = |reason: &str| format!("ssl.key.location {}: {reason}", key.display());
    let bytes = read_secret(key).map_err(|reason| refused(&reason))?;
    let pem = text_file::pem(&bytes).map_err(|reason| refused(&reason))?;
    if pem.contains("BEGIN ENCRYPTED") || pem.contains("DEK-Info:") {
        return Err(refused(
            "the key is encrypted; decrypt it with `openssl pkey`",
        ));
    }
    let private = PrivateKeyDer::from_pem_slice(pem.as_bytes());
    let private = private.map_err(|_| refused("the file has no PEM private key"))?;
    builder
        .with_client_auth_cert(chain, private)
        .map_err(|error| refused(&error.to_string()))
}

/// Whom to believe: a file, or what the system believes.
fn roots(authorities: Option<&Path>) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    if let Some(file) = authorities {
        let key = "ssl.ca.location";
        for certificate in certificates(key, file)? {
            let added = roots.add(certificate);
            added.map_err(|error| format!("{key} {}: {error}", file.display()))?;
        }
        return Ok(roots);
    }
    let found = rustls_native_certs::load_native_certs();
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        return Err("no CA certificates found on this system; set ssl.ca.location".to_owned());
    }
    Ok(roots)
}

fn certificates(key: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let refused = |reason: &str| format!("{key} {}: {reason}", file.display());
    let pem = text_file::open(file)
        .and_then(|opened| text_file::read_bytes(opened, CERTIFICATE_FILE_BYTES_MAX))
        .and_then(|bytes| text_file::pem(&bytes));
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

/// A file that only its owner and group may read.
fn read_secret(path: &Path) -> Result<Vec<u8>, String> {
    text_file::read_bytes(text_file::open_secret(path)?, SECRET_FILE_BYTES_MAX)
}

fn random_bytes() -> std::io::Result<[u8; 32]> {
    let mut bytes = [0; 32];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use crate::test_directory::TestDirectory;

    use super::Security;
    use crate::mirror::MirrorConfig;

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
        let refusal = || Security::load(&config).unwrap_err();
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
        let error = Security::load(&config).unwrap_err();
        let expected = format!("ssl.ca.location {place}: the file has no PEM certificate");
        assert_eq!(error, expected);
    }
}
