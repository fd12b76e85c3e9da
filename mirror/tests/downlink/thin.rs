//! What waits at the centre comes over a link of 10 kbit/s, also when it is cut every other minute:
//! an answer arrives in pieces, and not always whole.

use mirror_client::ConnectionId;
use mirror_downlink::Downlink;

use crate::{Random, Task, World};

const BYTES_PER_SECOND: usize = 1250;
/// Bytes of an answer that is not whole of which the downlink hears at once: ten seconds.
const PIECE_BYTES: usize = 10 * BYTES_PER_SECOND;

/// The answer that is on the link.
#[derive(Default)]
struct Passing {
    on: Option<ConnectionId>,
    arrived: usize,
    told: usize,
}

impl World {
    /// Does what takes no time beside such a link.
    fn settle(&mut self) {
        loop {
            let due = self.downlink.poll_timeout();
            let is_quick = |task: &Task| !matches!(task, Task::Answer(..));
            if due.is_some_and(|at| at <= self.now().monotonic) {
                self.input(Downlink::handle_timeout);
            } else if let Some(place) = self.tasks.iter().position(is_quick) {
                let task = self.tasks.remove(place);
                self.end_task(task);
            } else {
                return;
            }
        }
    }

    fn tell(&mut self, id: ConnectionId, passing: &mut Passing) {
        let new = u64::try_from(passing.arrived - passing.told).expect("few");
        passing.told = passing.arrived;
        self.input(|downlink, now| downlink.handle_arriving(now, id, new));
    }

    /// A small answer of another broker comes beside the one that is on the link.
    fn pass_beside(&mut self, passing: &Passing) {
        let is_beside = |task: &Task| {
            matches!(task, Task::Answer(id, frame)
                if passing.on != Some(*id) && frame.len() < BYTES_PER_SECOND)
        };
        if let Some(place) = self.tasks.iter().position(is_beside) {
            let task = self.tasks.remove(place);
            self.end_task(task);
        }
    }

    /// One second of the link; returns the bytes that passed.
    fn pass(&mut self, passing: &mut Passing, is_cut: bool) -> usize {
        let Some(Task::Answer(id, frame)) = self.tasks.first() else {
            return 0;
        };
        let (id, size) = (*id, frame.len() + 4);
        if passing.on != Some(id) {
            *passing = Passing {
                on: Some(id),
                ..Passing::default()
            };
        }
        let passed = BYTES_PER_SECOND.min(size - passing.arrived);
        passing.arrived += passed;
        if is_cut {
            self.tell(id, passing);
            self.cut();
            *passing = Passing::default();
        } else if passing.arrived == size {
            let task = self.tasks.remove(0);
            self.end_task(task);
            *passing = Passing::default();
        } else if passing.arrived - passing.told >= PIECE_BYTES {
            self.tell(id, passing);
        }
        passed
    }
}

#[test]
fn two_megabytes_come_over_a_thin_link_and_every_byte_is_counted() {
    for cut_every_seconds in [u64::MAX, 120] {
        let mut world = World::new(5);
        world.centre.fill(&mut Random(5), 0, 200, 10_000);
        let (mut passed, mut passing) = (0, Passing::default());
        for second in 1.. {
            assert!(second < 2 * 3_600, "{:?}", world.downlink.status());
            if second % 60 == 0 && world.is_done() {
                break;
            }
            world.now_ms += 1_000;
            world.settle();
            passed += world.pass(&mut passing, second % cut_every_seconds == 0);
        }
        world.judge();
        let connects = world.downlink.status().counters.connects;
        assert!(connects == 1 || cut_every_seconds < u64::MAX, "{connects}");
        let (_, received) = world.downlink.link_bytes();
        let known = u64::try_from(passed - passing.arrived + passing.told).expect("few");
        assert_eq!(received, known);
    }
}

#[test]
fn what_a_thin_link_does_not_carry_is_asked_for_in_pieces_whatever_other_brokers_answer() {
    let mut world = World::new(6);
    // Its leader has nothing, and says so again and again.
    world.centre.leaders = [(1, Some(2))].into();
    world.centre.fill(&mut Random(6), 0, 40, 10_000);
    let mut passing = Passing::default();
    for second in 1.. {
        assert!(second < 3_600, "{:?}", world.downlink.status());
        if second % 60 == 0 && world.is_done() {
            break;
        }
        world.now_ms += 1_000;
        world.settle();
        world.pass(&mut passing, second % 60 == 0);
        world.pass_beside(&passing);
    }
    world.judge();
}
