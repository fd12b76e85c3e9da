//! Explains rules that are valid but can never match, or not as their author probably expects.
//!
//! The remedies are flags of `sluice acl create`.

use std::net::IpAddr;

use kafka_lite::catalog::check_topic_name;

use crate::acl::{
    Acl, MQTT_PREFIX, Operation, PatternType, Permission, ResourceType, SUBJECT_PREFIX, WILDCARD,
};

/// Signs of wildcards and regular expressions, which rules compare literally.
const PATTERN_SIGNS: [char; 6] = ['*', '?', '^', '$', '[', '('];

/// A sentence that says what is wrong with a rule, and what its author probably meant.
#[must_use]
pub fn warning(rule: &Acl) -> Option<String> {
    let subject = (rule.name.strip_prefix(SUBJECT_PREFIX)).filter(|_| rule.is_for_subjects());
    let (flag, name) = match (rule.mqtt_filter(), subject, rule.resource_type) {
        (Some(filter), _, _) => ("--mqtt", filter),
        (_, Some(subject), _) => ("--subject", subject),
        (_, _, ResourceType::Topic) => ("--topic", &*rule.name),
        (_, _, ResourceType::Group) => ("--group", &*rule.name),
        (_, _, ResourceType::TransactionalId) => ("--transactional-id", &*rule.name),
        (_, _, ResourceType::Cluster) => ("--cluster", ""),
        (_, _, ResourceType::DelegationToken | ResourceType::User) => return None,
    };
    let is_topic = rule.resource_type == ResourceType::Topic && subject.is_none();
    let of_name = match rule.mqtt_filter() {
        Some(filter) => of_filter(filter),
        None if name == WILDCARD => (rule.pattern_type == PatternType::Prefixed)
            .then(|| "matches only names that begin with *; for all, leave out --prefixed".into()),
        None if is_topic => of_topic(name, rule.pattern_type),
        None => of_free_name(name, flag),
    };
    let reason = of_name
        .or_else(|| of_operation(rule))
        .or_else(|| of_client(rule))?;
    Some(match name.is_empty() {
        true => format!("the rule for {flag} {reason}"),
        false => format!("the rule for {flag} '{name}' {reason}"),
    })
}

fn of_topic(name: &str, pattern_type: PatternType) -> Option<String> {
    // A prefix only has to begin a valid name.
    let is_prefix_of_dots = pattern_type == PatternType::Prefixed && matches!(name, "." | "..");
    if is_prefix_of_dots || check_topic_name(name).is_ok() {
        return None;
    }
    let prefix = literal_prefix(name).filter(|prefix| check_topic_name(prefix).is_ok());
    let remedy = if name.contains(',') {
        "for several topics, repeat --topic".to_owned()
    } else if name.contains(['/', '#', '+']) {
        let filter = match pattern_type {
            PatternType::Prefixed if !name.ends_with('#') => {
                format!("{}/#", name.trim_end_matches('/'))
            }
            PatternType::Prefixed | PatternType::Literal => as_filter(name),
        };
        format!("for MQTT topics use --mqtt '{filter}'")
    } else if name.contains("%u") || name.contains("%c") {
        "%u and %c work only with --mqtt, so create a rule for each user".to_owned()
    } else if let Some(prefix) = prefix {
        format!("for a prefix use --topic '{prefix}' --prefixed")
    } else if check_topic_name(name.trim()).is_ok() {
        format!("without the spaces it is --topic '{}'", name.trim())
    } else {
        "a name has up to 249 ASCII letters, digits, `.`, `_` and `-`".to_owned()
    };
    Some(format!(
        "can never match, because no Kafka topic can have that name; {remedy}"
    ))
}

/// Groups, transactional ids and subjects may have any name, so these rules can match in theory.
fn of_free_name(name: &str, flag: &str) -> Option<String> {
    let remedy = if name.contains("%u") || name.contains("%c") {
        "%u and %c work only with --mqtt".to_owned()
    } else if name.ends_with('#') {
        format!("# is a wildcard only with --mqtt; here use {flag} '*', or --prefixed")
    } else if name.contains(',') {
        format!("for several, repeat {flag}")
    } else if name.contains(WILDCARD) {
        let prefix = literal_prefix(name).unwrap_or("PREFIX");
        format!("for a prefix use {flag} '{prefix}' --prefixed")
    } else {
        return None;
    };
    Some(format!("matches only that very text; {remedy}"))
}

fn of_filter(filter: &str) -> Option<String> {
    if let Some(inner) = filter.strip_prefix(MQTT_PREFIX) {
        return Some(format!(
            "matches only topics that begin with {MQTT_PREFIX}; use --mqtt '{inner}'"
        ));
    }
    let meant = as_filter(filter);
    (meant != filter).then(|| {
        format!(
            "matches only a literal *, because MQTT's wildcards are + and #; use --mqtt '{meant}'"
        )
    })
}

/// Replaces levels of `*` by MQTT's wildcards.
fn as_filter(name: &str) -> String {
    let last = name.matches('/').count();
    let levels = name
        .split('/')
        .enumerate()
        .map(|(index, level)| match level {
            "*" | "**" if index == last => "#",
            "*" | "**" => "+",
            level => level,
        });
    Vec::from_iter(levels).join("/")
}

/// The text before the first wildcard, if there are both.
fn literal_prefix(name: &str) -> Option<&str> {
    let (prefix, _) = name.trim_start_matches('^').split_once(PATTERN_SIGNS)?;
    Some(prefix).filter(|prefix| !prefix.is_empty())
}

/// Rules with an operation that no request needs on their type of resource.
fn of_operation(rule: &Acl) -> Option<String> {
    use Operation::{
        Alter, AlterConfigs, ClusterAction, Create, CreateTokens, Delete, DescribeTokens,
        IdempotentWrite, Read, Write,
    };
    let (unused, remedy): (&[Operation], _) = match rule.resource_type {
        ResourceType::Topic if rule.is_for_subjects() => (
            &[Create, Alter, IdempotentWrite, ClusterAction],
            "registering a schema needs write",
        ),
        ResourceType::Topic => (&[IdempotentWrite, ClusterAction], "a producer needs write"),
        ResourceType::Group => (
            &[Write, Create, Alter, IdempotentWrite, ClusterAction],
            "a consumer needs read, also to commit offsets",
        ),
        ResourceType::TransactionalId => (
            &[
                Read,
                Create,
                Delete,
                Alter,
                AlterConfigs,
                IdempotentWrite,
                ClusterAction,
            ],
            "a transactional producer needs write",
        ),
        ResourceType::Cluster => (
            &[Read, Write],
            "for all records use --topic '*' or --mqtt '#'",
        ),
        ResourceType::DelegationToken | ResourceType::User => return None,
    };
    let operation = rule.operation;
    (unused.contains(&operation) || matches!(operation, CreateTokens | DescribeTokens)).then(|| {
        format!(
            "names the operation {}, which no request needs there; {remedy}",
            operation.name()
        )
    })
}

/// Rules for a user or an address that no client has.
fn of_client(rule: &Acl) -> Option<String> {
    let user = &*rule.user;
    let address = rule.host.parse::<IpAddr>();
    if address.is_ok_and(|address| address.is_unspecified()) {
        let host = &rule.host;
        Some(format!(
            "can never match, because no client has the address {host}; for all, leave out --host"
        ))
    } else if user != WILDCARD && user.contains(WILDCARD) || user == "%u" {
        Some(format!(
            "applies only to a user named '{user}'; for all use --user '*'"
        ))
    } else if user.contains(',') {
        Some(format!(
            "applies only to a user named '{user}'; for several, repeat --user"
        ))
    } else {
        let has_user = rule
            .mqtt_filter()
            .is_some_and(|filter| filter.contains("%u"));
        (has_user && user.contains(['/', '+', '#']) && rule.permission == Permission::Allow).then(
            || {
                format!(
                    "can never match, because %u cannot stand for '{user}'; write the filter out"
                )
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::warning;
    use crate::acl::tests::acl;

    #[test]
    fn a_rule_without_effect_gets_its_likely_meaning() {
        for (rule, remedy) in [
            ("allow u write topic plant/pump/#", "--mqtt 'plant/pump/#'"),
            ("deny u write topic plant/*/speed", "--mqtt 'plant/+/speed'"),
            ("allow u write topic plant/~", "--mqtt 'plant/#'"),
            (
                "allow u read topic plant.*.speed",
                "--topic 'plant.' --prefixed",
            ),
            ("allow u read topic a,b", "repeat --topic"),
            ("allow * read topic plant.%u", "only with --mqtt"),
            ("allow u read topic kühler", "ASCII letters"),
            ("allow u read topic *~", "leave out --prefixed"),
            ("allow u read topic mqtt:plant/*", "--mqtt 'plant/#'"),
            ("allow u read topic mqtt:mqtt:a", "--mqtt 'a'"),
            ("allow u read group #", "--group '*'"),
            ("allow u write group g", "needs read"),
            ("allow u read transactional-id t", "needs write"),
            ("allow u create topic subject:s", "needs write"),
            ("deny u write cluster kafka-cluster", "--topic '*'"),
            ("deny u read topic a 0.0.0.0", "leave out --host"),
            ("allow pump* read topic a", "--user '*'"),
            ("allow a/b read topic mqtt:plant/%u", "write the filter out"),
        ] {
            let said = warning(&acl(rule)).unwrap_or_default();
            assert!(said.contains(remedy), "{rule}: {said}");
        }
    }

    #[test]
    fn ordinary_rules_get_no_warning() {
        for rule in [
            "allow * write topic mqtt:plant/%u/#",
            "allow u all topic *",
            "allow u create topic plant-7.~ 10.0.0.1",
            "allow u read topic .~",
            "allow u read group site/historian",
            "allow u write transactional-id *",
            "allow u write topic subject:~",
            "allow u idempotent-write cluster kafka-cluster",
        ] {
            assert_eq!(warning(&acl(rule)), None, "{rule}");
        }
    }
}
