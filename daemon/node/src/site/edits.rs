//! Applied settings with the edits of this node's files. The rules are in
//! [`daemon_config::site::edits`].

use daemon_config::Config;
use daemon_config::site::edits::Base;
use daemon_config::site::parse_stored;
use kafka_lite::catalog::CatalogSnapshot;
use tracing::warn;

use crate::shard::Process;

/// The site settings of a revision on this node, and the edits of its files that have no effect.
pub type Edited = (Config, Vec<String>);

impl Process {
    /// The settings that `revision` has stored as `text`, with the edits of `files` since then.
    ///
    /// # Errors
    /// The text cannot be read, or the edits do not fit it.
    pub fn with_edits(
        &self,
        catalog: &CatalogSnapshot,
        (revision, text): (u64, &str),
        files: &Config,
    ) -> Result<Edited, String> {
        let applied = parse_stored(text, revision)?;
        if self.config.is_witness {
            return Ok((applied, Vec::new()));
        }
        let base = Base::of(catalog, revision, self.identity.node_id, &files.site_text);
        let fleet = &self.config.fleet;
        let fleet_mirror = fleet.mirror.as_deref().filter(|_| fleet.is_enabled());
        let merged = base.merge(&applied.site_text, &files.site_text, fleet_mirror);
        if merged.text == applied.site_text {
            return Ok((applied, merged.ignored));
        }
        let unfit = |reason| format!("the edited files do not fit the applied settings: {reason}");
        let mut edited = parse_stored(&merged.text.to_stored(), revision).map_err(unfit)?;
        // It has the file and line of each edit.
        edited.site_text = merged.text;
        let checked = self
            .resolve_site(&edited)
            .and_then(|next| next.check_site());
        checked.map_err(unfit)?;
        Ok((edited, merged.ignored))
    }

    /// As [`Self::with_edits`], but edits that do not fit are all left out.
    ///
    /// # Errors
    /// The text cannot be read.
    pub fn with_fitting_edits(
        &self,
        catalog: &CatalogSnapshot,
        (revision, text): (u64, &str),
        files: &Config,
    ) -> Result<Edited, String> {
        let edited = self.with_edits(catalog, (revision, text), files);
        edited.or_else(|reason| {
            let applied = parse_stored(text, revision)?;
            warn!("{reason}");
            let ignored = "all edits, since they do not fit".to_owned();
            Ok((applied, vec![ignored]))
        })
    }
}
