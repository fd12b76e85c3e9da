//! The state of one connection on its shard: its login, its quotas, and remembered decisions.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use daemon_node::shard::{Process, Protocol, Shard};
use daemon_node_base::admission::Applicant;
use kafka_lite::catalog::{CatalogSnapshot, Topic, TopicId};
use kafka_lite::error_code::ErrorCode;
use security::access::Resource;
use security::acl::{ANONYMOUS, Operation};
use security::quota::{self, Account, Direction, Quota, Usage};
use security::revocation::Grant;
use security::throttled_time::{ThrottledTime, ThrottledTimes};
use security::user::{Hash, PasswordCheck};
use storage_segments::disk::Clock;

use super::limits::{CONNECTIONS_PER_USER, QUOTA, REMEMBERED_TOPICS_MAX, series_max};
use super::users::UserTicket;
use super::{AccessService, Client, lock, password};

/// The connections of one client are spread over the shards, so this belongs to the process. It is
/// locked to open an account, not to charge one.
static USAGE: LazyLock<Mutex<Usage>> = LazyLock::new(Mutex::default);

/// Locked as [`USAGE`] is.
static THROTTLED: LazyLock<Mutex<ThrottledTimes>> = LazyLock::new(Mutex::default);

/// The longest throttled times of users that the memory allows, and the number of the others.
pub fn throttled_times(process: &Process) -> (Vec<(String, Direction, Duration)>, usize) {
    lock(&THROTTLED).longest(series_max(process))
}

/// A [`Client`] with what its connection keeps.
#[derive(Debug)]
pub struct Session {
    client: Client,
    /// Held from the accept until the login has succeeded, or has failed and been delayed.
    pub(super) applicant: RefCell<Option<Arc<Applicant>>>,
    /// The catalog that has the credential against which the login is checked.
    login_catalog: RefCell<Option<Arc<CatalogSnapshot>>>,
    /// Counts the connection against the limit of its user.
    user_ticket: RefCell<Option<UserTicket>>,
    /// A version of the catalog, and what was allowed under it.
    allowed: RefCell<(u64, Vec<(TopicId, Operation)>)>,
    /// The quota for each direction that has been used.
    quotas: RefCell<Vec<KnownQuota>>,
    /// A version of the catalog that has no quotas at all.
    version_without_quotas: Cell<Option<u64>>,
}

#[derive(Debug)]
struct KnownQuota {
    direction: Direction,
    /// The version of the catalog and the client id for which it was looked up.
    version: u64,
    client_id: String,
    account: Option<Account>,
    /// Present with an account.
    throttled: Option<Arc<ThrottledTime>>,
}

impl Deref for Session {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Session {
    /// The session of a client that has not logged in.
    pub fn new(client: Client) -> Self {
        Self {
            client,
            applicant: RefCell::default(),
            login_catalog: RefCell::default(),
            user_ticket: RefCell::default(),
            allowed: RefCell::default(),
            quotas: RefCell::default(),
            version_without_quotas: Cell::new(None),
        }
    }

    /// Waits until the client may log in; false if that takes too long or it is evicted.
    pub async fn begin_login(&self, shard: &Shard) -> bool {
        let admission = &shard.service::<AccessService>().admission;
        let new = || Arc::new(admission.without_place(self.peer));
        let applicant = Arc::clone(self.applicant.borrow_mut().get_or_insert_with(new));
        // Boxed, so that its timers take memory only during the wait.
        Box::pin(self.wait_for_slot(&applicant, "login")).await
    }

    /// Lets the next client log in.
    pub fn end_login(&self) {
        self.applicant.take();
        self.login_catalog.take();
    }

    /// Names the catalog from which the credential of this login was taken.
    pub fn use_catalog(&self, catalog: Arc<CatalogSnapshot>) {
        self.login_catalog.replace(Some(catalog));
    }

    /// Whether this is the user's password. It takes as long for an unknown user.
    pub async fn verify_password(&self, shard: &Rc<Shard>, user: &str, password: Vec<u8>) -> bool {
        let attempt = password::Attempt::new(PasswordCheck::find(&shard.catalog(), user), password);
        self.use_catalog(shard.catalog());
        if attempt.is_remembered() {
            return true;
        }
        // An expensive hash is remembered, so it helps even a client that has to retry.
        let _turn = if attempt.is_expensive() {
            None
        } else {
            self.wait_for_hasher(shard).await
        };
        attempt.verify(shard).await
    }

    /// An address has one turn at most, so none is ever taken over, and the wait needs no timer.
    async fn wait_for_hasher(&self, shard: &Shard) -> Option<Applicant> {
        let hashes = &shard.service::<AccessService>().hashes;
        let turn = hashes.next_step(self.applicant.borrow().as_deref()?, self.peer);
        poll_fn(|context| turn.poll_slot(context)).await;
        Some(turn)
    }

    /// Counts the connection against the limit of its user, if it has one; false above that.
    pub fn count_connection(&self, shard: &Shard, protocol: Protocol) -> bool {
        self.count_within(shard, protocol, |limit| limit)
    }

    /// Whether the connection counts against the limit of its user.
    pub fn is_counted(&self) -> bool {
        self.user_ticket.borrow().is_some()
    }

    /// As [`Session::count_connection`] for an MQTT client with a certificate, before its CONNECT.
    /// It may exceed the limit a little, since it may be about to replace another connection.
    pub fn count_before_connect(&self, shard: &Shard) -> bool {
        if self.user().is_some() {
            // A relayed client has logged in on another node.
            let grant = || Grant::of_certificate(&shard.catalog());
            self.client.grant.get_or_init(grant);
        }
        self.count_within(shard, Protocol::Mqtt, |limit| limit + limit.div_ceil(20))
    }

    fn count_within(&self, shard: &Shard, protocol: Protocol, widen: fn(u64) -> u64) -> bool {
        let Some(user) = self.user() else { return true };
        let ticket = self.user_ticket.take();
        let ticket = ticket.unwrap_or_else(|| UserTicket::issue(user, protocol));
        let (count, limit) = ticket.count_and_limit(shard.process());
        if count > widen(limit) {
            let peer = self.peer;
            CONNECTIONS_PER_USER.reached(format_args!("user {user:?} at {peer}, limit {limit}"));
            return false;
        }
        self.user_ticket.replace(Some(ticket));
        true
    }

    /// The connection no longer counts against the limit of its user.
    pub fn release_connection(&self) {
        self.user_ticket.take();
    }

    /// The client has proved to be this user.
    pub fn accept(&self, shard: &Rc<Shard>, user: &str, mechanism: &str) {
        let catalog = self.login_catalog.take().unwrap_or_else(|| shard.catalog());
        let hash = Hash::ALL
            .into_iter()
            .find(|one| one.mechanism() == mechanism);
        self.client
            .grant
            .get_or_init(|| match self.listener.takes_passwords() {
                true => Grant::of_password(&catalog, user, hash),
                false => Grant::of_certificate(&catalog),
            });
        self.client.handle_login(shard, user, mechanism);
        self.end_login();
    }

    /// Admits a client without a user name. Like a certificate's, its login has no password.
    pub fn accept_anonymous(&self, shard: &Rc<Shard>) {
        self.client
            .grant
            .get_or_init(|| Grant::of_certificate(&shard.catalog()));
        self.accept(shard, ANONYMOUS, "anonymous");
    }

    /// The login has failed. If a name was tried, this returns only after the penalty.
    pub async fn reject(
        &self,
        shard: &Rc<Shard>,
        user: Option<&str>,
        mechanism: &str,
        reason: &str,
    ) {
        self.client.report_failure(shard, user, mechanism, reason);
        if user.is_some() {
            self.delay_refusal().await;
        }
        self.end_login();
    }

    /// Checks a user name and a password, and accepts or rejects the client.
    pub async fn log_in(&self, shard: &Rc<Shard>, user: &str, password: Vec<u8>) -> bool {
        const MECHANISM: &str = "password";
        // HMAC pads its key with zeros, so trailing ones would not change the hash.
        let is_padded = password.ends_with(&[0]);
        let verified = self.verify_password(shard, user, password);
        let Some(is_verified) = self.unless_evicted(verified).await else {
            return false;
        };
        let is_right = is_verified && !is_padded;
        match is_right {
            true => self.accept(shard, user, MECHANISM),
            false => {
                self.reject(shard, Some(user), MECHANISM, "wrong user name or password")
                    .await
            }
        }
        is_right
    }

    /// The check of Produce (`Write`) and Fetch (`Read`) for a topic that may not exist. `name` is
    /// `None` if the request gives an id.
    ///
    /// # Errors
    /// TOPIC_AUTHORIZATION_FAILED.
    pub fn check_topic(
        &self,
        shard: &Rc<Shard>,
        operation: Operation,
        topic: Option<&Topic>,
        name: Option<&str>,
    ) -> Result<(), ErrorCode> {
        let name = topic.map(|topic| &*topic.name).or(name);
        let Some(name) = name else { return Ok(()) };
        if !self.is_restricted() && self.access(shard).allows(operation, Resource::topic(name)) {
            return Ok(());
        }
        let version = shard.catalog().version();
        let decision = topic.map(|topic| (topic.topic_id, operation));
        let mut allowed = self.allowed.borrow_mut();
        if allowed.0 != version {
            *allowed = (version, Vec::new());
        }
        if decision.is_some_and(|decision| allowed.1.contains(&decision)) {
            return Ok(());
        }
        if !self.access(shard).allows(operation, Resource::topic(name)) {
            let request = if operation == Operation::Write {
                "Produce"
            } else {
                "Fetch"
            };
            self.report_denial(shard, request, operation, Resource::topic(name));
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
        if allowed.1.len() < REMEMBERED_TOPICS_MAX {
            allowed.1.extend(decision);
        }
        Ok(())
    }

    /// Finds the quota that [`Session::charge`] counts against from now on.
    pub fn select_quota(&self, shard: &Shard, direction: Direction, client_id: &str) {
        let (catalog, mut quotas) = (shard.catalog(), self.quotas.borrow_mut());
        if self.version_without_quotas.get() == Some(catalog.version()) {
            return;
        }
        if catalog.entries(quota::SPACE).next().is_none() {
            self.version_without_quotas.set(Some(catalog.version()));
            return quotas.clear();
        }
        let (version, client_id) = (catalog.version(), quota::significant(client_id));
        let is_current = |one: &KnownQuota| {
            let expires_at = one.account.as_ref().and_then(Account::expires_at);
            one.version == version
                && one.client_id == client_id
                && expires_at.is_none_or(|at| shard.clock().now() < at)
        };
        quotas.retain(|one| one.direction != direction || is_current(one));
        if quotas.iter().all(|one| one.direction != direction) {
            let quota = Quota::find(&catalog, direction, self.name(), client_id);
            let count_max = series_max(shard.process());
            let open = |_| lock(&THROTTLED).open(self.name(), direction, count_max);
            quotas.reserve_exact(1);
            quotas.push(KnownQuota {
                direction,
                version,
                client_id: client_id.to_owned(),
                throttled: quota.as_ref().map(open),
                account: quota.map(|quota| lock(&USAGE).open(shard.clock().now(), &quota)),
            });
        }
    }

    /// Counts bytes, and returns how long the client has to pause.
    pub fn charge(&self, shard: &Shard, direction: Direction, bytes: usize) -> Duration {
        let quotas = self.quotas.borrow();
        let known = quotas.iter().find(|one| one.direction == direction);
        let Some(account) = known.and_then(|one| one.account.as_ref()) else {
            return Duration::ZERO;
        };
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let now = shard.clock().now();
        let pause = account.handle_bytes(now, bytes);
        if !pause.is_zero() {
            if let Some(throttled) = known.and_then(|quota| quota.throttled.as_ref()) {
                throttled.handle_pause(now, pause);
            }
            let (user, peer, name) = (self.name(), self.peer, direction.name());
            QUOTA.reached(format_args!("user {user:?} at {peer}: {name}"));
        }
        pause
    }
}
