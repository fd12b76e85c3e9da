//! The modules that declared transforms name by `sha256`. They are stored like deployed ones, so
//! every node has them, whatever happens to its files.
//!
//! Layout: `docs/formats/transforms.md`.

use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use daemon_config::Config;
use daemon_config::remote_cause::{MODULE_NOT_STORED, RemoteCause};
use daemon_config::site::history::{History, Step};
use daemon_config::site::parse_stored;
use daemon_config::transform::{TransformConfig, read_module, try_module};
use daemon_node::shard::Shard;
use kafka_lite::catalog::{CatalogSnapshot, TRANSFORMS_TOPIC};
use transform::ModuleHash;
use transform::limits::{CHUNK_BYTES, MODULE_BYTES_MAX};
use transform::state::StateKey;

use super::manage::{self, patiently};
use super::modules::compiler;
use super::{sandbox, store};

/// The hashes of the last order that had to wait for its modules, one after the other.
const DOWNLOADS: (&str, &str) = ("transforms.downloads", "modules");

/// A chunk of a module; `None` if it is not stored.
///
/// # Errors
/// The state topic cannot be read now.
pub async fn read_chunk(
    shard: &Rc<Shard>,
    module: ModuleHash,
    index: u16,
) -> Result<Option<Bytes>, String> {
    if shard.catalog().topic(TRANSFORMS_TOPIC).is_none() {
        return Ok(None);
    }
    let key = StateKey::Chunk { module, index };
    let read = async || match store::read_chunk(shard, key).await {
        Err(reason) if RemoteCause::of(&reason) == RemoteCause::ChunkMissing => Ok(None),
        result => result.map(Some),
    };
    patiently(shard, read).await
}

/// Stores a chunk of a module.
///
/// # Errors
/// The state topic cannot be written now.
pub async fn write_chunk(
    shard: &Rc<Shard>,
    module: ModuleHash,
    index: u16,
    chunk: Bytes,
) -> Result<(), String> {
    let key = StateKey::Chunk { module, index };
    let write = async || store::write(shard, key, chunk.clone()).await.map(drop);
    patiently(shard, write).await
}

/// On the home shard: the module with this hash; `None` unless it is stored whole and intact.
///
/// # Errors
/// The state topic cannot be read now.
pub async fn read_stored(shard: &Rc<Shard>, hash: ModuleHash) -> Result<Option<Bytes>, String> {
    let mut bytes = Vec::new();
    for index in (0..).take(MODULE_BYTES_MAX.div_ceil(CHUNK_BYTES)) {
        let chunk = read_chunk(shard, hash, index).await?.unwrap_or_default();
        bytes.extend_from_slice(&chunk);
        if chunk.len() < CHUNK_BYTES {
            break;
        }
    }
    let checked = move || (ModuleHash::of(&bytes) == hash).then(|| bytes.into());
    Ok(compiler(shard)?.helper.run(checked).await)
}

/// The contents of the transform's file, if they have this hash.
async fn read_file(shard: &Shard, table: &TransformConfig, hash: ModuleHash) -> Option<Bytes> {
    let file = table.file.clone();
    let read = move || {
        read_module(&file)
            .ok()
            .filter(|bytes| ModuleHash::of(bytes) == hash)
    };
    compiler(shard)
        .ok()?
        .helper
        .run(read)
        .await
        .map(Bytes::from)
}

/// The module that a transform runs. Its file comes first, because that needs no majority.
pub(super) async fn read(
    shard: &Rc<Shard>,
    table: &TransformConfig,
    hash: ModuleHash,
) -> Result<Bytes, String> {
    if let Some(bytes) = read_file(shard, table, hash).await {
        return Ok(bytes);
    }
    let stored = read_stored(shard, hash).await?;
    stored.ok_or_else(|| table.describe_missing(hash))
}

/// The size of a stored module. It is taken from the file if only that has it.
async fn store_from_file(
    shard: &Rc<Shard>,
    table: &TransformConfig,
    hash: ModuleHash,
) -> Result<usize, String> {
    let failed = |reason| format!("transform {}: {reason}", table.definition.name);
    let unavailable = |reason| failed(format!("{reason}, so {MODULE_NOT_STORED}"));
    if let Some(bytes) = read_stored(shard, hash).await.map_err(unavailable)? {
        return Ok(bytes.len());
    }
    let bytes = read_file(shard, table, hash).await;
    let bytes = bytes.ok_or_else(|| failed(table.describe_missing(hash)))?;
    for (index, chunk) in (0..).zip(bytes.chunks(CHUNK_BYTES)) {
        let written = write_chunk(shard, hash, index, bytes.slice_ref(chunk));
        written.await.map_err(unavailable)?;
    }
    Ok(bytes.len())
}

/// The warnings about the transforms of new settings.
#[derive(Debug)]
pub struct Warnings {
    /// One for each module that the site lacks.
    pub missing_modules: Vec<String>,
    /// All others.
    pub others: Vec<String>,
}

/// On the home shard: [`manage::check_settings`] with the sizes of the stored modules, and a trial
/// of each changed one.
///
/// # Errors
/// As that function, or a module does not start.
pub async fn check_settings(shard: &Rc<Shard>, next: &Config) -> Result<Warnings, String> {
    let current = shard.settings();
    let (mut sized, mut missing, mut changed) = (Box::new(next.clone()), Vec::new(), Vec::new());
    for table in &mut sized.transforms {
        let Some(hash) = table.sha256 else { continue };
        let is_changed = !current.transforms.contains(table);
        match store_from_file(shard, table, hash).await {
            Ok(bytes) if is_changed => {
                table.file_bytes = bytes;
                changed.push((table.clone(), hash));
            }
            Ok(bytes) => table.file_bytes = bytes,
            Err(line) => missing.push(line),
        }
    }
    let warnings = manage::check_settings(shard, &sized)?;
    for (table, hash) in changed {
        let bytes = read(shard, &table, hash).await?;
        let name = table.definition.name.clone();
        let trial = move || {
            sandbox::try_to_compile(&bytes)?;
            try_module(&bytes, &table.definition)
        };
        let tried = compiler(shard)?.run_engine(trial).await;
        tried.map_err(|reason| format!("transform {name}: {reason}"))?;
    }
    Ok(Warnings {
        missing_modules: missing,
        others: warnings,
    })
}

/// Keeps the chunks of these modules while their download lasts, in place of the previous ones.
///
/// # Errors
/// The catalog cannot be changed now.
pub async fn keep_downloads(shard: &Rc<Shard>, hashes: &[ModuleHash]) -> Result<(), String> {
    let (space, key) = DOWNLOADS;
    let value = Vec::from_iter(hashes.iter().flat_map(|hash| hash.0));
    if shard.catalog().entry(space, key) == Some(&value) {
        return Ok(());
    }
    let entry = (space, key.to_owned(), Some(value));
    let changed = manage::change(shard, move |_| Ok(vec![entry.clone()])).await;
    changed.map_err(|_| "the controller has not confirmed the download".to_owned())
}

/// The modules of the node's settings, of the applied and the previous ones, and of the last
/// download. `None` if the applied settings cannot be read.
pub(super) fn needed(settings: &Config, catalog: &CatalogSnapshot) -> Option<BTreeSet<ModuleHash>> {
    let downloads = catalog.entry(DOWNLOADS.0, DOWNLOADS.1).unwrap_or_default();
    let mut needed = BTreeSet::new();
    needed.extend(downloads.as_chunks().0.iter().copied().map(ModuleHash));
    needed.extend(settings.pinned_modules());
    let applied = History::of(catalog).ok()?;
    let previous = applied.after(&Step::Undo).ok();
    for history in previous.iter().chain([&applied]) {
        if let Some((revision, text)) = history.text(catalog).ok()? {
            needed.extend(parse_stored(text, revision).ok()?.pinned_modules());
        }
    }
    Some(needed)
}
