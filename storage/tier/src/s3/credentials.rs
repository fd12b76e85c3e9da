//! AWS's shared credentials file, as people write it: with quotes, comments or `export`.
//!
//! No error quotes the file.

/// Opening and closing quotes. Word processors insert the typographic ones.
const QUOTES: [(char, char); 5] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’'), ('„', '“')];

const COMMENT_MARKS: [&str; 3] = ["#", ";", "//"];

/// An access key, its secret and perhaps a session token.
pub struct Credentials(pub(super) rusty_s3::Credentials);

impl Credentials {
    /// Reads a profile. Keys before the first section belong to `default`, and of a repeated key
    /// the last one counts.
    ///
    /// # Errors
    /// What is missing, or which line cannot be read.
    pub fn parse(text: &str, profile: &str) -> Result<Self, String> {
        let required =
            |name| find(text, profile, name)?.ok_or_else(|| missing(text, profile, name));
        let (key, secret) = (
            required("aws_access_key_id")?,
            required("aws_secret_access_key")?,
        );
        Ok(Self(match find(text, profile, "aws_session_token")? {
            Some(token) => rusty_s3::Credentials::new_with_token(key, secret, token),
            None => rusty_s3::Credentials::new(key, secret),
        }))
    }
}

/// Also the invisible characters that come with text from a web page.
fn is_blank(one: char) -> bool {
    one.is_whitespace() || matches!(one, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

fn trim(text: &str) -> &str {
    text.trim_matches(is_blank)
}

fn is_comment(text: &str) -> bool {
    COMMENT_MARKS.iter().any(|mark| text.starts_with(mark))
}

/// If the line begins a section: whether that is `profile`. AWS's config file has `[profile NAME]`.
fn begins_profile(line: &str, profile: &str) -> Option<bool> {
    let name = trim(trim(line).strip_prefix('[')?.split(']').next()?);
    let short = trim(name.strip_prefix("profile ").unwrap_or(name));
    Some(name == profile || short.trim_matches(['"', '\'']) == profile)
}

fn find<'a>(text: &'a str, profile: &str, name: &str) -> Result<Option<&'a str>, String> {
    let (mut is_inside, mut found) = (profile == "default", None);
    for (number, line) in (1_usize..).zip(text.lines().map(trim)) {
        is_inside = begins_profile(line, profile).unwrap_or(is_inside);
        let line = line.strip_prefix("export ").unwrap_or(line);
        if let Some((key, rest)) = line.split_once(['=', ':'])
            && is_inside
            && trim(key)
                .trim_matches(['"', '\''])
                .eq_ignore_ascii_case(name)
        {
            found = Some(value(trim(rest)).map_err(|why| format!("line {number}: {name} {why}")));
        }
    }
    Ok(found.transpose()?.filter(|value| !value.is_empty()))
}

fn value(text: &str) -> Result<&str, &'static str> {
    let quoted = |(open, close): &(char, char)| Some((text.strip_prefix(*open)?, *close));
    let value = match QUOTES.iter().find_map(quoted) {
        Some((rest, close)) => {
            let (value, after) = rest.split_once(close).ok_or("lacks its closing quote")?;
            let after = trim(after.trim_start_matches(','));
            if !after.is_empty() && !is_comment(after) {
                return Err("has text after its closing quote");
            }
            value
        }
        None => without_comment(text),
    };
    match value.contains(|one: char| one.is_control() || one != ' ' && is_blank(one)) {
        true => Err("contains an invisible character; type it again"),
        false => Ok(value),
    }
}

/// A comment follows a blank, because a secret may contain its mark or begin with it.
fn without_comment(text: &str) -> &str {
    if text
        .split(is_blank)
        .next()
        .is_some_and(|word| COMMENT_MARKS.contains(&word))
    {
        return "";
    }
    let mut splits = text
        .match_indices(is_blank)
        .map(|(at, _)| text.split_at(at));
    let found = splits.find(|(_, rest)| is_comment(trim(rest)));
    found.map_or(text, |(value, _)| value)
}

fn missing(text: &str, profile: &str, name: &str) -> String {
    let sections = text
        .lines()
        .filter_map(|line| begins_profile(line, profile));
    let is_csv = text.to_ascii_lowercase().contains("access key id");
    let cause = match sections.max() {
        Some(false) => ": the file has other profiles only; check tier.credentials.profile",
        None if is_csv || trim(text).starts_with('{') => {
            ": the file looks like a download in CSV or JSON; write lines of the form NAME = VALUE"
        }
        Some(true) | None => "",
    };
    format!("[{profile}] has no {name}{cause}")
}

#[cfg(test)]
mod tests {
    use super::Credentials;

    fn secret(line: &str) -> Result<String, String> {
        let text = format!("[profile \"nas\"] ; ours\nexport AWS_ACCESS_KEY_ID=A\n{line}\n[other]");
        Credentials::parse(&text, "nas").map(|found| found.0.secret().to_owned())
    }

    #[test]
    fn quotes_and_comments_are_no_part_of_a_value() {
        for (written, meant) in [
            ("= a/b+c=", "a/b+c="),
            ("=\"a/b\"", "a/b"),
            (": 'a:b' # it's new", "a:b"),
            ("= “a”", "a"),
            ("= a  # \"new\"", "a"),
            ("= a\t;new", "a"),
            ("= \"a #b\";", "a #b"),
            ("= #a#b;c//d", "#a#b;c//d"),
            ("= two words", "two words"),
            ("=\u{a0}a\u{200b}", "a"),
        ] {
            assert_eq!(
                secret(&format!("aws_secret_access_key {written}")).unwrap(),
                meant
            );
        }
    }

    #[test]
    fn a_refusal_names_the_cause_and_no_secret() {
        for (written, cause) in [
            (
                "\"s3cr3t",
                "line 3: aws_secret_access_key lacks its closing quote",
            ),
            ("'s3cr3t' x", "text after its closing quote"),
            ("s3cr3t\u{200b}x", "invisible"),
            ("# s3cr3t", "[nas] has no aws_secret_access_key"),
        ] {
            let error = secret(&format!("aws_secret_access_key = {written}")).unwrap_err();
            assert!(
                error.contains(cause) && !error.contains("s3cr3t"),
                "{error}"
            );
        }
        for (file, cause) in [
            ("Access key ID,Secret access key\nA,B", "CSV"),
            ("[nas]\naws_access_key_id = A", "tier.credentials.profile"),
        ] {
            assert!(
                Credentials::parse(file, "default")
                    .err()
                    .unwrap()
                    .contains(cause)
            );
        }
    }
}
