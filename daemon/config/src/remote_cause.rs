//! The causes that another node or a site reports only as text.
//!
//! The calls between nodes and the results of orders have no field for a cause. The texts here are
//! therefore part of those formats, and [`RemoteCause::of`] is the only code that reads them.

use fleet::modules::Fault;

/// A node's refusal while it cannot confirm that its catalog is current.
pub const NO_MAJORITY: &str = "it cannot reach a majority of the cluster";

/// A node's refusal before its control thread runs.
pub const STARTING: &str = "it is still starting; try again";

/// A node's refusal while its queue of requests is full.
pub const BUSY: &str = "it is busy with other changes, or stopping; try again";

/// A node's refusal after its control thread has ended.
pub const STOPPING: &str = "it is stopping";

/// The end of the refusal of a node that needs the replicas of nodes that are down.
pub const REPLICAS_DOWN: &str = "; start its nodes, or add --force";

/// The end of the error for a chunk of a module that does not exist.
pub const CHUNK_NOT_STORED: &str = "the module is not stored; deploy it again";

/// A part of each line about a module that the site lacks.
pub const MODULE_NOT_STORED: &str = "the site does not have its module";

/// The end of the warning about a redaction that exists only in the data directory.
pub const NO_COPY: &str = "only a gateway with a bundle keeps a copy of its settings at the \
                           centre, so put the transform into the configuration files too";

/// A part of the refusal to replay lost records before the mirror knows which are lost.
pub const STILL_CONFIRMING: &str = "the mirror is still confirming";

/// What a refusal, a warning or the result of an order means to its receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteCause {
    /// The node cannot judge the settings now, and may accept them later.
    NodeUnavailable,
    /// The state topic of the transforms has no such chunk.
    ChunkMissing,
    /// The site lacks a module that the settings name.
    ModuleMissing,
    /// The site has found the centre's copy of a module incomplete or corrupt.
    DownloadFailed,
    /// A new card would lack a redaction, because the centre has no copy of the settings.
    NoSettingsCopy,
    /// A mirror does not know yet which records the centre lacks.
    LossUnconfirmed,
    /// The text is only shown.
    Other,
}

impl RemoteCause {
    /// The cause in a text that a node or a site has sent.
    pub fn of(text: &str) -> Self {
        let is_download_fault = |fault: &Fault| text.contains(&fault.to_string());
        if [NO_MAJORITY, STARTING, BUSY, STOPPING].contains(&text) || text.ends_with(REPLICAS_DOWN)
        {
            Self::NodeUnavailable
        } else if text.ends_with(CHUNK_NOT_STORED) {
            Self::ChunkMissing
        } else if text.ends_with(NO_COPY) {
            Self::NoSettingsCopy
        } else if text.contains(STILL_CONFIRMING) {
            Self::LossUnconfirmed
        } else if text.contains(MODULE_NOT_STORED) {
            Self::ModuleMissing
        } else if [Fault::Missing, Fault::Corrupt]
            .iter()
            .any(is_download_fault)
        {
            Self::DownloadFailed
        } else {
            Self::Other
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RemoteCause::{
        self, ChunkMissing, DownloadFailed, ModuleMissing, NoSettingsCopy, NodeUnavailable, Other,
    };

    /// They are spelled out, so that a reworded constant fails this test.
    #[test]
    fn the_texts_of_release_0_8_0_keep_their_meaning() {
        let rows = [
            ("it cannot reach a majority of the cluster", NodeUnavailable),
            ("it is still starting; try again", NodeUnavailable),
            (
                "it is busy with other changes, or stopping; try again",
                NodeUnavailable,
            ),
            ("it is stopping", NodeUnavailable),
            (
                "topic t: ...; start its nodes, or add --force",
                NodeUnavailable,
            ),
            (
                "partition t-0: the module is not stored; deploy it again",
                ChunkMissing,
            ),
            (
                "transform t: the site does not have its module 0a1b yet",
                ModuleMissing,
            ),
            (
                "transform t: the disk is full, so the site does not have its module",
                ModuleMissing,
            ),
            ("module 0a1b: the centre does not have it", DownloadFailed),
            ("module 0a1b: the centre's copy is corrupt", DownloadFailed),
            (
                "a new card will lack transform t: only a gateway with a bundle keeps a copy of \
                 its settings at the centre, so put the transform into the configuration files too",
                NoSettingsCopy,
            ),
            ("site.toml line 3: unknown key `it is stopping`", Other),
            ("it does not know the request; upgrade it", Other),
            ("", Other),
        ];
        for (text, cause) in rows {
            assert_eq!(RemoteCause::of(text), cause, "{text}");
        }
    }
}
