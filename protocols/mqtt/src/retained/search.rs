//! Finds the topics of a wildcard filter in a sorted index, seeking past those that cannot match.
//!
//! It visits about as many entries as a walk through a tree of levels would, without such a tree.

use crate::filter::matches;

/// The first accepted entry at or after `from` whose topic matches. `seek` iterates over topics and
/// entries from a name on.
pub(super) fn find<'a, T, I: Iterator<Item = (&'a str, T)>>(
    filter: &str,
    from: &str,
    mut seek: impl FnMut(&str) -> I,
    accepts: impl Fn(&T) -> bool,
) -> Option<T> {
    let mut entries = seek(from).peekable();
    loop {
        let (topic, entry) = entries.next()?;
        if matches(filter, topic) {
            if accepts(&entry) {
                return Some(entry);
            }
            continue;
        }
        let bound = lower_bound(filter, topic)?;
        if entries.peek()?.0 < bound.as_str() {
            entries = seek(&bound).peekable();
        }
    }
}

/// For a topic that does not match: no later match sorts before the result. `None` if there is no
/// later match.
fn lower_bound(filter: &str, topic: &str) -> Option<String> {
    if topic.starts_with('$') && filter.starts_with(['+', '#']) {
        return Some("%".to_owned());
    }
    // `0` is the character after `/`.
    let after_subtree = |parent: &str| Some(format!("{}0", parent.strip_suffix('/')?));
    let mut length = 0;
    for level in filter.split('/') {
        // The topic has fewer levels than the filter.
        let Some((parent, rest)) = topic.split_at_checked(length) else {
            return Some(String::new());
        };
        let found = rest.split('/').next().unwrap_or_default();
        if level != "+" && level != found {
            let candidates = [level.to_owned(), format!("{level}/")];
            return match candidates.iter().find(|one| rest < one.as_str()) {
                Some(candidate) => Some(format!("{parent}{candidate}")),
                None => after_subtree(parent),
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

    use super::{find, matches};
    use crate::simulation::{Random, random_filter, random_topic};

    /// All matches, and how many entries were visited for them.
    fn search<'a>(topics: &'a BTreeSet<String>, filter: &str) -> (Vec<&'a str>, usize) {
        let (visited, mut found) = (Cell::new(0), Vec::new());
        let seek = |first: &str| {
            let entries = topics.range(first.to_owned()..);
            let counted = entries.inspect(|_| visited.set(visited.get() + 1));
            counted.map(|topic| (topic.as_str(), topic.as_str()))
        };
        let mut from = String::new();
        while let Some(topic) = find(filter, &from, seek, |_| true) {
            from = format!("{topic}\0");
            found.push(topic);
        }
        (found, visited.get())
    }

    #[test]
    fn a_search_finds_what_a_scan_finds() {
        let mut random = Random(1);
        for count in 0..150 {
            let topics: BTreeSet<_> = (0..count).map(|_| random_topic(&mut random)).collect();
            for _ in 0..30 {
                let filter = random_filter(&mut random);
                let all = topics.iter().map(String::as_str);
                let expected: Vec<_> = all.filter(|topic| matches(&filter, topic)).collect();
                assert_eq!(search(&topics, &filter).0, expected, "{filter}");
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
            let (found, visited) = search(&topics, filter);
            assert_eq!(found.len(), count, "{filter}");
            assert!(visited <= 20, "{filter}: {visited}");
        }
    }
}
