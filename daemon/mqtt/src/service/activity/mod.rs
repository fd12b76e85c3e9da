//! The last activity of topics and clients: the tasks and files around [`mqtt_activity`].
//!
//! Shard 0 of every node has the tables. [`scan`] fills them from the partitions that the node
//! leads, [`exchange`] from the other nodes, and [`list`] answers the operator.

mod exchange;
mod list;
mod scan;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use backpressure::memory_budget::MemoryBudget;
use daemon_config::pool::Kind;
use daemon_mqtt_storage::base::role;
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::activity_files;
use daemon_runtime::notify::{Notify, Step};
use daemon_runtime::task;
use kafka_lite::wall_clock::elapsed_ms;
use mqtt_activity::{Activity, Client, Departure, Part, Saver, Starts, TABLE_BYTES_MAX};
use mqtt_wire::reason::ReasonCode;
use storage_segments::disk::Clock as _;
use tracing::warn;

pub(crate) use self::exchange::register;
pub use self::list::{Freshness, inspect, inspect_topics, read_last_messages, refresh};
use crate::client::connection::MqttConnection;
use crate::service::MqttService;

/// The shard that has the tables. The public functions of this module run there.
pub const SHARD: ShardId = 0;

/// Time between two searches for new records.
const SCAN_INTERVAL: Duration = Duration::from_secs(30);

/// Time for which the changes of clients are collected before they are sent and saved.
const CLIENTS_DELAY: Duration = Duration::from_secs(1);

/// Time that a stop waits for the other nodes, and again for the files.
const STOP_WAIT: Duration = Duration::from_millis(500);

const PARTS: [Part; 2] = [Part::Clients, Part::Topics];

pub(crate) struct ActivityState {
    tables: RefCell<Activity>,
    is_started: Cell<bool>,
    loaded: Step,
    savers: RefCell<Vec<Saver>>,
    /// Each admits one task at a time.
    save_turn: Rc<MemoryBudget>,
    read_turn: Rc<MemoryBudget>,
    clients_changed: Notify,
    /// The last term in which this node became the home, and when.
    home_since: Cell<(u32, i64)>,
    peers: exchange::Peers,
}

impl ActivityState {
    pub(crate) fn new(shard: &Shard) -> Self {
        Self {
            tables: RefCell::new(Activity::new(shard.process().memory_bytes)),
            is_started: Cell::new(false),
            loaded: Step::default(),
            savers: RefCell::default(),
            save_turn: MemoryBudget::new("activity saves", 1),
            read_turn: MemoryBudget::new("activity reads", 1),
            clients_changed: Notify::default(),
            home_since: Cell::default(),
            peers: exchange::Peers::new(),
        }
    }
}

fn state(shard: &Shard) -> &ActivityState {
    debug_assert_eq!(shard.id(), SHARD, "only one shard has the tables");
    &shard.service::<MqttService>().activity
}

/// Charges the pool for the tables as they are now.
pub(crate) fn charge(shard: &Shard) {
    let bytes = state(shard).tables.borrow().memory_bytes();
    shard.set_table_bytes(Kind::Activity, bytes as u64);
}

/// The age of a timestamp; `None` if the clock was set since.
pub fn age_ms(shard: &Shard, time_ms: i64) -> Option<i64> {
    let age_ms = match shard.is_clustered() {
        // Also without a majority that agrees on the time.
        true => elapsed_ms(time_ms, shard.wall_clock_ms()),
        false => shard.expiry_clock().message_age_ms(time_ms),
    };
    age_ms.map(|age_ms| age_ms.max(0))
}

const fn file_name(part: Part) -> &'static str {
    match part {
        Part::Topics => "topics",
        Part::Clients => "clients",
    }
}

/// Loads the tables and keeps them current, unless that has begun.
pub(crate) fn start(shard: &Rc<Shard>) {
    if shard.id() != SHARD || state(shard).is_started.replace(true) {
        return;
    }
    let shard = Rc::clone(shard);
    task::spawn(async move {
        load(&shard).await;
        task::spawn(follow_clients(Rc::clone(&shard)));
        let interval = SCAN_INTERVAL / shard.config().timeout_divisor();
        let mut due = shard.clock().now() + interval;
        while !shard.is_stopping() {
            task::sleep(due.saturating_sub(shard.clock().now())).await;
            exchange::pull_all(&shard, false).await;
            sweep(&shard);
            due = shard.clock().now() + interval;
            scan::run(&shard, due, scan::Pace::Background).await;
            save(&shard, false).await;
        }
    });
}

async fn wait_until_loaded(shard: &Rc<Shard>) {
    start(shard);
    state(shard).loaded.taken().await;
}

async fn load(shard: &Shard) {
    let state = state(shard);
    for part in PARTS {
        let (root, table) = (shard.disk().root(), file_name(part));
        let read = move || activity_files::load(&root, table, 2 * TABLE_BYTES_MAX as u64);
        let files = shard.helper().run(read).await;
        let now = (shard.clock().now(), shard.wall_clock_ms());
        let (saver, is_intact) = Saver::load(&mut state.tables.borrow_mut(), part, &files, now);
        if !is_intact && !files.is_empty() {
            warn!(
                table,
                "a saved table of `sluice mqtt topics` is unreadable; starting a new one"
            );
        }
        state.savers.borrow_mut().push(saver);
    }
    if !shard.is_clustered() {
        let mut tables = state.tables.borrow_mut();
        tables.end_connections(u32::MAX, Departure::BROKER_FAILED, shard.wall_clock_ms());
    }
    charge(shard);
    state.loaded.take();
}

async fn save(shard: &Shard, is_stop: bool) {
    let state = state(shard);
    let _turn = state.save_turn.reserve(1).await;
    let mut savers = state.savers.take();
    for saver in &mut savers {
        let polled = saver.poll_write(&state.tables.borrow(), shard.clock().now(), is_stop);
        let Some((number, bytes)) = polled else {
            continue;
        };
        let (root, table) = (shard.disk().root(), file_name(saver.part()));
        let write = move || activity_files::store(&root, table, number, &bytes);
        if let Err(error) = shard.helper().run(write).await {
            saver.handle_failure();
            warn!(table, %error, "failed to save a table of `sluice mqtt topics`");
        }
    }
    if !is_stop {
        state.savers.replace(savers);
    }
}

async fn follow_clients(shard: Rc<Shard>) {
    loop {
        state(&shard).clients_changed.wait().await;
        task::sleep(CLIENTS_DELAY).await;
        save(&shard, false).await;
        exchange::announce(&shard).await;
    }
}

fn sweep(shard: &Shard) {
    let (state, catalog) = (state(shard), shard.catalog());
    let has_unknown_topics = state.tables.borrow_mut().sweep(
        &|name| catalog.topic_by_id(&name.topic_id).is_some(),
        &|time_ms| shard.expiry_clock().age_ms(time_ms),
    );
    if has_unknown_topics {
        // This node's catalog may only be late.
        state.peers.start_over();
    }
    end_earlier_connections(shard);
}

fn end_earlier_connections(shard: &Shard) {
    let (term, time_ms) = state(shard).home_since.get();
    let mut tables = state(shard).tables.borrow_mut();
    tables.end_connections(term, Departure::BROKER_FAILED, time_ms);
}

/// This node leads `__mqtt_sessions`, so the clients of earlier homes are not connected.
pub(crate) fn handle_new_home(shard: &Rc<Shard>, term: u32) {
    shard.send(SHARD, move |there| {
        state(there).home_since.set((term, there.wall_clock_ms()));
        end_earlier_connections(there);
        state(there).clients_changed.notify();
    });
}

/// A client has been accepted or, with a reason, has left.
pub(crate) fn report(shard: &Rc<Shard>, connection: &MqttConnection, reason: Option<ReasonCode>) {
    let (client_id, term) = (connection.client_id(), role::term(shard).unwrap_or(0));
    if client_id.is_empty() {
        return;
    }
    // A name that is only claimed may fill a whole CONNECT.
    let shortened = |user: &str| String::from_iter(user.chars().take(64)).into();
    let client = Client {
        time_ms: shard.wall_clock_ms(),
        departure: reason.map(Departure::from),
        address: connection.peer(),
        user: connection.user().as_deref().map(shortened),
        is_regular: false,
        starts_ms: Starts::default(),
    };
    let record = move |there: &Shard| {
        state(there)
            .tables
            .borrow_mut()
            .handle_client(&client_id, client, term);
        state(there).clients_changed.notify();
    };
    shard.send(SHARD, move |there| {
        if state(there).loaded.is_taken() {
            return record(there);
        }
        let there = Rc::clone(there);
        task::spawn(async move {
            wait_until_loaded(&there).await;
            record(&there);
        });
    });
}

/// Hands the tables to the other nodes and saves them. Any shard may call it.
pub async fn stop(shard: &Rc<Shard>) {
    if shard.id() != SHARD || !state(shard).loaded.is_taken() {
        return;
    }
    // Other shards may still be closing their connections.
    let (term, reason) = (
        state(shard).home_since.get().0,
        ReasonCode::ServerShuttingDown,
    );
    let tables = &state(shard).tables;
    (tables.borrow_mut()).end_connections(term + 1, reason.into(), shard.wall_clock_ms());
    let saved = shard.call_async(SHARD, |shard| async move { save(&shard, true).await });
    let _late: Result<(), _> = task::timeout(STOP_WAIT, exchange::announce(shard)).await;
    let _late: Result<(), _> = task::timeout(STOP_WAIT, saved).await;
}
