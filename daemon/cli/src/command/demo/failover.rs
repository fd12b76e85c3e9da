//! `sluice demo --nodes 3`: a cluster on this machine whose partition leader is killed under load.
//!
//! The sensors write with acks=all and a consumer checks every record. During each outage the
//! leader of partition 0 is down, after a SIGKILL; then it restarts and catches up. The exit code
//! is 0 only if no acknowledged record was missing, duplicated or out of order.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use kafka_lite::record_batch::Record;
use serde_json::{Value, json};

use super::broker::{Broker, Starting};
use super::consumer::Consumer;
use super::sensors::{MACHINES, Sensors};
use super::table::put;
use super::{
    DRAIN_TIMEOUT, DemoArguments, LOOK_PAUSE, ROW_PAUSE, TOPIC, TemporaryDirectory, address,
    setup_error,
};
use crate::client::cluster::Partition;
use crate::client::{ClientError, Cluster};
use crate::command::client::CommandError;
use crate::command::interrupt::Interrupt;
use crate::command::output::Format;

/// RPC ports are taken from here. They lie below the ephemeral range, so that no outgoing
/// connection takes the port of a node that is down.
const RPC_PORTS: Range<u16> = 10_000..12_000;

/// Time for all nodes to join a new cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Titles of the columns; in JSON they are lower case, with underscores.
const COLUMNS: [&str; 8] = [
    "SECONDS",
    "NODES-UP",
    "LEADER",
    "IN-SYNC",
    "ACKNOWLEDGED",
    "CONSUMED",
    "DUPLICATES",
    "LONGEST-WAIT-MS",
];

/// The parts, in the order in which they end.
struct Demo {
    sensors: Sensors,
    consumer: Consumer<Tally>,
    client: Cluster,
    /// By node id; a node that is down is missing.
    nodes: BTreeMap<i32, Broker>,
    killed: Option<i32>,
    seeds: Vec<String>,
    directory: TemporaryDirectory,
    format: Format,
    started: Instant,
}

/// What the consumer has seen of the records, which the sensors number from 0.
#[derive(Debug, Default)]
struct Tally {
    /// Every number below this one has arrived.
    complete_below: u64,
    above: BTreeSet<u64>,
    latest_by_machine: BTreeMap<u64, u64>,
    counts: Counts,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    consumed: u64,
    duplicates: u64,
    out_of_order: u64,
    corrupt: u64,
}

/// Runs the demo until its time is over or a signal arrives.
pub(super) fn run(arguments: &DemoArguments, interrupt: &Interrupt) -> Result<(), CommandError> {
    let mut demo = Demo::start(arguments).map_err(setup_error)?;
    let played = demo.play(arguments, interrupt);
    let stopped = demo.sensors.stop();
    played?;
    stopped?;
    demo.drain(interrupt)?;
    let counts = demo.consumer.findings(|tally| tally.counts);
    let verdict = judge(demo.sensors.acknowledged(), counts, !interrupt.is_raised());
    demo.print_row()?;
    match (&verdict, demo.format) {
        (Ok(line), Format::Text) => put(&format!("{line}\n"))?,
        (Err(_), Format::Text) => {}
        (Ok(line) | Err(line), Format::Json) => {
            put(&format!(
                "{}\n",
                json!({"kept": verdict.is_ok(), "verdict": line})
            ))?;
        }
    }
    Ok(verdict.map(drop).map_err(ClientError::Other)?)
}

impl Demo {
    fn start(arguments: &DemoArguments) -> Result<Self, CommandError> {
        let directory = TemporaryDirectory::make()?;
        let seeds = free_addresses(arguments.nodes)?;
        let starting = (1..)
            .zip(&seeds)
            .map(|(id, _)| spawn_node(&directory.0, id, &seeds).map(|node| (id, node)));
        let mut nodes = BTreeMap::new();
        for (id, node) in starting.collect::<io::Result<Vec<_>>>()? {
            nodes.insert(id, node.wait()?);
        }
        let addresses: Vec<_> = nodes.values().map(|node| address(node.kafka)).collect();
        let mut client = Cluster::connect(&addresses)?;
        wait_for_brokers(&mut client, nodes.len())?;
        client.topic(TOPIC, true)?;
        let consumer = Consumer::start(Cluster::connect(&addresses)?, Tally::take)?;
        Ok(Self {
            sensors: Sensors::start(addresses, arguments.rate)?,
            consumer,
            client,
            nodes,
            killed: None,
            seeds,
            directory,
            format: arguments.output,
            started: Instant::now(),
        })
    }

    fn play(
        &mut self,
        arguments: &DemoArguments,
        interrupt: &Interrupt,
    ) -> Result<(), CommandError> {
        if self.format == Format::Text {
            let nodes = self.nodes.iter();
            let nodes: Vec<_> = nodes
                .map(|(id, node)| format!("{id} at {}", node.kafka))
                .collect();
            let (nodes, heading) = (nodes.join(", "), COLUMNS.join("  "));
            put(&format!(
                "sensors -> nodes {nodes} -> consumer\n\
                 LEADER and IN-SYNC are those of partition 0 of the topic {TOPIC}\n{heading}\n"
            ))?;
        }
        let mut next_row = Duration::ZERO;
        while !interrupt.is_raised() && !arguments.is_over(self.started.elapsed()) {
            let elapsed = self.started.elapsed();
            match (arguments.is_outage(elapsed), self.killed) {
                (true, None) => self.kill_leader()?,
                (false, Some(id)) => self.restart(id)?,
                (true, Some(_)) | (false, None) => {}
            }
            if elapsed >= next_row {
                next_row = elapsed + ROW_PAUSE;
                self.print_row()?;
            }
            self.check()?;
            thread::sleep(LOOK_PAUSE);
        }
        Ok(())
    }

    /// Waits until the consumer has every acknowledged record.
    fn drain(&mut self, interrupt: &Interrupt) -> Result<(), CommandError> {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while self.consumer.findings(|tally| tally.complete_below) < self.sensors.acknowledged()
            && !interrupt.is_raised()
            && Instant::now() < deadline
        {
            self.check()?;
            thread::sleep(LOOK_PAUSE);
        }
        Ok(())
    }

    fn kill_leader(&mut self) -> Result<(), CommandError> {
        let leader = self.first_partition()?.and_then(|one| one.leader);
        if let Some((id, node)) = leader.and_then(|id| self.nodes.remove_entry(&id)) {
            node.kill().map_err(|error| other(&error))?;
            self.killed = Some(id);
            self.print_event(&format!("node {id}, the leader, is killed with SIGKILL"))?;
        }
        Ok(())
    }

    fn restart(&mut self, id: i32) -> Result<(), CommandError> {
        let node = spawn_node(&self.directory.0, id, &self.seeds).and_then(Starting::wait);
        self.nodes.insert(id, node.map_err(|error| other(&error))?);
        self.killed = None;
        Ok(self.print_event(&format!("node {id} is back and catches up"))?)
    }

    /// Fails if a part has ended by itself.
    fn check(&mut self) -> Result<(), ClientError> {
        if self.sensors.have_failed() {
            self.sensors.stop()?;
        }
        for (id, node) in &mut self.nodes {
            if let Some(fault) = node.fault() {
                return Err(ClientError::Other(format!("node {id} exited: {fault}")));
            }
        }
        self.consumer.failure().map_or(Ok(()), Err)
    }

    fn first_partition(&mut self) -> Result<Option<Partition>, ClientError> {
        let names = [TOPIC.to_owned()];
        let topics = self
            .client
            .search_idempotent(|client| client.topics(Some(&names), false))?;
        Ok(topics.first().and_then(|topic| topic.partition(0)).cloned())
    }

    fn print_row(&mut self) -> Result<(), CommandError> {
        let partition = self.first_partition()?;
        let counts = self.consumer.findings(|tally| tally.counts);
        let cells = [
            json!(self.started.elapsed().as_secs()),
            json!(self.nodes.len()),
            json!(partition.as_ref().and_then(|one| one.leader)),
            json!(partition.map_or(0, |one| one.in_sync_replicas.len())),
            json!(self.sensors.acknowledged()),
            json!(counts.consumed),
            json!(counts.duplicates),
            json!(self.sensors.take_longest_wait_ms()),
        ];
        let columns = COLUMNS.into_iter().zip(cells);
        let line = match self.format {
            Format::Json => {
                let name = |title: &str| title.to_lowercase().replace('-', "_");
                let fields = columns.map(|(title, cell)| (name(title), cell));
                Value::Object(fields.collect()).to_string()
            }
            Format::Text => {
                let texts = columns.map(|(title, cell)| {
                    let text = cell
                        .as_i64()
                        .map_or_else(|| "-".to_owned(), |one| one.to_string());
                    format!("{text:>width$}", width = title.len())
                });
                texts.collect::<Vec<_>>().join("  ")
            }
        };
        Ok(put(&format!("{line}\n"))?)
    }

    fn print_event(&self, what: &str) -> io::Result<()> {
        let seconds = self.started.elapsed().as_secs();
        match self.format {
            Format::Text => put(&format!("{seconds:>5} s  {what}\n")),
            Format::Json => put(&format!("{}\n", json!({"seconds": seconds, "event": what}))),
        }
    }
}

impl Tally {
    fn take(&mut self, record: &Record<'_>) {
        let reading = serde_json::from_slice::<Value>(record.value.unwrap_or_default());
        match reading.ok().and_then(|one| one.get("number")?.as_u64()) {
            Some(number) => self.count(number),
            None => self.counts.corrupt += 1,
        }
    }

    fn count(&mut self, number: u64) {
        if number < self.complete_below || !self.above.insert(number) {
            self.counts.duplicates += 1;
            return;
        }
        self.counts.consumed += 1;
        while self.above.remove(&self.complete_below) {
            self.complete_below += 1;
        }
        // The records of one machine have one key, and so one partition.
        let latest = self
            .latest_by_machine
            .insert(number.rem_euclid(MACHINES), number);
        self.counts.out_of_order += u64::from(latest > Some(number));
    }
}

/// The last line; an error if a promise was broken. Records may be unread unless `is_drained`.
fn judge(acknowledged: u64, counts: Counts, is_drained: bool) -> Result<String, String> {
    let unread = acknowledged.saturating_sub(counts.consumed);
    let broken = [
        (counts.duplicates, "were consumed twice"),
        (counts.out_of_order, "were out of order"),
        (counts.corrupt, "were corrupt"),
        (if is_drained { unread } else { 0 }, "are missing"),
    ];
    if let Some((count, what)) = broken.iter().find(|(count, _)| *count > 0) {
        return Err(format!("{count} of {acknowledged} records {what}"));
    }
    Ok(match unread {
        0 => format!("all {acknowledged} records were consumed, each once and in order"),
        _ => format!(
            "{} records were consumed, each once and in order; {unread} were not read yet",
            counts.consumed
        ),
    })
}

fn spawn_node(directory: &Path, id: i32, seeds: &[String]) -> io::Result<Starting> {
    let own = (1..).zip(seeds).find(|(number, _)| *number == id);
    let own = own.map_or("", |(_, address)| address.as_str());
    let (node_id, seeds) = (id.to_string(), seeds.join(","));
    let flags = [
        ["--node-id", &node_id],
        ["--rpc-listen", own],
        ["--seeds", &seeds],
        ["--num-partitions", "3"],
    ];
    Broker::spawn(directory, &format!("node-{id}"), "", flags.as_flattened())
}

/// Loopback addresses that nothing listens on. Two demos start at different ports.
fn free_addresses(count: usize) -> io::Result<Vec<String>> {
    let process_id = usize::try_from(std::process::id()).unwrap_or(0);
    let first = process_id.wrapping_mul(count).rem_euclid(RPC_PORTS.len());
    let ports = RPC_PORTS.cycle().skip(first).take(RPC_PORTS.len());
    let free = ports.filter(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok());
    let addresses: Vec<String> = free
        .take(count)
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();
    match addresses.len() == count {
        true => Ok(addresses),
        false => Err(io::Error::other(format!("no free ports in {RPC_PORTS:?}"))),
    }
}

/// A topic that is created before all nodes have joined gets too few replicas at first.
fn wait_for_brokers(client: &mut Cluster, count: usize) -> Result<(), ClientError> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        client.refresh()?;
        match client.brokers().len() {
            joined if joined >= count => return Ok(()),
            joined if Instant::now() >= deadline => {
                return Err(ClientError::Other(format!(
                    "only {joined} of {count} nodes have joined"
                )));
            }
            _ => thread::sleep(LOOK_PAUSE),
        }
    }
}

fn other(error: &io::Error) -> ClientError {
    ClientError::Other(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::{MACHINES, Tally, judge};

    fn verdict(numbers: &[u64], acknowledged: u64) -> Result<String, String> {
        let mut tally = Tally::default();
        for number in numbers {
            tally.count(*number);
        }
        judge(acknowledged, tally.counts, true)
    }

    #[test]
    fn machines_may_interleave_but_nothing_may_be_lost_repeated_or_reordered() {
        assert!(verdict(&[1, 0, 2], 3).unwrap().starts_with("all 3"));
        assert!(
            verdict(&[0, 2], 3)
                .unwrap_err()
                .contains("1 of 3 records are missing")
        );
        assert!(verdict(&[0, 1, 0], 2).unwrap_err().contains("twice"));
        assert!(verdict(&[2, 2], 3).unwrap_err().contains("twice"));
        assert!(
            verdict(&[MACHINES, 0], 2)
                .unwrap_err()
                .contains("out of order")
        );
    }
}
