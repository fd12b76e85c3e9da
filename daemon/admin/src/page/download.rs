//! The CSV download: both passes of [`web::csv`], as a series of searches at the leaders.
//!
//! Invariants        1. one step is in memory at a time, and other searches run between steps.
//!                   2. a failure after the header aborts the response, so that a browser keeps
//!                      no partial file.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{ConnectInfo, Extension, State};
use axum::http::{StatusCode, Uri, header};
use axum::response::{Html, IntoResponse, Response};
use futures_util::{StreamExt, stream};
use tokio::sync::{Semaphore, SemaphorePermit};
use tracing::warn;
use web::csv::{Entry, Sheet, Span};
use web::pages;
use web::search::{Found, Start};

use super::limits::{DOWNLOAD_ATTEMPTS, DOWNLOAD_RETRY_PAUSE, DOWNLOADS_MAX};
use super::{Refusal, SEARCHES, Site, Visit, invalid, not_found, records, selected_partitions};
use crate::Admin;
use crate::access::Caller;
use crate::listener::Peer;

static DOWNLOADS: Semaphore = Semaphore::const_new(DOWNLOADS_MAX);

/// Without it, Excel does not read the file as UTF-8.
const BYTE_ORDER_MARK: char = '\u{feff}';

struct Download {
    visit: Visit,
    peer: Peer,
    topic: String,
    sheet: Sheet,
    /// What the second pass has yet to read.
    spans: VecDeque<(i32, Range<i64>)>,
    _turn: SemaphorePermit<'static>,
}

pub(super) async fn handle(
    State(admin): State<Arc<Admin>>,
    Extension(site): Extension<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    uri: Uri,
) -> Response {
    let mut visit = Visit::new(admin, &site, caller, &uri);
    visit.prepare_links().await;
    let context = visit.context.clone();
    let download = match Download::prepare(visit, peer).await {
        Ok(download) => download,
        Err((status, reason)) => {
            let page = match status == StatusCode::BAD_REQUEST {
                true => pages::download::invalid(&context, &reason),
                false => context.error("No download", &reason),
            };
            return (status, Html(page)).into_response();
        }
    };
    // The name of an existing topic needs no escaping.
    let headers = [
        (header::CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()),
        (
            header::CONTENT_DISPOSITION,
            format!("attachment; filename=\"{}.csv\"", download.topic),
        ),
    ];
    let mut first = String::from(BYTE_ORDER_MARK);
    download.sheet.write_header(&mut first);
    let rows = stream::try_unfold(download, |mut download| async move {
        let rows = download.next_rows().await;
        rows.inspect_err(|reason| warn!(topic = download.topic, reason, "a CSV download failed"))
            .map(|rows| Some((rows?, download)))
    });
    (
        headers,
        Body::from_stream(stream::iter([Ok(first)]).chain(rows)),
    )
        .into_response()
}

impl Download {
    /// Checks the request and makes the first pass.
    async fn prepare(visit: Visit, peer: Peer) -> Result<Self, Refusal> {
        let query = &visit.context.query;
        let topic = query.text("topic").to_owned();
        visit.require_contents(&topic)?;
        let catalog = visit.catalog().await?;
        let known = catalog
            .topic(&topic)
            .ok_or_else(|| not_found("topic", &topic))?;
        let sheet = pages::download::sheet(query).map_err(invalid)?;
        let partitions = selected_partitions(known, query.number("partition").map_err(invalid)?)?;
        let unavailable = |reason| (StatusCode::SERVICE_UNAVAILABLE, reason);
        let busy = |_| {
            unavailable(format!(
                "{DOWNLOADS_MAX} downloads are running. Try again later."
            ))
        };
        let start = sheet.start_ms().map_or(Start::From(0), Start::Time);
        let mut download = Self {
            visit,
            peer,
            topic,
            sheet,
            spans: VecDeque::new(),
            _turn: DOWNLOADS.try_acquire().map_err(busy)?,
        };
        for partition in partitions {
            download
                .survey(partition, start)
                .await
                .map_err(unavailable)?;
        }
        Ok(download)
    }

    async fn survey(&mut self, partition: i32, mut start: Start) -> Result<(), String> {
        let (mut span, mut end) = (Span::default(), i64::MAX);
        loop {
            let found = self.read(partition, start).await?;
            end = end.min(found.stable_end());
            for row in found.committed_below(end) {
                self.sheet
                    .survey(&mut span, &Entry::of_row(&self.topic, partition, row));
            }
            if span.is_complete() || found.searched.end >= end {
                self.spans
                    .extend(span.offsets.map(|offsets| (partition, offsets)));
                return Ok(());
            }
            start = Start::From(found.searched.end);
        }
    }

    /// `None` at the end.
    async fn next_rows(&mut self) -> Result<Option<String>, String> {
        let mut text = String::new();
        while text.is_empty() {
            let Some((partition, offsets)) = self.spans.pop_front() else {
                return self.sheet.finish().map(|()| None);
            };
            let found = self.read(partition, Start::From(offsets.start)).await?;
            for row in found.committed_below(offsets.end) {
                self.sheet
                    .write(&Entry::of_row(&self.topic, partition, row), &mut text);
            }
            if found.searched.end < offsets.end.min(found.stored.end) {
                self.spans
                    .push_front((partition, found.searched.end..offsets.end));
            }
        }
        Ok(Some(text))
    }

    /// One step. It outlasts an election, or a download from the bucket.
    async fn read(&mut self, partition: i32, start: Start) -> Result<Found, String> {
        let mut cause = String::new();
        for _ in 0..DOWNLOAD_ATTEMPTS {
            self.peer.extend_time();
            self.visit.context.silent_nodes.clear();
            let (turn, topic) = (SEARCHES.acquire().await, self.topic.clone());
            let read = self.visit.gather(move |asker| async move {
                let _turn = turn;
                records::read_whole(&asker, topic, partition, start).await
            });
            match read.await {
                Ok(Ok(found)) => return Ok(found),
                Ok(Err(reason)) | Err((_, reason)) => cause = reason,
            }
            tokio::time::sleep(DOWNLOAD_RETRY_PAUSE).await;
        }
        Err(format!("Partition {partition} cannot be read: {cause}"))
    }
}
