//! The MQTT topics that one user may read, for lists that check thousands of topics.

use mqtt_wire::filter_set::FilterSet;
use smallvec::SmallVec;

use super::{Access, applies, substitute};
use crate::acl::{ANONYMOUS, DOLLAR_TOPICS, Operation, PatternType, Permission, ResourceType};

/// The result of [`Access::allows_mqtt`] for `Read` without a client id. The rules are read once,
/// so a list costs its topics plus the user's rules, and not their product.
#[derive(Debug)]
pub enum ReadableTopics {
    /// Every topic.
    All,
    /// No topic.
    Nothing,
    /// The topics that match an allowed filter and no denied one.
    Matching {
        /// The filters of the permissions.
        allowed: FilterSet,
        /// One of them is [`DOLLAR_TOPICS`].
        allows_dollar: bool,
        /// The filters of the denials.
        denied: FilterSet,
    },
}

impl ReadableTopics {
    /// Collects the rules that apply to this client.
    #[must_use]
    pub fn of(access: &Access) -> Self {
        let (index, user, address) = match access {
            Access::Everything | Access::NoAdministration => return Self::All,
            Access::Nothing => return Self::Nothing,
            Access::ByRules {
                index,
                user,
                address,
            } => (index, &**user, *address),
        };
        let (mut allowed, mut denied) = (FilterSet::default(), FilterSet::default());
        let mut allows_dollar = false;
        let rules = index.rules(user, (ResourceType::Topic, PatternType::Literal));
        for acl in rules.into_iter().flatten() {
            let Some(pattern) = acl.mqtt_filter() else {
                continue;
            };
            let is_nameless = user == ANONYMOUS && pattern.contains("%u");
            if is_nameless || !applies(acl, Operation::Read, address) {
                continue;
            }
            let mut buffer = SmallVec::new();
            match (acl.permission, substitute(pattern, (user, ""), &mut buffer)) {
                (Permission::Allow, Some(DOLLAR_TOPICS)) => allows_dollar = true,
                (Permission::Allow, Some(filter)) => allowed.insert(filter),
                (Permission::Allow, None) => {}
                (Permission::Deny, Some(filter)) => denied.insert(filter),
                (Permission::Deny, None) => return Self::Nothing,
            }
        }
        Self::Matching {
            allowed,
            allows_dollar,
            denied,
        }
    }

    /// Whether the user may read this topic.
    #[must_use]
    pub fn contains(&self, topic: &str) -> bool {
        match self {
            Self::All => true,
            Self::Nothing => false,
            Self::Matching {
                allowed,
                allows_dollar,
                denied,
            } => {
                let is_allowed =
                    allowed.matches(topic) || (*allows_dollar && topic.starts_with('$'));
                is_allowed && !denied.matches(topic)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ReadableTopics;
    use crate::access::tests::ada;
    use crate::acl::Operation::Read;

    #[test]
    fn every_set_of_rules_gives_the_result_of_the_single_check() {
        let rules = [
            "allow * all topic mqtt:#",
            "allow ada read topic mqtt:a/+",
            "allow ada read topic mqtt:%u/#",
            "allow ada read topic mqtt:%c/#",
            "allow ada write topic mqtt:b",
            "allow ada read topic mqtt:$#",
            "allow bob read topic mqtt:b",
            "allow ada read topic mqtt:$x/y 10.0.0.7",
            "deny ada read topic mqtt:+/b/#",
            "deny ada read topic mqtt:a/c 10.0.0.8",
            "deny * read topic mqtt:c/%c",
        ];
        let topics = [
            "a", "a/", "a/b", "a/c", "a/b/c", "ada", "ada/x", "b", "$x/y", "$x/b",
        ];
        for mask in 0..1_u32 << rules.len() {
            let chosen = (0_u32..)
                .zip(rules)
                .filter(|(bit, _)| (mask >> bit) & 1 == 1);
            let chosen = Vec::from_iter(chosen.map(|(_, rule)| rule));
            let access = ada(&chosen);
            let readable = ReadableTopics::of(&access);
            for topic in topics {
                let expected = access.allows_mqtt(Read, "", topic);
                assert_eq!(readable.contains(topic), expected, "{topic} {chosen:?}");
            }
        }
    }
}
