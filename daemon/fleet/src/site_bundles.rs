//! The bundles in a site's directory, as `sluice fleet join` sends them.

use std::path::{Path, PathBuf};

use daemon_config::fleet::FleetConfig;
use daemon_config::load::check_contents;
use daemon_config::security::random_bytes;
use daemon_config::text_file;
use fleet::bundle::{ARCHIVE_BYTES_MAX, Bundle, Manifest, ORDER_SECRET};
use fleet::bundle_modules::BundleModules;
use fleet::limits::BUNDLE_ORDER_BYTES_MAX;
use fleet::renewal::{Header, Secret, Target, record_key};
use fleet::rollout::Stage;
use fleet::{PublicKey, SigningKey};

use daemon_cli::command::site::{check_current, read_plan};

/// The files are read again when they are sent, so that a large fleet takes little memory.
pub(super) struct SiteBundles {
    pub(super) target: Target,
    /// `fleet.keys` of the bundles; empty if the gateways' own files have them.
    pub(super) keys: Vec<PublicKey>,
    /// The list before its last change.
    pub(super) previous_keys: Vec<PublicKey>,
    files: Vec<PathBuf>,
}

struct Loaded {
    /// Without the modules, which only orders for settings deliver.
    archive: Vec<u8>,
    bundle: Bundle,
    manifest: Manifest,
    secret: Secret,
    fleet: FleetConfig,
}

fn load(file: &Path) -> Result<Loaded, String> {
    let refused = |reason: String| format!("{}: {reason}", file.display());
    let opened = text_file::open(file).map_err(refused)?;
    let archive = text_file::read_bytes(opened, ARCHIVE_BYTES_MAX).map_err(refused)?;
    let archive = BundleModules::split_off(&archive)
        .map_err(refused)?
        .1
        .to_vec();
    let (bundle, manifest) = Bundle::decode(&archive).map_err(refused)?;
    let secret = bundle.get(ORDER_SECRET).and_then(Secret::parse);
    let outdated = || refused("it has no secret; run `sluice site init` again".to_owned());
    let config = check_contents(&bundle.configuration(file)).map_err(|error| error.to_string())?;
    Ok(Loaded {
        archive,
        bundle,
        manifest,
        secret: secret.ok_or_else(outdated)?,
        fleet: config.fleet,
    })
}

impl SiteBundles {
    pub(super) fn read(directory: &Path) -> Result<Self, String> {
        let plan = read_plan(directory)?;
        let gateways = plan.gateways.iter();
        let files =
            Vec::from_iter(gateways.map(|node| directory.join(format!("{}.tar", node.name))));
        let all = files.iter().map(|file| load(file));
        let mut all = all.collect::<Result<Vec<_>, _>>()?;
        let names = all
            .iter()
            .map(|loaded| loaded.manifest.node_name().to_owned());
        let nodes = names.collect();
        let no_gateway = || format!("{}: the site has no gateway", directory.display());
        let Loaded {
            bundle,
            manifest,
            fleet,
            ..
        } = all.pop().ok_or_else(no_gateway)?;
        check_current(directory, &bundle)?;
        let target = Target {
            site: fleet.site.unwrap_or(manifest.site),
            serial: manifest.serial,
            nodes,
        };
        Ok(Self {
            target,
            keys: fleet.keys,
            previous_keys: plan.previous_fleet_keys,
            files,
        })
    }

    /// The key and the value of the record for each gateway.
    pub(super) fn seal(
        &self,
        serial: u64,
        rollout: Option<&Stage>,
        key: &SigningKey,
    ) -> Result<Vec<(String, Vec<u8>)>, String> {
        let mut records = Vec::new();
        for file in &self.files {
            let loaded = load(file)?;
            let name = file.display();
            if loaded.manifest.serial != self.target.serial {
                return Err(format!(
                    "{name} is of another run of `sluice site init` than the site's other bundles"
                ));
            }
            let header = Header {
                site: self.target.site.clone(),
                key: record_key(loaded.manifest.node_name()),
                serial,
                bundle: self.target.serial,
                rollout: rollout.cloned(),
            };
            let nonce = *random_bytes()?
                .first_chunk()
                .ok_or("too few random bytes")?;
            let value = header.seal(&loaded.archive, &loaded.secret, nonce, key);
            let limit = BUNDLE_ORDER_BYTES_MAX >> 10;
            let too_large = || format!("{name} is too large for an order of {limit} KiB");
            records.push((header.key, value.ok_or_else(too_large)?));
        }
        Ok(records)
    }
}
