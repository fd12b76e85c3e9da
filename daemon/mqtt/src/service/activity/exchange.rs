//! Copies the tables between the nodes of a cluster, outside Raft and without a flush.
//!
//! A node pulls each other node's own changes. When the set of live nodes changes, it pulls their
//! whole tables, because one of them may have the last changes of a node that has gone.
//!
//! Layout: `docs/formats/mqtt-activity.md`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::peers::{self, Call};
use daemon_node::shard::Shard;
use futures_util::future::join_all;
use mqtt_activity::{Cursors, Page, Part};
use serde::{Deserialize, Serialize};

use super::{SHARD, list, save, state, wait_until_loaded};

/// Time for a response, including [`list::CATCH_UP_TIME`].
const CALL_TIMEOUT: Duration = Duration::from_millis(2500);

/// Asks for one page, which is the payload of the response.
#[derive(Serialize, Deserialize)]
struct Pull {
    part: Part,
    /// The run of the other node to which `since` refers.
    run: u64,
    since: u64,
    after: String,
    /// Whether to read new records first.
    catches_up: bool,
}

impl Call for Pull {
    const ID: u16 = 240;
    /// The present run.
    type Response = u64;
}

/// Clients have come or gone. The response follows the pull.
#[derive(Serialize, Deserialize)]
struct Announce;

impl Call for Announce {
    const ID: u16 = 241;
    type Response = ();
}

pub(super) struct Peers {
    /// Identifies this process, because its changes are numbered from 1.
    run: u64,
    live: RefCell<Vec<i32>>,
    /// The run and the `since` of the next pull.
    positions: RefCell<BTreeMap<(i32, Part), (u64, u64)>>,
    announced_changes: Cell<u64>,
}

impl Peers {
    pub(super) fn new() -> Self {
        Self {
            run: uuid::Uuid::new_v4().as_u64_pair().0,
            live: RefCell::default(),
            positions: RefCell::default(),
            announced_changes: Cell::new(0),
        }
    }

    /// Makes the next pulls ask for everything.
    pub(super) fn start_over(&self) {
        self.positions.take();
    }
}

/// Serves the other nodes; to be called on every shard.
pub(crate) fn register(shard: &Shard) {
    peers::serve(shard, |shard, _from, request: Pull, _| {
        shard.call_async(SHARD, move |there| answer(there, request))
    });
    peers::serve(shard, |shard, from, _: Announce, _| {
        shard.call_async(SHARD, move |there| async move {
            wait_until_loaded(&there).await;
            pull(&there, from, Part::Clients, false).await;
            daemon_runtime::task::spawn(async move { save(&there, false).await });
            ((), Bytes::new())
        })
    });
}

async fn answer(shard: Rc<Shard>, request: Pull) -> (u64, Bytes) {
    wait_until_loaded(&shard).await;
    if request.catches_up {
        list::catch_up(&shard).await;
    }
    let state = state(&shard);
    let since = if request.run == state.peers.run {
        request.since
    } else {
        0
    };
    let page = state
        .tables
        .borrow()
        .page(request.part, since, &request.after);
    (state.peers.run, page.encode().into())
}

fn live_nodes(shard: &Rc<Shard>) -> Vec<i32> {
    let catalog = shard.catalog();
    let others = catalog
        .nodes()
        .keys()
        .copied()
        .filter(|node| *node != shard.node_id());
    others
        .filter(|node| shard.is_clustered() && peers::is_up(shard, *node))
        .collect()
}

/// Pulls from all live nodes, and returns those that did not respond.
pub(super) async fn pull_all(shard: &Rc<Shard>, catches_up: bool) -> Vec<i32> {
    let (peers, live) = (&state(shard).peers, live_nodes(shard));
    if peers.live.replace(live.clone()) != live {
        peers.start_over();
    }
    let pulls = live.into_iter().map(|node| async move {
        let has_responded = pull(shard, node, Part::Topics, catches_up).await.is_some()
            && pull(shard, node, Part::Clients, false).await.is_some();
        (!has_responded).then_some(node)
    });
    join_all(pulls).await.into_iter().flatten().collect()
}

async fn pull(shard: &Rc<Shard>, node: i32, part: Part, catches_up: bool) -> Option<()> {
    let state = state(shard);
    let known = state.peers.positions.borrow().get(&(node, part)).copied();
    let (run, since) = known.unwrap_or_default();
    let (mut next, mut position, mut cursors) = (Some(String::new()), None, Cursors::default());
    while let Some(after) = next {
        let catches_up = catches_up && position.is_none();
        let request = Pull {
            part,
            run,
            since,
            after,
            catches_up,
        };
        let called = peers::call(shard, node, request, Bytes::new(), CALL_TIMEOUT);
        let (present_run, payload) = called.await.ok()?;
        let page = Page::decode(&payload)?;
        if position.get_or_insert((present_run, page.next_change)).0 != present_run {
            return None;
        }
        next = page.next.clone();
        state
            .tables
            .borrow_mut()
            .merge(part, page, &mut cursors, shard.wall_clock_ms());
    }
    let mut positions = state.peers.positions.borrow_mut();
    if positions.get(&(node, part)).copied() == known {
        positions.insert((node, part), position?);
    }
    Some(())
}

/// Has the other nodes pull the clients now, if they have changed.
pub(super) async fn announce(shard: &Rc<Shard>) {
    let state = state(shard);
    let changes = state.tables.borrow().changes(Part::Clients);
    if state.peers.announced_changes.replace(changes) != changes {
        let call = |node| peers::call(shard, node, Announce, Bytes::new(), CALL_TIMEOUT);
        // A node that misses it pulls at its next scan.
        join_all(live_nodes(shard).into_iter().map(call)).await;
    }
}
