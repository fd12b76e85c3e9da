//! The `[[transform]]` tables of the configuration files, and loading a module outside a shard.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use transform::limits::{
    MEMORY_BYTES_MAX, MEMORY_BYTES_MIN, MODULE_BYTES_MAX, TIMEOUT_MAX, TRANSFORMS_MAX,
};
use transform::{
    Builtin, Definition, MemoryPool, Module, ModuleHash, Place, Processor, Progress, Turn,
};

use super::key_types::{Change, KeyOf, REQUIRED, UNSET, set, set_some};
use super::remote_cause::MODULE_NOT_STORED;
use super::tables::Table;
use super::value::{clean, list, milliseconds, path, size};
use super::{Config, ConfigError, Position, text_file};

type Key = KeyOf<TransformConfig>;

/// Every key of a transform.
#[rustfmt::skip]
const KEYS: &[Key] = &[
    Key::new("name", REQUIRED, "NAME",
        "Up to 64 letters, digits, `.`, `_` and `-`",
        |table, text| set(&mut table.definition.name, Ok(clean(text).to_owned()))),
    Key::new("file", UNSET, "FILE",
        "The WebAssembly module; set this or builtin",
        |table, text| set(&mut table.file, path(text))),
    Key::new("sha256", UNSET, "HASH",
        "The module's SHA-256; the site then stores it. `sluice fleet apply` fills it in",
        |table, text| {
            let hash = ModuleHash::try_from(clean(text).to_owned());
            set_some(&mut table.sha256, hash.map_err(str::to_owned))
        }),
    Key::new("builtin", UNSET, "NAME",
        "A built-in transform",
        |table, text| set_some(&mut table.definition.builtin, Builtin::parse(clean(text)))),
    Key::new("on", "topic", "topic|ingest|mirror",
        "Where it runs: between topics, before records are stored, or before a mirror sends them",
        |table, text| set(&mut table.definition.on, Place::parse(clean(text)))),
    Key::new("input.topic", UNSET, "TOPIC",
        "The topic whose records it gets. Without it, `redact` on a mirror gets all topics",
        |table, text| set(&mut table.definition.input_topic, Ok(clean(text).to_owned()))),
    Key::array("output.topics", UNSET, "TOPICS",
        "Between topics: 1 to 8 outputs, the default first",
        |table, values| {
            let topics = values.iter().flat_map(|value| list(value));
            set(&mut table.definition.output_topics, Ok(topics.map(str::to_owned).collect()))
        }),
    Key::new("mirror", UNSET, "NAME",
        "On a mirror: its name",
        |table, text| set_some(&mut table.definition.mirror, Ok(clean(text).to_owned()))),
    Key::family("var.NAME", UNSET, "TEXT",
        "A variable of the module or the built-in",
        |table, name, text| {
            table.definition.variables.insert(name.to_owned(), text.to_owned());
            Ok(())
        }),
    Key::new("memory", "8Mi", "SIZE",
        "Memory limit of each instance",
        |table, text| set(&mut table.definition.memory_bytes, memory_limit(text))),
    Key::new("timeout.ms", "1s", "DURATION",
        "Time that a module may compute on one record",
        |table, text| set(&mut table.definition.timeout_ms, timeout_ms(text))),
];

/// Names in Redpanda's `transform.yaml` and on the command line, with our keys.
const FOREIGN_KEYS: [(&str, &str); 5] = [
    ("input-topic", "input.topic"),
    ("output-topic", "output.topics"),
    ("output-topics", "output.topics"),
    ("module", "file"),
    ("path", "file"),
];

/// What modules and their instances may take together, in per cent of `memory`. Ten stock Rust
/// modules need about half of it at 130 MB.
const POOL_PERCENT: u64 = 25;

/// A transform that the configuration declares.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransformConfig {
    /// `file`; empty for a built-in.
    pub file: PathBuf,
    /// `sha256`. With it, the module is the stored one unless the file has this hash.
    pub sha256: Option<ModuleHash>,
    /// That, or what the file held when a running node last read its settings.
    pub contents: Option<ModuleHash>,
    /// The size of the file then; 0 with `sha256`.
    pub file_bytes: usize,
    /// The other keys.
    pub definition: Definition,
}

impl Table for TransformConfig {
    const TABLE: &'static str = "transform";
    const NOUN: &'static str = "transform";
    const KEYS: &'static [&'static [KeyOf<Self>]] = &[KEYS];
    const FOREIGN_KEYS: &'static [(&'static str, &'static str)] = &FOREIGN_KEYS;
    const CHANGE: Change = Change::Site;
    const COUNT_MAX: usize = TRANSFORMS_MAX;

    fn check(&self) -> Result<(), String> {
        let required = [
            ("name", self.definition.name.is_empty()),
            ("input.topic", self.definition.lacks_input()),
        ];
        if let Some((key, _)) = required.into_iter().find(|(_, is_missing)| *is_missing) {
            return Err(format!("transform.{key} is missing"));
        }
        match (self.file.as_os_str().is_empty(), self.definition.builtin) {
            (true, None) => return Err("transform.file is missing; or set builtin".to_owned()),
            (false, Some(_)) => return Err("transform: set file or builtin, not both".to_owned()),
            (true, Some(_)) | (false, None) => {}
        }
        if self.sha256.is_some() && self.definition.builtin.is_some() {
            return Err("transform.sha256: a built-in has no module".to_owned());
        }
        let checked = self.definition.check();
        checked.map_err(|reason| format!("transform: {reason}"))
    }

    fn name(&self) -> &str {
        &self.definition.name
    }

    /// A module may be given a key or a salt.
    fn is_secret(key: &str) -> bool {
        key.contains("].var.")
    }
}

impl TransformConfig {
    /// Where an operator keeps the module, relative to the directory of the site's file.
    pub fn local_copy(&self) -> Option<PathBuf> {
        let directory = fleet::bundle_modules::DIRECTORY;
        let mut parents = self.file.ancestors().skip(1);
        let parent = parents.find(|parent| parent.ends_with(directory));
        let inner = self
            .file
            .strip_prefix(parent.or_else(|| self.file.parent())?);
        let name = Path::new(directory).join(inner.ok()?);
        fleet::bundle_modules::is_module_name(name.to_str()?).then_some(name)
    }

    /// Says that neither the site's store nor the file has the module with this hash.
    pub fn describe_missing(&self, hash: ModuleHash) -> String {
        format!(
            "{MODULE_NOT_STORED} {} yet; `sluice fleet apply` sends it, or put it at {}",
            hash.short(),
            self.file.display()
        )
    }
}

impl Config {
    /// The hashes that the declared transforms name.
    pub fn pinned_modules(&self) -> impl Iterator<Item = ModuleHash> {
        self.transforms.iter().filter_map(|table| table.sha256)
    }

    /// The declared transforms that begin at the end of their input when they are new: an alarm or
    /// a command must not come from an old reading.
    pub fn transforms_starting_at_end(&self) -> impl Iterator<Item = &Definition> {
        let all = self.transforms.iter().map(|table| &table.definition);
        all.filter(|definition| self.starts_at_end(definition))
    }

    /// Whether a transform is an alarm or commands devices, and so must not act on history.
    #[must_use]
    pub fn starts_at_end(&self, definition: &Definition) -> bool {
        let is_command = |topic: &String| {
            let rule = self.mqtt_publish_rules.rule(topic);
            rule.is_some_and(|rule| !rule.retains())
        };
        definition.builtin == Some(Builtin::Alarm)
            || definition.output_topics.iter().any(is_command)
    }

    /// The name of the declared transform that runs right before this one in its chain.
    pub(crate) fn previous_in_chain(&self, name: &str) -> Option<&str> {
        let mut earlier = self.transforms.iter().rev().map(|table| &table.definition);
        let own = earlier.find(|definition| definition.name == name)?;
        let previous = earlier.find(|definition| definition.shares_chain_with(own))?;
        Some(&previous.name)
    }
}

/// Reads the memory limit of an instance.
///
/// # Errors
/// What is expected.
pub fn memory_limit(text: &str) -> Result<usize, String> {
    let wide = |bytes: usize| u64::try_from(bytes).unwrap_or(u64::MAX);
    let bytes = size(text, wide(MEMORY_BYTES_MIN), wide(MEMORY_BYTES_MAX))?;
    Ok(usize::try_from(bytes).unwrap_or(MEMORY_BYTES_MAX))
}

/// Reads the time that a module may compute on one record.
///
/// # Errors
/// What is expected.
pub fn timeout_ms(text: &str) -> Result<u64, String> {
    milliseconds(text, 1, TIMEOUT_MAX.as_secs() * 1000)
}

/// The memory for the transforms of a process whose limit is `memory_bytes`.
pub fn pool_of(memory_bytes: u64) -> Arc<MemoryPool> {
    let bytes = memory_bytes.div_euclid(100) * POOL_PERCENT;
    MemoryPool::new(usize::try_from(bytes).unwrap_or(usize::MAX))
}

/// Checks the declared transforms against each other and against the mirrors.
pub(super) fn check_declared(config: &Config) -> Result<(), ConfigError> {
    let all = config.transforms.iter().map(|one| &one.definition);
    for definition in all.clone() {
        let checked = definition.check_among(all.clone());
        let checked = checked.and_then(|()| check_mirror(config, definition));
        checked.map_err(|reason| Position::transform(&definition.name).error(reason))?;
    }
    Ok(())
}

/// Checks that the mirror of a transform exists and forwards its topic. After a typing error the
/// records would otherwise leave the gateway untransformed.
///
/// # Errors
/// A sentence that names the mirror.
pub fn check_mirror(config: &Config, definition: &Definition) -> Result<(), String> {
    let (Some(name), topic) = (&definition.mirror, &definition.input_topic) else {
        return Ok(());
    };
    let shown = health::text::printable(name);
    // The requested records of a local topic inherit its transforms.
    let requested = format!("{topic}{}", transform::redaction::REQUESTED_SUFFIX);
    match config.mirrors.iter().find(|mirror| mirror.name == *name) {
        None => Err(format!("no mirror named `{shown}` is configured")),
        Some(_) if definition.reads_all_topics() => Ok(()),
        Some(mirror)
            if mirror
                .priority_of(topic)
                .or_else(|| mirror.priority_of(&requested))
                .is_none() =>
        {
            Err(format!("mirror `{shown}` does not forward topic `{topic}`"))
        }
        Some(_) => Ok(()),
    }
}

/// Reads the file of a module.
///
/// # Errors
/// The path and what is wrong.
pub fn read_module(file: &Path) -> Result<Vec<u8>, String> {
    let bytes_max = u64::try_from(MODULE_BYTES_MAX).unwrap_or(u64::MAX);
    let bytes = text_file::open(file).and_then(|file| text_file::read_bytes(file, bytes_max));
    bytes.map_err(|reason| format!("{}: {reason}", file.display()))
}

/// Runs guest code on this thread until it is done.
///
/// # Errors
/// Those of `step`.
pub fn run_blocking<E>(mut step: impl FnMut(Turn<'_>) -> Result<Progress, E>) -> Result<(), E> {
    let (started, since_1970) = (Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH));
    let turn = Turn {
        clock: &|| started.elapsed(),
        wall_ms: i64::try_from(since_1970.unwrap_or_default().as_millis()).unwrap_or(i64::MAX),
    };
    while step(turn)? == Progress::Yield {}
    Ok(())
}

/// A processor with a fresh secret behind its random bytes.
pub fn new_processor(module: &Arc<Module>, definition: &Definition) -> Processor {
    let mut seed = [0; 32];
    for half in seed.chunks_mut(16) {
        half.copy_from_slice(uuid::Uuid::new_v4().as_bytes());
    }
    Processor::new(Arc::clone(module), definition, seed)
}

/// Starts a module on this thread, to see that it gets as far as asking for a record.
///
/// # Errors
/// Why it does not.
pub fn start_once(module: &Arc<Module>, definition: &Definition) -> Result<(), String> {
    let mut processor = new_processor(module, definition);
    run_blocking(|turn| processor.start(turn)).map_err(|error| error.to_string())
}

/// Checks that the pool holds the code of these transforms, each with the size of its file, and any
/// one instance at its limit beside all summaries, which never give way. Otherwise a record could
/// wait for memory for ever.
///
/// # Errors
/// What is needed and what there is.
pub fn check_memory<'a>(
    pool: &MemoryPool,
    transforms: impl Iterator<Item = (&'a Definition, usize)>,
) -> Result<(), String> {
    let (mut code_bytes, mut summary_bytes, mut largest_bytes) = (0, 0, 0);
    for (definition, module_bytes) in transforms {
        code_bytes += Module::compiled_bytes(module_bytes);
        match definition.builtin == Some(Builtin::Summary) {
            true => summary_bytes = definition.memory_bytes.saturating_add(summary_bytes),
            false => largest_bytes = definition.instance_bytes_max().max(largest_bytes),
        }
    }
    let limit_bytes = summary_bytes.saturating_add(largest_bytes);
    let users = match summary_bytes {
        0 => "an instance",
        _ => "all summaries and one other instance",
    };
    if limit_bytes.saturating_add(code_bytes) <= pool.limit_bytes() {
        return Ok(());
    }
    let mib = |bytes: usize| format!("{} MiB", bytes.div_ceil(1 << 20));
    Err(format!(
        "the transforms need {} for their code and {} for {users}, but get {} ({POOL_PERCENT} % \
         of `memory`); raise `memory` or lower the transform's memory limit",
        mib(code_bytes),
        mib(limit_bytes),
        mib(pool.limit_bytes()),
    ))
}

/// Compiles a module and starts it once, outside the memory of the running transforms.
///
/// # Errors
/// Why it does not start.
pub fn try_module(bytes: &[u8], definition: &Definition) -> Result<(), String> {
    let module = Module::compile(bytes, &MemoryPool::new(usize::MAX));
    start_once(
        &Arc::new(module.map_err(|error| error.to_string())?),
        definition,
    )
}

/// Checks that the declared modules can be read, start, and fit into `memory_bytes`. One with
/// `sha256` needs no file, so only a running node can check it.
///
/// # Errors
/// One line that names the transform.
pub fn check_modules(config: &Config, memory_bytes: u64) -> Result<(), ConfigError> {
    let mut sizes = Vec::new();
    for TransformConfig {
        file,
        definition,
        sha256,
        ..
    } in &config.transforms
    {
        if definition.builtin.is_some() || sha256.is_some() {
            sizes.push((definition, 0));
            continue;
        }
        let refused = |reason: String| {
            let error = Position::key("file").error(reason);
            error.in_table(TransformConfig::TABLE, &definition.name)
        };
        let bytes = read_module(file).map_err(refused)?;
        let started = try_module(&bytes, definition);
        started.map_err(|reason| refused(format!("{}: {reason}", file.display())))?;
        sizes.push((definition, bytes.len()));
    }
    let checked = check_memory(&pool_of(memory_bytes), sizes.into_iter());
    checked.map_err(|message| Position::key("memory").error_with_message(message))
}
