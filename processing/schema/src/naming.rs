//! Under which subjects the centre gets a schema, by the three naming strategies of serialisers.
//!
//! The facts are the schema's local subjects, the names of its records, and the topic in which its
//! id was seen. The spelling of a subject alone says nothing: topics and titles contain any of
//! `-`, `.` and `-value`.

use crate::definition::LOCAL_ID_MIN;

/// A schema id in the keys or the values of a topic.
#[derive(Clone, Copy, Debug)]
pub struct Usage<'a> {
    /// The id.
    pub id: i32,
    /// The local subjects that have it.
    pub subjects: &'a [String],
    /// The names of the schema's records.
    pub record_names: &'a [String],
    /// The local topic.
    pub topic: &'a str,
    /// `key` or `value`.
    pub part: &'a str,
}

/// A subject at the centre, and the local subject whose versions it gets.
pub type Destination<'a> = (String, Option<&'a str>);

/// How a subject was named.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Strategy {
    Topic,
    TopicRecord,
    Record,
    /// The records were copied from another topic.
    OtherTopicRecord,
    OtherTopic,
    Custom,
}

impl<'a> Usage<'a> {
    /// The strategy, and what follows the topic in the subject.
    fn strategy(&self, subject: &'a str) -> (Strategy, &'a str) {
        let is_record = |name: &str| self.record_names.iter().any(|one| one == name);
        let own = subject
            .strip_prefix(self.topic)
            .and_then(|rest| rest.strip_prefix('-'));
        let mut endings = subject
            .match_indices('-')
            .filter_map(|(at, _)| subject.get(at + 1..));
        match own {
            Some(rest) if rest == self.part => (Strategy::Topic, rest),
            Some(rest) if is_record(rest) => (Strategy::TopicRecord, rest),
            _ if is_record(subject) => (Strategy::Record, subject),
            _ if subject.ends_with("-key") || subject.ends_with("-value") => {
                (Strategy::OtherTopic, self.part)
            }
            _ => match endings.find(|rest| is_record(rest)) {
                Some(rest) => (Strategy::OtherTopicRecord, rest),
                None => (Strategy::Custom, self.part),
            },
        }
    }

    fn strategies(&self) -> impl Iterator<Item = Strategy> {
        self.subjects.iter().map(|subject| self.strategy(subject).0)
    }

    /// Whether all that begins with the id here has the schema. Imported ids are small, so binary
    /// data may begin with one: every 64-bit number from 2^24 on does.
    #[must_use]
    pub fn is_certain(&self) -> bool {
        self.id >= LOCAL_ID_MIN || self.strategies().any(|one| one == Strategy::Topic)
    }

    /// Whether the id is small, and all its subjects belong to other topics or parts.
    #[must_use]
    pub fn is_foreign(&self) -> bool {
        let is_other = |one| matches!(one, Strategy::OtherTopic | Strategy::OtherTopicRecord);
        !self.is_certain() && !self.subjects.is_empty() && self.strategies().all(is_other)
    }

    /// The subjects for the topic `target` at the centre, at least one. A Protobuf file has one id
    /// for all its messages, each of which may have a subject.
    #[must_use]
    pub fn destinations(&self, target: &str) -> Vec<Destination<'a>> {
        let Some(best) = self.strategies().min() else {
            return vec![(format!("{target}-{}", self.part), None)];
        };
        let mut all: Vec<Destination<'a>> = Vec::new();
        for subject in self.subjects {
            let remote = match self.strategy(subject) {
                (strategy, _) if strategy != best => continue,
                (Strategy::Record, name) => name.to_owned(),
                (_, rest) => format!("{target}-{rest}"),
            };
            if all.iter().all(|(known, _)| *known != remote) {
                all.push((remote, Some(subject)));
            }
        }
        all
    }
}
