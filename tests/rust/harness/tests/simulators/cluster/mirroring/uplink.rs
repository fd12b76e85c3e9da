//! Connections to the centre. They keep their order, are cut now and then, and deliver what was
//! written even after its process has died or lost its leadership.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use kafka_lite::api::ApiKey;
use kafka_lite::header::RequestHeader;
use kafka_lite::primitive::EncodedFrame;
use mirror_client::ConnectionId;
use storage_segments::notify::Changes;

use super::Mirroring;
use super::runner::Runner;
use crate::cluster::faults::Moment;
use crate::cluster::scenario::ms;
use crate::cluster::world::World;

/// The longest delay of one request: longer than a failover.
pub(super) const DELAY_MAX: Duration = ms(2500);

/// The open connections of a process.
#[derive(Default)]
pub(super) struct Connections(RefCell<BTreeMap<ConnectionId, Rc<Connection>>>);

#[derive(Default)]
struct Connection {
    requests: RefCell<VecDeque<Vec<u8>>>,
    /// `None` is a reset.
    responses: RefCell<VecDeque<Option<Vec<u8>>>>,
    is_closed: Cell<bool>,
    requested: Changes,
    responded: Changes,
}

impl Connections {
    pub(super) fn close(&self, id: ConnectionId) {
        if let Some(connection) = self.0.borrow_mut().remove(&id) {
            connection.is_closed.set(true);
        }
    }
}

impl Runner {
    pub(super) fn connect(self: &Rc<Self>, id: ConnectionId) {
        let connection = Rc::new(Connection::default());
        let open = &self.connections.0;
        open.borrow_mut().insert(id, connection.clone());
        let (node, process_id) = (self.process.node, self.process.id);
        self.world
            .spawn(|world| serve(world, (node, process_id), connection.clone()));
        self.spawn(|runner| runner.receive(id, connection));
    }

    pub(super) fn send(&self, id: ConnectionId, frame: &EncodedFrame) {
        if let Some(connection) = self.connections.0.borrow().get(&id) {
            let request = frame.to_vec().split_off(size_of::<i32>());
            if is_produce(&request) {
                self.world.handle_moment(Moment::Append, self.process.node);
            }
            connection.requests.borrow_mut().push_back(request);
            connection.requested.notify();
        }
    }

    async fn receive(self: Rc<Self>, id: ConnectionId, connection: Rc<Connection>) {
        if !connection.is_closed.get() {
            self.input(|mirror, now| mirror.handle_connected(now, id));
        }
        while !connection.is_closed.get() {
            let next = connection.responses.borrow_mut().pop_front();
            match next {
                None => connection.responded.wait().await,
                Some(Some(frame)) => self.input(|mirror, now| mirror.handle_frame(now, id, frame)),
                Some(None) => {
                    self.connections.close(id);
                    self.input(|mirror, now| {
                        mirror.handle_closed(now, id, mirror_client::CloseCause::Other, "reset")
                    });
                }
            }
        }
    }
}

fn is_produce(request: &[u8]) -> bool {
    RequestHeader::decode(request).unwrap().0.key == ApiKey::Produce.code()
}

/// The centre's end of a connection.
async fn serve(world: Rc<World>, (node, process_id): (usize, u64), connection: Rc<Connection>) {
    let mirroring = Mirroring::of(&world);
    loop {
        let next = connection.requests.borrow_mut().pop_front();
        let Some(request) = next else {
            connection.requested.wait().await;
            continue;
        };
        let is_faulty = !world.is_healing.get();
        let delay = match is_faulty && is_produce(&request) && world.happens(10) {
            true => world.between_ms(0, usize::try_from(DELAY_MAX.as_millis()).unwrap()),
            false => world.between_ms(1, 30),
        };
        world.sleep(delay).await;
        let sender = mirroring.runner(node);
        let sender = sender.filter(|runner| runner.process.id == process_id);
        if is_produce(&request) && sender.is_none_or(|runner| runner.is_outdated()) {
            world.report("batches of deposed leaders", node);
        }
        let mut centre = mirroring.centre.borrow_mut();
        centre.now_ms = i64::try_from(world.now().as_millis()).unwrap();
        let response = centre.answer(&request);
        let response = response.filter(|_| !is_faulty || !world.happens(2));
        let is_reset = response.is_none();
        connection.responses.borrow_mut().push_back(response);
        connection.responded.notify();
        if is_reset {
            return;
        }
    }
}
