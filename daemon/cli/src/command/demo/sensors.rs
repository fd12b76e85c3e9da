//! The sensors of the demonstration: machines that report a temperature, with acks of all.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use daemon_client::limits::BATCH_BYTES_MAX;
use daemon_client::produce::{ProduceOptions, Producer};
use daemon_client::{ClientError, Cluster};
use daemon_config::address::Address;
use kafka_lite::partitioner::partition_of;
use kafka_lite::record_batch::Compression;

use super::TOPIC;
use super::mqtt_sensors::{Publisher, WINDOW};
use crate::command::time::now_ms;

/// Machines that report.
pub(super) const MACHINES: u64 = 12;

/// Time between two rounds.
const ROUND: Duration = Duration::from_millis(100);

/// Time that the gateway may take to store a round.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Running sensors.
#[derive(Debug)]
pub(super) struct Sensors {
    counters: Arc<Counters>,
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<(), ClientError>>>,
}

#[derive(Debug, Default)]
struct Counters {
    acknowledged: AtomicU64,
    longest_wait_ms: AtomicU64,
}

impl Sensors {
    /// Starts them: so many records per second to the gateway.
    pub(super) fn start(brokers: Vec<Address>, per_second: u32) -> std::io::Result<Self> {
        Self::spawn(move |counters, is_over| report(&brokers, per_second, counters, is_over))
    }

    /// Starts sensors that publish to these MQTT listeners.
    pub(super) fn start_mqtt(addresses: Vec<String>, per_second: u32) -> std::io::Result<Self> {
        Self::spawn(move |counters, is_over| publish(addresses, per_second, counters, is_over))
    }

    fn spawn(
        run: impl FnOnce(&Counters, &AtomicBool) -> Result<(), ClientError> + Send + 'static,
    ) -> std::io::Result<Self> {
        let counters = Arc::new(Counters::default());
        let is_over = Arc::new(AtomicBool::new(false));
        let (count, over) = (Arc::clone(&counters), Arc::clone(&is_over));
        let thread = thread::Builder::new()
            .name("sensors".to_owned())
            .spawn(move || run(&count, &over))?;
        Ok(Self {
            counters,
            is_over,
            thread: Some(thread),
        })
    }

    /// Records that the gateway has acknowledged.
    pub(super) fn acknowledged(&self) -> u64 {
        self.counters.acknowledged.load(Ordering::SeqCst)
    }

    /// The longest wait for an acknowledgement that has ended since the last call.
    pub(super) fn take_longest_wait_ms(&self) -> u64 {
        self.counters.longest_wait_ms.swap(0, Ordering::SeqCst)
    }

    /// Stops them, or finds out why they have stopped; later calls do nothing.
    pub(super) fn stop(&mut self) -> Result<(), ClientError> {
        self.is_over.store(true, Ordering::SeqCst);
        let Some(thread) = self.thread.take() else {
            return Ok(());
        };
        let died = || ClientError::Other("the sensor thread failed".to_owned());
        thread.join().map_err(|_panic| died())?
    }

    /// Whether they have stopped by themselves.
    pub(super) fn have_failed(&self) -> bool {
        let ended = self.thread.as_ref().is_some_and(JoinHandle::is_finished);
        ended && !self.is_over.load(Ordering::SeqCst)
    }
}

fn report(
    brokers: &[Address],
    per_second: u32,
    counters: &Counters,
    is_over: &AtomicBool,
) -> Result<(), ClientError> {
    let mut cluster = Cluster::connect(brokers)?;
    let topic = cluster.topic(TOPIC, true)?;
    let partitions = topic.partition_count();
    let options = ProduceOptions {
        acks: -1,
        compression: Compression::None,
        batch_bytes_max: BATCH_BYTES_MAX,
        timeout: STORE_TIMEOUT,
    };
    let mut producer = Producer::new(&mut cluster, topic, options)?;
    let started = Instant::now();
    let mut sent = 0_u64;
    while !is_over.load(Ordering::SeqCst) {
        let due = due_count(started, per_second);
        let first = sent;
        while sent < due {
            let machine = sent.rem_euclid(MACHINES);
            let key = format!("machine-{machine}");
            let value = reading(machine, sent);
            let record = (Some(key.as_bytes()), Some(value.as_bytes()));
            let partition = partition_of(key.as_bytes(), partitions);
            sent += 1;
            let room = producer.append(partition, now_ms(), record, &[])?;
            if room == daemon_client::produce::Room::Full {
                break;
            }
        }
        if sent > first {
            let sending = Instant::now();
            producer.send(&mut cluster)?;
            counters.count(sent - first, sending.elapsed());
        }
        thread::sleep(ROUND);
    }
    Ok(())
}

fn publish(
    addresses: Vec<String>,
    per_second: u32,
    counters: &Counters,
    is_over: &AtomicBool,
) -> Result<(), ClientError> {
    let (mut publisher, started) = (Publisher::new(addresses), Instant::now());
    let mut sent = 0_u64;
    while !is_over.load(Ordering::SeqCst) {
        let end = due_count(started, per_second).min(sent + WINDOW);
        let sending = Instant::now();
        publisher.publish(sent..end)?;
        counters.count(end - sent, sending.elapsed());
        if end < sent + WINDOW {
            thread::sleep(ROUND);
        }
        sent = end;
    }
    Ok(())
}

impl Counters {
    fn count(&self, acknowledged: u64, wait: Duration) {
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        self.longest_wait_ms.fetch_max(wait_ms, Ordering::SeqCst);
        self.acknowledged.fetch_add(acknowledged, Ordering::SeqCst);
    }
}

/// How many readings there have been; the first one is due at once.
fn due_count(started: Instant, per_second: u32) -> u64 {
    let elapsed_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    let thousandths = elapsed_ms.saturating_mul(u64::from(per_second));
    thousandths.div_euclid(1000).max(1)
}

/// What a machine reports: a temperature that wanders.
pub(super) fn reading(machine: u64, number: u64) -> String {
    let wander = (number.wrapping_mul(2_654_435_761) >> 8).rem_euclid(100);
    let tenths = 200 + 10 * machine + wander;
    let (degrees, tenth) = (tenths.div_euclid(10), tenths.rem_euclid(10));
    format!("{{\"machine\":{machine},\"number\":{number},\"temperature\":{degrees}.{tenth}}}")
}
