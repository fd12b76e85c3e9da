//! The regular expressions of a JSON schema, each compiled when a record first needs it.
//!
//! An automaton matches in linear time, but has no look-around and grows with each counted
//! repetition. Such patterns go to a backtracking engine for ECMA 262, which only the parser's
//! deadline bounds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use regex_automata::meta;
use regex_automata::nfa::thompson::WhichCaptures;

use crate::limits::PATTERN_BYTES_MAX;

/// Size of an automaton above which backtracking is preferred.
const AUTOMATON_BYTES: usize = 128 << 10;

/// Memory for the states that an automaton builds while it matches, in each direction.
const STATES_BYTES: usize = 16 << 10;

/// White space as ECMA 262 defines it.
const SPACE: &str = r"\t-\r \xa0\u1680\u2000-\u200a\u2028\u2029\u202f\u205f\u3000\ufeff";

/// Java's names for POSIX classes, where Unicode has no such property or a smaller one.
const POSIX_CLASSES: [(&str, &str); 8] = [
    ("{Alnum}", "0-9A-Za-z"),
    ("{Blank}", r" \t"),
    ("{Digit}", "0-9"),
    ("{Graph}", r"\x21-\x7e"),
    ("{Print}", r"\x20-\x7e"),
    ("{Punct}", r"\x21-\x2f\x3a-\x40\x5b-\x60\x7b-\x7e"),
    ("{Space}", r"\t-\r "),
    ("{XDigit}", "0-9A-Fa-f"),
];

enum Matcher {
    Automaton(meta::Regex),
    Backtracking(Box<regress::Regex>),
}

#[derive(Default)]
pub(super) struct Patterns {
    compiled: RefCell<BTreeMap<String, Result<Matcher, String>>>,
    bytes: Cell<usize>,
}

impl Patterns {
    /// About the memory of those that are compiled.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Whether the pattern matches somewhere in the text, or why it is invalid.
    pub(super) fn is_match(&self, pattern: &str, text: &str) -> Result<bool, String> {
        let run = |matcher: &Result<Matcher, String>| match matcher {
            Ok(Matcher::Automaton(regex)) => Ok(regex.is_match(text)),
            Ok(Matcher::Backtracking(regex)) => Ok(regex.find(text).is_some()),
            Err(reason) => Err(format!("the pattern {pattern:.80} is invalid: {reason}")),
        };
        let mut compiled = self.compiled.borrow_mut();
        if let Some(matcher) = compiled.get(pattern) {
            return run(matcher);
        }
        let matcher = self.compile(pattern);
        run(compiled.entry(pattern.to_owned()).or_insert(matcher))
    }

    fn compile(&self, pattern: &str) -> Result<Matcher, String> {
        let left = PATTERN_BYTES_MAX.saturating_sub(self.bytes.get());
        // Without the flag `u`, unknown escapes stand for their letters. So that comes last.
        self.automaton(pattern, left.min(AUTOMATON_BYTES))
            .or_else(|| backtracking(pattern, "u").ok())
            .or_else(|| self.automaton(pattern, PATTERN_BYTES_MAX))
            .map_or_else(|| backtracking(pattern, ""), Ok)
    }

    fn automaton(&self, pattern: &str, bytes_max: usize) -> Option<Matcher> {
        let pattern = with_escapes(pattern, |letter| {
            Some(match letter {
                'd' => "[0-9]".to_owned(),
                'D' => "[^0-9]".to_owned(),
                'w' => "[A-Za-z0-9_]".to_owned(),
                'W' => "[^A-Za-z0-9_]".to_owned(),
                's' => format!("[{SPACE}]"),
                'S' => format!("[^{SPACE}]"),
                'b' | 'B' => format!("(?-u:\\{letter})"),
                _ => return None,
            })
        });
        let config = meta::Config::new()
            .nfa_size_limit(Some(bytes_max))
            .hybrid_cache_capacity(STATES_BYTES)
            .which_captures(WhichCaptures::Implicit)
            .onepass(false)
            .backtrack(false);
        let regex = meta::Builder::new()
            .configure(config)
            .build(&pattern)
            .ok()?;
        self.bytes
            .set(self.bytes.get() + 2 * (regex.memory_usage() + STATES_BYTES));
        Some(Matcher::Automaton(regex))
    }
}

/// Whether a text is a regular expression of ECMA 262.
pub(super) fn is_valid(pattern: &str) -> bool {
    backtracking(pattern, "u").is_ok()
}

/// Also takes the leading flags and the named groups of Python and Java.
fn backtracking(pattern: &str, unicode_flag: &str) -> Result<Matcher, String> {
    let leading = pattern
        .strip_prefix("(?")
        .and_then(|rest| rest.split_once(')'));
    let leading = leading.filter(|(flags, _)| flags.chars().all(|flag| "ims".contains(flag)));
    let (flags, pattern) = leading.unwrap_or(("", pattern));
    let pattern = with_escapes(pattern, |_| None).replace("(?P<", "(?<");
    // These letters mean something in other dialects, so they must not match themselves.
    let is_foreign = |rest: &str| rest.starts_with(|letter| "pPhHQRXG".contains(letter));
    let unicode_flag = if pattern.split('\\').skip(1).any(is_foreign) {
        "u"
    } else {
        unicode_flag
    };
    let regex = regress::Regex::with_flags(&pattern, format!("{flags}{unicode_flag}").as_str());
    regex
        .map(|one| Matcher::Backtracking(Box::new(one)))
        .map_err(|error| error.to_string())
}

/// Replaces escapes. The engines differ in which punctuation may be escaped, and in what that
/// means, so it is given by its code.
fn with_escapes(pattern: &str, replace: impl Fn(char) -> Option<String>) -> String {
    let (mut text, mut letters) = (String::new(), pattern.chars());
    let mut is_in_class = false;
    while let Some(letter) = letters.next() {
        is_in_class = letter == '[' || (is_in_class && letter != ']');
        match (letter == '\\').then(|| letters.next()).flatten() {
            None => text.push(letter),
            Some(sign @ ('p' | 'P')) => {
                let rest = letters.as_str();
                let known = POSIX_CLASSES
                    .iter()
                    .find_map(|(name, ranges)| Some((rest.strip_prefix(name)?, *ranges)));
                letters = known.map_or(rest, |(after, _)| after).chars();
                text.push_str(&match known {
                    None => format!("\\{sign}"),
                    Some((_, ranges)) if sign == 'P' => format!("[^{ranges}]"),
                    Some((_, ranges)) if is_in_class => ranges.to_owned(),
                    Some((_, ranges)) => format!("[{ranges}]"),
                });
            }
            Some('A') => text.push_str("(?-m:^)"),
            Some('z' | 'Z') => text.push_str("(?-m:$)"),
            Some(mark) if mark.is_ascii_punctuation() || mark == ' ' => {
                text.push_str(&format!("\\x{:02x}", u32::from(mark)));
            }
            Some(other) => text.push_str(&replace(other).unwrap_or_else(|| format!("\\{other}"))),
        }
    }
    text
}
