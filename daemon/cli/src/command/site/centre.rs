//! The flags of `sluice site init` that describe the remote cluster, and the mirror they make.

use std::path::{Path, PathBuf};

use clap::Args;
use daemon_config::bundle::plan::Plan;
use daemon_config::bundle::theft;
use daemon_config::load::check_contents;
use daemon_config::mirror::MirrorConfig;
use daemon_config::mirror_text::MirrorText;
use daemon_config::new_mirror::{Centre, NAME};
use daemon_config::security::{client_tls, random_bytes, read_password};
use daemon_config::text_file;
use daemon_config::tls_files::TlsFiles;
use daemon_config::value::broker_addresses;
use daemon_console::terminal::complain;
use fleet::bundle::{
    Bundle, CENTRE_AUTHORITY, CENTRE_CERTIFICATE, CENTRE_KEY, CENTRE_PASSWORD, FILE_BYTES_MAX,
    MIRROR, installed,
};
use rustls::ClientConfig;
use serde_json::json;

use super::account::{Account, Creation};
use super::trial;
use crate::command::client::CommandError;
use crate::command::{path_parser, secret};

/// The files of a bundle that these flags decide.
pub(super) const CENTRE_FILES: [&str; 5] = [
    CENTRE_AUTHORITY,
    CENTRE_CERTIFICATE,
    CENTRE_KEY,
    CENTRE_PASSWORD,
    MIRROR,
];

/// The keys that name them.
const FILE_KEYS: [(&str, &str); 4] = [
    ("sasl.password.file", CENTRE_PASSWORD),
    ("ssl.ca.location", CENTRE_AUTHORITY),
    ("ssl.certificate.location", CENTRE_CERTIFICATE),
    ("ssl.key.location", CENTRE_KEY),
];

const USUAL_MECHANISM: &str = "SCRAM-SHA-256";

const TLS_FLAGS: [&str; 3] = ["--centre-ca", "--centre-certificate", "--centre-key"];

#[derive(Debug, Default, PartialEq, Args)]
#[command(next_help_heading = "Remote cluster")]
pub(super) struct CentreArguments {
    /// Mirror all topics to this Kafka cluster over TLS, as SITE.TOPIC
    #[arg(long, alias = "center", value_name = "HOST:PORT", value_parser = bootstrap)]
    centre: Option<String>,
    /// The authority of its certificate [default: those of the gateway's system]
    #[arg(long, value_name = "FILE", value_parser = path_parser())]
    centre_ca: Option<PathBuf>,
    /// Create the site's user and rights there, as this administrator. It asks for the
    /// administrator's password, and does not store it
    #[arg(long, value_name = "NAME")]
    pub(super) centre_admin: Option<String>,
    /// Log in there as this user [default with --centre-admin: the site's name]
    #[arg(long, value_name = "NAME")]
    centre_username: Option<String>,
    /// File with that user's password [default: ask for it; with --centre-admin, a random one]
    #[arg(long, value_name = "FILE", value_parser = path_parser())]
    centre_password_file: Option<PathBuf>,
    /// SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN [default: the one that a hosted service needs, or
    /// SCRAM-SHA-256]
    #[arg(long, value_name = "NAME")]
    centre_sasl_mechanism: Option<String>,
    /// Client certificate to show there
    #[arg(long, value_name = "FILE", requires = "centre_key")]
    #[arg(value_parser = path_parser())]
    centre_certificate: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "centre_certificate")]
    #[arg(value_parser = path_parser())]
    centre_key: Option<PathBuf>,
    /// Connect without TLS
    #[arg(long, conflicts_with_all = ["centre_ca", "centre_certificate"])]
    centre_plaintext: bool,
}

/// The value of the mirror's `bootstrap`, as TOML.
fn bootstrap(text: &str) -> Result<String, String> {
    let urls = broker_addresses(text, &["ssl", "sasl_ssl", "kafka", "tcp"])?;
    let address = |url: daemon_config::value::Url| match url.port {
        Some(port) => url.remote(port).map(|address| address.to_string()),
        None => Err(format!("the port is missing, as in {}:9093", url.host)),
    };
    let addresses: Result<Vec<String>, String> = urls.into_iter().map(address).collect();
    Ok(json!(addresses?).to_string())
}

/// The SASL mechanism for a text with the bootstrap addresses.
/// These hosted services do not offer SCRAM-SHA-256.
fn default_mechanism(bootstrap: &str) -> &'static str {
    let services = [
        (".confluent.cloud:", "PLAIN"),
        (".servicebus.windows.net:", "PLAIN"),
        (".cloud.goog:", "PLAIN"),
        (".amazonaws.com:9096", "SCRAM-SHA-512"),
        (".amazonaws.com:9196", "SCRAM-SHA-512"),
    ];
    let bootstrap = bootstrap.to_ascii_lowercase();
    let service = services.iter().find(|(end, _)| bootstrap.contains(end));
    service.map_or(USUAL_MECHANISM, |(_, mechanism)| mechanism)
}

/// A JSON string is a TOML string.
fn quoted(text: &str) -> String {
    json!(text).to_string()
}

/// It has TLS and no address, until the flags are applied to it.
fn new_mirror(site: &str) -> String {
    let centre = Centre {
        bootstrap: Vec::new(),
        has_tls: true,
    };
    centre.mirror_table(Some(site))
}

impl CentreArguments {
    /// Applies the flags to the stored files of the centre. What they do not name stays. `last` has
    /// the files of the last bundles.
    pub(super) fn apply(
        &self,
        site: &str,
        last: &Bundle,
        files: &mut Bundle,
    ) -> Result<(), String> {
        if *self == Self::default() {
            return Ok(());
        }
        let text = match files.0.remove(MIRROR) {
            Some(text) => text,
            None if self.centre.is_none() => {
                return Err("the site has no mirror yet; add --centre HOST:PORT".to_owned());
            }
            None => {
                files.0.retain(|name, _| !CENTRE_FILES.contains(name));
                new_mirror(site)
            }
        };
        let mut mirror = MirrorText::new(&text, NAME)
            .map_err(|reason| format!("mirror.toml: {reason}; edit that file"))?;
        if let Some(bootstrap) = &self.centre {
            mirror.set("bootstrap", bootstrap);
        }
        let mut named = self.tls_files()?;
        self.set_protocol(&mut mirror, !named.0.is_empty());
        let mechanism = default_mechanism(self.centre.as_deref().unwrap_or(&text));
        // The default for a mistyped address would not work at the hosted service that was meant.
        let had_default = mirror.get("sasl.mechanism").as_deref() == Some(default_mechanism(&text));
        if self.centre.is_some() && had_default && mechanism != USUAL_MECHANISM {
            mirror.set("sasl.mechanism", &quoted(mechanism));
        }
        self.set_login(&mut mirror, site, mechanism)?;
        // Whoever has the password of the previous user must not get the new one too.
        let is_of_other_user = theft::username(last) != mirror.get("sasl.username")
            && theft::username(last).is_some()
            && files.get(CENTRE_PASSWORD) == last.get(CENTRE_PASSWORD);
        let has_password = files.get(CENTRE_PASSWORD).is_some() && !is_of_other_user;
        if let Some(password) = self.new_password(has_password)? {
            named.0.insert(CENTRE_PASSWORD, password);
        }
        for (key, name) in FILE_KEYS {
            if let Some(text) = named.0.remove(name) {
                mirror.set(key, &quoted(&installed(name)));
                files.0.insert(name, text);
            } else if self.centre_plaintext && key.starts_with("ssl.") {
                mirror.remove(key);
            }
        }
        files.0.insert(MIRROR, mirror.into_text());
        Ok(())
    }

    fn set_protocol(&self, mirror: &mut MirrorText, names_tls_files: bool) {
        let stored = mirror
            .get("security.protocol")
            .unwrap_or_default()
            .to_ascii_uppercase();
        let before = (stored.contains("SASL"), stored.contains("SSL"));
        let has_sasl = before.0 || self.centre_username.is_some() || self.centre_admin.is_some();
        let has_tls = (before.1 || names_tls_files) && !self.centre_plaintext;
        let protocol = match (has_sasl, has_tls) {
            (true, false) => "SASL_PLAINTEXT",
            (true, true) => "SASL_SSL",
            (false, false) => "PLAINTEXT",
            (false, true) => "SSL",
        };
        if (has_sasl, has_tls) != before {
            mirror.set("security.protocol", &quoted(protocol));
        }
        if self.centre_plaintext {
            mirror.remove("ssl.server.name");
        } else if !has_tls {
            complain("the mirror still connects without TLS; see security.protocol in mirror.toml");
        }
    }

    fn set_login(
        &self,
        mirror: &mut MirrorText,
        site: &str,
        default_mechanism: &str,
    ) -> Result<(), String> {
        let mut mechanism = self.centre_sasl_mechanism.as_deref();
        let stored_user = mirror.get("sasl.username");
        let is_administrator = stored_user.is_some() && stored_user == self.centre_admin;
        if is_administrator {
            complain(
                "an earlier run has given the site the administrator's login. Its bundles and the \
                 folder `previous` have that password: change it if they have left this machine",
            );
        }
        let needs_user = is_administrator || self.centre_admin.is_some() && stored_user.is_none();
        let default_username = needs_user.then_some(site);
        if let Some(username) = self.centre_username.as_deref().or(default_username) {
            mirror.set("sasl.username", &quoted(username));
            if mirror.get("sasl.mechanism").is_none() {
                mechanism = mechanism.or(Some(default_mechanism));
            }
        }
        let has_password = self.centre_username.is_some() || self.centre_password_file.is_some();
        if (has_password || mechanism.is_some()) && mirror.get("sasl.username").is_none() {
            return Err("the mirror has no user name; add --centre-username NAME".to_owned());
        }
        if let Some(mechanism) = mechanism {
            mirror.set("sasl.mechanism", &quoted(mechanism));
        }
        Ok(())
    }

    /// The text of the site's password file, unless the stored one stays.
    fn new_password(&self, has_password: bool) -> Result<Option<String>, String> {
        if self.centre_admin.is_some() && self.centre_password_file.is_none() {
            return (!has_password).then(random_secret).transpose();
        }
        if self.centre_username.is_none() && self.centre_password_file.is_none() {
            return Ok(None);
        }
        Ok(Some(self.password()? + "\n"))
    }

    /// With `--centre-admin`, logs in at the centre of the mirror in `files`. `stored` says where
    /// the site's directory keeps a file.
    pub(super) fn log_in(
        &self,
        plan: &Plan,
        files: &Bundle,
        stored: impl Fn(&str) -> PathBuf,
    ) -> Result<Option<Creation>, CommandError> {
        let Some(administrator) = &self.centre_admin else {
            return Ok(None);
        };
        let account = self
            .account(files, stored)
            .map_err(|reason| CommandError::Usage(format!("--centre-admin: {reason}")))?;
        account.log_in(administrator, plan).map(Some)
    }

    /// Tries what the flags have changed, unless `--centre-admin` has done so.
    pub(super) fn try_connection(&self, files: &Bundle, stored: impl Fn(&str) -> PathBuf) {
        if *self == Self::default() || self.centre_admin.is_some() {
            return;
        }
        // The mirror may name files that only the gateways have.
        if let Ok((mirror, tls)) = self.load_mirror(files, stored) {
            trial::run(&mirror, tls, stored_password(files));
        }
    }

    fn account(&self, files: &Bundle, stored: impl Fn(&str) -> PathBuf) -> Result<Account, String> {
        let (mirror, tls) = self.load_mirror(files, stored)?;
        let password = stored_password(files).ok_or("centre.password is empty")?;
        Account::new(mirror, tls, password)
    }

    /// The mirror in `files`, and its TLS settings for this machine.
    fn load_mirror(
        &self,
        files: &Bundle,
        stored: impl Fn(&str) -> PathBuf,
    ) -> Result<(MirrorConfig, Option<ClientConfig>), String> {
        let text = files.get(MIRROR).unwrap_or_default();
        let config = check_contents(&[(stored(MIRROR), text.into())]);
        let mirrors = config.map_err(|error| error.to_string())?.mirrors;
        let named = mirrors.iter().find(|mirror| mirror.name == NAME);
        let mirror = named
            .or_else(|| mirrors.first())
            .ok_or("the site has no mirror")?;
        // The mirror has the paths of a gateway, and the files of flags are not stored yet.
        let here = |flag: &Option<PathBuf>, on_gateway: &Option<PathBuf>, name: &str| {
            if *on_gateway != Some(installed(name).into()) {
                return on_gateway.clone();
            }
            flag.clone().or_else(|| Some(stored(name)))
        };
        let on_gateway = &mirror.tls_files;
        let tls_files = TlsFiles {
            server_name: None,
            authorities: here(&self.centre_ca, &on_gateway.authorities, CENTRE_AUTHORITY),
            certificate: here(
                &self.centre_certificate,
                &on_gateway.certificate,
                CENTRE_CERTIFICATE,
            ),
            key: here(&self.centre_key, &on_gateway.key, CENTRE_KEY),
        };
        let has_tls = mirror.security_protocol.has_tls();
        let tls = has_tls
            .then(|| client_tls(&tls_files, TLS_FLAGS))
            .transpose()?;
        Ok((mirror.clone(), tls))
    }

    fn tls_files(&self) -> Result<Bundle, String> {
        let named = TlsFiles {
            server_name: None,
            authorities: self.centre_ca.clone(),
            certificate: self.centre_certificate.clone(),
            key: self.centre_key.clone(),
        };
        if named != TlsFiles::default() {
            drop(client_tls(&named, TLS_FLAGS)?);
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

fn stored_password(files: &Bundle) -> Option<&str> {
    let password = files.get(CENTRE_PASSWORD).map(text_file::password);
    password.filter(|password| !password.is_empty())
}

/// A line with 32 random bytes in hexadecimal.
pub(super) fn random_secret() -> Result<String, String> {
    Ok(random_bytes()?.map(|byte| format!("{byte:02x}")).concat() + "\n")
}

/// A text file for a bundle.
pub(super) fn read_text(file: &Path) -> Result<String, String> {
    let text = text_file::open(file).and_then(|opened| text_file::read(opened, FILE_BYTES_MAX));
    text.map_err(|reason| format!("{}: {reason}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::{Bundle, CentreArguments, MIRROR, bootstrap};

    #[test]
    fn the_default_login_is_that_of_the_hosted_service_also_after_a_correction() {
        for (centre, mechanism) in [
            ("pkc-1.eu-west-1.aws.confluent.cloud:9092", "PLAIN"),
            ("plants.servicebus.windows.net:9093", "PLAIN"),
            (
                "bootstrap.a.us-east1.managedkafka.b.cloud.goog:9092",
                "PLAIN",
            ),
            (
                "b-1.plants.c2.kafka.eu-west-1.amazonaws.com:9096",
                "SCRAM-SHA-512",
            ),
            ("ec2-192-0-2-1.compute.amazonaws.com:9093", "SCRAM-SHA-256"),
        ] {
            for addresses in [&[centre][..], &["mistyped:9092", centre]] {
                let mut files = Bundle::default();
                for address in addresses {
                    let flags = CentreArguments {
                        centre: Some(bootstrap(address).unwrap()),
                        centre_admin: Some("admin".to_owned()),
                        ..CentreArguments::default()
                    };
                    flags.apply("plant", &files.clone(), &mut files).unwrap();
                }
                let text = files.get(MIRROR).unwrap();
                assert!(
                    text.contains(&format!("mechanism = \"{mechanism}\"")),
                    "{text}"
                );
            }
        }
    }
}
