//! Whether two names differ as by a typing error.
//!
//! Names that differ on purpose must not count: `line-1` and `line-2`, `tankA` and `tankB`, `north`
//! and `south`, `NBIRTH` and `DBIRTH`.

/// Characters by which two names may differ in all, apart from letter case and punctuation.
const EDITS_MAX: usize = 2;

/// Whether they differ at most in letter case, punctuation, and a character or two of long words.
/// Each idle flow is compared with each topic, so most pairs must cost no allocation.
pub(super) fn is_similar(first: &str, second: &str) -> bool {
    // Each edit causes at most two of them.
    if unpaired_letters(first, second) > 2 * EDITS_MAX || !numbers(first).eq(numbers(second)) {
        return false;
    }
    if letters(first).eq(letters(second)) {
        return letters(first).next().is_some();
    }
    let pairs = words(first).zip(words(second));
    let edits: Option<usize> = pairs.map(|(left, right)| typing_edits(left, right)).sum();
    edits.is_some_and(|edits| edits <= EDITS_MAX) && words(first).count() == words(second).count()
}

/// The same for a topic and a pattern, which may end with `*`.
pub(super) fn is_similar_to_pattern(pattern: &str, topic: &str) -> bool {
    let Some(prefix) = pattern.strip_suffix('*') else {
        return is_similar(pattern, topic);
    };
    let may_end_in_word = prefix.ends_with(char::is_alphanumeric);
    let lengths = prefix.len().saturating_sub(EDITS_MAX + 1)..=prefix.len() + EDITS_MAX;
    let mut cuts = lengths.filter_map(|length| topic.split_at_checked(length));
    cuts.any(|(start, rest)| {
        (may_end_in_word || !rest.starts_with(char::is_alphanumeric)) && is_similar(prefix, start)
    })
}

/// The same for an MQTT topic and a filter, level by level. A stray `/` is a typing error too.
pub(super) fn is_similar_to_filter(filter: &str, topic: &str) -> bool {
    // Wildcards leave these topics out on purpose.
    if topic.starts_with('$') && !filter.starts_with('$') {
        return false;
    }
    let mut levels = topic.split('/').filter(|level| !level.is_empty());
    for wanted in filter.split('/').filter(|level| !level.is_empty()) {
        if wanted == "#" {
            return true;
        }
        let fits = |level: &str| wanted == "+" || wanted == level || is_similar(wanted, level);
        if !levels.next().is_some_and(fits) {
            return false;
        }
    }
    levels.next().is_none()
}

/// The edits between two words, unless they are too many for a typing error.
fn typing_edits(first: &str, second: &str) -> Option<usize> {
    let Some(difference) = first_difference(first, second) else {
        return Some(0);
    };
    let first_length = letters(first).count();
    let second_length = letters(second).count();
    let edits_max = match first_length.max(second_length) {
        // As in `TANKA` and `TANKB`, or `state` and `stats`.
        length if first_length == second_length && difference + 1 == length => return None,
        8.. if difference > 0 => 2,
        4.. if difference > 0 => 1,
        6.. if first_length != second_length => 1,
        _ => return None,
    };
    let edits = strsim::osa_distance(&first.to_lowercase(), &second.to_lowercase());
    (edits <= edits_max).then_some(edits)
}

/// The index of the first letter in which two words differ, apart from its case.
fn first_difference(first: &str, second: &str) -> Option<usize> {
    let pairs = letters(first).zip(letters(second));
    let common_length = pairs.take_while(|(left, right)| left == right).count();
    let has_more = |word| letters(word).nth(common_length).is_some();
    (has_more(first) || has_more(second)).then_some(common_length)
}

/// The ASCII letters that one name has more often than the other, in any case and order.
fn unpaired_letters(first: &str, second: &str) -> usize {
    let mut surpluses = [0_isize; 26];
    for (name, step) in [(first, 1), (second, -1)] {
        for byte in name.bytes() {
            let place = byte.to_ascii_lowercase().wrapping_sub(b'a');
            if let Some(surplus) = surpluses.get_mut(usize::from(place)) {
                *surplus += step;
            }
        }
    }
    surpluses.into_iter().map(isize::unsigned_abs).sum()
}

fn numbers(name: &str) -> impl Iterator<Item = &str> {
    let pieces = name.split(|character: char| !character.is_ascii_digit());
    pieces.filter(|piece| !piece.is_empty())
}

/// Its letters, in lower case.
fn letters(name: &str) -> impl Iterator<Item = char> {
    let letters = name.chars().filter(|character| character.is_alphabetic());
    letters.flat_map(char::to_lowercase)
}

/// Its words of letters. A capital after a small letter begins a word.
fn words(mut name: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        name = name.trim_start_matches(|character: char| !character.is_alphabetic());
        let mut previous = ' ';
        let end = name.find(|character: char| {
            let is_new_word = previous.is_lowercase() && character.is_uppercase();
            previous = character;
            is_new_word || !character.is_alphabetic()
        });
        let (word, rest) = name.split_at(end.unwrap_or(name.len()));
        name = rest;
        (!word.is_empty()).then_some(word)
    })
}

#[cfg(test)]
mod tests {
    use super::{is_similar_to_filter, is_similar_to_pattern};

    #[test]
    fn names_that_differ_on_purpose_are_not_similar() {
        for (pattern, topic) in [
            ("line-2", "line-1"),
            ("line-a", "line-b"),
            ("line-2*", "line-1.power"),
            ("line-1", "line-10"),
            ("tankA", "tankB"),
            ("TANKA", "TANKB"),
            ("state", "stats"),
            ("plant-north", "plant-south"),
            ("northern", "southern"),
            ("temperatureMin", "temperatureMax"),
            ("alarms", "debug"),
            ("state", "status"),
            ("input", "output"),
            ("readings", "readings.clean"),
            ("plant.*", "planning"),
            ("to.plant-7", "from.plant-7"),
            ("*", "readings"),
        ] {
            assert!(!is_similar_to_pattern(pattern, topic), "{pattern} {topic}");
        }
        for (filter, topic) in [
            ("spBv1.0/+/DBIRTH/#", "spBv1.0/plant/NBIRTH/edge"),
            ("plant/+/set", "plant/boiler/get"),
            ("plant/+/alarm", "plant/boiler/temperature"),
            ("plant/+/alarm", "plant/boiler/alarm/count"),
            ("plant/+/alarm", "plant/boiler"),
            ("hall-2/#", "hall-1/power"),
            ("#", "$SYS/broker/uptime"),
        ] {
            assert!(!is_similar_to_filter(filter, topic), "{filter} {topic}");
        }
    }

    #[test]
    fn typing_errors_are_similar() {
        for (pattern, topic) in [
            ("alrams", "alarms"),
            ("alarm", "alarms"),
            ("alarns", "alarms"),
            ("mqtt", "mqt"),
            ("Sensor-Data", "sensor_data"),
            ("sensorData", "sensor.data"),
            ("sensr.*", "sensor.7"),
            ("Sensor*", "sensors"),
            ("to.plant7", "to.plant-7"),
            ("tempratur", "temperature"),
            ("eadings", "readings"),
        ] {
            assert!(is_similar_to_pattern(pattern, topic), "{pattern} {topic}");
        }
        for (filter, topic) in [
            ("Meters/#", "meters/7/power"),
            ("meter/+/power", "meters/7/power"),
            ("meters/+/pwoer", "meters/7/power"),
            ("/meters/#", "meters/7"),
            ("meters/+", "meters/7/"),
            ("zähler/#", "Zähler/7"),
        ] {
            assert!(is_similar_to_filter(filter, topic), "{filter} {topic}");
        }
    }
}
