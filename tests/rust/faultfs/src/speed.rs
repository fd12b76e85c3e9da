//! How long the operations of a slow disk take. The disk serves one request at a time.

use std::time::Duration;

/// The flash page of a card with [`Pauses`].
const PAGE_BYTES: u64 = 16 * 1024;

/// The timing of a disk, and the state that it depends on. The default takes no time.
#[derive(Debug, Default)]
pub(crate) struct Speed {
    flush: Duration,
    /// Added to a write that does not continue the previous one.
    random_write: Duration,
    /// For reads and writes; 0 is unlimited.
    bytes_per_second: u64,
    /// The file and the offset at which the previous write ended.
    write_end: (u64, u64),
    has_unflushed_writes: bool,
    pub(crate) pauses: Pauses,
}

/// A card that collects garbage: after so many written bytes, one write takes much longer. The
/// default never pauses.
#[derive(Debug, Default)]
pub(crate) struct Pauses {
    every_bytes: u64,
    shortest_ms: u64,
    longest_ms: u64,
    written_bytes: u64,
    count: u64,
}

impl Pauses {
    /// From the arguments of the `pause` command; `None` unless they are numbers, and in order.
    pub(crate) fn parse(every_bytes: &str, shortest_ms: &str, longest_ms: &str) -> Option<Self> {
        let pauses = Self {
            every_bytes: every_bytes.parse().ok()?,
            shortest_ms: shortest_ms.parse().ok()?,
            longest_ms: longest_ms.parse().ok()?,
            ..Self::default()
        };
        (pauses.shortest_ms <= pauses.longest_ms).then_some(pauses)
    }

    /// The pause that a write of `length` bytes meets. Every run has the same sequence of pauses:
    /// the middle of the range, the shortest, the longest.
    fn write(&mut self, length: u64) -> Duration {
        // A card programs whole pages.
        self.written_bytes += length.next_multiple_of(PAGE_BYTES);
        if self.every_bytes == 0 || self.written_bytes < self.every_bytes {
            return Duration::ZERO;
        }
        self.written_bytes %= self.every_bytes;
        self.count += 1;
        Duration::from_millis(match self.count % 3 {
            1 => self.shortest_ms.midpoint(self.longest_ms),
            2 => self.shortest_ms,
            _ => self.longest_ms,
        })
    }
}

impl Speed {
    /// From the arguments of the `slow` command; `None` if one is not a number.
    pub(crate) fn parse(flush_us: &str, random_write_us: &str, bandwidth: &str) -> Option<Self> {
        Some(Self {
            flush: Duration::from_micros(flush_us.parse().ok()?),
            random_write: Duration::from_micros(random_write_us.parse().ok()?),
            bytes_per_second: bandwidth.parse().ok()?,
            ..Self::default()
        })
    }

    /// The time to read or write `length` bytes.
    pub(crate) fn transfer(&self, length: u64) -> Duration {
        let scaled = length.saturating_mul(1_000_000_000);
        Duration::from_nanos(scaled.checked_div(self.bytes_per_second).unwrap_or(0))
    }

    /// The time of a write to the file with this number.
    pub(crate) fn write(&mut self, number: u64, offset: u64, length: u64) -> Duration {
        let is_sequential = self.write_end == (number, offset);
        self.write_end = (number, offset.saturating_add(length));
        self.has_unflushed_writes = true;
        let time = self.transfer(length) + self.pauses.write(length);
        if is_sequential {
            time
        } else {
            time + self.random_write
        }
    }

    /// The time of a flush: none if nothing was written since the previous one.
    pub(crate) fn flush(&mut self) -> Duration {
        if std::mem::take(&mut self.has_unflushed_writes) {
            self.flush
        } else {
            Duration::ZERO
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Pauses, Speed};

    #[test]
    fn a_card_charges_for_bytes_random_writes_and_flushes() {
        let mut card = Speed::parse("5000", "2000", "10000000").unwrap();
        assert_eq!(card.write(7, 0, 10_000), Duration::from_millis(3));
        assert_eq!(card.write(7, 10_000, 10_000), Duration::from_millis(1));
        assert_eq!(card.write(8, 20_000, 10_000), Duration::from_millis(3));
        assert_eq!(card.flush(), Duration::from_millis(5));
        assert_eq!(card.flush(), Duration::ZERO);
        assert_eq!(Speed::default().write(7, 0, 10_000), Duration::ZERO);
        assert!(Speed::parse("5ms", "0", "0").is_none());
    }

    #[test]
    fn a_card_that_collects_garbage_pauses_by_the_pages_written() {
        let mut card = Speed {
            pauses: Pauses::parse("32768", "100", "500").unwrap(),
            ..Speed::default()
        };
        let times = [512; 8].map(|length| card.write(7, 0, length).as_millis());
        assert_eq!(times, [0, 300, 0, 100, 0, 500, 0, 300]);
        assert!(Pauses::parse("32768", "500", "100").is_none());
    }
}
