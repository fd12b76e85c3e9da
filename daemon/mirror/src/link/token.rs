//! Keeps the bearer token of a mirror fresh.
//!
//! A token is fetched only when the mirror connects or talks, so a mirror that is paused or outside
//! its windows causes no traffic. A failure is the reason for which the connection fails.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use backpressure::memory_budget::MemoryBudget;
use daemon_config::oauth::TokenSource;
use daemon_node::shard::Shard;
use daemon_outbound::Meter;
use daemon_runtime::io::helper_thread::Helper;
use daemon_runtime::task;
use mirror_client::Login;
use mirror_policy::refusal::Streak;
use storage_segments::disk::Clock;
use tracing::warn;

use super::inbox::Inboxes;
use crate::base::limits::MIRROR_TOKEN_RETRY;

/// The token of one mirror on one shard.
pub(crate) struct Token {
    mirror: String,
    source: RefCell<Arc<TokenSource>>,
    helper: Helper,
    inboxes: Rc<Inboxes>,
    /// Counts fetches, not bytes: one at a time.
    turn: Rc<MemoryBudget>,
    due: Cell<Duration>,
    refusals: Cell<Streak>,
    /// Bytes that the mirror has not counted yet.
    pub(crate) meter: Meter,
    /// Why the last fetch failed, if it did.
    failure: RefCell<Option<String>>,
    has_token: Cell<bool>,
}

impl Token {
    pub(super) fn new(
        mirror: &str,
        source: Arc<TokenSource>,
        helper: Helper,
        inboxes: &Rc<Inboxes>,
    ) -> Rc<Self> {
        Rc::new(Self {
            mirror: mirror.to_owned(),
            source: RefCell::new(source),
            helper,
            inboxes: Rc::clone(inboxes),
            turn: MemoryBudget::new("token", 1),
            due: Cell::default(),
            refusals: Cell::default(),
            meter: Meter::default(),
            failure: RefCell::default(),
            has_token: Cell::new(false),
        })
    }

    /// The next connection gets a new token from here.
    pub(crate) fn replace_source(&self, source: Arc<TokenSource>) {
        self.source.replace(source);
        self.due.take();
        self.refusals.take();
    }

    /// Fetches a token if one is due. While that fails, an earlier token is still tried.
    ///
    /// Errors: why there has never been one.
    pub(crate) async fn refresh(&self, shard: &Shard) -> Result<(), String> {
        let _turn = self.turn.reserve(1).await;
        if shard.clock().now() >= self.due.get() {
            self.fetch(shard).await;
        }
        let failure = self.failure.borrow().clone();
        failure
            .filter(|_| !self.has_token.get())
            .map_or(Ok(()), Err)
    }

    /// As [`Token::refresh`] without waiting: the next renewal of a session uses the new token.
    pub(crate) fn refresh_soon(self: &Rc<Self>, shard: &Rc<Shard>) {
        if shard.clock().now() < self.due.get() {
            return;
        }
        let Some(turn) = self.turn.try_reserve(1) else {
            return;
        };
        let (this, shard) = (Rc::clone(self), Rc::clone(shard));
        task::spawn(async move {
            this.fetch(&shard).await;
            drop(turn);
        });
    }

    async fn fetch(&self, shard: &Shard) {
        let source = Arc::clone(&self.source.borrow());
        let (fetched, (sent, received)) = self
            .helper
            .run(move || {
                let meter = Meter::default();
                (
                    daemon_outbound::token::fetch(&source, &meter),
                    meter.totals(),
                )
            })
            .await;
        self.meter.add((sent, received));
        let mut refusals = self.refusals.get();
        let pause = match &fetched {
            Ok((_, refresh)) => {
                refusals = Streak::default();
                *refresh
            }
            // An outage costs no bytes, and so delays nothing.
            Err(_) => refusals
                .fail(shard.clock().now(), sent + received)
                .max(MIRROR_TOKEN_RETRY),
        };
        self.refusals.set(refusals);
        self.due.set(shard.clock().now() + pause);
        let before = self.failure.replace(fetched.as_ref().err().cloned());
        match fetched {
            Ok((credentials, _)) => {
                self.has_token.set(true);
                // OAUTHBEARER has no nonce.
                let login = Login {
                    credentials,
                    nonce_key: [0; 32],
                };
                self.inboxes.send_login(&login);
            }
            Err(reason) if before.as_ref() == Some(&reason) => {}
            Err(reason) => warn!(mirror = self.mirror, reason, "failed to get a bearer token"),
        }
    }
}
