//! Finds the topics of a filter in a sorted index, seeking past those that cannot match.
//!
//! It visits about as many entries as a walk through a tree of levels would, without such a tree.
//! A search runs in steps. Its only state between them is a topic name, so the index may change.

use std::ops::ControlFlow;

use mqtt_wire::filter::matches;

/// Entries that are passed one by one before a seek, which costs about ten of them.
const SKIPS_BEFORE_SEEK: usize = 4;

/// Passes the matching entries at or after `from` to `take`, until that breaks or `visits_max`
/// entries are visited. Returns where the next step begins; `None` if no later topic matches.
///
/// `seek` iterates over topics and entries from a name on. The entry at which `take` breaks is left
/// for the next step.
pub(super) fn step<'a, T, I: Iterator<Item = (&'a str, T)>>(
    filter: &str,
    (from, visits_max): (&str, usize),
    mut seek: impl FnMut(&str) -> I,
    mut take: impl FnMut(T) -> ControlFlow<()>,
) -> Option<String> {
    let literal = filter.split(['+', '#']).next().unwrap_or_default();
    let is_exact = literal.len() == filter.len();
    // `a/#` also matches `a`.
    let mut bound = from.max(literal.trim_end_matches('/')).to_owned();
    let mut entries = seek(&bound);
    let mut skipped_count = 0;
    for _ in 0..visits_max {
        let (topic, entry) = entries.next()?;
        if topic < bound.as_str() {
            skipped_count += 1;
            if skipped_count == SKIPS_BEFORE_SEEK {
                entries = seek(&bound);
            }
        } else if is_exact && topic > filter {
            return None;
        } else if !matches(filter, topic) {
            bound.clear();
            bound.extend(lower_bound(filter, topic)?);
            skipped_count = 0;
        } else if take(entry).is_break() {
            return Some(topic.to_owned());
        }
    }
    let (topic, _) = entries.next()?;
    Some(topic.max(&bound).to_owned())
}

/// For a topic that does not match: the parts of a name before which no later match sorts. `None`
/// if there is no later match.
fn lower_bound<'a>(filter: &'a str, topic: &'a str) -> Option<[&'a str; 3]> {
    if topic.starts_with('$') && filter.starts_with(['+', '#']) {
        return Some(["%", "", ""]);
    }
    // `0` is the character after `/`.
    let after_subtree = |parent: &'a str| Some([parent.strip_suffix('/')?, "0", ""]);
    let mut length = 0;
    for level in filter.split('/') {
        // The topic has fewer levels than the filter.
        let Some((parent, rest)) = topic.split_at_checked(length) else {
            return Some([""; 3]);
        };
        let found = rest.split('/').next().unwrap_or_default();
        if level != "+" && level != found {
            return if rest < level {
                Some([parent, level, ""])
            } else if rest.strip_prefix(level).is_some_and(|tail| tail < "/") {
                Some([parent, level, "/"])
            } else {
                after_subtree(parent)
            };
        }
        length += found.len() + 1;
    }
    after_subtree(topic.get(..length)?)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;
    use std::ops::ControlFlow;

    use mqtt_wire::testing::{Random, random_filter, random_topic};

    use super::{matches, step};

    /// All matches, two at most in a step, and how many entries were visited for them.
    fn search<'a>(
        topics: &'a BTreeSet<String>,
        filter: &str,
        visits_max: usize,
    ) -> (Vec<&'a str>, usize) {
        let (visited, mut found) = (Cell::new(0), Vec::new());
        let seek = |first: &str| {
            let entries = topics.range(first.to_owned()..);
            let counted = entries.inspect(|_| visited.set(visited.get() + 1));
            counted.map(|topic| (topic.as_str(), topic.as_str()))
        };
        let mut next = Some(String::new());
        while let Some(from) = next {
            let visited_before = visited.get();
            let count_max = found.len() + 2;
            next = step(filter, (&from, visits_max), seek, |topic| {
                if found.len() == count_max {
                    return ControlFlow::Break(());
                }
                found.push(topic);
                ControlFlow::Continue(())
            });
            assert!(visited.get() - visited_before <= visits_max + 1);
        }
        (found, visited.get())
    }

    #[test]
    fn a_search_in_steps_of_any_size_finds_what_a_scan_finds() {
        let mut random = Random(test_seeds::single(1));
        for count in 0..150 {
            let topics: BTreeSet<_> = (0..count).map(|_| random_topic(&mut random)).collect();
            for visits_max in 1..=30 {
                let filter = random_filter(&mut random);
                let all = topics.iter().map(String::as_str);
                let expected: Vec<_> = all.filter(|topic| matches(&filter, topic)).collect();
                assert_eq!(search(&topics, &filter, visits_max).0, expected, "{filter}");
            }
        }
    }

    #[test]
    fn a_search_does_not_visit_the_topics_of_other_devices() {
        let topic = |number: usize| format!("site{}/device{number}/state", number % 3);
        let topics: BTreeSet<_> = (0..20_000).map(topic).collect();
        for (filter, count) in [
            ("+/device77/#", 1),
            ("+/device77/+", 1),
            ("site1/device7/#", 1),
            ("+/missing/state", 0),
            ("+", 0),
        ] {
            let (found, visited) = search(&topics, filter, 1000);
            assert_eq!(found.len(), count, "{filter}");
            assert!(visited <= 40, "{filter}: {visited}");
        }
    }
}
