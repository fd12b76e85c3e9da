//! Puts the modules of `sluice fleet apply` into the sites' topics. The rules are in
//! [`fleet::modules`].

use daemon_config::fleet::order_topic;
use daemon_config::remote_cause::RemoteCause;
use daemon_config::site::ordered_file::{LocalModules, SiteFile};
use daemon_console::terminal::complain;
use fleet::Slot;
use fleet::modules::{Compressed, Index, PARTITION, piece_key};
use fleet::rollout::Site;

use super::centre::Centre;
use super::failed;
use daemon_cli::command::client::CommandError;
use daemon_cli::command::time::now_ms;
use daemon_cli::command::topic::create_partitions;
use daemon_client::ClientError;
use daemon_client::offsets::{TopicPartition, Wanted, by_leader, list_same};
use daemon_console::progress::write_to_terminal;

/// Whether the site has found the centre's copy of a module corrupt or incomplete. Otherwise a new
/// copy would only make a download repeat its last chunk.
fn needs_repair(site: &Site) -> bool {
    let result = site
        .result(Slot::Settings)
        .map(|result| result.body.as_str());
    result
        .into_iter()
        .chain(site.awaited_module())
        .any(|text| RemoteCause::of(text) == RemoteCause::DownloadFailed)
}

impl Centre {
    /// Sends the modules of a file that the topic of the site at `index` lacks, and deletes those
    /// that the site cannot need any more.
    pub(super) fn send_modules(
        &mut self,
        index: usize,
        file: &SiteFile,
        local: &LocalModules,
    ) -> Result<(), CommandError> {
        let Some(site) = self.sites.get(index) else {
            return Ok(());
        };
        let (inventory, needs_repair) = (site.modules.clone(), needs_repair(site));
        let topic = order_topic(&file.site);
        let mut modules = file.modules.clone();
        modules.sort_unstable();
        modules.dedup_by(|(first, _), (second, _)| first == second);
        for (hash, transform) in &modules {
            let is_present = match inventory.indexes.get(hash) {
                Some(known) => self.has_pieces(&topic, known)?,
                None => false,
            };
            match local.compressed.get(hash) {
                Some(module) if !is_present || needs_repair => {
                    write_to_terminal(&format!(
                        "sending the module of {transform} to {}\n",
                        file.site
                    ));
                    self.send_module(index, &file.site, hash, module)?;
                }
                None if !is_present => complain(format_args!(
                    "{}: neither the centre nor site-files has the module of transform \
                     {transform}, so a gateway that lacks it waits",
                    file.name
                )),
                Some(_) | None => {}
            }
        }
        for (hash, known) in inventory.unused(&file.text) {
            // The order does not depend on it, and the next command tries again.
            if let Err(error) = self.delete_module(&topic, &hash, &known) {
                let site = &file.site;
                complain(format_args!(
                    "{site}: an unused module was not deleted: {error}"
                ));
            }
        }
        Ok(())
    }

    fn has_partition(&mut self, topic: &str) -> Result<bool, ClientError> {
        let partitions = self.cluster.topic(topic, false)?.partitions;
        Ok(partitions.iter().any(|partition| partition.id == PARTITION))
    }

    fn has_pieces(&mut self, topic: &str, index: &Index) -> Result<bool, ClientError> {
        if !self.has_partition(topic)? {
            return Ok(false);
        }
        let partition = TopicPartition::new(topic, PARTITION);
        let mut offset = |wanted| {
            let mut found = list_same(&mut self.cluster, std::slice::from_ref(&partition), wanted)?;
            Ok::<_, ClientError>(found.remove(&partition).unwrap_or(0))
        };
        let pieces = index.offsets();
        Ok(offset(Wanted::Start)? <= pieces.start && pieces.end <= offset(Wanted::End)?)
    }

    fn add_partition(&mut self, topic: &str) -> Result<(), CommandError> {
        if self.has_partition(topic)? {
            return Ok(());
        }
        let count = PARTITION + 1;
        let added =
            (self.cluster).at_controller(|controller| create_partitions(controller, topic, count));
        added.map_err(|error| {
            let advice = if error.is_denial() {
                "give this user the right to alter the topic, or add the partition yourself"
            } else if error.is_retriable() || error.is_connection() {
                "run the command again"
            } else {
                "add it yourself, or create the topic with two partitions"
            };
            failed(format!(
                "modules need a second partition, which the centre has not added: {error}; {advice}"
            ))
        })?;
        self.cluster.handle_created(topic, count);
        let added = [TopicPartition::new(topic, PARTITION)];
        (self.cluster).search_idempotent(|cluster| by_leader(cluster, added.iter()))?;
        Ok(())
    }

    /// The index follows the pieces, so a gateway never finds a part of a module.
    fn send_module(
        &mut self,
        index: usize,
        site: &str,
        hash: &str,
        module: &Compressed,
    ) -> Result<(), CommandError> {
        let topic = self.ensure_topic(index, site)?;
        self.add_partition(&topic)?;
        let mut producer = self.producer(&topic)?;
        let mut offsets = Vec::new();
        // Each piece is a batch, which is the least that a gateway can fetch.
        for (number, piece) in (0..).zip(module.pieces()) {
            let key = piece_key(hash, number);
            producer.append(
                PARTITION,
                now_ms(),
                (Some(key.as_bytes()), Some(piece)),
                &[],
            )?;
            let stored = producer.send(&mut self.cluster)?;
            offsets.extend(stored.iter().filter_map(|record| record.offset));
        }
        let first = offsets
            .first()
            .and_then(|offset| u32::try_from(*offset).ok());
        let written = first.map(|offset| module.index(offset));
        let Some(written) = written.filter(|written| written.offsets().eq(offsets)) else {
            return Err(failed(format!(
                "another command is writing modules to topic {topic}; run this one again after it"
            )));
        };
        Ok(self.write_record(index, site, &Index::key(hash), &written.encode())?)
    }

    /// Compaction removes the records after these tombstones. That of the index is last, so that
    /// the next command repeats an interrupted deletion.
    fn delete_module(&mut self, topic: &str, hash: &str, index: &Index) -> Result<(), ClientError> {
        let mut producer = self.producer(topic)?;
        if self.has_partition(topic)? {
            for key in (0..index.piece_count()).map(|number| piece_key(hash, number)) {
                producer.append(PARTITION, now_ms(), (Some(key.as_bytes()), None), &[])?;
            }
            producer.send(&mut self.cluster)?;
        }
        producer.append(0, now_ms(), (Some(Index::key(hash).as_bytes()), None), &[])?;
        producer.send(&mut self.cluster).map(drop)
    }
}
