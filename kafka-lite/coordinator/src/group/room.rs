//! What fits: whether a request is let in at the bounds of memory and number.
//!
//! What it is        the comparison of what a request adds with what [`Options`](super::Options)
//!                   leave.
//! What it is not    the counts; those are the groups' own, see `Coordinator::settle_counts`.
//! Invariants        1. a request that adds nothing fits, whatever is held: a group that was let in
//!                      goes on when the memory is used up.
//!                   2. appends in flight take no room from groups; they have a bound of their own.

use super::error::GroupError;
use super::limits::GroupLimit;
use super::member::protocol_bytes;
use super::offsets::{Offsets, undecided_bytes};
use super::request::{JoinGroupRequest, OffsetCommitRequest, Protocol, SyncGroupRequest};
use super::{Coordinator, limits};

/// Bytes of the names and metadata in the records of a commit, a record for each entry.
fn record_bytes(request: &OffsetCommitRequest) -> usize {
    let topics = request.topics.iter().map(|topic| {
        let names_bytes = request.group_id.len() + topic.name.len();
        let partitions = topic.partitions.iter();
        partitions
            .map(|one| names_bytes + one.metadata.len())
            .sum::<usize>()
    });
    topics.sum()
}

impl Coordinator {
    /// Whether a join fits. `before` are the protocols of the member that it continues or replaces;
    /// `takes_place` says that it is one more.
    pub(super) fn fits_join(
        &self,
        request: &JoinGroupRequest,
        before: Option<&[Protocol]>,
        takes_place: bool,
    ) -> bool {
        let new_group = !self.groups.contains_key(request.group_id.as_str());
        let bytes = protocol_bytes(&request.protocols);
        let bytes_before = before.map_or(0, protocol_bytes);
        let growth_bytes = bytes.saturating_sub(bytes_before)
            + if takes_place {
                limits::MEMBER_OVERHEAD_BYTES
            } else {
                0
            }
            + self.new_group_bytes(&request.group_id);
        let names = request.protocols.iter().map(|protocol| &protocol.name);
        let names = names.chain(&request.group_instance_id).chain([
            &request.protocol_type,
            &request.client_id,
            &request.client_host,
        ]);
        let longest = names.map(String::len).max().unwrap_or(0);
        let members = self.member_count + usize::from(takes_place);
        let groups = self.groups.len() + usize::from(new_group);
        // Subscriptions name what a member owns, and so grow when it rebalances.
        let bytes_max = match before {
            Some(_) => self.members_bytes_max(),
            None => self.growth_bytes_max(&request.group_id),
        };
        let is_small =
            bytes <= limits::MEMBER_METADATA_BYTES_MAX && longest <= limits::NAME_BYTES_MAX;
        let is_few = members <= self.options.members_max && groups <= self.options.groups_max;
        self.passes_all(
            &request.group_id,
            [
                (GroupLimit::RequestSize, is_small),
                (GroupLimit::Count, is_few),
                (GroupLimit::Memory, self.fits(growth_bytes, bytes_max)),
                (GroupLimit::Memory, self.may_join(&request.group_id)),
            ],
        )
    }

    /// Whether a heartbeat of a consumer group fits. `new_size` is the group's size if the member
    /// is a new one.
    pub(super) fn fits_consumer(
        &self,
        group_id: &str,
        new_size: Option<usize>,
        subscription_bytes: usize,
        growth_bytes: usize,
    ) -> bool {
        let groups = self.groups.len() + usize::from(!self.groups.contains_key(group_id));
        let is_few = new_size.is_none_or(|size| {
            size <= self.options.group_size_max
                && self.member_count < self.options.members_max
                && groups <= self.options.groups_max
        });
        let bytes_max = match new_size {
            Some(_) => self.growth_bytes_max(group_id),
            None => self.members_bytes_max(),
        };
        let fits = self.fits(growth_bytes + self.new_group_bytes(group_id), bytes_max);
        let is_small = subscription_bytes <= limits::MEMBER_METADATA_BYTES_MAX;
        self.passes_all(
            group_id,
            [
                (GroupLimit::RequestSize, is_small),
                (GroupLimit::Count, is_few),
                (GroupLimit::Memory, fits),
                (GroupLimit::Memory, self.may_join(group_id)),
            ],
        )
    }

    /// Whether the offsets of a commit fit: its records into one batch, and what is new or has
    /// longer metadata into memory.
    pub(super) fn fits_commit(&self, request: &OffsetCommitRequest) -> bool {
        let group = self.groups.get(request.group_id.as_str());
        let none = Offsets::default();
        let offsets = group.map_or(&none, |group| &group.offsets);
        let growth_bytes =
            offsets.growth_bytes(&request.topics) + self.new_group_bytes(&request.group_id);
        let groups = self.groups.len() + usize::from(group.is_none());
        let is_small = record_bytes(request) <= limits::COMMIT_BYTES_MAX;
        let fits = self.fits(growth_bytes, self.growth_bytes_max(&request.group_id));
        self.passes_all(
            &request.group_id,
            [
                (GroupLimit::RequestSize, is_small),
                (GroupLimit::Count, groups <= self.options.groups_max),
                (GroupLimit::Memory, fits),
            ],
        )
    }

    /// Whether the offsets of a commit can be held until their transaction ends.
    pub(super) fn fits_transaction(&self, request: &OffsetCommitRequest) -> bool {
        let bytes = request.topics.iter().flat_map(|topic| {
            (topic.partitions.iter()).map(|one| undecided_bytes(&topic.name, &one.metadata))
        });
        let fits = self.fits(bytes.sum(), self.members_bytes_max());
        self.passes_all(&request.group_id, [(GroupLimit::Memory, fits)])
    }

    /// Whether the assignments of a sync fit in place of those that the group has.
    pub(super) fn fits_assignment(&self, request: &SyncGroupRequest) -> bool {
        let assignments = request.assignments.iter();
        let bytes: usize = assignments.map(|(_, assignment)| assignment.len()).sum();
        let group = self.groups.get(request.group_id.as_str());
        let members = group.into_iter().flat_map(|group| group.members.values());
        let bytes_before: usize = members.map(|member| member.assignment.len()).sum();
        let fits = self.fits(bytes.saturating_sub(bytes_before), self.members_bytes_max());
        self.passes_all(&request.group_id, [(GroupLimit::Memory, fits)])
    }

    /// # Errors
    /// COORDINATOR_NOT_AVAILABLE while too much is on its way to the log.
    pub(super) fn check_appends(&self) -> Result<(), GroupError> {
        let fits = self.effects.pending.len() < limits::APPENDS_IN_FLIGHT_MAX
            && self.effects.in_flight_bytes <= self.options.memory_bytes_max;
        if fits {
            Ok(())
        } else {
            self.effects.note_limit(GroupLimit::AppendsInFlight, "");
            Err(GroupError::CoordinatorNotAvailable)
        }
    }

    /// Returns whether all checks passed, and notes the limit of the first that did not.
    fn passes_all<const N: usize>(&self, group_id: &str, checks: [(GroupLimit, bool); N]) -> bool {
        let exceeded = checks.into_iter().find(|(_, passed)| !passed);
        if let Some((limit, _)) = exceeded {
            self.effects.note_limit(limit, group_id);
        }
        exceeded.is_none()
    }

    fn may_join(&self, group_id: &str) -> bool {
        !self.is_full || self.groups.contains_key(group_id)
    }

    fn fits(&self, growth_bytes: usize, bytes_max: usize) -> bool {
        growth_bytes == 0 || self.memory_bytes.saturating_add(growth_bytes) <= bytes_max
    }

    /// The bound for new members and offsets. A group with offsets has a quarter more, so that its
    /// program can restart after new groups have filled the memory.
    fn growth_bytes_max(&self, group_id: &str) -> usize {
        let bytes_max = self.options.memory_bytes_max;
        match self
            .groups
            .get(group_id)
            .is_some_and(|group| !group.offsets.is_empty())
        {
            true => bytes_max.saturating_add(bytes_max >> 2),
            false => bytes_max,
        }
    }

    /// The bound for who has a place already: half above the one at which nobody is let in any
    /// more.
    const fn members_bytes_max(&self) -> usize {
        let bytes_max = self.options.memory_bytes_max;
        bytes_max.saturating_add(bytes_max >> 1)
    }

    fn new_group_bytes(&self, group_id: &str) -> usize {
        if self.groups.contains_key(group_id) {
            0
        } else {
            limits::GROUP_OVERHEAD_BYTES
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::request::{CommitPartition, CommitTopic, Output, Reply, ReplyToken};
    use super::super::{GroupError, Now, Options};
    use super::{Coordinator, JoinGroupRequest, OffsetCommitRequest, limits};

    const NOW: Now = Now {
        monotonic_ms: 0,
        timestamp_ms: 0,
    };

    fn loaded() -> Coordinator {
        let mut coordinator = Coordinator::new(Options::default());
        coordinator.start_loading(0, 1);
        coordinator.finish_loading(NOW, 0);
        coordinator
    }

    /// What a commit of so many partitions by the group with the longest name leads to.
    fn commit(coordinator: &mut Coordinator, partitions_count: i32) -> Output {
        let partitions = (0..partitions_count).map(|partition| CommitPartition {
            partition,
            offset: 1,
            leader_epoch: None,
            metadata: String::new(),
        });
        let request = OffsetCommitRequest {
            api_version: 8,
            group_id: "g".repeat(limits::NAME_BYTES_MAX),
            generation_id: -1,
            member_id: String::new(),
            group_instance_id: None,
            retention_time_ms: None,
            topics: vec![CommitTopic {
                topic_id: kafka_lite::primitive::Uuid::ZERO,
                name: "t".to_owned(),
                partitions: partitions.collect(),
            }],
        };
        coordinator.handle_offset_commit(NOW, ReplyToken(0), &request);
        coordinator.poll_output().unwrap()
    }

    #[test]
    fn a_full_process_refuses_only_a_join_that_creates_a_group() {
        let join = JoinGroupRequest {
            api_version: 3,
            group_id: "g".repeat(limits::NAME_BYTES_MAX),
            session_timeout_ms: 30_000,
            rebalance_timeout_ms: None,
            member_id: String::new(),
            group_instance_id: None,
            protocol_type: "consumer".to_owned(),
            protocols: Vec::new(),
            client_id: String::new(),
            client_host: String::new(),
        };
        let may_join = |coordinator: &Coordinator| {
            let is_classic_accepted = coordinator.fits_join(&join, None, true);
            let is_accepted = coordinator.fits_consumer(&join.group_id, Some(1), 0, 1);
            [is_classic_accepted, is_accepted]
        };
        let mut coordinator = loaded();
        assert_eq!(may_join(&coordinator), [true; 2]);
        coordinator.set_full(true);
        assert_eq!(may_join(&coordinator), [false; 2]);
        assert!(matches!(commit(&mut coordinator, 1), Output::Append { .. }));
        assert_eq!(may_join(&coordinator), [true; 2]);
    }

    #[test]
    fn a_commit_whose_records_fit_no_batch_is_refused_before_they_are_built() {
        let fitting = commit(&mut loaded(), 1_000);
        assert!(matches!(fitting, Output::Append { records, .. } if records.len() == 1_000));
        let Output::Reply { reply, .. } = commit(&mut loaded(), 1_100) else {
            panic!("the records were built");
        };
        let Reply::OffsetCommit(reply) = reply else {
            panic!("{reply:?}");
        };
        let (_, results) = &reply.topics[0];
        assert_eq!(results.len(), 1_100);
        assert_eq!(results[7], (7, Some(GroupError::InvalidCommitOffsetSize)));
    }
}
