//! The file of one site, as `sluice fleet apply` reads it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use fleet::Slot;
use fleet::modules::Compressed;
use fleet::rollout::Site;
use transform::{MemoryPool, Module, ModuleHash, Place};

use crate::Config;
use crate::fleet::site_name;
use crate::load::{parse_site, read_site};
use crate::transform::{TransformConfig, read_module};

/// A file that can be sent.
pub struct SiteFile {
    /// Its path, for messages.
    pub name: String,
    /// The site after which it is named.
    pub site: String,
    /// The text of the order, which has the hash of each module that is sent.
    pub text: String,
    /// The hash of each such module, with the name of its transform.
    pub modules: Vec<(String, String)>,
    /// The transforms on ingest among those.
    pub ingest_transforms: Vec<String>,
    /// The transforms whose module is the file at the site.
    unsent_transforms: Vec<String>,
    /// The names under which its mirrors send.
    pub mirror_sites: Vec<String>,
    /// Whether `windows` can keep its status records from arriving.
    pub reports_in_windows: bool,
}

impl SiteFile {
    /// Reads and checks a file, and adds the modules beside it to `local`.
    ///
    /// # Errors
    /// One line that names the file.
    pub fn read(
        file: &Path,
        may_send_variables: bool,
        local: &mut LocalModules,
    ) -> Result<Self, String> {
        let name = file.display().to_string();
        let stem = file.file_name().unwrap_or_default().to_string_lossy();
        let site = site_name(stem.strip_suffix(".toml").unwrap_or(&stem));
        let site =
            site.map_err(|reason| format!("{name}: it must be named after its site: {reason}"))?;
        let opened = crate::text_file::open(file).map_err(|reason| format!("{name}: {reason}"))?;
        let mut text = read_site(&name, opened)?;
        if text.trim().is_empty() {
            return Err(format!(
                "{name} is empty; to remove all settings, write a comment into it"
            ));
        }
        let mut settings = parse_site(&name, text.as_bytes())?;
        check_secrets(&settings, may_send_variables)
            .map_err(|reason| format!("{name}: {reason}"))?;
        let directory = file.parent().unwrap_or(file);
        let (mut modules, mut ingest_transforms) = (Vec::new(), Vec::new());
        let mut unsent_transforms = Vec::new();
        for table in &settings.transforms {
            let transform = &table.definition.name;
            let added = local.add(directory, table);
            let added =
                added.map_err(|reason| format!("{name}: transform {transform}: {reason}"))?;
            let is_ambiguous = |other: &&TransformConfig| {
                other.file != table.file && other.local_copy() == table.local_copy()
            };
            if let Some(other) = added.and_then(|_| settings.transforms.iter().find(is_ambiguous)) {
                return Err(format!(
                    "{name}: transforms {transform} and {} have different files, but one copy in \
                     site-files; give the files different names",
                    other.definition.name
                ));
            }
            let Some(hash) = added.or(table.sha256).map(String::from) else {
                unsent_transforms.extend(
                    table
                        .definition
                        .builtin
                        .is_none()
                        .then(|| transform.clone()),
                );
                continue;
            };
            settings.site_text.set_module_hash(transform, &hash);
            modules.push((hash, transform.clone()));
            if table.definition.on == Place::Ingest {
                ingest_transforms.push(transform.clone());
            }
        }
        if !modules.is_empty() {
            text = settings.site_text.to_stored();
        }
        let mut mirrors = settings.mirrors.iter();
        Ok(Self {
            name,
            site,
            text,
            modules,
            ingest_transforms,
            unsent_transforms,
            mirror_sites: mirrors
                .clone()
                .filter_map(|mirror| mirror.site.clone())
                .collect(),
            reports_in_windows: mirrors
                .any(|mirror| mirror.status_interval.is_some() && !mirror.windows.is_empty()),
        })
    }

    /// Checks that no ordered module gives way to an older file at the site, as it would if the
    /// local copy were missing by mistake.
    ///
    /// # Errors
    /// One line that names the transform.
    pub fn check_keeps_modules(&self, site: &Site) -> Result<(), String> {
        let inventory = &site.modules;
        let waiting = site
            .result(Slot::Settings)
            .is_none()
            .then_some(&inventory.newest_text);
        let texts = waiting.into_iter().chain([&inventory.text_in_force]);
        let earlier = texts.filter_map(|text| super::parse_ordered(text).ok());
        let mut tables = earlier.flat_map(|settings| settings.transforms);
        let dropped = tables.find(|table| {
            table.sha256.is_some() && self.unsent_transforms.contains(&table.definition.name)
        });
        dropped.map_or(Ok(()), |table| {
            Err(format!(
                "{}: an earlier order has sent the module of transform {}, and site-files beside \
                 this file lacks it; put it there, or add --overwrite to run the site's own file",
                self.name, table.definition.name
            ))
        })
    }
}

/// The modules beside the files of the sites. Each is read and compressed once.
#[derive(Default)]
pub struct LocalModules {
    hashes: BTreeMap<PathBuf, ModuleHash>,
    /// By their hash.
    pub compressed: BTreeMap<String, Compressed>,
    /// A line for each one that differs from the hash in a file.
    pub notices: Vec<String>,
}

impl LocalModules {
    /// The hash of a transform's module, if `directory` has a copy of it.
    fn add(
        &mut self,
        directory: &Path,
        table: &TransformConfig,
    ) -> Result<Option<ModuleHash>, String> {
        let Some(file) = table.local_copy().map(|name| directory.join(name)) else {
            return Ok(None);
        };
        if let Some(hash) = self.hashes.get(&file) {
            return Ok(Some(*hash));
        }
        // A broken link is an error, and not a module that the site has by itself.
        if file.symlink_metadata().is_err() {
            return Ok(None);
        }
        let bytes = read_module(&file)?;
        let failed = |reason: String| format!("{}: {reason}", file.display());
        let compiled = Module::compile(&bytes, &MemoryPool::new(usize::MAX));
        compiled.map_err(|error| failed(error.to_string()))?;
        let compressed = Compressed::new(&bytes).map_err(|error| failed(error.to_string()))?;
        let hash = ModuleHash::of(&bytes);
        if let Some(named) = table.sha256.filter(|named| *named != hash) {
            self.notices.push(format!(
                "{} takes the place of module {}, which sha256 of transform {} names",
                file.display(),
                named.short(),
                table.definition.name
            ));
        }
        self.compressed.insert(hash.to_string(), compressed);
        self.hashes.insert(file, hash);
        Ok(Some(hash))
    }
}

fn check_secrets(settings: &Config, may_send_variables: bool) -> Result<(), &'static str> {
    let text = &settings.site_text;
    if text.has_secret_address() {
        return Err(
            "orders are not encrypted, so a secret in an address must be \"(hidden)\", as in an \
             export; set its value at the site",
        );
    }
    if !may_send_variables && text.to_stored() != text.to_exported() {
        return Err(
            "orders are not encrypted, so a module's variable must be \"(hidden)\", as in an \
             export; if the centre may see its value, add --send-variables",
        );
    }
    Ok(())
}
