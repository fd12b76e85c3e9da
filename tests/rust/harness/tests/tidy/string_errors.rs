//! The number of `Result<_, String>` in the product's source, which may only fall.
//!
//! A caller can tell such errors apart only by their wording, so new code returns an enum.

use super::{code_of, is_product, production, read, rust_files};

/// Lower it when you remove some. Never raise it.
const STRING_RESULTS_MAX: usize = 968;

/// How far the number may fall before the limit has to follow it.
const SLACK_MAX: usize = 10;

/// The last of the type arguments with which `text` begins.
fn last_argument(text: &str) -> Option<&str> {
    let (mut depth, mut start) = (0_usize, None);
    for (index, sign) in text.char_indices() {
        match sign {
            '<' | '(' | '[' => depth += 1,
            '>' if depth == 0 => return text.get(start?..index),
            '>' | ')' | ']' => depth = depth.saturating_sub(1),
            ',' if depth == 0 => start = Some(index + 1),
            _ => {}
        }
    }
    None
}

fn count_string_results(source: &str) -> usize {
    let code = production(source).lines().map(code_of).collect::<String>();
    let code = code.split_whitespace().collect::<String>();
    let code = code.replace("->", "").replace(",>", ">");
    let code = code.replace("Result::<", "Result<");
    code.match_indices("Result<")
        .filter_map(|(index, name)| last_argument(code.get(index + name.len()..)?))
        .filter(|error| *error == "String")
        .count()
}

#[test]
fn only_results_whose_error_is_a_string_are_counted() {
    let rows = [
        ("fn f() -> Result<(u16, [u8; 4]), String> {}", 1),
        ("type T = Result<Result<Vec<u8>, String>, String>;", 2),
        ("type T = Result<\n    fn() -> u8,\n    String,\n>;", 1),
        ("Ok(all.collect::<Result<Vec<_>, String>>()?)", 1),
        ("type T = Result<BTreeMap<u8, String>, Fault>;", 0),
        ("type T = io::Result<String>; // Result<(), String>", 0),
    ];
    for (source, count) in rows {
        assert_eq!(count_string_results(source), count, "{source}");
    }
}

#[test]
fn the_number_of_string_errors_only_falls() {
    let mut paths = rust_files();
    paths.retain(|path| is_product(path));
    let counts = paths.iter().map(|path| count_string_results(&read(path)));
    let count: usize = counts.sum();
    assert!(
        count <= STRING_RESULTS_MAX,
        "{count} `Result<_, String>`, and the limit is {STRING_RESULTS_MAX}: return an error enum"
    );
    assert!(
        count + SLACK_MAX >= STRING_RESULTS_MAX,
        "lower STRING_RESULTS_MAX to {count}"
    );
}
