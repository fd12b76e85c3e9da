//! `filter`: passes the records for which a comparison holds. `alarm` uses the same comparisons.

use std::cmp::Ordering;

use json_fields::members::Members;
use json_fields::reader::{Parsed, Reader, number_of, text_of, trimmed};

use super::variables::{Policy, Variables};
use super::{BARE_VALUE, Decision, Refusal};

const EXAMPLE: &str = "'temperature > 80'";

/// Whether the result of a comparison satisfies an operator. Values of different kinds have none.
type Test = fn(Option<Ordering>) -> bool;

/// The longer spelling of two comes first.
const OPERATORS: [(&str, Test); 7] = [
    ("==", |order| order.is_some_and(Ordering::is_eq)),
    ("!=", |order| order.is_none_or(Ordering::is_ne)),
    ("<=", |order| order.is_some_and(Ordering::is_le)),
    (">=", |order| order.is_some_and(Ordering::is_ge)),
    ("=", |order| order.is_some_and(Ordering::is_eq)),
    ("<", |order| order.is_some_and(Ordering::is_lt)),
    (">", |order| order.is_some_and(Ordering::is_gt)),
];

const OPERATOR_SIGNS: [char; 4] = ['=', '!', '<', '>'];

/// Opening and closing quotes, including those that word processors put in.
const QUOTES: [[char; 2]; 5] = [['"', '"'], ['\'', '\''], ['“', '”'], ['„', '“'], ['‘', '’']];

/// The right side of a comparison.
#[derive(Debug)]
enum Operand {
    /// Also as an integer if it is one: ids and timestamps exceed the precision of `f64`.
    Number(f64, Option<i128>),
    Text(String),
}

impl Operand {
    fn parse(text: &str) -> Result<Self, String> {
        let quoted = QUOTES.into_iter().find_map(|[opening, closing]| {
            let inner = text.strip_prefix(opening)?.strip_suffix(closing)?;
            (!inner.contains(closing)).then_some(inner)
        });
        let is_special = |sign: char| sign.is_whitespace() || "=!<>\"'&|,".contains(sign);
        match (quoted, number_of(text.as_bytes())) {
            (Some(inner), _) => Ok(Self::Text(inner.to_owned())),
            (None, Some(number)) => Ok(Self::Number(number, text.parse().ok())),
            (None, None) if text.is_empty() || text.contains(is_special) => Err(format!(
                "expected one number, word or quoted text after the operator, got `{text}`"
            )),
            (None, None) => Ok(Self::Text(text.to_owned())),
        }
    }

    fn order_of(&self, text: &[u8]) -> Option<Ordering> {
        match self {
            Self::Text(own) => {
                // Python writes `True`, and a PLC `TRUE`.
                let is_same_truth = text.eq_ignore_ascii_case(own.as_bytes())
                    && (own.eq_ignore_ascii_case("true") || own.eq_ignore_ascii_case("false"));
                (text == own.as_bytes() || is_same_truth).then_some(Ordering::Equal)
            }
            Self::Number(own, own_integer) => {
                let integer = || str::from_utf8(text).ok()?.parse::<i128>().ok();
                let exact = own_integer.and_then(|own| Some(integer()?.cmp(&own)));
                exact.or_else(|| number_of(text)?.partial_cmp(own))
            }
        }
    }
}

/// A path, an operator and an operand.
#[derive(Debug)]
pub(super) struct Comparison {
    /// `None` compares the whole value.
    pub(super) member: Option<Members>,
    test: Test,
    operand: Operand,
    /// Whether a bare number counts as the member.
    takes_bare_number: bool,
    /// Whether the last value was comparable with a number or has passed. `None` if it had nothing
    /// but `null` to compare, or the operand is no number.
    pub(super) has_number: Option<bool>,
}

/// What a comparison has found in a value.
#[derive(Default)]
pub(super) struct Found {
    /// Whether the value has the member.
    is_present: bool,
    /// Whether the comparison holds for anything at the path. `!=` also holds for another kind.
    holds: bool,
    /// Whether it holds for anything that can be compared with the operand; `None` if nothing can.
    pub(super) verdict: Option<bool>,
}

impl Comparison {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let expected = || format!("expected ==, !=, <, <=, > or >= as in {EXAMPLE}, got `{text}`");
        let (path, rest) = text.split_at(text.find(OPERATOR_SIGNS).ok_or_else(expected)?);
        let mut operators = OPERATORS.into_iter();
        let found = operators.find_map(|(sign, test)| Some((sign, test, rest.strip_prefix(sign)?)));
        let (sign, test, operand) = found.ok_or_else(expected)?;
        let operand = Operand::parse(operand.trim())?;
        if sign.starts_with(['<', '>']) && matches!(operand, Operand::Text(_)) {
            return Err(format!("`{sign}` needs a number"));
        }
        let member = (!path.trim().is_empty()).then(|| Members::at_paths([path]));
        Ok(Self {
            member: member.transpose()?,
            test,
            operand,
            takes_bare_number: false,
            has_number: None,
        })
    }

    /// Lets the path `value` also stand for a bare number.
    pub(super) fn with_bare_value(mut self) -> Self {
        let paths = self.member.as_ref().map(Members::paths);
        self.takes_bare_number = matches!(paths, Some([path]) if path == BARE_VALUE);
        self
    }

    /// Errors: it has a path, and the value is not JSON.
    pub(super) fn evaluate(&mut self, value: &[u8], scratch: &mut Vec<u8>) -> Parsed<Found> {
        let mut result = Found::default();
        self.has_number = None;
        let is_whole = matches!(&self.operand, Operand::Text(own) if own.starts_with('['));
        let is_numeric = matches!(self.operand, Operand::Number(..));
        let is_bare_number =
            self.takes_bare_number && number_of(text_of(trimmed(value), scratch)).is_some();
        let mut compare_one = |found: &[u8]| {
            let order = self.operand.order_of(text_of(found, scratch));
            let (holds, is_null) = ((self.test)(order), found == b"null");
            result.is_present = true;
            result.holds |= holds;
            if order.is_some() || !(is_numeric || is_null) {
                result.verdict = result.verdict.max(Some(holds));
            }
            if is_numeric && !is_null {
                self.has_number = self.has_number.max(Some(result.holds || order.is_some()));
            }
        };
        let mut compare = |found: &[u8]| {
            let is_array = found.starts_with(b"[")
                && !is_whole
                && Reader::new(found).documents(Reader::skip).is_ok();
            let mut reader = Reader::new(found);
            if !is_array || each_element(&mut reader, &mut compare_one).is_err() {
                compare_one(found);
            }
        };
        match &mut self.member {
            None => compare(trimmed(value)),
            Some(member) if is_bare_number => {
                member.mark_all_seen();
                compare(trimmed(value));
            }
            Some(member) => member.for_each(value, compare)?,
        }
        Ok(result)
    }
}

#[derive(Debug)]
pub(super) struct Filter {
    pub(super) comparison: Comparison,
    missing: Policy,
    not_json: Policy,
}

impl Filter {
    pub(super) fn new(variables: Variables<'_>) -> Result<Self, String> {
        Ok(Self {
            comparison: variables.required("WHERE", EXAMPLE, Comparison::parse)?,
            missing: variables.optional("MISSING", "drop", Policy::parse)?,
            not_json: variables.optional("NOT_JSON", "reject", Policy::parse)?,
        })
    }

    pub(super) fn decide(&mut self, value: &[u8], scratch: &mut Vec<u8>) -> Decision {
        let Ok(found) = self.comparison.evaluate(value, scratch) else {
            return self.not_json.decide(Refusal::NotJson);
        };
        match (found.is_present, found.holds) {
            (false, _) => self.missing.decide(Refusal::Missing),
            (true, true) => Decision::Pass,
            (true, false) => Decision::Drop,
        }
    }
}

/// Visits a value, or the elements of an array at any depth. An empty array counts as `null`.
fn each_element(reader: &mut Reader<'_>, visit: &mut dyn FnMut(&[u8])) -> Parsed {
    if reader.peek() != Some(b'[') {
        let range = reader.span(Reader::skip)?;
        visit(reader.slice(range));
        return Ok(());
    }
    let mut is_empty = true;
    reader.elements(|reader| {
        is_empty = false;
        each_element(reader, visit)
    })?;
    if is_empty {
        visit(b"null");
    }
    Ok(())
}
