//! Sensors that publish with MQTT 3.1.1 and QoS 2, and turn to another node when theirs fails.
//!
//! As the protocol demands of a client with a session, they repeat the last step of every
//! unfinished message after they reconnect.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use daemon_client::ClientError;
use kafka_lite::order::CollectByInsert;

use super::TOPIC;
use super::sensors::{MACHINES, reading};

/// Messages that are unfinished at once; a broker takes 1,024.
pub(super) const WINDOW: u64 = 500;

/// Time for the cluster to store a window, over as many connections as it takes.
const STORE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for a node to respond. Then the next one is tried.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause before the next node is tried.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// The client `sensors`, with a persistent session and no keep alive.
const CONNECT: &[u8] = b"\x10\x13\0\x04MQTT\x04\0\0\0\0\x07sensors";

// First bytes of packets.
const CONNACK: u8 = 0x20;
const PUBLISH: u8 = 0x34;
const PUBLISH_AGAIN: u8 = 0x3c;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;

/// One client of a cluster.
pub(super) struct Publisher {
    addresses: Vec<String>,
    attempts: usize,
    connection: Option<BufReader<TcpStream>>,
}

/// The step that a message has reached.
#[derive(Clone, Copy)]
enum Step {
    New(u64),
    Published(u64),
    Released,
}

impl Publisher {
    /// A client of these MQTT listeners; it connects with its first message.
    pub(super) fn new(addresses: Vec<String>) -> Self {
        Self {
            addresses,
            attempts: 0,
            connection: None,
        }
    }

    /// Stores the readings with these numbers, at most [`WINDOW`].
    pub(super) fn publish(&mut self, numbers: std::ops::Range<u64>) -> Result<(), ClientError> {
        let mut unfinished = (1..=u16::MAX)
            .zip(numbers.map(Step::New))
            .collect_by_insert();
        let deadline = Instant::now() + STORE_TIMEOUT;
        while let Err(error) = self.exchange(&mut unfinished) {
            if Instant::now() >= deadline {
                let line = format!("no node has stored the MQTT messages: {error}");
                return Err(ClientError::Other(line));
            }
            thread::sleep(RECONNECT_PAUSE);
        }
        Ok(())
    }

    fn exchange(&mut self, unfinished: &mut BTreeMap<u16, Step>) -> io::Result<()> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect()?,
        };
        let mut packets = Vec::new();
        for (id, step) in unfinished.iter_mut() {
            match *step {
                Step::New(number) => {
                    packets.extend(publish_packet(PUBLISH, *id, number)?);
                    *step = Step::Published(number);
                }
                Step::Published(number) => {
                    packets.extend(publish_packet(PUBLISH_AGAIN, *id, number)?);
                }
                Step::Released => packets.extend(release_packet(*id)),
            }
        }
        connection.get_mut().write_all(&packets)?;
        while !unfinished.is_empty() {
            match read_packet(&mut connection)? {
                (PUBREC, id) => {
                    unfinished.insert(id, Step::Released);
                    connection.get_mut().write_all(&release_packet(id))?;
                }
                (PUBCOMP, id) => drop(unfinished.remove(&id)),
                (first, _) => return Err(io::Error::other(format!("packet {first:#x}"))),
            }
        }
        self.connection = Some(connection);
        Ok(())
    }

    fn connect(&mut self) -> io::Result<BufReader<TcpStream>> {
        let address = self.addresses.iter().cycle().nth(self.attempts);
        self.attempts += 1;
        let mut socket = TcpStream::connect(address.map_or("", String::as_str))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        socket.write_all(CONNECT)?;
        let mut connection = BufReader::new(socket);
        match read_packet(&mut connection)? {
            // Without or with a session, and accepted.
            (CONNACK, 0 | 0x100) => Ok(connection),
            _ => Err(io::Error::other("CONNECT was refused")),
        }
    }
}

/// A reading is short enough for a length of one byte.
fn publish_packet(first: u8, id: u16, number: u64) -> io::Result<Vec<u8>> {
    let machine = number.rem_euclid(MACHINES);
    let (topic, payload) = (format!("{TOPIC}/{machine}"), reading(machine, number));
    let short = |length: usize| i8::try_from(length).map_err(io::Error::other);
    let length = short(topic.len() + payload.len() + 4)?.cast_unsigned();
    let head = [first, length, 0, short(topic.len())?.cast_unsigned()];
    let parts: [&[u8]; 4] = [
        &head,
        topic.as_bytes(),
        &id.to_be_bytes(),
        payload.as_bytes(),
    ];
    Ok(parts.concat())
}

fn release_packet(id: u16) -> [u8; 4] {
    let [high, low] = id.to_be_bytes();
    [PUBREL, 2, high, low]
}

/// The first byte and the body. Every packet to a publisher has four bytes.
fn read_packet(connection: &mut impl Read) -> io::Result<(u8, u16)> {
    let mut packet = [0; 4];
    connection.read_exact(&mut packet)?;
    let [first, _length, high, low] = packet;
    Ok((first, u16::from_be_bytes([high, low])))
}
