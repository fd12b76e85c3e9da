//! Searches for records. Each runs at the leader of its partition, which returns only excerpts.

use std::rc::Rc;
use std::time::Duration;

use axum::http::StatusCode;
use kafka_lite::record_batch::DecompressLimits;
use node::append::Location;
use node::route;
use node::shard::Shard;
use security::access::Resource;
use security::acl::Operation;
use serde::{Deserialize, Serialize};
use storage::disk::Clock;
use storage::join_parts;
use web::limits::{READ_BYTES, SEARCH_BYTES_MAX, SEARCH_TIME_MAX, SEARCHED_PARTITIONS_MAX};
use web::pages::records::{self, Request, Results};
use web::search::{Filter, Found, Search, Start};

use super::limits::SEARCH_READS_MIN;
use super::questions::{Asker, Question};
use super::{Refusal, Visit, invalid, not_found};

const NOT_LEADER: &str = "it has no leader just now";

/// A search in one partition, with its share of the time and the bytes of the whole search.
#[derive(Serialize, Deserialize)]
pub(super) struct FindRecords {
    topic: String,
    partition: i32,
    start: Start,
    filter: Filter,
    bytes_max: usize,
    time_max: Duration,
}

impl Question for FindRecords {
    const ID: u16 = 141;
    type Answer = Result<Found, String>;

    async fn answer(self, shard: &Rc<Shard>) -> Self::Answer {
        let catalog = shard.catalog();
        let location = catalog
            .topic(&self.topic)
            .and_then(|topic| Location::find(shard, topic, self.partition));
        let location = location.ok_or(NOT_LEADER)?;
        shard
            .call_async(location.shard, move |there| self.search(there, location))
            .await
    }
}

impl FindRecords {
    async fn search(self, shard: Rc<Shard>, location: Location) -> Result<Found, String> {
        let partition = shard
            .state()
            .partitions()
            .get(location.topic_id, location.index);
        let partition = partition.filter(|one| one.is_ready()).ok_or(NOT_LEADER)?;
        let (log, end) = (partition.log(), partition.high_watermark());
        let deadline = shard.clock().now() + self.time_max;
        let _memory = shard.budgets().reserve_first_batch(0, 1).await;
        let (offset, is_backward) = match self.start {
            Start::Before(offset) => (offset, true),
            Start::From(offset) => (offset, false),
            Start::Time(time_ms) => {
                let found = log.offset_for_timestamp(time_ms.max(0), end).await;
                (
                    found
                        .map_err(|error| error.to_string())?
                        .map_or(end, |found| found.offset),
                    false,
                )
            }
        };
        let output_bytes_max = shard.budgets().plan.decompressed_bytes_max();
        let (stored, limits) = (
            log.log_start_offset()..end,
            DecompressLimits { output_bytes_max },
        );
        let mut search = Search::new(self.filter, stored, offset, is_backward, limits);
        let (mut reads, mut fault) = (0, None);
        while let Some(offset) = search.poll_read()
            && search.examined_bytes() < self.bytes_max
            && (reads < SEARCH_READS_MIN || shard.clock().now() < deadline)
        {
            match log.read_on(offset, end, READ_BYTES, true).await {
                Ok(read) => {
                    search.handle_batches(join_parts(read.pieces).iter().map(|piece| &**piece))
                }
                Err(error) => {
                    fault = Some(format!("offset {offset} cannot be read: {error}"));
                    break;
                }
            }
            reads += 1;
            shard.yield_now().await;
        }
        let mut found = search.finish();
        found.fault = fault.or(found.fault);
        Ok(found)
    }
}

/// Searches the partitions one after the other, so that one batch is in memory at a time.
async fn find(asker: Rc<Asker>, name: String, request: Request) -> Result<Results, Refusal> {
    let (shard, catalog) = (&asker.shard, asker.shard.catalog());
    let topic = catalog
        .topic(&name)
        .ok_or_else(|| not_found("topic", &name))?;
    let mut results = Results::default();
    let partitions: Vec<i32> = match request.partition {
        Some(index) if topic.partition(index).is_some() => vec![index],
        Some(index) => return Err(not_found("partition", &format!("{name}-{index}"))),
        None => (0..)
            .take(topic.partitions.len().min(SEARCHED_PARTITIONS_MAX))
            .collect(),
    };
    let count = u32::try_from(partitions.len()).unwrap_or(u32::MAX);
    if request.partition.is_none() && partitions.len() < topic.partitions.len() {
        let all = topic.partitions.len();
        results.notes.push(format!(
            "Only the first {count} of {all} partitions are searched; choose one."
        ));
    }
    for partition in partitions.iter().copied() {
        let question = FindRecords {
            topic: name.clone(),
            partition,
            start: request.start,
            filter: request.filter.clone(),
            bytes_max: SEARCH_BYTES_MAX.div_ceil(partitions.len()),
            time_max: SEARCH_TIME_MAX / count,
        };
        let answer = match route::leader(shard, topic, partition) {
            Some(leader) => asker.ask(leader.node, question).await,
            None => None,
        };
        match answer.unwrap_or_else(|| Err(NOT_LEADER.to_owned())) {
            Ok(found) => results.add(&request, partition, found),
            Err(reason) => results
                .notes
                .push(format!("Partition {partition} is missing: {reason}.")),
        }
    }
    Ok(results)
}

async fn search(visit: &mut Visit, topic: &str, request: &Request) -> Result<Results, Refusal> {
    let (topic, request) = (topic.to_owned(), request.clone());
    visit
        .gather(move |asker| find(asker, topic, request))
        .await?
}

pub(super) async fn browser(visit: &mut Visit) -> Result<String, Refusal> {
    let topic = visit.topic(Operation::Describe)?;
    let request = Request::list(&visit.context.query).map_err(invalid)?;
    if let Err((_, reason)) = visit.require_contents(&topic) {
        return Ok(records::browser(
            &visit.context,
            &request,
            Err(&reason),
            false,
        ));
    }
    let list = search(visit, &topic, &request).await?;
    let plot = visit
        .context
        .query
        .get("field")
        .map(|field| request.clone().plot(field));
    let plotted = match plot {
        Some(plot) => Some(search(visit, &topic, &plot).await?),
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
