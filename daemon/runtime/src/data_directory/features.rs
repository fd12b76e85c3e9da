//! The table of all that releases have added to the stored formats.
//!
//! It drives the guard against a rollback, and generates the table of versions in
//! docs/formats/data-directory.md. Its texts are Markdown for that page.
//!
//! Invariant         an upgrade alone meets no [`Condition`], and the owner can end each one: an
//!                   unattended gateway must be able to return to its previous system.

/// The first release that reads the names in the marker.
const FIRST_RELEASE_WITH_NAMES: [u16; 3] = [0, 5, 0];

/// One addition to the stored formats.
#[derive(Clone, Copy, Debug)]
pub struct Feature {
    /// The format version that added it.
    pub version: &'static str,
    /// What it stores.
    pub change: &'static str,
    /// Whether a release without it may open the directory.
    pub compatibility: Compatibility,
    /// What a rollback loses.
    pub rollback: &'static str,
    /// Its stored directories in `tests/release`.
    pub fixtures: &'static [&'static str],
}

/// What the release before a feature does with a directory that uses it.
#[derive(Clone, Copy, Debug)]
pub enum Compatibility {
    /// It runs without the feature.
    Ignorable,
    /// It fails to decode the data, and exits.
    Unreadable,
    /// It would run and do harm, so the directory keeps it from starting.
    Required(Requirement),
}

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
    /// A mirror spreads the keys of a topic over more than 64 partitions.
    WideMapping,
    /// A renewal takes the place of installed files.
    Renewed,
}

impl Requirement {
    /// Release 0.4.0 refuses every name, so its own features use `sluice.refused` instead.
    pub(super) fn is_named_in_marker(&self) -> bool {
        self.release >= FIRST_RELEASE_WITH_NAMES
    }
}

/// The required features that this release has.
pub fn requirements() -> impl Iterator<Item = Requirement> {
    FEATURES
        .iter()
        .filter_map(|feature| match feature.compatibility {
            Compatibility::Required(requirement) => Some(requirement),
            Compatibility::Ignorable | Compatibility::Unreadable => None,
        })
}

/// All features, by version.
pub static FEATURES: &[Feature] = &[
    Feature {
        version: "1",
        change: "Release 0.1.0",
        compatibility: Compatibility::Unreadable,
        rollback: "",
        fixtures: &["format-1/"],
    },
    Feature {
        version: "1.1",
        change: "[Mirror state](mirror-state.md) kind 6",
        compatibility: Compatibility::Ignorable,
        rollback: "Queued retries are not sent or held",
        fixtures: &["mirror-retry.tar.xz"],
    },
    Feature {
        version: "1.1",
        change: "Mirror state kind 7",
        compatibility: Compatibility::Ignorable,
        rollback: "A non-ASCII `{site}` loses its hash: other topic names",
        fixtures: &["mirror-retry.tar.xz"],
    },
    Feature {
        version: "1.1",
        change: "[MQTT](mqtt-sessions.md) `W`, last session field",
        compatibility: Compatibility::Ignorable,
        rollback: "QoS 2 delivery state",
        fixtures: &["mqtt-send-window.tar.xz"],
    },
    Feature {
        version: "1.2",
        change: "[Catalog](catalog.md) command 7, an entry",
        compatibility: Compatibility::Unreadable,
        rollback: "No rollback: 0.1.0 exits at the unknown command",
        fixtures: &["transforms.tar.xz"],
    },
    Feature {
        version: "1.2",
        change: "[Transforms](transforms.md): entries, `__sluice_transforms`, watermarks, \
            batches with gaps",
        compatibility: Compatibility::Unreadable,
        rollback: "After a deployment no rollback; declared transforms stop",
        fixtures: &["transforms.tar.xz"],
    },
    Feature {
        version: "1.2",
        change: "[Users, ACLs and quotas](security.md): entries, `__sluice_audit`, the user of \
            an MQTT session",
        compatibility: Compatibility::Unreadable,
        rollback: "Once one is stored, no rollback",
        fixtures: &["security.tar.xz"],
    },
    Feature {
        version: "1.3",
        change: "[Mirror state](mirror-state.md): the target marker and the count of deleted \
            topics in kind 0, the anchor in kind 3",
        compatibility: Compatibility::Ignorable,
        rollback: "The protection against restores, and that count",
        fixtures: &["mirror-restore.tar.xz"],
    },
    Feature {
        version: "1.4",
        change: "[Journal](journal.md#the-record-of-a-switch): the record of a compaction's \
            switch",
        compatibility: Compatibility::Ignorable,
        rollback: "The detection of a segment that is lost after a crash in a compaction",
        fixtures: &["compaction-switch.tar.xz"],
    },
    Feature {
        version: "1.5",
        change: "[Journal heads](journal-head.md), and the mark of a suspect log",
        compatibility: Compatibility::Ignorable,
        rollback: "The detection of a lost end, and the mark",
        fixtures: &["journal-head.tar.xz"],
    },
    Feature {
        version: "1.6",
        change: "[MQTT](mqtt-sessions.md) `L`, the entry with the partition counts",
        compatibility: Compatibility::Ignorable,
        rollback: "Stored wills are not published, and added partitions are used. With the entry, \
            no rollback to 0.1.0",
        fixtures: &["mqtt-wills.tar.xz"],
    },
    Feature {
        version: "1.7",
        change: "[Users](security.md) with imported hashes; disconnects",
        compatibility: Compatibility::Ignorable,
        rollback: "Imported users cannot log in",
        fixtures: &["imported-users.tar.xz"],
    },
    Feature {
        version: "1.8",
        change: "[Consumer groups](consumer-offsets.md#consumer-groups): keys 3 and 5 to 8 in \
            `__consumer_offsets`",
        compatibility: Compatibility::Ignorable,
        rollback: "The members of KIP-848 groups; their offsets stay",
        fixtures: &["consumer-group.tar.xz"],
    },
    Feature {
        version: "1.9",
        change: "[Built-in transforms](transforms.md#built-in-transforms): `builtin` in a \
            deployment",
        compatibility: Compatibility::Ignorable,
        rollback: "As 1.2. With 0.1.1 the transform stalls, and no record passes around it",
        fixtures: &["builtin-transforms.tar.xz"],
    },
    Feature {
        version: "1.10",
        change: "[Idempotency keys](http.md) in the producer fields of batches",
        compatibility: Compatibility::Ignorable,
        rollback: "Nothing",
        fixtures: &["http-keys.tar.xz"],
    },
    Feature {
        version: "1.10",
        change: "[Sparkplug births](transforms.md#sparkplug-births)",
        compatibility: Compatibility::Ignorable,
        rollback: "As 1.9",
        fixtures: &["sparkplug-births.tar.xz"],
    },
    Feature {
        version: "1.11",
        change: "[Mirror state](mirror-state.md) kind 10",
        compatibility: Compatibility::Ignorable,
        rollback: "A replay that has not begun",
        fixtures: &["mirror-replay.tar.xz"],
    },
    Feature {
        version: "1.11",
        change: "[MQTT](mqtt-sessions.md#cursor-of-a-bridge) `F`",
        compatibility: Compatibility::Ignorable,
        rollback: "The key `forward` must be removed; retention then deletes what was not \
            forwarded",
        fixtures: &["mqtt-forward.tar.xz"],
    },
    Feature {
        version: "1.12",
        change: "[Schemas](schemas.md): `_schemas`, three topic configs, and [mirror \
            state](mirror-state.md) kind 12",
        compatibility: Compatibility::Ignorable,
        rollback: "The registry and validation; the mirror forwards local ids",
        fixtures: &["schemas.tar.xz"],
    },
    Feature {
        version: "1.13",
        change: "The [copies](checkpoint.md#the-second-copy) of checkpoint and layout, and the \
            [summary](journal-head.md#the-summary) in the journal head, from the first \
            start",
        compatibility: Compatibility::Ignorable,
        rollback: "The protection that they give",
        fixtures: &["journal-salvage.tar.xz"],
    },
    Feature {
        version: "1.14",
        change: "[Second copies](second-copies.md)",
        compatibility: Compatibility::Ignorable,
        rollback: "The protection that they give",
        fixtures: &["second-copies.tar.xz"],
    },
    Feature {
        version: "1.15",
        change: "[Lost offsets](lost-offsets.md): their list, placeholders, `damaged/`",
        compatibility: Compatibility::Ignorable,
        rollback: "The report of the loss. Up to 0.2.0, damage that is still in a segment halts \
            its log",
        fixtures: &["lost-offsets.tar.xz"],
    },
    Feature {
        version: "1.16",
        change: "The [clock history](clock.md), from the first start",
        compatibility: Compatibility::Ignorable,
        rollback: "The protection against a wrong clock",
        fixtures: &["clock-history.tar.xz"],
    },
    Feature {
        version: "1.17",
        change: "[Mirror state](mirror-state.md) kind 14",
        compatibility: Compatibility::Ignorable,
        rollback: "The holds of [orphans](../internals/behaviour/readers.md#orphans), as does \
            one to 0.2.0",
        fixtures: &["mirror-registrations.tar.xz"],
    },
    Feature {
        version: "1.18",
        change: "The [loss list](losses.md)",
        compatibility: Compatibility::Ignorable,
        rollback: "The report; losses under the older release are listed only if a reader meets \
            them later",
        fixtures: &["losses.tar.xz"],
    },
    Feature {
        version: "1.19",
        change: "[Mirror state](mirror-state.md) kind 13, and `built at` below -2 in kind 0",
        compatibility: Compatibility::Ignorable,
        rollback: "The warning about records that the centre has lost. A batch in flight is \
            resent with its original timestamps",
        fixtures: &["mirror-receipts.tar.xz"],
    },
    Feature {
        version: "1.20",
        change: "The [tier's entries](tier.md#catalog-entries) `names`, `bounds` and `next`; \
            `sluice.read-only`; in the bucket, [challenges](tier.md#keys) and the [state's \
            second copies](tier-state.md)",
        compatibility: Compatibility::Ignorable,
        rollback: "0.2.0 ignores them: it claims without a comparison, and a rehearsal stays \
            fenced but starts its mirrors",
        fixtures: &["tier-move.tar.xz", "tier-copies.tar.xz"],
    },
    Feature {
        version: "1.21",
        change: "[Applied site settings](site-settings.md)",
        compatibility: Compatibility::Unreadable,
        rollback: "0.2.0 refuses the catalog as written by a newer release",
        fixtures: &["site-settings.tar.xz"],
    },
    Feature {
        version: "1.22",
        change: "The [history of the MQTT rules](mqtt-rules.md), and [copies of redacted \
            topics](transforms.md#copies-of-redacted-topics)",
        compatibility: Compatibility::Ignorable,
        rollback: "0.2.0 ignores both, and skips a backlog that its own rules do not name. No \
            rollback to 0.1.0",
        fixtures: &["mqtt-rules.tar.xz"],
    },
    Feature {
        version: "1.23",
        change: "[Mirror state](mirror-state.md): earlier destinations in kind 13, and kind 17",
        compatibility: Compatibility::Ignorable,
        rollback: "0.2.0 ignores them: a target that is configured again gets a hole",
        fixtures: &["mirror-destinations.tar.xz"],
    },
    Feature {
        version: "1.24",
        change: "[MQTT](mqtt-sessions.md#deferred-topics) `F` with negative partitions",
        compatibility: Compatibility::Ignorable,
        rollback: "A queued retry. Messages after the first of a denied topic are forwarded again",
        fixtures: &["mqtt-denied.tar.xz"],
    },
    Feature {
        version: "1.25",
        change: "Classic members of a [consumer group](consumer-offsets.md#consumer-groups); \
            the [cursor](checkpoint.md) `expiry/`",
        compatibility: Compatibility::Ignorable,
        rollback: "Classic members are refused while the group has others; tombstones wait for \
            the next ordinary round",
        fixtures: &["mixed-group.tar.xz"],
    },
    Feature {
        version: "1.30",
        change: "The [tables of MQTT topics and clients](mqtt-activity.md)",
        compatibility: Compatibility::Ignorable,
        rollback: "Nothing; clients that come and go meanwhile are not recorded",
        fixtures: &["mqtt-activity.tar.xz"],
    },
    Feature {
        version: "1.31",
        change: "[Compressed commits](journal.md#compressed-commits), only in a directory that \
            was created on flash",
        compatibility: Compatibility::Unreadable,
        rollback: "0.2.0 refuses a journal that has one to replay, as after a crash",
        fixtures: &["compressed-commits.tar.xz"],
    },
    Feature {
        version: "1.32",
        change: "The [baseline of the routes](routes.md)",
        compatibility: Compatibility::Ignorable,
        rollback: "0.3.0 ignores it. See 1.44 for held topics and the keys `unredacted`. No \
            rollback to 0.1.0",
        fixtures: &["routes.tar.xz"],
    },
    Feature {
        version: "1.33",
        change: "[Mirror state](mirror-state.md#value-of-kind-14-registration) kind 14 with the \
            value 2",
        compatibility: Compatibility::Ignorable,
        rollback: "0.3.0 lets a wildcard select every private topic",
        fixtures: &["mirror-named-topics.tar.xz"],
    },
    Feature {
        version: "1.34",
        change: "[Chains](transforms.md#chains) and [ids](transforms.md#ids) of transforms",
        compatibility: Compatibility::Ignorable,
        rollback: "0.3.0 holds a chain's records back. A declared transform that continues \
            another one repeats its output",
        fixtures: &["transform-chains.tar.xz"],
    },
    Feature {
        version: "1.35",
        change: "The [timeline](clock.md#the-timeline-of-040) of the clock, and the clock tag of batches",
        compatibility: Compatibility::Ignorable,
        rollback: "0.3.0 ignores both, and forwards waiting records with their stored times",
        fixtures: &["clock-timeline.tar.xz"],
    },
    Feature {
        version: "1.38",
        change: "Edits in an MQTT [send window](mqtt-sessions.md#send-window); [replaced \
            rules](mqtt-rules.md#a-change)",
        compatibility: Compatibility::Ignorable,
        rollback: "0.3.0 ignores both. After a crash, a session with over 64 subscriptions lacks \
            their changes of the last second",
        fixtures: &["mqtt-session-edits.tar.xz"],
    },
    Feature {
        version: "1.40",
        change: "[`sluice.settings`](#sluicesettings); the [second copies of a \
            member](second-copies.md#on-a-member-of-a-cluster)",
        compatibility: Compatibility::Ignorable,
        rollback: "The protection that they give. 0.3.0 ignores the files, and does not take the \
            directory for unused",
        fixtures: &["last-run.tar.xz"],
    },
    Feature {
        version: "1.42",
        change: "The [ledger of orders](fleet-orders.md#the-ledger)",
        compatibility: Compatibility::Ignorable,
        rollback: "0.3.0 ignores it, keeps the ordered settings and takes no orders. The keys \
            `fleet.*` must be removed",
        fixtures: &["fleet-orders.tar.xz"],
    },
    Feature {
        version: "1.43",
        change: "[MQTT](mqtt-sessions.md#found-partitions) `D` and `P`",
        compatibility: Compatibility::Ignorable,
        rollback: "0.3.0 ignores both. A returning session can miss the waiting messages of \
            partitions in which it has no cursor",
        fixtures: &["mqtt-found-partitions.tar.xz"],
    },
    Feature {
        version: "1.44",
        change: "Applied site settings with keys of 0.4.0",
        compatibility: Compatibility::Required(Requirement {
            name: "site-keys-0.4",
            release: [0, 4, 0],
            condition: Condition::SiteKeys(&[
                "unredacted",
                "forward.properties",
                "forward.time.property",
            ]),
        }),
        rollback: "0.3.0 would run without mirrors, bridges and MQTT rules, so the \
            [guard](#the-guard-against-a-rollback) stops it",
        fixtures: &["rollback-guard.tar.xz"],
    },
    Feature {
        version: "1.44",
        change: "Topics that the [routes](routes.md) hold back",
        compatibility: Compatibility::Required(Requirement {
            name: "held-topics",
            release: [0, 4, 0],
            condition: Condition::HeldTopic,
        }),
        rollback: "0.3.0 would send them, so the guard stops it",
        fixtures: &["rollback-guard.tar.xz"],
    },
    Feature {
        version: "1.44",
        change: "`sluice.awaiting-orders`",
        compatibility: Compatibility::Ignorable,
        rollback: "0.3.0 ignores it, but does not start with `fleet.keys` in a file",
        fixtures: &[],
    },
    Feature {
        version: "1.45",
        change: "The names of [required features](#required-features) in the marker",
        compatibility: Compatibility::Unreadable,
        rollback: "0.4.0 and older exit with 2 while the marker has a name",
        fixtures: &["required-features.tar.xz"],
    },
    Feature {
        version: "1.46",
        change: "The [timeline](clock.md#timeline) with confirmations",
        compatibility: Compatibility::Ignorable,
        rollback: "0.4.0 reads the corrections of the latest 96 periods, and drops the rest",
        fixtures: &["clock-evidence.tar.xz"],
    },
    Feature {
        version: "1.47",
        change: "The entry of a cluster that was created with \
            [live delivery](mqtt-sessions.md#live-delivery)",
        compatibility: Compatibility::Ignorable,
        rollback: "Subscribers wait for the flush. No rollback to 0.1.0",
        fixtures: &["mqtt-live.tar.xz"],
    },
    Feature {
        version: "1.47",
        change: "Applied site settings with `mqtt.live.delivery`",
        compatibility: Compatibility::Required(Requirement {
            name: "live-delivery-key",
            release: [0, 5, 0],
            condition: Condition::SiteKeys(&["mqtt.live.delivery"]),
        }),
        rollback: "0.4.0 would run without mirrors, bridges and MQTT rules, so it exits with 2",
        fixtures: &["mqtt-live.tar.xz"],
    },
    Feature {
        version: "1.48",
        change: "[Commands](device-commands.md): catalog entries, headers, and the expiries in the \
            history of the MQTT rules",
        compatibility: Compatibility::Ignorable,
        rollback: "0.4.0 ignores them. A subscriber that has not passed a held, repeated or \
            expired command gets it",
        fixtures: &["held-commands.tar.xz"],
    },
    Feature {
        version: "1.48",
        change: "Applied site settings with `expiry=` in a publish rule, or `qos=0` in `forward`",
        compatibility: Compatibility::Required(Requirement {
            name: "command-options",
            release: [0, 5, 0],
            condition: Condition::CommandOptions,
        }),
        rollback: "0.4.0 would run without mirrors, bridges and MQTT rules, so the guard stops it",
        fixtures: &["held-commands.tar.xz"],
    },
    Feature {
        version: "1.49",
        change: "Applied site settings with a mirror's key `headers`; [text \
            headers](mirror-state.md#headers-of-mirrored-records)",
        compatibility: Compatibility::Required(Requirement {
            name: "mirror-headers",
            release: [0, 5, 0],
            condition: Condition::SiteKeys(&["headers"]),
        }),
        rollback: "0.4.0 does not start until the key is \
            [removed](../internals/upgrade-notes.md#text-headers-and-release-040)",
        fixtures: &["text-headers.tar.xz"],
    },
    Feature {
        version: "1.50",
        change: "The [copy of the order in force](fleet-orders.md#the-order-in-force), and \
            `early_records` in the [baseline of the routes](routes.md)",
        compatibility: Compatibility::Ignorable,
        rollback: "0.4.0 ignores both, and sends what a new gateway has stored before its orders \
            as it is",
        fixtures: &["order-in-force.tar.xz"],
    },
    Feature {
        version: "1.51",
        change: "[`sluice.renewal`](site.md#renewals), and the catalog's space `bundle`",
        compatibility: Compatibility::Required(Requirement {
            name: "renewal",
            release: [0, 5, 0],
            condition: Condition::Renewed,
        }),
        rollback: "0.4.0 would use the replaced login and keys, so the guard stops it until the \
            next `sluice site join`",
        fixtures: &["renewal.tar.xz"],
    },
    Feature {
        version: "1.52",
        change: "The [gaps](mqtt-sessions.md#gaps) of MQTT sessions",
        compatibility: Compatibility::Ignorable,
        rollback: "0.5.0 ignores them. A session reads from its cursors, and can get a live \
            message again",
        fixtures: &["mqtt-gaps.tar.xz"],
    },
    Feature {
        version: "1.53",
        change: "Further [options of publish rules](mqtt-rules.md#rules) in their history; the \
            [notes of a downlink](device-commands.md#notes)",
        compatibility: Compatibility::Ignorable,
        rollback: "0.5.0 ignores both, and chooses the topic of a waiting command itself",
        fixtures: &["rule-options.tar.xz"],
    },
    Feature {
        version: "1.53",
        change: "Applied site settings with `topic=` or `retain=` in a publish rule",
        compatibility: Compatibility::Required(Requirement {
            name: "rule-options",
            release: [0, 6, 0],
            condition: Condition::RuleOptions,
        }),
        rollback: "0.5.0 would run without mirrors, bridges and MQTT rules, so it exits with 2",
        fixtures: &["rule-options.tar.xz"],
    },
    Feature {
        version: "1.54",
        change: "`{json:…}` in the stored MQTT rules, and [copied fields](routes.md) in the routes",
        compatibility: Compatibility::Required(Requirement {
            name: "payload-fields",
            release: [0, 6, 0],
            condition: Condition::PayloadFields,
        }),
        rollback: "0.5.0 could read neither the rules nor the redactions, so it exits with 2",
        fixtures: &["connector.tar.xz"],
    },
    Feature {
        version: "1.54",
        change: "[More than 64 lanes](mirror-state.md#wide-mappings) for a source partition of a mirror",
        compatibility: Compatibility::Required(Requirement {
            name: "wide-mapping",
            release: [0, 6, 0],
            condition: Condition::WideMapping,
        }),
        rollback: "0.5.0 would never forward the keys of the further lanes, so it exits with 2",
        fixtures: &["connector.tar.xz"],
    },
    Feature {
        version: "1.54",
        change: "Applied site settings with `rekey`",
        compatibility: Compatibility::Required(Requirement {
            name: "rekey",
            release: [0, 6, 0],
            condition: Condition::SiteKeys(&["rekey"]),
        }),
        rollback: "0.5.0 would run without mirrors, bridges and MQTT rules, so it exits with 2",
        fixtures: &["connector.tar.xz"],
    },
    Feature {
        version: "1.55",
        change: "The cluster secret and the former centre in [`sluice.renewal`](site.md#renewals)",
        compatibility: Compatibility::Ignorable,
        rollback: "0.5.0 uses the renewed secret and accepts no other, so let its change finish",
        fixtures: &["renewed-secret.tar.xz"],
    },
    Feature {
        version: "1.56",
        change: "The version of the rules in the \
            [settings of a bridge](mqtt-sessions.md#settings-of-a-bridge)",
        compatibility: Compatibility::Ignorable,
        rollback: "0.5.0 ignores it",
        fixtures: &["bridge-rules.tar.xz"],
    },
    Feature {
        version: "1.57",
        change: "The [history of a downlink](device-commands.md#history)",
        compatibility: Compatibility::Ignorable,
        rollback: "0.6.0 ignores it",
        fixtures: &["command-history.tar.xz"],
    },
    Feature {
        version: "1.58",
        change: "Applied site settings with `mqtt.events.topic`",
        compatibility: Compatibility::Required(Requirement {
            name: "connection-events",
            release: [0, 7, 0],
            condition: Condition::SiteKeys(&["mqtt.events.topic"]),
        }),
        rollback: "0.6.0 would run without mirrors, bridges and MQTT rules, so it exits with 2",
        fixtures: &["connection-events.tar.xz"],
    },
    Feature {
        version: "1.58",
        change: "[MQTT](mqtt-sessions.md#roster-of-connection-events) `O`",
        compatibility: Compatibility::Ignorable,
        rollback: "0.6.0 ignores it, and writes no events",
        fixtures: &["connection-events.tar.xz"],
    },
    Feature {
        version: "1.59",
        change: "`time=` in the stored [MQTT rules](mqtt-rules.md#the-time-of-a-device), and \
            `timed_topics` in the [routes](routes.md)",
        compatibility: Compatibility::Required(Requirement {
            name: "payload-times",
            release: [0, 7, 0],
            condition: Condition::PayloadTimes,
        }),
        rollback: "0.6.0 could not read the rules, so it exits with 2",
        fixtures: &["sources.tar.xz"],
    },
    Feature {
        version: "1.60",
        change: "The [start of a mirror or bridge](catalog.md#the-start-of-a-reader)",
        compatibility: Compatibility::Ignorable,
        rollback: "0.6.0 sends the omitted history to a new target, and that of topics without a \
            cursor",
        fixtures: &["sources.tar.xz"],
    },
    Feature {
        version: "1.60",
        change: "Applied site settings with `start` or `forward.start`",
        compatibility: Compatibility::Required(Requirement {
            name: "start-latest",
            release: [0, 7, 0],
            condition: Condition::SiteKeys(&["start", "forward.start"]),
        }),
        rollback: "0.6.0 would run without mirrors, bridges and MQTT rules, so it exits with 2",
        fixtures: &["sources.tar.xz"],
    },
    Feature {
        version: "1.61",
        change: "The rules of desired state in the \
            [settings of a bridge](mqtt-sessions.md#settings-of-a-bridge)",
        compatibility: Compatibility::Ignorable,
        rollback: "0.6.0 ignores it",
        fixtures: &["bridge-desired-rules.tar.xz"],
    },
    Feature {
        version: "1.62",
        change: "[Mirror state](mirror-state.md) kind 18",
        compatibility: Compatibility::Ignorable,
        rollback: "After a restart, only `bootstrap` leads to the centre",
        fixtures: &["mirror-brokers.tar.xz"],
    },
    Feature {
        version: "2",
        change: "A member of a cluster: `founder`, `sluice.progress`, catalog commands 8 to 10, \
            voter sets in logs",
        compatibility: Compatibility::Unreadable,
        rollback: "No rollback: 0.1.0 exits with 2 and changes nothing",
        fixtures: &["cluster-format-2.tar.xz", "cluster-witness.tar.xz"],
    },
    Feature {
        version: "2.2",
        change: "`sluice.progress`: `incarnation`, `file`, `copied`; `sluice.outdated`, \
            `sluice.refused`",
        compatibility: Compatibility::Ignorable,
        rollback: "As 2. Releases with format 2 ignore the new lines and files",
        fixtures: &["cluster-format-2.2.tar.xz"],
    },
    Feature {
        version: "2.3",
        change: "[`sluice.addresses`](#sluiceaddresses), also on a single node",
        compatibility: Compatibility::Ignorable,
        rollback: "Names must resolve. 0.2.0 and older ignore the file",
        fixtures: &["addresses.tar.xz"],
    },
    Feature {
        version: "2.4",
        change: "[Contacts](journal-head.md#contacts), and the node sets in the mark of a \
            suspect log",
        compatibility: Compatibility::Ignorable,
        rollback: "A suspect replica waits for all voters",
        fixtures: &["cluster-contacts.tar.xz"],
    },
    Feature {
        version: "2.5",
        change: "[`sluice.addresses`](#sluiceaddresses): `served`, on a single node",
        compatibility: Compatibility::Ignorable,
        rollback: "A listener without its address or TLS files stops the start, as it does in \
            0.2.0",
        fixtures: &["served-listeners.tar.xz"],
    },
    Feature {
        version: "2.6",
        change: "[Reported leader epochs](checkpoint.md#reported-leader-epochs)",
        compatibility: Compatibility::Ignorable,
        rollback: "The epoch of a partition without a leader",
        fixtures: &["cluster-epochs.tar.xz"],
    },
    Feature {
        version: "3.1",
        change: "Transactional batches and markers; [producer \
            snapshot](producer-snapshot.md#transactions) version 2",
        compatibility: Compatibility::Unreadable,
        rollback: "No rollback: 0.1 exits with 2 and changes nothing",
        fixtures: &["transactions.tar.xz"],
    },
    Feature {
        version: "3.2",
        change: "[Packed segments](packed-segment.md)",
        compatibility: Compatibility::Unreadable,
        rollback: "No rollback: [0.1 refuses it](#formats-3-and-4)",
        fixtures: &["packed-segments.tar.xz"],
    },
    Feature {
        version: "3.3",
        change: "[Tiered storage](tier.md): a note, catalog entries, commands of version 3, \
            objects",
        compatibility: Compatibility::Unreadable,
        rollback: "No rollback once a topic was tiered; a claim alone does not prevent one",
        fixtures: &["tiered-topic.tar.xz"],
    },
];
