//! The keys that say where a mirror sends, if its table leaves them out.
//!
//! A key comes from the table, or else from the [`RecordedKeys`], or else, for `site`, from
//! `site.name`. A mirror that still lacks `site` or `target` does not run, and holds its records.

use health::settings::IncompleteMirror;

use super::SiteText;
use super::recorded_keys::RecordedKeys;
use super::text::{MIRROR, quoted};
use crate::mirror::MirrorConfig;
use crate::tables::Table as _;
use crate::{Config, Position};

/// A recorded value that is in force, because the table of its mirror lacks the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnwrittenKey {
    mirror: String,
    key: &'static str,
    value: String,
}

impl MirrorConfig {
    /// Whether it has `site` and `target`, without which it does not run.
    pub const fn is_complete(&self) -> bool {
        self.site.is_some() && self.has_target
    }

    /// `None` if it is complete.
    pub fn missing_keys(&self) -> Option<IncompleteMirror> {
        IncompleteMirror::of(&self.name, self.site.is_some(), self.has_target)
    }
}

impl Config {
    /// Sets the keys that the tables of the mirrors leave out. `site_name` is the node's
    /// `site.name`.
    pub fn complete_mirrors(&mut self, site_name: Option<&str>, recorded: RecordedKeys) {
        let recorded = recorded.following(&self.mirrors);
        self.unwritten_keys.clear();
        for mirror in &mut self.mirrors {
            let section = self.site_text.section(MIRROR, &mirror.name);
            let is_unwritten = |key| section.is_some_and(|table| table.entry(key).is_none());
            if is_unwritten("site") {
                mirror.site = site_name.map(str::to_owned);
            }
            for (key, value) in recorded.values(&mirror.name) {
                if is_unwritten(key) && mirror.apply(key, std::slice::from_ref(value)).is_ok() {
                    self.unwritten_keys.push(UnwrittenKey {
                        mirror: mirror.name.clone(),
                        key,
                        value: value.clone(),
                    });
                }
            }
        }
    }

    /// The recorded values in force that a mirror's table lacks, each as a line of TOML.
    pub fn unwritten_lines(&self, mirror: &str) -> Vec<String> {
        let keys = self.unwritten_keys.iter();
        let own = keys.filter(|unwritten| unwritten.mirror == mirror);
        Vec::from_iter(own.map(|own| format!("{} = {}", own.key, quoted(&own.value))))
    }

    /// The site settings as written, with the recorded values in force.
    pub fn site_text_in_force(&self) -> SiteText {
        let mut text = self.site_text.clone();
        for UnwrittenKey { mirror, key, value } in &self.unwritten_keys {
            text.add_mirror_key(mirror, key, value);
        }
        text
    }
}

/// A line for each mirror that does not run.
pub fn warnings(settings: &Config) -> Vec<String> {
    let missing = settings
        .mirrors
        .iter()
        .filter_map(MirrorConfig::missing_keys);
    let line = |IncompleteMirror { fault, advice, .. }| {
        format!("{fault}, so it holds its records and sends nothing; {advice}")
    };
    missing.map(line).collect()
}

/// The same for files alone, which do not show whether a mirror has recorded keys.
pub fn warnings_of_files(files: &Config) -> Vec<String> {
    let missing = files.mirrors.iter().filter_map(MirrorConfig::missing_keys);
    let line = |IncompleteMirror { fault, advice, .. }| {
        format!(
            "{fault}. If it has run under release 0.8.0 or older, it keeps the values that `sluice \
             site export` shows; write those down. A new mirror sends nothing: {advice}"
        )
    };
    missing.map(line).collect()
}

/// Checks an apply. A mirror that is incomplete already does not block other changes.
///
/// # Errors
/// It would add an incomplete mirror, or take a key from a complete one.
pub fn check_change(current: &Config, next: &Config) -> Result<(), String> {
    for mirror in &next.mirrors {
        let mut before = current.mirrors.iter();
        let was_incomplete = before.any(|old| old.name == mirror.name && !old.is_complete());
        if !was_incomplete
            && let Some(IncompleteMirror { fault, advice, .. }) = mirror.missing_keys()
        {
            let error = Position::mirror(&mirror.name).error_with_message(fault);
            return Err(format!("{}; {advice}", next.site_text.locate(error)));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use mirror_state::origin::HeaderFormat;

    use super::{RecordedKeys, check_change, warnings};
    use crate::Config;
    use crate::load::parse_site;

    const HQ: &str = "name='hq'|bootstrap='a:1,[::1]:2'";
    const COMPLETE: &str = "|site='s'|target='{topic}'";

    fn settings(tables: &[&str]) -> Config {
        let table = |keys: &&str| format!("[[mirror]]\n{}\n", keys.replace('|', "\n"));
        let text = Vec::from_iter(tables.iter().map(table)).concat();
        parse_site("F", text.as_bytes()).unwrap()
    }

    fn record(tables: &[&str]) -> RecordedKeys {
        let recorded = RecordedKeys::of_older_release(&settings(tables), "pi");
        assert_eq!(RecordedKeys::decode(&recorded.encode()).unwrap(), recorded);
        recorded
    }

    /// The site and target of each mirror, or nothing if it does not run.
    fn destinations(recorded: &RecordedKeys, tables: &[&str]) -> Vec<String> {
        let mut config = settings(tables);
        config.complete_mirrors(None, recorded.clone());
        Vec::from_iter(config.mirrors.iter().map(|mirror| {
            let destination = format!("{} {}", mirror.site_name(), mirror.target.pattern());
            let destination = mirror.is_complete().then_some(destination);
            destination.unwrap_or_default()
        }))
    }

    #[test]
    fn the_table_precedes_the_record_and_that_precedes_the_site_name() {
        let mut config = settings(&[&format!("{HQ}|target='t'"), "name='new'|bootstrap='a:1'"]);
        config.complete_mirrors(Some("flag"), record(&[HQ]));
        let (old, new) = (&config.mirrors[0], &config.mirrors[1]);
        assert_eq!(old.site.as_deref(), Some("pi"));
        assert_eq!(old.target.pattern(), "t");
        assert_eq!(old.headers, HeaderFormat::Binary);
        assert_eq!(new.site.as_deref(), Some("flag"));
        assert_eq!(new.headers, HeaderFormat::Text);
        let unwritten = ["site = \"pi\"", "headers = \"binary\""];
        assert_eq!(config.unwritten_lines("hq"), unwritten);
        let exported = config.site_text_in_force().to_exported();
        assert!(exported.contains(&unwritten.join("\n")), "{exported}");
        let lines = warnings(&config);
        assert!(lines.len() == 1 && lines[0].starts_with("mirror new has no `target`,"));
    }

    #[test]
    fn recorded_keys_follow_renames_and_new_addresses() {
        let mut recorded = record(&[HQ]);
        for table in [
            "name='b'|bootstrap='a:1'|topics='x'",
            "name='b'|bootstrap='c:1'",
            "name='d'|bootstrap='c:1'",
        ] {
            assert_eq!(destinations(&recorded, &[table]), ["pi {topic}"], "{table}");
            recorded = recorded.following(&settings(&[table]).mirrors);
        }
        let to_another_centre = "name='e'|bootstrap='a:1'";
        assert_eq!(destinations(&recorded, &[to_another_centre]), [""]);
    }

    #[test]
    fn the_same_site_and_target_keep_the_headers_under_another_name_and_address() {
        for (site, headers) in [("s", HeaderFormat::Binary), ("other", HeaderFormat::Text)] {
            let table = format!("name='b'|bootstrap='c:1'|site='{site}'|target='{{topic}}'");
            let mut config = settings(&[&table]);
            config.complete_mirrors(None, record(&[&format!("{HQ}{COMPLETE}")]));
            assert_eq!(config.mirrors[0].headers, headers, "{site}");
        }
    }

    #[test]
    fn mirrors_that_are_renamed_together_never_get_each_others_keys() {
        let recorded = record(&[
            "name='a'|bootstrap='a:1'|topics='x'|target='first'",
            "name='b'|bootstrap='a:1'|topics='y'|target='second'",
        ]);
        let [x, y, z] =
            ["x", "y", "z"].map(|topic| format!("name='{topic}'|bootstrap='a:1'|topics='{topic}'"));
        assert_eq!(
            destinations(&recorded, &[&y, &x]),
            ["pi second", "pi first"]
        );
        assert_eq!(destinations(&recorded, &[&z]), [""]);
    }

    #[test]
    fn an_apply_neither_adds_an_incomplete_mirror_nor_is_blocked_by_one() {
        let (none, incomplete) = (settings(&[]), settings(&[HQ]));
        let complete = settings(&[&format!("{HQ}{COMPLETE}")]);
        for current in [&none, &complete] {
            let refusal = check_change(current, &incomplete).unwrap_err();
            assert!(refusal.starts_with("mirror hq has no `site` and no `target` (file F line 2)"));
        }
        assert_eq!(check_change(&none, &complete), Ok(()));
        assert_eq!(check_change(&incomplete, &complete), Ok(()));
        assert_eq!(check_change(&incomplete, &incomplete), Ok(()));
    }
}
