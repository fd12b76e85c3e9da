//! The admin routes of a broker that has no shards: its data directory is read-only, or it waits
//! for other nodes.

use std::future::IntoFuture;
use std::io;
use std::net::TcpListener;
use std::thread;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use daemon_runtime::metrics::{Collector, prometheus};
use tokio::sync::watch;

use super::listener::AdminListener;
use crate::process_info;

/// Serves until the tokio runtime that is entered is dropped.
///
/// # Errors
/// The listener cannot be registered with the runtime.
pub fn start(
    listener: TcpListener,
    reason: watch::Receiver<String>,
    is_read_only: bool,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = AdminListener::new(tokio::net::TcpListener::from_std(listener)?, None);
    // Liveness stays good: a supervisor that restarts the process would gain nothing.
    let routes = Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/metrics", get(move || metrics(is_read_only)))
        .route("/config", get(move || configuration(is_read_only)))
        .fallback(unavailable)
        .with_state(reason);
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(())
}

/// Serves the routes on a thread of its own until it is dropped; the port stays open.
pub struct Background {
    reason: Option<watch::Sender<String>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Background {
    /// Serves `listener` from a thread of its own until this value is dropped.
    ///
    /// # Errors
    /// The runtime or its thread cannot be created.
    pub fn start(listener: &TcpListener) -> io::Result<Self> {
        let (reason, mut receiver) = watch::channel("the node is starting".to_owned());
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async { start(listener.try_clone()?, receiver.clone(), false) })?;
        let thread = thread::Builder::new().spawn(move || {
            runtime.block_on(async { while receiver.changed().await.is_ok() {} });
        })?;
        Ok(Self {
            reason: Some(reason),
            thread: Some(thread),
        })
    }

    /// Changes the reason that the responses give.
    pub fn set_reason(&self, reason: String) {
        if let Some(sender) = &self.reason {
            sender.send_replace(reason);
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.reason = None;
        drop(self.thread.take().map(thread::JoinHandle::join));
    }
}

async fn unavailable(State(reason): State<watch::Receiver<String>>) -> Response {
    let line = format!("{}\n", *reason.borrow());
    (StatusCode::SERVICE_UNAVAILABLE, line).into_response()
}

async fn configuration(is_read_only: bool) -> Response {
    let mut body = process_info::description();
    body.disk_read_only = Some(is_read_only);
    crate::mirrors::axum_json(&serde_json::json!(body))
}

async fn metrics(is_read_only: bool) -> Response {
    let mut collector = Collector::new(None);
    process_info::collect(&mut collector, is_read_only);
    let text = prometheus::render(&collector.into_samples());
    ([(header::CONTENT_TYPE, prometheus::CONTENT_TYPE)], text).into_response()
}
