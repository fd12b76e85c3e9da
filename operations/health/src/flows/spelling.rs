//! Whether two names differ as by a typing error.
//!
//! Names that differ on purpose must not count: `line-1` and `line-2`, `tankA` and `tankB`, `north`
//! and `south`, `NBIRTH` and `DBIRTH`.

/// Characters by which two names may differ in all, apart from letter case and punctuation.
const EDITS_MAX: usize = 2;

/// Whether they differ at most in letter case, punctuation, and a character or two of long words.
pub(super) fn is_similar(first: &str, second: &str) -> bool {
    // Each edit causes at most two of them. This rejects most pairs without an allocation.
    if unpaired_letters(first, second) > 2 * EDITS_MAX || !numbers(first).eq(numbers(second)) {
        return false;
    }
    let first = words(first);
    let second = words(second);
    if first.concat() == second.concat() {
        return !first.is_empty();
    }
    let pairs = first.iter().zip(&second);
    let edits: Option<usize> = pairs.map(|(left, right)| typing_edits(left, right)).sum();
    first.len() == second.len() && edits.is_some_and(|edits| edits <= EDITS_MAX)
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
    let length = first.len().max(second.len());
    let has_same_initial = first.chars().next() == second.chars().next();
    let edits_max = match length {
        8.. if has_same_initial => 2,
        4.. if has_same_initial => 1,
        6.. if first.len() != second.len() => 1,
        _ => 0,
    };
    Some(strsim::osa_distance(first, second)).filter(|edits| *edits <= edits_max)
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

/// Its words of letters, in lower case. A capital after a small letter begins a word.
fn words(name: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    let mut previous = ' ';
    for character in name.chars() {
        let is_in_word =
            previous.is_alphabetic() && !(previous.is_lowercase() && character.is_uppercase());
        match words.last_mut() {
            _ if !character.is_alphabetic() => {}
            Some(word) if is_in_word => word.extend(character.to_lowercase()),
            Some(_) | None => words.push(character.to_lowercase().collect()),
        }
        previous = character;
    }
    words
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
