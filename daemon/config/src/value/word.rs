//! Values that are one of a few words. Letter case and the separators `-`, `_`, `.` do not count.

use super::{clean, expected};

/// What people write for a feature or a limit that is switched off; -1 is Kafka's spelling.
const OFF: [&str; 9] = [
    "off",
    "false",
    "no",
    "none",
    "disabled",
    "never",
    "unlimited",
    "infinite",
    "forever",
];

/// One of the two ends of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogEnd {
    /// The oldest record.
    Earliest,
    /// The offset that the next record gets.
    Latest,
}

/// Whether the text is a spelling of the word.
pub fn is_word(text: &str, word: &str) -> bool {
    fn letters(text: &str) -> impl Iterator<Item = char> {
        // A sign in front is no separator: -1 is not 1.
        let signs = text.char_indices();
        let kept = signs.filter(|(index, sign)| *index == 0 || !"-_. ".contains(*sign));
        kept.map(|(_, sign)| sign.to_ascii_lowercase())
    }
    letters(clean(text)).eq(letters(word))
}

/// The value that belongs to one of the words.
///
/// # Errors
/// A list of the words.
pub fn one_of<T: Copy>(text: &str, words: &[(&str, T)]) -> Result<T, String> {
    let found = words.iter().find(|(word, _)| is_word(text, word));
    found.map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
        match names.split_last() {
            Some((last, others)) if !others.is_empty() => {
                expected(&format!("{} or {last}", others.join(", ")), text)
            }
            _ => expected(&names.concat(), text),
        }
    })
}

/// Reads `true`, `yes`, `on` or `1`, and their opposites.
///
/// # Errors
/// What is expected.
pub fn boolean(text: &str) -> Result<bool, String> {
    match clean(text).to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" | "enable" | "enabled" => Ok(true),
        "false" | "no" | "n" | "off" | "0" | "disable" | "disabled" => Ok(false),
        _ => Err(expected("true or false", text)),
    }
}

/// `None` for the word (`auto`, `off`, `any`), otherwise the result of the parser.
///
/// # Errors
/// The error of the parser.
pub fn unless<T>(
    word: &str,
    text: &str,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    let is_synonym = match word {
        "off" => clean(text) == "-1" || OFF.iter().any(|off| is_word(text, off)),
        "any" => clean(text) == "*",
        _ => false,
    };
    if is_synonym || is_word(text, word) {
        return Ok(None);
    }
    parse(text).map(Some)
}

/// Reads the words that Kafka, kcat and rpk have for the ends of a partition.
pub fn log_end(text: &str) -> Option<LogEnd> {
    match clean(text).to_ascii_lowercase().as_str() {
        "start" | "earliest" | "oldest" | "beginning" | "smallest" => Some(LogEnd::Earliest),
        "end" | "latest" | "newest" | "largest" => Some(LogEnd::Latest),
        _ => None,
    }
}

/// Reads where a reader starts.
///
/// # Errors
/// The text names neither end.
pub fn start(text: &str) -> Result<LogEnd, String> {
    log_end(text).ok_or_else(|| expected("earliest or latest", text))
}

#[cfg(test)]
mod tests {
    use super::{LogEnd, boolean, log_end, one_of, unless};

    #[test]
    fn words_match_in_any_case_and_with_any_separator() {
        let words = [("SSL", 1), ("SASL_SSL", 2), ("drop_oldest", 3)];
        for (text, value) in [("ssl", 1), (" sasl-ssl", 2), ("DropOldest", 3)] {
            assert_eq!(one_of(text, &words), Ok(value));
        }
        let error = "expected SSL, SASL_SSL or drop_oldest, got `tls`";
        assert_eq!(one_of("tls", &words), Err(error.to_owned()));
        assert_eq!(log_end("EARLIEST"), Some(LogEnd::Earliest));
        assert_eq!(log_end("Latest"), Some(LogEnd::Latest));
    }

    #[test]
    fn switches_have_the_usual_spellings() {
        for (yes, no) in [("True", "FALSE"), ("yes", "no"), ("on", "off"), ("1", "0")] {
            assert_eq!((boolean(yes), boolean(no)), (Ok(true), Ok(false)));
        }
        boolean("-1").unwrap_err();
        for text in ["OFF", "false", "none", "-1"] {
            assert_eq!(unless("off", text, |_| Ok(())), Ok(None), "{text}");
        }
        assert_eq!(unless("off", "1", |_| Ok(())), Ok(Some(())));
        assert_eq!(unless("auto", "off", |_| Ok(())), Ok(Some(())));
    }
}
