//! Who may connect to `mqtt.listen` and `mqtt.websocket.listen`.
//!
//! What it is        the check of user name and password of a CONNECT, before anything else is done
//!                   for it: a client that is not let in takes no session over.
//! Invariants        1. hashing runs on a thread of its own, one for each shard: neither the shard
//!                      nor its disk waits for it. 2. a changed file holds from the next CONNECT
//!                      on; one that cannot be read leaves the earlier entries in force. If
//!                      there are none since the start, its intact lines hold.
//!                   3. nothing is hashed for a client that has left before its turn.
//!                   4. a connection is closed when the entry that it logged in with is gone.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use backpressure::memory_budget::MemoryBudget;
use daemon_config::Config;
use daemon_config::passwords::{self, Stamp};
use daemon_mqtt_storage::base::limits::{MQTT_LOGINS_AT_ONCE, MQTT_PASSWORD_FILE_INTERVAL};
use daemon_node::shard::Shard;
use daemon_runtime::io::helper_thread::Helper;
use daemon_runtime::lock::lock;
use daemon_runtime::task;
use mqtt::password::{Passwords, Verifier};
use mqtt_wire::packet::Connect;
use mqtt_wire::reason::ReasonCode;
use security::audit::Kind;
use tracing::{info, warn};

use crate::client::ClientState;
use crate::client::connection::MqttConnection;

/// The check of one shard.
#[derive(Debug)]
pub(crate) struct Login {
    allows_anonymous: bool,
    file: Option<PathBuf>,
    loaded: Arc<Mutex<Loaded>>,
    helper: OnceCell<Helper>,
    /// Counts passwords, not bytes.
    turns: Rc<MemoryBudget>,
}

/// What was read of the file last.
#[derive(Debug)]
struct Loaded {
    stamp: Option<Stamp>,
    /// The entries are those of a file without an error.
    is_complete: bool,
    verifier: Verifier,
    /// Users whose entries have changed, and whose connections are still to be closed.
    revoked: BTreeSet<String>,
}

impl Login {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            allows_anonymous: config.allows_anonymous_mqtt(),
            file: config.mqtt_password_file.clone(),
            loaded: Arc::new(Mutex::new(Loaded {
                stamp: None,
                is_complete: false,
                verifier: Verifier::new(Passwords::default(), random_key()),
                revoked: BTreeSet::new(),
            })),
            helper: OnceCell::new(),
            turns: MemoryBudget::new("logins", MQTT_LOGINS_AT_ONCE),
        }
    }

    /// Makes the thread's way back to the shard; without a password file there is none.
    pub(crate) fn start(&self, shard: &Rc<Shard>) {
        if self.file.is_none() {
            return;
        }
        match shard.new_helper("login", 1) {
            Ok(helper) => drop(self.helper.set(helper)),
            Err(error) => {
                warn!(%error, "failed to start the password thread; MQTT logins with a password are refused")
            }
        }
        // A file that breaks before the first login must not lock everybody out.
        task::spawn(self.reload());
        task::spawn(watch_file(Rc::clone(shard)));
    }

    /// Reads the file on the hashing thread, ahead of all later logins.
    pub(crate) fn reload(&self) -> impl Future<Output = ()> + use<> {
        let source = self.file.clone().zip(self.helper.get().cloned());
        let loaded = Arc::clone(&self.loaded);
        async move {
            let Some((file, helper)) = source else {
                return;
            };
            let read = move || {
                let mut loaded = lock(&loaded);
                loaded.stamp = None;
                loaded.refresh(&file);
            };
            helper.run(read).await;
        }
    }

    /// Whether a client may connect.
    pub(crate) async fn check(
        &self,
        shard: &Rc<Shard>,
        connection: &MqttConnection,
        connect: &Connect,
    ) -> Result<(), ReasonCode> {
        let Some(user) = &connect.user_name else {
            return if self.allows_anonymous {
                connection.session.end_login();
                Ok(())
            } else {
                Err(ReasonCode::NotAuthorized)
            };
        };
        let Some(file) = self.file.clone() else {
            // Without a password file nobody has a password: all are anonymous.
            return Ok(());
        };
        let Some(helper) = self.helper.get() else {
            return Err(ReasonCode::ServerUnavailable);
        };
        let slot = connection.session.begin_login(shard);
        if connection.unless_closed(slot).await != Some(true) {
            return Err(ReasonCode::Unspecified);
        }
        let turn = connection.unless_closed(self.turns.reserve(1)).await;
        let _turn = turn.ok_or(ReasonCode::Unspecified)?;
        let (loaded, user) = (Arc::clone(&self.loaded), Arc::clone(user));
        let password = connect.password.clone().unwrap_or_default();
        let verified = helper.run(move || {
            let mut loaded = lock(&loaded);
            loaded.refresh(&file);
            let is_right = loaded.verifier.verify(&user, &password);
            (is_right, std::mem::take(&mut loaded.revoked))
        });
        let (is_right, revoked) = verified.await;
        close_connections(shard, &revoked);
        let (kind, outcome) = match is_right {
            true => (Kind::Login, Ok(())),
            false => (Kind::LoginFailed, Err(ReasonCode::BadUserNameOrPassword)),
        };
        let user = connect.user_name.as_deref();
        connection
            .session
            .record(shard, kind, user, &[("mechanism", "password file")]);
        if outcome.is_err() {
            connection.session.delay_refusal().await;
        }
        connection.session.end_login();
        outcome
    }

    /// Whether the password file has this user now. Without a file nobody has been removed.
    pub(crate) async fn has_user(&self, user: &str) -> bool {
        let (Some(file), Some(helper)) = (self.file.clone(), self.helper.get()) else {
            return true;
        };
        let _turn = self.turns.reserve(1).await;
        let (loaded, user) = (Arc::clone(&self.loaded), user.to_owned());
        let found = helper.run(move || {
            let mut loaded = lock(&loaded);
            loaded.refresh(&file);
            loaded.verifier.has_user(&user)
        });
        found.await
    }
}

impl Loaded {
    fn replace(&mut self, entries: Passwords) {
        let changed = self.verifier.changed_in(&entries);
        self.revoked.extend(changed.map(str::to_owned));
        self.verifier = Verifier::new(entries, random_key());
    }

    fn refresh(&mut self, file: &Path) {
        let now = passwords::stamp(file);
        if now == self.stamp {
            return;
        }
        match passwords::read(file) {
            Ok((entries, stamp)) => {
                if self.stamp.is_some() {
                    info!(users = entries.count(), "reloaded the MQTT password file");
                }
                (self.stamp, self.is_complete) = (Some(stamp), true);
                self.replace(entries);
            }
            Err(reason) if !self.is_complete => {
                self.stamp = now;
                let entries = passwords::read_intact(file);
                warn!(
                    reason,
                    users = entries.count(),
                    "only the users with an intact line in the MQTT password file can log in"
                );
                self.replace(entries);
            }
            Err(reason) => {
                // Told once for each state of the file.
                self.stamp = now;
                warn!(
                    reason,
                    "failed to reload the MQTT password file; keeping the previous passwords"
                );
            }
        }
    }
}

/// Applies a changed password file to the open connections, also when nobody connects.
async fn watch_file(shard: Rc<Shard>) {
    let clients = ClientState::of(&shard);
    let login = &clients.login;
    let (Some(file), Some(helper)) = (&login.file, login.helper.get()) else {
        return;
    };
    loop {
        task::sleep(MQTT_PASSWORD_FILE_INTERVAL / shard.config().timeout_divisor()).await;
        if clients.is_empty() {
            continue;
        }
        let (loaded, file) = (Arc::clone(&login.loaded), file.clone());
        let revoked = helper.run(move || {
            let mut loaded = lock(&loaded);
            loaded.refresh(&file);
            std::mem::take(&mut loaded.revoked)
        });
        close_connections(&shard, &revoked.await);
    }
}

/// Closes the connections that have logged in as one of these users of the password file.
fn close_connections(shard: &Rc<Shard>, users: &BTreeSet<String>) {
    if users.is_empty() {
        return;
    }
    for connection in ClientState::of(shard).connections() {
        let is_of_file = !connection.session.listener.is_table();
        if is_of_file && connection.user().is_some_and(|user| users.contains(&*user)) {
            connection.end(shard, ReasonCode::NotAuthorized);
        }
    }
}

fn random_key() -> [u8; 32] {
    let mut key = [0; 32];
    let (first, second) = key.split_at_mut(16);
    first.copy_from_slice(uuid::Uuid::new_v4().as_bytes());
    second.copy_from_slice(uuid::Uuid::new_v4().as_bytes());
    key
}
