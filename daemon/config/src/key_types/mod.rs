//! One key: how it is parsed, what the help and the reference say of it, and when it changes.
//!
//! The `[[table]]`s and [`crate::keys`], which lists them, are built from these types.

pub(crate) mod values;

use kafka_lite::topic_config::broker_config;

pub(crate) use self::values::{reachable, set, set_some};

/// In place of a default: the key must be set.
pub const REQUIRED: &str = "(required)";

/// In place of a default: the key has no value unless it is set.
pub const UNSET: &str = "";

/// Ends the name of a family of keys, such as `var.NAME`.
const ANY_NAME: &str = "NAME";

/// The error continues "kafka.listen: ".
type Parsed = Result<(), String>;

/// How a running broker gets a new value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It does not.
    Restart,
    /// From its files, on SIGHUP.
    Reload,
    /// As a site setting: on SIGHUP, or by `sluice site apply`.
    Site,
    /// From a Kafka admin client. The value in a file is read only at the start.
    Live,
}

impl Change {
    /// Whether a reload applies a changed file.
    pub const fn reloads(self) -> bool {
        matches!(self, Self::Reload | Self::Site)
    }
}

/// A key that sets a part of `T`.
#[derive(Debug)]
pub struct KeyOf<T> {
    /// Name in files, with dots.
    pub name: &'static str,
    /// Default as text that the key accepts, or [`REQUIRED`] or [`UNSET`].
    pub default: &'static str,
    /// What a value looks like.
    pub value: &'static str,
    /// What it does.
    pub help: &'static str,
    /// Flag without dashes, where it is not the name with dashes.
    flag: Option<&'static str>,
    /// Only for the broker's keys; a `[[table]]` changes as a whole.
    change: Change,
    parser: Parser<T>,
}

#[derive(Debug)]
enum Parser<T> {
    Single(fn(&mut T, &str) -> Parsed),
    Array(fn(&mut T, &[String]) -> Parsed),
    /// Gets the end of the name, and the value.
    Family(fn(&mut T, &str, &str) -> Parsed),
}

type Text = &'static str;

impl<T> KeyOf<T> {
    /// A key with a single value.
    pub(crate) const fn new(
        name: Text,
        default: Text,
        value: Text,
        help: Text,
        parse: fn(&mut T, &str) -> Parsed,
    ) -> Self {
        Self::with_parser([name, default, value, help], Parser::Single(parse))
    }

    /// A key that also takes an array.
    pub(crate) const fn array(
        name: Text,
        default: Text,
        value: Text,
        help: Text,
        parse: fn(&mut T, &[String]) -> Parsed,
    ) -> Self {
        Self::with_parser([name, default, value, help], Parser::Array(parse))
    }

    /// All keys that have any text in place of the `NAME` with which `name` ends.
    pub(crate) const fn family(
        name: Text,
        default: Text,
        value: Text,
        help: Text,
        parse: fn(&mut T, &str, &str) -> Parsed,
    ) -> Self {
        Self::with_parser([name, default, value, help], Parser::Family(parse))
    }

    const fn with_parser([name, default, value, help]: [Text; 4], parser: Parser<T>) -> Self {
        Self {
            name,
            default,
            value,
            help,
            flag: None,
            change: Change::Restart,
            parser,
        }
    }

    pub(crate) const fn is_family(&self) -> bool {
        matches!(self.parser, Parser::Family(_))
    }

    /// Takes the values of the key `name`; `None` if that is another key.
    pub(crate) fn take(&self, target: &mut T, name: &str, values: &[String]) -> Option<Parsed> {
        let rest = name.strip_prefix(self.name.trim_end_matches(ANY_NAME))?;
        (rest.is_empty() || self.is_family()).then(|| self.parse(target, rest, values))
    }

    /// Takes one value as text.
    pub(crate) fn apply(&self, target: &mut T, text: &str) -> Parsed {
        self.parse(target, "", &[text.to_owned()])
    }

    fn parse(&self, target: &mut T, member: &str, values: &[String]) -> Parsed {
        match (&self.parser, values) {
            (Parser::Array(parse), _) => parse(target, values),
            (Parser::Single(parse), [text]) => parse(target, text),
            (Parser::Family(parse), [text]) => parse(target, member, text),
            _ => Err("expected a single value".to_owned()),
        }
    }
}

/// What only a key of the broker has, and no key of a `[[table]]`.
impl<T> KeyOf<T> {
    pub(crate) const fn with_flag(mut self, flag: Text) -> Self {
        self.flag = Some(flag);
        self
    }

    pub(crate) const fn with_change(mut self, change: Change) -> Self {
        self.change = change;
        self
    }

    /// How a running broker gets a new value.
    pub fn change(&self) -> Change {
        match broker_config(self.name) {
            Some(config) if !config.is_read_only => Change::Live,
            Some(_) | None => self.change,
        }
    }

    /// Whether it is one of the site settings.
    pub fn is_of_site(&self) -> bool {
        self.change == Change::Site
    }

    /// The flag without its two dashes.
    pub fn flag(&self) -> String {
        self.flag
            .map_or_else(|| self.name.replace('.', "-"), str::to_owned)
    }

    /// Whether the values are true and false.
    pub fn is_boolean(&self) -> bool {
        self.value == "true|false"
    }

    /// Whether a file may give the value as an array.
    pub fn is_list(&self) -> bool {
        self.value.starts_with("ADDRESSES")
            || self.value.starts_with("KEYS")
            || self.value.starts_with("USERS")
            || self.value.starts_with("RULES")
            || self.value.starts_with("ORIGINS")
            || self.value.starts_with("PATTERNS")
    }

    /// The environment variable.
    pub fn variable(&self) -> String {
        let name = self.name.replace(['.', '-'], "_");
        format!("SLUICE_{}", name.to_uppercase())
    }
}
