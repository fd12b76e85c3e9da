//! A broker with nothing to do, and what an idle connection costs it.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::Figures;
use crate::bare_server;
use crate::crowd;
use crate::load;
use crate::machine;
use crate::system::Running;

/// ApiVersions v0 with correlation id 7 and no client id.
const API_VERSIONS_REQUEST: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 7, 0xff, 0xff];

/// How long the processor time of the idle broker is watched.
const WATCHED: Duration = Duration::from_secs(10);

/// Silence before idle memory is measured. The broker frees its buffers at the first sweep that
/// finds no activity since the previous one, and it sweeps every 15 s.
const SILENCE: Duration = Duration::from_secs(32);

/// Records of 1 KiB that are produced and consumed before idle memory is measured.
const TRAFFIC_RECORDS: u64 = 2000;

/// Memory per connection is the slope between these counts. The first hundred or so fit into heap
/// that is already resident, and seem to cost nothing.
const CONNECTIONS_FEW: usize = 200;
pub(crate) const CONNECTIONS_MANY: usize = 1000;

pub(super) fn idle(running: &Running) -> Result<Figures, String> {
    let mut figures = Figures::new();
    // A broker that has served nobody has not yet paged in its code or grown its buffers.
    produce_and_consume(&running.bootstrap)?;
    let megabytes = |kib: u64| kib as f64 * 1024.0 / 1e6;
    let memory = machine::process(running.pid);
    figures.insert(
        "anonymous MB, after traffic",
        megabytes(memory.anonymous_kib),
    );
    figures.insert("RSS MB, after traffic", megabytes(memory.resident_kib));
    std::thread::sleep(SILENCE);
    let memory = machine::process(running.pid);
    figures.insert("anonymous MB, idle", megabytes(memory.anonymous_kib));
    figures.insert("RSS MB, idle", megabytes(memory.resident_kib));
    let connections = connect_many(running, 100)?;
    let (cpu, switches) = watch(running, || std::thread::sleep(WATCHED));
    figures.insert("CPU % with 100 idle connections", cpu);
    figures.insert("context switches/s, 100 idle connections", switches);
    drop(connections);
    load::create_topic(&running.bootstrap, "idle", 1)?;
    let consumers = crowd::idle_consumers(&running.bootstrap, "idle", 100)?;
    let (cpu, switches) = watch(running, || consumers.watch(WATCHED));
    figures.insert("CPU % with 100 idle consumers", cpu);
    figures.insert("context switches/s, 100 idle consumers", switches);
    drop(consumers);
    let bare = bare_server::idle_consumers_percent(100).map_err(|error| error.to_string())?;
    figures.insert("CPU % of a bare server, 100 idle consumers", bare);
    Ok(figures)
}

pub(super) fn connections(running: &Running) -> Result<Figures, String> {
    let resident_kib = || machine::process(running.pid).resident_kib as f64;
    let _few = connect_many(running, CONNECTIONS_FEW)?;
    let before_kib = resident_kib();
    let more = connect_many(running, CONNECTIONS_MANY - CONNECTIONS_FEW)?;
    let slope = (resident_kib() - before_kib) / more.len() as f64;
    Ok(Figures::from([("KiB per idle connection", slope)]))
}

fn produce_and_consume(bootstrap: &str) -> Result<(), String> {
    load::create_topic(bootstrap, "traffic", 1)?;
    load::lone_batches(bootstrap, "traffic", 1024, TRAFFIC_RECORDS)?;
    let limit = Duration::from_secs(60);
    let read = load::read_back(bootstrap, "traffic", 1, TRAFFIC_RECORDS, limit)?.records;
    if read == TRAFFIC_RECORDS {
        return Ok(());
    }
    Err(format!("{read} of {TRAFFIC_RECORDS} records were consumed"))
}

/// Opens `count` idle connections and gives the broker time to finish with them.
fn connect_many(running: &Running, count: usize) -> Result<Vec<TcpStream>, String> {
    let connect = |number| {
        connect_and_greet(&running.bootstrap)
            .map_err(|error| format!("connection {number} of {count} failed: {error}"))
    };
    let connections = (1..=count).map(connect).collect();
    std::thread::sleep(Duration::from_millis(500));
    connections
}

/// Per cent of a core and context switches per second of the broker while `wait` runs.
fn watch(running: &Running, wait: impl FnOnce()) -> (f64, f64) {
    let start = machine::process(running.pid);
    wait();
    let end = machine::process(running.pid);
    let seconds = WATCHED.as_secs_f64();
    let cpu_us = end.cpu_us.saturating_sub(start.cpu_us) as f64;
    let switches = end.context_switches.saturating_sub(start.context_switches) as f64;
    (cpu_us / seconds / 10_000.0, switches / seconds)
}

/// A connection that has spoken once, as a client that waits does.
fn connect_and_greet(bootstrap: &str) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(bootstrap)?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(&API_VERSIONS_REQUEST)?;
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut answer = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut answer)?;
    Ok(stream)
}
