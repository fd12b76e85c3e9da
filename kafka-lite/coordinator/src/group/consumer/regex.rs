//! Compiles a subscription in RE2/J syntax into a matcher of whole topic names.
//!
//! Topic names are ASCII, so Unicode classes are refused.
//!
//! Source            <https://github.com/google/re2/wiki/Syntax>, against that of `regex-syntax`.

use std::fmt::Write as _;
use std::iter::Peekable;
use std::str::Chars;

use crate::group::limits::REGEX_BYTES_MAX;
use crate::name_pattern::NamePattern;

type Input<'a> = Peekable<Chars<'a>>;

/// # Errors
/// The reason, if the pattern is invalid, unsupported or too large.
pub(super) fn compile(pattern: &str) -> Result<NamePattern, String> {
    NamePattern::new(&translate(pattern), false, REGEX_BYTES_MAX)
}

fn translate(pattern: &str) -> String {
    let (mut input, mut output) = (pattern.chars().peekable(), String::new());
    while let Some(next) = input.next() {
        match next {
            '\\' if input.next_if_eq(&'Q').is_some() => quoted(&mut input, &mut output),
            '\\' => _ = escape(&mut input, &mut output),
            '[' => class(&mut input, &mut output),
            '{' if !is_repetition(input.clone()) => literal(next, &mut output),
            _ => output.push(next),
        }
    }
    output
}

/// Whether `n}`, `n,}` or `n,m}` follows.
fn is_repetition(mut input: Input<'_>) -> bool {
    let has_minimum = input.peek().is_some_and(char::is_ascii_digit);
    while input.next_if(char::is_ascii_digit).is_some() {}
    input.next_if_eq(&',');
    while input.next_if(char::is_ascii_digit).is_some() {}
    has_minimum && input.next() == Some('}')
}

/// Writes a character so that it means itself. `&&`, `--` and `~~` would be operators in a class,
/// and `\<` a word boundary.
fn literal(character: char, output: &mut String) {
    match character.is_ascii_punctuation() {
        true => _ = write!(output, r"\x{:02x}", u32::from(character)),
        false => output.push(character),
    }
}

/// Translates what follows `\Q`, up to `\E` or the end.
fn quoted(input: &mut Input<'_>, output: &mut String) {
    while let Some(next) = input.next() {
        if next == '\\' && input.next_if_eq(&'E').is_some() {
            return;
        }
        literal(next, output);
    }
}

/// Translates what follows a backslash. Returns whether it is one character, and not a class.
fn escape(input: &mut Input<'_>, output: &mut String) -> bool {
    match input.next() {
        Some(next) if next.is_ascii_punctuation() => literal(next, output),
        // With octal escapes allowed, a backreference would pass for one.
        Some('1'..='9') if !input.peek().is_some_and(|next| next.is_digit(8)) => {
            output.push_str(r"\9")
        }
        Some(next) => {
            output.extend(['\\', next]);
            if next == 'x' && input.peek() == Some(&'{') {
                output.extend(input.take_while(|next| *next != '}').chain(['}']));
            }
            return !"dDsSwW".contains(next);
        }
        None => output.push('\\'),
    }
    true
}

/// Translates what follows `[`, up to its `]`.
fn class(input: &mut Input<'_>, output: &mut String) {
    output.push('[');
    output.extend(input.next_if_eq(&'^'));
    let (mut is_first, mut may_start_range, mut ends_range) = (true, false, false);
    while let Some(next) = input.next() {
        let is_character = match next {
            ']' if !is_first => return output.push(']'),
            '-' if may_start_range && input.peek() != Some(&']') => {
                output.push('-');
                (may_start_range, ends_range) = (false, true);
                continue;
            }
            '[' if input.peek() == Some(&':') => {
                output.push('[');
                output.extend(input.take_while(|next| *next != ']').chain([']']));
                false
            }
            '\\' => escape(input, output),
            _ => {
                literal(next, output);
                true
            }
        };
        may_start_range = is_character && !ends_range;
        (is_first, ends_range) = (false, false);
    }
}

#[cfg(test)]
mod tests {
    use super::compile;

    #[test]
    fn matches_whole_names_as_re2_does() {
        let cases = [
            ("site-.*", "site-1", "my-site-1"),
            ("a|ab", "ab", "abc"),
            ("(^a.*)|(^b)", "b", "bb"),
            (r"\Qa.b\E-\d+", "a.b-12", "axb-12"),
            (r"\Qa.", "a.", "ab"),
            (r"[\w-.]+", "a-b.c", "a/"),
            ("[a-c&&b]", "a", "d"),
            ("[a-c~~b]", "b", "d"),
            ("[+--]", "-", "."),
            ("[--.]", ".", "a"),
            ("[a-c-e]", "-", "d"),
            ("[]a]", "a", "b"),
            ("[[a]", "a", "b"),
            ("[^[:digit:]]{2,3}", "abc", "a1"),
            ("(?i)Ab{|x", "X", "ab"),
            (r"\<?a\x{62}\056", "ab.", "abc"),
            ("(?P<name>a)", "a", "aa"),
        ];
        for (pattern, matched, unmatched) in cases {
            let regex = compile(pattern).unwrap_or_else(|reason| panic!("{pattern}: {reason}"));
            assert!(regex.is_match(matched), "{pattern} {matched}");
            assert!(!regex.is_match(unmatched), "{pattern} {unmatched}");
        }
    }

    #[test]
    fn refuses_what_is_invalid_or_too_large() {
        let deep = format!("{}a{}", "(".repeat(100), ")".repeat(100));
        let invalid = ["[", "a)|(b", "*", "\\", "(?=a)", r"(a)\1", "[z-a]", r"\pL"];
        for pattern in invalid
            .into_iter()
            .chain(["(a{1000}){1000}", "(?iu)a", &deep])
        {
            assert!(compile(pattern).is_err(), "{pattern}");
        }
        assert_eq!(compile("(a").unwrap_err(), "unclosed group");
    }
}
