//! User names as Kafka's operators write them, and those that would name nobody here.
//!
//! Kafka's principal of a client certificate is its whole distinguished name. Here it is the common
//! name, so a distinguished name is refused instead of being stored without effect.
//!
//! Source            RFC 4514, and the forms that Java and OpenSSL print.

use crate::acl::USER_PREFIX;

/// Attribute types of distinguished names.
const ATTRIBUTES: [&str; 17] = [
    "CN",
    "OU",
    "O",
    "L",
    "ST",
    "S",
    "C",
    "DC",
    "UID",
    "STREET",
    "E",
    "EMAILADDRESS",
    "SERIALNUMBER",
    "SN",
    "GN",
    "TITLE",
    "SUBJECT",
];

/// The attributes of a distinguished name, with their values; none for an ordinary name.
fn attributes(name: &str) -> impl Iterator<Item = (&str, &str)> {
    // OpenSSL's old form starts with a slash; elsewhere a slash is an ordinary character.
    let has_slashes = name.starts_with('/');
    let parts = name.split(move |sign| matches!(sign, ',' | '+') || has_slashes && sign == '/');
    let pairs = parts.filter_map(|part| part.split_once('='));
    pairs
        .map(|(kind, value)| (kind.trim(), value.trim()))
        .filter(|(kind, value)| {
            let number = kind.trim_start_matches("OID.");
            let is_number = number.matches('.').count() >= 3
                && number
                    .chars()
                    .all(|sign| sign == '.' || sign.is_ascii_digit());
            let is_known = ATTRIBUTES
                .iter()
                .any(|known| known.eq_ignore_ascii_case(kind));
            (is_known || is_number) && !value.is_empty()
        })
}

/// Checks that a name without `User:` is that of one user.
///
/// # Errors
/// A phrase that begins with the name and ends with the remedy.
pub fn check_user(name: &str) -> Result<(), String> {
    if name
        .split([',', ';'])
        .any(|part| part.trim().starts_with(USER_PREFIX))
    {
        return Err(format!(
            "`{name}` has a second `User:`; name one user at a time"
        ));
    }
    if attributes(name).next().is_none() {
        return Ok(());
    }
    let common = attributes(name).find(|(kind, _)| kind.eq_ignore_ascii_case("CN"));
    let common = common.filter(|_| !name.contains(['\\', '"']));
    Err(format!(
        "`{name}` is a distinguished name, but the user of a certificate is its common name alone; \
         write User:{}",
        common.map_or("NAME", |(_, value)| value)
    ))
}

/// The users of one item of `super.users`, which holds no semicolon. As in Kafka, a comma after
/// `User:` is part of the name, unless another `User:` follows it.
#[must_use]
pub fn split_users(item: &str) -> Vec<String> {
    let is_quote = |sign: char| sign.is_whitespace() || matches!(sign, '"' | '\'');
    let mut users: Vec<String> = Vec::new();
    let mut takes_commas = false;
    for part in item.split(',').filter(|part| !part.trim().is_empty()) {
        let is_quoted = part.trim_start().starts_with(['"', '\'']);
        let has_prefix = part.trim_start_matches(is_quote).starts_with(USER_PREFIX);
        match users.last_mut() {
            Some(last) if takes_commas && !has_prefix && !is_quoted => last.extend([",", part]),
            Some(_) | None => {
                takes_commas = has_prefix || is_quoted || attributes(part).next().is_some();
                users.push(part.to_owned());
            }
        }
    }
    users
}

#[cfg(test)]
mod tests {
    use super::{check_user, split_users};

    #[test]
    fn a_distinguished_name_is_refused_with_the_name_to_use() {
        for (name, remedy) in [
            ("CN=admin,OU=ops,O=plant", "User:admin"),
            ("O = plant, cn = ada lovelace", "User:ada lovelace"),
            ("/C=DE/CN=boiler", "User:boiler"),
            ("CN=Smith\\, John", "User:NAME"),
            ("1.2.840.113549.1.9.1=#1603614062", "User:NAME"),
            ("a,User:b", "one user at a time"),
        ] {
            assert!(check_user(name).unwrap_err().ends_with(remedy), "{name}");
        }
        for name in ["ada", "Smith, John", "a=b", "o=", "*", "site/cn=x"] {
            check_user(name).unwrap();
        }
    }

    #[test]
    fn a_comma_separates_users_only_before_a_prefix_or_between_bare_names() {
        for (item, users) in [
            ("User:a,User:b,", &["User:a", "User:b"][..]),
            ("a,b", &["a", "b"]),
            ("User:Smith, John, User:b", &["User:Smith, John", " User:b"]),
            ("\"Smith, John\",\"b\"", &["\"Smith, John\"", "\"b\""]),
            ("CN=a,x=b", &["CN=a,x=b"]),
        ] {
            assert_eq!(split_users(item), users);
        }
    }
}
