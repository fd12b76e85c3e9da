//! The features that a release must have to open a data directory that uses them.
//!
//! Layout            docs/formats/data-directory.md "Required features"
//! Invariant         an upgrade alone meets no [`Condition`], and the owner can end each one: an
//!                   unattended gateway must be able to return to its previous system.

/// A feature that a release must not ignore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requirement {
    /// Lower-case letters, digits, `-` and `.`. It is stored, so it never changes.
    pub name: &'static str,
    /// The first release that has the feature.
    pub release: [u16; 3],
    /// When the feature is in use.
    pub condition: Condition,
}

/// When a required feature is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A table of the applied site settings has one of these keys.
    SiteKeys(&'static [&'static str]),
    /// The routes hold a topic back.
    HeldTopic,
    /// The applied site settings have `expiry=` in a publish rule, or `qos=0` in `forward`.
    CommandOptions,
    /// The applied site settings have an option of release 0.6.0 in an MQTT rule.
    RuleOptions,
    /// The stored rules or routes have `{json:…}`.
    PayloadFields,
    /// The stored MQTT rules have `time=`.
    PayloadTimes,
    /// The stored MQTT rules have `zone=`, or a path with quotes, a space, a comma or a semicolon.
    ExtendedRules,
    /// A mirror spreads the keys of a topic over more than 64 partitions.
    WideMapping,
    /// A renewal takes the place of installed files.
    Renewed,
}

/// The required features that this release has.
pub static REQUIREMENTS: &[Requirement] = &[
    Requirement {
        name: "site-keys-0.4",
        release: [0, 4, 0],
        condition: Condition::SiteKeys(&[
            "unredacted",
            "forward.properties",
            "forward.time.property",
        ]),
    },
    Requirement {
        name: "held-topics",
        release: [0, 4, 0],
        condition: Condition::HeldTopic,
    },
    Requirement {
        name: "live-delivery-key",
        release: [0, 5, 0],
        condition: Condition::SiteKeys(&["mqtt.live.delivery"]),
    },
    Requirement {
        name: "command-options",
        release: [0, 5, 0],
        condition: Condition::CommandOptions,
    },
    Requirement {
        name: "mirror-headers",
        release: [0, 5, 0],
        condition: Condition::SiteKeys(&["headers"]),
    },
    Requirement {
        name: "renewal",
        release: [0, 5, 0],
        condition: Condition::Renewed,
    },
    Requirement {
        name: "rule-options",
        release: [0, 6, 0],
        condition: Condition::RuleOptions,
    },
    Requirement {
        name: "payload-fields",
        release: [0, 6, 0],
        condition: Condition::PayloadFields,
    },
    Requirement {
        name: "wide-mapping",
        release: [0, 6, 0],
        condition: Condition::WideMapping,
    },
    Requirement {
        name: "rekey",
        release: [0, 6, 0],
        condition: Condition::SiteKeys(&["rekey"]),
    },
    Requirement {
        name: "connection-events",
        release: [0, 7, 0],
        condition: Condition::SiteKeys(&["mqtt.events.topic"]),
    },
    Requirement {
        name: "payload-times",
        release: [0, 7, 0],
        condition: Condition::PayloadTimes,
    },
    Requirement {
        name: "start-latest",
        release: [0, 7, 0],
        condition: Condition::SiteKeys(&["start", "forward.start"]),
    },
    Requirement {
        name: "extended-rules",
        release: [0, 8, 0],
        condition: Condition::ExtendedRules,
    },
    Requirement {
        name: "unchecked-topics",
        release: [0, 8, 0],
        condition: Condition::SiteKeys(&["unchecked.topics"]),
    },
    Requirement {
        name: "module-hashes",
        release: [0, 8, 0],
        condition: Condition::SiteKeys(&["sha256"]),
    },
];
