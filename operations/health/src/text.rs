//! Numbers and untrusted text, as they are shown to an operator.

/// A measured size, such as `24.6 MB`.
pub fn size(bytes: u64) -> String {
    let (unit, factor) = match bytes {
        0..1_000_000 => ("kB", 1000),
        1_000_000..1_000_000_000 => ("MB", 1_000_000),
        _ => ("GB", 1_000_000_000),
    };
    let tenths = bytes
        .rem_euclid(factor)
        .saturating_mul(10)
        .div_euclid(factor);
    format!("{}.{tenths} {unit}", bytes.div_euclid(factor))
}

/// "1 partition", "2 partitions".
pub fn count(number: u64, noun: &str) -> String {
    let ending = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{ending}")
}

/// Such as `14 min`.
pub fn duration(seconds: u64) -> String {
    kafka_lite::duration::format(std::time::Duration::from_secs(seconds))
}

/// Whether a character is white space or has no width, like a byte order mark.
pub fn is_blank(character: char) -> bool {
    character.is_whitespace()
        || matches!(character, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

/// Whether a character can steer a terminal, break a line or reorder the text around it.
pub fn is_terminal_control(character: char) -> bool {
    let is_direction = matches!(
        character,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{206f}'
    );
    character.is_control() || is_direction || matches!(character, '\u{2028}' | '\u{2029}')
}

/// The text on one line, with control characters and invisible characters escaped.
pub fn printable(text: &str) -> String {
    let mut shown = String::new();
    for character in text.chars() {
        if character != ' ' && (is_terminal_control(character) || is_blank(character)) {
            shown.extend(character.escape_default());
        } else {
            shown.push(character);
        }
    }
    shown
}

/// When a mirror tries its link again, in so many seconds.
#[must_use]
pub fn next_attempt(seconds: u64) -> String {
    match seconds {
        0 => "next attempt now".to_owned(),
        _ => format!("next attempt in {}", duration(seconds)),
    }
}
