//! The leader of the state partition: who may write, and what a new leader of a source continues
//! from.
//!
//! A node that gains a source partition first *claims* it. The claim refuses older epochs from the
//! moment it is accepted, and its response waits for its commit, so it includes every write that
//! was accepted before. A deposed leader can then commit no intent, and can only resend batches
//! that the centre recognises.
//!
//! A write whose response was lost may still be on its way when its successor is sent. So each
//! request names the keeper's term and carries a sequence number, and one that was overtaken is
//! refused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_lite::primitive::Uuid;
use mirror_policy::limits::ACTIVE_WRITER_TIMEOUT;
use serde::{Deserialize, Deserializer, Serialize};

use super::key::{KIND_DOWNLINK, KIND_EARLIER_CURSOR, KIND_REGISTRATION};
use super::{
    Cursor, Found, LaneKey, Marks, Progress, ProgressTable, Receipts, Replay, StateKey, VERSION,
};
use crate::progress::{Share, Usage};
use crate::schemas::Mapping;
use crate::{MirrorNames, SiteSpelling, SourceKey};

/// Key and value of a state record.
pub type StateRecord = (Vec<u8>, Vec<u8>);

/// Value of the control record of a mirror that is paused; 0 if it runs.
const PAUSED: u8 = 1;

/// A shard of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WriterId {
    /// The node; `None` outside a cluster.
    pub node: Option<i32>,
    /// Its shard.
    pub shard: u16,
}

/// Who sends a request, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sender {
    /// The shard.
    pub writer: WriterId,
    /// Differs for each start of its node.
    pub process: u64,
    /// Rises with each of its requests.
    pub sequence: u64,
}

/// A request to the keeper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateRequest {
    /// What a mirror starts with.
    Open {
        /// Its name.
        mirror: String,
        /// Its site.
        site: String,
    },
    /// The sender leads a source partition now.
    Claim {
        /// Name of the mirror.
        mirror: String,
        /// Topic id and partition of the [`SourceKey`].
        source: ([u8; 16], i32),
        /// The leader epoch of the partition.
        epoch: i32,
        /// For a partition that a downlink fills, its topic at the centre.
        centre_topic: Option<String>,
    },
    /// Stores a record.
    Write(StateRecord),
    /// Stores how a downlink found a topic, unless that is known. Key and encoded [`Found`].
    KeepFound(StateRecord),
    /// Pauses or resumes a mirror.
    SetPaused(String, bool),
    /// What the nodes of a cluster share of a mirror.
    Poll {
        /// Its name.
        mirror: String,
        /// Whether the sender has records to send.
        is_active: bool,
    },
    /// Reads the value of a key.
    Get(Vec<u8>),
    /// Stores a [`Mapping`], unless its key has one for the same centre.
    KeepMapping(StateRecord),
}

impl StateRequest {
    /// Replaces the mirror's name by the one under which its state is stored.
    pub fn translate(&mut self, names: &MirrorNames) {
        match self {
            Self::Open { mirror, .. }
            | Self::Claim { mirror, .. }
            | Self::SetPaused(mirror, _)
            | Self::Poll { mirror, .. } => *mirror = names.stored(mirror).to_owned(),
            Self::Write((key, _))
            | Self::KeepFound((key, _))
            | Self::KeepMapping((key, _))
            | Self::Get(key) => StateKey::translate(key, names),
        }
    }
}

/// The response to the [`StateRequest`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateResponse {
    /// To `Open`.
    Opened {
        /// Whether topic names spell the site in the way of release 0.1.0.
        is_plain: bool,
        /// Whether the mirror is paused.
        is_paused: bool,
        /// What the sender had used of its month.
        usage: Usage,
    },
    /// To `Claim`.
    Claimed {
        /// Progress, marks, retry request and cursor of the source; see [`Claimed::decode`].
        records: Vec<StateRecord>,
        /// Whether some downlink has filled its topic.
        is_downlink: bool,
        /// Later progress may have been lost to damage. Not sent between nodes, which repair it.
        #[serde(skip)]
        may_be_outdated: bool,
        /// See [`Claimed::sent_by_others`]. Release 0.6.0 neither sends nor reads it.
        #[serde(deserialize_with = "if_present")]
        sent_by_others: Vec<(String, i64)>,
    },
    /// To `Write` and `SetPaused`.
    Stored,
    /// To `KeepFound`, `Get` and `KeepMapping`: the value that holds, empty if there is none.
    Found(Vec<u8>),
    /// To `Poll`.
    Polled {
        /// Whether the mirror is paused.
        is_paused: bool,
        /// What the other shards of the cluster use.
        share: Share,
    },
}

/// Decodes a field at the end of a response.
#[expect(clippy::unnecessary_wraps, reason = "the signature that serde calls")]
fn if_present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<(String, i64)>, D::Error> {
    Ok(Vec::deserialize(deserializer).unwrap_or_default())
}

/// What to do with a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admitted {
    /// It comes from a deposed leader, or was overtaken.
    Refused,
    /// Call [`StateKeeper::respond`] now.
    Read,
    /// Append the record before any later one. When it is committed, pass it to
    /// [`StateKeeper::load`] and call [`StateKeeper::respond`].
    Store(StateRecord),
}

/// The state of all mirrors, during one leadership of the state partition.
#[derive(Debug, Default)]
pub struct StateKeeper {
    pub(super) table: ProgressTable,
    /// The highest epoch that has claimed each source of each mirror, committed or not.
    claims: BTreeMap<(String, SourceKey), i32>,
    /// Values of [`StateKey::Found`] and mappings that were accepted first, committed or not.
    found: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Process and sequence of each shard's latest write.
    latest: BTreeMap<WriterId, (u64, u64)>,
    /// When each shard last polled for a mirror, and whether it had records to send.
    polled: BTreeMap<(String, WriterId), (Duration, bool)>,
    /// The keys that were written after the last lost record, if there is one.
    written_since_loss: Option<BTreeSet<Vec<u8>>>,
    /// The local topics that a downlink fills or has filled.
    filled: BTreeSet<Uuid>,
    /// The mirrors that have stored progress, configured or not.
    mirrors: BTreeSet<String>,
}

impl StateKeeper {
    /// Takes a committed record; `None` removes the key.
    pub fn load(&mut self, key: &[u8], value: Option<&[u8]>) {
        if let (Ok(StateKey::Claim(mirror, source)), Some([VERSION, epoch @ ..])) =
            (StateKey::decode(key), value)
            && let Ok(epoch) = epoch.try_into()
        {
            let highest = self.claims.entry((mirror, source)).or_insert(0);
            *highest = i32::from_be_bytes(epoch).max(*highest);
            return;
        }
        if let Some(written) = &mut self.written_since_loss {
            written.insert(key.to_vec());
        }
        if let [VERSION, KIND_DOWNLINK | KIND_EARLIER_CURSOR, ..] = key
            && let Some(Ok(cursor)) = value.map(Cursor::decode)
        {
            self.filled.insert(cursor.local_topic_id);
        }
        if let Ok(StateKey::Lane(mirror, _)) = StateKey::decode(key) {
            self.mirrors.insert(mirror);
        }
        self.found.remove(key);
        self.table.load(key, value);
    }

    /// Records are lost at this point of the log.
    pub fn load_lost_records(&mut self) {
        self.written_since_loss = Some(BTreeSet::new());
    }

    /// Whether a record holds a choice that is written once and cannot be derived again.
    #[must_use]
    pub fn is_irreplaceable(key: &[u8]) -> bool {
        matches!(
            StateKey::decode(key),
            Ok(StateKey::Control(_) | StateKey::Found(..) | StateKey::Spelling(..))
        )
    }

    /// Whether a lost record may have been the latest progress of a lane of this source.
    fn may_be_outdated(&self, mirror: &str, source: SourceKey) -> bool {
        let key = |lane| StateKey::Lane(mirror.to_owned(), LaneKey { source, lane }).encode();
        self.written_since_loss.as_ref().is_some_and(|written| {
            let first = self
                .table
                .get(&key(0))
                .and_then(|value| Progress::decode(value).ok());
            let lanes = first.map_or(1, |progress| progress.lanes.max(1));
            (0..lanes).any(|lane| !written.contains(&key(lane)))
        })
    }

    /// Decides about a request.
    pub fn admit(&mut self, now: Duration, sender: Sender, request: &StateRequest) -> Admitted {
        match request {
            StateRequest::Open { mirror, site } => match self.spelling(mirror, site).1 {
                Some((key, value)) => Admitted::Store((key.encode(), value)),
                None => Admitted::Read,
            },
            // A single node has no other leader, and keeps its format.
            StateRequest::Claim { .. } if sender.writer.node.is_none() => Admitted::Read,
            StateRequest::Claim {
                mirror,
                source,
                epoch,
                ..
            } => self.claim(mirror, source_key(*source), *epoch),
            // Each shard registers at each start.
            StateRequest::Write((key, value)) if key.get(1) == Some(&KIND_REGISTRATION) => {
                match self.table.get(key) == Some(value) {
                    true => Admitted::Read,
                    false => Admitted::Store((key.clone(), value.clone())),
                }
            }
            StateRequest::Write((key, value)) => {
                // A single node has no deposed leader, and a damaged log may repeat its epochs.
                let is_current = sender.writer.node.is_none()
                    || (!self.is_fenced(key, value) && self.table.may_write(key, value));
                let is_allowed = self.is_in_order(sender) && is_current;
                match is_allowed {
                    true => Admitted::Store((key.clone(), value.clone())),
                    false => Admitted::Refused,
                }
            }
            StateRequest::KeepFound((key, _)) if self.table.get(key).is_some() => Admitted::Read,
            StateRequest::KeepFound((key, value)) => {
                let Ok(found) = Found::decode(value) else {
                    return Admitted::Refused;
                };
                let first = self.found.entry(key.clone());
                let first = first.or_insert_with(|| self.table.first_found(key, &found));
                Admitted::Store((key.clone(), first.clone()))
            }
            StateRequest::Get(_) => Admitted::Read,
            StateRequest::KeepMapping((key, value)) => {
                let accepted = self.found.get(key).map(Vec::as_slice);
                let first =
                    Mapping::first(accepted.or_else(|| self.table.get(key)), value).to_vec();
                self.found.insert(key.clone(), first.clone());
                Admitted::Store((key.clone(), first))
            }
            StateRequest::SetPaused(mirror, is_paused) => {
                let key = StateKey::Control(mirror.clone()).encode();
                Admitted::Store((key, vec![u8::from(*is_paused)]))
            }
            StateRequest::Poll { mirror, is_active } => {
                let is_recent = |at: Duration| now.saturating_sub(at) < ACTIVE_WRITER_TIMEOUT;
                self.polled.retain(|_, (at, _)| is_recent(*at));
                let key = (mirror.clone(), sender.writer);
                self.polled.insert(key, (now, *is_active));
                Admitted::Read
            }
        }
    }

    /// The response to an admitted request.
    #[must_use]
    pub fn respond(&self, writer: WriterId, request: &StateRequest) -> StateResponse {
        match request {
            StateRequest::Open { mirror, site } => StateResponse::Opened {
                is_plain: self.spelling(mirror, site).0 == SiteSpelling::Plain,
                is_paused: self.is_paused(mirror),
                usage: self.usage_at(&StateKey::usage(mirror, writer).encode()),
            },
            StateRequest::Claim {
                mirror,
                source,
                centre_topic,
                ..
            } => self.claimed(mirror, source_key(*source), centre_topic.as_deref()),
            StateRequest::Write(_) | StateRequest::SetPaused(..) => StateResponse::Stored,
            StateRequest::KeepFound((key, _))
            | StateRequest::KeepMapping((key, _))
            | StateRequest::Get(key) => {
                StateResponse::Found(self.table.get(key).unwrap_or_default().to_vec())
            }
            StateRequest::Poll { mirror, .. } => StateResponse::Polled {
                is_paused: self.is_paused(mirror),
                share: self.share(mirror, writer),
            },
        }
    }

    fn claim(&mut self, mirror: &str, source: SourceKey, epoch: i32) -> Admitted {
        let highest = self.claims.entry((mirror.to_owned(), source)).or_insert(0);
        if epoch < *highest {
            return Admitted::Refused;
        }
        *highest = epoch;
        let key = StateKey::Claim(mirror.to_owned(), source).encode();
        Admitted::Store((key, [&[VERSION][..], &epoch.to_be_bytes()].concat()))
    }

    /// Whether a later leader has claimed the source that a record is about.
    fn is_fenced(&self, key: &[u8], value: &[u8]) -> bool {
        let (mirror, writer) = match StateKey::decode(key) {
            Ok(StateKey::Lane(mirror, lane)) => {
                let epoch = Progress::decode(value).map(|one| one.leader_epoch);
                (mirror, epoch.map(|epoch| (lane.source, epoch)))
            }
            Ok(StateKey::Marks(mirror, lane)) => {
                let epoch = Marks::decode(value).map(|one| one.leader_epoch);
                (mirror, epoch.map(|epoch| (lane.source, epoch)))
            }
            Ok(StateKey::Replay(mirror, lane)) => {
                let epoch = Replay::decode(value).map(|one| one.leader_epoch);
                (mirror, epoch.map(|epoch| (lane.source, epoch)))
            }
            Ok(StateKey::Receipts(mirror, lane)) => {
                let epoch = Receipts::decode(value).map(|one| one.leader_epoch);
                (mirror, epoch.map(|epoch| (lane.source, epoch)))
            }
            Ok(StateKey::Downlink(mirror, _, partition)) => {
                let writer = Cursor::decode(value).map(|cursor| {
                    let source = source_key((cursor.local_topic_id.0, partition));
                    (source, cursor.leader_epoch)
                });
                (mirror, writer)
            }
            Ok(_) | Err(_) => return false,
        };
        writer.is_ok_and(|(source, epoch)| {
            let highest = self.claims.get(&(mirror, source));
            highest.is_some_and(|highest| epoch < *highest)
        })
    }

    fn is_in_order(&mut self, sender: Sender) -> bool {
        let latest = self.latest.get(&sender.writer);
        let is_overtaken = latest.is_some_and(|(process, sequence)| {
            *process == sender.process && *sequence >= sender.sequence
        });
        if !is_overtaken {
            let latest = (sender.process, sender.sequence);
            self.latest.insert(sender.writer, latest);
        }
        !is_overtaken
    }

    fn claimed(&self, mirror: &str, source: SourceKey, centre: Option<&str>) -> StateResponse {
        let name = || mirror.to_owned();
        let first = LaneKey { source, lane: 0 };
        let of_lanes = [
            StateKey::Lane(name(), first),
            StateKey::Marks(name(), first),
            StateKey::Replay(name(), first),
            StateKey::Receipts(name(), first),
        ];
        let of_lanes = of_lanes.iter().flat_map(|key| self.of_all_lanes(key));
        let cursor = centre.map(|one| StateKey::Downlink(name(), one.to_owned(), source.partition));
        let single = cursor
            .into_iter()
            .chain([StateKey::Retry(name(), source.topic_id)])
            .map(|key| key.encode())
            .filter_map(|key| Some((self.table.get(&key)?.to_vec(), key)))
            .map(|(value, key)| (key, value));
        let of_lanes = of_lanes.map(|(key, value)| (key.to_vec(), value.to_vec()));
        StateResponse::Claimed {
            records: of_lanes.chain(single).collect(),
            may_be_outdated: self.may_be_outdated(mirror, source),
            is_downlink: self.filled.contains(&source.topic_id),
            sent_by_others: self.sent_by_others(mirror, source),
        }
    }

    /// The records that differ from `key` only in the number of the lane.
    fn of_all_lanes(&self, key: &StateKey) -> impl Iterator<Item = (&[u8], &[u8])> + use<'_> {
        let mut prefix = key.encode();
        prefix.truncate(prefix.len() - size_of::<i32>());
        self.table.starting_with(prefix)
    }

    /// See [`Claimed::sent_by_others`].
    #[must_use]
    pub fn sent_by_others(&self, mirror: &str, source: SourceKey) -> Vec<(String, i64)> {
        let mut ends = BTreeMap::new();
        for other in self.mirrors.iter().filter(|other| *other != mirror) {
            let first = StateKey::Lane(other.clone(), LaneKey { source, lane: 0 });
            for (_, value) in self.of_all_lanes(&first) {
                if let Ok(progress) = Progress::decode(value)
                    && let Some(target) = &progress.target
                {
                    let end = ends.entry(target.cluster_id.clone()).or_insert(0);
                    *end = progress.next_offset().max(*end);
                }
            }
        }
        ends.into_iter().collect()
    }

    fn spelling(&self, mirror: &str, site: &str) -> (SiteSpelling, Option<(StateKey, Vec<u8>)>) {
        // The choice needs the records only for such a name.
        let records = self.table.iter().take_while(|_| !site.is_ascii());
        let records = records.map(|(key, value)| (key.to_vec(), value.to_vec()));
        SiteSpelling::choose(mirror, site, &records.collect::<Vec<_>>())
    }

    fn is_paused(&self, mirror: &str) -> bool {
        let key = StateKey::Control(mirror.to_owned()).encode();
        self.table.get(&key) == Some(&[PAUSED])
    }

    fn usage_at(&self, key: &[u8]) -> Usage {
        let value = self.table.get(key).map(Usage::decode);
        value.and_then(Result::ok).unwrap_or_default()
    }

    /// What all but `writer` use, those that are gone and the gateway before it grew included.
    fn share(&self, mirror: &str, writer: WriterId) -> Share {
        let own = StateKey::usage(mirror, writer).encode();
        let usages: Vec<Usage> = StateKey::usage_prefixes(mirror)
            .into_iter()
            .flat_map(|prefix| self.table.starting_with(prefix))
            .filter(|(key, _)| *key != own)
            .map(|(key, _)| self.usage_at(key))
            .collect();
        let month = usages.iter().filter_map(|usage| usage.month).max();
        let current = usages.iter().filter(|usage| usage.month == month);
        let others = self.polled.iter();
        let others = others.filter(|((name, other), _)| name == mirror && *other != writer);
        Share {
            others: Usage {
                month,
                bytes: current.fold(0, |sum, usage| usage.bytes.saturating_add(sum)),
            },
            other_writers: others.clone().count() as u64,
            other_senders: others.filter(|(_, (_, is_active))| *is_active).count() as u64,
        }
    }
}

fn source_key((topic_id, partition): ([u8; 16], i32)) -> SourceKey {
    SourceKey {
        topic_id: Uuid(topic_id),
        partition,
    }
}

/// What a new leader of a source continues from.
#[derive(Clone, Debug, Default)]
pub struct Claimed {
    /// By lane.
    pub progress: BTreeMap<i32, Progress>,
    /// By lane.
    pub marks: BTreeMap<i32, Marks>,
    /// By lane.
    pub replays: BTreeMap<i32, Replay>,
    /// By lane.
    pub receipts: BTreeMap<i32, Receipts>,
    /// Later progress may have been lost to damage.
    pub may_be_outdated: bool,
    /// For a dead-letter topic: the offset below which it is to be sent again.
    pub retry_end: Option<i64>,
    /// For a partition that a downlink fills.
    pub cursor: Option<Cursor>,
    /// Whether some downlink has filled the topic.
    pub is_downlink: bool,
    /// How far other mirrors have sent the source, as before a mirror was renamed: the cluster id
    /// of each centre, and the exclusive end of the offsets.
    pub sent_by_others: Vec<(String, i64)>,
    /// Why records were passed over.
    pub faults: Vec<String>,
}

impl Claimed {
    /// Reads [`StateResponse::Claimed`].
    #[must_use]
    pub fn decode(records: &[StateRecord], is_downlink: bool) -> Self {
        let mut claimed = Self {
            is_downlink,
            ..Self::default()
        };
        for (key, value) in records {
            if let Err(fault) = claimed.take(key, value) {
                claimed.faults.push(fault);
            }
        }
        claimed
    }

    fn take(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let failed =
            |what: &str, error: &dyn std::error::Error| format!("failed to decode {what}: {error}");
        let key = StateKey::decode(key).map_err(|error| failed("a mirror state record", &error))?;
        if let StateKey::Lane(_, lane) = key {
            let progress = Progress::decode(value);
            let progress = progress.map_err(|one| failed("the progress of a partition", &one))?;
            self.progress.insert(lane.lane, progress);
        } else if let StateKey::Marks(_, lane) = key {
            let marks = Marks::decode(value);
            let marks = marks.map_err(|one| failed("the retention marks of a partition", &one))?;
            self.marks.insert(lane.lane, marks);
        } else if let StateKey::Replay(_, lane) = key {
            let replay = Replay::decode(value).map_err(|one| failed("a replay request", &one))?;
            self.replays.insert(lane.lane, replay);
        } else if let StateKey::Receipts(_, lane) = key {
            let receipts = Receipts::decode(value).map_err(|one| failed("receipts", &one))?;
            self.receipts.insert(lane.lane, receipts);
        } else if let StateKey::Downlink(..) = key {
            let cursor = Cursor::decode(value).map_err(|one| failed("a downlink cursor", &one))?;
            self.cursor = Some(cursor);
        } else if let StateKey::Retry(..) = key {
            let end = value.try_into();
            let end = end.map_err(|error| failed("a retry request", &error))?;
            self.retry_end = Some(i64::from_be_bytes(end));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
