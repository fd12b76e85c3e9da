//! The table of configuration keys.
//!
//! What it is        by area: name, default, words and meaning of every key, once. The flag is the
//!                   name with dashes (`--kafka-listen`) unless the table says otherwise, the
//!                   variable is the name in capitals (`SLUICE_KAFKA_LISTEN`).
//! Invariants        1. the default of every key is accepted by its own parser (a test reads them
//!                      all).

mod broker;
mod cluster;
mod fleet;
mod http;
mod mqtt;
mod network;
mod process;
mod storage;
mod tier;

pub use crate::key_types::{Change, KeyOf, REQUIRED, UNSET};
use crate::listener::ListenerConfig;
use crate::mirror::MirrorConfig;
use crate::mqtt_bridge::BridgeConfig;
use crate::tables::Table;
use crate::transform::TransformConfig;

/// A key of the broker. It is also a flag and an environment variable.
pub type Key = KeyOf<crate::Config>;

/// The keys that most installations set, in the order in which the help shows them first.
pub const COMMON: [&str; 10] = [
    "mirror.to",
    "site.name",
    "data.dir",
    "memory",
    "kafka.listen",
    "kafka.advertise",
    "mqtt.listen",
    "admin.listen",
    "storage.bytes.max",
    "log.retention.ms",
];

/// Second names of keys that strict TOML does not allow beside the key that they extend.
pub const ALIASES: [(&str, &str); 3] = [
    ("lock.memory", "memory.lock"),
    ("connections.per.ip.max", "max.connections.per.ip"),
    ("connections.per.user.max", "max.connections.per.user"),
];

/// A kind of `[[table]]`, for the help and the reference.
#[derive(Debug)]
pub struct TableHelp {
    /// Such as `mqtt.bridge`.
    pub name: &'static str,
    /// How a running broker gets a change of any of its keys.
    pub change: Change,
    /// The name, the default, the form of the value and the help of each key.
    pub keys: Vec<[&'static str; 4]>,
}

/// Every kind of `[[table]]`.
pub fn tables() -> [TableHelp; 4] {
    fn of<T: Table>() -> TableHelp {
        let keys = T::keys().map(|key| [key.name, key.default, key.value, key.help]);
        TableHelp {
            name: T::TABLE,
            change: T::CHANGE,
            keys: keys.collect(),
        }
    }
    [
        of::<ListenerConfig>(),
        of::<MirrorConfig>(),
        of::<BridgeConfig>(),
        of::<TransformConfig>(),
    ]
}

/// How a running broker gets a new value of a key such as `memory` or `mirror[hq].topics`.
pub fn change_of(key: &str) -> Option<Change> {
    match key.split_once('[') {
        Some((name, _)) => tables()
            .iter()
            .find(|one| one.name == name)
            .map(|one| one.change),
        None => find(key).map(Key::change),
    }
}

/// The site settings that are not tables.
pub(crate) fn of_site() -> impl Iterator<Item = &'static Key> {
    all().filter(|key| key.is_of_site())
}

/// The keys by area, each area with its heading in the help.
pub fn areas() -> impl Iterator<Item = (&'static str, &'static [Key])> {
    let areas = [
        ("Network", network::KEYS),
        ("Cluster", cluster::KEYS),
        ("MQTT", mqtt::KEYS),
        ("HTTP", http::KEYS),
        ("Storage", storage::KEYS),
        ("Tiered storage", tier::KEYS),
        ("Orders from the centre", fleet::KEYS),
        ("Topics and consumer groups", broker::KEYS),
        ("Process and logging", process::KEYS),
    ];
    areas.into_iter()
}

/// Every key, area by area.
pub fn all() -> impl Iterator<Item = &'static Key> {
    areas().flat_map(|(_, keys)| keys)
}

/// The key of this name or alias.
pub fn find(name: &str) -> Option<&'static Key> {
    let alias = ALIASES.iter().find(|(alias, _)| *alias == name);
    let name = alias.map_or(name, |(_, name)| name);
    all().find(|key| key.name == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{ALIASES, COMMON, all, find};
    use crate::Config;
    use crate::hint::for_key;
    use crate::key_types::reachable;
    use crate::value::{KAFKA, listen_address, size};

    #[test]
    fn every_default_is_accepted_and_every_flag_and_variable_is_its_own() {
        let mut config = Config::default();
        let mut names = BTreeSet::new();
        for key in all() {
            assert_eq!(key.apply(&mut config, key.default), Ok(()), "{}", key.name);
            assert!(names.insert(key.flag()), "{}", key.name);
            assert!(names.insert(key.variable()), "{}", key.name);
            assert!(key.apply(&mut config, "").is_err(), "{}", key.name);
        }
    }

    #[test]
    fn the_stated_defaults_of_tables_are_the_real_ones() {
        fn check<T: super::Table + PartialEq + std::fmt::Debug>() {
            let mut names = BTreeSet::new();
            for key in T::keys() {
                assert!(names.insert(key.name), "{}", key.name);
                if ![super::REQUIRED, super::UNSET].contains(&key.default) {
                    let mut table = T::default();
                    table.apply(key.name, &[key.default.to_owned()]).unwrap();
                    assert_eq!(table, T::default(), "{}", key.name);
                }
            }
            assert!(T::FOREIGN_KEYS.iter().all(|(_, ours)| names.contains(ours)));
        }
        check::<super::ListenerConfig>();
        check::<super::MirrorConfig>();
        check::<super::BridgeConfig>();
        check::<super::TransformConfig>();
    }

    #[test]
    fn sizes_have_decimal_and_binary_units() {
        assert_eq!(size("130M", 0, u64::MAX), Ok(130_000_000));
        assert_eq!(size("2GiB", 0, u64::MAX), Ok(2 << 30));
        assert_eq!(size("77", 0, 100), Ok(77));
        for bad in ["", "M", "1.5", "-1", "99999999999G"] {
            assert!(size(bad, 0, u64::MAX).is_err(), "{bad}");
        }
        assert!(size("10M", 48 << 20, u64::MAX).is_err());
    }

    #[test]
    fn addresses_may_be_names_and_six_byte_groups_need_brackets() {
        let host_port = |text| listen_address(text, KAFKA);
        assert_eq!(host_port("[::1]:9092").unwrap().to_string(), "[::1]:9092");
        assert_eq!(host_port("gateway:0").unwrap().to_string(), "gateway:0");
        for bad in ["9092", "::1:9092", "host:", "host:70000", "host:x"] {
            assert!(host_port(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_log_filter_that_would_silence_everything_is_refused() {
        let apply = |text: &str| {
            let key = find("log.level").unwrap();
            key.apply(&mut Config::default(), text)
        };
        for good in [
            "info",
            "warn,daemon::connection=debug",
            "off",
            "DEBUG",
            "Warning",
            "info, ",
        ] {
            assert_eq!(apply(good), Ok(()), "{good}");
        }
        for bad in ["nonsense", "daemon", "daemon=loud", "", ","] {
            apply(bad).unwrap_err();
        }
    }

    #[test]
    fn clients_are_not_sent_to_addresses_that_nobody_has() {
        for bad in ["0.0.0.0:9092", "[::]:9092", "gateway:0", "false"] {
            reachable(bad, 9092).unwrap_err();
        }
        assert_eq!(reachable("10.0.0.1:9092", 1).unwrap().port, 9092);
        assert_eq!(reachable("gateway", 19092).unwrap().port, 19092);
    }

    #[test]
    fn a_mistyped_key_finds_its_neighbour() {
        for key in all().filter(|key| key.name.len() > 6) {
            let mistyped = key.name.replacen(['a', 'e', 'o', 'i'], "", 1);
            assert_eq!(
                for_key(&mistyped, None).unwrap().key,
                key.name,
                "{mistyped}"
            );
        }
    }

    #[test]
    fn every_key_reads_its_kind_of_value_as_people_type_it() {
        for key in all() {
            let read = |text: &str| {
                let mut config = Config::default();
                key.apply(&mut config, text).map(|()| config)
            };
            let spellings = if key.name.ends_with(".ms") {
                ["1000", "1s"]
            } else if key.name.split('.').any(|word| word == "bytes") {
                ["1048576", "1Mi"]
            } else if key.is_boolean() {
                ["false", "No"]
            } else {
                [key.default; 2]
            };
            let plain = read(spellings[0]).unwrap_or_else(|error| panic!("{}: {error}", key.name));
            assert_eq!(
                read(&format!(" \"{}\"\r", spellings[1])),
                Ok(plain),
                "{}",
                key.name
            );
        }
    }

    #[test]
    fn a_key_that_extends_another_has_an_alias_and_common_keys_exist() {
        for key in all() {
            let extends = all().any(|other| key.name.starts_with(&format!("{}.", other.name)));
            assert_eq!(
                extends,
                ALIASES.iter().any(|(_, name)| *name == key.name),
                "{}",
                key.name
            );
        }
        assert!(COMMON.iter().all(|name| find(name).is_some()));
    }
}
