//! A table as a file, and when to write it.
//!
//! Files are never flushed. Each table has two, and the older is overwritten only once the kernel
//! has had time to write the newer, so that a power cut leaves one intact.

use std::time::Duration;

use super::{Activity, Cursors, Page, Part};

/// In version 1, pages have no supplement.
const VERSION: u8 = 2;

/// Twice the time after which Linux writes a dirty page by default.
const WRITE_BACK_TIME: Duration = Duration::from_secs(60);

/// The average rate of writes for one table: 3.5 MB a day.
const BYTES_PER_SECOND: u64 = 40;

/// What a write costs in the file system's own structures.
const OVERHEAD_BYTES: u64 = 32 << 10;

/// How far the clients may be ahead of that rate. Unlike topics, they are not in the log.
const CLIENTS_BURST: Duration = Duration::from_secs(6 * 3600);

/// The uptime at which the topics are first written.
const TOPICS_DELAY: Duration = Duration::from_secs(600);

/// The state of the two files of one table.
#[derive(Debug)]
pub struct Saver {
    part: Part,
    /// Its lowest bit names the file.
    generation: u64,
    /// When the file of that generation was last written, if it is complete.
    written_at: Option<Duration>,
    saved_changes: u64,
    /// When the writes so far are within the rate.
    paid_at: Duration,
}

/// The generation, the version and the pages of an intact file.
fn open(file: &[u8]) -> Option<(u64, u8, &[u8])> {
    let (body, checksum) = file.split_last_chunk()?;
    let (version, rest) = body.split_first()?;
    let (generation, pages) = rest.split_first_chunk()?;
    let is_intact = crc32c::crc32c(body) == u32::from_be_bytes(*checksum);
    let is_readable = is_intact && (1..=VERSION).contains(version);
    is_readable.then_some((u64::from_be_bytes(*generation), *version, pages))
}

impl Saver {
    /// Merges the newest intact one of `files` into the table. Also returns whether there was one.
    pub fn load(
        activity: &mut Activity,
        part: Part,
        files: &[Vec<u8>],
        (now, now_ms): (Duration, i64),
    ) -> (Self, bool) {
        let newest = files.iter().filter_map(|file| open(file)).max();
        let (generation, version, mut rest) = newest.unwrap_or_default();
        let mut cursors = Cursors::default();
        while let Some((page, after)) = Page::take(rest, version > 1) {
            activity.merge(part, page, &mut cursors, now_ms);
            rest = after;
        }
        let saver = Self {
            part,
            generation: generation.wrapping_add(1),
            written_at: None,
            saved_changes: activity.changes(part),
            paid_at: now + TOPICS_DELAY,
        };
        (saver, newest.is_some())
    }

    /// Its table.
    #[must_use]
    pub fn part(&self) -> Part {
        self.part
    }

    /// The number of the file to write now, 0 or 1, and its content. A stop ignores the rate.
    pub fn poll_write(
        &mut self,
        activity: &Activity,
        now: Duration,
        is_stop: bool,
    ) -> Option<(u64, Vec<u8>)> {
        let burst = CLIENTS_BURST * u32::from(self.part == Part::Clients);
        let changes = activity.changes(self.part);
        if changes == self.saved_changes || !is_stop && now + burst < self.paid_at {
            return None;
        }
        if self
            .written_at
            .is_some_and(|at| now >= at + WRITE_BACK_TIME)
        {
            self.generation = self.generation.wrapping_add(1);
        }
        let mut file = [&[VERSION][..], &self.generation.to_be_bytes()].concat();
        let mut next = Some(String::new());
        while let Some(after) = next {
            let page = activity.page(self.part, 0, &after);
            file.extend(page.encode());
            next = page.next;
        }
        file.extend(crc32c::crc32c(&file).to_be_bytes());
        let seconds = (file.len() as u64 + OVERHEAD_BYTES).div_ceil(BYTES_PER_SECOND);
        self.paid_at = self.paid_at.max(now) + Duration::from_secs(seconds);
        (self.written_at, self.saved_changes) = (Some(now), changes);
        Some((self.generation & 1, file))
    }

    /// The write has failed, so the other file must stay.
    pub fn handle_failure(&mut self) {
        (self.written_at, self.saved_changes) = (None, 0);
    }
}
