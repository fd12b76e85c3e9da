//! The modules in a bundle: an archive of their own, before that of the machine's files.
//!
//! A renewal is the rest of the bundle, and a bundle that is cut off lacks that rest.
//!
//! Layout            docs/formats/site.md

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Component, Path};

use crate::bundle::{CORRUPT, append_file};
use crate::limits::MODULE_BYTES_MAX;

/// The directory of the modules, in a bundle and beside the operator's files.
pub const DIRECTORY: &str = "site-files";

/// The last entry of the archive.
const CHECKSUM: &str = "site/modules.checksum";

/// The size of a block of tar. Two blocks of zeros end an archive.
const BLOCK_BYTES: u64 = 512;

/// The contents of each module, by its name below `/etc/sluice`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BundleModules(pub BTreeMap<String, Vec<u8>>);

/// Whether a bundle may have a module of this name.
pub fn is_module_name(name: &str) -> bool {
    let is_plain = |part| matches!(part, Component::Normal(_));
    let inner = Path::new(name).strip_prefix(DIRECTORY);
    inner.is_ok_and(|inner| inner.file_name().is_some() && inner.components().all(is_plain))
}

impl BundleModules {
    /// The bytes that precede the rest of a bundle; none without a module.
    ///
    /// # Errors
    /// Those of the tar library.
    pub fn encode(&self, seconds: u64) -> io::Result<Vec<u8>> {
        if self.0.is_empty() {
            return Ok(Vec::new());
        }
        let mut archive = tar::Builder::new(Vec::new());
        for (name, bytes) in &self.0 {
            append_file(&mut archive, name, bytes, seconds)?;
        }
        append_file(&mut archive, CHECKSUM, self.checksum().as_bytes(), seconds)?;
        archive.into_inner()
    }

    /// The modules of a bundle, and the rest of it.
    ///
    /// # Errors
    /// What is wrong with the modules.
    pub fn split_off(bundle: &[u8]) -> Result<(Self, &[u8]), String> {
        let mut modules = Self::default();
        let mut archive = tar::Archive::new(bundle);
        for entry in archive.entries().map_err(|_| CORRUPT)? {
            let mut entry = entry.map_err(|_| CORRUPT)?;
            let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            // A sparse entry could be far larger than its archive.
            let is_file = entry.header().entry_type().is_file();
            if !is_file
                || entry.size() > MODULE_BYTES_MAX as u64
                || name != CHECKSUM && !is_module_name(&name)
            {
                break;
            }
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes).map_err(|_| CORRUPT)?;
            if name == CHECKSUM {
                let end = usize::try_from(entry.raw_file_position() + 3 * BLOCK_BYTES).ok();
                let rest = end.and_then(|end| bundle.get(end..));
                let rest = rest.filter(|_| bytes == modules.checksum().as_bytes());
                return Ok((modules, rest.ok_or(CORRUPT)?));
            }
            modules.0.insert(name, bytes);
        }
        match modules.0.is_empty() {
            true => Ok((modules, bundle)),
            false => Err(CORRUPT.to_owned()),
        }
    }

    fn checksum(&self) -> String {
        let mut crc = flate2::Crc::new();
        for (name, bytes) in &self.0 {
            crc.update(name.as_bytes());
            crc.update(bytes);
        }
        format!("{:08x}\n", crc.sum())
    }
}

#[cfg(test)]
mod tests {
    use super::{BundleModules, is_module_name};

    #[test]
    fn modules_come_back_whole_or_not_at_all() {
        let modules = BundleModules([("site-files/a/b.wasm".to_owned(), vec![0xff; 600])].into());
        let bundle = [modules.encode(0).unwrap(), b"rest".to_vec()].concat();
        let split = BundleModules::split_off(&bundle);
        assert_eq!(split, Ok((modules, b"rest".as_slice())));
        let mut damaged = bundle.clone();
        damaged[700] ^= 1;
        assert!(BundleModules::split_off(&damaged).is_err());
        assert!(BundleModules::split_off(&bundle[..1536]).is_err());
    }

    #[test]
    fn a_module_stays_in_its_directory() {
        for name in ["site-files/../a", "/site-files/a", "site/a", "site-files"] {
            assert!(!is_module_name(name), "{name}");
        }
    }
}
