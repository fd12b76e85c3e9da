//! Translates Mosquitto's `acl_file` into rules.
//!
//! Source            mosquitto.conf(5), `acl_file`.

use crate::acl::{
    ANONYMOUS, Acl, MQTT_PREFIX, Operation, PatternType, Permission, ResourceType, WILDCARD,
};

/// What a file says.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Import {
    /// The rules.
    pub acls: Vec<Acl>,
    /// Numbers of the lines for anonymous clients, which only some listeners admit.
    pub anonymous_lines: Vec<usize>,
}

/// Reads a whole file.
///
/// # Errors
/// The first line that cannot be translated, with its number.
pub fn parse(text: &str) -> Result<Import, String> {
    let mut import = Import::default();
    let mut user = None;
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        let refused = |reason: &str| format!("line {number}: {reason}");
        let (keyword, rest) = first_word(line);
        let owner = match (keyword, user) {
            _ if line.is_empty() || line.starts_with('#') => continue,
            ("user", _) if rest.is_empty() || rest == WILDCARD => {
                return Err(refused("expected a user name"));
            }
            ("user", _) if rest == ANONYMOUS => {
                return Err(refused(
                    "ANONYMOUS stands for clients without a name; rename the user",
                ));
            }
            ("user", _) => {
                user = Some(rest);
                continue;
            }
            ("topic", _) if rest.contains("%u") || rest.contains("%c") => {
                return Err(refused(
                    "%u and %c would be replaced; use `pattern` if that is meant",
                ));
            }
            ("topic", None) => {
                import.anonymous_lines.push(number);
                ANONYMOUS
            }
            ("topic", Some(user)) => user,
            ("pattern", _) => WILDCARD,
            _ => return Err(refused("expected `user`, `topic` or `pattern`")),
        };
        import
            .acls
            .push(rule(owner, rest).map_err(|reason| refused(&reason))?);
    }
    Ok(import)
}

fn rule(user: &str, text: &str) -> Result<Acl, String> {
    let (permission, operation, filter) = match first_word(text) {
        (filter, "") | ("readwrite", filter) => (Permission::Allow, Operation::All, filter),
        ("read", filter) => (Permission::Allow, Operation::Read, filter),
        ("write", filter) => (Permission::Allow, Operation::Write, filter),
        ("deny", filter) => (Permission::Deny, Operation::All, filter),
        _ => return Err("expected read, write, readwrite or deny before the topic".to_owned()),
    };
    let acl = Acl {
        user: user.into(),
        resource_type: ResourceType::Topic,
        pattern_type: PatternType::Literal,
        name: format!("{MQTT_PREFIX}{filter}").into(),
        host: WILDCARD.into(),
        operation,
        permission,
    };
    acl.check().map(|()| acl)
}

fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once([' ', '\t']).unwrap_or((text, ""));
    (word, rest.trim_start())
}

#[cfg(test)]
mod tests {
    use super::parse;
    use crate::acl::tests::acl;

    #[test]
    fn users_topics_and_patterns_are_translated() {
        let file = "# plant\r\ntopic read $SYS/#\n\nuser ada\n topic a/#\ntopic  deny\ta/b\n\
                    pattern write s/%u\ntopic read x y\n";
        let import = parse(file).unwrap();
        let expected = [
            "allow ANONYMOUS read topic mqtt:$SYS/#",
            "allow ada all topic mqtt:a/#",
            "deny ada all topic mqtt:a/b",
            "allow * write topic mqtt:s/%u",
        ];
        assert_eq!(import.acls[..4], expected.map(acl));
        assert_eq!(&*import.acls[4].name, "mqtt:x y");
        assert_eq!(import.anonymous_lines, [2]);
    }

    #[test]
    fn an_error_names_its_line() {
        for line in [
            "topic rw a",
            "topic",
            "topic a/#/b",
            "topic a/%u",
            "user *",
            "users b",
        ] {
            let error = parse(&format!("user ada\n{line}")).unwrap_err();
            assert!(error.starts_with("line 2: "), "{line}: {error}");
        }
    }
}
