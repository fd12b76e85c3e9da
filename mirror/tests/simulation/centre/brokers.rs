//! A centre of several brokers. They share the logs, but each has its own view of who leads.

use kafka_lite::api::metadata::{MetadataResponse, MetadataResponseBroker};
use kafka_lite::error_code::ErrorCode;

/// The leader of a partition, in every topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leader {
    pub(crate) node: i32,
    pub(crate) epoch: i32,
}

/// What the broker that gets a request believes.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    pub(crate) node: i32,
    /// The brokers that it lists.
    pub(crate) brokers: Vec<i32>,
    /// By partition.
    pub(crate) leaders: Vec<Leader>,
    /// No follower fetches from it.
    pub(crate) is_isolated: bool,
    /// The offset at which its logs end, if they lack what the other brokers have taken.
    pub(crate) end_offset: Option<i64>,
    /// It responds to Metadata with REBOOTSTRAP_REQUIRED.
    pub(crate) requires_rebootstrap: bool,
}

pub(crate) fn host_of(node: i32) -> String {
    format!("broker-{node}")
}

impl View {
    fn leader(&self, partition: i32) -> Leader {
        self.leaders[usize::try_from(partition).expect("a partition")]
    }

    pub(super) fn describe(&self, response: &mut MetadataResponse<'static>) {
        let broker = |node: &i32| MetadataResponseBroker {
            node_id: *node,
            host: host_of(*node).into(),
            port: 9092,
            rack: None,
        };
        response.brokers = self.brokers.iter().map(broker).collect();
        if self.requires_rebootstrap {
            response.error_code = ErrorCode::RebootstrapRequired;
        }
        for partition in response
            .topics
            .iter_mut()
            .flat_map(|topic| &mut topic.partitions)
        {
            let leader = self.leader(partition.partition_index);
            partition.leader_id = Some(leader.node);
            partition.leader_epoch = Some(leader.epoch);
        }
    }

    pub(super) fn refuse_batch(&self, partition: i32) -> Option<ErrorCode> {
        if self.leader(partition).node != self.node {
            return Some(ErrorCode::NotLeaderOrFollower);
        }
        self.is_isolated.then_some(ErrorCode::RequestTimedOut)
    }

    /// Without the epoch, a former leader would serve the read as a follower.
    pub(super) fn refuse_read(&self, partition: i32, epoch: Option<i32>) -> Option<ErrorCode> {
        let epoch = epoch.expect("[epoch] a read names the leader epoch");
        match epoch.cmp(&self.leader(partition).epoch) {
            std::cmp::Ordering::Less => Some(ErrorCode::FencedLeaderEpoch),
            std::cmp::Ordering::Equal => None,
            std::cmp::Ordering::Greater => Some(ErrorCode::UnknownLeaderEpoch),
        }
    }
}
