//! Measures JSON text before it is parsed.

/// The characters of JSON text, each with whether it is inside a string.
pub(crate) fn characters(text: &str) -> impl Iterator<Item = (char, bool)> {
    let (mut in_string, mut is_escaped) = (false, false);
    let text = text.trim_start_matches('\u{feff}');
    text.chars().map(move |character| {
        in_string ^= character == '"' && !is_escaped;
        is_escaped = in_string && character == '\\' && !is_escaped;
        (character, in_string)
    })
}

/// Counts the values in JSON text and checks their nesting. An object counts as four, because its
/// map is allocated for eleven members.
pub(crate) fn json_elements(text: &str, depth_max: usize) -> Result<usize, String> {
    let (mut depth, mut elements) = (0_usize, 1);
    for (character, _) in characters(text).filter(|(_, in_string)| !in_string) {
        match character {
            '{' => (depth, elements) = (depth + 1, elements + 4),
            '[' => (depth, elements) = (depth + 1, elements + 1),
            '}' | ']' => depth = depth.saturating_sub(1),
            ',' => elements += 1,
            _ => {}
        }
        if depth > depth_max {
            return Err(format!("it has more than {depth_max} levels of brackets"));
        }
    }
    Ok(elements)
}
