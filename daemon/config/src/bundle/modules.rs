//! The modules that `sluice site init` puts into the bundles.

use std::path::Path;

use fleet::bundle::{ARCHIVE_BYTES_MAX, DIRECTORY, FILE_BYTES_MAX, FILES};
use fleet::bundle_modules::{BundleModules, is_module_name};
use transform::{MemoryPool, Module, ModuleHash};

use crate::transform::{TransformConfig, read_module};

/// Reads the modules of these transforms from a site's directory. `warn` gets a line for each
/// missing one.
///
/// # Errors
/// A file is not the module that its transform needs, or they are too large together.
pub fn collect(
    directory: &Path,
    tables: &[TransformConfig],
    warn: fn(String),
) -> Result<BundleModules, String> {
    let mut modules = BundleModules::default();
    for table in tables
        .iter()
        .filter(|table| table.definition.builtin.is_none())
    {
        let (transform, installed) = (&table.definition.name, table.file.display());
        let name = table
            .file
            .strip_prefix(DIRECTORY)
            .ok()
            .and_then(Path::to_str);
        let Some(name) = name.filter(|name| is_module_name(name)) else {
            warn(format!(
                "warning: the bundles lack {installed} of transform {transform}, because they \
                 carry only modules in {DIRECTORY}/site-files; install it on each gateway"
            ));
            continue;
        };
        let file = directory.join(name);
        if !file.exists() {
            warn(format!(
                "warning: the bundles lack {installed} of transform {transform}; copy the module to \
                 {}, and run this command again",
                file.display()
            ));
            continue;
        }
        let bytes = read_module(&file)?;
        let compiled = Module::compile(&bytes, &MemoryPool::new(usize::MAX));
        compiled.map_err(|error| format!("{}: {error}", file.display()))?;
        if table
            .sha256
            .is_some_and(|hash| hash != ModuleHash::of(&bytes))
        {
            let file = file.display();
            return Err(format!(
                "{file} does not have the sha256 of transform {transform}"
            ));
        }
        modules.0.insert(name.to_owned(), bytes);
    }
    let bytes_max = ARCHIVE_BYTES_MAX - FILES.len() as u64 * FILE_BYTES_MAX;
    if modules.0.values().map(Vec::len).sum::<usize>() as u64 > bytes_max {
        return Err(format!(
            "the modules of a bundle may have {} MiB in all",
            bytes_max >> 20
        ));
    }
    Ok(modules)
}
