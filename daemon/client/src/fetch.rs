//! Reading partitions: where each stands, and the records from there on.
//!
//! What it is        Fetch to every leader in turn, batches opened, records handed to the caller
//!                   one by one; leaders that move are followed.
//! What it is not    a fetch session: every request names all partitions.
//! Invariants        1. a record is handed over at most once, in the order of its partition.
//!                   2. nothing below the wanted start or from the wanted end on is handed over.
//!                   3. a topic that was deleted and made again is read from its start; without
//!                   topic ids only one that has fewer records than were read is known as such.
//! Source            Fetch 4 to 13, with topic ids where the broker knows them; KIP-74, KIP-516.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kafka_lite::api::fetch::{
    AbortedTransaction, FetchPartition, FetchRequest, FetchResponse, FetchTopic,
    FetchableTopicResponse, PartitionData,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::fetch_outcome::FetchOutcome;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{BatchError, BatchView, DecompressLimits, Record};
use kafka_lite::wall_clock::ARRIVAL_HEADER;

use super::cluster::Cluster;
use super::error::{ClientError, check, is_stale_metadata};
use super::isolation::{AbortedBatches, Isolation};
use super::limits::{
    DECOMPRESSED_BATCH_BYTES_MAX, FETCH_BYTES_MAX, FETCH_WAIT, FETCH_WAIT_OF_MANY, SEARCH_PAUSE,
    SEARCH_TIMEOUT, WITHHELD_TIMEOUT, WITHHELD_WAIT_MAX,
};
use super::offsets::{TopicPartition, Wanted, by_leader, by_topic, list_same};

/// Newest version of Fetch that is asked for: the first that names topics by id.
const FETCH_VERSION: i16 = 13;

/// Last version of Fetch that asks for topics by name.
const FETCH_BY_NAME_VERSION: i16 = 12;

/// Where a partition is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// Offset to fetch next; must exist or be the end.
    pub next: i64,
    /// First offset that the caller wants; may lie in the future.
    pub first_wanted: i64,
    /// End of what the caller wants, exclusive.
    pub end: Option<i64>,
    /// Records of this time or later are not wanted.
    pub end_time: Option<EndTime>,
}

/// The end of a time range. A Kafka producer's record of that time ends the partition. MQTT
/// messages may have the times of devices, whose clocks differ, so earlier ones may follow those.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndTime {
    /// In ms since 1970.
    pub time_ms: i64,
    /// Earlier messages are skipped too.
    pub start_ms: Option<i64>,
    /// So many later messages in a row are skipped before the partition ends.
    pub skipped_max: u32,
    /// Those that were skipped since the last wanted record.
    pub skipped_count: u32,
}

impl EndTime {
    /// Whether a record of this time or later is skipped, instead of being the end.
    fn skips(&mut self, record: &Record<'_>) -> bool {
        self.skipped_count += 1;
        self.skipped_count <= self.skipped_max && is_message(record)
    }
}

fn is_message(record: &Record<'_>) -> bool {
    let mut keys = record.headers.map(|header| header.key);
    keys.any(|key| key == b"mqtt.topic" || key == ARRIVAL_HEADER)
}

/// One record and what is known around it.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// Where it stands.
    pub source: &'a TopicPartition,
    /// The record.
    pub record: &'a Record<'a>,
    /// Epoch of the leader that appended it.
    pub leader_epoch: i32,
    /// Says whether the broker has set its timestamp.
    pub clock_tag: kafka_lite::wall_clock::ClockTag,
    /// First offset that is still there.
    pub log_start_offset: i64,
    /// End of what is committed, exclusive.
    pub high_watermark: i64,
}

/// Whether the caller wants more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Go on.
    More,
    /// This record was the last one wanted.
    Enough,
}

/// Reads partitions.
#[derive(Debug, Default)]
pub struct Fetcher {
    positions: BTreeMap<TopicPartition, Position>,
    /// Partitions end where nothing more is committed.
    ends_at_high_watermark: bool,
    isolation: Isolation,
    leaders: BTreeMap<i32, Vec<TopicPartition>>,
    /// Ids of the topics that the positions belong to.
    topic_ids: BTreeMap<String, Uuid>,
    /// Next offset of every partition of which something was read since the assignment.
    consumed: BTreeMap<TopicPartition, i64>,
    turn: usize,
    failing_since: Option<Instant>,
    /// Since when each leader has withheld all records.
    withheld_since: BTreeMap<i32, Instant>,
    notices: Vec<String>,
    scratch: Vec<u8>,
}

impl Fetcher {
    /// Reads nothing yet. With `ends_at_high_watermark` a partition is done when its end is seen.
    #[must_use]
    pub fn new(ends_at_high_watermark: bool) -> Self {
        Self {
            ends_at_high_watermark,
            ..Self::default()
        }
    }

    /// Without this, it also reads aborted and open transactions.
    #[must_use]
    pub const fn with_isolation(mut self, isolation: Isolation) -> Self {
        self.isolation = isolation;
        self
    }

    /// Replaces what is read.
    pub fn assign(&mut self, positions: BTreeMap<TopicPartition, Position>) {
        self.positions = positions;
        self.positions.retain(|_, position| !position.is_done());
        self.leaders.clear();
        self.consumed.clear();
        self.topic_ids.clear();
    }

    /// Reads partitions more.
    pub fn add(&mut self, positions: BTreeMap<TopicPartition, Position>) {
        self.positions.extend(positions);
        self.leaders.clear();
    }

    /// From now on a partition is done when its end is seen.
    pub const fn end_at_high_watermark(&mut self) {
        self.ends_at_high_watermark = true;
    }

    /// What to commit: the next offset of every partition that has moved since the last call.
    pub fn take_consumed(&mut self) -> BTreeMap<TopicPartition, i64> {
        std::mem::take(&mut self.consumed)
    }

    /// Whether every partition has reached its end.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.positions.is_empty()
    }

    /// What the user should hear about, since the last call.
    pub fn take_notices(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notices)
    }

    /// Fetches once from every leader and hands the records over; who gets them may ask the
    /// brokers something meanwhile.
    ///
    /// # Errors
    /// Of the caller, or of the brokers when it lasts.
    pub fn poll<E: From<ClientError>>(
        &mut self,
        cluster: &mut Cluster,
        deliver: &mut impl FnMut(&mut Cluster, &Delivery<'_>) -> Result<Verdict, E>,
    ) -> Result<Verdict, E> {
        if self.leaders.is_empty()
            && !self.is_done()
            && let Err(error) = self.find_leaders(cluster)
        {
            self.handle_failure(error)?;
            return Ok(Verdict::More);
        }
        let wait = if self.leaders.len() > 1 {
            FETCH_WAIT_OF_MANY
        } else {
            FETCH_WAIT
        };
        for (leader, mut partitions) in self.leaders.clone() {
            partitions.retain(|one| self.positions.contains_key(one));
            if partitions.is_empty() {
                continue;
            }
            let turn = self.turn.checked_rem(partitions.len()).unwrap_or(0);
            partitions.rotate_left(turn);
            let verdict = self.fetch(cluster, leader, &partitions, wait, deliver)?;
            if verdict == Verdict::Enough {
                return Ok(verdict);
            }
        }
        self.turn = self.turn.wrapping_add(1);
        Ok(Verdict::More)
    }

    fn find_leaders(&mut self, cluster: &mut Cluster) -> Result<(), ClientError> {
        self.leaders = by_leader(cluster, self.positions.keys())?;
        let mut topics: Vec<String> = self.positions.keys().map(|one| one.topic.clone()).collect();
        topics.dedup();
        for topic in topics {
            let id = cluster.topic_id(&topic);
            if id.is_zero() {
                continue;
            }
            let known = self.topic_ids.get(&topic).copied();
            if known.is_some_and(|known| known != id) {
                self.start_again(cluster, &topic)?;
            }
            self.topic_ids.insert(topic, id);
        }
        Ok(())
    }

    /// The topic was made again: all that is there is new.
    fn start_again(&mut self, cluster: &mut Cluster, topic: &str) -> Result<(), ClientError> {
        let partitions = self.positions.keys().filter(|one| one.topic == topic);
        let partitions: Vec<TopicPartition> = partitions.cloned().collect();
        for (one, start) in list_same(cluster, &partitions, Wanted::Start)? {
            if let Some(position) = self.positions.get_mut(&one) {
                (position.next, position.first_wanted) = (start, start);
            }
        }
        let notice = format!("topic {topic} was deleted and recreated; continuing at its start");
        self.notices.push(notice);
        Ok(())
    }

    fn fetch<E: From<ClientError>>(
        &mut self,
        cluster: &mut Cluster,
        leader: i32,
        partitions: &[TopicPartition],
        wait: Duration,
        deliver: &mut impl FnMut(&mut Cluster, &Delivery<'_>) -> Result<Verdict, E>,
    ) -> Result<Verdict, E> {
        // An object store may need longer than the usual wait.
        let withheld_for = self.withheld_since.get(&leader).map(Instant::elapsed);
        let wait = withheld_for
            .unwrap_or_default()
            .clamp(wait, WITHHELD_WAIT_MAX);
        let request = self.request(partitions, wait);
        let has_ids = request.topics.iter().all(|topic| !topic.topic_id.is_zero());
        let version = match has_ids {
            true => FETCH_VERSION,
            false => FETCH_BY_NAME_VERSION,
        };
        let node = cluster.node(leader);
        let answer = node.and_then(|node| node.call_up_to(version, wait, &request));
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => {
                self.handle_failure(error)?;
                return Ok(Verdict::More);
            }
        };
        let response: FetchResponse<'_> = answer.read()?;
        self.handle_response(cluster, leader, &response, deliver)
    }

    fn handle_response<E: From<ClientError>>(
        &mut self,
        cluster: &mut Cluster,
        leader: i32,
        response: &FetchResponse<'_>,
        deliver: &mut impl FnMut(&mut Cluster, &Delivery<'_>) -> Result<Verdict, E>,
    ) -> Result<Verdict, E> {
        check(response.error_code, None, || "fetch".to_owned())?;
        let mut failure = None;
        let mut has_records = false;
        let mut is_withheld = response.first_partition().is_none();
        let is_committed = self.isolation == Isolation::Committed;
        for topic in &response.responses {
            let name = self.name_of(topic).to_owned();
            for partition in &topic.partitions {
                let source = TopicPartition::new(&name, partition.partition_index);
                let offset = self
                    .positions
                    .get(&source)
                    .map_or(0, |position| position.next);
                let bytes = match FetchOutcome::of(response, Some(partition), offset, is_committed)
                {
                    FetchOutcome::Records(bytes) => bytes,
                    FetchOutcome::End => Cow::default(),
                    FetchOutcome::Withheld => {
                        is_withheld = true;
                        continue;
                    }
                    FetchOutcome::Refused(ErrorCode::OffsetOutOfRange) => {
                        self.handle_out_of_range(cluster, &source)?;
                        continue;
                    }
                    FetchOutcome::Refused(code) => {
                        failure = Some(ClientError::refused(source.to_string(), code, None));
                        continue;
                    }
                };
                has_records |= !bytes.is_empty();
                self.failing_since = None;
                let mut deliver = |delivery: &Delivery<'_>| deliver(cluster, delivery);
                let verdict = self.handle_partition(&source, partition, &bytes, &mut deliver)?;
                if verdict == Verdict::Enough {
                    return Ok(verdict);
                }
            }
        }
        if is_withheld && !has_records {
            self.handle_withheld(leader, response.throttle_time_ms)?;
        } else {
            self.withheld_since.remove(&leader);
        }
        // One pause for all partitions: they tend to move together.
        match failure {
            // Kafka's response if the topic is deleted during a fetch. It may exist again by now.
            Some(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                self.retry_with_new_metadata(error)?;
            }
            Some(error) => self.handle_failure(error)?,
            None => {}
        }
        Ok(Verdict::More)
    }

    /// Pauses. A reader that is to end gives up after a while, and never takes that for the end.
    fn handle_withheld(&mut self, leader: i32, throttle_time_ms: i32) -> Result<(), ClientError> {
        let since = self
            .withheld_since
            .entry(leader)
            .or_insert_with(Instant::now);
        if self.ends_at_high_watermark && since.elapsed() > WITHHELD_TIMEOUT {
            return Err(ClientError::Other(format!(
                "node {leader} returns no records for a fetch; it may be throttling, or reading \
                 tiered storage"
            )));
        }
        let throttle = Duration::from_millis(u64::try_from(throttle_time_ms).unwrap_or(0));
        std::thread::sleep(throttle.clamp(FETCH_WAIT_OF_MANY, WITHHELD_WAIT_MAX));
        Ok(())
    }

    /// The name of a topic that may be answered by its id alone.
    fn name_of<'a>(&'a self, topic: &'a FetchableTopicResponse<'_>) -> &'a str {
        let mut ids = self.topic_ids.iter();
        match ids.find(|(_, id)| !id.is_zero() && **id == topic.topic_id) {
            Some((name, _)) => name,
            None => &topic.topic,
        }
    }

    fn request(&self, partitions: &[TopicPartition], wait: Duration) -> FetchRequest<'static> {
        let wanted = |topic: &str, number: i32| FetchPartition {
            partition: number,
            fetch_offset: self
                .positions
                .get(&TopicPartition::new(topic, number))
                .map_or(0, |position| position.next),
            partition_max_bytes: FETCH_BYTES_MAX,
            ..FetchPartition::default()
        };
        let topics = by_topic(partitions).into_iter();
        let topics = topics.map(|(topic, numbers)| FetchTopic {
            topic: topic.to_owned().into(),
            topic_id: self.topic_ids.get(topic).copied().unwrap_or_default(),
            partitions: numbers
                .iter()
                .map(|number| wanted(topic, *number))
                .collect(),
        });
        FetchRequest {
            max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            isolation_level: i8::from(self.isolation == Isolation::Committed),
            max_bytes: FETCH_BYTES_MAX,
            topics: topics.collect(),
            ..FetchRequest::default()
        }
    }

    fn handle_partition<E: From<ClientError>>(
        &mut self,
        source: &TopicPartition,
        partition: &PartitionData<'_>,
        bytes: &[u8],
        deliver: &mut impl FnMut(&Delivery<'_>) -> Result<Verdict, E>,
    ) -> Result<Verdict, E> {
        let Some(mut position) = self.positions.get(source).copied() else {
            return Ok(Verdict::More);
        };
        let reader = Reader {
            source,
            log_start_offset: partition.log_start_offset,
            high_watermark: partition.high_watermark,
            aborted: partition
                .aborted_transactions
                .as_deref()
                .unwrap_or_default(),
        };
        let before = position.next;
        let verdict = reader.read(bytes, &mut position, &mut self.scratch, deliver)?;
        if position.next > before {
            self.consumed.insert(source.clone(), position.next);
        }
        let end = partition.readable_end(self.isolation == Isolation::Committed);
        if self.ends_at_high_watermark && position.next >= end || position.is_done() {
            if (end..partition.high_watermark).contains(&position.next) {
                self.notices.push(format!(
                    "{source}: stopped at offset {end}, where a transaction is open; \
                     --isolation uncommitted reads on"
                ));
            }
            self.positions.remove(source);
        } else {
            self.positions.insert(source.clone(), position);
        }
        Ok(verdict)
    }

    /// Retention has passed the position, or a crash has taken what a topic need not flush.
    fn handle_out_of_range(
        &mut self,
        cluster: &mut Cluster,
        source: &TopicPartition,
    ) -> Result<(), ClientError> {
        let one = std::slice::from_ref(source);
        let start = list_same(cluster, one, Wanted::Start)?.into_values().next();
        let end = list_same(cluster, one, Wanted::End)?.into_values().next();
        if let (Some(position), Some(start), Some(end)) =
            (self.positions.get_mut(source), start, end)
        {
            let left = position.next;
            // Without an id, a topic that was made again is known by its end alone.
            let is_new = left > end && !self.topic_ids.contains_key(&source.topic);
            let now = if is_new {
                start
            } else {
                left.clamp(start, end.max(start))
            };
            position.go_on_at(now);
            self.notices.push(format!(
                "{source}: offset {left} is out of range; continuing at {now}"
            ));
        }
        // Perhaps the topic is another one by now.
        self.leaders.clear();
        Ok(())
    }

    /// Pauses and forgets the leaders if the error may pass, until it has lasted too long.
    fn handle_failure(&mut self, error: ClientError) -> Result<(), ClientError> {
        if error.is_connection() || error.code().is_some_and(is_stale_metadata) {
            return self.retry_with_new_metadata(error);
        }
        Err(error)
    }

    fn retry_with_new_metadata(&mut self, error: ClientError) -> Result<(), ClientError> {
        let since = *self.failing_since.get_or_insert_with(Instant::now);
        if since.elapsed() > SEARCH_TIMEOUT {
            return Err(error);
        }
        self.leaders.clear();
        std::thread::sleep(SEARCH_PAUSE);
        Ok(())
    }
}

impl Position {
    /// Moves to another offset; what was wanted from here on is wanted from there on.
    fn go_on_at(&mut self, next: i64) {
        if self.first_wanted <= self.next {
            self.first_wanted = self.first_wanted.min(next);
        }
        self.next = next;
    }

    fn is_done(&self) -> bool {
        self.end
            .is_some_and(|end| self.next >= end || self.first_wanted >= end)
    }
}

/// Opens the batches of one partition.
struct Reader<'a> {
    source: &'a TopicPartition,
    log_start_offset: i64,
    high_watermark: i64,
    aborted: &'a [AbortedTransaction],
}

impl Reader<'_> {
    fn read<E: From<ClientError>>(
        &self,
        mut bytes: &[u8],
        position: &mut Position,
        scratch: &mut Vec<u8>,
        deliver: &mut impl FnMut(&Delivery<'_>) -> Result<Verdict, E>,
    ) -> Result<Verdict, E> {
        let mut aborted = AbortedBatches::new(self.aborted);
        loop {
            let (batch, rest) = match BatchView::split_first(bytes) {
                // The last batch may be cut.
                Ok(None) | Err(BatchError::Truncated { .. }) => return Ok(Verdict::More),
                Ok(Some(found)) => found,
                Err(error) => return Err(self.unreadable(position.next, &error).into()),
            };
            bytes = rest;
            batch
                .check_crc()
                .map_err(|error| self.unreadable(position.next, &error))?;
            let verdict = match aborted.skips(batch.header()) {
                true => Verdict::More,
                false => self.read_batch(&batch, position, scratch, deliver)?,
            };
            if verdict == Verdict::Enough || position.is_done() {
                return Ok(verdict);
            }
            position.next = position.next.max(batch.header().next_offset());
        }
    }

    fn read_batch<E: From<ClientError>>(
        &self,
        batch: &BatchView<'_>,
        position: &mut Position,
        scratch: &mut Vec<u8>,
        deliver: &mut impl FnMut(&Delivery<'_>) -> Result<Verdict, E>,
    ) -> Result<Verdict, E> {
        let limits = DecompressLimits {
            output_bytes_max: DECOMPRESSED_BATCH_BYTES_MAX,
        };
        let records = batch.records(&limits, scratch);
        let records = records.map_err(|error| self.unreadable(position.next, &error))?;
        for record in records {
            let record = record.map_err(|error| self.unreadable(position.next, &error))?;
            if record.offset < position.next.max(position.first_wanted) {
                continue;
            }
            if let Some(end_time) = &mut position.end_time {
                if record.timestamp < end_time.time_ms {
                    end_time.skipped_count = 0;
                    if Some(record.timestamp) < end_time.start_ms && is_message(&record) {
                        position.next = record.offset + 1;
                        continue;
                    }
                } else if end_time.skips(&record) {
                    position.next = record.offset + 1;
                    continue;
                } else {
                    position.end = Some(record.offset);
                }
            }
            if position.end.is_some_and(|end| record.offset >= end) {
                position.next = record.offset;
                return Ok(Verdict::More);
            }
            let verdict = deliver(&Delivery {
                source: self.source,
                record: &record,
                leader_epoch: batch.header().partition_leader_epoch,
                clock_tag: batch.header().clock_tag(),
                log_start_offset: self.log_start_offset,
                high_watermark: self.high_watermark,
            })?;
            position.next = record.offset + 1;
            if verdict == Verdict::Enough {
                return Ok(verdict);
            }
        }
        Ok(Verdict::More)
    }

    fn unreadable(&self, offset: i64, error: &dyn std::error::Error) -> ClientError {
        ClientError::Other(format!("{}, offset {offset}: {error}", self.source))
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::record_batch::{BatchBuilder, BatchOptions, Compression};

    use super::{ClientError, Position, Reader, TopicPartition, Verdict};

    /// Batches of two records each, from offset 10 on; the values are the offsets.
    fn batches(count: i64, compression: Compression) -> Vec<u8> {
        let batch = |number: i64| {
            let base_offset = 10 + 2 * number;
            let mut builder = BatchBuilder::new(BatchOptions {
                base_offset,
                compression,
                ..BatchOptions::default()
            });
            for offset in [base_offset, base_offset + 1] {
                let value = offset.to_string();
                builder
                    .append(0, None, Some(value.as_bytes()), &[])
                    .unwrap();
            }
            builder.finish().unwrap()
        };
        (0..count).flat_map(batch).collect()
    }

    fn position(next: i64, first_wanted: i64, end: Option<i64>) -> Position {
        Position {
            next,
            first_wanted,
            end,
            end_time: None,
        }
    }

    /// Reads and returns the offsets handed over, where reading goes on, and whether it failed.
    fn read(bytes: &[u8], mut position: Position, enough: usize) -> (Vec<i64>, i64, bool) {
        let reader = Reader {
            source: &TopicPartition::new("orders", 0),
            log_start_offset: 10,
            high_watermark: 16,
            aborted: &[],
        };
        let mut offsets = Vec::new();
        let result =
            reader.read::<ClientError>(bytes, &mut position, &mut Vec::new(), &mut |from| {
                assert_eq!(
                    from.record.value,
                    Some(from.record.offset.to_string().as_bytes())
                );
                offsets.push(from.record.offset);
                let is_enough = offsets.len() >= enough;
                Ok(if is_enough {
                    Verdict::Enough
                } else {
                    Verdict::More
                })
            });
        (offsets, position.next, result.is_err())
    }

    #[test]
    fn records_are_handed_over_from_the_wanted_one_to_the_end() {
        for compression in Compression::ALL {
            let bytes = batches(3, compression);
            let rows = [
                (position(10, 10, None), (10..16).collect(), 16),
                (position(13, 13, None), vec![13, 14, 15], 16),
                // Wanted lies behind what there is to fetch from.
                (position(10, 15, None), vec![15], 16),
                (position(10, 20, None), vec![], 16),
                (position(10, 10, Some(13)), vec![10, 11, 12], 13),
                (position(10, 10, Some(16)), (10..16).collect(), 16),
            ];
            for (position, offsets, next) in rows {
                assert_eq!(
                    read(&bytes, position, 99),
                    (offsets, next, false),
                    "{position:?}"
                );
            }
        }
    }

    #[test]
    fn enough_stops_behind_the_last_record_handed_over() {
        let bytes = batches(3, Compression::None);
        let all = position(10, 10, None);
        assert_eq!(read(&bytes, all, 3), (vec![10, 11, 12], 13, false));
    }

    #[test]
    fn a_cut_batch_is_left_for_the_next_fetch_and_a_damaged_one_is_an_error() {
        let whole = batches(2, Compression::None);
        let all = position(10, 10, None);
        let cut = &whole[..whole.len() - 1];
        assert_eq!(read(cut, all, 99), (vec![10, 11], 12, false));
        let mut damaged = whole.clone();
        *damaged.last_mut().unwrap() ^= 1;
        assert_eq!(read(&damaged, all, 99), (vec![10, 11], 12, true));
    }

    #[test]
    fn a_reader_that_goes_back_wants_what_is_new_there() {
        for (before, next, after) in [
            ((1_500, 1_500), 1_000, (1_000, 1_000)),
            ((1_500, 0), 2_000, (2_000, 0)),
            ((1_000, 3_000), 900, (900, 3_000)),
        ] {
            let mut place = position(before.0, before.1, None);
            place.go_on_at(next);
            assert_eq!((place.next, place.first_wanted), after);
        }
    }
}
