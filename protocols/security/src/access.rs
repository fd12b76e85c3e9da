//! Decides what one client may do.
//!
//! What it is        an index over all rules, and the questions that Kafka, MQTT and the admin
//!                   listener ask of it. A decision costs a few binary searches among the rules of
//!                   a few users, and a change sorts only those again.
//! Invariants        1. a denial overrides every permission; without a permission it is a denial.
//!                   2. rules for Kafka topics say nothing about MQTT, and the reverse.
//!                   3. they reach subjects only as [`Access::allows_subject`] lists.
//! Source            Kafka's `StandardAuthorizer`; Mosquitto's `acl_file` for `%u` and `%c`.

mod readable;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem::discriminant;
use std::net::IpAddr;
use std::sync::Arc;

use kafka_lite::catalog::{CatalogSnapshot, EntryKeys, SCHEMAS_TOPIC};
use kafka_lite::order::CollectByInsert;
use mqtt_wire::filter::{matches, overlap, split_shared};
use smallvec::SmallVec;

pub use self::readable::ReadableTopics;
use crate::acl::{
    self, Acl, CLUSTER_NAME, DOLLAR_TOPICS, MQTT_PREFIX, Operation, PatternType, Permission,
    ResourceType, WILDCARD,
};
use crate::proof::{is_administration, is_private_topic};

/// The parts of an [`AclIndex`]: with 10,000 users, each has the rules of about ten.
const BUCKETS: usize = 1024;

/// All rules.
#[derive(Clone, Debug, Default)]
pub struct AclIndex {
    /// Sorted rules by [`bucket_of`] their user. It is empty until there is a rule.
    buckets: Vec<Arc<[Acl]>>,
    /// The entries of the catalog that these rules are from.
    keys: EntryKeys,
    /// Whether `_schemas` holds the subjects of this broker's registry.
    has_registry: bool,
}

/// What an operation is applied to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resource<'a> {
    /// Its type.
    pub resource_type: ResourceType,
    /// Its name.
    pub name: &'a str,
}

/// The rights of one client under one state of the rules.
#[derive(Clone, Debug)]
pub enum Access {
    /// The owner, a super user, or any client of a broker without logins.
    Everything,
    /// A client without [proof](crate::proof). No ACL applies to it.
    NoAdministration,
    /// The login has been revoked.
    Nothing,
    /// The rules decide.
    ByRules {
        /// The rules.
        index: Arc<AclIndex>,
        /// The name that the client proved.
        user: Arc<str>,
        /// Where it connects from.
        address: IpAddr,
    },
}

impl<'a> Resource<'a> {
    /// The cluster.
    pub const CLUSTER: Self = Self::new(ResourceType::Cluster, CLUSTER_NAME);

    /// A resource of any type.
    #[must_use]
    pub const fn new(resource_type: ResourceType, name: &'a str) -> Self {
        Self {
            resource_type,
            name,
        }
    }

    /// A Kafka topic.
    #[must_use]
    pub const fn topic(name: &'a str) -> Self {
        Self::new(ResourceType::Topic, name)
    }

    /// A consumer group.
    #[must_use]
    pub const fn group(name: &'a str) -> Self {
        Self::new(ResourceType::Group, name)
    }

    /// A transactional id.
    #[must_use]
    pub const fn transactional_id(name: &'a str) -> Self {
        Self::new(ResourceType::TransactionalId, name)
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.resource_type.name(), self.name)
    }
}

impl AclIndex {
    /// Indexes the rules of the catalog. It shares what has not changed with `previous`.
    #[must_use]
    pub fn of(catalog: &CatalogSnapshot, has_registry: bool, previous: Option<&Self>) -> Self {
        let mut index = previous.cloned().unwrap_or_default();
        let keys = catalog.entry_keys(acl::SPACE);
        let previous_keys = std::mem::replace(&mut index.keys, keys.clone());
        let changes = keys.differences(&previous_keys).into_iter();
        index.change(changes.filter_map(|(key, is_added)| Some((Acl::from_key(key)?, is_added))));
        index.has_registry = has_registry;
        index
    }

    #[cfg(test)]
    pub(crate) fn new(rules: Vec<Acl>) -> Self {
        let mut index = Self::default();
        index.change(rules.into_iter().map(|rule| (rule, true)));
        index
    }

    /// Adds the rules that come with `true`, and removes the others.
    fn change(&mut self, changes: impl Iterator<Item = (Acl, bool)>) {
        let mut changed: BTreeMap<usize, BTreeSet<Acl>> = BTreeMap::new();
        for (rule, is_added) in changes {
            let present = || self.bucket(&rule.user).iter().cloned().collect_by_insert();
            let rules = changed.entry(bucket_of(&rule.user)).or_insert_with(present);
            if is_added {
                rules.insert(rule);
            } else {
                rules.remove(&rule);
            }
        }
        for (number, rules) in changed {
            self.buckets.resize(BUCKETS, Arc::default());
            if let Some(bucket) = self.buckets.get_mut(number) {
                *bucket = rules.into_iter().collect();
            }
        }
    }

    fn bucket(&self, user: &str) -> &[Acl] {
        self.buckets.get(bucket_of(user)).map_or(&[], |rules| rules)
    }

    /// The rules of a user and those of all users, for one type of resource and of pattern.
    fn rules(&self, user: &str, kind: (ResourceType, PatternType)) -> [&[Acl]; 2] {
        [user, WILDCARD].map(|user| {
            let order =
                |acl: &Acl| (&*acl.user, (acl.resource_type, acl.pattern_type)).cmp(&(user, kind));
            let rest = skip_while(self.bucket(user), |acl| order(acl).is_lt());
            take_while(rest, |acl| order(acl).is_eq())
        })
    }

    fn hides_some_subject(&self, user: &str, address: IpAddr) -> bool {
        let kinds = PatternType::VALUES.iter();
        let mut rules = kinds
            .flat_map(|pattern| self.rules(user, (ResourceType::Topic, *pattern)))
            .flatten();
        rules.any(|acl| {
            acl.is_for_subjects()
                && acl.permission == Permission::Deny
                && applies(acl, Operation::Read, address)
        })
    }

    /// Calls `visit` with every rule of the user whose pattern covers the resource.
    fn visit(&self, user: &str, resource: Resource<'_>, mut visit: impl FnMut(&Acl)) {
        for rules in self.rules(user, (resource.resource_type, PatternType::Literal)) {
            for name in [resource.name, WILDCARD] {
                let rest = skip_while(rules, |acl| &*acl.name < name);
                let named = rest.iter().take_while(|acl| &*acl.name == name);
                named.for_each(&mut visit);
            }
        }
        for rules in self.rules(user, (resource.resource_type, PatternType::Prefixed)) {
            // Walks down from the name. A rule that is no prefix bounds the length of the rest.
            let mut wanted = resource.name.as_bytes();
            let mut rest = take_while(rules, |acl| acl.name.as_bytes() <= wanted);
            while let Some((last, earlier)) = rest.split_last() {
                rest = earlier;
                if wanted.starts_with(last.name.as_bytes()) {
                    visit(last);
                    continue;
                }
                let pairs = wanted.iter().zip(last.name.as_bytes());
                let common = pairs.take_while(|(one, other)| one == other).count();
                wanted = wanted.get(..common).unwrap_or_default();
                rest = take_while(rest, |acl| acl.name.as_bytes() <= wanted);
            }
        }
    }
}

fn bucket_of(user: &str) -> usize {
    let mix = |hash: usize, byte: u8| hash.wrapping_mul(31).wrapping_add(usize::from(byte));
    user.bytes().fold(0, mix) % BUCKETS
}

fn skip_while(rules: &[Acl], is_before: impl Fn(&Acl) -> bool) -> &[Acl] {
    rules.split_at(rules.partition_point(is_before)).1
}

fn take_while(rules: &[Acl], is_before: impl Fn(&Acl) -> bool) -> &[Acl] {
    rules.split_at(rules.partition_point(is_before)).0
}

/// Whether a rule speaks about this operation from this address.
fn applies(acl: &Acl, operation: Operation, address: IpAddr) -> bool {
    use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    let is_implied = matches!(
        (acl.operation, operation),
        (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
    );
    let has_operation = [All, operation].contains(&acl.operation)
        || (is_implied && acl.permission == Permission::Allow);
    let is_address = |host: IpAddr| host.to_canonical() == address.to_canonical();
    has_operation && (&*acl.host == WILDCARD || acl.host.parse().is_ok_and(is_address))
}

impl Access {
    /// Whether it has all rights on ordinary topics, groups, subjects and MQTT topics.
    #[must_use]
    pub const fn is_exempt_from_acls(&self) -> bool {
        matches!(self, Self::Everything | Self::NoAdministration)
    }

    /// Whether the client may apply the operation to the resource.
    #[must_use]
    pub fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Self::ByRules {
            index,
            user,
            address,
        } = self
        else {
            let lacks_proof = matches!(self, Self::NoAdministration);
            return self.is_exempt_from_acls()
                && !(lacks_proof && is_administration(operation, resource));
        };
        // `*` is not meant to reveal these.
        let needs_name = operation == Operation::Read && is_private_topic(resource);
        // Whoever reads or changes this topic does so to all subjects.
        let holds_subjects = index.has_registry
            && resource == Resource::topic(SCHEMAS_TOPIC)
            && !matches!(operation, Operation::Describe | Operation::DescribeConfigs);
        let (mut is_allowed, mut is_denied) = (false, false);
        index.visit(user, resource, |acl| {
            if applies(acl, operation, *address) && acl.mqtt_filter().is_none() {
                let is_specific = match &*acl.name {
                    WILDCARD if holds_subjects => {
                        operation == Operation::Read && !index.hides_some_subject(user, *address)
                    }
                    WILDCARD => !needs_name,
                    name => !holds_subjects || name == SCHEMAS_TOPIC,
                };
                is_allowed |= acl.permission == Permission::Allow && is_specific;
                is_denied |= acl.permission == Permission::Deny;
            }
        });
        is_allowed && !is_denied
    }

    /// Whether the list of all topics has this one. A consumer of a pattern reads each listed topic
    /// that matches, and fails if one is denied, so a private topic needs the right to read it.
    #[must_use]
    pub fn lists_topic(&self, name: &str) -> bool {
        let topic = Resource::topic(name);
        self.allows(Operation::Describe, topic)
            && (!is_private_topic(topic) || self.allows(Operation::Read, topic))
    }

    /// Whether the client may apply the operation to a subject of the schema registry. Unless a
    /// rule denies it, rules for topics give just this:
    ///
    /// * who reads or writes the topic `T` may read `T-key` and `T-value`;
    /// * the topic `*` gives `Read`, `Write` and `DescribeConfigs`, but no `Write` on the subjects
    ///   of a topic that the client may not write to.
    ///
    /// A subject that validates records needs [`Self::allows_subject_by_name`] for a new version.
    #[must_use]
    pub fn allows_subject(&self, operation: Operation, subject: &str) -> bool {
        use Operation::{DescribeConfigs, Read, Write};
        let topic = (subject.strip_suffix("-value")).or_else(|| subject.strip_suffix("-key"));
        let topic = topic
            .filter(|name| !name.contains(':'))
            .map(Resource::topic);
        let decide = |operation| {
            let counts_wildcard = matches!(operation, Read | DescribeConfigs)
                || (operation == Write && topic.is_none_or(|topic| self.allows(Write, topic)));
            self.decide_subject(operation, subject, counts_wildcard)
        };
        let uses = |topic| self.allows(Read, topic) || self.allows(Write, topic);
        // A registration tells whether the subject has a schema, as a lookup does.
        let is_implied =
            || operation == Read && (decide(Write) == Some(true) || topic.is_some_and(uses));
        decide(operation).unwrap_or_else(is_implied)
    }

    /// Whether a rule for subjects allows the operation.
    #[must_use]
    pub fn allows_subject_by_name(&self, operation: Operation, subject: &str) -> bool {
        self.decide_subject(operation, subject, false) == Some(true)
    }

    /// `None` if no rule speaks about it. A denial of the topic `*` always counts.
    fn decide_subject(
        &self,
        operation: Operation,
        subject: &str,
        counts_wildcard: bool,
    ) -> Option<bool> {
        let Self::ByRules {
            index,
            user,
            address,
        } = self
        else {
            return Some(self.is_exempt_from_acls());
        };
        let (name, mut decision) = (format!("{}{subject}", acl::SUBJECT_PREFIX), None);
        index.visit(user, Resource::topic(&name), |acl| {
            let allows = acl.permission == Permission::Allow;
            let counts =
                acl.is_for_subjects() || (&*acl.name == WILDCARD && (counts_wildcard || !allows));
            if counts && applies(acl, operation, *address) {
                decision = Some(allows && decision != Some(false));
            }
        });
        decision
    }

    /// Whether there is any Kafka topic that the client may write to (KIP-679).
    #[must_use]
    pub fn may_write_some_topic(&self) -> bool {
        let Self::ByRules { index, user, .. } = self else {
            return self.is_exempt_from_acls();
        };
        let kinds = PatternType::VALUES.iter();
        let mut rules = kinds
            .flat_map(|pattern| index.rules(user, (ResourceType::Topic, *pattern)))
            .flatten();
        rules.any(|acl| match acl.pattern_type {
            _ if acl.permission == Permission::Deny || acl.mqtt_filter().is_some() => false,
            _ if acl.is_for_subjects() => false,
            PatternType::Literal => self.allows(Operation::Write, Resource::topic(&acl.name)),
            // A name that no rule has: only a denial of the whole prefix counts.
            PatternType::Prefixed => self.allows(
                Operation::Write,
                Resource::topic(&format!("{}\0", acl.name)),
            ),
        })
    }

    /// Those of Kafka's `authorized_operations` bits that are allowed. "Not requested" stays.
    #[must_use]
    pub fn restrict(&self, operations: i32, resource: Resource<'_>) -> i32 {
        if operations == i32::MIN {
            return operations;
        }
        let allowed = Operation::VALUES
            .iter()
            .filter(|one| self.allows(**one, resource));
        operations & allowed.fold(0, |bits, one| bits | 1 << one.code())
    }

    /// Whether an MQTT client may publish to a topic (`Write`) or receive from it (`Read`).
    #[must_use]
    pub fn allows_mqtt(&self, operation: Operation, client_id: &str, topic: &str) -> bool {
        let is_match = |filter: &str| matches(filter, topic) || covers_dollar(filter, topic);
        self.decide_mqtt(operation, client_id, is_match, is_match)
    }

    /// Whether a rule explicitly denies what [`Access::allows_mqtt`] asks about.
    #[must_use]
    pub fn denies_mqtt(&self, operation: Operation, client_id: &str, topic: &str) -> bool {
        let Self::ByRules {
            index,
            user,
            address,
        } = self
        else {
            return !self.is_exempt_from_acls();
        };
        let rules = index.rules(user, (ResourceType::Topic, PatternType::Literal));
        let rules = rules.into_iter().flat_map(|rules| {
            let rest = skip_while(rules, |acl| &*acl.name < MQTT_PREFIX);
            rest.iter().map_while(|acl| Some((acl, acl.mqtt_filter()?)))
        });
        rules
            .filter(|(acl, _)| acl.permission == Permission::Deny)
            .filter(|(acl, _)| applies(acl, operation, *address))
            .any(|(_, pattern)| {
                let mut buffer = SmallVec::new();
                substitute(pattern, (user, client_id), &mut buffer)
                    .is_none_or(|one| matches(one, topic))
            })
    }

    /// Whether an MQTT client may subscribe. An ordinary filter needs some readable topic, and each
    /// delivery is checked. A shared one needs all its topics readable, because a message that goes
    /// to this member goes to no other.
    #[must_use]
    pub fn allows_subscription(&self, client_id: &str, filter: &str) -> bool {
        let Ok((group, wanted)) = split_shared(filter) else {
            return false;
        };
        let all = |rule: &str| contains(rule, wanted) || covers_dollar(rule, wanted);
        let some = |rule: &str| overlap(rule, wanted) || covers_dollar(rule, wanted);
        match group {
            Some(_) => self.decide_mqtt(Operation::Read, client_id, all, some),
            None => self.decide_mqtt(Operation::Read, client_id, some, all),
        }
    }

    /// Whether the user may publish or receive anything, from any address.
    #[must_use]
    pub fn has_mqtt_rights(&self) -> bool {
        let Self::ByRules { index, user, .. } = self else {
            return self.is_exempt_from_acls();
        };
        let rules = index.rules(user, (ResourceType::Topic, PatternType::Literal));
        let rules_for = |operation: Operation, permission: Permission| {
            let all = rules.into_iter().flatten();
            all.filter(move |acl| acl.permission == permission)
                .filter(move |acl| [Operation::All, operation].contains(&acl.operation))
                .filter_map(|acl| Some((&*acl.host, acl.mqtt_filter()?)))
        };
        [Operation::Read, Operation::Write]
            .into_iter()
            .any(|operation| {
                rules_for(operation, Permission::Allow).any(|(_, allowed)| {
                    !rules_for(operation, Permission::Deny)
                        .any(|(host, denied)| host == WILDCARD && contains(denied, allowed))
                })
            })
    }

    /// Whether these are the rights of the same client under the same rules as `earlier`.
    #[must_use]
    pub fn is_unchanged(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::ByRules { index, .. }, Self::ByRules { index: other, .. }) => {
                Arc::ptr_eq(index, other)
            }
            _ => self.is_exempt_from_acls() && discriminant(self) == discriminant(earlier),
        }
    }

    fn decide_mqtt(
        &self,
        operation: Operation,
        client_id: &str,
        allows: impl Fn(&str) -> bool,
        denies: impl Fn(&str) -> bool,
    ) -> bool {
        let Self::ByRules {
            index,
            user,
            address,
        } = self
        else {
            return self.is_exempt_from_acls();
        };
        let mut is_allowed = false;
        for rules in index.rules(user, (ResourceType::Topic, PatternType::Literal)) {
            let rest = skip_while(rules, |acl| &*acl.name < MQTT_PREFIX);
            for (acl, pattern) in rest.iter().map_while(|acl| Some((acl, acl.mqtt_filter()?))) {
                // As in Mosquitto, `%u` says nothing about a client without a name.
                let is_nameless = &**user == acl::ANONYMOUS && pattern.contains("%u");
                if is_nameless || !applies(acl, operation, *address) {
                    continue;
                }
                let mut buffer = SmallVec::new();
                let filter = substitute(pattern, (user, client_id), &mut buffer);
                match acl.permission {
                    Permission::Allow => is_allowed |= filter.is_some_and(&allows),
                    Permission::Deny if filter.is_none_or(&denies) => return false,
                    Permission::Deny => {}
                }
            }
        }
        is_allowed
    }
}

/// Replaces `%u` and `%c`. `None` for a name that would change the shape of the filter.
fn substitute<'a>(
    pattern: &'a str,
    (user, client_id): (&str, &str),
    filter: &'a mut SmallVec<u8, 256>,
) -> Option<&'a str> {
    if !pattern.contains('%') {
        return Some(pattern);
    }
    let mut parts = pattern.split('%');
    filter.clear();
    filter.extend(parts.next()?.as_bytes());
    for part in parts {
        let (name, rest) = match part.split_at_checked(1) {
            Some(("u", rest)) => (user, rest),
            Some(("c", rest)) => (client_id, rest),
            _ => ("%", part),
        };
        let is_reserved = filter.is_empty() && name.starts_with('$');
        if name.is_empty() || name.contains(['/', '+', '#']) || is_reserved {
            return None;
        }
        filter.extend(name.as_bytes());
        filter.extend(rest.as_bytes());
    }
    std::str::from_utf8(filter).ok()
}

/// Whether a rule's filter is [`DOLLAR_TOPICS`], and a topic or filter is among these.
fn covers_dollar(rule: &str, name: &str) -> bool {
    rule == DOLLAR_TOPICS && name.starts_with('$')
}

/// Whether `outer` matches every topic that `inner` matches.
fn contains(outer: &str, inner: &str) -> bool {
    if inner.starts_with('$') && outer.starts_with(['+', '#']) {
        return false;
    }
    let mut levels = inner.split('/');
    for level in outer.split('/') {
        match (level, levels.next()) {
            ("#", _) => return true,
            (_, None | Some("#")) => return false,
            (_, Some(other)) if level != "+" && level != other => return false,
            (_, Some(_)) => {}
        }
    }
    levels.next().is_none()
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use kafka_lite::catalog::{Catalog, Command};

    use super::{Access, AclIndex, Resource};
    use crate::acl::Operation::{Describe, DescribeConfigs, Read, Write};
    use crate::acl::SPACE;
    use crate::acl::tests::acl;

    /// The rights of `ada` at 10.0.0.7, seen through an IPv6 socket.
    pub(crate) fn ada(rules: &[&str]) -> Access {
        Access::ByRules {
            index: Arc::new(AclIndex::new(rules.iter().map(|text| acl(text)).collect())),
            user: "ada".into(),
            address: "::ffff:10.0.0.7".parse().unwrap(),
        }
    }

    #[test]
    fn a_private_topic_is_listed_only_to_those_who_may_read_it() {
        let listed =
            |access: Access| ["mqtt", "__sluice_audit"].map(|name| access.lists_topic(name));
        assert_eq!(listed(Access::Everything), [true, true]);
        assert_eq!(listed(Access::NoAdministration), [true, false]);
        assert_eq!(listed(ada(&["allow ada read topic *"])), [true, false]);
        assert_eq!(listed(ada(&["allow ada describe topic *"])), [true, false]);
        let auditor = ada(&["allow ada read topic __sluice_audit"]);
        assert_eq!(listed(auditor), [false, true]);
    }

    #[test]
    fn a_permission_is_needed_and_a_denial_wins() {
        let reads = |rules: &[&str]| ada(rules).allows(Read, Resource::topic("ab"));
        assert!(!reads(&[]));
        for rule in [
            "ada read topic ab",
            "* all topic *",
            "ada read topic a~ 10.0.0.7",
        ] {
            let (allow, deny) = (format!("allow {rule}"), format!("deny {rule}"));
            assert!(reads(&[&allow]), "{rule}");
            assert!(!reads(&["allow ada read topic ab", &deny]), "{rule}");
        }
        for rule in [
            "bob read topic ab",
            "ada write topic ab",
            "ada read group ab",
            "ada read topic a",
            "ada read topic *~",
            "ada read topic ab 10.0.0.8",
        ] {
            assert!(!reads(&[&format!("allow {rule}")]), "{rule}");
        }
    }

    #[test]
    fn a_change_among_ten_thousand_users_touches_only_a_few_rules() {
        let set = |catalog: &mut Catalog, rule: &str, value| {
            let (space, key) = (SPACE.to_owned(), acl(rule).key());
            catalog.apply(&Command::SetEntry { space, key, value });
        };
        let mut catalog = Catalog::default();
        for site in 0..10_000 {
            let rule = format!("allow plant-{site} write topic plant-{site}.~");
            set(&mut catalog, &rule, Some(Vec::new()));
        }
        let before = AclIndex::of(catalog.view(), false, None);
        assert!(before.buckets.iter().all(|rules| rules.len() < 40));
        set(&mut catalog, "allow plant-7 write topic plant-7.~", None);
        set(&mut catalog, "deny plant-8 all topic *", Some(Vec::new()));
        let after = AclIndex::of(catalog.view(), false, Some(&before));
        assert_eq!(
            after.buckets,
            AclIndex::of(catalog.view(), false, None).buckets
        );
        let pairs = before.buckets.iter().zip(&after.buckets);
        assert_eq!(pairs.filter(|(old, new)| !Arc::ptr_eq(old, new)).count(), 2);
        let reverted = AclIndex::of(&Catalog::default().snapshot(), false, Some(&after));
        assert!(reverted.buckets.iter().all(|rules| rules.is_empty()));
    }

    #[test]
    fn only_permissions_imply_describe() {
        let access = ada(&[
            "allow ada write topic a",
            "deny ada read topic a",
            "allow ada alter-configs topic a",
        ]);
        let topic = Resource::topic("a");
        assert!(access.allows(Describe, topic) && access.allows(DescribeConfigs, topic));
        assert_eq!(access.restrict(0b1_0001_1000, topic), 0b1_0001_0000);
    }

    #[test]
    fn the_index_finds_the_prefixes_that_a_scan_finds() {
        let word = |number: u32| format!("{number:b}").split_off(1);
        for seed in 1..200_u32 {
            let is_chosen = |n: &u32| (n * seed).wrapping_mul(2_654_435_761) >> 29 == 0;
            let prefixes: Vec<String> = (2..64).filter(is_chosen).map(word).collect();
            let rules = prefixes
                .iter()
                .map(|p| acl(&format!("allow u read topic {p}~")));
            let index = AclIndex::new(rules.collect());
            for name in (2..128).map(word) {
                let mut found = 0;
                index.visit("u", Resource::topic(&name), |_| found += 1);
                let expected = prefixes.iter().filter(|one| name.starts_with(*one)).count();
                assert_eq!(found, expected, "{name} in {prefixes:?}");
            }
        }
    }

    #[test]
    fn some_topic_is_writable_unless_every_permission_is_overridden() {
        let writes = |rules: &[&str]| ada(rules).may_write_some_topic();
        assert!(writes(&[
            "allow ada write topic a~",
            "deny ada write topic a"
        ]));
        assert!(writes(&["allow * all topic *", "deny ada write topic a~"]));
        assert!(!writes(&[
            "allow ada write topic ab~",
            "deny ada write topic a~"
        ]));
        assert!(!writes(&[
            "allow ada write topic mqtt:#",
            "allow ada read topic a"
        ]));
    }

    #[test]
    fn mqtt_rights_need_a_permission_that_no_denial_covers() {
        let has = |rules: &[&str]| ada(rules).has_mqtt_rights();
        let own = "allow * write topic mqtt:a/%u/#";
        assert!(has(&[own]) && has(&[own, "deny ada read topic mqtt:#"]));
        assert!(has(&[own, "deny ada all topic mqtt:# 10.0.0.7"]));
        assert!(!has(&[own, "deny ada all topic mqtt:#"]));
        assert!(!has(&[
            "allow ada all topic *",
            "allow bob all topic mqtt:#"
        ]));
    }

    #[test]
    fn a_name_in_an_mqtt_rule_is_one_literal_level() {
        let access = ada(&[
            "allow * write topic mqtt:u/%u/#",
            "allow * write topic mqtt:%c/1%",
        ]);
        assert!(
            access.allows_mqtt(Write, "c", "u/ada/x") && access.allows_mqtt(Write, "c", "c/1%")
        );
        assert!(!access.allows_mqtt(Write, "c", "u/bob/x"));
        assert!(!access.allows_mqtt(Read, "c", "u/ada/x"));
        for (client_id, topic) in [
            ("+", "d/1%"),
            ("#", "d/1%"),
            ("a/b", "a/b/1%"),
            ("$a", "$a/1%"),
        ] {
            assert!(!access.allows_mqtt(Write, client_id, topic), "{client_id}");
        }
        let denied = ada(&["allow * all topic mqtt:#", "deny * all topic mqtt:%c/x"]);
        assert!(denied.allows_mqtt(Write, "c", "y") && !denied.allows_mqtt(Write, "+", "y"));
        assert!(!ada(&["allow * all topic *"]).allows_mqtt(Write, "c", "y"));
    }

    #[test]
    fn a_shared_subscription_needs_every_topic_and_another_needs_one() {
        let access = ada(&[
            "allow ada read topic mqtt:a/#",
            "deny ada read topic mqtt:a/b/#",
        ]);
        for (filter, alone, shared) in [
            ("a/c/+", true, true),
            ("a", true, true),
            ("#", true, false),
            ("a/+/c", true, false),
            ("a/b/c", false, false),
            ("b/#", false, false),
            ("$SYS/#", false, false),
        ] {
            assert_eq!(access.allows_subscription("c", filter), alone, "{filter}");
            let filter = format!("$share/g/{filter}");
            assert_eq!(access.allows_subscription("c", &filter), shared, "{filter}");
        }
    }
}
