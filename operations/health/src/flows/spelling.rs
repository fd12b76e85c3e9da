//! Whether two names are the same in another spelling.
//!
//! Each flow is compared with many topics, so nothing here allocates.

/// Letters that the longer of two words needs if they differ.
const EDITED_LETTERS_MIN: usize = 4;

/// Whether they differ only in letter case, punctuation, and one typing error in each word.
pub(super) fn is_same(first: &str, second: &str) -> bool {
    let has_same_words = || {
        let mut pairs = words(first).zip(words(second));
        pairs.all(|(left, right)| is_same_word(left, right))
            && words(first).count() == words(second).count()
    };
    (letters(first).eq(letters(second)) || has_same_words()) && numbers(first).eq(numbers(second))
}

/// The same for a topic and a pattern, which may end with `*`.
pub(super) fn is_same_as_pattern(pattern: &str, topic: &str) -> bool {
    let Some(prefix) = pattern.strip_suffix('*') else {
        return is_same(pattern, topic);
    };
    // The rest of the name is free, so a typing error counts only before the pattern's separator.
    let fits = |(end, separator): (usize, &str)| {
        let start = topic.get(..end).unwrap_or_default();
        let may_have_error = prefix.ends_with(separator) || prefix.ends_with(char::is_alphanumeric);
        is_same(prefix, start) && (may_have_error || letters(prefix).eq(letters(start)))
    };
    let word_ends = topic.match_indices(|character: char| !character.is_alphanumeric());
    (topic.get(..prefix.len())).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
        || word_ends.chain([(topic.len(), "")]).any(fits)
}

/// The same for an MQTT topic and a filter. Empty levels do not count.
pub(super) fn is_same_as_filter(filter: &str, topic: &str) -> bool {
    if !filter.contains(['+', '#']) {
        return is_same(filter, topic);
    }
    // Wildcards leave these topics out on purpose.
    if topic.starts_with('$') && !filter.starts_with('$') {
        return false;
    }
    let mut levels = topic.split('/').filter(|level| !level.is_empty());
    for wanted in filter.split('/').filter(|level| !level.is_empty()) {
        if wanted == "#" {
            return true;
        }
        let fits = |level: &str| wanted == "+" || wanted == level || is_same(wanted, level);
        if !levels.next().is_some_and(fits) {
            return false;
        }
    }
    levels.next().is_none()
}

/// Whether they differ at most by two swapped neighbours, or by one letter more or less.
fn is_same_word(first: &str, second: &str) -> bool {
    let pairs = letters(first).zip(letters(second));
    let common_count = pairs.take_while(|(left, right)| left == right).count();
    let left = |skipped: usize| letters(first).skip(common_count + skipped);
    let right = |skipped: usize| letters(second).skip(common_count + skipped);
    let is_swap = || left(0).next() == right(1).next() && left(1).next() == right(0).next();
    let is_edit = left(1).eq(right(0)) || left(0).eq(right(1)) || is_swap() && left(2).eq(right(2));
    let is_long = |word| letters(word).count() >= EDITED_LETTERS_MIN;
    is_edit && (left(0).eq(right(0)) || is_long(first) || is_long(second))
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
