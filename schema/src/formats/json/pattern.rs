//! Whether a schema's patterns match in linear time and bounded memory.
//!
//! The library's regular expressions build their automata while they match, up to megabytes each.
//! So each automaton is explored here first, in both directions, under one budget.

use std::collections::BTreeSet;

use regex_automata::Input;
use regex_automata::hybrid::dfa::DFA;
use regex_automata::nfa::thompson;
use regex_automata::util::syntax;
use serde_json::Value;

use super::link::Linked;
use crate::limits::PATTERN_BYTES_MAX;

/// What is withheld from the library if [`check`] fails.
pub(super) const KEYWORDS: [&str; 4] = [
    "pattern",
    "patternProperties",
    "$dynamicRef",
    "$recursiveRef",
];

/// Memory of a compiled pattern apart from its automata.
const PATTERN_OVERHEAD_BYTES: usize = 4096;

const PATTERN_LENGTH_MAX: usize = 1024;

/// The memory that the patterns take, or why the schema cannot validate.
pub(super) fn check(linked: &Linked) -> Result<usize, String> {
    let mut bytes = 0;
    for node in linked.places.iter().filter_map(|place| linked.at(place)) {
        if node
            .value
            .get("$dynamicRef")
            .or_else(|| node.value.get("$recursiveRef"))
            .is_some()
        {
            return Err("dynamic references are not supported".to_owned());
        }
        let names = node
            .value
            .get("patternProperties")
            .and_then(Value::as_object);
        let names = names
            .into_iter()
            .flat_map(|names| names.keys().map(String::as_str));
        for pattern in node
            .value
            .get("pattern")
            .and_then(Value::as_str)
            .into_iter()
            .chain(names)
        {
            let unsupported = |reason| format!("the pattern {pattern:.80} {reason}");
            if pattern.len() > PATTERN_LENGTH_MAX {
                return Err(unsupported("is too long"));
            }
            for is_reverse in [false, true] {
                let left = PATTERN_BYTES_MAX.saturating_sub(bytes);
                bytes += automaton_bytes(&ascii_classes(pattern), is_reverse, left)
                    .map_err(unsupported)?;
            }
        }
    }
    Ok(bytes)
}

/// In JSON Schema these classes are ASCII, and so much smaller.
fn ascii_classes(pattern: &str) -> String {
    let (mut text, mut letters) = (String::new(), pattern.chars());
    while let Some(letter) = letters.next() {
        match (letter, (letter == '\\').then(|| letters.next()).flatten()) {
            (_, Some('d')) => text.push_str("[0-9]"),
            (_, Some('D')) => text.push_str("[^0-9]"),
            (_, Some('w')) => text.push_str("[A-Za-z0-9_]"),
            (_, Some('W')) => text.push_str("[^A-Za-z0-9_]"),
            (_, Some(boundary @ ('b' | 'B'))) => text.push_str(&format!("(?-u:\\{boundary})")),
            (letter, escaped) => text.extend([letter].into_iter().chain(escaped)),
        }
    }
    text
}

fn automaton_bytes(
    pattern: &str,
    is_reverse: bool,
    bytes_max: usize,
) -> Result<usize, &'static str> {
    const TOO_LARGE: &str = "needs too much memory";
    let hir =
        syntax::parse(pattern).map_err(|_| "is invalid, or uses look-around or back-references")?;
    let config = thompson::Config::new()
        .reverse(is_reverse)
        .nfa_size_limit(Some(bytes_max));
    let config = config.which_captures(thompson::WhichCaptures::None);
    let nfa = thompson::Compiler::new()
        .configure(config)
        .build_from_hir(&hir)
        .map_err(|_| TOO_LARGE)?;
    let fixed_bytes = PATTERN_OVERHEAD_BYTES + nfa.memory_usage();
    let config = DFA::config().cache_capacity(bytes_max.saturating_sub(fixed_bytes));
    let built = DFA::builder()
        .configure(config.minimum_cache_clear_count(Some(0)))
        .build_from_nfa(nfa);
    let dfa = built.map_err(|_| TOO_LARGE)?;
    let mut cache = dfa.create_cache();
    // A search backwards begins where a match ends.
    let anchored = if is_reverse {
        regex_automata::Anchored::Yes
    } else {
        regex_automata::Anchored::No
    };
    let start = dfa.start_state_forward(&mut cache, &Input::new("").anchored(anchored));
    let mut pending = vec![start.map_err(|_| TOO_LARGE)?];
    let mut seen = BTreeSet::new();
    while let Some(state) = pending.pop() {
        for byte in dfa
            .byte_classes()
            .representatives(..)
            .filter_map(|unit| unit.as_u8())
        {
            let next = dfa
                .next_state(&mut cache, state, byte)
                .map_err(|_| TOO_LARGE)?;
            if !next.is_dead() && !next.is_quit() && seen.insert(next) {
                pending.push(next);
            }
        }
    }
    Ok(fixed_bytes + cache.memory_usage())
}
