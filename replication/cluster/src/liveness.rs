//! Which other nodes are up, judged by their beats.
//!
//! Invariants        1. the changes of one node alternate between up and down, starting with up.
//!                   2. a restarted node is reported down before it is reported up.
//!                   3. time in which this node did not run is not counted as a peer's silence.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::link::Beat;

/// Time between two beats. With TCP's acknowledgements, three a second in both directions to two
/// peers are about 2 kB/s.
pub const BEAT_INTERVAL: Duration = Duration::from_millis(333);

/// Time without a beat after which a node is down.
pub const SILENCE_MAX: Duration = Duration::from_secs(1);

/// A timer that fires this much too late shows that the process was paused or starved.
const LATENESS_MAX: Duration = Duration::from_millis(100);

/// The link on which a beat arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BeatSource {
    /// The sender.
    pub node: i32,
    /// Its process.
    pub process_id: u64,
    /// Rises with every link that this node accepts.
    pub link: u64,
}

/// What has changed about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It is up, and not draining.
    Up,
    /// It is down.
    Down(DownReason),
    /// It has started to shut down.
    Draining,
}

/// Why a node counts as down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DownReason {
    /// Its link ended.
    Disconnected,
    /// No beat for [`SILENCE_MAX`].
    Silent,
    /// A beat came from a new process.
    Restarted,
}

/// The nodes that are up.
#[derive(Debug, Default)]
pub struct Liveness {
    up: BTreeMap<i32, Watched>,
}

#[derive(Debug)]
struct Watched {
    source: BeatSource,
    deadline: Duration,
    is_draining: bool,
}

impl Liveness {
    /// Whether another process with this node id is up.
    pub fn is_taken(&self, node: i32, process_id: u64) -> bool {
        let watched = self.up.get(&node);
        watched.is_some_and(|watched| watched.source.process_id != process_id)
    }

    /// The nodes that are up.
    pub fn nodes_up(&self) -> Vec<i32> {
        self.up.keys().copied().collect()
    }

    /// Notes a beat, and returns the changes of its sender in order.
    pub fn handle_beat(&mut self, source: BeatSource, beat: Beat, now: Duration) -> Vec<Change> {
        let mut changes = Vec::new();
        let known = self.up.get(&source.node);
        if known.is_some_and(|known| known.source.link > source.link) {
            return changes;
        }
        let same = known.filter(|known| known.source.process_id == source.process_id);
        if same.is_none() {
            changes.extend(known.map(|_| Change::Down(DownReason::Restarted)));
            changes.push(Change::Up);
        }
        let was_draining = same.is_some_and(|same| same.is_draining);
        if beat.is_draining && !was_draining {
            changes.push(Change::Draining);
        }
        let watched = Watched {
            source,
            deadline: now + SILENCE_MAX,
            is_draining: beat.is_draining || was_draining,
        };
        self.up.insert(source.node, watched);
        changes
    }

    /// Notes the end of a link. One that a newer link has replaced changes nothing.
    pub fn handle_link_closed(&mut self, source: BeatSource) -> Option<Change> {
        self.up.get(&source.node).filter(|up| up.source == source)?;
        self.up.remove(&source.node);
        Some(Change::Down(DownReason::Disconnected))
    }

    /// When [`Liveness::handle_timeout`] has something to do next.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.up.values().map(|watched| watched.deadline).min()
    }

    /// Returns the nodes that have been silent for too long; they are down now. The timer was set
    /// for `due`. If it is very late, beats may wait unread, and they get time to be read.
    pub fn handle_timeout(&mut self, due: Duration, now: Duration) -> Vec<i32> {
        let is_late = now.saturating_sub(due) > LATENESS_MAX;
        let mut silent = Vec::new();
        self.up.retain(|node, watched| {
            if is_late {
                watched.deadline = watched.deadline.max(now + BEAT_INTERVAL + LATENESS_MAX);
            }
            silent.extend((watched.deadline <= now).then_some(*node));
            watched.deadline > now
        });
        silent
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Beat, BeatSource, Change, DownReason, Liveness};

    const BEAT: Beat = Beat { is_draining: false };

    fn source(process_id: u64, link: u64) -> BeatSource {
        BeatSource {
            node: 2,
            process_id,
            link,
        }
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_node_is_down_after_one_silent_second_and_up_with_its_next_beat() {
        let mut liveness = Liveness::default();
        assert_eq!(
            liveness.handle_beat(source(7, 1), BEAT, ms(0)),
            [Change::Up]
        );
        assert_eq!(liveness.handle_beat(source(7, 1), BEAT, ms(300)), []);
        assert_eq!(liveness.next_deadline(), Some(ms(1300)));
        assert!(liveness.handle_timeout(ms(1299), ms(1299)).is_empty());
        assert_eq!(liveness.handle_timeout(ms(1300), ms(1300)), [2]);
        assert_eq!(liveness.handle_link_closed(source(7, 1)), None);
        assert_eq!(
            liveness.handle_beat(source(7, 2), BEAT, ms(5000)),
            [Change::Up]
        );
    }

    #[test]
    fn only_the_newest_link_speaks_for_a_node() {
        let mut liveness = Liveness::default();
        liveness.handle_beat(source(7, 1), BEAT, ms(0));
        assert!(liveness.is_taken(2, 8) && !liveness.is_taken(2, 7));
        let restarted = [Change::Down(DownReason::Restarted), Change::Up];
        assert_eq!(liveness.handle_beat(source(8, 2), BEAT, ms(1)), restarted);
        assert_eq!(liveness.handle_beat(source(7, 1), BEAT, ms(2)), []);
        assert_eq!(liveness.handle_link_closed(source(7, 1)), None);
        let down = Some(Change::Down(DownReason::Disconnected));
        assert_eq!(liveness.handle_link_closed(source(8, 2)), down);
        assert!(!liveness.is_taken(2, 9));
    }

    #[test]
    fn a_pause_of_this_node_is_not_the_silence_of_another() {
        let mut liveness = Liveness::default();
        liveness.handle_beat(source(7, 1), BEAT, ms(0));
        assert!(liveness.handle_timeout(ms(333), ms(9000)).is_empty());
        assert_eq!(liveness.handle_timeout(ms(9433), ms(9433)), [2]);
    }

    #[test]
    fn draining_is_reported_once_for_each_time_that_a_node_is_up() {
        let (mut liveness, draining) = (Liveness::default(), Beat { is_draining: true });
        liveness.handle_beat(source(7, 1), BEAT, ms(0));
        let mut beat = |link| liveness.handle_beat(source(7, link), draining, ms(1));
        assert_eq!((beat(1), beat(1)), (vec![Change::Draining], vec![]));
        liveness.handle_link_closed(source(7, 1));
        let again = liveness.handle_beat(source(7, 2), draining, ms(2));
        assert_eq!(again, [Change::Up, Change::Draining]);
    }
}
