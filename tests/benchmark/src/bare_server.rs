//! The processor time that a durable acknowledgement costs at least: one thread that takes a
//! request from a connection, writes it to the disk, and answers. And what idle consumers cost at
//! least: one thread that reads their fetches and answers them.
//!
//! Why               microseconds depend on the processor, on what the host gives of it, and on the
//!                   file system. A broker makes the same system calls beside its own work, so how
//!                   many times a bare server's time it takes depends on the broker.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use crate::raw_write::{BLOCK_BYTES, open_durable};

/// Bytes of the file that is written over and over.
const FILE_BYTES: usize = 16 << 20;

/// Bytes of an answer: about a Produce response with one partition.
const ANSWER_BYTES: usize = 64;

/// Bytes of a request that stands for batches: what librdkafka puts into one at most.
pub(crate) const BATCHED_BYTES: usize = 1 << 20;

/// How long it is measured.
const DURATION: Duration = Duration::from_secs(1);

/// How long a fetch without news waits: the default of every client.
const FETCH_WAIT: Duration = Duration::from_millis(500);

/// Fetches of each idle consumer that are measured.
const FETCHES: u32 = 8;

/// Processor time for each `record_bytes` in microseconds, user and system, when requests of
/// `request_bytes` come one at a time.
///
/// # Errors
/// A sentence: the disk takes no direct writes, or there is no loopback.
pub(crate) fn cpu_us_per_record(
    directory: &Path,
    record_bytes: usize,
    request_bytes: usize,
) -> Result<f64, String> {
    let path = directory.join("bare-server");
    let request_us = std::fs::write(&path, vec![0xa5_u8; FILE_BYTES])
        .and_then(|()| measure(&path, request_bytes));
    drop(std::fs::remove_file(&path));
    let request_us = request_us.map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(request_us * record_bytes as f64 / request_bytes as f64)
}

fn measure(path: &Path, request_bytes: usize) -> std::io::Result<f64> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let client = TcpStream::connect(listener.local_addr()?)?;
    let (connection, _) = listener.accept()?;
    std::thread::scope(|scope| {
        let server = scope.spawn(|| serve(connection, path, request_bytes));
        let asked = ask(client, request_bytes);
        let panicked = |_| Err(std::io::Error::other("the bare server panicked"));
        // First the server's: without it the other side only sees a connection end.
        let request_us = server.join().unwrap_or_else(panicked)?;
        asked?;
        Ok(request_us)
    })
}

/// Sends requests until the time is up; then the connection ends.
fn ask(mut client: TcpStream, request_bytes: usize) -> std::io::Result<()> {
    client.set_nodelay(true)?;
    let request = vec![0x5a_u8; request_bytes];
    let start = Instant::now();
    while start.elapsed() < DURATION {
        client.write_all(&request)?;
        client.read_exact(&mut [0; ANSWER_BYTES])?;
    }
    Ok(())
}

/// Answers until the connection ends; returns the time of this thread for each request.
fn serve(mut connection: TcpStream, path: &Path, request_bytes: usize) -> std::io::Result<f64> {
    connection.set_nodelay(true)?;
    let file = open_durable(path)?;
    // What made the file is not part of what is measured.
    file.sync_all()?;
    let mut memory = vec![0_u8; request_bytes.next_multiple_of(BLOCK_BYTES) + BLOCK_BYTES];
    let first = memory.as_ptr().align_offset(BLOCK_BYTES);
    let length = memory.len() - BLOCK_BYTES;
    let blocks = memory
        .get_mut(first..first + length)
        .ok_or(std::io::ErrorKind::InvalidInput)?;
    let (mut requests, mut position) = (0_u32, 0);
    let begun_us = thread_cpu_us();
    while connection
        .read_exact(blocks.split_at_mut(request_bytes).0)
        .is_ok()
    {
        file.write_all_at(blocks, position as u64)?;
        connection.write_all(&[0; ANSWER_BYTES])?;
        requests += 1;
        position = (position + length) % (FILE_BYTES - length);
        position -= position % BLOCK_BYTES;
    }
    Ok((thread_cpu_us() - begun_us) / f64::from(requests.max(1)))
}

/// Per cent of a core for `count` consumers without news, each a thread as in a client. The server
/// has it as easy as can be: it wakes once for all of them, and looks at no byte.
///
/// # Errors
/// There is no loopback.
pub(crate) fn idle_consumers_percent(count: usize) -> std::io::Result<f64> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut connections = Vec::new();
    for _ in 0..count {
        let mut client = TcpStream::connect(listener.local_addr()?)?;
        connections.push(listener.accept()?.0);
        // Ends with its connection.
        std::thread::spawn(move || {
            let mut frame = [0; ANSWER_BYTES];
            while client.write_all(&frame).is_ok() && client.read_exact(&mut frame).is_ok() {}
        });
    }
    let (start, begun_us) = (Instant::now(), thread_cpu_us());
    for _ in 0..FETCHES {
        std::thread::sleep(FETCH_WAIT);
        for connection in &mut connections {
            connection.read_exact(&mut [0; ANSWER_BYTES])?;
            connection.write_all(&[0; ANSWER_BYTES])?;
        }
    }
    Ok((thread_cpu_us() - begun_us) / start.elapsed().as_secs_f64() / 10_000.0)
}

/// User and system time of this thread in microseconds.
fn thread_cpu_us() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}
