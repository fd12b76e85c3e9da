//! The fields of one payload that a rule needs, found in one pass.

use json_fields::{Path, field_text, find_fields};
use smallvec::SmallVec;

/// The value at each path of a rule.
pub(super) struct Fields<'a> {
    paths: &'a [Path],
    values: SmallVec<Option<&'a [u8]>, 4>,
}

impl<'a> Fields<'a> {
    /// Without paths, the payload is not read.
    #[inline]
    pub(super) fn find(paths: &'a [Path], payload: &'a [u8]) -> Self {
        let mut values = SmallVec::new();
        if !paths.is_empty() {
            values.resize(paths.len(), None);
            find_fields(paths, payload, &mut values);
        }
        Self { paths, values }
    }

    /// The text at one of the paths, unless the payload lacks it.
    pub(super) fn text<'b>(&'b self, path: &Path, scratch: &'b mut Vec<u8>) -> Option<&'b str> {
        let index = self.paths.iter().position(|known| known == path)?;
        field_text((*self.values.get(index)?)?, scratch)
    }

    /// The same for the last path.
    pub(super) fn last_text<'b>(&'b self, scratch: &'b mut Vec<u8>) -> Option<&'b str> {
        field_text((*self.values.last()?)?, scratch)
    }
}
