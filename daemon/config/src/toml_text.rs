//! From the bytes of a configuration file to valid TOML, or to the reason why it is not.
//!
//! A file that is valid TOML is never changed. Three faults that cannot change the meaning are
//! repaired: invisible spaces, a dotted key that extends another key (`memory.lock` beside
//! `memory`), and an empty `[mqtt]` beside another. Other syntax errors get a message in terms of
//! what the user probably did.

use health::text::is_blank;
use toml::de::{DeTable, DeValue};

use super::hint;
use super::keys;
use super::load::line_of;
use super::text_file::{INVALID, NOT_UTF8, control_character_error, decode_lossy};

/// The text as valid TOML, with its lines where they were.
///
/// Errors: the number of a line, and what is wrong with it.
pub(super) fn valid_toml(bytes: &[u8]) -> Result<String, (usize, String)> {
    let mut text = decode_lossy(bytes);
    if DeTable::parse(&text).is_err() {
        text = text.lines().map(|line| repair(line) + "\n").collect();
        text = without_empty_mqtt_table(&text);
    }
    let table = DeTable::parse(&text).map_err(|error| {
        let number = error.span().map_or(1, |span| line_of(&text, &span));
        let line = text.lines().nth(number - 1).unwrap_or_default();
        let is_duplicate = is_duplicate_key(&error);
        let name_only = || {
            let key = text.get(error.span()?)?;
            Some(format!(
                "duplicate key: `{key}` is already defined; merge the two definitions"
            ))
        };
        let duplicate = explain_duplicate(&text, number)
            .or_else(name_only)
            .filter(|_| is_duplicate);
        let cause = explain(line.trim()).or(duplicate);
        (
            number,
            cause.unwrap_or_else(|| format!("invalid TOML: {}", error.message())),
        )
    })?;
    let is_utf8 = std::str::from_utf8(bytes).is_ok();
    let mut pending: Vec<_> = table.get_ref().values().filter(|_| !is_utf8).collect();
    while let Some(value) = pending.pop() {
        let inner = value.get_ref();
        if inner.as_str().is_some_and(|text| text.contains(INVALID)) {
            return Err((
                line_of(&text, &value.span()),
                format!("the value {NOT_UTF8}"),
            ));
        } else if let DeValue::Table(table) = inner {
            pending.extend(table.values());
        } else if let DeValue::Array(items) = inner {
            pending.extend(items.iter());
        }
    }
    drop(table);
    Ok(text)
}

/// An export always has this table, and a script may add its rules above or below the export.
fn without_empty_mqtt_table(text: &str) -> String {
    let mut lines = Vec::from_iter(text.lines());
    let mut has_keys_below = false;
    for line in lines.iter_mut().rev() {
        let code = line.trim();
        if code == "[mqtt]" && !has_keys_below {
            *line = "";
        } else if !code.is_empty() && !code.starts_with('#') {
            has_keys_below = !code.starts_with('[');
        }
    }
    lines.join("\n") + "\n"
}

fn repair(line: &str) -> String {
    let visible = line
        .chars()
        .filter(|sign| sign.is_whitespace() || !is_blank(*sign));
    let line: String = visible
        .map(|sign| if sign.is_whitespace() { ' ' } else { sign })
        .collect();
    let extends_a_key = |name: &str| {
        let mut prefixes = name
            .match_indices('.')
            .filter_map(|(end, _)| name.get(..end));
        // A bridge has `forward` and `forward.prefix`.
        name.starts_with("forward.")
            || keys::find(name).is_some() && prefixes.any(|prefix| keys::find(prefix).is_some())
    };
    match line.split_once('=') {
        Some((name, value)) if extends_a_key(name.trim()) => {
            format!("\"{}\" ={value}", name.trim())
        }
        _ => line,
    }
}

/// The parser has no type for this error.
fn is_duplicate_key(error: &toml::de::Error) -> bool {
    error.message().contains("duplicate key")
}

/// What is wrong with a line that is not TOML. Its value is not repeated: it may be a password.
fn explain(line: &str) -> Option<String> {
    let is_of_key = |sign: char| sign.is_ascii_alphanumeric() || "._-".contains(sign);
    let rest = line.trim_start_matches(is_of_key);
    let key = line.strip_suffix(rest).unwrap_or_default();
    let rest = rest.trim_start();
    let value = rest.strip_prefix('=').map(str::trim);
    let pointer =
        hint::for_foreign_key(key, None).map_or_else(String::new, |hint| format!("; {hint}"));
    let code = line.split(" #").next().unwrap_or(line);
    Some(if let Some(reason) = control_character_error(line) {
        format!("the line {reason}")
    } else if code.contains(INVALID) {
        format!("the line {NOT_UTF8}")
    } else if code.contains(['“', '”', '„', '‘', '’', '«', '»']) {
        "typographic (curly) quotes are not TOML; use straight quotes: \"".to_owned()
    } else if line.starts_with(';') || line.starts_with("//") {
        "a comment in TOML begins with #".to_owned()
    } else if line.starts_with('{') || line == "---" || !key.is_empty() && rest.starts_with(':') {
        format!("this looks like YAML or JSON; the file is TOML: key = \"value\"{pointer}")
    } else if key.starts_with("SLUICE_") || key == "export" {
        "this looks like an environment variable; the file is TOML: key = \"value\"".to_owned()
    } else if let Some(value) = value {
        let is_alone_valid = DeTable::parse(&format!("key = {value}")).is_ok();
        if is_alone_valid || value.starts_with(['[', '{', '\'']) {
            return None;
        } else if value.is_empty() {
            format!("`{key}` has no value")
        } else if !value.starts_with('"') {
            format!(
                "the value of `{key}` needs quotes, as in {key} = \"…\"; the file is TOML, not a \
                 properties file{pointer}"
            )
        } else if value.contains('\\') {
            "a backslash begins an escape inside \"…\"; use single quotes".to_owned()
        } else {
            return None;
        }
    } else if !key.is_empty() && !rest.is_empty() && !line.contains('=') {
        format!("`=` is missing; the file is TOML: key = \"value\"{pointer}")
    } else {
        return None;
    })
}

/// The cause if line `number` repeats a key of its table, or opens a table that a dotted key at the
/// top of the file has begun.
fn explain_duplicate(text: &str, number: usize) -> Option<String> {
    fn key_of(line: &str) -> Option<&str> {
        let (key, _) = line.split_once('=').filter(|_| !line.starts_with('#'))?;
        Some(key.trim())
    }
    let mut lines = Vec::from_iter(text.lines().map(str::trim).zip(1_usize..).take(number));
    let (line, _) = lines.pop()?;
    let is_key_line = |(line, _): &&(&str, usize)| !line.starts_with('[');
    if let Some(header) = line.strip_prefix('[') {
        let table = header.split(']').next()?;
        let mut top = lines.iter().take_while(is_key_line);
        return top.find_map(|(line, first)| {
            let key = key_of(line)?;
            let rest = key.strip_prefix(table)?.strip_prefix('.')?;
            Some(format!(
                "duplicate key: line {first} sets `{key}` outside the table [{table}]; move it \
                 into that table as `{rest}`, or add its value to the `{rest}` that is there"
            ))
        });
    }
    let key = key_of(line)?;
    let mut same_table = lines.iter().rev().take_while(is_key_line);
    let (_, first) = same_table.find(|(line, _)| key_of(line) == Some(key))?;
    let advice = match key.rsplit('.').next() {
        Some("rules") => format!("put all rules into one list: {key} = [\"RULE\", \"RULE\"]"),
        Some(_) | None => "keep one of the two lines".to_owned(),
    };
    Some(format!(
        "duplicate key: `{key}` is already set in line {first}; {advice}"
    ))
}

#[cfg(test)]
mod tests {
    use super::valid_toml;

    #[test]
    fn invisible_spaces_and_keys_that_extend_others_are_repaired() {
        let repaired = |text: &str| valid_toml(text.as_bytes()).unwrap();
        assert_eq!(repaired("shards\u{a0}=\u{200b} 1\n"), "shards = 1\n");
        assert_eq!(repaired("a = \"\u{a0}\"\n"), "a = \"\u{a0}\"\n");
        assert_eq!(
            repaired("memory.lock = true\nmemory = 1\n"),
            "\"memory.lock\" = true\nmemory = 1\n"
        );
        repaired("max.connections = 9\nmax.connections.per.ip = 3\n");
        valid_toml(b"shards = 1 # K\xf6ln\n").unwrap();
    }

    #[test]
    fn a_repeated_key_names_both_lines_and_how_to_merge_them() {
        for (text, cause) in [
            (
                "mqtt.rules = 'a'\n\nmqtt.rules = 'b'",
                "line 1; put all rules into one list",
            ),
            (
                "mqtt.rules = 'a'\n\n[mqtt]\nrules = 'b'",
                "line 1 sets `mqtt.rules` outside",
            ),
            ("[[mirror]]\nname = 'a'\nname = 'b'", "line 2; keep one"),
            ("[kafka]\n\n[kafka]", "`kafka` is already defined"),
            ("shards = 1\n\n'shards' = 2", "shards"),
        ] {
            let (number, error) = valid_toml(text.as_bytes()).unwrap_err();
            assert!(number == 3 && error.contains(cause), "{number}: {error}");
        }
    }

    #[test]
    fn a_syntax_error_names_its_line_and_its_cause() {
        let rows: [(&[u8], &str); 10] = [
            ("memory = “130M”".as_bytes(), "curly"),
            (b"memory = 130M", "needs quotes"),
            (b"log.dirs=/var/lib/kafka", "`data.dir`"),
            (b"memory: 130M", "YAML"),
            (b"allow_anonymous true", "`mqtt.anonymous`"),
            (b"; comment", "begins with #"),
            (b"data.dir = \"C:\\data\"", "backslash"),
            (b"memory =", "no value"),
            (b"data.dir = \"K\xf6ln\"", "UTF-8"),
            (b"shards = 2", "duplicate key"),
        ];
        for (line, cause) in rows {
            let (number, error) = valid_toml(&[b"shards = 1\n", line, b"\n"].concat()).unwrap_err();
            assert!(
                number == 2 && error.contains(cause),
                "line {number}: {error}"
            );
        }
    }
}
