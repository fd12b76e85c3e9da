//! What a user asks for, and what is stored of a deployed transform.
//!
//! Layout            `docs/formats/transforms.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_lite::catalog::{check_topic_name, is_internal};
use serde::{Deserialize, Serialize};

use crate::builtin::{Builtin, Native};
use crate::limits::{
    INSTANCE_BYTES_MAX, MEMORY_BYTES_DEFAULT, MEMORY_BYTES_MAX, MEMORY_BYTES_MIN, NAME_BYTES_MAX,
    OUTPUT_TOPICS_MAX, TIMEOUT_DEFAULT, TIMEOUT_MAX, TRANSFORMS_MAX, VARIABLES_BYTES_MAX,
    VARIABLES_MAX,
};
use crate::log::one_line;
use crate::memory::MemoryPool;
use crate::module::ModuleHash;

/// Version of a stored [`Deployment`].
const VERSION: u8 = 1;

/// Variables with this prefix are set by the broker.
const RESERVED_PREFIX: &str = "REDPANDA_";

/// The input of a `redact` that runs on every topic that its mirror sends.
pub const ALL_TOPICS: &str = "*";

/// Where a transform runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Place {
    /// On committed records of a topic, writing to other topics.
    #[default]
    Topic,
    /// On what clients write to a topic, before it is stored.
    Ingest,
    /// On what a mirror forwards of a topic.
    Mirror,
}

impl Place {
    /// Every place.
    pub const ALL: [Self; 3] = [Self::Topic, Self::Ingest, Self::Mirror];

    /// The value of `--on`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Ingest => "ingest",
            Self::Mirror => "mirror",
        }
    }

    /// Reads a name in any letter case.
    ///
    /// # Errors
    /// The names that exist.
    pub fn parse(text: &str) -> Result<Self, String> {
        let is_named = |place: &Self| place.name().eq_ignore_ascii_case(text.trim());
        let found = Self::ALL.into_iter().find(is_named);
        found.ok_or_else(|| "expected topic, ingest or mirror".to_owned())
    }
}

/// Where a transform begins in each partition of its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StartOffset {
    /// This many records after the log start offset.
    AfterStart(u64),
    /// This many records before the high watermark.
    BeforeEnd(u64),
    /// At the first record with this timestamp or a later one, ms since 1970.
    Time(i64),
}

/// Everything about a transform except its module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Definition {
    /// Its name.
    pub name: String,
    /// Where it runs.
    pub on: Place,
    /// The topic whose records it gets, or [`ALL_TOPICS`] if none is named.
    pub input_topic: String,
    /// Where it may write, the default first; only for [`Place::Topic`].
    pub output_topics: Vec<String>,
    /// Name of the mirror; only for [`Place::Mirror`].
    pub mirror: Option<String>,
    /// Its environment.
    pub variables: BTreeMap<String, String>,
    /// Limit of the linear memory of one instance.
    pub memory_bytes: usize,
    /// Time that it may compute on one record.
    pub timeout_ms: u64,
    /// The built-in that runs instead of a module.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub builtin: Option<Builtin>,
}

impl Default for Definition {
    fn default() -> Self {
        Self {
            name: String::new(),
            on: Place::Topic,
            input_topic: ALL_TOPICS.to_owned(),
            output_topics: Vec::new(),
            mirror: None,
            variables: BTreeMap::new(),
            memory_bytes: MEMORY_BYTES_DEFAULT,
            timeout_ms: u64::try_from(TIMEOUT_DEFAULT.as_millis()).unwrap_or(u64::MAX),
            builtin: None,
        }
    }
}

impl Definition {
    /// Whether it is a `redact` on a mirror without an input topic.
    #[must_use]
    pub fn reads_all_topics(&self) -> bool {
        self.input_topic == ALL_TOPICS
            && (self.on, self.builtin) == (Place::Mirror, Some(Builtin::Redact))
    }

    /// Whether it names no input topic although it needs one.
    #[must_use]
    pub fn lacks_input(&self) -> bool {
        self.input_topic == ALL_TOPICS && !self.reads_all_topics()
    }

    /// For an `alarm`, a hash of its variables, by which it is recognised under another name.
    /// It is stored, so this must never change.
    #[must_use]
    pub fn alarm_hash(&self) -> Option<u64> {
        (self.builtin == Some(Builtin::Alarm)).then(|| {
            let mut text = String::new();
            for (name, value) in &self.variables {
                text.extend([name.as_str(), "=", value.as_str(), "\0"]);
            }
            ModuleHash::of(text.as_bytes()).prefix()
        })
    }

    /// The topic for records that the module keeps failing on.
    #[must_use]
    pub fn dead_letter_topic(&self) -> String {
        format!("{}.dead-letter", self.name)
    }

    /// The topic in which the built-in `sparkplug` keeps birth messages.
    #[must_use]
    pub fn births_topic(&self) -> Option<String> {
        (self.builtin == Some(Builtin::Sparkplug)).then(|| format!("{}.births", self.name))
    }

    /// The topics that the module may name when it writes, the default first.
    #[must_use]
    pub fn writable_topics(&self) -> &[String] {
        match self.on {
            Place::Topic => &self.output_topics,
            Place::Ingest | Place::Mirror => std::slice::from_ref(&self.input_topic),
        }
    }

    /// The most memory that it is charged on one shard, without its code.
    #[must_use]
    pub fn instance_bytes_max(&self) -> usize {
        match self.builtin {
            None => self.memory_bytes.saturating_add(INSTANCE_BYTES_MAX),
            Some(Builtin::Sparkplug) => self.memory_bytes,
            Some(builtin) if builtin.has_state() || builtin.has_stored_state() => self.memory_bytes,
            Some(_) => 0,
        }
    }

    /// Whether it is a built-in that needs a [`crate::stateful::PartitionState`].
    #[must_use]
    pub fn has_stored_state(&self) -> bool {
        self.builtin.is_some_and(Builtin::has_stored_state)
    }

    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    /// The environment of the module, as `NAME=VALUE`.
    pub(crate) fn environment(&self) -> Vec<String> {
        let input = format!("{RESERVED_PREFIX}INPUT_TOPIC={}", self.input_topic);
        let outputs = self.writable_topics().iter().enumerate();
        let outputs =
            outputs.map(|(index, topic)| format!("{RESERVED_PREFIX}OUTPUT_TOPIC_{index}={topic}"));
        let own = self.variables.iter();
        let own = own.map(|(name, value)| format!("{name}={value}"));
        [input].into_iter().chain(outputs).chain(own).collect()
    }

    /// Checks the definition on its own.
    ///
    /// # Errors
    /// A sentence that names what is wrong.
    pub fn check(&self) -> Result<(), String> {
        check_name(&self.name)?;
        if self.lacks_input() {
            return Err("only the built-in redact on a mirror needs no input topic".to_owned());
        }
        if !self.reads_all_topics() {
            check_topic("input", &self.input_topic)?;
        }
        self.check_outputs()?;
        match (self.on, &self.mirror) {
            (Place::Mirror, None) => return Err("the name of the mirror is missing".to_owned()),
            (Place::Topic | Place::Ingest, Some(_)) => {
                return Err("a mirror is named, but the transform is not on `mirror`".to_owned());
            }
            (Place::Mirror, Some(_)) | (Place::Topic | Place::Ingest, None) => {}
        }
        if !(MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX).contains(&self.memory_bytes) {
            return Err(format!(
                "the memory limit must be between {}Ki and {}Mi, got {} bytes",
                MEMORY_BYTES_MIN >> 10,
                MEMORY_BYTES_MAX >> 20,
                self.memory_bytes
            ));
        }
        if self.timeout_ms == 0 || self.timeout() > TIMEOUT_MAX {
            return Err(format!(
                "the timeout must be between 1ms and {TIMEOUT_MAX:?}"
            ));
        }
        self.check_variables()?;
        self.check_builtin()
    }

    fn check_builtin(&self) -> Result<(), String> {
        let Some(builtin) = self.builtin else {
            return Ok(());
        };
        if self.output_topics.len() > 1 {
            return Err("a built-in transform writes to one output topic".to_owned());
        }
        if builtin == Builtin::Sparkplug && self.on != Place::Topic {
            return Err(
                "the built-in sparkplug runs only between topics: give it an output topic, which a \
                 mirror can forward; Sparkplug's own subscribers need the original messages"
                    .to_owned(),
            );
        }
        if builtin.has_stored_state() && self.on != Place::Topic {
            return Err(format!(
                "the built-in {} runs only between topics: give it an output topic, which a mirror \
                 can forward",
                builtin.name()
            ));
        }
        if self
            .births_topic()
            .is_some_and(|name| self.output_topics.contains(&name))
        {
            return Err(
                "the output topic has the name of the transform's topic of births".to_owned(),
            );
        }
        Native::new(builtin, self, &MemoryPool::new(0)).map(drop)
    }

    fn check_outputs(&self) -> Result<(), String> {
        let count = self.output_topics.len();
        if self.on != Place::Topic && count > 0 {
            let place = self.on.name();
            return Err(format!("a transform on {place} has no output topics"));
        }
        if self.on == Place::Topic && !(1..=OUTPUT_TOPICS_MAX).contains(&count) {
            return Err(format!(
                "a transform between topics needs 1 to {OUTPUT_TOPICS_MAX} output topics, got {count}"
            ));
        }
        let mut seen = BTreeSet::new();
        for topic in &self.output_topics {
            check_topic("output", topic)?;
            if !seen.insert(topic) {
                return Err(format!("output topic `{topic}` is named twice"));
            }
        }
        Ok(())
    }

    fn check_variables(&self) -> Result<(), String> {
        let mut bytes = 0;
        for (name, value) in &self.variables {
            let shown = one_line(name.as_bytes());
            if name.is_empty() || name.contains(|sign: char| sign == '=' || sign.is_control()) {
                return Err(format!("`{shown}` is not a valid name for a variable"));
            }
            if name.starts_with(RESERVED_PREFIX) {
                return Err(format!(
                    "variable `{shown}`: names that begin with {RESERVED_PREFIX} are set by the broker"
                ));
            }
            if value.contains('\0') {
                return Err(format!("variable `{shown}` contains a NUL character"));
            }
            bytes += name.len() + value.len();
        }
        if self.variables.len() > VARIABLES_MAX || bytes > VARIABLES_BYTES_MAX {
            return Err(format!(
                "at most {VARIABLES_MAX} variables with {VARIABLES_BYTES_MAX} bytes in all are allowed"
            ));
        }
        Ok(())
    }

    /// Checks that the definition fits in with others. One of the same name is being replaced.
    ///
    /// # Errors
    /// A sentence that names the conflict.
    pub fn check_among<'a>(&self, all: impl IntoIterator<Item = &'a Self>) -> Result<(), String> {
        let others = all.into_iter().filter(|other| other.name != self.name);
        let others: Vec<&Self> = others.collect();
        if others.len() >= TRANSFORMS_MAX {
            return Err(format!(
                "at most {TRANSFORMS_MAX} transforms can be deployed"
            ));
        }
        let (mut reached, mut pending) = (BTreeSet::new(), self.written_topics());
        while let Some(topic) = pending.pop() {
            if topic == self.input_topic {
                return Err(format!(
                    "records would loop: what the transform writes reaches its input topic `{topic}`"
                ));
            }
            if reached.insert(topic.clone()) {
                let readers = others.iter().filter(|other| other.input_topic == topic);
                pending.extend(readers.flat_map(|other| other.written_topics()));
            }
        }
        Ok(())
    }

    fn written_topics(&self) -> Vec<String> {
        let dead_letters = (self.on != Place::Ingest).then(|| self.dead_letter_topic());
        let outputs = self.output_topics.iter().cloned();
        outputs
            .chain(dead_letters)
            .chain(self.births_topic())
            .collect()
    }
}

/// Checks the name of a transform.
///
/// # Errors
/// What a name may consist of.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_legal = |sign: char| sign.is_ascii_alphanumeric() || matches!(sign, '.' | '_' | '-');
    let starts_well = name.starts_with(|sign: char| sign.is_ascii_alphanumeric());
    if starts_well && name.len() <= NAME_BYTES_MAX && name.chars().all(is_legal) {
        return Ok(());
    }
    Err(format!(
        "the name of a transform has 1 to {NAME_BYTES_MAX} ASCII letters, digits, `.`, `_` and `-`, \
         and begins with a letter or digit"
    ))
}

fn check_topic(role: &str, topic: &str) -> Result<(), String> {
    let invalid = |reason: String| format!("{role} topic: {}", one_line(reason.as_bytes()));
    check_topic_name(topic).map_err(invalid)?;
    if is_internal(topic) {
        return Err(format!("{role} topic `{topic}` belongs to the broker"));
    }
    Ok(())
}

/// A transform as the cluster stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployment {
    /// Names its checkpoints and watermarks. It outlives a change of the module or the variables.
    pub id: u64,
    /// SHA-256 of the module.
    pub module: ModuleHash,
    /// Size of the module.
    pub module_bytes: usize,
    /// The rest.
    pub definition: Definition,
    /// Whether the settings declare it. Such a transform is never stored.
    #[serde(skip)]
    pub is_declared: bool,
    /// Rises along the declared members of a chain, and along the deployed ones.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub chain_index: usize,
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

/// The JSON of a catalog entry. A release skips an entry whose definition it cannot decode, and
/// records would pass around that transform. So the built-in stands beside the definition, and a
/// release that does not know it fails on [`Builtin::placeholder_module`].
#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    deployment: Deployment,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    builtin: Option<String>,
}

impl Deployment {
    /// The value of its catalog entry.
    #[must_use]
    #[expect(
        clippy::expect_used,
        clippy::missing_panics_doc,
        reason = "it cannot fail"
    )]
    pub fn encode(&self) -> Vec<u8> {
        let mut deployment = self.clone();
        let builtin = deployment.definition.builtin.take();
        let stored = Stored {
            deployment,
            builtin: builtin.map(|one| one.name().to_owned()),
        };
        let json = serde_json::to_vec(&stored).expect("its maps have text keys");
        [&[VERSION], json.as_slice()].concat()
    }

    /// Reads a catalog entry.
    ///
    /// # Errors
    /// It is corrupt or from a later release.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let [VERSION, json @ ..] = bytes else {
            return Err(format!("this release reads only version {VERSION}"));
        };
        let Stored {
            mut deployment,
            builtin,
        } = serde_json::from_slice(json).map_err(|error| error.to_string())?;
        deployment.definition.builtin = builtin.and_then(|name| Builtin::parse(&name).ok());
        Ok(deployment)
    }
}
