//! `sluice tls revoke`: adds client certificates to the revocation list of a site authority.
//!
//! Invariants        1. the list only grows; one that cannot be read is not replaced.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args};
use daemon_config::security::certificates;
use daemon_config::tls::revocation;
use daemon_console::terminal::show;
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use rustix::fs::{FlockOperation, flock};
use security::certificate::Certificate;

use super::{AUTHORITY_DAYS, CLIENTS, REPLACED, client_name, file_of, now, read_authority, write};
use crate::command::path_parser;

const EXAMPLES: &str = "\
Writes ca.revoked.pem. A listener reads that file from beside its tls.client.ca, unless
tls.client.crl names another, and closes the connections within 5 seconds. Copy it to every node.

Examples:
  sudo sluice tls revoke /etc/sluice/tls --client boiler
  sluice tls revoke site --certificate site/replaced/boiler.pem";

/// Arguments of `sluice tls revoke`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, group(ArgGroup::new("which").required(true).multiple(true)))]
pub struct RevokeArguments {
    /// The directory of `sluice tls init`, with ca.key
    #[arg(value_parser = path_parser())]
    directory: PathBuf,
    /// Revoke all certificates made for this user so far, also those that --renew has replaced
    #[arg(long = "client", value_name = "USER", group = "which", value_parser = client_name)]
    clients: Vec<String>,
    /// Revoke the certificates in this PEM file
    #[arg(long = "certificate", value_name = "FILE", group = "which", value_parser = path_parser())]
    certificates: Vec<PathBuf>,
}

/// The time of each revocation in seconds since 1970, by serial number.
type Entries = BTreeMap<Vec<u8>, u64>;

impl RevokeArguments {
    pub(super) fn run(&self) -> Result<(), String> {
        let stem = self.directory.join("ca");
        let file = file_of(&stem, "pem");
        // Two commands at once would lose the entries of one.
        let lock = File::open(&file).map_err(|error| format!("{}: {error}", file.display()))?;
        let locked = flock(&lock, FlockOperation::LockExclusive);
        locked.map_err(|error| format!("{}: {error}", file.display()))?;
        let issuer = read_authority(&stem)?;
        let mut entries = read_entries(&file)?;
        let mut report = String::new();
        for named in self.files()? {
            for serial in serials(&named, &file)? {
                entries.entry(serial).or_insert_with(|| now().as_secs());
            }
            report.push_str(&format!("revoked  {}\n", named.display()));
        }
        let list = list_of(&entries)
            .signed_by(&issuer)
            .and_then(|list| list.pem());
        let list = list.map_err(|error| error.to_string())?;
        write(&revocation::default_file(&file), &list, 0o644)?;
        show(report);
        show(
            "It applies to listeners that have this list beside their tls.client.ca, or in tls.client.crl.\n",
        );
        Ok(())
    }

    fn files(&self) -> Result<Vec<PathBuf>, String> {
        let mut files = self.certificates.clone();
        for client in &self.clients {
            let file = |folder| file_of(&self.directory.join(folder).join(client), "pem");
            let before = files.len();
            let both = [file(CLIENTS), file(REPLACED)].into_iter();
            files.extend(both.filter(|one| one.try_exists().unwrap_or(true)));
            if files.len() == before {
                return Err(format!(
                    "{} does not exist; name a copy of the certificate with --certificate",
                    file(CLIENTS).display()
                ));
            }
        }
        Ok(files)
    }
}

/// Whether the authority's list has a certificate of this file.
pub(super) fn is_revoked(file: &Path, authority: &Path) -> bool {
    let both = serials(file, authority)
        .ok()
        .zip(read_entries(authority).ok());
    both.is_some_and(|(serials, entries)| serials.iter().any(|one| entries.contains_key(one)))
}

/// The serial numbers in a file, whose certificates must be from this authority.
fn serials(file: &Path, authority: &Path) -> Result<Vec<Vec<u8>>, String> {
    let own = certificates("the authority", authority)?;
    let name = own
        .first()
        .and_then(|one| Certificate::parse(one))
        .map(|one| one.subject);
    let all = certificates("the certificate", file)?;
    let refused = |reason: &str| format!("{}: {reason} {}", file.display(), authority.display());
    let mut serials = Vec::new();
    for der in all.iter().filter(|one| !own.contains(one)) {
        let certificate = Certificate::parse(der).filter(|one| Some(one.issuer) == name);
        let certificate = certificate.ok_or_else(|| refused("it was not issued by"))?;
        serials.push(certificate.serial.to_vec());
    }
    match serials.is_empty() {
        true => Err(refused("it has only the authority of")),
        false => Ok(serials),
    }
}

fn read_entries(authority: &Path) -> Result<Entries, String> {
    let file = revocation::default_file(authority);
    if !file.try_exists().unwrap_or(true) {
        return Ok(Entries::new());
    }
    let refused = |reason: String| format!("{}: {reason}", file.display());
    let own = certificates("the authority", authority)?;
    let own = Vec::from_iter(own.first().and_then(|one| Certificate::parse(one)));
    let lists = revocation::read(&file).map_err(refused)?;
    let lists = revocation::verify(&lists, &own).map_err(refused)?;
    let entries = lists.iter().flat_map(|list| list.entries());
    Ok(entries
        .map(|(serial, time)| (serial.to_vec(), time))
        .collect())
}

fn list_of(entries: &Entries) -> CertificateRevocationListParams {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let revoked = entries.iter().map(|(serial, seconds)| RevokedCertParams {
        serial_number: SerialNumber::from_slice(serial),
        revocation_time: epoch + Duration::from_secs(*seconds),
        reason_code: None,
        invalidity_date: None,
    });
    CertificateRevocationListParams {
        this_update: epoch + now(),
        next_update: epoch + now() + Duration::from_secs(86_400) * AUTHORITY_DAYS,
        crl_number: u64::try_from(entries.len()).unwrap_or(u64::MAX).into(),
        issuing_distribution_point: None,
        revoked_certs: revoked.collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    }
}
