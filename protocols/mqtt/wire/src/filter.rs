//! Topic names and topic filters: what is one, and which names a filter matches.
//!
//! What it is not    the filter of `mqtt-proto`, which accepts `+a`.
//! Source            MQTT 5.0 §4.7, §4.8.2.

use smallvec::SmallVec;

use crate::limits::{TOPIC_BYTES_MAX, TOPIC_LEVELS_MAX};

/// Returns whether `name` may be published to.
#[must_use]
#[inline]
pub fn is_topic_name(name: &str) -> bool {
    // One pass decides for printable ASCII.
    let is_plain = |byte: u8| matches!(byte, b' '..=b'~') && byte != b'+' && byte != b'#';
    is_measured(name)
        && (name.bytes().all(is_plain) || (!name.contains(['+', '#']) && is_clean(name)))
}

/// Whether a string is free of control characters and Unicode noncharacters (MQTT 5.0 §1.5.4).
/// libmosquitto and Paho Java drop the connection when they receive one, so subscribers must never
/// be sent any (§5.4.9).
#[must_use]
#[inline]
pub fn is_clean(text: &str) -> bool {
    !text.contains(is_disallowed)
}

/// Whether a topic name or filter must not contain this character.
pub fn is_disallowed(character: char) -> bool {
    let code = u32::from(character);
    character.is_control() || (0xfdd0..=0xfdef).contains(&code) || code & 0xfffe == 0xfffe
}

/// Returns whether `filter`, without a `$share` prefix, may be subscribed to.
#[must_use]
pub fn is_topic_filter(filter: &str) -> bool {
    is_measured(filter) && is_well_formed(filter) && is_clean(filter)
}

/// Whether `filter`, without a `$share` prefix, is one by the rules of MQTT 5.0 §4.7, of whatever
/// length.
pub(crate) fn is_well_formed(filter: &str) -> bool {
    if filter.is_empty() || filter.contains('\0') {
        return false;
    }
    let mut levels = filter.split('/').peekable();
    while let Some(level) = levels.next() {
        let is_fine = match level {
            "#" => levels.peek().is_none(),
            "+" => true,
            _ => !level.contains(['+', '#']),
        };
        if !is_fine {
            return false;
        }
    }
    true
}

/// Splits `$share/GROUP/FILTER`; `None` for the group of another filter.
///
/// `Err` for a shared subscription that is malformed.
///
/// # Errors
/// When group or filter are empty or the group holds a wildcard [MQTT-4.8.2-1, -2].
pub fn split_shared(filter: &str) -> Result<(Option<&str>, &str), MalformedShare> {
    let Some(rest) = filter.strip_prefix("$share/") else {
        return Ok((None, filter));
    };
    match rest.split_once('/') {
        Some((group, inner)) if !group.is_empty() && !inner.is_empty() => {
            if group.contains(['+', '#']) {
                return Err(MalformedShare);
            }
            Ok((Some(group), inner))
        }
        _ => Err(MalformedShare),
    }
}

/// Whether a filter that was checked is that of a shared subscription.
#[must_use]
#[inline]
pub fn is_shared(filter: &str) -> bool {
    filter.starts_with("$share/")
}

/// A `$share` filter without group or filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a shared subscription is $share/GROUP/FILTER")]
pub struct MalformedShare;

/// Returns whether `wanted` is this record key, or a filter that matches it.
#[must_use]
pub fn selects_key(wanted: &str, key: &[u8]) -> bool {
    key == wanted.as_bytes()
        || (std::str::from_utf8(key).is_ok_and(|key| matches(wanted, key))
            && is_topic_filter(wanted))
}

/// Returns whether the filter matches the name. Wildcards do not match a first level that begins
/// with `$` [MQTT-4.7.2-1].
#[must_use]
pub fn matches(filter: &str, name: &str) -> bool {
    if name.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    if filter == name {
        return true;
    }
    let mut names = levels(name);
    for level in levels(filter) {
        if level == b"#" {
            return true;
        }
        match names.next() {
            Some(found) if level == b"+" || level == found => {}
            _ => return false,
        }
    }
    names.next().is_none()
}

/// What each wildcard of a matching filter stands for, in order; `#` for all the rest.
///
/// `None` if the filter does not match.
#[must_use]
pub fn captures<'a>(filter: &str, name: &'a str) -> Option<SmallVec<&'a str, 32>> {
    if name.starts_with('$') && filter.starts_with(['+', '#']) {
        return None;
    }
    let mut found = SmallVec::new();
    let mut rest = Some(name);
    for level in filter.split('/') {
        if level == "#" {
            found.push(rest.unwrap_or_default());
            return Some(found);
        }
        let text = rest?;
        let (first, after) = match text.split_once('/') {
            Some((first, after)) => (first, Some(after)),
            None => (text, None),
        };
        if level == "+" {
            found.push(first);
        } else if level != first {
            return None;
        }
        rest = after;
    }
    rest.is_none().then_some(found)
}

/// Returns whether `wide` matches every name that `narrow` does.
#[must_use]
pub fn covers(wide: &str, narrow: &str) -> bool {
    let mut levels = wide.split('/').zip(narrow.split('/'));
    matches(wide, narrow) && !levels.any(|pair| pair == ("+", "#"))
}

/// Whether two filters or names first differ in a byte that is no wildcard, so that no name matches
/// both. That is much faster than comparing their levels, and excludes most pairs.
pub fn diverge(left: &str, right: &str) -> bool {
    let is_literal = |byte: u8| !matches!(byte, b'+' | b'#');
    let mut pairs = left.bytes().zip(right.bytes());
    let difference = pairs.find(|(left, right)| left != right);
    difference.is_some_and(|(left, right)| is_literal(left) && is_literal(right))
}

/// Returns whether some name is matched by both filters.
#[must_use]
pub fn overlap(left: &str, right: &str) -> bool {
    if diverge(left, right) {
        return false;
    }
    let (mut left, mut right) = (left.split('/'), right.split('/'));
    let mut is_first = true;
    loop {
        let meets = match (left.next(), right.next()) {
            (None, None) => return true,
            (Some("#"), Some(other)) | (Some(other), Some("#")) => {
                // A wildcard in front matches nothing that begins with `$`.
                return !(is_first && other.starts_with('$'));
            }
            (Some("#"), None) | (None, Some("#")) => return true,
            (Some("+"), Some(other)) | (Some(other), Some("+")) => {
                !(is_first && other.starts_with('$'))
            }
            (Some(one), Some(other)) => one == other,
            (None, Some(_)) | (Some(_), None) => false,
        };
        if !meets {
            return false;
        }
        is_first = false;
    }
}

fn is_measured(text: &str) -> bool {
    // A short text cannot have too many levels.
    (1..=TOPIC_BYTES_MAX).contains(&text.len())
        && (text.len() < TOPIC_LEVELS_MAX || levels(text).count() <= TOPIC_LEVELS_MAX)
}

/// Splits bytes, because a search for a character costs more than a whole level.
fn levels(text: &str) -> impl Iterator<Item = &[u8]> {
    text.as_bytes().split(|byte| *byte == b'/')
}

#[cfg(test)]
mod tests {
    use super::{
        MalformedShare, captures, diverge, is_shared, is_topic_filter, is_topic_name, matches,
        overlap, split_shared,
    };
    use crate::testing::{Random, random_filter, random_topic};

    #[test]
    fn filters_that_match_the_same_name_never_diverge() {
        let (mut random, mut diverging_count) = (Random(test_seeds::single(3)), 0);
        for _ in 0..20_000 {
            let [left, right] = [(); 2].map(|()| random_filter(&mut random));
            let name = random_topic(&mut random);
            assert!(
                !(diverge(&left, &name) && matches(&left, &name)),
                "{left} {name}"
            );
            if diverge(&left, &right) {
                assert!(
                    !(matches(&left, &name) && matches(&right, &name)),
                    "{left} {right}"
                );
                diverging_count += 1;
            }
        }
        assert!(diverging_count > 1000);
    }

    #[test]
    fn names_and_filters_are_told_apart() {
        for name in [
            "a",
            "/",
            "/a",
            "a/b",
            "$SYS/x",
            "a//b",
            "ü/β",
            "\u{feff}a b\u{a0}\u{fffd}",
        ] {
            assert!(is_topic_name(name), "{name}");
            assert!(is_topic_filter(name), "{name}");
        }
        for filter in ["#", "+", "+/+", "a/#", "/+", "+/a/#", "a/+/b"] {
            assert!(!is_topic_name(filter), "{filter}");
            assert!(is_topic_filter(filter), "{filter}");
        }
        let deep = "a/".repeat(201);
        let long = "a".repeat(1025);
        for bad in [
            "",
            "#a",
            "a#",
            "+a",
            "a+",
            "a/#/b",
            "##",
            "a/b#",
            "a\0",
            &deep,
            &long,
            "a\r",
            "\ta",
            "a\u{7f}",
            "a\u{9f}",
            "\u{fdd0}",
            "\u{ffff}",
            "\u{1fffe}",
        ] {
            assert!(!is_topic_filter(bad), "{bad}");
            assert!(!is_topic_name(bad), "{bad}");
        }
    }

    #[test]
    fn the_limit_of_levels_holds_for_the_shortest_name() {
        assert!(is_topic_name(&"/".repeat(200)));
        assert!(!is_topic_name(&"/".repeat(201)));
    }

    #[test]
    fn filters_match_as_the_specification_says() {
        for (filter, name, is_match) in [
            ("sport/tennis/player1/#", "sport/tennis/player1", true),
            (
                "sport/tennis/player1/#",
                "sport/tennis/player1/ranking",
                true,
            ),
            ("sport/tennis/player1/#", "sport/tennis/player2", false),
            ("sport/#", "sport", true),
            ("#", "a/b/c", true),
            ("sport/tennis/+", "sport/tennis/player1", true),
            ("sport/tennis/+", "sport/tennis/player1/ranking", false),
            ("sport/+", "sport", false),
            ("sport/+", "sport/", true),
            ("+/+", "/finance", true),
            ("/+", "/finance", true),
            ("+", "/finance", false),
            ("#", "$SYS/x", false),
            ("+/x", "$SYS/x", false),
            ("$SYS/#", "$SYS/x", true),
            ("a/b", "a/B", false),
        ] {
            assert_eq!(matches(filter, name), is_match, "{filter} {name}");
            assert_eq!(
                captures(filter, name).is_some(),
                is_match,
                "{filter} {name}"
            );
            assert!(!is_match || overlap(filter, name), "{filter} {name}");
        }
    }

    #[test]
    fn wildcards_are_captured_in_order() {
        assert_eq!(
            captures("plant/+/+/t", "plant/a/b/t").unwrap()[..],
            ["a", "b"]
        );
        assert_eq!(captures("a/#", "a/b/c").unwrap()[..], ["b/c"]);
        assert_eq!(captures("a/#", "a").unwrap()[..], [""]);
    }

    #[test]
    fn overlapping_filters_have_a_name_in_common() {
        for (left, right, expected) in [
            ("a/+", "+/b", true),
            ("a/#", "a", true),
            ("a/b", "a/c", false),
            ("+/b", "#", true),
            ("$SYS/#", "#", false),
            ("$SYS/#", "+/x", false),
            ("a/+/c", "a/b", false),
        ] {
            assert_eq!(overlap(left, right), expected, "{left} {right}");
            assert_eq!(overlap(right, left), expected, "{right} {left}");
        }
    }

    #[test]
    fn a_shared_subscription_has_a_group_and_a_filter() {
        assert_eq!(split_shared("$share/g/a/+"), Ok((Some("g"), "a/+")));
        assert_eq!(split_shared("a/b"), Ok((None, "a/b")));
        assert_eq!(split_shared("$share/g//"), Ok((Some("g"), "/")));
        assert!(is_shared("$share/g/a") && !is_shared("$shared/g/a") && !is_shared("a"));
        for bad in [
            "$share/",
            "$share/g",
            "$share/g/",
            "$share//a",
            "$share/g+/a",
        ] {
            assert_eq!(split_shared(bad), Err(MalformedShare), "{bad}");
        }
    }
}
