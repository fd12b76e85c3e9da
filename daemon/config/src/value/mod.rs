//! One parser for each kind of value, shared by flags, variables, configuration keys and files.
//!
//! An ordinary spelling gives the value. An ambiguous one gives an error that names the cause.
//! Errors are phrases that follow the name of the key or flag, as in "memory: expected a size".

mod address;
mod kafka;
mod path;
mod quantity;
mod word;

use health::text::{is_blank, printable};
use security::acl::USER_PREFIX;
use security::principal;

pub use address::{
    ADMIN, HIDDEN, KAFKA, MQTT, Protocol, RPC, Url, WEBSOCKET, broker_addresses, is_address_key,
    listen_address, remote_address, url, without_secrets,
};
pub use kafka::kafka_value;
pub use path::path;
pub use quantity::{duration, format_size, milliseconds, number, size};
pub use word::{LogEnd, boolean, is_word, log_end, one_of, start, unless};

/// Opening and closing quotes that a value may still carry: `docker --env-file` keeps them, and
/// word processors replace them.
const QUOTES: [(char, char); 5] = [('"', '"'), ('\'', '\''), ('“', '”'), ('„', '“'), ('‘', '’')];

/// The value without the white space and the one pair of quotes around it.
pub fn clean(text: &str) -> &str {
    let text = text.trim_matches(is_blank);
    let unquoted = QUOTES.iter().find_map(|(open, close)| {
        let inner = text.strip_prefix(*open)?.strip_suffix(*close)?;
        (!inner.contains(*close)).then_some(inner)
    });
    unquoted.map_or(text, |inner| inner.trim_matches(is_blank))
}

/// The items of `a, b`, `a;b`, one item per line, or `["a", "b"]`. Empty items are dropped.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    split_list(text, &[',', ';', '\n'])
}

/// The names in `User:a;User:b`, without `User:`.
///
/// # Errors
/// There is none, or one is a distinguished name.
pub fn users(text: &str) -> Result<Vec<String>, String> {
    let mut names = Vec::new();
    for user in split_list(text, &[';', '\n']).flat_map(principal::split_users) {
        let user = clean(&user);
        let name = clean(user.strip_prefix(USER_PREFIX).unwrap_or(user));
        principal::check_user(name).map_err(|reason| printable(&reason))?;
        names.push(name.to_owned());
    }
    match names.is_empty() {
        true => Err("expected user names, as in User:ada;User:bob, or none".to_owned()),
        false => Ok(names),
    }
}

fn split_list<'a>(text: &'a str, separators: &'static [char]) -> impl Iterator<Item = &'a str> {
    let text = clean(text);
    let array = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    // `[::1]` is an address, not an array.
    let array = array.filter(|inner| inner.contains(['"', '\'']) || !inner.contains("::"));
    let items = array.unwrap_or(text).split(separators);
    items.map(clean).filter(|item| !item.is_empty())
}

/// The error for a value that is not of the expected kind.
pub fn expected(what: &str, text: &str) -> String {
    if clean(text).is_empty() {
        return format!("expected {what}, got an empty value");
    }
    let shown = match text.contains("://") {
        true => printable(&without_secrets(text)),
        false => printable(text),
    };
    match placeholder(text) {
        Some(cause) => format!("expected {what}, got `{shown}`: {cause}"),
        None => format!("expected {what}, got `{shown}`"),
    }
}

/// Why a value looks like a template that was never filled in, if it does.
pub fn placeholder(text: &str) -> Option<&'static str> {
    let mut after_dollar = text.split('$').skip(1);
    let starts_name = |sign: char| sign.is_ascii_alphabetic() || "{(_".contains(sign);
    if after_dollar.any(|rest| rest.starts_with(starts_name)) {
        Some("the variable was not expanded; write its value")
    } else if text.contains("{{") || text.contains('<') && text.contains('>') {
        Some("replace the placeholder with a value")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::{clean, expected, list};

    #[test]
    fn spaces_and_quotes_around_a_value_are_dropped() {
        for text in [
            "a b",
            " a b\r",
            "\"a b\"",
            "'a b' ",
            "“a b”",
            "\u{feff}a b\u{a0}",
        ] {
            assert_eq!(clean(text), "a b", "{text:?}");
        }
        assert_eq!(clean("\"a\", \"b\""), "\"a\", \"b\"");
    }

    #[test]
    fn lists_have_several_spellings() {
        for text in [
            "a,b",
            " a, b, ",
            "a;b",
            "a\r\nb\r\n",
            "[\"a\", 'b']",
            "[a,b]",
            "\"a,b\"",
        ] {
            assert_eq!(list(text).collect::<Vec<_>>(), ["a", "b"], "{text:?}");
        }
        assert_eq!(list("[::1],[::2]").collect::<Vec<_>>(), ["[::1]", "[::2]"]);
    }

    #[test]
    fn an_error_is_one_line_and_names_a_placeholder() {
        assert_eq!(
            expected("a size", " "),
            "expected a size, got an empty value"
        );
        assert_eq!(expected("a size", "1\n2"), "expected a size, got `1\\n2`");
        assert!(expected("a size", "${MEMORY}").ends_with("not expanded; write its value"));
        assert!(expected("a size", "{{ memory }}").contains("placeholder"));
    }
}
