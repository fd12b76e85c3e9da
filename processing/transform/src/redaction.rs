//! Keeps copies of a topic's records from reaching the centre without its transform on the mirror.

use std::collections::BTreeSet;

use kafka_lite::catalog::is_internal;
use kafka_lite::order::CollectByInsert;

use crate::{Builtin, Definition, Place};

/// The end of the name of every dead-letter topic.
pub const DEAD_LETTER_SUFFIX: &str = ".dead-letter";

/// The end of the name of a topic with unchanged copies of records that were requested.
pub const REQUESTED_SUFFIX: &str = ".requested";

/// A bridge shortens a longer name before it adds the suffix.
const SOURCE_BYTES_MAX: usize = 249 - DEAD_LETTER_SUFFIX.len();

impl Definition {
    /// Whether it may be there to withhold data, and not only to thin it out.
    #[must_use]
    pub fn may_redact(&self) -> bool {
        !matches!(
            self.builtin,
            Some(Builtin::Deadband | Builtin::Downsample | Builtin::Sparkplug)
        )
    }

    /// It only removes members, so a second run changes nothing.
    #[must_use]
    pub fn removes_members(&self) -> bool {
        matches!(self.builtin, Some(Builtin::Redact | Builtin::Keep))
    }

    /// Whether its outputs may have another form than its inputs, in which a redaction would not
    /// find its fields. The other built-ins keep the nesting of the fields.
    #[must_use]
    pub fn converts(&self) -> bool {
        matches!(self.builtin, None | Some(Builtin::Sparkplug))
    }

    /// Whether it withholds all that `other` does, given that both have the same module.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let is_in_time =
            self.on == Place::Ingest || (self.on, &self.mirror) == (other.on, &other.mirror);
        is_in_time && self.removes_as_much(other)
    }

    fn removes_as_much(&self, other: &Self) -> bool {
        let (own, others) = (self.fields(), other.fields());
        match (self.builtin, other.builtin) {
            (Some(Builtin::Redact), Some(Builtin::Redact)) => own.is_superset(&others),
            (Some(Builtin::Keep), Some(Builtin::Keep)) => own.is_subset(&others),
            (left, right) => {
                left == right && (!self.may_redact() || self.variables == other.variables)
            }
        }
    }

    fn must_run_in_chain(&self) -> bool {
        matches!(self.builtin, None | Some(Builtin::Keep))
    }

    fn fields(&self) -> BTreeSet<&str> {
        let list = self.variables.get("FIELDS").into_iter();
        let fields = list.flat_map(|list| list.split(','));
        fields
            .map(|one| one.trim().trim_end_matches('?'))
            .collect_by_insert()
    }
}

/// The topic whose dead letters or requested records a topic holds.
#[must_use]
pub fn copied_topic(topic: &str) -> Option<&str> {
    let of_letters = topic.strip_suffix(DEAD_LETTER_SUFFIX);
    of_letters.or_else(|| topic.strip_suffix(REQUESTED_SUFFIX))
}

fn has_copies_of(mut topic: &str, source: &str) -> bool {
    while let Some(front) = copied_topic(topic) {
        if front == source || source.get(..SOURCE_BYTES_MAX) == Some(front) {
            return true;
        }
        topic = front;
    }
    false
}

/// Records flow from one topic to another.
#[derive(Debug)]
struct Flow<'a> {
    input: &'a str,
    output: &'a str,
    /// `None` for a built-in that may be gone.
    by: Option<&'a Definition>,
}

impl Flow<'_> {
    fn keeps_form(&self) -> bool {
        self.by.is_none_or(|transform| !transform.converts())
    }

    /// Whether the output may still hold what a redaction removes from the topic `source`.
    fn carries(&self, source: &str, redaction: &Definition) -> bool {
        let is_removed = |one: &Definition| one.removes_members() && one.removes_as_much(redaction);
        is_within(self.input, source) && !self.by.is_some_and(is_removed)
    }
}

fn is_within(topic: &str, source: &str) -> bool {
    topic == source || has_copies_of(topic, source)
}

/// All transforms, and which topics are derived from which.
#[derive(Debug)]
pub struct Lineage<'a> {
    all: Vec<&'a Definition>,
    flows: Vec<Flow<'a>>,
}

impl<'a> Lineage<'a> {
    /// `all` has the members of each chain in their order. `copies` are earlier results of
    /// [`Lineage::redacted_copies`].
    pub fn new(all: impl Iterator<Item = &'a Definition>, copies: &[(&'a str, &'a str)]) -> Self {
        let all = Vec::from_iter(all);
        let mut flows = Vec::from_iter(copies.iter().map(|&(input, output)| Flow {
            input,
            output,
            by: None,
        }));
        for &one in &all {
            let (input, by) = (one.input_topic.as_str(), Some(one));
            flows.extend(
                one.output_topics
                    .iter()
                    .map(|output| Flow { input, output, by }),
            );
        }
        Self { all, flows }
    }

    /// The input and output of each built-in whose output inherits a redaction.
    #[must_use]
    pub fn redacted_copies(&self) -> BTreeSet<(&'a str, &'a str)> {
        let mut copies = BTreeSet::new();
        for one in self
            .all
            .iter()
            .filter(|one| one.mirror.is_some() && one.removes_members())
        {
            for topic in self.reach(one) {
                let flows = self
                    .flows
                    .iter()
                    .filter(|flow| flow.keeps_form() && flow.carries(topic, one));
                copies.extend(flows.map(|flow| (flow.input, flow.output)));
            }
        }
        copies
    }

    /// The chain through which a mirror reads a topic: the topic's own, or that of one source.
    ///
    /// Dead letters and requested records inherit their source's. The outputs of built-ins inherit
    /// `redact` and `keep`, since they have the form of their input. A retry sends records that may
    /// be transformed already, so it too inherits only these two.
    ///
    /// # Errors
    /// An inherited `keep` or module that this chain would skip. A module is trusted. A skipped
    /// `redact` runs as the mirror reads.
    pub fn on_mirror(
        &self,
        (mirror, topic): (&str, &str),
        is_retry: bool,
    ) -> Result<Vec<&'a Definition>, &'a Definition> {
        let all = || {
            self.all
                .iter()
                .copied()
                .filter(|one| one.mirror.as_deref() == Some(mirror) && !one.reads_all_topics())
        };
        let inherited = Vec::from_iter(all().filter(|one| {
            match one.removes_members() {
                true => self
                    .reach(one)
                    .iter()
                    .any(|source| is_within(topic, source)),
                false => one.may_redact() && !is_retry && has_copies_of(topic, &one.input_topic),
            }
        }));
        let skipped_by = |chain: &[&Definition]| {
            let mut required = inherited
                .iter()
                .copied()
                .filter(|one| one.must_run_in_chain());
            required.find(|redaction| {
                (chain.iter()).all(|member| member.builtin.is_some() && !member.covers(redaction))
            })
        };
        let mut chain = Vec::from_iter(all().filter(|member| member.input_topic == topic));
        if chain.is_empty() {
            let of_sources = inherited.iter().map(|source| {
                let members = inherited.iter().copied();
                Vec::from_iter(members.filter(|member| member.shares_chain_with(source)))
            });
            let best = of_sources.min_by_key(|chain| skipped_by(chain).is_some());
            chain = best.unwrap_or_default();
        }
        skipped_by(&chain).map_or(Ok(chain), Err)
    }

    /// The redactions of all topics that run before [`Lineage::on_mirror`].
    #[must_use]
    pub fn first_on_mirror(&self, mirror: &str, topic: &str) -> Vec<&'a Definition> {
        Vec::from_iter(self.all.iter().copied().filter(|transform| {
            transform.reads_all_topics()
                && transform.mirror.as_deref() == Some(mirror)
                && !is_internal(topic)
        }))
    }

    /// The topics that may hold what a redaction removes from its input, in the same form.
    fn reach(&self, redaction: &'a Definition) -> Vec<&'a str> {
        let (mut topics, mut next) = (vec![redaction.input_topic.as_str()], 0);
        while let Some(&topic) = topics.get(next) {
            for flow in self
                .flows
                .iter()
                .filter(|one| one.carries(topic, redaction))
            {
                if flow.keeps_form() && !topics.contains(&flow.output) {
                    topics.push(flow.output);
                }
            }
            next += 1;
        }
        topics
    }
}

#[cfg(test)]
mod tests {
    use super::{Builtin, Definition, Lineage, Place};

    fn transform(builtin: Option<Builtin>, input: &str, output: Option<&str>) -> Definition {
        Definition {
            on: output.map_or(Place::Mirror, |_| Place::Topic),
            input_topic: input.to_owned(),
            output_topics: output.into_iter().map(str::to_owned).collect(),
            mirror: output.is_none().then(|| "hq".to_owned()),
            builtin,
            ..Definition::default()
        }
    }

    #[test]
    fn copies_inherit_a_redaction_or_are_reported() {
        let long = "l".repeat(249);
        let all = [
            transform(Some(Builtin::Keep), "raw", None),
            transform(None, "custom", None),
            transform(None, &long, None),
            transform(Some(Builtin::Downsample), "thin", None),
            transform(Some(Builtin::Filter), "raw", Some("hot")),
            transform(Some(Builtin::Filter), "hot", Some("thin")),
            transform(None, "hot", Some("converted")),
        ];
        let lineage = Lineage::new(all.iter(), &[("raw", "former")]);
        for (topic, is_retry, expected) in [
            ("raw.dead-letter", true, Some("raw")),
            ("raw.dead-letter.dead-letter", false, Some("raw")),
            ("raw.requested", false, Some("raw")),
            ("raw.requested.dead-letter", true, Some("raw")),
            ("custom.requested", false, Some("custom")),
            ("former", false, Some("raw")),
            ("hot", false, Some("raw")),
            ("hot.dead-letter", false, Some("raw")),
            ("custom.dead-letter", false, Some("custom")),
            ("custom.dead-letter", true, None),
            (
                &format!("{}.dead-letter", "l".repeat(237)),
                false,
                Some(&long),
            ),
            ("raw2.dead-letter", false, None),
        ] {
            let found = lineage.on_mirror(("hq", topic), is_retry).unwrap();
            assert_eq!(
                found.first().map(|one| &*one.input_topic),
                expected,
                "{topic}"
            );
            assert_eq!(
                lineage.on_mirror(("other", topic), is_retry),
                Ok(Vec::new())
            );
        }
        assert_eq!(
            lineage.on_mirror(("hq", "converted"), false),
            Ok(Vec::new())
        );
        assert_eq!(lineage.on_mirror(("hq", "thin"), false), Err(&all[0]));
    }
}
