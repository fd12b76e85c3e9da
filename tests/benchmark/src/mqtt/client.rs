//! One MQTT 3.1.1 connection with QoS 1, as small as the benchmark needs it.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};

use rustix::net::{AddressFamily, SocketFlags, SocketType};

/// Bytes at the start of a payload: when it was sent.
const STAMP_BYTES: usize = 8;

/// A packet from the broker. Times are in µs on the crowd's clock.
pub(super) enum Event {
    /// CONNACK or SUBACK.
    Accepted,
    Acknowledged {
        due_us: u64,
    },
    Delivered {
        sent_us: u64,
    },
}

pub(super) struct Client {
    pub(super) stream: TcpStream,
    /// What it publishes to.
    pub(super) topic: String,
    next_id: u16,
    /// When each publish without PUBACK was due.
    waiting: VecDeque<u64>,
    unsent: Vec<u8>,
    unread: Vec<u8>,
}

impl Client {
    /// Connects from an address of its own, as a device does, and queues the CONNECT. On flash,
    /// Sluice takes the connections of one address for a pool that may wait for its responses.
    pub(super) fn connect(
        port: u16,
        (number, id): (usize, &str),
        is_persistent: bool,
    ) -> std::io::Result<Self> {
        let [low, high, ..] = number.to_le_bytes();
        let socket = rustix::net::socket_with(
            AddressFamily::INET,
            SocketType::STREAM,
            SocketFlags::CLOEXEC,
            None,
        )?;
        let own = SocketAddrV4::new(Ipv4Addr::new(127, 1, high, low), 0);
        rustix::net::bind(&socket, &own)?;
        rustix::net::connect(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))?;
        let stream = TcpStream::from(socket);
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let mut client = Self {
            stream,
            topic: String::new(),
            next_id: 1,
            waiting: VecDeque::new(),
            unsent: Vec::new(),
            unread: Vec::new(),
        };
        let flags = if is_persistent { 0 } else { 2 };
        // A keep alive of an hour.
        let head = [4, flags, 0x0e, 0x10];
        client.queue(0x10, &[&string("MQTT"), &head, &string(id)]);
        Ok(client)
    }

    pub(super) fn subscribe(&mut self, filter: &str) {
        self.queue(0x82, &[&[0, 1], &string(filter), &[1]]);
    }

    pub(super) fn in_flight(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn publish(&mut self, due_us: u64, now_us: u64, payload_bytes: usize) {
        let filling = vec![b'x'; payload_bytes.saturating_sub(STAMP_BYTES)];
        let (topic, id) = (string(&self.topic), self.next_id.to_be_bytes());
        self.queue(0x32, &[&topic, &id, &now_us.to_be_bytes(), &filling]);
        self.next_id = self.next_id.checked_add(1).unwrap_or(1);
        self.waiting.push_back(due_us);
    }

    /// Queues a packet below 16 KiB.
    fn queue(&mut self, first: u8, parts: &[&[u8]]) {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let [low, high] = [length & 0x7f, length >> 7].map(|one| u8::try_from(one).unwrap_or(0));
        match high {
            0 => self.unsent.extend([first, low]),
            _ => self.unsent.extend([first, low | 0x80, high]),
        }
        for part in parts {
            self.unsent.extend_from_slice(part);
        }
    }

    pub(super) fn send(&mut self) -> Result<(), String> {
        while !self.unsent.is_empty() {
            match self.stream.write(&self.unsent) {
                Ok(sent) => drop(self.unsent.drain(..sent)),
                // Windows are small: what does not fit goes with the next response.
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(format!("send: {error}")),
            }
        }
        Ok(())
    }

    /// Reads once, and queues a PUBACK for each message.
    pub(super) fn receive(
        &mut self,
        buffer: &mut [u8],
        mut handle: impl FnMut(Event),
    ) -> Result<(), String> {
        let count = match self.stream.read(buffer) {
            Ok(0) => return Err("the broker has closed a connection".to_owned()),
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(format!("receive: {error}")),
        };
        let mut unread = std::mem::take(&mut self.unread);
        unread.extend_from_slice(buffer.get(..count).unwrap_or_default());
        let mut rest = unread.as_slice();
        while let Some((first, body, after)) = split(rest) {
            let event = self.event(first, body);
            handle(event.ok_or_else(|| format!("unexpected packet {first:#x}: {body:?}"))?);
            rest = after;
        }
        let used = unread.len() - rest.len();
        unread.drain(..used);
        self.unread = unread;
        Ok(())
    }

    fn event(&mut self, first: u8, body: &[u8]) -> Option<Event> {
        match (first, body) {
            (0x20, [_, 0]) | (0x90, [_, _, 1]) => Some(Event::Accepted),
            (0x40, _) => {
                let due_us = self.waiting.pop_front()?;
                Some(Event::Acknowledged { due_us })
            }
            (0x32, [high, low, rest @ ..]) => {
                let rest = rest.get(usize::from(u16::from_be_bytes([*high, *low]))..)?;
                let (id, payload) = rest.split_first_chunk::<2>()?;
                self.queue(0x40, &[id]);
                let sent_us = u64::from_be_bytes(*payload.first_chunk::<STAMP_BYTES>()?);
                Some(Event::Delivered { sent_us })
            }
            _ => None,
        }
    }
}

fn string(text: &str) -> Vec<u8> {
    let length = u16::try_from(text.len()).unwrap_or(u16::MAX);
    [&length.to_be_bytes(), text.as_bytes()].concat()
}

/// The first byte and the body of the first packet below 16 KiB, and what follows it.
fn split(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (first, length, rest) = match bytes {
        [first, low @ 0..0x80, rest @ ..] => (first, usize::from(*low), rest),
        [first, low, high, rest @ ..] => {
            let length = usize::from(low & 0x7f) | usize::from(*high) << 7;
            (first, length, rest)
        }
        _ => return None,
    };
    let (body, after) = rest.split_at_checked(length)?;
    Some((*first, body, after))
}
