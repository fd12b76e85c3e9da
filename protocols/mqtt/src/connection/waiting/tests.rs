//! A seeded simulation of a connection's waits.
//!
//! A client sends numbered packets to a real [`Connection`]. Its owner meets random obstacles, and
//! the disk stalls now and then. The run ends with a DISCONNECT, a successor, or the server's end.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use mqtt_proto::v3;
use mqtt_wire::message::{Message, Qos};
use mqtt_wire::reason::ReasonCode;
use mqtt_wire::testing::Random;

use super::{Obtained, Wait, WaitState};
use crate::connection::{Connection, ConnectionOptions, OpenedSession, Output};
use crate::inbound::PublishToken;

/// Memory or an admission.
#[derive(Debug)]
struct Grant {
    /// The publish that it is for.
    number: u8,
    _counted: Rc<()>,
}

#[derive(Clone, Copy, Debug)]
enum Packet {
    Publish { topic: u8, qos: u8 },
    Subscribe { topic: u8 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Disconnect,
    Takeover,
    Server,
}

struct Simulation {
    seed: u64,
    random: Random,
    connection: Connection,
    state: WaitState<Grant, Grant>,
    is_persistent: bool,
    is_stalled: bool,
    /// Whether publishes meet obstacles.
    has_faults: bool,
    /// By their number.
    sent: Vec<Packet>,
    unread: VecDeque<Vec<u8>>,
    /// The result of the wait that is under way.
    result: Option<Obtained<Grant, Grant>>,
    /// The publish for which a topic or its limit was last changed.
    changed_topic_for: Option<u8>,
    uncommitted: VecDeque<PublishToken>,
    /// The numbers of the packets, in the order in which they took effect.
    performed: Vec<u8>,
    grants: Rc<()>,
    /// The situations that the run has reached.
    reached: BTreeSet<String>,
}

fn frame_of(packet: Packet, number: u8) -> Vec<u8> {
    match packet {
        Packet::Publish { topic, qos: 0 } => vec![0x30, 4, 0, 1, topic, number],
        Packet::Publish { topic, qos } => vec![0x30 | qos << 1, 6, 0, 1, topic, 1, number, number],
        Packet::Subscribe { topic } => vec![0x82, 6, 1, number, 0, 1, topic, 0],
    }
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let options = ConnectionOptions {
            packet_bytes_max: 1000,
            keep_alive_seconds_max: 0,
            qos_max: Qos::ExactlyOnce,
            drops_unstorable: true,
        };
        let mut connection = Connection::new(0, options);
        let connect = v3::Packet::from(v3::Connect::new("c".into(), 0));
        connection.handle_frame(0, connect.encode().unwrap().as_ref());
        let Some(Output::Open(connect)) = connection.poll_output() else {
            panic!("the CONNECT is refused");
        };
        connection.handle_opened(0, &connect, OpenedSession::default());
        let mut random = Random(seed);
        Self {
            seed,
            is_persistent: random.one_in(2),
            random,
            connection,
            state: WaitState::default(),
            is_stalled: false,
            has_faults: true,
            sent: Vec::new(),
            unread: VecDeque::new(),
            result: None,
            changed_topic_for: None,
            uncommitted: VecDeque::new(),
            performed: Vec::new(),
            grants: Rc::default(),
            reached: BTreeSet::new(),
        }
    }

    fn grant(&self, number: u8) -> Grant {
        Grant {
            number,
            _counted: Rc::clone(&self.grants),
        }
    }

    fn meets_fault(&mut self, one_in: usize) -> bool {
        self.has_faults && self.random.one_in(one_in)
    }

    fn send(&mut self) {
        let topic = b"abc"[self.random.below(3)];
        let packet = match self.random.below(8) {
            0 => Packet::Subscribe { topic },
            kind => {
                let qos = [0, 1, 2][kind % 3];
                Packet::Publish { topic, qos }
            }
        };
        let number = u8::try_from(self.sent.len()).unwrap();
        self.unread.push_back(frame_of(packet, number));
        self.sent.push(packet);
    }

    fn begin_wait(&mut self, wait: Wait, result: Obtained<Grant, Grant>) {
        assert!(self.result.is_none(), "seed {}: two waits", self.seed);
        self.reached.insert(format!("{wait:?}"));
        self.state.begin_wait(wait);
        self.result = Some(result);
    }

    fn end_wait(&mut self) {
        let is_blocked = self.is_stalled && self.state.wait() == Some(Wait::Disk);
        if let Some(result) = self.result.take_if(|_| !is_blocked) {
            self.state.handle_wait_ended(result);
        }
    }

    fn commit(&mut self) {
        if let Some(token) = self.uncommitted.pop_front() {
            self.connection.handle_published(token, ReasonCode::Success);
        }
    }

    /// Performs outputs and takes frames, until something has to wait.
    fn resume(&mut self) {
        loop {
            while let Some(output) = self
                .state
                .poll_output(&mut self.connection, self.is_stalled)
            {
                self.perform(output);
            }
            if !self.state.prepare_for_frame() {
                break;
            }
            let is_idle = self.state.output_count() == 0;
            assert!(!is_idle || Rc::strong_count(&self.grants) == 1);
            let (state, connection) = (&self.state, &self.connection);
            let can_take = |frame: &mut Vec<u8>| {
                state.can_take(connection, frame[0], self.is_stalled, || false)
            };
            if !self.unread.front_mut().is_some_and(can_take) {
                break;
            }
            let frame = self.unread.pop_front().unwrap();
            self.connection.handle_frame(0, &frame);
        }
        self.overtake();
    }

    fn overtake(&mut self) {
        let Some(position) = self.unread.iter().position(|frame| frame[0] == 0x82) else {
            return;
        };
        let earlier = Vec::from_iter(self.unread.iter().take(position).flatten().copied());
        let frame = &self.unread[position];
        let connection = &self.connection;
        if let Some(packet) = self.state.overtaking_subscribe(connection, &earlier, frame) {
            self.reached.insert("overtaking".into());
            self.performed.push(packet.packet_id.to_le_bytes()[0]);
            self.unread.remove(position);
        }
    }

    fn perform(&mut self, output: Output) {
        if let Output::Publish {
            token,
            exactly_once_id,
            message,
        } = &output
        {
            let ids = (*token, exactly_once_id.filter(|_| self.is_persistent));
            if !self.publish(ids, message) {
                self.state.hold(output);
            }
        } else if let Output::Subscribe(packet) = output {
            self.performed.push(packet.packet_id.to_le_bytes()[0]);
            if self.meets_fault(3) {
                self.begin_wait(Wait::Subscriptions, Obtained::Nothing);
            }
        } else if let Output::Close(closing) = output {
            self.state.handle_closed(closing);
        }
    }

    /// False if the publish has to be held.
    fn publish(&mut self, ids: (Option<PublishToken>, Option<u16>), message: &Message) -> bool {
        let number = message.payload[0];
        let must_postpone = self
            .state
            .must_postpone(&self.connection, &message.view(), false);
        if self.is_stalled && (must_postpone || (ids.0.is_some() && self.random.one_in(2))) {
            self.reached.insert("postponed".into());
            let memory = (!self.meets_fault(8)).then(|| self.grant(number));
            if memory.is_none() {
                self.begin_wait(Wait::Disk, Obtained::Nothing);
            }
            self.state.postpone(ids, message.clone(), memory);
            return true;
        }
        if let Some((wait, result)) = self.obstacle(number) {
            self.begin_wait(wait, result);
            return false;
        }
        self.performed.push(number);
        self.uncommitted.extend(ids.0);
        true
    }

    fn obstacle(&mut self, number: u8) -> Option<(Wait, Obtained<Grant, Grant>)> {
        for wait in [Wait::EarlierQos2, Wait::Rules] {
            if self.meets_fault(12) {
                return Some((wait, Obtained::Nothing));
            }
        }
        let was_changed = self.state.take_fallback() || self.state.take_raised_limit();
        if was_changed {
            assert_eq!(self.changed_topic_for, Some(number), "seed {}", self.seed);
        } else if self.meets_fault(6) {
            self.changed_topic_for = Some(number);
            return Some(match self.random.one_in(2) {
                true => (Wait::Topic, Obtained::Fallback),
                false => (Wait::SizeLimit, Obtained::RaisedLimit),
            });
        }
        let memory = self.state.take_memory();
        if memory.is_none() && self.meets_fault(5) {
            return Some((Wait::Memory, Obtained::Memory(self.grant(number))));
        }
        let admission = self.state.take_admission();
        for grant in memory.iter().chain(&admission) {
            assert_eq!(grant.number, number, "seed {}: a foreign grant", self.seed);
        }
        if admission.is_none() && self.meets_fault(5) {
            self.state.keep_memory(self.grant(number));
            return Some((Wait::Admission, Obtained::Admission(self.grant(number))));
        }
        None
    }

    fn give_way(&mut self) {
        self.reached.insert("gave way".into());
        self.state.give_way(self.is_persistent);
        for frame in std::mem::take(&mut self.unread) {
            self.connection.handle_frame(0, &frame);
        }
        self.connection.handle_end(ReasonCode::SessionTakenOver);
        while let Some(output) = self.connection.poll_output() {
            let is_kept = output.outlives_session(self.is_persistent);
            if let Output::Close(closing) = output {
                self.state.handle_closed(closing);
            } else if is_kept && let Output::Publish { token, message, .. } = output {
                let memory = self.grant(message.payload[0]);
                self.state.keep_leftover(token, message, memory);
            }
        }
    }

    fn step(&mut self, is_sending: bool) {
        match self.random.below(12) {
            0..=2 if is_sending => self.send(),
            3 => self.is_stalled = self.meets_fault(2),
            4..=6 if !self.is_stalled => self.commit(),
            _ => self.end_wait(),
        }
        self.resume();
        if !self.state.is_closed() && self.state.must_give_way(&self.connection, self.is_stalled) {
            self.give_way();
        }
    }

    fn run(&mut self, ending: Ending) {
        for _ in 0..self.random.below(600) {
            self.step(self.sent.len() < 200);
        }
        match ending {
            Ending::Disconnect => self.unread.push_back(vec![0xe0, 0]),
            Ending::Takeover => assert!(self.state.handle_takeover()),
            Ending::Server => {
                self.connection.handle_end(ReasonCode::ServerShuttingDown);
                self.state.discard();
            }
        }
        for _ in 0..self.random.below(100) {
            self.step(false);
        }
        if ending == Ending::Takeover && !self.state.is_closed() {
            self.give_way();
        }
        self.has_faults = false;
        for _ in 0..2000 {
            self.step(false);
        }
    }

    /// The numbers of the publishes that had to be stored, and were not.
    fn missing(&self, ending: Ending) -> Vec<u8> {
        let is_due = |packet: &Packet| match (packet, ending) {
            (_, Ending::Disconnect) => true,
            (Packet::Publish { qos, .. }, Ending::Takeover) => *qos < 2 || !self.is_persistent,
            (Packet::Subscribe { .. }, Ending::Takeover) | (_, Ending::Server) => false,
        };
        let due = (0..=u8::MAX).zip(&self.sent).filter(|(_, it)| is_due(it));
        let numbers = due.map(|(number, _)| number);
        numbers.filter(|it| !self.performed.contains(it)).collect()
    }

    fn check_order(&self) {
        let seed = self.seed;
        for (position, first) in self.performed.iter().enumerate() {
            for passed in self.performed[position + 1..]
                .iter()
                .filter(|it| *it <= first)
            {
                assert_ne!(first, passed, "seed {seed}: performed twice");
                let pair = [first, passed].map(|number| self.sent[usize::from(*number)]);
                let may_pass = match pair {
                    [
                        Packet::Publish { topic, qos },
                        Packet::Publish { topic: other, .. },
                    ] => qos == 0 && topic != other,
                    // A subscription does not wait for the end of a stall.
                    [Packet::Subscribe { .. }, Packet::Publish { .. }] => true,
                    [_, Packet::Subscribe { .. }] => false,
                };
                assert!(may_pass, "seed {seed}: {first} before {passed}: {pair:?}");
            }
        }
    }
}

#[test]
fn packets_take_effect_once_and_in_order_whatever_they_wait_for() {
    let mut reached = BTreeSet::new();
    for seed in test_seeds::choose("SEEDS", 0..600, 20_000) {
        let mut simulation = Simulation::new(seed);
        let endings = [Ending::Disconnect, Ending::Takeover, Ending::Server];
        let ending = endings[simulation.random.below(3)];
        simulation.run(ending);
        simulation.check_order();
        let missing = simulation.missing(ending);
        assert!(
            missing.is_empty(),
            "seed {seed}: {ending:?} lost {missing:?}"
        );
        let state = &mut simulation.state;
        assert!(state.is_closed() && state.wait().is_none(), "seed {seed}");
        if state.has_given_way() {
            assert_eq!(state.abandon_leftovers(), 0, "seed {seed}");
        }
        state.discard();
        assert_eq!(Rc::strong_count(&simulation.grants), 1, "seed {seed}");
        reached.append(&mut simulation.reached);
    }
    let is_replay = std::env::var("SEEDS").is_ok();
    assert!(is_replay || reached.len() == 11, "only {reached:?}");
}

#[test]
fn a_connection_for_which_nothing_waits_has_no_allocation() {
    let mut simulation = Simulation::new(1);
    for _ in 0..300 {
        simulation.step(true);
    }
    simulation.has_faults = false;
    for _ in 0..2000 {
        simulation.step(false);
    }
    assert_eq!(simulation.performed.len(), simulation.sent.len());
    assert!(simulation.reached.contains("Memory") && simulation.state.queue.is_none());
}
