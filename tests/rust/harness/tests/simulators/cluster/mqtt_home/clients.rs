//! Clients with persistent sessions and wills. They reuse few packet identifiers, lose their
//! connections at any step, and also connect to homes that have been replaced.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::Mqtt;
use super::connection::{Connection, Request, Response};
use super::history::{History, Reading};
use crate::cluster::scenario::ms;
use crate::cluster::world::World;

const CLIENTS: usize = 4;
const WINDOW: u16 = 4;

#[derive(Default)]
pub(super) struct Client {
    number: usize,
    next_reading: Cell<u32>,
    /// The last packet for each identifier in use, in the order of the publishes.
    in_flight: RefCell<Vec<(u16, Request)>>,
    has_session: Cell<bool>,
    /// The connection, once it has its CONNACK.
    connected: Cell<Option<u64>>,
    has_vanished: Cell<bool>,
}

pub(super) fn start(world: &Rc<World>) -> Vec<Rc<Client>> {
    let start = |number| {
        let client = Rc::new(Client {
            number,
            ..Client::default()
        });
        world.spawn(|world| client.clone().run(world));
        client
    };
    (0..CLIENTS).map(start).collect()
}

impl Client {
    pub(super) fn idle_connection(&self) -> Option<u64> {
        self.connected
            .get()
            .filter(|_| self.in_flight.borrow().is_empty())
    }

    /// It leaves without DISCONNECT and never returns.
    pub(super) fn vanish(&self) {
        self.has_vanished.set(true);
    }

    async fn run(self: Rc<Self>, world: Rc<World>) {
        while !self.has_vanished.get() {
            let services = (0..world.nodes.len()).filter_map(|node| Mqtt::of(&world).service(node));
            let homes = Vec::from_iter(services.filter(|one| one.is_reachable()));
            if !homes.is_empty() {
                let connection = Connection::open(world.choose(&homes), self.number);
                self.talk(&world, &connection).await;
                self.connected.set(None);
                connection.abandon(world.spread_ms(2000));
            }
            world.sleep(ms(10) + world.spread_ms(500)).await;
        }
    }

    async fn talk(&self, world: &World, connection: &Connection) {
        let mut heard_at = world.now();
        loop {
            world.sleep(world.between_ms(5, 80)).await;
            let is_healing = world.is_healing.get();
            let is_lost = !is_healing && (world.happens(2) || world.now() > heard_at + ms(3000));
            if is_lost || connection.is_reset() || self.has_vanished.get() {
                return;
            }
            for response in connection.responses.take() {
                heard_at = world.now();
                world.note(format_args!(
                    "client {} on {}: {response:?}",
                    self.number, connection.id
                ));
                self.handle_response(world, connection, response);
            }
            if self.connected.get().is_some() && world.is_loaded.get() {
                self.publish(world, connection);
            }
        }
    }

    fn publish(&self, world: &World, connection: &Connection) {
        let mut in_flight = self.in_flight.borrow_mut();
        for packet_id in 1..=WINDOW {
            if in_flight.iter().all(|(used, _)| *used != packet_id) && world.happens(50) {
                let request = Request::Publish(Reading {
                    client: self.number,
                    number: self.next_reading.replace(self.next_reading.get() + 1),
                    is_exact: world.happens(if self.number == 0 { 10 } else { 75 }),
                });
                in_flight.push((packet_id, request));
                connection.send(packet_id, request);
            }
        }
    }

    fn handle_response(&self, world: &World, connection: &Connection, response: Response) {
        let mut in_flight = self.in_flight.borrow_mut();
        let ended = match response {
            Response::Connected { is_present } => {
                let had_session = self.has_session.replace(true);
                assert!(
                    is_present || !had_session,
                    "[lost session] client {}",
                    self.number
                );
                self.connected.set(Some(connection.id));
                return in_flight
                    .iter()
                    .for_each(|(id, request)| connection.send(*id, *request));
            }
            Response::Acknowledged(packet_id, reason) => {
                let (_, request) = in_flight.iter_mut().find(|one| one.0 == packet_id).unwrap();
                let Request::Publish(reading) = *request else {
                    panic!("[acknowledgement] a second one for {packet_id}");
                };
                History::of(world).check_acknowledged(reading, !reason.is_error());
                world.count("acknowledged messages");
                if reading.is_exact && !reason.is_error() {
                    *request = Request::Release;
                    return connection.send(packet_id, Request::Release);
                }
                packet_id
            }
            Response::Completed(packet_id) => packet_id,
        };
        in_flight.retain(|(packet_id, _)| *packet_id != ended);
    }
}
