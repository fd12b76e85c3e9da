//! The note that says which records are in a bucket. Its content belongs to the `tier` crate.

use bytes::Bytes;
use storage_journal::side_table::SideKind;

use super::Replica;
use crate::host::{Host, Leadership, Refusal};
use crate::message::{Note, encode_side};

/// The payload of the side entry that holds `content`, for a log that is restored from a bucket.
pub fn tiered_note(content: &[u8]) -> Bytes {
    encode_side(&Note::Tiered(content.to_vec()))
}

impl<H: Host> Replica<H> {
    /// Calls `read` with the content of the newest committed tier note, if there is one.
    pub fn with_tiered<T>(&self, read: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
        read(self.trimming.tiered.borrow().as_deref()?)
    }

    /// Commits a tier note. `update` gets the newest one, committed or not, and returns the next.
    /// The note needs no disk space beyond the journal's.
    ///
    /// # Errors
    /// The leadership is over; the note may still be committed.
    pub async fn commit_tiered(
        &self,
        leadership: Leadership,
        update: impl FnOnce(Option<&[u8]>) -> Vec<u8>,
    ) -> Result<(), Refusal> {
        self.check_leadership(Some(leadership.term))?;
        let newest = self.newest_tiered(0, u64::MAX);
        let content = update(newest.as_ref().map(|(_, content)| content.as_slice()));
        let index = match newest {
            Some((index, newest)) if newest == content => index,
            Some(_) | None => self.append_note(Note::Tiered(content))?.last_index,
        };
        let is_deposed = || self.leadership.get() != Some(leadership) || self.failure().is_some();
        self.changed
            .until(|| is_deposed() || self.durable_index() >= index)
            .await;
        match is_deposed() {
            true => Err(self.refusal()),
            false => Ok(()),
        }
    }

    /// Treats the newest tier note as committed, if `is_safe` holds for its content. Followers with
    /// full disks take no entry, so the note that would free their space could never be committed.
    pub fn assume_tiered(&self, is_safe: impl FnOnce(&[u8]) -> bool) -> bool {
        let flushed = self.raft.borrow().log().persisted_index().0;
        let newest = self
            .newest_tiered(0, flushed)
            .filter(|(_, content)| is_safe(content));
        let newest = newest.filter(|_| self.leadership.get().is_some() && self.has_full_follower());
        newest.is_some_and(|(_, content)| {
            self.trimming.tiered.replace(Some(content.into()));
            true
        })
    }

    fn has_full_follower(&self) -> bool {
        let leading = self.leading.borrow();
        leading
            .iter()
            .flat_map(|leading| &leading.followers)
            .any(|one| one.is_full)
    }

    /// The index and the content of the newest tier note at `after + 1..=last`.
    pub(super) fn newest_tiered(&self, after: u64, last: u64) -> Option<(u64, Vec<u8>)> {
        self.log.with_side_table(|table| {
            let mut notes = (table.entries().iter().rev())
                .take_while(|side| side.index > after)
                .filter(|side| side.kind == SideKind::Note && side.index <= last);
            notes.find_map(|side| match postcard::from_bytes(&side.payload) {
                Ok(Note::Tiered(content)) => Some((side.index, content)),
                Ok(Note::LogStart(_) | Note::Fence(_)) | Err(_) => None,
            })
        })
    }
}
