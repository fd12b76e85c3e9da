//! Collects the values of all sources, and turns them into a checked configuration.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kafka_lite::order::StableSort;
use toml::de::DeTable;

use super::{Found, Setting, flatten, line_of, read};
use crate::check::check_together;
use crate::downlink::settle_directions;
use crate::environment::key_of;
use crate::keys::{self, Key, find};
use crate::listener::{ListenerConfig, check_listeners};
use crate::local_ports::{self, KAFKA_KEY, without_image_listener};
use crate::mirror::MirrorConfig;
use crate::mqtt_bridge::{BridgeConfig, check_bridges};
use crate::mqtt_events::check_events_topic;
use crate::new_mirror::{self, Centre, LISTEN_BESIDE_CENTRE};
use crate::site::SiteText;
use crate::site::recorded_keys::RecordedKeys;
use crate::tables::{self, Origin, Source, Table as _};
use crate::transform::{TransformConfig, check_declared};
use crate::{Config, ConfigError, Position, cluster, hint, place};

/// Values as text, each with the place where it stands.
#[derive(Debug, Default)]
pub(super) struct Values {
    pub(super) by_key: BTreeMap<&'static str, (String, String)>,
    /// The values that a later source has replaced or removed, with their keys and places.
    replaced: Vec<(&'static str, (String, String))>,
    /// Where an empty list has removed each key.
    removed: BTreeMap<&'static str, String>,
    files: Vec<PathBuf>,
    /// The place of a `kafka.listen` that the owner has not written: the image or `mirror.to` has.
    preset_kafka_place: Option<String>,
    pub(super) mirrors: Vec<MirrorConfig>,
    pub(super) bridges: Vec<BridgeConfig>,
    listeners: Vec<ListenerConfig>,
    pub(super) transforms: Vec<TransformConfig>,
    /// The keys of those tables.
    pub(super) table_settings: Vec<Setting>,
    site_text: SiteText,
}

impl Values {
    pub(super) fn add(&mut self, key: &'static Key, value: String, place: String) {
        let earlier = self.by_key.insert(key.name, (value, place));
        self.replaced
            .extend(earlier.map(|written| (key.name, written)));
    }

    /// Names no value, which may be a secret.
    pub(super) fn overridden_values(&self) -> Vec<String> {
        let describe = |(key, (value, place)): &(&str, (String, String))| {
            let winner = match self.by_key.get(*key) {
                Some((in_force, _)) if in_force == value => return None,
                Some((_, winner)) => winner,
                None => self.removed.get(*key)?,
            };
            Some(format!(
                "{key} in {place} is not in force, because {winner} overrides it"
            ))
        };
        self.replaced.iter().filter_map(describe).collect()
    }

    pub(super) fn add_file(&mut self, file: &Path) -> Result<(), ConfigError> {
        self.add_text(file, &read(file)?)
    }

    pub(super) fn add_text(&mut self, file: &Path, text: &str) -> Result<(), ConfigError> {
        let name = file.display();
        let table =
            DeTable::parse(text).map_err(|error| Position::text(name.to_string()).error(error))?;
        self.files.push(file.to_owned());
        let source = Source {
            origin: Origin::File(&name.to_string()),
            text,
        };
        // With that key, `mirror` is a plain table in TOML.
        if tables::find(table.get_ref(), new_mirror::KEY).is_none() {
            source.add_tables(table.get_ref(), &mut self.mirrors, &mut self.table_settings)?;
        }
        source.add_tables(table.get_ref(), &mut self.bridges, &mut self.table_settings)?;
        source.add_tables(
            table.get_ref(),
            &mut self.transforms,
            &mut self.table_settings,
        )?;
        source.add_tables(
            table.get_ref(),
            &mut self.listeners,
            &mut self.table_settings,
        )?;
        self.site_text.add_tables(&source, table.get_ref());
        let mut found = Vec::new();
        flatten("", table.get_ref(), &mut found);
        found.retain(|(key, _, _)| {
            ![
                MirrorConfig::TABLE,
                BridgeConfig::TABLE,
                TransformConfig::TABLE,
                ListenerConfig::TABLE,
            ]
            .contains(&key.as_str())
        });
        self.add_keys(&name.to_string(), text, found)?;
        if file.ends_with("sluice.toml") && without_image_listener(text).is_some() {
            self.preset_kafka_place = self.by_key.get(KAFKA_KEY).map(|(_, place)| place.clone());
        }
        Ok(())
    }

    /// The keys of a file. For TOML a name with dots and one in a table are two keys; here they may
    /// be one that stands twice.
    fn add_keys(
        &mut self,
        file: &str,
        text: &str,
        mut found: Vec<Found>,
    ) -> Result<(), ConfigError> {
        found.stable_sort_by_key(|(_, _, span)| span.start);
        let mut seen = BTreeMap::new();
        for (name, value, span) in found {
            let line = line_of(text, &span);
            let place = place::file_line(file, line);
            let key = find(&name).ok_or_else(|| unknown(&name, value.as_deref(), &place))?;
            let position = Position::key(name).at(&place);
            if let Some(first) = seen.insert(key.name, line) {
                return Err(position.error(format!("duplicate key, first set in line {first}")));
            }
            // An export has an empty list once its last rule is deleted.
            if key.is_of_site() && value.as_ref().is_some_and(Vec::is_empty) {
                let earlier = self.by_key.remove(key.name);
                self.replaced
                    .extend(earlier.map(|written| (key.name, written)));
                self.removed.insert(key.name, place);
                continue;
            }
            let value =
                value.filter(|items| items.len() == 1 || key.is_list() && !items.is_empty());
            let value = value.ok_or_else(|| position.error("expected a single value"))?;
            let value = value.join("\n");
            self.add(key, value, place);
        }
        Ok(())
    }

    pub(super) fn add_environment(&mut self, environment: impl Iterator<Item = (String, String)>) {
        for (variable, value) in environment {
            let Some(key) = key_of(&variable) else {
                continue;
            };
            self.add(key, value, place::variable(&variable));
        }
    }

    /// Adds the table that `mirror.to` stands for, after all sources have been read.
    pub(super) fn expand_mirror_to(&mut self) -> Result<(), ConfigError> {
        let Some((value, place)) = self.by_key.get(new_mirror::KEY).cloned() else {
            return Ok(());
        };
        let refused = |reason: String| Position::key(new_mirror::KEY).at(&place).error(reason);
        let Some(centre) = Centre::parse(&value).map_err(refused)? else {
            return Ok(());
        };
        let name = new_mirror::NAME;
        if self.mirrors.iter().any(|mirror| mirror.name == name) {
            let reason =
                format!("there already is a mirror {name}; change its `bootstrap` instead");
            let existing = self.site_text.place_of(&Position::mirror(name));
            return Err(refused(reason).followed_by(existing));
        }
        // An invalid name is reported with the other keys.
        let site = self.by_key.get(new_mirror::SITE_KEY);
        let site = site.and_then(|(text, _)| new_mirror::parse_site(text).ok()?);
        let text = centre.mirror_table(site.as_deref());
        let table = DeTable::parse(&text).map_err(|error| refused(error.to_string()))?;
        let source = Source {
            origin: Origin::Key(&place),
            text: &text,
        };
        source.add_tables(table.get_ref(), &mut self.mirrors, &mut self.table_settings)?;
        self.site_text.add_tables(&source, table.get_ref());
        let is_set = |key: &str| self.by_key.contains_key(key);
        if centre.has_default_listener() && !is_set("cluster.seeds") && !is_set(KAFKA_KEY) {
            self.preset_kafka_place = Some(place.clone());
            let listen = (LISTEN_BESIDE_CENTRE.to_owned(), place);
            self.by_key.insert(KAFKA_KEY, listen);
        }
        Ok(())
    }

    pub(super) fn apply_keys(
        &self,
        keys: impl Iterator<Item = &'static Key>,
        config: &mut Config,
    ) -> Result<(), ConfigError> {
        config.site_text.clone_from(&self.site_text);
        for key in keys {
            let given = self.by_key.get(key.name);
            let (value, place) = given.map_or((key.default, "its default"), |(value, place)| {
                (value.as_str(), place.as_str())
            });
            key.apply(config, value)
                .map_err(|reason| Position::key(key.name).at(place).error(reason))?;
            if value != key.default && crate::ineffective::is_checked(key.name) {
                config.written_values.push((key.name, value.to_owned()));
            }
            if given.is_some() && key.is_of_site() {
                config.site_text.add_rules(key.name, value, place);
            }
        }
        Ok(())
    }

    /// `keeps_ports` is that of [`local_ports::settle`].
    pub(super) fn into_config(self, keeps_ports: fn(&Path) -> bool) -> Result<Config, ConfigError> {
        let mut config = Config::default();
        self.apply_keys(keys::all(), &mut config)?;
        let locate = |error| self.site_text.locate(error);
        config.files = self.files;
        config.mqtt_bridges = self.bridges;
        config.listeners = self.listeners;
        config.mirrors = self.mirrors;
        let site_name = config.site_name.clone();
        config.complete_mirrors(site_name.as_deref(), RecordedKeys::default());
        let is_set_by_owner = |key: &str| {
            let place = self.by_key.get(key).map(|(_, place)| place);
            place.is_some() && place != self.preset_kafka_place.as_ref()
        };
        local_ports::settle(&mut config, is_set_by_owner, keeps_ports);
        let is_set = |key: &str| self.by_key.contains_key(key);
        let settled = cluster::settle(&mut config, is_set);
        let checked = settled
            .and_then(|()| check_together(&config))
            .and_then(|()| config.tier.check(&config.mirrors))
            .and_then(|()| match config.is_witness {
                true => Ok(()),
                false => config.fleet.settle(&config.mirrors),
            });
        checked.map_err(|fault| {
            let given = self.by_key.get(fault.key);
            let place = given.map_or("its default", |(_, place)| place.as_str());
            Position::key(fault.key).at(place).error(fault.reason)
        })?;
        if config.tier.is_configured() {
            let name = kafka_lite::topic_config::TIER_SYSTEM_CONFIG.to_owned();
            config.broker_configs.insert(name, "true".to_owned());
        }
        settle_directions(&mut config.mirrors).map_err(locate)?;
        check_bridges(&config).map_err(locate)?;
        config.transforms = self.transforms;
        check_declared(&config).map_err(locate)?;
        check_events_topic(&config)?;
        config.refuse_hidden()?;
        check_listeners(&config)?;
        if config.is_witness {
            cluster::reduce_to_witness(&mut config);
        }
        Ok(config)
    }
}

fn unknown(name: &str, values: Option<&[String]>, place: &str) -> ConfigError {
    let value = values.and_then(<[String]>::first).map(String::as_str);
    let mut endings = name
        .match_indices('.')
        .filter_map(|(dot, _)| name.get(dot + 1..));
    let table = match name.split('.').find(|word| *word != "mqtt") {
        Some("mirrors" | "Mirror") => Some(MirrorConfig::TABLE),
        Some("bridge" | "bridges") => Some(BridgeConfig::TABLE),
        Some("transforms") => Some(TransformConfig::TABLE),
        _ => None,
    };
    let advice = table.map(|table| format!("did you mean [[{table}]]?"));
    let advice = advice.or_else(|| endings.find_map(hint::for_misplaced_key));
    let advice = advice.or_else(|| hint::for_foreign_key(name, value));
    let advice = advice
        .as_deref()
        .unwrap_or("`sluice start --help` lists all keys");
    Position::unknown_key(name).at(place).error(advice)
}
