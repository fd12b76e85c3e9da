//! The records that are sent only if an operator asks for it: the dead letters of mirrors and
//! bridges, and what the centre has lost. Retention waits for them.

use std::ops::Range;
use std::rc::Rc;

use daemon_node::partition::Partition;
use daemon_node::readers;
use daemon_node::shard::Shard;
use mirror_state::SourceKey;
use mirror_state::dead_letter::LetterWriter;
use storage_policy::readers::{Reader, ReaderKind};

use crate::base::source_key;
use crate::forward::Forwarders;
use crate::forward::letter_writers::has_letters;
use crate::forward::runner::Runner;

impl Forwarders {
    /// The first of them in a partition.
    pub(crate) fn first_undelivered(&self, shard: &Shard, partition: &Partition) -> Option<i64> {
        let (key, runners) = (source_key(partition), self.runners.borrow());
        let lost = runners
            .iter()
            .filter_map(|runner| runner.first_known_lost(key));
        let letters = self.undelivered_letters(shard, partition);
        lost.chain(letters.first().map(|(run, _)| run.start)).min()
    }

    /// The dead letters that no retry has covered, ascending. Where that is not known, as for a
    /// mirror that is not running, all count.
    pub(crate) fn undelivered_letters(
        &self,
        shard: &Shard,
        partition: &Partition,
    ) -> Vec<(Range<i64>, LetterWriter)> {
        if !has_letters(partition) {
            return Vec::new();
        }
        let mut runs = self.letter_writers.runs(shard, partition);
        runs.retain_mut(|(run, writer)| {
            let position = self.retry_position(shard, partition, writer);
            run.start = run.start.max(position.unwrap_or(0));
            run.start < run.end
        });
        runs
    }

    fn retry_position(
        &self,
        shard: &Shard,
        letters: &Partition,
        writer: &LetterWriter,
    ) -> Option<i64> {
        let of_runner = |runner: &Rc<Runner>| {
            let end = runner
                .retries
                .borrow()
                .get(&letters.topic_id())?
                .end
                .get()?;
            let lost = runner.first_known_lost(SourceKey::retry_of(letters.topic_id()));
            Some(lost.map_or(end, |lost| lost.min(end)))
        };
        match writer {
            LetterWriter::Mirror(name) => of_runner(&self.runner(name)?),
            LetterWriter::AnyMirror => self.runners.borrow().iter().filter_map(of_runner).max(),
            LetterWriter::Bridge(name) => {
                readers::store_of(shard, ReaderKind::Bridge)?.retry_position(name, letters)
            }
            LetterWriter::Downlink | LetterWriter::Other => Some(i64::MAX),
        }
    }
}

impl Runner {
    fn first_known_lost(&self, key: SourceKey) -> Option<i64> {
        self.inspect(|mirror, _| mirror.first_known_lost(key))
    }
}

/// Lists what a mirror's centre has lost of a partition as lost for good, and deletes the dead
/// letters that are the reader's, up to the first that another reader has yet to retry. Returns the
/// number of the reader's records.
pub(crate) async fn give_up(
    shard: Rc<Shard>,
    reader: Reader,
    partition: Rc<Partition>,
) -> Result<u64, String> {
    let (forwarders, is_mirror) = (Forwarders::of(&shard), reader.kind == ReaderKind::Mirror);
    let mut records = 0;
    if let Some(runner) = forwarders.runner(&reader.name).filter(|_| is_mirror) {
        records += runner.give_up_lost(source_key(&partition)).await;
    }
    let all = forwarders.undelivered_letters(&shard, &partition);
    let letters = Vec::from_iter(all.iter().take_while(|(_, writer)| match writer {
        LetterWriter::Bridge(name) => reader == Reader::new(ReaderKind::Bridge, name),
        LetterWriter::Mirror(_)
        | LetterWriter::AnyMirror
        | LetterWriter::Downlink
        | LetterWriter::Other => is_mirror && writer.is_retried_by(&reader.name),
    }));
    if let Some((last, _)) = letters.last()
        && forwarders.letter_writers.has_examined(&partition)
    {
        let deleted = partition.delete_records(last.end).await;
        deleted.map_err(|code| code.name().to_owned())?;
        records += letters
            .iter()
            .map(|(run, _)| run.end.abs_diff(run.start))
            .sum::<u64>();
    }
    Ok(records)
}
