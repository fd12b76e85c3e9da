//! Searches for records. Each runs at the leader of its partition, which returns only excerpts.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use axum::http::StatusCode;
use bytes::Bytes;
use daemon_node::leader_call::{Answered, LeaderCall, LeaderError};
use daemon_node::partition::{Isolation, Partition};
use daemon_node::peers::Call;
use daemon_node::route;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::catalog::{CatalogSnapshot, Topic};
use kafka_lite::record_batch::DecompressLimits;
use kafka_lite::serialize::to_postcard;
use security::access::Resource;
use security::acl::Operation;
use serde::{Deserialize, Serialize};
use storage::ReadError;
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;
use web::limits::{READ_BYTES, SEARCH_BYTES_MAX, SEARCH_TIME_MAX, SEARCHED_PARTITIONS_MAX};
use web::pages::records::{self, Request, Results};
use web::pages::{Context, record_forms};
use web::range_plot::TimeRange;
use web::search::{Filter, Found, Search, Start, Transactions, Uncommitted};

use super::limits::{DOWNLOAD_STEP, NODE_TIMEOUT, SEARCH_READS_MIN};
use super::questions::Asker;
use super::{Refusal, Visit, invalid, not_found, plots, selected_partitions};
use crate::mqtt_topics;

const NOT_LEADER: &str = "it has no leader just now";

/// A search in one partition, with its share of the time and the bytes of the whole search.
#[derive(Serialize, Deserialize)]
struct FindRecords {
    topic: String,
    partition: i32,
    start: Start,
    filter: Filter,
    bytes_max: usize,
    time_max: Duration,
}

/// The search and its result are payloads, because either may be larger than a header.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SearchCall;

impl Call for SearchCall {
    const ID: u16 = 141;
    type Response = ();
}

impl LeaderCall for SearchCall {
    const LEADER_TIMEOUT: Duration = Duration::ZERO;
    const RESPONSE_TIMEOUT: Duration = NODE_TIMEOUT;
    const IS_IDEMPOTENT: bool = true;

    fn partition(&self, catalog: &CatalogSnapshot, payload: &[u8]) -> Option<LogKey> {
        let FindRecords {
            topic, partition, ..
        } = postcard::from_bytes(payload).ok()?;
        let topic_id = catalog.topic(&topic)?.topic_id;
        Some(LogKey {
            topic_id,
            partition,
        })
    }

    async fn handle(
        self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        payload: Bytes,
    ) -> Answered<Self> {
        let found = match postcard::take_from_bytes::<FindRecords>(&payload) {
            Ok((mut search, rest)) => {
                search.filter.mqtt_topic = postcard::from_bytes(rest).unwrap_or_default();
                search.search(shard, partition).await
            }
            Err(error) => Err(error.to_string()),
        };
        let rows = found.iter().flat_map(|found| &found.rows);
        let labels = Vec::from_iter(rows.map(|row| row.uncommitted));
        let coverage = found.as_ref().map(|found| found.coverage).ok();
        let encoded = to_postcard(&(found, labels, coverage));
        ((), vec![encoded.into()])
    }

    fn needs_confirmation(&self) -> bool {
        false
    }
}

impl FindRecords {
    /// `None` if no leader responds.
    async fn ask(&self, asker: &Asker, topic: &Topic) -> Option<Result<Found, String>> {
        let leader = route::leader(&asker.shard, topic, self.partition)?;
        if asker.silent_nodes().contains(&leader.node) {
            return None;
        }
        let payload = postcard::to_vec(&(self, &self.filter.mqtt_topic))
            .ok()?
            .into();
        let called = daemon_node::call_leader(&asker.shard, SearchCall, payload).await;
        if let Err(LeaderError::Unknown(node)) = called {
            asker.add_silent_node(node);
        }
        let payload = called.ok()?.1.into_iter().next()?;
        let (mut found, rest): (Result<Found, String>, _) =
            postcard::take_from_bytes(&payload).ok()?;
        // A node without transactions sends none.
        let (labels, rest): (Vec<Option<Uncommitted>>, _) =
            postcard::take_from_bytes(rest).unwrap_or_default();
        // Releases before 0.4.0 send no coverage.
        if let (Ok(found), Ok(Some(coverage))) = (&mut found, postcard::from_bytes(rest)) {
            found.coverage = coverage;
        }
        for (row, label) in found
            .iter_mut()
            .flat_map(|found| &mut found.rows)
            .zip(labels)
        {
            row.uncommitted = label;
        }
        Some(found)
    }

    /// Continues a search back that has stopped early, at the record `seen_offset` unless it has
    /// passed that. Returns a note if this leaves offsets out.
    async fn continue_at(
        mut self,
        asker: &Asker,
        topic: &Topic,
        seen_offset: i64,
        found: &mut Found,
    ) -> Option<String> {
        let end = found.searched.start.min(seen_offset.saturating_add(1));
        self.filter.count = self.filter.count.saturating_sub(found.rows.len());
        if self.filter.count == 0 || end <= found.stored.start {
            return None;
        }
        self.start = Start::Before(end);
        (self.bytes_max, self.time_max) = (SEARCH_BYTES_MAX.div_ceil(2), SEARCH_TIME_MAX / 2);
        let older = self.ask(asker, topic).await?.ok()?;
        let (partition, last) = (self.partition, found.searched.start - 1);
        found.prepend(older);
        (end <= last).then(|| {
            format!(
                "Partition {partition}: the offsets {end} to {last} are not searched. They had no \
                 reading of this sensor when it was looked up in the topic tree."
            )
        })
    }

    async fn search(self, shard: &Rc<Shard>, partition: &Rc<Partition>) -> Result<Found, String> {
        let (end, deadline) = (
            partition.high_watermark(),
            shard.clock().now() + self.time_max,
        );
        let start = match self.start {
            Start::Before(offset) => (offset, true),
            Start::From(offset) => (offset, false),
            Start::Time(time_ms) => (
                self.locate(shard, partition, time_ms.max(0), end).await?,
                false,
            ),
        };
        let (whole, local) = (
            partition.first_offset()..end,
            partition.first_local_offset()..end,
        );
        let found = self
            .scan((shard, partition), whole.clone(), start, deadline)
            .await;
        if found.fault.is_some() && start.1 && whole != local && start.0 > local.start {
            // The newest records are shown without the bucket.
            let newest = self.scan((shard, partition), local, start, deadline).await;
            if newest.rows.len() > found.rows.len() {
                return Ok(Found {
                    stored: whole,
                    fault: found.fault,
                    ..newest
                });
            }
        }
        Ok(found)
    }

    async fn locate(
        &self,
        shard: &Shard,
        partition: &Rc<Partition>,
        time_ms: i64,
        end: i64,
    ) -> Result<i64, String> {
        let searching = partition.offset_at_true_time(time_ms, end);
        let found = if partition.is_remote(partition.first_offset()) {
            let ended = task::timeout(self.time_max, searching).await;
            ended.map_err(|_| "the search in the bucket has not ended yet; reload the page")?
        } else {
            let _memory = shard.budgets().reserve_first_batch(0, 1).await;
            searching.await
        };
        found.map_err(|error| error.to_string())
    }

    async fn scan(
        &self,
        (shard, partition): (&Rc<Shard>, &Partition),
        stored: Range<i64>,
        (offset, is_backward): (i64, bool),
        deadline: Duration,
    ) -> Found {
        let output_bytes_max = shard.budgets().plan.stored_decompressed_bytes_max();
        let (end, limits) = (stored.end, DecompressLimits { output_bytes_max });
        let mut search = Search::new(self.filter.clone(), stored, offset, is_backward, limits);
        search.set_corrections(shard.clock_status().corrections.clone());
        let (mut reads, mut fault) = (0, None);
        while let Some(offset) = search.poll_read()
            && search.examined_bytes() < self.bytes_max
            && (reads < SEARCH_READS_MIN || shard.clock().now() < deadline)
        {
            let read = async {
                let left = deadline.saturating_sub(shard.clock().now());
                partition
                    .wait_for_download(offset..offset + 1, left)
                    .await?;
                read_into(&mut search, (shard, partition), offset..end, limits).await
            };
            if let Err(error) = read.await {
                fault = Some(format!("offset {offset} cannot be read: {error}"));
                break;
            }
            reads += 1;
            shard.yield_now().await;
        }
        let mut found = search.finish();
        found.fault = fault.or(found.fault);
        found
    }
}

/// Leaves the search as it is if the records have to be downloaded first.
async fn read_into(
    search: &mut Search,
    (shard, partition): (&Rc<Shard>, &Partition),
    offsets: Range<i64>,
    limits: DecompressLimits,
) -> Result<(), ReadError> {
    let _memory = shard.budgets().reserve_first_batch(0, 1).await;
    let last_stable_offset = partition.last_stable_offset();
    let read = partition.try_read(offsets, Isolation::ReadUncommitted, READ_BYTES);
    let Some(records) = read.await? else {
        return Ok(());
    };
    let pieces = &records.pieces;
    search.set_decoded(Box::pin(daemon_schema::decode_batches(shard, pieces, limits)).await);
    let transactions = Transactions {
        last_stable_offset,
        aborted: &records.aborted(partition).await?,
    };
    search.handle_batches(pieces.iter().map(|piece| &**piece), transactions);
    Ok(())
}

/// Searches the partitions one after the other, so that one batch is in memory at a time.
async fn find(asker: Rc<Asker>, name: String, request: Request) -> Result<Results, Refusal> {
    let catalog = asker.shard.catalog();
    let topic = catalog
        .topic(&name)
        .ok_or_else(|| not_found("topic", &name))?;
    let mut results = Results::default();
    let selected = selected_partitions(topic, request.partition)?;
    let mut partitions = Vec::from_iter(selected.take(SEARCHED_PARTITIONS_MAX));
    if request.partition.is_none() && partitions.len() < topic.partitions.len() {
        let (count, all) = (partitions.len(), topic.partitions.len());
        let seen = request.seen.map(|(partition, _)| partition);
        let further =
            seen.filter(|seen| !partitions.contains(seen) && topic.partition(*seen).is_some());
        partitions.extend(further);
        let further = further.map_or_else(String::new, |index| format!(" and partition {index}"));
        results.notes.push(format!(
            "Only the first {count} of {all} partitions{further} are searched; choose one."
        ));
    }
    // With a record that is known to match, half of the search is for that one and those before it.
    let shares = partitions.len() * if request.seen.is_some() { 2 } else { 1 };
    for partition in partitions {
        let question = FindRecords {
            topic: name.clone(),
            partition,
            start: request.start,
            filter: request.filter.clone(),
            bytes_max: SEARCH_BYTES_MAX.div_ceil(shares),
            time_max: SEARCH_TIME_MAX / u32::try_from(shares).unwrap_or(u32::MAX),
        };
        let answer = question.ask(&asker, topic).await;
        match answer.unwrap_or_else(|| Err(NOT_LEADER.to_owned())) {
            Ok(mut found) => {
                if let Some((_, offset)) = request.seen.filter(|(seen, _)| *seen == partition) {
                    let note = question
                        .continue_at(&asker, topic, offset, &mut found)
                        .await;
                    results.notes.extend(note);
                }
                results.add(&request, partition, found);
            }
            Err(reason) => results
                .notes
                .push(format!("Partition {partition} is missing: {reason}.")),
        }
    }
    results.note_times(&asker.shard.clock_status().corrections);
    Ok(results)
}

/// One search in one partition, as a step of a longer read.
pub(super) async fn step(
    asker: &Asker,
    (topic, partition): (String, i32),
    start: Start,
    filter: Filter,
    bytes_max: usize,
) -> Result<Found, String> {
    let catalog = asker.shard.catalog();
    let known = catalog.topic(&topic).ok_or("its topic was deleted")?;
    let question = FindRecords {
        topic,
        partition,
        start,
        filter,
        bytes_max,
        time_max: SEARCH_TIME_MAX,
    };
    question.ask(asker, known).await.ok_or(NOT_LEADER)?
}

/// The next records of a partition with their whole values: one step of a download.
pub(super) async fn read_whole(
    asker: &Asker,
    topic: String,
    partition: i32,
    start: Start,
) -> Result<Found, String> {
    let (count, bytes_max) = DOWNLOAD_STEP;
    let filter = Filter {
        count,
        value_bytes: u32::MAX as usize,
        ..Filter::default()
    };
    let mut found = step(asker, (topic, partition), start, filter, bytes_max).await?;
    found.fault.take().map_or(Ok(found), Err)
}

async fn search(visit: &mut Visit, topic: &str, request: &Request) -> Result<Results, Refusal> {
    let (topic, request) = (topic.to_owned(), request.clone());
    visit
        .gather(move |asker| find(asker, topic, request))
        .await?
}

/// The search and the time range that the forms ask for.
fn parse_forms(context: &Context, topic: &Topic) -> Result<(Request, Option<TimeRange>), Refusal> {
    let request = Request::list(&context.query).map_err(invalid)?;
    selected_partitions(topic, request.partition)?;
    let range = TimeRange::of(&context.query, context.corrected_now_ms).map_err(invalid)?;
    Ok((request, range))
}

pub(super) async fn browser(visit: &mut Visit) -> Result<String, Refusal> {
    let topic = visit.topic(Operation::Describe)?;
    let catalog = visit.catalog().await?;
    let known = catalog
        .topic(&topic)
        .ok_or_else(|| not_found("topic", &topic))?;
    record_forms::drop_stale_position(&mut visit.context.query);
    let (mut request, range) = match parse_forms(&visit.context, known) {
        Ok(parsed) => parsed,
        Err((_, reason)) => return Ok(records::invalid_search(&visit.context, &reason)),
    };
    if let Err((_, reason)) = visit.require_contents(&topic) {
        return Ok(records::browser(
            &visit.context,
            &request,
            Err(&reason),
            false,
        ));
    }
    let field = visit.context.query.get("field").map(str::to_owned);
    if let Some((field, range)) = field.as_deref().zip(range) {
        let plot = plots::advance(visit, &topic, request.plot(field), range).await?;
        return Ok(records::range_page(&visit.context, &plot));
    }
    if let Some(sensor) = &request.filter.mqtt_topic
        && request.seen.is_none()
        && request.start == Start::Before(i64::MAX)
    {
        request.seen = mqtt_topics::last_position(&visit.admin, sensor, known.topic_id).await;
    }
    let mut list = search(visit, &topic, &request).await?;
    if let Some(whole) = list.first_value_request() {
        list.set_first_value(search(visit, &topic, &whole).await?);
    }
    let plotted = match field {
        Some(field) => Some(search(visit, &topic, &request.clone().plot(&field)).await?),
        None => None,
    };
    let may_produce = visit.context.may_act
        && !kafka_lite::catalog::is_internal(&topic)
        && visit
            .caller
            .access()
            .allows(Operation::Write, Resource::topic(&topic));
    Ok(records::browser(
        &visit.context,
        &request,
        Ok(&(list, plotted)),
        may_produce,
    ))
}

pub(super) async fn single(visit: &mut Visit) -> Result<String, Refusal> {
    let topic = visit.context.query.text("topic").to_owned();
    visit.require_contents(&topic)?;
    let request = Request::list(&visit.context.query)
        .map_err(invalid)?
        .single();
    let results = search(visit, &topic, &request).await?;
    records::single(&visit.context, &request, &results).ok_or_else(|| {
        let gone = "There is no record at this offset. It may have been deleted or compacted.";
        (
            StatusCode::NOT_FOUND,
            results
                .notes
                .first()
                .map_or(gone, String::as_str)
                .to_owned(),
        )
    })
}
