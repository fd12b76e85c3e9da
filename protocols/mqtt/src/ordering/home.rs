//! The failover of the home: the leader of `__mqtt_sessions`, which serves a cluster's clients.
//!
//! Invariants:
//! 1. No client is admitted before every shard has loaded its state and knows the term.
//! 2. State is dropped only after the connections and wills of its term have ended.
//! 3. Takeovers and resignations run one at a time, in the order of their turns.

use mqtt_wire::reason::ReasonCode;

use super::Turn;

/// What one shard knows of its node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// It is not in a cluster, and always serves.
    Single,
    /// It is not the home.
    #[default]
    Away,
    /// The state of this term is loaded, but other shards may not know that yet.
    Loaded(u32),
    /// It admits clients in this term.
    Serving(u32),
}

impl Role {
    /// The term in which it is the home of a cluster.
    #[must_use]
    pub const fn term(self) -> Option<u32> {
        match self {
            Self::Single | Self::Away => None,
            Self::Loaded(term) | Self::Serving(term) => Some(term),
        }
    }

    /// Whether its sessions and retained messages are the current ones.
    #[must_use]
    pub const fn is_loaded(self) -> bool {
        !matches!(self, Self::Away)
    }

    /// Whether it serves clients.
    #[must_use]
    pub const fn admits_clients(self) -> bool {
        matches!(self, Self::Single | Self::Serving(_))
    }

    /// The reason for a client whose write has failed for an unknown cause. In a cluster it may be
    /// committed after all, so the connection closes.
    #[must_use]
    pub fn failure_reason(self, on_single_node: ReasonCode) -> ReasonCode {
        match self == Self::Single {
            true => on_single_node,
            false => ReasonCode::ServerUnavailable,
        }
    }
}

/// A node's shards, as the shard of `__mqtt_sessions` reaches them.
pub trait Shards {
    /// Their number.
    fn count(&self) -> u16;
    /// Sends a shard its role at the call, and resolves when it has it. With [`Role::Serving`] the
    /// grace period of wills begins. With [`Role::Away`] it drops them and its connections.
    fn set_role(&self, shard: u16, role: Role) -> impl Future<Output = ()>;
    /// Waits until a shard has no connection and writes no will.
    async fn drained(&self, shard: u16);
    /// Drops a shard's sessions and retained messages from memory.
    async fn unload(&self, shard: u16);
}

/// One leadership of `__mqtt_sessions`.
pub trait Tenure {
    /// Its Raft term.
    fn term(&self) -> u32;
    /// Whether it lasts, as far as this node knows.
    fn lasts(&self) -> bool;
    /// Reads the latest catalog: sessions name topics, and a missing one counts as deleted.
    ///
    /// # Errors
    /// The cause, for the operator.
    async fn catch_up(&self) -> Result<(), String>;
    /// Gives all shards their stored state.
    ///
    /// # Errors
    /// The cause, for the operator.
    async fn load(&self) -> Result<(), String>;
    /// Reports a failure, and waits before the next attempt.
    async fn pause(&self, cause: String);
}

/// Loads the state and admits clients. False if the leadership ends first.
pub async fn take_over(shards: &impl Shards, tenure: &impl Tenure, turn: Turn) -> bool {
    turn.wait().await;
    while tenure.lasts()
        && let Err(cause) = load(shards, tenure).await
    {
        tenure.pause(cause).await;
    }
    announce(shards, tenure).await
}

async fn load(shards: &impl Shards, tenure: &impl Tenure) -> Result<(), String> {
    tenure.catch_up().await?;
    unload(shards).await;
    if planted!(AdmitsBeforeLoad) {
        announce(shards, tenure).await;
    }
    tenure.load().await
}

async fn announce(shards: &impl Shards, tenure: &impl Tenure) -> bool {
    for role in [Role::Loaded(tenure.term()), Role::Serving(tenure.term())] {
        for shard in 0..shards.count() {
            if !tenure.lasts() {
                return false;
            }
            shards.set_role(shard, role).await;
        }
    }
    true
}

/// The leadership has ended. Closes all connections at the call; the future frees the state.
pub fn resign<S: Shards>(shards: S, turn: Turn) -> impl Future<Output = ()> + use<S> {
    for shard in 0..shards.count() {
        drop(shards.set_role(shard, Role::Away));
    }
    async move {
        turn.wait().await;
        unload(&shards).await;
    }
}

async fn unload(shards: &impl Shards) {
    for shard in (0..shards.count()).filter(|_| !planted!(UnloadsBeforeDrained)) {
        shards.drained(shard).await;
    }
    for shard in 0..shards.count() {
        shards.unload(shard).await;
    }
}
