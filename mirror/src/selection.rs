//! Which records of a source partition a lane forwards, and which of their headers.
//!
//! Invariants        1. only a copy is skipped as a loop. A new record that carries the origin
//!                      headers of another one is forwarded without them.
//!                   2. each record belongs to one lane.

use kafka_lite::record_batch::{BatchHeader, Record, RecordHeader};
use mirror_state::dead_letter::{self, Letter, LetterWriter};
use mirror_state::origin::{is_mirror_header, is_mirrored, origins};

use crate::batching::{Batching, lane_of};

/// Who writes a source partition, as far as it decides what is forwarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SourceKind {
    /// Clients, among them the mirrors of other gateways.
    #[default]
    Clients,
    /// A downlink filled it under an earlier configuration: origin headers there are genuine.
    Downlink,
    /// A dead-letter topic that a pattern matches. Those of the mirror and of transforms stay here.
    DeadLetters,
}

/// What becomes of a record.
pub(crate) enum Selected<'a> {
    /// It is forwarded with these headers.
    Forward(Vec<RecordHeader<'a>>),
    /// It is not this lane's.
    Skip,
    /// It has been here or at the centre.
    Loop,
}

pub(crate) fn select<'a>(
    batching: &Batching,
    batch: &BatchHeader,
    record: &Record<'a>,
) -> Selected<'a> {
    if batching.source.is_retry() {
        return select_letter(batching, record);
    }
    let is_elsewhere = |(lane, lanes)| lane_of(record.key, &batching.source, lanes) != lane;
    if batching.lane.is_some_and(is_elsewhere) {
        return Selected::Skip;
    }
    let headers = record.headers;
    if batching.kind == SourceKind::DeadLetters && dead_letter::is_of_transform(headers) {
        return Selected::Skip;
    }
    if origins(headers).next().is_none() {
        return Selected::Forward(headers.collect());
    }
    if batching.kind == SourceKind::DeadLetters && Letter::of(headers).is_some() {
        return Selected::Skip;
    }
    if batching.kind != SourceKind::Downlink && !is_mirrored(batch, headers) {
        return Selected::Forward(headers.filter(|one| !is_mirror_header(one)).collect());
    }
    match batching.site.is_loop(headers, &batching.centre) {
        true => Selected::Loop,
        false => Selected::Forward(headers.collect()),
    }
}

/// A retry forwards this mirror's dead letters, each to the partition that refused it.
fn select_letter<'a>(batching: &Batching, record: &Record<'a>) -> Selected<'a> {
    let writer = LetterWriter::of(record.headers, batching.site.incarnation());
    let letter = Letter::of(record.headers).filter(|_| writer.is_retried_by(&batching.mirror));
    let Some(letter) = letter else {
        return Selected::Skip;
    };
    let (lane, lanes) = batching.lane.unwrap_or((0, 1));
    let partition = match letter.target {
        Some((_, partition)) => partition,
        None if batching.is_by_key => lane_of(record.key, &letter.origin.source, lanes),
        None => letter.origin.source.partition,
    };
    match partition.rem_euclid(lanes) == lane {
        true => Selected::Forward(dead_letter::original_headers(record.headers)),
        false => Selected::Skip,
    }
}
