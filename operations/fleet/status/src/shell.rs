//! Completes advised commands, so that they run in the shell of the operator at the centre.

use std::borrow::Cow;

/// The commands that advice names without their argument, and what follows the site's name in it.
const INCOMPLETE: [(&str, &str); 4] = [
    ("apply", ".toml"),
    ("apply --overwrite", ".toml"),
    ("get site", ""),
    ("get status", ""),
];

/// How the operator has called `sluice fleet status`.
#[derive(Clone, Debug, Default)]
pub struct Invocation {
    /// The topic of the status records.
    pub topic: String,
    /// The file of the key that signs orders.
    pub key: Option<String>,
    /// The arguments that say how to reach the centre.
    pub connection: Vec<String>,
}

impl Invocation {
    /// Adds what each `sluice fleet` command in backticks lacks. `site` is safe in a shell.
    pub(crate) fn complete(&self, text: &str, site: &str) -> String {
        let mut completed = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once("`sluice fleet ")
            && let Some((line, after)) = after.split_once('`')
        {
            completed += &format!("{before}`sluice fleet {line}");
            if let Some((_, suffix)) = INCOMPLETE.iter().find(|(known, _)| *known == line) {
                completed += &format!(" {site}{suffix}");
            }
            if let Some(key) = &self.key {
                completed += &format!(" --key {}", quote(key));
            }
            completed += &self.connection_flags();
            completed.push('`');
            rest = after;
        }
        completed + rest
    }

    /// The command that deletes the status record with this key, which is safe in a shell.
    pub(crate) fn removal(&self, key: &str) -> String {
        format!(
            "echo '{{\"key\":\"{key}\",\"value\":null}}' | sluice produce {} -f json{}",
            quote(&self.topic),
            self.connection_flags()
        )
    }

    fn connection_flags(&self) -> String {
        let words = self.connection.iter();
        words.flat_map(|word| [" ".into(), quote(word)]).collect()
    }
}

/// Whether a name from a site is safe in a command that the operator copies.
pub(crate) fn is_plain_name(name: &str) -> bool {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    name.bytes().all(is_legal) && !name.starts_with('-')
}

/// One word of a POSIX shell.
fn quote(word: &str) -> Cow<'_, str> {
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:,=@+".contains(&byte);
    match !word.is_empty() && word.bytes().all(is_safe) {
        true => word.into(),
        false => format!("'{}'", word.replace('\'', "'\\''")).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::Invocation;

    #[test]
    fn commands_for_the_centre_get_the_flags_and_others_do_not() {
        let invocation = Invocation {
            topic: "status".to_owned(),
            key: Some("Ann's keys/fleet.key".to_owned()),
            connection: vec!["--profile".to_owned(), "centre.toml".to_owned()],
        };
        let flags = r"--key 'Ann'\''s keys/fleet.key' --profile centre.toml";
        assert_eq!(
            invocation.complete(
                "`sluice fleet resume a hq`, `sluice doctor` or `sluice fleet apply`.",
                "a"
            ),
            format!(
                "`sluice fleet resume a hq {flags}`, `sluice doctor` or `sluice fleet apply \
                 a.toml {flags}`."
            )
        );
        let removal = invocation.removal("a/1");
        assert!(removal.ends_with("| sluice produce status -f json --profile centre.toml"));
        let text = "`sluice fleet get status a`, `sluice fleet cut";
        assert_eq!(Invocation::default().complete(text, "a"), text);
    }
}
