//! Clients that do not take their answers.
//!
//! What it is        one task per shard. It looks again and again at the connections whose socket
//!                   is full and closes those whose client has taken nothing for too long: what
//!                   they asked for holds memory that others need. It looks for `crowding` and
//!                   at the memory of the process too.
//! What it is not    a bound of speed: a client that takes one byte between two looks stays.
//! Invariant         time counts in looks, so that a process that was stopped or a clock that jumps
//!                   closes no client that is still there.

use std::rc::Rc;

use daemon_access::limits::EOF_GRACE;
use daemon_node::shard::Shard;
use daemon_runtime::sys::socket::{self, PeerEnd};
use daemon_runtime::task;
use kafka_lite::api::ApiKey;

use super::Connection;
use super::crowding::{Crowding, give_way};
use crate::KafkaService;
use crate::limits::{ANSWER_LOOK_INTERVAL, ANSWER_LOOKS_MAX, ANSWER_LOOKS_MAX_CROWDED};
use crate::refusals;

/// A write that waits for its socket.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stall {
    /// What the client had not acknowledged at the last look, in bytes.
    left_bytes: Option<u32>,
    looks: u32,
}

impl Stall {
    /// Takes a look and returns how many in a row have seen no progress. While the write waits
    /// nothing is added, so that another count is progress.
    fn look(&mut self, left_bytes: u32) -> u32 {
        match self.left_bytes.replace(left_bytes) == Some(left_bytes) {
            true => self.looks += 1,
            false => self.looks = 0,
        }
        self.looks
    }
}

/// Looks after the connections of a shard as long as the shard lives.
pub(crate) async fn end_stalled_connections(shard: Rc<Shard>) {
    let mut crowding = Crowding::default();
    loop {
        task::sleep(ANSWER_LOOK_INTERVAL).await;
        shard.look_at_memory();
        daemon_access::inflow::review(&shard);
        let looks_max = match shard.budgets().are_answers_waited_for() {
            true => ANSWER_LOOKS_MAX_CROWDED,
            false => ANSWER_LOOKS_MAX.div_ceil(shard.config().timeout_divisor()),
        };
        let crowded_looks = crowding.look(shard.budgets());
        let connections = shard.service::<KafkaService>().connections();
        for connection in &connections {
            connection.end_stalled(looks_max);
            connection.end_deserted();
            connection.end_silent_frame(crowded_looks > 0);
        }
        if crowded_looks > 0 {
            give_way(&connections, shard.budgets(), crowded_looks);
        }
    }
}

impl Connection {
    /// Closes a connection that has stopped inside a large frame, as after its client's power
    /// failed. MQTT and HTTP clients need the same memory, and not all of them can wait for it.
    fn end_silent_frame(&self, is_crowded: bool) {
        if self.frame_since.get().is_none() || self.is_closed() {
            return;
        }
        let checks_max = match is_crowded {
            true => ANSWER_LOOKS_MAX_CROWDED,
            false => ANSWER_LOOKS_MAX,
        };
        if self.silent_checks.replace(self.silent_checks.get() + 1) >= checks_max {
            refusals::SLOW_REQUEST.reached(format_args!("client {}", self.peer()));
            self.close("timeout reading a request");
        }
    }

    /// Closes a connection whose client has gone while requests queue behind one that may wait for
    /// minutes: the reader, if it waits for room, does not see that.
    fn end_deserted(&self) {
        let answers = self.answers.borrow();
        let (Some(first), Some(descriptor)) = (answers.slots.front(), self.descriptor.get()) else {
            return;
        };
        let may_wait = matches!(
            first.key,
            ApiKey::Fetch | ApiKey::JoinGroup | ApiKey::SyncGroup
        );
        if !may_wait || answers.slots.len() == 1 {
            return;
        }
        let is_deserted = match socket::peer_end(descriptor) {
            None => false,
            Some(PeerEnd::Finished) => self.last_active().elapsed() > EOF_GRACE,
            Some(PeerEnd::Reset) => true,
        };
        if is_deserted {
            self.close("client disconnected during backpressure");
        }
    }

    /// Takes a look at a connection whose socket is full, and closes it when its client has taken
    /// nothing for `looks_max` looks.
    fn end_stalled(&self, looks_max: u32) {
        let (Some(mut stall), Some(descriptor)) = (self.stall.get(), self.descriptor.get()) else {
            return;
        };
        let Some(left_bytes) = socket::unacknowledged_bytes(descriptor) else {
            return;
        };
        let looks = stall.look(left_bytes);
        self.stall.set(Some(stall));
        if looks < looks_max || self.is_closed() {
            return;
        }
        let seconds = (ANSWER_LOOK_INTERVAL * looks).as_secs();
        let peer = self.peer();
        refusals::UNREAD_RESPONSES.reached(format_args!(
            "client {peer}, {left_bytes} bytes unread for {seconds} s"
        ));
        socket::drop_unsent_at_close(descriptor);
        self.close("timeout waiting for the client to read its responses");
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsRawFd;

    use super::*;

    /// A connection whose socket is full, and its client.
    fn stalled() -> (Rc<Connection>, TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (served, peer) = listener.accept().unwrap();
        let piece = vec![0; 1 << 20];
        let fill =
            || socket::try_send(served.as_raw_fd(), &[std::io::IoSlice::new(&piece)]).is_ok();
        while fill() {
            while fill() {}
            // The kernel hands on what it has got.
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        let connection = Connection::new(1, peer, served.as_raw_fd());
        connection.stall.set(Some(Stall::default()));
        (connection, served, client)
    }

    #[test]
    fn a_client_that_takes_nothing_is_closed_at_the_last_look() {
        let (connection, _served, _client) = stalled();
        // The first look only learns what is there.
        for look in 0..=3 {
            assert!(!connection.is_closed(), "closed before look {look}");
            connection.end_stalled(3);
        }
        assert!(connection.is_closed());
    }

    #[test]
    fn a_client_that_takes_something_between_two_looks_stays() {
        let (connection, _served, mut client) = stalled();
        let mut taken = vec![0; 1 << 20];
        let before = socket::unacknowledged_bytes(connection.descriptor.get().unwrap());
        connection.end_stalled(1_000);
        while socket::unacknowledged_bytes(connection.descriptor.get().unwrap()) == before {
            client.read_exact(&mut taken).unwrap();
        }
        connection.end_stalled(1);
        assert!(!connection.is_closed());
    }

    #[test]
    fn a_writer_that_does_not_wait_is_never_looked_at() {
        let (connection, _served, _client) = stalled();
        connection.stall.set(None);
        (0..9).for_each(|_| connection.end_stalled(1));
        assert!(!connection.is_closed());
    }

    #[test]
    fn progress_begins_the_count_anew() {
        let mut stall = Stall::default();
        let seen = [900, 900, 900, 899, 899, 899].map(|left_bytes| stall.look(left_bytes));
        assert_eq!(seen, [0, 1, 2, 0, 1, 2]);
    }
}
