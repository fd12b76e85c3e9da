//! Durable writes of the disk itself, without any broker: what a durable acknowledgement costs at
//! least, and how many bytes in a second can be acknowledged at most.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use daemon_runtime::io::probe::needed_flush;
use daemon_runtime::sys::memory::prefer_huge_pages;
use hdrhistogram::Histogram;
use rustix::fs::{FallocateFlags, OFlags, fallocate};

use crate::load::micros;

/// Bytes of one write.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// Blocks of the file that is written over and over.
const BLOCKS: usize = 1024;

/// Bytes of a large write: one request to the device when its memory lies in one piece.
const LARGE_BYTES: usize = 1 << 20;

/// Large writes that are under way at once, each to a file of its own.
const LARGE_WRITERS: usize = 4;

/// Blocks of such a file: reserved and never written before, as those of a log are.
const LARGE_FILE_BYTES: u64 = 1 << 30;

/// Physical memory in one piece begins at a multiple of this.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Median of writes of 4 KiB with O_DIRECT and O_DSYNC, one each millisecond, in microseconds.
///
/// # Errors
/// A sentence: the disk takes no direct writes.
pub(crate) fn paced_median_us(directory: &Path, duration: Duration) -> Result<f64, String> {
    let path = directory.join("raw-write");
    let result = measure(&path, duration);
    drop(std::fs::remove_file(&path));
    result.map_err(|error| format!("{}: {error}", path.display()))
}

fn measure(path: &Path, duration: Duration) -> std::io::Result<f64> {
    std::fs::write(path, vec![0xa5_u8; BLOCK_BYTES * BLOCKS])?;
    let file = open_durable(path)?;
    file.sync_all()?;
    let memory = vec![0x5a_u8; 2 * BLOCK_BYTES];
    let first = memory.as_ptr().align_offset(BLOCK_BYTES);
    let block = memory
        .get(first..first + BLOCK_BYTES)
        .ok_or(std::io::ErrorKind::InvalidInput)?;
    let mut times = Histogram::<u64>::new_with_bounds(1, 60_000_000, 3)
        .map_err(|error| std::io::Error::other(error.to_string()))?;
    let start = Instant::now();
    for number in 0_u32.. {
        let due = Duration::from_millis(u64::from(number));
        if due >= duration {
            break;
        }
        if let Some(left) = due.checked_sub(start.elapsed()) {
            std::thread::sleep(left);
        }
        let position = u64::from(number) % (BLOCKS as u64) * (BLOCK_BYTES as u64);
        let begun = Instant::now();
        file.write_all_at(block, position)?;
        times.saturating_record(micros(begun.elapsed()).max(1));
    }
    Ok(times.value_at_quantile(0.5) as f64)
}

/// Megabytes that the disk makes durable in a second: writes of 1 MiB with O_DIRECT and O_DSYNC,
/// four at a time, for `duration` or until 4 GiB are written.
///
/// # Errors
/// A sentence: the disk takes no direct writes, or is full.
pub(crate) fn megabytes_per_second(directory: &Path, duration: Duration) -> Result<f64, String> {
    let paths: Vec<_> = (0..LARGE_WRITERS)
        .map(|number| directory.join(format!("raw-write-{number}")))
        .collect();
    let start = Instant::now();
    let written: std::io::Result<u64> = std::thread::scope(|scope| {
        let writers: Vec<_> = paths
            .iter()
            .map(|path| scope.spawn(move || fill_file(path, duration)))
            .collect();
        let results = writers.into_iter().map(|writer| {
            let panicked = |_| Err(std::io::Error::other("a writer panicked"));
            writer.join().unwrap_or_else(panicked)
        });
        results.sum()
    });
    let seconds = start.elapsed().as_secs_f64();
    for path in &paths {
        drop(std::fs::remove_file(path));
    }
    let written = written.map_err(|error| format!("{}: {error}", directory.display()))?;
    Ok(written as f64 / seconds / 1e6)
}

/// Writes the blocks of a new file one after the other; returns the bytes written.
fn fill_file(path: &Path, duration: Duration) -> std::io::Result<u64> {
    let file = File::create(path)?;
    fallocate(&file, FallocateFlags::empty(), 0, LARGE_FILE_BYTES)?;
    let file = open_durable(path)?;
    let mut memory = vec![0_u8; 2 * HUGE_PAGE_BYTES];
    prefer_huge_pages(&mut memory);
    let first = memory.as_ptr().align_offset(HUGE_PAGE_BYTES);
    let block = memory
        .get_mut(first..first + LARGE_BYTES)
        .ok_or(std::io::ErrorKind::InvalidInput)?;
    block.fill(0x5a);
    let start = Instant::now();
    let mut position = 0;
    while position < LARGE_FILE_BYTES && start.elapsed() < duration {
        file.write_all_at(block, position)?;
        position += LARGE_BYTES as u64;
    }
    Ok(position)
}

/// Opens an existing file for direct writes that are durable when they return, with what a broker
/// needs for it on this file system.
pub(crate) fn open_durable(path: &Path) -> std::io::Result<File> {
    let flags = OFlags::DIRECT | needed_flush(path).flag();
    let mut options = OpenOptions::new();
    options
        .write(true)
        .custom_flags(flags.bits().cast_signed())
        .open(path)
}
