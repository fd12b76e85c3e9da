//! Finds the metrics that the daemon declares, by reading its source.
//!
//! A running broker shows only the metrics of the features that are switched on, so `/metrics`
//! cannot give a complete list. A declaration is a statement with a kind (`Counter`, `Gauge` or
//! `Histogram`) and two string literals, the name and the help. That covers `Family` statics and
//! the rows of `families!` macros. Any other literal that looks like a metric name fails the test,
//! so that a new form of declaration cannot go unnoticed.

use std::collections::BTreeMap;

use crate::{files, read};

const PREFIX: &str = "sluice_";
const KINDS: [&str; 3] = ["Counter", "Gauge", "Histogram"];

/// What is declared beside a metric's name.
pub(crate) struct Metric {
    pub(crate) kind: &'static str,
    pub(crate) help: String,
}

/// Source text up to a semicolon, with the string literals taken out of the code.
#[derive(Default)]
struct Statement {
    code: String,
    literals: Vec<String>,
}

/// Every metric, by name.
pub(crate) fn declared() -> BTreeMap<String, Metric> {
    let mut metrics = BTreeMap::new();
    let mut mentioned = Vec::new();
    for path in files("daemon", ".rs") {
        if path.contains("/tests/") || path.ends_with("tests.rs") {
            continue;
        }
        let text = read(&path);
        let product = text.split("#[cfg(test)]\nmod tests {").next();
        // A macro may add a prefix to the names that follow it, with `concat!`.
        let mut macro_prefix = None;
        for statement in statements(product.unwrap_or_default()) {
            let mut words = statement.code.split(|sign: char| !sign.is_alphanumeric());
            let kind = words.find_map(|word| KINDS.into_iter().find(|kind| *kind == word));
            match (kind, statement.literals.as_slice()) {
                (None, [prefix]) if is_name(prefix) && statement.code.contains("concat!") => {
                    macro_prefix = Some(prefix.clone());
                }
                (Some(kind), [.., name, help]) => {
                    let name = format!("{}{name}", macro_prefix.as_deref().unwrap_or_default());
                    if is_name(&name) {
                        let help = help.clone();
                        metrics.insert(name, Metric { kind, help });
                    }
                }
                _ => {}
            }
            let names = statement.literals.into_iter().filter(|text| is_name(text));
            mentioned.extend(names.map(|name| (path.clone(), name)));
        }
    }
    let faults: Vec<String> = mentioned
        .iter()
        .filter(|(_, name)| !metrics.keys().any(|metric| metric.starts_with(name)))
        .map(|(path, name)| format!("{path}: {name}"))
        .collect();
    assert!(faults.is_empty(), "not declared as a `Family`: {faults:#?}");
    metrics
}

/// Whether the text has the form of a metric name.
pub(crate) fn is_name(text: &str) -> bool {
    let is_allowed = |sign: char| sign.is_ascii_alphanumeric() || sign == '_';
    text.starts_with(PREFIX) && text.chars().all(is_allowed)
}

fn statements(source: &str) -> Vec<Statement> {
    if !source.contains(PREFIX) {
        return Vec::new();
    }
    let source = source.replace("'\"'", "");
    let mut all = Vec::new();
    let mut current = Statement::default();
    let mut signs = source.chars().peekable();
    while let Some(sign) = signs.next() {
        match sign {
            ';' => all.push(std::mem::take(&mut current)),
            '/' if signs.peek() == Some(&'/') => {
                signs.find(|next| *next == '\n');
            }
            '"' => {
                let mut literal = String::new();
                while let Some(next) = signs.next().filter(|next| *next != '"') {
                    if next != '\\' {
                        literal.push(next);
                    } else if signs.peek() == Some(&'\n') {
                        while signs.next_if(char::is_ascii_whitespace).is_some() {}
                    } else {
                        literal.extend(signs.next());
                    }
                }
                current.literals.push(literal);
            }
            _ => current.code.push(sign),
        }
    }
    all
}
