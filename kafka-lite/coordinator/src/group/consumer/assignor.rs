//! The server-side assignors. Both ignore racks.
//!
//! Invariants        1. every partition of a subscribed topic goes to exactly one subscriber.
//!                   2. equal inputs give equal results, and a result as input changes nothing.
//! Source            KIP-848, "Assignors".

use std::collections::{BTreeMap, BTreeSet};

use kafka_lite::order::{CollectByInsert, StableSort};
use kafka_lite::primitive::Uuid;

use super::request::Partitions;

/// How partitions are spread over the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignor {
    /// As evenly as the subscriptions allow, moving few partitions.
    Uniform,
    /// Each topic in contiguous ranges, so that equal partition numbers stay together.
    Range,
}

/// A member, as an assignor sees it.
pub(super) struct Subscriber<'a> {
    pub(super) topics: BTreeSet<Uuid>,
    /// Its last target.
    pub(super) previous: &'a Partitions,
}

/// Partition counts by topic id.
type Counts = BTreeMap<Uuid, i32>;

impl Assignor {
    /// The name in `group.remote.assignor`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        let mut all = [Self::Uniform, Self::Range].into_iter();
        all.find(|one| one.name() == name)
    }

    /// The target of each member, in their order.
    pub(super) fn assign(self, counts: &Counts, members: &[Subscriber<'_>]) -> Vec<Partitions> {
        let mut subscribers: BTreeMap<Uuid, Vec<usize>> = BTreeMap::new();
        for (index, member) in members.iter().enumerate() {
            for topic in &member.topics {
                subscribers.entry(*topic).or_default().push(index);
            }
        }
        let topics = subscribers.into_iter().filter_map(|(id, subscribers)| {
            let count = *counts.get(&id)?;
            Some(Topic {
                id,
                count,
                subscribers,
            })
        });
        let mut targets = Targets(vec![Partitions::new(); members.len()]);
        match self {
            Self::Range => topics.for_each(|topic| targets.assign_ranges(&topic)),
            Self::Uniform => {
                let kept = targets.keep_previous(counts, members);
                // Topics with few subscribers have the least choice, so they go first.
                let mut topics: Vec<Topic> = topics.collect();
                topics.stable_sort_by_key(|topic| topic.subscribers.len());
                for topic in &topics {
                    targets.assign_free(topic, &kept);
                }
                while targets.balance(members) {}
            }
        }
        targets.0
    }
}

struct Topic {
    id: Uuid,
    count: i32,
    /// Indexes of members; at least one.
    subscribers: Vec<usize>,
}

/// The partitions of each member.
struct Targets(Vec<Partitions>);

impl Targets {
    fn load(&self, member: usize) -> usize {
        self.0.get(member).map_or(0, Partitions::len)
    }

    fn add(&mut self, member: usize, partition: (Uuid, i32)) {
        if let Some(target) = self.0.get_mut(member) {
            target.insert(partition);
        }
    }

    fn assign_ranges(&mut self, topic: &Topic) {
        let mut partitions = 0..topic.count;
        for (position, member) in topic.subscribers.iter().enumerate() {
            let share = partitions
                .len()
                .div_ceil(topic.subscribers.len() - position);
            for index in partitions.by_ref().take(share) {
                self.add(*member, (topic.id, index));
            }
        }
    }

    /// Gives each member what is still valid of its last target, and returns all of that.
    fn keep_previous(&mut self, counts: &Counts, members: &[Subscriber<'_>]) -> Partitions {
        let mut kept = Partitions::new();
        for (target, member) in self.0.iter_mut().zip(members) {
            let valid = member.previous.iter().filter(|(topic, index)| {
                let count = counts.get(topic).filter(|_| member.topics.contains(topic));
                count.is_some_and(|count| (0..*count).contains(index))
            });
            target.extend(valid.filter(|one| kept.insert(**one)));
        }
        kept
    }

    /// Gives each partition without an owner to the subscriber that has the fewest.
    fn assign_free(&mut self, topic: &Topic, kept: &Partitions) {
        let mut by_load = BTreeSet::new();
        let partitions = (0..topic.count).map(|index| (topic.id, index));
        for partition in partitions.filter(|one| !kept.contains(one)) {
            if by_load.is_empty() {
                by_load.extend((topic.subscribers.iter()).map(|one| (self.load(*one), *one)));
            }
            if let Some((load, member)) = by_load.pop_first() {
                self.add(member, partition);
                by_load.insert((load + 1, member));
            }
        }
    }

    /// Moves partitions from the members that have the most to subscribers that have at least two
    /// fewer. Returns whether any moved. Each move lowers the sum of the squared loads, so repeated
    /// calls end.
    fn balance(&mut self, members: &[Subscriber<'_>]) -> bool {
        let mut all: BTreeSet<_> = self
            .0
            .iter()
            .map(Partitions::len)
            .zip(0..)
            .collect_by_insert();
        let (mut donors, mut has_moved) = (all.clone(), false);
        while let Some((load, donor)) = donors.pop_last() {
            let mut lighter = all.iter().take_while(|(other, _)| other + 1 < load);
            let found = lighter.find_map(|&(other, receiver)| {
                let partition = self.movable(donor, &members.get(receiver)?.topics, load)?;
                Some((other, receiver, partition))
            });
            let Some((other, receiver, partition)) = found else {
                continue;
            };
            if let Some(target) = self.0.get_mut(donor) {
                target.remove(&partition);
            }
            self.add(receiver, partition);
            for set in [&mut all, &mut donors] {
                set.remove(&(load, donor));
                set.remove(&(other, receiver));
                set.extend([(load - 1, donor), (other + 1, receiver)]);
            }
            has_moved = true;
        }
        has_moved
    }

    /// A partition of the donor in one of these topics. Successive values of `turn` start at
    /// different topics, so that a receiver gets a part of each.
    fn movable(&self, donor: usize, topics: &BTreeSet<Uuid>, turn: usize) -> Option<(Uuid, i32)> {
        let owned = self.0.get(donor)?;
        let start = turn.checked_rem(topics.len())?;
        let mut topics = topics.iter().skip(start).chain(topics.iter().take(start));
        topics.find_map(|id| owned.range((*id, 0)..=(*id, i32::MAX)).next_back().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::{Assignor, Counts, Partitions, Subscriber, Uuid};

    fn id(topic: u8) -> Uuid {
        Uuid([topic; 16])
    }

    /// Topic n has `counts[n]` partitions; bit n of a member's mask subscribes to it.
    fn assign(
        assignor: Assignor,
        counts: &[i32],
        masks: &[u8],
        previous: &[Partitions],
    ) -> Vec<Partitions> {
        let none = Partitions::new();
        let members = masks.iter().enumerate().map(|(index, mask)| Subscriber {
            topics: (0..8).filter(|bit| mask >> bit & 1 == 1).map(id).collect(),
            previous: previous.get(index).unwrap_or(&none),
        });
        let counts: Counts = (0..).map(id).zip(counts.iter().copied()).collect();
        assignor.assign(&counts, &members.collect::<Vec<_>>())
    }

    #[test]
    fn range_keeps_equal_partition_numbers_together() {
        let targets = assign(Assignor::Range, &[5, 5], &[3, 3, 3], &[]);
        let expected = [0..2, 2..4, 4..5].map(|range| {
            let both = range.flat_map(|index| [(id(0), index), (id(1), index)]);
            both.collect::<Partitions>()
        });
        assert_eq!(targets, expected);
    }

    #[test]
    fn uniform_moves_only_what_a_new_member_needs_or_a_departed_one_had() {
        let mut before = assign(Assignor::Uniform, &[7, 12, 1], &[7], &[]);
        for size in 2..24 {
            let after = assign(Assignor::Uniform, &[7, 12, 1], &vec![7; size], &before);
            assert!(
                before
                    .iter()
                    .zip(&after)
                    .all(|(old, new)| new.is_subset(old))
            );
            let loads = || after.iter().map(Partitions::len);
            assert!(loads().max().unwrap() - loads().min().unwrap() <= 1);
            let fewer = assign(
                Assignor::Uniform,
                &[7, 12, 1],
                &vec![7; size - 1],
                &after[1..],
            );
            assert!(
                after[1..]
                    .iter()
                    .zip(&fewer)
                    .all(|(old, new)| old.is_subset(new))
            );
            before = after;
        }
    }

    #[test]
    fn every_mix_of_subscriptions_is_complete_balanced_and_stable() {
        let (counts, mut previous) = ([5, 2, 9], Vec::new());
        for number in 0..512_u16 {
            let masks = [0, 3, 6].map(|shift| u8::try_from(number >> shift & 7).unwrap());
            let wants = |member: usize, topic: Uuid| masks[member] >> topic.0[0] & 1 == 1;
            for assignor in [Assignor::Range, Assignor::Uniform] {
                let targets = assign(assignor, &counts, &masks, &previous);
                for (topic, count) in (0..).map(id).zip(counts) {
                    let is_wanted = (0..3).any(|member| wants(member, topic));
                    for index in 0..count {
                        let owners = (0..3).filter(|one| targets[*one].contains(&(topic, index)));
                        let owners: Vec<usize> = owners.collect();
                        assert_eq!(owners.len(), usize::from(is_wanted), "{masks:?}");
                        assert!(owners.iter().all(|owner| wants(*owner, topic)));
                        let others = (0..3).filter(|other| wants(*other, topic));
                        let least = others.map(|other| targets[other].len()).min();
                        let is_fair = |owner: &usize| targets[*owner].len() <= least.unwrap() + 1;
                        assert!(assignor == Assignor::Range || owners.iter().all(is_fair));
                    }
                }
                assert_eq!(assign(assignor, &counts, &masks, &targets), targets);
                if assignor == Assignor::Uniform {
                    previous = targets;
                }
            }
        }
    }
}
