//! Which rows of the fleet's list a search finds.
//!
//! Each word must match, in any letter case. A number is a part of many dates, figures and hashes,
//! so those match only from their start, and a number alone matches only the same number.

use crate::limits::HASH_DIGITS_MIN;

/// The words of a search.
#[derive(Clone, Debug)]
pub struct Search {
    words: Vec<String>,
}

/// What can be found of one gateway.
#[derive(Clone, Debug, Default)]
pub struct Searched<'a> {
    /// The names and sentences of its row, of which any part matches.
    pub texts: Vec<&'a str>,
    /// The cells with times and quantities.
    pub figures: Vec<&'a str>,
    /// The name of each transform with a module, and the start of that module's hash.
    pub modules: &'a [(String, String)],
}

impl Search {
    /// `None` if the text has no word.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let words = Vec::from_iter(text.split_whitespace().map(str::to_lowercase));
        (!words.is_empty()).then_some(Self { words })
    }

    /// Whether each word is found.
    #[must_use]
    pub fn matches(&self, searched: &Searched<'_>) -> bool {
        let names = searched.modules.iter().map(|(name, _)| name.as_str());
        let texts = Vec::from_iter(searched.texts.iter().copied().chain(names));
        let texts = texts.join(" ").to_lowercase();
        let figures = searched.figures.join(" ").to_lowercase();
        self.words.iter().all(|word| {
            texts.contains(word)
                || figures.split(' ').any(|part| matches_figure(word, part))
                || (searched.modules.iter()).any(|(_, hash)| matches_hash(word, hash))
        })
    }
}

fn matches_figure(word: &str, figure: &str) -> bool {
    match word.bytes().all(|byte| byte.is_ascii_digit()) {
        true => figure.replace(',', "") == word,
        false => figure.starts_with(word),
    }
}

/// A record has only the start of a hash, and the search may have all of it.
fn matches_hash(word: &str, hash: &str) -> bool {
    word.len().min(hash.len()) >= HASH_DIGITS_MIN
        && (hash.starts_with(word) || word.starts_with(hash))
}

#[cfg(test)]
mod tests {
    use super::{Search, Searched};

    #[test]
    fn a_number_finds_names_but_no_part_of_a_date_or_hash() {
        let modules = [("Redact".to_owned(), "44ab56cd78ef".to_owned())];
        let finds = |site: &str, text: &str| {
            Search::new(text).unwrap().matches(&Searched {
                texts: vec![site, "the disk is full"],
                figures: vec!["order 2027-01-04 01:44:44", "12,445", "44%"],
                modules: &modules,
            })
        };
        assert!(finds("plant-144", "44"));
        for text in ["44", "01", "445", "ab56cd", "disk empty", "44ab56cd79"] {
            assert!(!finds("plant-7", text), "{text}");
        }
        for text in [
            "PLANT full",
            "order 2027-01-04 01:44",
            "12,445",
            "12445",
            "44%",
            "redact",
            "44AB",
            "44ab56cd78ef0123456789",
        ] {
            assert!(finds("plant-7", text), "{text}");
        }
        assert!(Search::new(" ").is_none());
    }
}
