//! Keeps copies of a topic's records from reaching the centre without its transform on the mirror.

use std::collections::BTreeSet;

use crate::{Builtin, Definition, Place};

/// The end of the name of every dead-letter topic.
pub const DEAD_LETTER_SUFFIX: &str = ".dead-letter";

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
    fn removes_members(&self) -> bool {
        matches!(self.builtin, Some(Builtin::Redact | Builtin::Keep))
    }

    /// Whether it withholds all that `other` does, given that both have the same module.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let is_in_time =
            self.on == Place::Ingest || (self.on, &self.mirror) == (other.on, &other.mirror);
        let removes_as_much = match self.builtin {
            Some(Builtin::Redact) => self.fields().is_superset(&other.fields()),
            Some(Builtin::Keep) => self.fields().is_subset(&other.fields()),
            Some(_) | None => !self.may_redact() || self.variables == other.variables,
        };
        is_in_time && self.builtin == other.builtin && removes_as_much
    }

    fn fields(&self) -> BTreeSet<&str> {
        let list = self.variables.get("FIELDS").into_iter();
        let fields = list.flat_map(|list| list.split(','));
        fields.map(|one| one.trim().trim_end_matches('?')).collect()
    }

    /// The topics that hold its input, or what transforms that `is_followed` make of that.
    fn reach<'a>(&'a self, all: &[&'a Self], is_followed: impl Fn(&Self) -> bool) -> Vec<&'a str> {
        let (mut topics, mut next) = (vec![self.input_topic.as_str()], 0);
        while let Some(&topic) = topics.get(next) {
            let reads = |input: &str| input == topic || has_letters_of(input, topic);
            let readers = all
                .iter()
                .filter(|one| reads(&one.input_topic) && is_followed(one));
            for output in readers.flat_map(|one| &one.output_topics) {
                let is_own = |one: &&Self| one.mirror == self.mirror && one.input_topic == *output;
                if !topics.contains(&output.as_str())
                    && !all.iter().any(|one| is_own(one) && one.may_redact())
                {
                    topics.push(output);
                }
            }
            next += 1;
        }
        topics
    }
}

fn has_letters_of(mut topic: &str, source: &str) -> bool {
    while let Some(front) = topic.strip_suffix(DEAD_LETTER_SUFFIX) {
        if front == source || source.get(..SOURCE_BYTES_MAX) == Some(front) {
            return true;
        }
        topic = front;
    }
    false
}

/// The transform through which a mirror reads a topic: the topic's own, or an inherited one.
///
/// Dead letters inherit their source's. The outputs of built-ins inherit `redact` and `keep`, since
/// they have the form of their input. A retry sends records that may be transformed already, so it
/// too inherits only these two.
#[must_use]
pub fn on_mirror<'a>(
    all: &[&'a Definition],
    (mirror, topic): (&str, &str),
    is_retry: bool,
) -> Option<&'a Definition> {
    let own = || {
        all.iter()
            .copied()
            .filter(|one| one.mirror.as_deref() == Some(mirror))
    };
    let keeps_form = |one: &Definition| one.builtin.is_some_and(|kind| kind != Builtin::Sparkplug);
    let is_inherited = |one: &&Definition| match one.removes_members() {
        true => {
            let mut sources = one.reach(all, keeps_form).into_iter();
            sources.any(|source| source == topic || has_letters_of(topic, source))
        }
        false => one.may_redact() && !is_retry && has_letters_of(topic, &one.input_topic),
    };
    own()
        .find(|one| one.input_topic == topic)
        .or_else(|| own().find(is_inherited))
}

/// The topics that are derived from the input of a transform on a mirror, and do not inherit it.
#[must_use]
pub fn exposed_topics<'a>(all: &[&'a Definition], redaction: &'a Definition) -> Vec<&'a str> {
    let is_redaction = redaction.removes_members() || redaction.builtin.is_none();
    let Some(mirror) = redaction.mirror.as_deref().filter(|_| is_redaction) else {
        return Vec::new();
    };
    let mut topics = redaction.reach(all, |_| true);
    topics.retain(|topic| {
        on_mirror(all, (mirror, topic), false).is_none_or(|one| !one.covers(redaction))
    });
    topics
}

#[cfg(test)]
mod tests {
    use super::{Builtin, Definition, Place, exposed_topics, on_mirror};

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
            transform(Some(Builtin::Redact), "raw", None),
            transform(None, "custom", None),
            transform(None, &long, None),
            transform(Some(Builtin::Downsample), "thin", None),
            transform(Some(Builtin::Filter), "raw", Some("hot")),
            transform(Some(Builtin::Filter), "hot", Some("thin")),
            transform(None, "hot", Some("converted")),
        ];
        let all = all.each_ref();
        for (topic, is_retry, expected) in [
            ("raw.dead-letter", true, Some("raw")),
            ("raw.dead-letter.dead-letter", false, Some("raw")),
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
            let found = on_mirror(&all, ("hq", topic), is_retry);
            assert_eq!(found.map(|one| &*one.input_topic), expected, "{topic}");
            assert_eq!(on_mirror(&all, ("other", topic), is_retry), None);
        }
        assert_eq!(exposed_topics(&all, all[0]), ["thin", "converted"]);
    }
}
