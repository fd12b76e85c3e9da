//! The flags of `sluice site init` that describe the remote cluster, and the mirror they make.

use std::path::{Path, PathBuf};

use clap::Args;
use config::security::{client_tls, read_password};
use config::text_file;
use config::tls_files::TlsFiles;
use config::value::broker_addresses;
use serde_json::json;

use super::bundle::{
    Bundle, CENTRE_AUTHORITY, CENTRE_CERTIFICATE, CENTRE_KEY, CENTRE_PASSWORD, FILE_BYTES_MAX,
    MIRROR, installed,
};
use crate::command::{path_parser, secret};

/// The files of a bundle that these flags decide.
pub(super) const CENTRE_FILES: [&str; 5] = [
    CENTRE_AUTHORITY,
    CENTRE_CERTIFICATE,
    CENTRE_KEY,
    CENTRE_PASSWORD,
    MIRROR,
];

#[derive(Debug, Args)]
#[command(next_help_heading = "Remote cluster")]
pub(super) struct CentreArguments {
    /// Mirror all topics to this Kafka cluster over TLS, as SITE.TOPIC
    #[arg(long, alias = "center", value_name = "HOST:PORT", value_parser = bootstrap)]
    centre: Option<String>,
    /// The authority of its certificate [default: those of the gateway's system]
    #[arg(long, value_name = "FILE", requires = "centre", value_parser = path_parser())]
    centre_ca: Option<PathBuf>,
    /// Log in there as this user
    #[arg(long, value_name = "NAME", requires = "centre")]
    centre_username: Option<String>,
    /// File with that user's password [default: ask for it]
    #[arg(long, value_name = "FILE", requires = "centre_username", value_parser = path_parser())]
    centre_password_file: Option<PathBuf>,
    /// SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN [default: SCRAM-SHA-256]
    #[arg(long, value_name = "NAME", requires = "centre_username")]
    centre_sasl_mechanism: Option<String>,
    /// Client certificate to show there
    #[arg(long, value_name = "FILE", requires_all = ["centre", "centre_key"])]
    #[arg(value_parser = path_parser())]
    centre_certificate: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "centre_certificate")]
    #[arg(value_parser = path_parser())]
    centre_key: Option<PathBuf>,
    /// Connect without TLS
    #[arg(long, requires = "centre", conflicts_with_all = ["centre_ca", "centre_certificate"])]
    centre_plaintext: bool,
}

/// The value of the mirror's `bootstrap`, as TOML.
fn bootstrap(text: &str) -> Result<String, String> {
    let urls = broker_addresses(text, &["ssl", "sasl_ssl", "kafka", "tcp"])?;
    let address = |url: config::value::Url| match url.port {
        Some(port) => url.remote(port).map(|address| address.to_string()),
        None => Err(format!("the port is missing, as in {}:9093", url.host)),
    };
    let addresses: Result<Vec<String>, String> = urls.into_iter().map(address).collect();
    Ok(json!(addresses?).to_string())
}

impl CentreArguments {
    /// The mirror and the files that it names; `None` without `--centre`.
    pub(super) fn files(&self, site: &str) -> Result<Option<Bundle>, String> {
        let Some(bootstrap) = &self.centre else {
            return Ok(None);
        };
        let protocol = match (self.centre_username.is_some(), self.centre_plaintext) {
            (true, true) => "SASL_PLAINTEXT",
            (true, false) => "SASL_SSL",
            (false, true) => "PLAINTEXT",
            (false, false) => "SSL",
        };
        // A JSON string is a TOML string.
        let mut lines = vec![
            "[[mirror]]\nname = \"headquarters\"".to_owned(),
            format!("bootstrap = {bootstrap}"),
            format!("site = {}", json!(site)),
            "target = \"{site}.{topic}\"".to_owned(),
            format!("security.protocol = \"{protocol}\""),
        ];
        let mut files = self.tls_files()?;
        if let Some(username) = &self.centre_username {
            let mechanism = self.centre_sasl_mechanism.as_deref();
            let mechanism = json!(mechanism.unwrap_or("SCRAM-SHA-256"));
            lines.push(format!("sasl.mechanism = {mechanism}"));
            lines.push(format!("sasl.username = {}", json!(username)));
            files.0.insert(CENTRE_PASSWORD, self.password()? + "\n");
        }
        for (key, name) in [
            ("sasl.password.file", CENTRE_PASSWORD),
            ("ssl.ca.location", CENTRE_AUTHORITY),
            ("ssl.certificate.location", CENTRE_CERTIFICATE),
            ("ssl.key.location", CENTRE_KEY),
        ] {
            if files.0.contains_key(name) {
                lines.push(format!("{key} = \"{}\"", installed(name)));
            }
        }
        files.0.insert(MIRROR, lines.join("\n") + "\n");
        Ok(Some(files))
    }

    fn tls_files(&self) -> Result<Bundle, String> {
        let named = TlsFiles {
            server_name: None,
            authorities: self.centre_ca.clone(),
            certificate: self.centre_certificate.clone(),
            key: self.centre_key.clone(),
        };
        if named != TlsFiles::default() {
            let flags = ["--centre-ca", "--centre-certificate", "--centre-key"];
            drop(client_tls(&named, flags)?);
        }
        let mut files = Bundle::default();
        for (name, file) in [
            (CENTRE_AUTHORITY, &named.authorities),
            (CENTRE_CERTIFICATE, &named.certificate),
            (CENTRE_KEY, &named.key),
        ] {
            if let Some(file) = file {
                files.0.insert(name, read_text(file)?);
            }
        }
        Ok(files)
    }

    fn password(&self) -> Result<String, String> {
        let password = match &self.centre_password_file {
            Some(file) => read_password(file)
                .map_err(|reason| format!("--centre-password-file {}: {reason}", file.display()))?,
            None => secret::read("Password at the centre: ").map_err(|error| error.to_string())?,
        };
        match password.is_empty() {
            true => Err("the password at the centre is empty".to_owned()),
            false => Ok(password),
        }
    }
}

/// A text file for a bundle.
pub(super) fn read_text(file: &Path) -> Result<String, String> {
    let text = text_file::open(file).and_then(|opened| text_file::read(opened, FILE_BYTES_MAX));
    text.map_err(|reason| format!("{}: {reason}", file.display()))
}
