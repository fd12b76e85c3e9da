//! The built-in transforms: native code that a [`crate::Processor`] runs in the place of a module.
//!
//! Invariants        1. a built-in for JSON reads each value once and allocates nothing for it.
//!                   2. no refusal, log line or warning quotes a record.
//! Reading order     [`Builtin`], [`Native`]; `json` and `members`; `redact`, `filter` and `thin`;
//!                   `summary` and `alarm`, whose state is in [`crate::stateful`].

mod alarm;
mod filter;
mod key_table;
mod occurrences;
mod presence;
mod redact;
mod redactor;
mod sparkplug;
mod summary;
mod thin;
mod variables;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use json_fields::limits::JSON_DEPTH_MAX;
use json_fields::members::Members;
use json_fields::presence::Summary;
use json_fields::reader::JsonError;
use kafka_lite::partitioner::murmur2;
use kafka_lite::record_batch::Record;
use kafka_lite::wall_clock::ClockTag;
use serde::{Deserialize, Serialize};

use self::alarm::Alarm;
pub(crate) use self::alarm::AlarmKeys;
use self::filter::{Comparison, Filter};
use self::key_table::KeyTable;
pub use self::occurrences::Occurrences;
pub use self::presence::Expected;
use self::presence::Field;
use self::redact::Rewrite;
pub use self::redactor::{Redaction, Redactor};
pub use self::sparkplug::Births;
use self::sparkplug::Sparkplug;
pub(crate) use self::summary::Summarizer;
use self::thin::{Deadband, Downsample};
use self::variables::Variables;
use crate::definition::Definition;
use crate::failure::{Failure, FailureKind};
use crate::guest::{Slice, Work};
use crate::limits::{BUILTIN_RECORD_COST_BYTES, BUILTIN_SLICE_BYTES, UNSEEN_MEMBER_RECORDS};
use crate::log::one_line;
use crate::memory::MemoryPool;
use crate::stateful::{PartitionState, Tables};

/// The member that a bare number stands for.
const BARE_VALUE: &str = "value";

/// A transform that needs no module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Builtin {
    /// Sets JSON members to `null`.
    Redact,
    /// Removes all JSON members but some.
    Keep,
    /// Drops readings that have hardly changed.
    Deadband,
    /// Passes one record for each key and interval.
    Downsample,
    /// Passes the records for which a comparison holds.
    Filter,
    /// Turns Sparkplug B payloads into JSON.
    Sparkplug,
    /// Writes the statistics of each key and interval.
    Summary,
    /// Writes a record when a condition begins or ceases to hold for a key.
    Alarm,
}

impl Builtin {
    /// Every built-in.
    pub const ALL: [Self; 8] = [
        Self::Redact,
        Self::Keep,
        Self::Deadband,
        Self::Downsample,
        Self::Filter,
        Self::Sparkplug,
        Self::Summary,
        Self::Alarm,
    ];

    /// The value of `--builtin`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Redact => "redact",
            Self::Keep => "keep",
            Self::Deadband => "deadband",
            Self::Downsample => "downsample",
            Self::Filter => "filter",
            Self::Sparkplug => "sparkplug",
            Self::Summary => "summary",
            Self::Alarm => "alarm",
        }
    }

    /// The variables that it reads.
    #[must_use]
    pub const fn variables(self) -> &'static [&'static str] {
        match self {
            Self::Redact | Self::Keep => &["FIELDS", "NOT_JSON"],
            Self::Deadband => &["DEADBAND", "FIELD", "HEARTBEAT"],
            Self::Downsample => &["INTERVAL"],
            Self::Filter => &["WHERE", "MISSING", "NOT_JSON"],
            Self::Sparkplug => &["NOT_SPARKPLUG"],
            Self::Summary => &["INTERVAL", "FIELDS", "GRACE"],
            Self::Alarm => &["WHERE", "FOR", "CLEAR", "RAISED", "CLEARED"],
        }
    }

    /// Reads a name in any letter case.
    ///
    /// # Errors
    /// The names that exist.
    pub fn parse(text: &str) -> Result<Self, String> {
        let is_named = |one: &Self| one.name().eq_ignore_ascii_case(text.trim());
        let found = Self::ALL.into_iter().find(is_named);
        found.ok_or_else(|| format!("expected one of {}", Self::ALL.map(Self::name).join(", ")))
    }

    /// Whether it remembers keys. Such a built-in passes the first record of a key unchanged.
    #[must_use]
    pub const fn has_state(self) -> bool {
        matches!(self, Self::Deadband | Self::Downsample)
    }

    /// Whether it needs a [`PartitionState`], and so runs only between topics.
    #[must_use]
    pub const fn has_stored_state(self) -> bool {
        matches!(self, Self::Summary | Self::Alarm)
    }

    /// Whether it is there to remove data, so that its dead letters must not hold the value.
    pub(crate) const fn removes_data(self) -> bool {
        matches!(self, Self::Redact | Self::Keep)
    }

    /// The module that is stored for it: one import that no host provides. A release without this
    /// built-in holds the records back and shows the import's name as the reason. The module's
    /// hash is stored, so this must never change.
    #[must_use]
    pub fn placeholder_module(self) -> Vec<u8> {
        let sized = |bytes: &[u8]| [&[u8::try_from(bytes.len()).unwrap_or(0)], bytes].concat();
        let minor = if self.has_stored_state() { 9 } else { 2 };
        let name = format!("{} (needs release 0.{minor}.0)", self.name());
        let (from, name) = (sized(b"builtin"), sized(name.as_bytes()));
        // One import: a function of type 0.
        let imports = [&[1][..], &from, &name, &[0, 0]].concat();
        let (header, types) = (b"\0asm\x01\0\0\0", b"\x01\x04\x01\x60\0\0");
        [&header[..], &types[..], &[2], &sized(&imports)].concat()
    }
}

impl Definition {
    /// Whether this transform is a `redact` or `keep` that would not let a value pass as it is.
    /// That is false for its own outputs.
    #[must_use]
    pub fn would_redact(&self, value: &[u8]) -> bool {
        Redactor::new(self)
            .is_some_and(|mut redactor| redactor.redact(value) != Redaction::Unchanged)
    }
}

/// What becomes of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Pass,
    /// It passes with the value that was written to the buffer.
    Replace,
    Drop,
    Reject(Refusal),
}

/// Why a record is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    NotJson,
    /// It is not JSON, but may hold the members.
    Malformed(JsonError),
    Missing,
    NotSparkplug,
    Sparkplug(::sparkplug::Error),
}

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotJson => write!(
                formatter,
                "the value is not a JSON document; set the variable NOT_JSON to pass or drop such \
                 records"
            ),
            Self::Malformed(JsonError::Invalid(index)) => {
                write!(formatter, "the value is malformed JSON at byte {index}")
            }
            Self::Malformed(JsonError::TooDeep) => write!(
                formatter,
                "the value is nested more than {JSON_DEPTH_MAX} levels deep"
            ),
            Self::Missing => write!(formatter, "the value lacks the member that is compared"),
            Self::NotSparkplug => write!(formatter, "the record has no Sparkplug B topic"),
            Self::Sparkplug(error) => error.fmt(formatter),
        }
    }
}

/// Where a record comes from.
struct Origin<'a> {
    partition: i32,
    /// That of its batch.
    tag: ClockTag,
    /// The state of `summary` or `alarm` in that partition.
    tables: Option<&'a mut Tables>,
}

#[derive(Debug)]
enum Rule {
    Redact(Rewrite),
    Keep(Rewrite),
    Deadband(Deadband),
    Downsample(Downsample),
    Filter(Filter),
    Sparkplug(Sparkplug),
    /// Its fields.
    Summary(Members),
    Alarm(Alarm),
}

impl Rule {
    fn new(
        builtin: Builtin,
        definition: &Definition,
        pool: &Arc<MemoryPool>,
    ) -> Result<Self, String> {
        let variables = Variables::new(&definition.variables, builtin.variables())?;
        let limit_bytes = definition.memory_bytes;
        match builtin {
            Builtin::Redact => {
                Rewrite::for_redact(variables, definition.reads_all_topics()).map(Self::Redact)
            }
            Builtin::Keep => Rewrite::for_keep(variables).map(Self::Keep),
            Builtin::Deadband => {
                Deadband::new(variables, KeyTable::new(pool, limit_bytes)).map(Self::Deadband)
            }
            Builtin::Downsample => {
                Downsample::new(variables, KeyTable::new(pool, limit_bytes)).map(Self::Downsample)
            }
            Builtin::Filter => Filter::new(variables).map(Self::Filter),
            Builtin::Sparkplug => {
                let births = Births::new(&definition.name, pool, limit_bytes);
                Sparkplug::new(variables, births).map(Self::Sparkplug)
            }
            Builtin::Summary => {
                let settings = summary::Settings::new(&definition.variables)?;
                Ok(Self::Summary(settings.members))
            }
            Builtin::Alarm => Alarm::new(&definition.name, variables).map(Self::Alarm),
        }
    }

    fn decide(
        &mut self,
        origin: &mut Origin<'_>,
        record: &Record<'_>,
        buffer: &mut Vec<u8>,
    ) -> Decision {
        let (partition, tag) = (origin.partition, origin.tag);
        match (self, record.value.unwrap_or_default()) {
            (Self::Summary(members), _) => {
                let Some(Tables::Summary(summarizer)) = &mut origin.tables else {
                    unreachable!("a pass of `summary` has its state");
                };
                summarizer.add(record, tag, members);
                Decision::Drop
            }
            (Self::Alarm(alarm), _) => {
                let Some(Tables::Alarm { keys, .. }) = &mut origin.tables else {
                    unreachable!("a pass of `alarm` has its state");
                };
                alarm.decide(keys, (record, tag), buffer)
            }
            (Self::Deadband(deadband), _) => deadband.decide(partition, record, buffer),
            (Self::Downsample(downsample), _) => downsample.decide(partition, record),
            (Self::Sparkplug(one), _) => one.decide(partition, record, buffer),
            // Tombstones, and the messages that clear a retained one.
            (_, []) => Decision::Pass,
            (Self::Redact(rewrite), value) => rewrite.redact(value, buffer),
            (Self::Keep(rewrite), value) => rewrite.keep(value, buffer),
            (Self::Filter(filter), value) => filter.decide(value, buffer),
        }
    }

    fn members(&mut self) -> impl Iterator<Item = &mut Members> {
        let all = match self {
            Self::Redact(rewrite) | Self::Keep(rewrite) => [Some(&mut rewrite.members), None],
            Self::Deadband(deadband) => [Some(&mut deadband.member), None],
            Self::Downsample(_) | Self::Sparkplug(_) => [None, None],
            Self::Filter(filter) => [filter.comparison.member.as_mut(), None],
            Self::Summary(members) => [Some(members), None],
            Self::Alarm(alarm) => alarm.members(),
        };
        all.into_iter().flatten()
    }

    /// Its `WHERE`.
    fn comparison(&self) -> Option<&Comparison> {
        match self {
            Self::Filter(filter) => Some(&filter.comparison),
            Self::Alarm(alarm) => Some(&alarm.raise),
            Self::Redact(_) | Self::Keep(_) | Self::Deadband(_) => None,
            Self::Downsample(_) | Self::Sparkplug(_) | Self::Summary(_) => None,
        }
    }

    /// The memory of its keys, and whether they did not all fit.
    fn key_memory(&self) -> (usize, bool) {
        match self {
            Self::Deadband(one) => (one.passed.memory_bytes(), one.passed.has_overflowed),
            Self::Downsample(one) => (one.passed.memory_bytes(), one.passed.has_overflowed),
            Self::Sparkplug(one) => (one.births.memory_bytes(), one.births.has_overflowed),
            Self::Redact(_) | Self::Keep(_) | Self::Filter(_) => (0, false),
            Self::Summary(_) | Self::Alarm(_) => (0, false),
        }
    }
}

/// A built-in with its settings and its state.
#[derive(Debug)]
pub(crate) struct Native {
    pub(crate) builtin: Builtin,
    rule: Rule,
    records_count: u64,
    /// One for each member of the rule, and then one for the number that `WHERE` compares.
    fields: Vec<Field>,
    /// A field has occurred for the first time, or its loss has begun or ended.
    pub(crate) has_field_changed: bool,
    has_reported_members: bool,
    has_reported_overflow: bool,
}

impl Native {
    /// Errors: a sentence that names the built-in and the variable.
    pub(crate) fn new(
        builtin: Builtin,
        definition: &Definition,
        pool: &Arc<MemoryPool>,
    ) -> Result<Self, String> {
        let rule = Rule::new(builtin, definition, pool);
        let name = builtin.name();
        let invalid = |reason: String| format!("built-in {name}: {}", one_line(reason.as_bytes()));
        let mut rule = rule.map_err(invalid)?;
        let is_named = builtin != Builtin::Deadband || definition.variables.contains_key("FIELD");
        let expected = match is_named {
            true => Expected::Member,
            false => Expected::DefaultMember,
        };
        let paths = rule.members().flat_map(|members| members.paths());
        let mut fields = Vec::from_iter(paths.map(|path| Field::new(expected, path)));
        if let Some(comparison) = rule.comparison() {
            let paths = comparison.member.as_ref().map(Members::paths);
            let path = paths.unwrap_or_default().concat();
            fields.push(Field::new(Expected::Number, &path));
        }
        Ok(Self {
            builtin,
            rule,
            fields,
            has_field_changed: false,
            records_count: 0,
            has_reported_members: false,
            has_reported_overflow: false,
        })
    }

    /// Processes records for about as long as a module runs on one slice of fuel.
    pub(crate) fn run(&mut self, work: &mut Work, mut state: Option<&mut PartitionState>) -> Slice {
        let mut cost_bytes = 0;
        while cost_bytes < BUILTIN_SLICE_BYTES {
            if state.as_deref_mut().is_some_and(PartitionState::is_full) || !work.advance() {
                self.rule.members().for_each(Members::release_scratch);
                return Slice::Waiting;
            }
            let origin = Origin {
                partition: work.partition,
                tag: work.input.clock_tag(),
                tables: state.as_deref_mut().map(|state| &mut state.tables),
            };
            match work.apply(|record, buffer| self.decide(origin, record, buffer)) {
                Ok(record_bytes) => cost_bytes += record_bytes + BUILTIN_RECORD_COST_BYTES,
                Err(refusal) => {
                    let failure = Failure::new(FailureKind::Interface, refusal.to_string());
                    return Slice::Rejected(failure);
                }
            }
        }
        Slice::Running
    }

    fn decide(
        &mut self,
        mut origin: Origin<'_>,
        record: &Record<'_>,
        buffer: &mut Vec<u8>,
    ) -> Decision {
        let is_repeat = matches!(
            &origin.tables,
            Some(Tables::Summary(summarizer)) if summarizer.is_repeat(record)
        );
        let decision = self.rule.decide(&mut origin, record, buffer);
        let has_value = record.value.is_some_and(|value| !value.is_empty());
        // Such a record counts as rejected.
        let is_not_json = matches!(decision, Decision::Reject(Refusal::NotJson));
        self.records_count += u64::from(!is_repeat);
        if has_value && !is_not_json && !is_repeat && !self.fields.is_empty() {
            self.count_fields(record.key.unwrap_or_default());
        }
        decision
    }

    fn count_fields(&mut self, key: &[u8]) {
        let key_hash = murmur2(key);
        let has_number = self.rule.comparison().and_then(|it| it.has_number);
        let members = self.rule.members().flat_map(Members::take_presence);
        let hits = members.chain([has_number]);
        for (field, is_hit) in self.fields.iter_mut().zip(hits) {
            if let Some(is_hit) = is_hit {
                // A key is part of the record, so the source gets no name.
                self.has_field_changed |= field.presence.count(key_hash, "", is_hit);
            }
        }
    }

    pub(crate) fn summarize_fields(&mut self, now: Duration) -> Vec<(Expected, String, Summary)> {
        Vec::from_iter(self.fields.iter_mut().map(|field| field.summarize(now)))
    }

    /// Forgets the records that it has passed.
    pub(crate) fn reset(&mut self) {
        match &mut self.rule {
            Rule::Deadband(deadband) => deadband.passed.clear(),
            Rule::Downsample(downsample) => downsample.passed.clear(),
            Rule::Sparkplug(sparkplug) => sparkplug.births.discard_unsaved(),
            Rule::Redact(_) | Rule::Keep(_) | Rule::Filter(_) => {}
            Rule::Summary(_) | Rule::Alarm(_) => {}
        }
    }

    pub(crate) fn births(&mut self) -> Option<&mut Births> {
        let Rule::Sparkplug(sparkplug) = &mut self.rule else {
            return None;
        };
        Some(&mut sparkplug.births)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.rule.key_memory().0
    }

    pub(crate) fn occurrences(&mut self) -> Occurrences {
        let unseen = self.rule.members().flat_map(|members| members.unseen());
        let unseen = Vec::from_iter(unseen.map(str::to_owned));
        let number = self
            .fields
            .iter()
            .find(|it| it.expected == Expected::Number);
        Occurrences {
            records_count: self.records_count,
            is_comparable: number.and_then(|field| field.presence.has_occurred()),
            unresolved_count: self.births().map_or(0, |births| births.unresolved_count()),
            unseen,
        }
    }

    /// The warnings that are due, each once. `is_at_end` says that no record will follow.
    pub(crate) fn take_warnings(&mut self, is_at_end: bool) -> Vec<String> {
        let (mut warnings, count) = (Vec::new(), self.records_count);
        let is_due = count >= UNSEEN_MEMBER_RECORDS || (is_at_end && count > 0);
        if is_due && !std::mem::replace(&mut self.has_reported_members, true) {
            warnings = self.occurrences().sentences();
        }
        if self.rule.key_memory().1 && !std::mem::replace(&mut self.has_reported_overflow, true) {
            let effect = match self.builtin == Builtin::Sparkplug {
                true => "births than fit into its memory, so some aliases get no name",
                false => "keys than fit into its memory, so more records pass than should",
            };
            warnings.push(format!("there are more {effect}; raise its memory limit"));
        }
        warnings
    }
}
