//! Which partitions a consumer that catches up gets in its next answer.
//!
//! What it is        a guess from how the order of its partitions changed since its last fetch. An
//!                   answer has room for the first few only, so clients take turns: the Java client
//!                   and fetch sessions move those that gave records to the end, librdkafka moves
//!                   the first one there.
//! What it is not    a part of any answer: a wrong guess costs a read.
//! Source            KIP-74 (order of partitions), KIP-227 (that of a session).

/// What an answer had of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// Nothing more is on the disk for the consumer.
    CaughtUp,
    /// Little or nothing, and more follows from this offset on.
    PassedOver(i64),
    /// About as much as was asked for, and more follows from this offset on.
    Served(i64),
}

/// The place of the first partition that was served.
pub(super) fn first_served(progress: &[Progress]) -> Option<usize> {
    progress.iter().position(|one| one.is_served())
}

/// Places and offsets to read ahead, as many as were served. `earlier` is the present place of the
/// partition that the fetch before served first.
pub(super) fn next_reads(progress: &[Progress], earlier: Option<usize>) -> Vec<(usize, i64)> {
    let Some(first) = first_served(progress) else {
        return Vec::new();
    };
    // That one and all after it were moved to the end, and as many will be again.
    let moved = earlier
        .filter(|earlier| *earlier > first)
        .map_or(0, |earlier| progress.len() - earlier);
    let served = progress.iter().filter(|one| one.is_served()).count();
    let turned = progress.iter().enumerate().cycle().skip(first + moved);
    turned
        .take(progress.len())
        .filter(|(_, one)| moved > 0 || one.is_served())
        .filter_map(|(place, one)| Some((place, one.next_offset()?)))
        .take(served)
        .collect()
}

impl Progress {
    pub(super) fn is_served(self) -> bool {
        matches!(self, Self::Served(_))
    }

    pub(super) fn next_offset(self) -> Option<i64> {
        match self {
            Self::CaughtUp => None,
            Self::PassedOver(offset) | Self::Served(offset) => Some(offset),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Progress::{self, CaughtUp, PassedOver, Served};
    use super::next_reads;

    const TWO_OF_FOUR: [Progress; 4] = [Served(10), Served(11), PassedOver(2), PassedOver(3)];

    #[test]
    fn who_keeps_the_order_gets_the_same_partitions() {
        for earlier in [None, Some(0)] {
            assert_eq!(next_reads(&TWO_OF_FOUR, earlier), [(0, 10), (1, 11)]);
        }
        let on_two_shards = [Served(10), PassedOver(1), Served(12)];
        assert_eq!(next_reads(&on_two_shards, Some(0)), [(0, 10), (2, 12)]);
    }

    #[test]
    fn who_moved_partitions_to_the_end_moves_as_many_again() {
        assert_eq!(next_reads(&TWO_OF_FOUR, Some(3)), [(1, 11), (2, 2)]);
        assert_eq!(next_reads(&TWO_OF_FOUR, Some(2)), [(2, 2), (3, 3)]);
    }

    #[test]
    fn partitions_that_are_caught_up_take_no_turn() {
        let progress = [CaughtUp, Served(11), Served(12), PassedOver(3)];
        assert_eq!(next_reads(&progress, Some(2)), [(3, 3), (1, 11)]);
        assert_eq!(next_reads(&progress, Some(0)), [(1, 11), (2, 12)]);
    }

    #[test]
    fn small_answers_have_nothing_read_ahead() {
        assert_eq!(next_reads(&[PassedOver(1), CaughtUp], Some(1)), []);
        assert_eq!(next_reads(&[], None), []);
    }
}
