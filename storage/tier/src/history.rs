//! Whether the bucket has records that a broker lacks, in which case it must not write there.
//!
//! A log's newest object stands for its history. That is the broker's own if the broker has the
//! same batch at the object's end, on the disk or in its own objects. An empty or outdated bucket
//! therefore passes. Where the batch is gone, the writer's generation and the [`Bounds`] decide.

use std::collections::BTreeMap;

use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::record_batch::BatchHeader;
use serde::{Deserialize, Serialize};

use crate::backup::{SiteState, cluster_number, parse_key};
use crate::check::stored_logs;
use crate::claim::{Claim, Ownership};
use crate::footer::ObjectRef;
use crate::key::{LogId, ObjectId, Site};
use crate::limits::{BOUNDS_MAX, COMPARED_KEYS_MAX};
use crate::planted::{Bug, is_planted};
use crate::reader::{Footers, Object, Reader};
use crate::{State, Store, TierError};

/// What identifies a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    crc: u32,
    epoch: i32,
    end_offset: i64,
    /// Some of its offsets have no record. Each replica compacts for itself, so its CRC may vary.
    is_sparse: bool,
}

/// What the leader of a log says about one offset.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Probe {
    /// The committed state.
    pub state: State,
    /// The high watermark.
    pub end_offset: i64,
    /// The batch with the offset, if it is on the disk and intact.
    pub batch: Option<Fingerprint>,
}

/// What a catalog knows of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// It exists.
    Live,
    /// Its objects wait for their deletion.
    Deleted,
    /// Nothing.
    Unknown,
}

/// The logs of the broker or cluster that wants to write to a site.
#[expect(async_fn_in_trait, reason = "futures stay on their thread")]
pub trait Candidate {
    /// By its present catalog.
    fn presence(&self, log: LogId) -> Presence;

    /// Asks the log's leader. `None` leaves the comparison to that leader, before it first writes.
    ///
    /// # Errors
    /// `Local`.
    async fn probe(&self, log: LogId, offset: i64) -> Result<Option<Probe>, TierError>;
}

/// For each log, an offset above which the holder of a claim has uploaded nothing. They outlast
/// the local records, so that deleting those cannot make another's objects look like one's own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    claim: Option<Claim>,
    ends: BTreeMap<LogId, i64>,
}

/// A log whose objects have records that the candidate lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The log.
    pub log: LogId,
    /// The offset after the last of them.
    pub end_offset: i64,
}

/// Compares a site with a candidate. It writes nothing.
#[derive(Debug)]
pub struct Comparison<'a, S, C> {
    /// The bucket.
    pub store: &'a S,
    /// The site.
    pub site: &'a Site,
    /// The candidate's logs.
    pub candidate: &'a C,
    /// Its claims.
    pub ownership: &'a Ownership,
    /// Its bounds.
    pub bounds: &'a Bounds,
}

impl Fingerprint {
    /// Of the first of `batches`, if that holds `offset` and is no placeholder for lost records.
    pub fn of(batches: &[u8], offset: i64) -> Option<Self> {
        let header = BatchHeader::decode(batches).ok()?;
        let offsets = header.base_offset..header.next_offset();
        (offsets.contains(&offset) && header.records_count > 0).then_some(Self {
            crc: header.crc,
            epoch: header.partition_leader_epoch,
            end_offset: offsets.end,
            is_sparse: header.records_count <= header.last_offset_delta,
        })
    }

    /// Of the batch with `offset` in the chain of `head`, if it can be read.
    async fn download<S: Store>(
        reader: &Reader<'_, S>,
        head: ObjectRef,
        offset: i64,
    ) -> Option<Self> {
        let extent = reader.extent(head, offset, 0).await.ok()?;
        Self::of(
            &extent.read(offset..offset + 1, 0, true).ok()?.bytes,
            offset,
        )
    }
}

impl Presence {
    /// What `catalog` knows of `log`.
    pub fn of(catalog: &CatalogSnapshot, log: LogId) -> Self {
        let topic = catalog.topic_by_id(&log.topic_id);
        let mut deleted = catalog.deleted_tier_series();
        if catalog.tier_series(&log.topic_id) == log.series
            && topic.is_some_and(|topic| topic.partition(log.partition).is_some())
        {
            Self::Live
        } else if deleted.any(|(_, id, series)| (id, series) == (log.topic_id, log.series)) {
            Self::Deleted
        } else {
            Self::Unknown
        }
    }
}

impl Bounds {
    /// Reads the catalog entry. That of an earlier claim is void, since uploads have followed it.
    pub fn decode(entry: Option<&[u8]>, ownership: &Ownership) -> Self {
        let stored: Option<Self> = entry.and_then(|bytes| postcard::from_bytes(bytes).ok());
        let claim = ownership.confirmed;
        let ends = stored.filter(|one| one.claim == claim).map(|one| one.ends);
        Self {
            claim,
            ends: ends.unwrap_or_default(),
        }
    }

    /// The value of the catalog entry; `None` if there is nothing to store.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let is_needed = self.claim.is_some() && !self.ends.is_empty();
        postcard::to_vec(self).ok().filter(|_| is_needed)
    }

    /// The log ended here when nothing was uploaded under the claim any more.
    pub fn handle_end(&mut self, log: LogId, end_offset: i64) {
        if self.ends.len() < BOUNDS_MAX {
            self.ends.entry(log).or_insert(end_offset);
        }
    }

    /// Remembers that an object is another's.
    pub fn handle_conflict(&mut self, conflict: Conflict) {
        if self.ends.len() > BOUNDS_MAX && !self.ends.contains_key(&conflict.log) {
            self.ends.pop_last();
        }
        let end = self.ends.entry(conflict.log).or_insert(i64::MAX);
        *end = (*end).min(conflict.end_offset - 1);
    }
}

/// Whether the chain of `object` is a beginning of the log of `probe`, which was asked for the
/// object's last offset. `None` if either side no longer has the batch there.
pub(crate) async fn is_prefix<S: Store>(
    reader: &Reader<'_, S>,
    (object, footer): &Object,
    probe: &Probe,
) -> Option<bool> {
    let (end, head) = (object.id.end_offset, probe.state.head);
    if end > probe.end_offset || is_planted(Bug::ComparesOnlyEnds) {
        return Some(end <= probe.end_offset);
    }
    let own = match probe.batch {
        Some(batch) => batch,
        None => {
            let head =
                head.filter(|head| end > probe.state.log_start && end <= head.id.end_offset)?;
            if footer.base == Some(head.id) {
                return Some(true);
            }
            Fingerprint::download(reader, head, end - 1).await?
        }
    };
    if own.end_offset == end && (own.crc, own.epoch) == footer.last_batch {
        return Some(true);
    }
    let other = Fingerprint::download(reader, *object, end - 1).await?;
    let may_be_compacted = own.epoch == other.epoch && (own.is_sparse || other.is_sparse);
    (!may_be_compacted).then_some(own == other)
}

impl<S: Store, C: Candidate> Comparison<'_, S, C> {
    /// The first conflict in the site, for a candidate with this cluster id.
    ///
    /// # Errors
    /// The store's or the candidate's.
    pub async fn of_site(&self, cluster_id: &str) -> Result<Option<Conflict>, TierError> {
        let mut unknown = Vec::new();
        for log in stored_logs(self.store, self.site).await? {
            match self.judge(log, false).await? {
                Some((conflict, true)) => return Ok(Some(conflict)),
                Some((doubt, false)) if self.candidate.presence(log) == Presence::Unknown => {
                    unknown.push(doubt);
                }
                Some(_) | None => {}
            }
        }
        match unknown.is_empty() {
            true => Ok(None),
            false => self.first_in_newer_state(unknown, cluster_id).await,
        }
    }

    /// For a leader, before it first writes under a claim: the previous owner may have uploaded
    /// between the comparison of the site and the claim.
    ///
    /// # Errors
    /// The store's or the candidate's.
    pub async fn of_log(&self, log: LogId) -> Result<Option<Conflict>, TierError> {
        let judged = self.judge(log, true).await?;
        Ok(judged.and_then(|(conflict, is_certain)| is_certain.then_some(conflict)))
    }

    fn generation(&self) -> Option<u32> {
        self.ownership.confirmed.map(|claim| claim.generation)
    }

    /// The records that are not known to be the candidate's, and whether they certainly are not.
    async fn judge(
        &self,
        log: LogId,
        is_owner: bool,
    ) -> Result<Option<(Conflict, bool)>, TierError> {
        let reader = Reader {
            store: self.store,
            footers: &Footers::new(0),
            prefix: self.site.log(log),
        };
        let mut after = None;
        for _ in 0..COMPARED_KEYS_MAX {
            let page = self.store.list(&reader.prefix, after, 1).await?;
            let Some((key, size_bytes)) = page.keys.into_iter().next() else {
                break;
            };
            let id = ObjectId::parse(&key);
            after = Some(key);
            let Some(id) = id else { continue };
            let end_offset = id.end_offset;
            let probe = match self.candidate.presence(log) {
                Presence::Live => self.candidate.probe(log, end_offset - 1).await?,
                Presence::Deleted | Presence::Unknown => None,
            };
            let head = probe.and_then(|probe| probe.state.head);
            if head.is_some_and(|head| head.id == id || is_owner && head.id > id) {
                break;
            }
            let is_own = match (reader.open(id, size_bytes).await, probe) {
                (Err(error), _) if error.is_data_loss() => continue,
                (Ok((_, footer)), _) if footer.log_start >= end_offset => break,
                (Ok(object), Some(probe)) => is_prefix(&reader, &object, &probe).await,
                (Err(_), Some(probe)) if end_offset > probe.end_offset => Some(false),
                (Ok(_) | Err(_), _) => None,
            };
            let is_foreign = is_own == Some(false)
                || Some(id.generation) > self.generation()
                || self
                    .bounds
                    .ends
                    .get(&log)
                    .is_some_and(|end| end_offset > *end);
            return Ok((is_own != Some(true)).then_some((Conflict { log, end_offset }, is_foreign)));
        }
        Ok(None)
    }

    /// Of logs that the candidate does not know, the first that a restore would bring back. The
    /// others are left over from deleted topics or earlier owners, and are never touched.
    async fn first_in_newer_state(
        &self,
        unknown: Vec<Conflict>,
        cluster_id: &str,
    ) -> Result<Option<Conflict>, TierError> {
        let states = SiteState::list(self.store, self.site).await?;
        let Some(newest) = states.first() else {
            return Ok(None);
        };
        if let Some((generation, cluster, _)) = parse_key(&newest.0)
            && Some(generation) < self.generation()
            && (cluster == cluster_number(cluster_id)
                || self.ownership.verify(self.store, self.site).await.is_ok())
        {
            return Ok(None);
        }
        let catalog = match SiteState::read_catalog(self.store, newest).await {
            Err(error) if error.may_be_one_object() => return Ok(unknown.first().copied()),
            other => other?,
        };
        let is_restorable = |one: &Conflict| Presence::of(&catalog, one.log) == Presence::Live;
        Ok(unknown.into_iter().find(is_restorable))
    }
}
