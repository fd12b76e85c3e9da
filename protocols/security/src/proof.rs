//! Who may administer a broker. Every front end gets the rights of its clients from [`decide`].
//!
//! Administration is every change of the cluster resource, and all access to the contents and the
//! settings of the private topics. Listing and describing are not.
//!
//! Invariants        1. once any listener authenticates, neither an address nor a setting gives
//!                      administration to a client without proof.

use crate::access::{Access, Resource};
use crate::acl::{Operation, ResourceType};

/// What a client has shown.
#[derive(Clone, Debug)]
pub enum Proof {
    /// It has opened the owner's socket, on this node or another, or it has signed an order.
    Owner,
    /// It uses a listener that authenticates, and its login has these rights.
    Login(Access),
    /// Nothing.
    None,
}

/// What the settings say about a client without proof.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Some listener of this node or of its cluster authenticates.
    pub has_logins: bool,
    /// The client uses an admin port that other machines reach, without `admin.remote.changes`.
    pub is_read_only_port: bool,
}

/// The rights of a client.
#[must_use]
pub fn decide(proof: Proof, policy: Policy) -> Access {
    match proof {
        Proof::Login(rights) => rights,
        Proof::None if policy.has_logins || policy.is_read_only_port => Access::NoAdministration,
        Proof::Owner | Proof::None => Access::Everything,
    }
}

/// Whether a resource is one of the topics that hold MQTT sessions, modules and the audit trail.
pub(crate) fn is_private_topic(resource: Resource<'_>) -> bool {
    resource.resource_type == ResourceType::Topic && has_private_prefix(resource.name)
}

fn has_private_prefix(name: &str) -> bool {
    ["__mqtt_", "__sluice_"]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}

/// Whether a new topic would take the name of a private one. Names collide if they differ only in
/// `.` and `_`.
fn takes_private_name(operation: Operation, resource: Resource<'_>) -> bool {
    operation == Operation::Create
        && resource.resource_type == ResourceType::Topic
        && has_private_prefix(&resource.name.replace('.', "_"))
}

/// Whether an operation needs proof. `Create` and `Delete` on the cluster do, because they would
/// cover the private topics; without them, each topic is checked by its name.
pub(crate) fn is_administration(operation: Operation, resource: Resource<'_>) -> bool {
    use Operation::{Describe, DescribeConfigs, IdempotentWrite};
    let is_guarded = resource.resource_type == ResourceType::Cluster
        || is_private_topic(resource)
        || takes_private_name(operation, resource);
    is_guarded && !matches!(operation, Describe | DescribeConfigs | IdempotentWrite)
}

#[cfg(test)]
mod tests {
    use super::{Policy, Proof, decide};
    use crate::access::tests::ada;
    use crate::access::{Access, ReadableTopics, Resource};
    use crate::acl::Operation::{
        self, Alter, AlterConfigs, Describe, DescribeConfigs, Read, Write,
    };

    fn policies() -> [Policy; 4] {
        [(false, false), (false, true), (true, false), (true, true)].map(
            |(has_logins, is_read_only_port)| Policy {
                has_logins,
                is_read_only_port,
            },
        )
    }

    #[test]
    fn administration_needs_proof_unless_nothing_is_secured() {
        for policy in policies() {
            let administers = |proof| decide(proof, policy).allows(Alter, Resource::CLUSTER);
            let is_open = !policy.has_logins && !policy.is_read_only_port;
            assert_eq!(administers(Proof::None), is_open, "{policy:?}");
            assert!(administers(Proof::Owner), "{policy:?}");
            let administrator = ada(&["allow ada alter cluster kafka-cluster"]);
            assert!(administers(Proof::Login(administrator)), "{policy:?}");
            assert!(!administers(Proof::Login(ada(&[]))), "{policy:?}");
            assert!(!administers(Proof::Login(Access::Nothing)), "{policy:?}");
        }
    }

    #[test]
    fn a_client_without_proof_only_describes_the_cluster_and_the_private_topics() {
        let private = ["__mqtt_sessions", "__sluice_audit", "__sluice_new"].map(Resource::topic);
        for resource in private.into_iter().chain([Resource::CLUSTER]) {
            let allows = |operation| Access::NoAdministration.allows(operation, resource);
            assert!(allows(Describe) && allows(DescribeConfigs), "{resource}");
            let (create, delete) = (Operation::Create, Operation::Delete);
            for operation in [Alter, AlterConfigs, Read, Write, create, delete] {
                assert!(!allows(operation), "{operation:?} on {resource}");
            }
        }
    }

    #[test]
    fn a_client_without_proof_cannot_take_the_name_of_a_private_topic() {
        let allows =
            |operation, name| Access::NoAdministration.allows(operation, Resource::topic(name));
        for name in ["_.sluice_audit", "..mqtt.sessions", "__mqtt.retained"] {
            assert!(!allows(Operation::Create, name), "{name}");
            assert!(allows(Read, name) && allows(Write, name), "{name}");
        }
        assert!(allows(Operation::Create, "site.mqtt.sessions"));
    }

    #[test]
    fn a_client_without_proof_keeps_everything_else() {
        let access = Access::NoAdministration;
        for resource in [
            Resource::topic("mqtt"),
            Resource::topic("__consumer_offsets"),
            Resource::topic("app-store-changelog"),
            Resource::group("__sluice_group"),
            Resource::transactional_id("app"),
        ] {
            for operation in Operation::VALUES {
                assert!(access.allows(*operation, resource), "{resource}");
            }
        }
        assert!(access.may_write_some_topic() && access.has_mqtt_rights());
        assert!(access.allows_mqtt(Write, "id", "a/b") && !access.denies_mqtt(Write, "id", "a/b"));
        assert!(access.allows_subscription("id", "#") && ReadableTopics::of(&access).contains("a"));
        assert!(access.allows_subject(AlterConfigs, "mqtt-value"));
    }
}
