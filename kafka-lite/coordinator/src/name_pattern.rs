//! A client's regular expression over the names of topics or transactions.
//!
//! It runs on a shard, so its work is bounded for all names together: the automaton may fill its
//! cache only a few times. Linear time alone would allow minutes for many names.

use std::cell::{Cell, RefCell};

use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::util::syntax;
use regex_automata::{Anchored, Input};

/// Deeper nesting is refused, because the compiler recurses.
const NESTING_MAX: u32 = 64;

/// Memory for the states that are built while names are matched.
const CACHE_BYTES: usize = 2 << 20;

/// Times that they may be dropped and built anew.
const CACHE_CLEARS_MAX: usize = 3;

/// Matches whole names.
#[derive(Clone, Debug)]
pub(crate) struct NamePattern {
    automaton: Box<DFA>,
    cache: Box<RefCell<Cache>>,
    is_exhausted: Cell<bool>,
}

impl NamePattern {
    /// The error is the reason, if the pattern is invalid or compiles to more than `bytes_max`.
    pub(crate) fn new(pattern: &str, is_unicode: bool, bytes_max: usize) -> Result<Self, String> {
        let flags = pattern
            .split("(?")
            .skip(1)
            .filter_map(|rest| rest.split([':', ')']).next());
        let flags: String = flags.filter(|one| !one.contains('<')).collect();
        // RE2 has neither, and they would undo the next rule.
        if flags.contains(['u', 'x']) {
            return Err("unrecognized flag".to_owned());
        }
        // Folding the case of one Unicode class takes milliseconds.
        let is_unicode = is_unicode && !flags.contains('i');
        let config = syntax::Config::new()
            .unicode(is_unicode)
            .utf8(false)
            .octal(true);
        // On its own first: `a)|(b` would be valid in parentheses.
        syntax::parse_with(pattern, &config.nest_limit(NESTING_MAX)).map_err(|error| {
            let text = error.to_string();
            let reason = text.lines().last().unwrap_or_default();
            reason.trim_start_matches("error: ").to_owned()
        })?;
        let program = thompson::Config::new()
            .nfa_size_limit(Some(bytes_max))
            .which_captures(WhichCaptures::None)
            .utf8(false);
        let limits = DFA::config()
            .cache_capacity(CACHE_BYTES)
            .minimum_cache_clear_count(Some(CACHE_CLEARS_MAX))
            .unicode_word_boundary(true);
        let automaton = DFA::builder()
            .syntax(config)
            .thompson(program)
            .configure(limits)
            .build(&format!(r"(?:{pattern})\z"))
            .map_err(|_| format!("it compiles to more than {bytes_max} bytes"))?;
        Ok(Self {
            cache: Box::new(RefCell::new(automaton.create_cache())),
            automaton: Box::new(automaton),
            is_exhausted: Cell::new(false),
        })
    }

    /// The results hold only if [`Self::is_exhausted`] is false afterwards.
    pub(crate) fn is_match(&self, name: &str) -> bool {
        if self.is_exhausted() {
            return false;
        }
        let mut cache = self.cache.borrow_mut();
        let found = self
            .automaton
            .try_search_fwd(&mut cache, &Input::new(name).anchored(Anchored::Yes));
        self.is_exhausted.set(found.is_err());
        matches!(found, Ok(Some(_)))
    }

    /// Whether the names so far have taken too much work.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.is_exhausted.get()
    }
}
