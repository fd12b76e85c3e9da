//! The admin routes of a broker that has no shards because its data directory is read-only.

use std::future::IntoFuture;
use std::io;
use std::net::TcpListener;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use runtime::metrics::{Collector, prometheus};
use tokio::sync::watch;

use super::listener::AdminListener;
use crate::process_info;

/// Serves until the tokio runtime that is entered is dropped.
pub(crate) fn start(listener: TcpListener, reason: watch::Receiver<String>) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = AdminListener::new(tokio::net::TcpListener::from_std(listener)?, None);
    // Liveness stays good: a supervisor that restarts the process would gain nothing.
    let routes = Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/metrics", get(metrics))
        .route("/config", get(process_info::configuration))
        .fallback(unavailable)
        .with_state(reason);
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(())
}

async fn unavailable(State(reason): State<watch::Receiver<String>>) -> Response {
    let line = format!("{}\n", *reason.borrow());
    (StatusCode::SERVICE_UNAVAILABLE, line).into_response()
}

async fn metrics() -> Response {
    let mut collector = Collector::new(None);
    process_info::collect(&mut collector, true);
    let text = prometheus::render(&collector.into_samples());
    ([(header::CONTENT_TYPE, prometheus::CONTENT_TYPE)], text).into_response()
}
