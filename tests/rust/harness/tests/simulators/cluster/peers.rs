//! What the daemon's links do for one process: beats, liveness, and frames in both directions.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use cluster::link::Beat;
use cluster::liveness::{BEAT_INTERVAL, BeatSource, Change, Liveness};
use cluster::message::GroupMessage;
use cluster::{GroupFrame, GroupHeader};
use replication::Message;
use storage_segments::disk::Clock;
use storage_segments::notify::{Changes, unless};

use crate::cluster::faults::{Fault, Moment, cause};
use crate::cluster::network::{Lane, Packet};
use crate::cluster::node::Process;
use crate::cluster::scenario::node_id;
use crate::cluster::world::World;

/// The links of one process to one other node.
struct Peer {
    world: Rc<World>,
    process: Rc<Process>,
    node: usize,
    liveness: RefCell<Liveness>,
    /// Of the last beat.
    source: Cell<BeatSource>,
    came_up: Changes,
    was_reset: Changes,
}

pub(crate) fn start(world: &Rc<World>, process: &Rc<Process>) {
    for node in (0..world.nodes.len()).filter(|node| *node != process.node) {
        let peer = Rc::new(Peer {
            world: world.clone(),
            process: process.clone(),
            node,
            liveness: RefCell::default(),
            source: Cell::new(BeatSource {
                node: i32::try_from(node).unwrap(),
                process_id: 0,
                link: 0,
            }),
            came_up: Changes::default(),
            was_reset: Changes::default(),
        });
        let executor = &process.executor;
        executor.spawn(peer.clone().send_beats());
        executor.spawn(peer.clone().watch_beats());
        executor.spawn(peer.clone().send_control());
        executor.spawn(peer.clone().send_data());
        executor.spawn(peer.clone().receive(Lane::Control));
        executor.spawn(peer.receive(Lane::Data));
    }
}

impl Peer {
    async fn send_beats(self: Rc<Self>) {
        loop {
            self.send_beat();
            self.world.sleep(BEAT_INTERVAL).await;
        }
    }

    fn send_beat(&self) {
        let (process_id, is_draining) = (self.process.id, self.process.is_draining.get());
        let beat = Packet::Beat(process_id, Beat { is_draining });
        self.world
            .send(self.process.node, self.node, Lane::Control, beat);
    }

    async fn watch_beats(self: Rc<Self>) {
        let clock = &self.process.executor;
        loop {
            let due = self.liveness.borrow().next_deadline();
            let Some(due) = due else {
                self.came_up.wait().await;
                continue;
            };
            clock.sleep(due.saturating_sub(clock.now())).await;
            let silent = self.liveness.borrow_mut().handle_timeout(due, clock.now());
            if !silent.is_empty() {
                self.world.report("silent peers", self.ends());
                self.process.groups.handle_peer_down(node_id(self.node));
            }
        }
    }

    fn ends(&self) -> (usize, usize) {
        (self.process.node, self.node)
    }

    async fn send_control(self: Rc<Self>) {
        loop {
            let headers = self.process.groups.next_control(node_id(self.node)).await;
            let frames = headers.into_iter().map(|header| GroupFrame {
                header,
                payload: Vec::new(),
            });
            self.send(Lane::Control, frames.collect());
        }
    }

    async fn send_data(self: Rc<Self>) {
        let link = self.world.link(self.process.node, self.node);
        let bytes_max = self.world.scenario.frame_bytes;
        loop {
            link.wait_for_window().await;
            let pulling = self.process.groups.next_data(node_id(self.node), bytes_max);
            if let Some(frames) = unless(self.was_reset.wait(), pulling).await {
                self.send(Lane::Data, frames);
            }
        }
    }

    fn send(&self, lane: Lane, frames: Vec<GroupFrame>) {
        let encode = |frame: GroupFrame| {
            self.note_sent(&frame.header);
            let header = postcard::to_vec(&frame.header).unwrap();
            self.world.record((self.ends(), &header));
            (header, Bytes::from(frame.payload.concat()))
        };
        let packet = Packet::Frames(frames.into_iter().map(encode).collect());
        self.world.send(self.process.node, self.node, lane, packet);
    }

    fn note_sent(&self, header: &GroupHeader) {
        let (world, own) = (&self.world, self.process.node);
        world.count("frames");
        let GroupMessage::Raft { message, .. } = &header.message else {
            return;
        };
        let candidate = if let Message::VoteRequest { .. } = message {
            own
        } else if let Message::VoteResponse { granted: true, .. } = message {
            self.node
        } else {
            return;
        };
        assert!(
            self.process
                .engine
                .contacts()
                .contains(node_id(self.node).0),
            "[contact] n{own} sends a vote to n{}, which it has not stored",
            self.node
        );
        let model = &world.models[usize::try_from(header.group.partition).unwrap()];
        let term = u32::try_from(message.term().0).unwrap();
        model.borrow_mut().handle_vote(own, term, candidate);
        world.count("votes");
        world.handle_moment(Moment::Vote, own);
    }

    async fn receive(self: Rc<Self>, lane: Lane) {
        loop {
            match self.world.receive(self.node, self.process.node, lane).await {
                Packet::Frames(frames) => {
                    for (header, payload) in frames {
                        self.handle_frame(&header, payload);
                    }
                }
                Packet::Beat(process_id, beat) => {
                    let source = BeatSource {
                        process_id,
                        ..self.source.get()
                    };
                    self.source.set(source);
                    let now = self.process.executor.now();
                    let changes = self.liveness.borrow_mut().handle_beat(source, beat, now);
                    for change in changes {
                        self.apply(change);
                    }
                }
                Packet::Reset => {
                    let source = self.source.get();
                    let link = source.link + 1;
                    self.source.set(BeatSource { link, ..source });
                    let change = self.liveness.borrow_mut().handle_link_closed(source);
                    if let Some(change) = change {
                        self.apply(change);
                    }
                    self.was_reset.notify();
                    self.send_beat();
                }
            }
        }
    }

    fn handle_frame(&self, header: &[u8], payload: Bytes) {
        let header: GroupHeader = postcard::from_bytes(header).unwrap();
        let (own, partition) = (self.process.node, header.group.partition);
        self.world.note(format_args!(
            "p{partition} n{own} from n{}: {:?}",
            self.node, header.message
        ));
        if let GroupMessage::CopyRequest { install, .. } = &header.message
            && self.world.happens(if install.is_some() { 70 } else { 20 })
        {
            let end = *self.world.choose(&[own, own, self.node]);
            self.world.handle_moment(Moment::Copy, end);
            if install.is_some() && self.world.happens(50) {
                cause(&self.world, Fault::FullDisk, own);
            }
        }
        let groups = &self.process.groups;
        groups.handle_frame(node_id(self.node), header, payload);
    }

    fn apply(&self, change: Change) {
        let (groups, node) = (&self.process.groups, node_id(self.node));
        let own = self.process.node;
        self.world
            .note(format_args!("n{own} sees n{node} {change:?}"));
        match change {
            Change::Up => {
                groups.set_peer_draining(node, false);
                groups.handle_peer_up(node);
                self.came_up.notify();
            }
            Change::Down(_) => groups.handle_peer_down(node),
            Change::Draining => groups.set_peer_draining(node, true),
        }
    }
}
