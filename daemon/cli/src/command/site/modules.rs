//! Installs the modules of a bundle, for `sluice site join`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use fleet::bundle_modules::BundleModules;

use crate::command::tls;

/// Writes the modules below the directory of the configuration.
pub(super) fn install(modules: &BundleModules, directory: &Path) -> Result<(), String> {
    for (name, bytes) in &modules.0 {
        let file = directory.join(name);
        let parents = file
            .ancestors()
            .skip(1)
            .take_while(|parent| !parent.exists());
        let created = Vec::from_iter(parents);
        tls::write_bytes(&file, bytes, 0o644)?;
        // The service must reach the file, whatever the umask.
        for parent in created {
            let opened = fs::set_permissions(parent, Permissions::from_mode(0o755));
            opened.map_err(|error| format!("{}: {error}", parent.display()))?;
        }
    }
    Ok(())
}
