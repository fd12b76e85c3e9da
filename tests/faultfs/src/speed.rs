//! How long the operations of a slow disk take. The disk serves one request at a time.

use std::time::Duration;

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
        if is_sequential {
            self.transfer(length)
        } else {
            self.transfer(length) + self.random_write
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

    use super::Speed;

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
}
