//! The network: between each two nodes a control lane and a data lane in each direction.
//!
//! Fault model
//! * A lane keeps its order, as TCP does, and delays each packet. The lanes overtake each other.
//! * A blocked direction holds its packets until it is unblocked or reset.
//! * A reset loses what is in flight. Each end learns of it separately, and loses what it sends
//!   until then.
//! * A lossy direction drops frames and tells nobody.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use cluster::link::Beat;
use storage_segments::notify::{Changes, unless};

use crate::cluster::world::World;

/// Packets in flight on a data lane at which its sender waits.
const WINDOW_PACKETS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Control,
    Data,
}

pub(crate) enum Packet {
    /// With the id of the sender's process.
    Beat(u64, Beat),
    /// Encoded headers with their payloads.
    Frames(Vec<(Vec<u8>, Bytes)>),
    Reset,
}

#[derive(Default)]
struct Queue {
    /// With the earliest time of arrival.
    packets: RefCell<VecDeque<(Duration, Packet)>>,
    arrived: Changes,
    drained: Changes,
}

/// One direction between two nodes.
#[derive(Default)]
pub(crate) struct Link {
    lanes: [Queue; 2],
    /// Faults that block this direction.
    blocks: Cell<usize>,
    /// The sender still writes to a connection that was reset.
    is_broken: Cell<bool>,
    pub(crate) extra_delay_ms: Cell<usize>,
    pub(crate) loss_percent: Cell<usize>,
}

impl Link {
    fn queue(&self, lane: Lane) -> &Queue {
        &self.lanes[lane as usize]
    }

    fn wake_receivers(&self) {
        for queue in &self.lanes {
            queue.arrived.notify();
        }
    }

    pub(crate) fn set_blocked(&self, is_blocked: bool) {
        let blocks = self.blocks.get();
        self.blocks
            .set(if is_blocked { blocks + 1 } else { blocks - 1 });
        self.wake_receivers();
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.blocks.get() > 0
    }

    pub(crate) async fn wait_for_window(&self) {
        let queue = self.queue(Lane::Data);
        while queue.packets.borrow().len() >= WINDOW_PACKETS {
            queue.drained.wait().await;
        }
    }
}

impl World {
    pub(crate) fn link(&self, from: usize, to: usize) -> &Link {
        &self.links[from * self.nodes.len() + to]
    }

    pub(crate) fn send(&self, from: usize, to: usize, lane: Lane, packet: Packet) {
        let link = self.link(from, to);
        if link.is_broken.get() {
            return;
        }
        if matches!(packet, Packet::Frames(_)) && self.happens(link.loss_percent.get()) {
            self.count("lost frames");
            return;
        }
        let micros = self.between(50, self.scenario.latency_micros)
            + self.between(0, link.extra_delay_ms.get() * 1000);
        let arrival = self.now() + Duration::from_micros(micros as u64);
        let queue = link.queue(lane);
        queue.packets.borrow_mut().push_back((arrival, packet));
        queue.arrived.notify();
    }

    /// Resets the connections between two nodes.
    pub(crate) fn reset(&self, one: usize, other: usize) {
        for link in [self.link(one, other), self.link(other, one)] {
            link.is_broken.set(true);
            for queue in &link.lanes {
                queue.packets.borrow_mut().clear();
                queue.drained.notify();
            }
            let arrival = self.now() + self.spread_ms(50);
            let control = &link.queue(Lane::Control).packets;
            control.borrow_mut().push_back((arrival, Packet::Reset));
            link.wake_receivers();
        }
    }

    /// The next packet from `from` on a lane. Cancel-safe.
    pub(crate) async fn receive(&self, from: usize, to: usize, lane: Lane) -> Packet {
        let (link, back) = (self.link(from, to), self.link(to, from));
        let queue = link.queue(lane);
        loop {
            let seen = queue.arrived.seen();
            let arrival = queue.packets.borrow().front().map(|(at, _)| *at);
            // The data of a new connection does not overtake the end of the old one.
            let is_held = link.blocks.get() > 0 || lane == Lane::Data && back.is_broken.get();
            match arrival.filter(|_| !is_held) {
                None => queue.arrived.after(seen).await,
                Some(arrival) if arrival > self.now() => {
                    unless(queue.arrived.after(seen), self.sleep(arrival - self.now())).await;
                }
                Some(_) => break,
            }
        }
        let (_, packet) = queue.packets.borrow_mut().pop_front().unwrap();
        queue.drained.notify();
        if matches!(packet, Packet::Reset) {
            back.is_broken.set(false);
            link.wake_receivers();
        }
        packet
    }
}
