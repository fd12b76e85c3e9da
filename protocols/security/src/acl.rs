//! One access rule in Kafka's model, its stored form, and filters over rules.
//!
//! A rule for MQTT is a literal rule for a topic whose name is [`MQTT_PREFIX`] and a filter. No
//! Kafka topic has a colon in its name, and Kafka's tools can manage such rules.
//!
//! Source            KIP-11, KIP-140, KIP-290.

use std::fmt;
use std::net::IpAddr;

use kafka_lite::catalog::ACCESS_SPACES;

use crate::limits::RESOURCE_NAME_BYTES_MAX;
use crate::user::check_name;

/// The space of the catalog in which each key is one rule.
pub const SPACE: &str = ACCESS_SPACES[1];

/// Starts the resource name of a rule for MQTT.
pub const MQTT_PREFIX: &str = "mqtt:";

/// In place of the filter of a permission: all topics that begin with `$`. No MQTT filter matches
/// them all, and `#` matches none. Release 0.4 matches nothing with it, so no denial may use it.
pub const DOLLAR_TOPICS: &str = "$#";

/// A rule for a subject of the schema registry is one for a topic of this prefix and the subject.
pub const SUBJECT_PREFIX: &str = "subject:";

/// The name of the one cluster resource.
pub const CLUSTER_NAME: &str = "kafka-cluster";

/// Starts every principal.
pub const USER_PREFIX: &str = "User:";

/// Stands for any user, host or resource name.
pub const WILDCARD: &str = "*";

/// The name of a client that has not logged in, as in Kafka.
pub const ANONYMOUS: &str = "ANONYMOUS";

/// In a filter: any value.
pub const ANY: i8 = 1;

/// In a filter: any pattern that applies to the name.
pub const MATCH: i8 = 2;

macro_rules! codes {
    ($($(#[$meta:meta])* $name:ident { $($variant:ident = $code:literal,)* })*) => {$(
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $(#[doc = concat!("Code ", $code, ".")] $variant,)*
        }

        impl $name {
            /// Every value.
            pub const VALUES: &'static [Self] = &[$(Self::$variant,)*];

            /// The number on the wire.
            #[must_use]
            pub const fn code(self) -> i8 {
                match self { $(Self::$variant => $code,)* }
            }

            /// Kafka's name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => stringify!($variant),)* }
            }

            /// The value of a number from the wire.
            #[must_use]
            pub fn from_code(code: i8) -> Option<Self> {
                Self::VALUES.iter().copied().find(|one| one.code() == code)
            }

            /// The value of a name in any letter case, with or without `-` and `_`.
            #[must_use]
            pub fn from_name(name: &str) -> Option<Self> {
                let name = name.replace(['-', '_'], "");
                Self::VALUES.iter().copied().find(|one| one.name().eq_ignore_ascii_case(&name))
            }
        }
    )*};
}

codes! {
    /// What a rule is about.
    ResourceType {
        Topic = 2, Group = 3, Cluster = 4, TransactionalId = 5, DelegationToken = 6, User = 7,
    }
    /// How the name of a rule is compared.
    PatternType { Literal = 3, Prefixed = 4, }
    /// What a client does.
    Operation {
        All = 2, Read = 3, Write = 4, Create = 5, Delete = 6, Alter = 7, Describe = 8,
        ClusterAction = 9, DescribeConfigs = 10, AlterConfigs = 11, IdempotentWrite = 12,
        CreateTokens = 13, DescribeTokens = 14,
    }
    /// What a rule says. A denial overrides every permission.
    Permission { Deny = 2, Allow = 3, }
}

/// One rule. The order of the fields is the order of the index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    /// The user without [`USER_PREFIX`], or [`WILDCARD`].
    pub user: Box<str>,
    /// Type of the resource.
    pub resource_type: ResourceType,
    /// How `name` is compared.
    pub pattern_type: PatternType,
    /// Name or prefix of the resource, or [`WILDCARD`].
    pub name: Box<str>,
    /// The client's IP address, or [`WILDCARD`].
    pub host: Box<str>,
    /// The operation.
    pub operation: Operation,
    /// Whether it is allowed.
    pub permission: Permission,
}

/// A rule or a filter as it is on the wire. `None` and [`ANY`] match everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AclFields<'a> {
    /// Code of a [`ResourceType`].
    pub resource_type: i8,
    /// Name of the resource.
    pub name: Option<&'a str>,
    /// Code of a [`PatternType`], or [`MATCH`].
    pub pattern_type: i8,
    /// The user with [`USER_PREFIX`].
    pub principal: Option<&'a str>,
    /// The host.
    pub host: Option<&'a str>,
    /// Code of an [`Operation`].
    pub operation: i8,
    /// Code of a [`Permission`].
    pub permission: i8,
}

impl Acl {
    /// Reads and checks a new rule.
    ///
    /// # Errors
    /// A sentence for the client.
    pub fn from_fields(fields: &AclFields<'_>) -> Result<Self, String> {
        let invalid = |what: &str, code: i8| format!("Invalid {what} {code}");
        let principal = fields.principal.unwrap_or_default();
        let user = principal.strip_prefix(USER_PREFIX);
        let acl = Self {
            user: user
                .ok_or("The principal must have the form User:NAME")?
                .into(),
            resource_type: ResourceType::from_code(fields.resource_type)
                .ok_or_else(|| invalid("resource type", fields.resource_type))?,
            pattern_type: PatternType::from_code(fields.pattern_type)
                .ok_or_else(|| invalid("pattern type", fields.pattern_type))?,
            name: fields.name.unwrap_or_default().into(),
            host: fields.host.unwrap_or_default().into(),
            operation: Operation::from_code(fields.operation)
                .ok_or_else(|| invalid("operation", fields.operation))?,
            permission: Permission::from_code(fields.permission)
                .ok_or_else(|| invalid("permission type", fields.permission))?,
        };
        acl.check().map(|()| acl)
    }

    /// Refuses what could never match: a denial of that kind would fail silently.
    ///
    /// # Errors
    /// A sentence for the client.
    pub fn check(&self) -> Result<(), String> {
        check_name(&self.user).map_err(|reason| format!("The user name {reason}"))?;
        if &*self.host != WILDCARD && self.host.parse::<IpAddr>().is_err() {
            return Err("The host must be an IP address or *".to_owned());
        }
        let name = &*self.name;
        if name.is_empty()
            || name.len() > RESOURCE_NAME_BYTES_MAX
            || name.contains(char::is_control)
        {
            return Err(format!(
                "The resource name must have 1 to {RESOURCE_NAME_BYTES_MAX} bytes and no control \
                 characters"
            ));
        }
        if self.resource_type == ResourceType::Cluster && name != CLUSTER_NAME {
            return Err(format!(
                "The only valid name for the CLUSTER resource is {CLUSTER_NAME}"
            ));
        }
        let Some(filter) = self.mqtt_filter() else {
            return Ok(());
        };
        if filter == DOLLAR_TOPICS && self.permission == Permission::Deny {
            return Err("$# can only be allowed; deny a filter such as $SYS/#".to_owned());
        }
        let is_valid = filter == DOLLAR_TOPICS
            || (mqtt_wire::filter::is_topic_filter(filter)
                && !mqtt_wire::filter::is_shared(filter));
        if !is_valid || self.pattern_type != PatternType::Literal {
            return Err("An MQTT rule is literal and has a topic filter without $share".to_owned());
        }
        match [Operation::All, Operation::Read, Operation::Write].contains(&self.operation) {
            true => Ok(()),
            false => Err("The operations of an MQTT rule are Read, Write and All".to_owned()),
        }
    }

    /// The topic filter, if this is a rule for MQTT.
    #[must_use]
    pub fn mqtt_filter(&self) -> Option<&str> {
        let filter = self.name.strip_prefix(MQTT_PREFIX);
        filter.filter(|_| self.resource_type == ResourceType::Topic)
    }

    /// Whether it is a rule for subjects. One for the topics `sub*` is not.
    pub(crate) fn is_for_subjects(&self) -> bool {
        self.resource_type == ResourceType::Topic && self.name.starts_with(SUBJECT_PREFIX)
    }

    /// The user as Kafka writes it.
    #[must_use]
    pub fn principal(&self) -> String {
        format!("{USER_PREFIX}{}", self.user)
    }

    /// The key of its entry in the catalog.
    #[must_use]
    pub fn key(&self) -> String {
        format!(
            "{}\t{}\t{}\t{}\t{}\t{}\t{}",
            self.resource_type.code(),
            self.pattern_type.code(),
            self.name,
            self.user,
            self.host,
            self.operation.code(),
            self.permission.code()
        )
    }

    /// The rule of a key.
    #[must_use]
    pub fn from_key(key: &str) -> Option<Self> {
        let mut fields = key.split('\t');
        Some(Self {
            resource_type: ResourceType::from_code(fields.next()?.parse().ok()?)?,
            pattern_type: PatternType::from_code(fields.next()?.parse().ok()?)?,
            name: fields.next()?.into(),
            user: fields.next()?.into(),
            host: fields.next()?.into(),
            operation: Operation::from_code(fields.next()?.parse().ok()?)?,
            permission: Permission::from_code(fields.next()?.parse().ok()?)?,
        })
    }

    /// Whether the pattern covers a resource of its type.
    fn covers(&self, name: &str) -> bool {
        match self.pattern_type {
            PatternType::Literal => &*self.name == name || &*self.name == WILDCARD,
            PatternType::Prefixed => name.starts_with(&*self.name),
        }
    }
}

impl AclFields<'_> {
    /// Whether every code is one that a filter may have.
    #[must_use]
    pub fn is_valid_filter(&self) -> bool {
        (self.resource_type == ANY || ResourceType::from_code(self.resource_type).is_some())
            && (ANY..=PatternType::Prefixed.code()).contains(&self.pattern_type)
            && (self.operation == ANY || Operation::from_code(self.operation).is_some())
            && (self.permission == ANY || Permission::from_code(self.permission).is_some())
    }

    /// Whether this filter selects a rule.
    #[must_use]
    pub fn matches(&self, acl: &Acl) -> bool {
        let is = |wanted: i8, code: i8| wanted == ANY || wanted == code;
        let has_pattern = match self.pattern_type {
            MATCH => self.name.is_none_or(|name| acl.covers(name)),
            code => is(code, acl.pattern_type.code()) && self.name.is_none_or(|n| n == &*acl.name),
        };
        let is_user = |principal: &str| principal.strip_prefix(USER_PREFIX) == Some(&*acl.user);
        has_pattern
            && is(self.resource_type, acl.resource_type.code())
            && is(self.operation, acl.operation.code())
            && is(self.permission, acl.permission.code())
            && self.principal.is_none_or(is_user)
            && self.host.is_none_or(|host| host == &*acl.host)
    }
}

impl fmt::Display for AclFields<'_> {
    /// For example `Allow User:ada Read on Topic Prefixed plant. from *`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let any = "Any";
        write!(
            formatter,
            "{} {} {} on {} {} {} from {}",
            Permission::from_code(self.permission).map_or(any, Permission::name),
            self.principal.unwrap_or(any),
            Operation::from_code(self.operation).map_or(any, Operation::name),
            ResourceType::from_code(self.resource_type).map_or(any, ResourceType::name),
            PatternType::from_code(self.pattern_type).map_or(any, PatternType::name),
            self.name.unwrap_or(any),
            self.host.unwrap_or(any),
        )
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::{ANY, Acl, AclFields, MATCH, Operation, PatternType, Permission, ResourceType};

    /// `allow ada read topic orders [HOST]`; a name that ends with `~` is a prefix.
    pub(crate) fn acl(text: &str) -> Acl {
        let words: Vec<&str> = text.split(' ').collect();
        let prefix = words[4].strip_suffix('~');
        Acl {
            permission: Permission::from_name(words[0]).unwrap(),
            user: words[1].into(),
            operation: Operation::from_name(words[2]).unwrap(),
            resource_type: ResourceType::from_name(words[3]).unwrap(),
            pattern_type: prefix.map_or(PatternType::Literal, |_| PatternType::Prefixed),
            name: prefix.unwrap_or(words[4]).into(),
            host: words.get(5).copied().unwrap_or("*").into(),
        }
    }

    #[test]
    fn the_stored_form_is_fixed_and_reads_back() {
        let rule = acl("deny ada write topic plant.~ ::1");
        assert_eq!(rule.key(), "2\t4\tplant.\tada\t::1\t4\t2");
        assert_eq!(Acl::from_key(&rule.key()), Some(rule));
        assert_eq!(Acl::from_key("2\t4\tplant."), None);
    }

    #[test]
    fn a_rule_that_could_never_match_is_refused() {
        acl("allow * all topic mqtt:plant/%u/#").check().unwrap();
        for text in [
            "deny ada read topic a gateway-7",
            "deny ada read topic a\tb",
            "deny  read topic a",
            "deny ada alter cluster mine",
            "deny ada read topic mqtt:a/#/b",
            "deny ada read topic mqtt:a/~",
            "deny ada read topic mqtt:$share/g/a",
            "deny ada delete topic mqtt:a",
            "deny ada read topic mqtt:$#",
        ] {
            acl(text).check().unwrap_err();
        }
    }

    #[test]
    fn a_filter_selects_by_pattern_type_as_in_kafka() {
        let rules = ["ab", "a~", "*", "ab~", "b"].map(|n| acl(&format!("allow u read topic {n}")));
        let selected = |pattern_type, name| {
            let filter = AclFields {
                resource_type: ANY,
                name,
                pattern_type,
                principal: Some("User:u"),
                host: None,
                operation: ANY,
                permission: ANY,
            };
            rules.each_ref().map(|rule| u8::from(filter.matches(rule)))
        };
        assert_eq!(selected(MATCH, Some("ab")), [1, 1, 1, 1, 0]);
        assert_eq!(selected(ANY, Some("ab")), [1, 0, 0, 1, 0]);
        assert_eq!(selected(3, Some("ab")), [1, 0, 0, 0, 0]);
        assert_eq!(selected(4, None), [0, 1, 0, 1, 0]);
    }
}
