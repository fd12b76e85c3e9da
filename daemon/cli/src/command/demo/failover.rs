//! `sluice demo --nodes 3`: a cluster on this machine whose nodes are killed in turn under load.
//!
//! Half of the sensors write with acks=all and half publish with MQTT QoS 2. The cluster mirrors to
//! a centre, where a consumer checks every record. During each outage one node is down, after a
//! SIGKILL; then it restarts and catches up. The exit code is 0 only if no acknowledged record was
//! missing, duplicated or out of order.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use daemon_client::{ClientError, Cluster};
use daemon_outbound::metadata::Partition;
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
use crate::command::client::CommandError;
use crate::command::interrupt::Interrupt;
use crate::command::output::Format;

/// The ports of the nodes are taken from here. They lie below the ephemeral range, so no outgoing
/// connection takes the port of a node that is down.
const RPC_PORTS: Range<u16> = 10_000..12_000;

/// Time for all nodes to join a new cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Titles of the columns; in JSON they are lower case, with underscores.
const COLUMNS: [&str; 9] = [
    "SECONDS",
    "NODES-UP",
    "LEADER",
    "IN-SYNC",
    "ACKNOWLEDGED",
    "BY-MQTT",
    "CONSUMED",
    "DUPLICATES",
    "LONGEST-WAIT-MS",
];

/// The parts, in the order in which they end.
struct Demo {
    /// Those of Kafka, then those of MQTT.
    sensors: [Sensors; 2],
    consumer: Consumer<Tallies>,
    client: Cluster,
    /// By node id; a node that is down is missing.
    nodes: BTreeMap<i32, Broker>,
    centre: Broker,
    killed: Option<i32>,
    kill_count: usize,
    site: Site,
    directory: TemporaryDirectory,
    format: Format,
    started: Instant,
}

/// The addresses of the nodes, in the order of their ids, and the centre's.
struct Site {
    seeds: Vec<String>,
    /// A node returns at the same address, or a slow client would soon know only dead ones.
    kafka: Vec<String>,
    mqtt: Vec<String>,
    centre: SocketAddr,
}

/// What the consumer has seen of each kind of sensors.
#[derive(Debug, Default)]
struct Tallies {
    kafka: Tally,
    mqtt: Tally,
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
    let stopped = demo.sensors.each_mut().map(Sensors::stop);
    played?;
    stopped.into_iter().collect::<Result<(), _>>()?;
    demo.drain(interrupt)?;
    let counts = demo.consumer.findings(Tallies::counts);
    let verdict = judge(demo.acknowledged(), counts, !interrupt.is_raised());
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
        let centre = Broker::start(&directory.0, "centre", "", &[])?;
        let mut seeds = free_addresses(3 * arguments.nodes)?;
        let site = Site {
            kafka: seeds.split_off(2 * arguments.nodes),
            mqtt: seeds.split_off(arguments.nodes),
            seeds,
            centre: centre.kafka,
        };
        let starting = (1..)
            .zip(&site.seeds)
            .map(|(id, _)| spawn_node(&directory.0, id, &site).map(|node| (id, node)));
        let mut nodes = BTreeMap::new();
        for (id, node) in starting.collect::<io::Result<Vec<_>>>()? {
            nodes.insert(id, node.wait()?);
        }
        let addresses: Vec<_> = nodes.values().map(|node| address(node.kafka)).collect();
        let mut client = Cluster::connect(&addresses)?;
        wait_for_brokers(&mut client, nodes.len())?;
        client.topic(TOPIC, true)?;
        let at_centre = Cluster::connect(&[address(centre.kafka)])?;
        let consumer = Consumer::start(at_centre, Tallies::take)?;
        let mqtt_rate = arguments.rate.div_euclid(2);
        Ok(Self {
            sensors: [
                Sensors::start(addresses, arguments.rate - mqtt_rate)?,
                Sensors::start_mqtt(site.mqtt.clone(), mqtt_rate)?,
            ],
            consumer,
            client,
            nodes,
            centre,
            killed: None,
            kill_count: 0,
            site,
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
            let pages = self
                .nodes
                .values()
                .map(|node| format!("http://{}/", node.admin));
            let pages = Vec::from_iter(pages).join(" ");
            let (nodes, heading) = (nodes.join(", "), COLUMNS.join("  "));
            put(&format!(
                "Kafka and MQTT sensors -> nodes {nodes} -> mirror -> centre -> consumer\n\
                 watch a node, until it is killed, at {pages}\n\
                 LEADER and IN-SYNC are those of partition 0 of the topic {TOPIC}\n{heading}\n"
            ))?;
        }
        let mut next_row = Duration::ZERO;
        let mut next_change = arguments.phase();
        while !interrupt.is_raised() {
            let elapsed = self.started.elapsed();
            if elapsed >= next_change {
                // A phase starts when its node is down or back, so a busy machine skips none.
                let is_over =
                    arguments.is_over(elapsed) && self.kill_count >= self.site.seeds.len();
                match self.killed {
                    Some(id) => self.restart(id)?,
                    None if is_over => break,
                    None => self.kill_next()?,
                }
                next_change = self.started.elapsed() + arguments.phase();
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
        while self.consumer.findings(Tallies::complete_count) < self.acknowledged()
            && !interrupt.is_raised()
            && Instant::now() < deadline
        {
            self.check()?;
            thread::sleep(LOOK_PAUSE);
        }
        Ok(())
    }

    fn acknowledged(&self) -> u64 {
        self.sensors.iter().map(Sensors::acknowledged).sum()
    }

    fn kill_next(&mut self) -> Result<(), CommandError> {
        let next = self.nodes.keys().cycle().nth(self.kill_count).copied();
        self.kill_count += 1;
        if let Some((id, node)) = next.and_then(|id| self.nodes.remove_entry(&id)) {
            node.kill().map_err(|error| other(&error))?;
            self.killed = Some(id);
            self.print_event(&format!("node {id} is killed with SIGKILL"))?;
        }
        Ok(())
    }

    fn restart(&mut self, id: i32) -> Result<(), CommandError> {
        let node = spawn_node(&self.directory.0, id, &self.site).and_then(Starting::wait);
        self.nodes.insert(id, node.map_err(|error| other(&error))?);
        self.killed = None;
        Ok(self.print_event(&format!("node {id} is back and catches up"))?)
    }

    /// Fails if a part has ended by itself.
    fn check(&mut self) -> Result<(), ClientError> {
        for sensors in self.sensors.iter_mut().filter(|one| one.have_failed()) {
            sensors.stop()?;
        }
        if let Some(fault) = self.centre.fault() {
            return Err(ClientError::Other(format!("the centre exited: {fault}")));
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
        let counts = self.consumer.findings(Tallies::counts);
        let [kafka, mqtt] = &self.sensors;
        let cells = [
            json!(self.started.elapsed().as_secs()),
            json!(self.nodes.len()),
            json!(partition.as_ref().and_then(|one| one.leader)),
            json!(partition.map_or(0, |one| one.in_sync_replicas.len())),
            json!(self.acknowledged()),
            json!(mqtt.acknowledged()),
            json!(counts.consumed),
            json!(counts.duplicates),
            json!(
                kafka
                    .take_longest_wait_ms()
                    .max(mqtt.take_longest_wait_ms())
            ),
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

impl Tallies {
    fn take(&mut self, record: &Record<'_>) {
        // The key of an MQTT message is its topic.
        match record
            .key
            .is_some_and(|key| key.starts_with(TOPIC.as_bytes()))
        {
            true => self.mqtt.take(record),
            false => self.kafka.take(record),
        }
    }

    fn complete_count(&self) -> u64 {
        self.kafka.complete_below + self.mqtt.complete_below
    }

    fn counts(&self) -> Counts {
        let (kafka, mqtt) = (self.kafka.counts, self.mqtt.counts);
        Counts {
            consumed: kafka.consumed + mqtt.consumed,
            duplicates: kafka.duplicates + mqtt.duplicates,
            out_of_order: kafka.out_of_order + mqtt.out_of_order,
            corrupt: kafka.corrupt + mqtt.corrupt,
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

fn spawn_node(directory: &Path, id: i32, site: &Site) -> io::Result<Starting> {
    let own = |addresses: &[String]| {
        let found = (1..).zip(addresses).find(|(number, _)| *number == id);
        found.map_or_else(String::new, |(_, address)| address.clone())
    };
    let (rpc, kafka, mqtt) = (own(&site.seeds), own(&site.kafka), own(&site.mqtt));
    let (node_id, seeds, centre) = (id.to_string(), site.seeds.join(","), site.centre);
    let flags = [
        ["--node-id", &node_id],
        ["--rpc-listen", &rpc],
        ["--kafka-listen", &kafka],
        ["--mqtt-listen", &mqtt],
        ["--seeds", &seeds],
        ["--num-partitions", "3"],
    ];
    let config = format!(
        "mqtt.rules = \"{TOPIC}/# -> {TOPIC}\"\n\
         [[mirror]]\nname = \"centre\"\nsite = \"site\"\nbootstrap = [\"{centre}\"]\n\
         target = \"{{topic}}\"\n\
         topics = [\"{TOPIC}\"]\nlinger.ms = 200\n"
    );
    Broker::spawn(
        directory,
        &format!("node-{id}"),
        &config,
        flags.as_flattened(),
    )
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
