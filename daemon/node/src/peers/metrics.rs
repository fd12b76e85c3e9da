//! The metrics of a clustered node. A single node has none of them.

use std::rc::Rc;

use daemon_runtime::metrics::{Collector, Family, Kind};

use super::{beats, status};
use crate::shard::Shard;

pub(super) fn register(shard: &Rc<Shard>) {
    let weak = Rc::downgrade(shard);
    shard.register_collector(move |collector| {
        if let Some(shard) = weak.upgrade() {
            collect(&shard, collector);
        }
    });
}

fn collect(shard: &Shard, collector: &mut Collector) {
    let peers = shard.peers();
    let traffic = &peers.traffic;
    collector.number(&LINK_BYTES, &[("direction", "sent")], traffic.sent.get());
    collector.number(
        &LINK_BYTES,
        &[("direction", "received")],
        traffic.received.get(),
    );
    let mut gauge = |family: &'static Family, labels: &[(&'static str, &str)], value: usize| {
        collector.number(family, labels, u64::try_from(value).unwrap_or(u64::MAX));
    };
    let stats = shard.state().groups().stats();
    gauge(&REPLICAS, &[], stats.replicas);
    gauge(&LEADERS, &[], stats.leaders);
    gauge(&AWAKE, &[], stats.awake);
    gauge(&UNDER_REPLICATED, &[], stats.under_replicated);
    gauge(&COPIES, &[("direction", "sent")], stats.copies_sending);
    gauge(
        &COPIES,
        &[("direction", "received")],
        stats.copies_receiving,
    );
    gauge(&RECEIVED, &[], peers.received.used_bytes());
    if shard.id() == beats::SHARD {
        let report = status::report(shard);
        let others = report
            .members
            .iter()
            .filter(|one| one.node_id != report.node_id);
        gauge(&NODES, &[], report.members.len());
        gauge(&PEERS_UP, &[], others.filter(|one| one.up).count());
        gauge(&QUORUM, &[], usize::from(report.health.has_quorum));
        gauge(&LEADERLESS, &[], report.health.leaderless);
        gauge(&TIME_AGREED, &[], usize::from(report.health.time_agreed));
        for member in &report.members {
            if let Some(skew_ms) = member.clock_skew_ms {
                let node = member.node_id.to_string();
                let seconds = skew_ms.unsigned_abs().saturating_add(500).div_euclid(1000);
                collector.number(&CLOCK_SKEW, &[("node", &node)], seconds);
            }
        }
    }
}

static LINK_BYTES: Family = Family {
    name: "sluice_cluster_link_bytes_total",
    help: "Bytes exchanged with other nodes, without the overhead of TLS and TCP.",
    kind: Kind::Counter,
};
static NODES: Family = Family {
    name: "sluice_cluster_nodes",
    help: "Members of the cluster, this node included.",
    kind: Kind::Gauge,
};
static PEERS_UP: Family = Family {
    name: "sluice_cluster_peers_up",
    help: "Other members that this node can reach.",
    kind: Kind::Gauge,
};
static QUORUM: Family = Family {
    name: "sluice_cluster_quorum",
    help: "1 while this node reaches a majority of the controller's voters.",
    kind: Kind::Gauge,
};
static TIME_AGREED: Family = Family {
    name: "sluice_cluster_time_agreed",
    help: "1 while a majority of the clocks agrees; nothing expires on this node otherwise.",
    kind: Kind::Gauge,
};
static CLOCK_SKEW: Family = Family {
    name: "sluice_cluster_clock_skew_seconds",
    help: "Distance between the clock of a node and the cluster time.",
    kind: Kind::Gauge,
};
static REPLICAS: Family = Family {
    name: "sluice_cluster_replicas",
    help: "Replicas on this node, that of the controller's log included.",
    kind: Kind::Gauge,
};
static LEADERS: Family = Family {
    name: "sluice_cluster_leaders",
    help: "Replicas on this node that lead their partition.",
    kind: Kind::Gauge,
};
static AWAKE: Family = Family {
    name: "sluice_cluster_replicas_awake",
    help: "Replicas on this node whose Raft timers run; idle ones sleep.",
    kind: Kind::Gauge,
};
static COPIES: Family = Family {
    name: "sluice_cluster_copies",
    help: "Copies of whole partitions that are being sent or received.",
    kind: Kind::Gauge,
};
static RECEIVED: Family = Family {
    name: "sluice_cluster_receive_buffer_bytes",
    help: "Replicated batches that are received and not yet stored.",
    kind: Kind::Gauge,
};
static UNDER_REPLICATED: Family = Family {
    name: "sluice_partitions_under_replicated",
    help: "Partitions led by this node that have fewer replicas in sync than assigned.",
    kind: Kind::Gauge,
};
static LEADERLESS: Family = Family {
    name: "sluice_partitions_leaderless",
    help: "Partitions of the whole cluster for which this node knows no leader.",
    kind: Kind::Gauge,
};
