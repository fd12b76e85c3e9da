//! Hands the partitions of a mirror to a replica with an uplink. The rule is
//! `mirror_policy::handover`.

use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use daemon_node::partition::Partition;
use daemon_node::peers::{self, Call, CallError};
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::order::CollectByInsert;
use mirror::Mirror;
use mirror_policy::handover::{Step, Uplink};
use mirror_policy::limits::LINK_CHECK_TIME;
use serde::{Deserialize, Serialize};
use storage_segments::disk::Clock;
use tracing::warn;

use super::MirrorService;
use crate::base::limits::{MIRROR_CONTROL_TIMEOUT, MIRROR_LINK_CHECK_PAUSE, MIRROR_POLL_INTERVAL};
use crate::base::{now, source_key};
use crate::downlink::Downlinks;
use crate::downlink::runner::DownlinkRunner;
use crate::forward::Forwarders;
use crate::forward::runner::Runner;
use crate::link::connection::Host;

/// Asks a node whether it reaches the centre of a mirror. The response is `None` without one.
#[derive(Clone, Serialize, Deserialize)]
struct CheckUplink {
    mirror: String,
}

impl Call for CheckUplink {
    const ID: u16 = 68;
    type Response = Option<bool>;
}

/// Registers the handler of that call on this shard.
pub(crate) fn serve(shard: &Shard) {
    peers::serve(shard, |shard, _from, call: CheckUplink, _| async move {
        let is_configured = (shard.settings().mirrors.iter()).any(|one| one.name == call.mirror);
        let has_uplink = match Forwarders::of(&shard).runner(&call.mirror) {
            Some(runner) => check_uplink(&runner).await,
            None => false,
        };
        (is_configured.then_some(has_uplink), Bytes::new())
    });
}

async fn check_uplink(runner: &Rc<Runner>) -> bool {
    let deadline = runner.shard().clock().now() + LINK_CHECK_TIME;
    while runner.shard().clock().now() < deadline {
        runner.input(Mirror::check_uplink);
        if runner.inspect(Mirror::has_uplink) {
            return true;
        }
        task::sleep(MIRROR_LINK_CHECK_PAUSE).await;
    }
    false
}

/// Watches the uplink of a mirror on a member of a cluster, for ever.
pub(crate) async fn run(runner: Rc<Runner>) {
    let shard = Rc::clone(runner.shard());
    let downlink = Downlinks::of(&shard).of_mirror(&runner);
    loop {
        task::sleep(MIRROR_POLL_INTERVAL).await;
        let is_cut_off = is_cut_off(&runner, downlink.as_deref());
        let step = (runner.handover.borrow_mut()).poll(shard.clock().now(), is_cut_off);
        let mut nodes = runner.handover.borrow_mut().take_preferred();
        if step != Step::Wait {
            let mut partitions = runner.sources.partitions();
            partitions.extend(downlink.iter().flat_map(|one| one.sources.partitions()));
            nodes.extend(possible_heirs(&shard, &partitions));
            match step {
                Step::Redial => runner.input(Mirror::redial),
                Step::HandOver(heirs) => hand_over(&runner, &partitions, &heirs),
                Step::Wait | Step::Ask => {}
            }
        }
        for node in nodes {
            if (runner.handover.borrow_mut()).poll_ask(shard.clock().now(), node) {
                task::spawn(ask(Rc::clone(&runner), node));
            }
        }
    }
}

fn is_cut_off(runner: &Runner, downlink: Option<&DownlinkRunner>) -> bool {
    let is_downlink_cut_off = downlink.is_some_and(DownlinkRunner::is_cut_off);
    runner.inspect(|mirror, now| {
        let is_needed = mirror.is_cut_off(now) || (is_downlink_cut_off && mirror.may_connect(now));
        is_needed && !mirror.has_uplink(now)
    })
}

/// Only these are asked, since a check costs bytes on the other node's link.
fn possible_heirs(shard: &Shard, partitions: &[Rc<Partition>]) -> BTreeSet<i32> {
    let could_lead = |node: &i32| partitions.iter().any(|one| one.can_hand_over_to(*node));
    let catalog = shard.catalog();
    catalog
        .nodes()
        .keys()
        .copied()
        .filter(could_lead)
        .collect_by_insert()
}

async fn ask(runner: Rc<Runner>, node: i32) {
    let (shard, mirror) = (runner.shard(), runner.config().name.clone());
    let timeout = LINK_CHECK_TIME + MIRROR_CONTROL_TIMEOUT;
    let called = peers::call(shard, node, CheckUplink { mirror }, Bytes::new(), timeout);
    let uplink = match called.await {
        Ok((has_uplink, _)) => Uplink::reported(has_uplink),
        Err(CallError::NotSent) if peers::is_up(shard, node) => Uplink::Unknown,
        Err(_) => Uplink::Down,
    };
    (runner.handover.borrow_mut()).handle_report(shard.clock().now(), node, uplink);
}

fn hand_over(runner: &Runner, partitions: &[Rc<Partition>], heirs: &[i32]) {
    let moved = partitions.iter().filter_map(|one| one.hand_over_to(heirs));
    let moved: Vec<i32> = moved.collect();
    if !moved.is_empty() {
        runner.handovers.update(|count| count + moved.len() as u64);
        warn!(
            mirror = %runner.config().name,
            partitions = moved.len(),
            nodes = ?BTreeSet::from_iter(moved),
            "this node cannot reach the centre; handing its partitions to nodes that can"
        );
    }
}

impl MirrorService {
    /// Whether `node` reaches the centres of all mirrors that forward or fill a partition.
    pub(crate) fn may_return(&self, shard: &Shard, partition: &Partition, node: i32) -> bool {
        let (runners, key) = (self.forwarders.runners.borrow(), source_key(partition));
        let is_filled = |runner| {
            let downlink = self.downlinks.of_mirror(runner);
            downlink.is_some_and(|one| one.sources.active(key).is_some())
        };
        let concerned = runners
            .iter()
            .filter(|one| one.sources.active(key).is_some() || is_filled(one));
        let now = now(shard).monotonic;
        // Each one has to note the node, so none is skipped.
        let refusals = concerned.filter(|one| !one.handover.borrow_mut().may_return(now, node));
        refusals.count() == 0
    }
}
