//! `sluice tls init`: a certificate authority for a site, and certificates signed by it.
//!
//! Invariants        1. the authority is never replaced, and a certificate only with `--renew`.
//!                   2. certificates are valid from 1970 on, because gateways and sensors without a
//!                      battery start there.
//!                   3. a key is never readable by other users, not even while it is written.
//!                   4. a client's certificate that is replaced is kept, so that it can be revoked.

mod revoke;

use std::fs::{self, Permissions};
use std::io::Write;
use std::net::Ipv6Addr;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, Subcommand};
use daemon_client::ClientError;
use daemon_config::bundle::plan::host_without_port;
use daemon_config::security::{certificates, private_key};
use daemon_config::value::number;
use daemon_console::terminal::{complain, show};
use daemon_runtime::atomic_file;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use security::certificate::{Certificate, common_name};
use security::user::check_name;
use serde_json::json;

use self::revoke::RevokeArguments;
use super::client::CommandError;

/// Starts the name of an authority that this command has made.
const AUTHORITY_PREFIX: &str = "Sluice site authority ";

/// Lifetime of an authority: longer than that of any gateway.
const AUTHORITY_DAYS: u32 = 40 * 365;

/// Lifetime of a certificate.
const DEFAULT_DAYS: u32 = 3650;

/// 2026-01-01. A clock before it is not set, and lifetimes count from here.
const EARLIEST_NOW: Duration = Duration::from_secs(1_767_225_600);

/// The group of the packaged service, which has to read the gateway's key.
const SERVICE_GROUP: &str = "sluice";

/// The folder of the clients' certificates and keys.
const CLIENTS: &str = "clients";

/// The folder with one file for each client, of the certificates that `--renew` has replaced.
const REPLACED: &str = "replaced";

const EXAMPLES: &str = "\
Run it again with further --client names to add certificates. Keep ca.key secret: whoever has it can
make a certificate for any user.

Examples:
  sudo sluice tls init /etc/sluice/tls --listeners /etc/sluice/conf.d/listeners.toml
  sluice tls init site --host gateway-7 --host 10.0.0.7 --client boiler --client historian";

/// The commands of `sluice tls`.
#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    /// Make a site authority and certificates for the gateway and its clients
    #[command(after_help = EXAMPLES)]
    Init(InitArguments),
    /// Revoke client certificates, so that listeners refuse them and close their connections
    Revoke(RevokeArguments),
}

/// Arguments of `sluice tls init`.
#[derive(Debug, Args)]
pub struct InitArguments {
    /// Where the files go; created if it does not exist
    #[arg(value_parser = super::path_parser())]
    directory: PathBuf,
    /// A name or address under which clients reach the gateway; this machine's name and localhost
    /// are always included
    #[arg(long = "host", value_name = "HOST", value_parser = host_without_port)]
    hosts: Vec<String>,
    /// With --renew, leave out this name, which the gateway's certificate has had
    #[arg(long = "remove-host", value_name = "HOST", requires = "renew")]
    #[arg(value_parser = host_without_port)]
    removed_hosts: Vec<String>,
    /// Make a client certificate for this user
    #[arg(long = "client", value_name = "USER", value_parser = client_name)]
    clients: Vec<String>,
    /// Lifetime of the gateway's and the clients' certificates
    #[arg(long, value_name = "N", default_value_t = DEFAULT_DAYS,
          value_parser = |text: &str| number(text, 1, AUTHORITY_DAYS))]
    days: u32,
    /// Replace the certificates of the gateway, with the names that it has, and of the named
    /// clients
    #[arg(long)]
    renew: bool,
    /// Write a configuration with a Kafka and an MQTT listener to this new file
    #[arg(long, value_name = "FILE", value_parser = super::path_parser())]
    listeners: Option<PathBuf>,
}

fn client_name(text: &str) -> Result<String, String> {
    check_name(text).map_err(|reason| format!("the name {reason}"))?;
    match text.contains('/') || text == "*" {
        true => Err("the name cannot be * or contain /".to_owned()),
        false => Ok(text.to_owned()),
    }
}

impl TlsCommand {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let done = match self {
            Self::Init(arguments) => arguments.run(),
            Self::Revoke(arguments) => arguments.run(),
        };
        Ok(done.map_err(ClientError::Other)?)
    }
}

impl InitArguments {
    fn run(&self) -> Result<(), String> {
        let directory = std::path::absolute(&self.directory).map_err(|error| error.to_string())?;
        if now() == EARLIEST_NOW {
            complain("the clock is not set; the certificates' lifetimes count from 2026-01-01");
        }
        let issuer = authority(&directory.join("ca"))?;
        let gateway = directory.join("gateway");
        let hosts = self.gateway_hosts(&file_of(&gateway, "pem"))?;
        let first = hosts.first().map_or("localhost", String::as_str);
        let mut parameters = parameters(first, hosts.clone(), self.days)?;
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        if self.issue(&gateway, parameters, &issuer)? {
            share_with_service(&file_of(&gateway, "key"));
            show(format_args!("         for {}\n", hosts.join(", ")));
        } else if !self.hosts.is_empty() {
            complain("the gateway's certificate was kept; to apply --host, add --renew");
        }
        for client in &self.clients {
            self.issue_client(&directory, client, &issuer)?;
        }
        match &self.listeners {
            Some(file) if file.exists() => show(format_args!("kept     {}\n", file.display())),
            Some(file) => {
                write(file, &listeners(&gateway, first), 0o644)?;
                show("Restart the broker to open the listeners.\n");
            }
            None => {}
        }
        Ok(())
    }

    /// The names of `--host`, those that the certificate has, and those of this machine.
    fn gateway_hosts(&self, file: &Path) -> Result<Vec<String>, String> {
        let mut earlier = Vec::new();
        match certificates("the certificate", file) {
            Ok(chain) => {
                let parsed = chain.iter().filter_map(|one| Certificate::parse(one));
                earlier.extend(parsed.flat_map(|one| one.hosts()));
            }
            Err(reason) if self.renew && file.exists() => {
                complain(format_args!(
                    "{reason}; its host names are lost, so repeat --host"
                ));
            }
            Err(_) => {}
        }
        let has = |all: &[String], host: &str| all.iter().any(|one| one.eq_ignore_ascii_case(host));
        if let Some(host) = self.removed_hosts.iter().find(|host| !has(&earlier, host)) {
            return Err(format!(
                "--remove-host: {} has no name {host}",
                file.display()
            ));
        }
        earlier.retain(|host| !has(&self.removed_hosts, host));
        let own = [
            &daemon_config::machine_name(),
            "localhost",
            "127.0.0.1",
            "::1",
        ]
        .map(str::to_owned);
        let mut hosts = Vec::new();
        for host in self.hosts.iter().cloned().chain(earlier).chain(own) {
            if !has(&hosts, &host) {
                hosts.push(host);
            }
        }
        Ok(hosts)
    }

    fn issue_client(
        &self,
        directory: &Path,
        client: &str,
        issuer: &Issuer<'_, KeyPair>,
    ) -> Result<(), String> {
        let stem = directory.join(CLIENTS).join(client);
        let file = file_of(&stem, "pem");
        if self.renew && certificates("", &file).is_ok() {
            append(
                &file,
                &file_of(&directory.join(REPLACED).join(client), "pem"),
            )?;
        }
        let mut parameters = parameters(client, Vec::new(), self.days)?;
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let is_kept = !self.issue(&stem, parameters, issuer)?;
        if is_kept && revoke::is_revoked(&file, &directory.join("ca.pem")) {
            complain(format_args!(
                "the certificate of {client} is revoked; for a new one, add --renew"
            ));
        }
        Ok(())
    }

    /// Makes a key and its certificate; false if there is one that is kept.
    fn issue(
        &self,
        stem: &Path,
        parameters: CertificateParams,
        issuer: &Issuer<'_, KeyPair>,
    ) -> Result<bool, String> {
        let file = file_of(stem, "pem");
        if file.exists() && !self.renew {
            show(format_args!("kept     {}\n", file.display()));
            return Ok(false);
        }
        let (certificate, key) = sign(parameters, issuer)?;
        write(&file_of(stem, "key"), &key, 0o600)?;
        write(&file, &certificate, 0o644).map(|()| true)
    }
}

/// A new certificate and its key, as PEM.
fn sign(
    mut parameters: CertificateParams,
    issuer: &Issuer<'_, KeyPair>,
) -> Result<(String, String), String> {
    parameters.is_ca = IsCa::ExplicitNoCa;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.use_authority_key_identifier_extension = true;
    let key = new_key()?;
    let certificate = parameters
        .signed_by(&key, issuer)
        .map_err(|error| error.to_string())?;
    Ok((certificate.pem(), key.serialize_pem()))
}

/// As [`sign`], for a gateway with these names, from the authority in `directory`.
pub(super) fn gateway_certificate(
    directory: &Path,
    hosts: Vec<String>,
) -> Result<(String, String), String> {
    let name = hosts.first().cloned().unwrap_or_default();
    let mut parameters = parameters(&name, hosts, DEFAULT_DAYS)?;
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    sign(parameters, &authority(&directory.join("ca"))?)
}

/// Reads the site's authority, or makes it.
fn authority(stem: &Path) -> Result<Issuer<'static, KeyPair>, String> {
    let (file, key_file) = (file_of(stem, "pem"), file_of(stem, "key"));
    if !file.exists() {
        if key_file.exists() {
            return Err(format!(
                "{} has no ca.pem; restore or remove it",
                key_file.display()
            ));
        }
        let name = format!(
            "{AUTHORITY_PREFIX}{:08x}",
            uuid::Uuid::new_v4().as_fields().0
        );
        let mut parameters = parameters(&name, Vec::new(), AUTHORITY_DAYS)?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = new_key()?;
        let certificate = parameters
            .self_signed(&key)
            .map_err(|error| error.to_string())?;
        write(&key_file, &key.serialize_pem(), 0o600)?;
        write(&file, &certificate.pem(), 0o644)?;
    }
    read_authority(stem)
}

fn read_authority(stem: &Path) -> Result<Issuer<'static, KeyPair>, String> {
    let (file, key_file) = (file_of(stem, "pem"), file_of(stem, "key"));
    let chain = certificates("the authority", &file)?;
    let certificate: &[u8] = chain.first().map_or(&[], |one| one.as_ref());
    let key = private_key("the authority's key", &key_file)?;
    let is_its_key = |key: &KeyPair| {
        let public = key.public_key_raw();
        certificate.windows(public.len()).any(|part| part == public)
    };
    let key = KeyPair::try_from(key.secret_der()).ok().filter(is_its_key);
    let name = common_name(certificate).filter(|name| name.starts_with(AUTHORITY_PREFIX));
    let foreign = || {
        format!(
            "{} and its ca.key were not made by `sluice tls init`; use that authority's own tools",
            file.display()
        )
    };
    let (name, key) = name.zip(key).ok_or_else(foreign)?;
    Ok(Issuer::new(
        parameters(name, Vec::new(), AUTHORITY_DAYS)?,
        key,
    ))
}

fn parameters(name: &str, hosts: Vec<String>, days: u32) -> Result<CertificateParams, String> {
    let mut parameters =
        CertificateParams::new(hosts).map_err(|error| format!("--host: {error}"))?;
    // Mbed TLS 2 ignores addresses, and compares the host's text only with DNS names.
    let mut address_names = Vec::new();
    for name in &parameters.subject_alt_names {
        if let SanType::IpAddress(address) = name
            && *address != Ipv6Addr::LOCALHOST
        {
            address_names.extend(address.to_string().try_into().map(SanType::DnsName));
        }
    }
    parameters.subject_alt_names.extend(address_names);
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.not_before = rcgen::date_time_ymd(1970, 1, 1);
    parameters.not_after = parameters.not_before + now() + Duration::from_secs(86_400) * days;
    Ok(parameters)
}

fn now() -> Duration {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
    since_1970.unwrap_or_default().max(EARLIEST_NOW)
}

/// P-256, which the TLS libraries of small devices have.
fn new_key() -> Result<KeyPair, String> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| error.to_string())
}

fn file_of(stem: &Path, extension: &str) -> PathBuf {
    let mut name = stem.as_os_str().to_owned();
    name.push(format!(".{extension}"));
    name.into()
}

/// Adds the text of `source` to a file.
fn append(source: &Path, file: &Path) -> Result<(), String> {
    let read = |file: &Path| {
        fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))
    };
    let earlier = file.exists().then(|| read(file)).transpose()?;
    write(file, &(earlier.unwrap_or_default() + &read(source)?), 0o644)
}

/// Replaces a file in one step, so that a running broker never reads half of it. The owner stays,
/// and the group keeps its rights, so that the broker can still read it.
///
/// # Errors
/// The file cannot be written.
pub fn write(file: &Path, text: &str, mode: u32) -> Result<(), String> {
    write_bytes(file, text.as_bytes(), mode)
}

/// As [`write()`], for any contents.
pub(super) fn write_bytes(file: &Path, bytes: &[u8], mode: u32) -> Result<(), String> {
    let (directory, temporary) = (file.parent().unwrap_or(file), file_of(file, "new"));
    let directory = Path::new(".").join(directory);
    let written = fs::create_dir_all(&directory).and_then(|()| {
        // It may be left over from a run that was interrupted.
        drop(fs::remove_file(&temporary));
        atomic_file::replace(file, &temporary, |opened| {
            let mut mode = mode;
            if let Ok(old) = fs::metadata(file)
                && std::os::unix::fs::fchown(&*opened, Some(old.uid()), Some(old.gid())).is_ok()
            {
                mode |= old.mode() & 0o040;
            }
            // Whatever the umask. A file system without modes refuses it.
            drop(opened.set_permissions(Permissions::from_mode(mode)));
            opened.write_all(bytes)
        })
    });
    written.map_err(|error| format!("{}: {error}", file.display()))?;
    show(format_args!("created  {}\n", file.display()));
    Ok(())
}

/// The id of the packaged service's group in a file such as `/etc/group`.
pub(super) fn service_group(groups: &Path) -> Option<u32> {
    let groups = fs::read_to_string(groups).unwrap_or_default();
    groups.lines().find_map(|line| {
        let mut fields = line.split(':');
        (fields.next()? == SERVICE_GROUP).then(|| fields.nth(1)?.parse::<u32>().ok())?
    })
}

/// Lets the packaged service read a key, where it exists and this user may give files to it.
fn share_with_service(key: &Path) {
    let id = service_group(Path::new("/etc/group"));
    if id.is_some() && std::os::unix::fs::chown(key, None, id).is_ok() {
        // If it fails, the start and `sluice doctor` name the file.
        drop(fs::set_permissions(key, Permissions::from_mode(0o640)));
    }
}

/// Listeners on the usual TLS ports, with passwords.
fn listeners(gateway: &Path, host: &str) -> String {
    // A JSON string is a TOML string.
    let quoted = |extension| json!(file_of(gateway, extension).display().to_string());
    let (certificate, key) = (quoted("pem"), quoted("key"));
    let secured =
        format!("authentication = \"sasl\"\ntls.certificate = {certificate}\ntls.key = {key}\n");
    format!(
        "[[listener]]\nname = \"kafka-tls\"\nprotocol = \"kafka\"\nlisten = \"0.0.0.0:9093\"\n\
         advertise = \"{}\"\n{secured}\n\
         [[listener]]\nname = \"mqtt-tls\"\nprotocol = \"mqtt\"\nlisten = \"0.0.0.0:8883\"\n{secured}",
        daemon_config::HostPort {
            host: host.to_owned(),
            port: 9093
        }
    )
}
