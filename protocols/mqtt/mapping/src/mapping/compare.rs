//! Which messages two lists of rules route differently.

use mqtt_wire::filter::{diverge, overlap};

use super::{CATCH_ALL_TOPIC, Mapping, Publisher, Rule};

/// Fills the wildcards of an example. It is valid in a Kafka topic, and no real filter has it.
const ANY_LEVEL: &str = "-any-level-";

/// The publisher of an example. Its names are marks like those of the levels.
const ANY_PUBLISHER: Publisher<'static> = Publisher {
    client_id: "-any-level-c-",
    user: Some("-any-level-u-"),
};

/// Messages that went to one Kafka topic and go elsewhere now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diversion<'a> {
    /// The rule that takes them now; `None` is the catch-all.
    pub rule: Option<&'a Rule>,
    /// A filter that matches them.
    pub filter: String,
    /// Their new Kafka topic, with `*` for what depends on the message.
    pub topic: String,
}

impl Diversion<'_> {
    /// Whether its rule has `untransformed=true`.
    #[must_use]
    pub fn is_untransformed(&self) -> bool {
        self.rule.is_some_and(Rule::is_untransformed)
    }
}

impl Mapping {
    /// Where the messages of an MQTT topic or filter go, for each rule that gets some of them.
    #[must_use]
    pub fn targets<'a>(&'a self, source: &str) -> Vec<Diversion<'a>> {
        let filters = self.rules.iter().map(Rule::filter).chain([source]);
        let levels_max = filters.map(level_count).max();
        let target_of = |rule: Option<&'a Rule>| {
            let filter = intersection(rule.map_or("#", Rule::filter), source)?;
            let topic = examples(&filter, levels_max.unwrap_or(0) + 1).find_map(|example| {
                let target = self.target(&example, ANY_PUBLISHER);
                let taken_by = target.rule.and_then(|number| self.rules.get(number));
                (taken_by == rule).then(|| pattern(&target.topic))
            })?;
            Some(Diversion {
                rule,
                filter,
                topic,
            })
        };
        let rules = self.rules.iter().map(Some).chain([None]);
        rules.filter_map(target_of).collect()
    }

    /// The Kafka topic of an MQTT topic, with `*` for what depends on the publisher.
    #[must_use]
    pub fn kafka_topic_of(&self, mqtt_topic: &str) -> String {
        pattern(&self.target(mqtt_topic, ANY_PUBLISHER).topic)
    }

    /// The filters of the rules that may write to a Kafka topic.
    pub(crate) fn filters_of(&self, topic: &str) -> impl Iterator<Item = &str> {
        let own = self.rules.iter().filter(move |rule| rule.may_make(topic));
        own.map(Rule::filter)
    }

    /// Whether an MQTT topic that goes to this Kafka topic may get another partition under `next`.
    pub(crate) fn may_lose(&self, next: &Self, topic: &str) -> bool {
        if topic == CATCH_ALL_TOPIC {
            return self != next;
        }
        let mut filters = self.filters_of(topic).peekable();
        if filters.peek().is_none() {
            return false;
        }
        let (mut old, mut new) = (self.rules.as_slice(), next.rules.as_slice());
        // The equal rules at both ends cannot make the difference.
        while let ([left, old_rest @ ..], [right, new_rest @ ..]) = (old, new)
            && left.text() == right.text()
        {
            (old, new) = (old_rest, new_rest);
        }
        while let ([old_rest @ .., left], [new_rest @ .., right]) = (old, new)
            && left.text() == right.text()
        {
            (old, new) = (old_rest, new_rest);
        }
        filters.any(|filter| {
            let is_related = |rule: &&Rule| overlap(rule.filter(), filter);
            let related = old.iter().filter(is_related);
            related.ne(new.iter().filter(is_related))
        })
    }

    /// What `next` takes away from a Kafka topic, except by rules with `untransformed=true`.
    ///
    /// It routes the most general examples of each pair of an old and a new filter, so a rule that
    /// earlier ones hide is not reported.
    #[must_use]
    pub fn diversions<'a>(&self, next: &'a Self, topic: &str) -> Vec<Diversion<'a>> {
        self.diversions_of(next, topic, "#", ["", ""])
    }

    /// The same for the messages of a bridge's filter, whose prefix changes too.
    #[must_use]
    pub fn diversions_of<'a>(
        &self,
        next: &'a Self,
        topic: &str,
        source: &str,
        prefixes: [&str; 2],
    ) -> Vec<Diversion<'a>> {
        let mut found = self.moves(next, topic, source, prefixes);
        found.retain(|diversion| !diversion.is_untransformed());
        found
    }

    /// As [`Self::diversions_of`], including the rules with `untransformed=true`.
    #[must_use]
    pub fn moves<'a>(
        &self,
        next: &'a Self,
        topic: &str,
        source: &str,
        prefixes: [&str; 2],
    ) -> Vec<Diversion<'a>> {
        let filters = self.rules.iter().chain(&next.rules).map(Rule::filter);
        let depths = filters.chain([source]).map(level_count);
        let (levels_max, [old_prefix, new_prefix]) = (depths.max().unwrap_or(0) + 1, prefixes);
        // An old rule may name the catch-all topic, and be more specific than `#`.
        let catch_all = (topic == CATCH_ALL_TOPIC).then_some("#");
        let old_filters = catch_all.into_iter().chain(self.filters_of(topic));
        let old_filters =
            Vec::from_iter(old_filters.filter_map(|old| without_prefix(old, old_prefix)));
        let mut found: Vec<Diversion<'a>> = Vec::new();
        for rule in next.rules.iter().map(Some).chain([None]) {
            let own = without_prefix(rule.map_or("#", Rule::filter), new_prefix);
            let own = own.filter(|own| old_filters.iter().any(|old| !diverge(old, own)));
            let Some(own) = own.and_then(|own| intersection(own, source)) else {
                continue;
            };
            for filter in old_filters.iter().filter_map(|old| intersection(old, &own)) {
                let moved = examples(&filter, levels_max).find_map(|example| {
                    self.moved_to(
                        (next, rule),
                        topic,
                        prefixes.map(|one| format!("{one}{example}")),
                    )
                });
                let is_known = |to: &String| found.iter().any(|d| d.rule == rule && d.topic == *to);
                if let Some(topic) = moved.filter(|to| !is_known(to)) {
                    found.push(Diversion {
                        rule,
                        filter,
                        topic,
                    });
                }
            }
        }
        found
    }

    /// Where `rule` sends an example that may have gone to `topic`, if that is another place.
    fn moved_to(
        &self,
        (next, rule): (&Self, Option<&Rule>),
        topic: &str,
        [before, after]: [String; 2],
    ) -> Option<String> {
        let (old, new) = (
            self.target(&before, ANY_PUBLISHER),
            next.target(&after, ANY_PUBLISHER),
        );
        let is_moved = new.rule.and_then(|number| next.rules.get(number)) == rule
            && ![old.topic.as_str(), topic].contains(&new.topic.as_str())
            && (matches_pattern(&pattern(&old.topic), topic) || matches_pattern(topic, &old.topic));
        is_moved.then(|| pattern(&new.topic))
    }
}

fn level_count(filter: &str) -> usize {
    filter.bytes().filter(|byte| *byte == b'/').count() + 1
}

/// The filter of the names that `filter` matches once they have a prefix.
fn without_prefix<'a>(filter: &'a str, prefix: &str) -> Option<&'a str> {
    let Some((level, other_levels)) = prefix.split_once('/').filter(|_| filter != "#") else {
        let is_wildcard = filter.starts_with(['+', '#']);
        return if is_wildcard {
            Some(filter)
        } else {
            filter.strip_prefix(prefix)
        };
    };
    let (first, rest) = filter.split_once('/')?;
    without_prefix(rest, other_levels).filter(|_| first == "+" || first == level)
}

/// The filter of the names that both match. Wildcards match `$` too, as the catch-all does.
pub(super) fn intersection(left: &str, right: &str) -> Option<String> {
    if diverge(left, right) {
        return None;
    }
    let (mut left, mut right, mut levels) = (left.split('/'), right.split('/'), Vec::new());
    loop {
        match (left.next(), right.next()) {
            (None, None) => break,
            (Some("#"), other) | (other, Some("#")) => {
                levels.extend(other.into_iter().chain(left).chain(right));
                break;
            }
            (Some("+"), Some(level)) | (Some(level), Some("+")) => levels.push(level),
            (Some(one), Some(other)) if one == other => levels.push(one),
            _ => return None,
        }
    }
    Some(levels.join("/"))
}

/// Names that a filter matches, from the longest to the shortest. Each level has its own mark.
fn examples(filter: &str, levels_max: usize) -> impl Iterator<Item = String> {
    let fixed = Vec::from_iter(filter.split('/').filter(|level| *level != "#"));
    let longest = if filter.ends_with('#') {
        levels_max
    } else {
        fixed.len()
    };
    (fixed.len().max(1)..=longest).rev().map(move |count| {
        let level = |index: usize| match fixed.get(index) {
            Some(&"+") | None => format!("{ANY_LEVEL}{index}-"),
            Some(&level) => level.to_owned(),
        };
        Vec::from_iter((0..count).map(level)).join("/")
    })
}

/// The Kafka topic of an example, with `*` in the place of each mark.
fn pattern(topic: &str) -> String {
    let mut parts = topic.split(ANY_LEVEL);
    let first = parts.next();
    let rest = parts.map(|part| part.split_once('-').map_or("", |(_, after)| after));
    Vec::from_iter(first.into_iter().chain(rest)).join("*")
}

/// Whether a topic name matches a pattern in which `*` stands for any characters.
#[must_use]
pub fn matches_pattern(pattern: &str, name: &str) -> bool {
    let Some((front, last)) = pattern.rsplit_once('*') else {
        return pattern == name;
    };
    let mut parts = front.split('*');
    let rest = name.strip_prefix(parts.next().unwrap_or_default());
    let rest =
        rest.and_then(|rest| parts.try_fold(rest, |rest, one| Some(rest.split_once(one)?.1)));
    rest.is_some_and(|rest| rest.ends_with(last))
}

#[cfg(test)]
mod tests {
    use mqtt_wire::testing::{Random, random_filter, random_topic};

    use super::{Mapping, Publisher};

    #[test]
    fn only_rules_that_take_messages_from_the_topic_are_reported() {
        for (old, new, topic, expected) in [
            ("", "a/# -> t", "mqtt", "a/# t"),
            ("", "$x/+ -> t.{1}", "mqtt", "$x/+ t.*"),
            ("", "a/# -> t untransformed=true", "mqtt", ""),
            ("", "a/# -> mqtt; a/b -> t", "mqtt", ""),
            ("a/# -> t", "a/# -> u", "mqtt", ""),
            ("a/# -> t", "", "t", "a/# mqtt"),
            ("a/# -> t", "a/+ -> t", "t", "a/# mqtt"),
            ("a/# -> t", "+/b -> u; a/# -> t", "t", "a/b u"),
            ("a/# -> t", "a/# -> t key={client}; +/b -> u", "t", ""),
            ("a/+ -> t.{1}", "a/+ -> t.{1} key=k", "t.x", ""),
            ("a/+ -> t.{1}", "a/y -> u; a/+ -> t.{1}", "t.x", ""),
            ("a/+ -> t.{1}", "a/x -> u; a/+ -> t.{1}", "t.x", "a/x u"),
            ("+/+ -> t.{1}", "+/+ -> t.{2}", "t.x", "+/+ t.*"),
        ] {
            let (before, after) = (Mapping::parse(old).unwrap(), Mapping::parse(new).unwrap());
            let found = before.diversions(&after, topic).into_iter();
            let found = Vec::from_iter(found.map(|one| format!("{} {}", one.filter, one.topic)));
            assert_eq!(found.join(", "), expected, "`{old}` to `{new}`");
        }
    }

    #[test]
    fn every_message_that_moves_is_reported() {
        let mut random = Random(test_seeds::single(5));
        for _ in 0..300 {
            let [old, new] = [(); 2].map(|()| {
                let rule = |_| {
                    let topic = ["t", "u", "mqtt", "t.{topic}"][random.below(4)];
                    format!("{} -> {topic};", random_filter(&mut random))
                };
                Mapping::parse(&(0..3).map(rule).collect::<String>()).unwrap()
            });
            for _ in 0..20 {
                let name = random_topic(&mut random);
                let [from, to] = [&old, &new].map(|one| one.target(&name, Publisher::default()));
                if from.topic != to.topic {
                    let (rule, all) = (
                        to.rule.map(|at| &new.rules[at]),
                        old.diversions(&new, &from.topic),
                    );
                    assert!(
                        all.iter().any(|one| one.rule == rule),
                        "{name}\n{}\n\n{}",
                        old.text(),
                        new.text()
                    );
                    assert!(old.may_lose(&new, &from.topic));
                }
            }
        }
    }
}
