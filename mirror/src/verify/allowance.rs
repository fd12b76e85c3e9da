//! How much a verification may download before it asks again.
//!
//! The estimate comes from a sample, and the records elsewhere in a topic may be far larger.

/// An excess below this is never worth a question.
const MARGIN_BYTES: u64 = 4 << 20;

/// The download, measured against the size that the user was last given.
#[derive(Debug, Default)]
pub struct Allowance {
    announced_bytes: u64,
    downloaded_bytes: u64,
    remaining_offsets: u64,
    /// In the last fetch.
    bytes_per_offset: u64,
}

impl Allowance {
    /// More offsets of the centre are to be read, with this estimated size.
    pub const fn handle_planned(&mut self, offset_count: u64, bytes: u64) {
        self.remaining_offsets = self.remaining_offsets.saturating_add(offset_count);
        self.announced_bytes = self.announced_bytes.saturating_add(bytes);
    }

    /// A fetch has returned.
    pub fn handle_fetched(&mut self, offset_count: u64, bytes: u64) {
        self.remaining_offsets = self.remaining_offsets.saturating_sub(offset_count);
        self.downloaded_bytes = self.downloaded_bytes.saturating_add(bytes);
        self.bytes_per_offset = bytes.div_ceil(offset_count.max(1));
    }

    /// A new estimate of the whole download, once it has exceeded twice the last one. The next
    /// fetch needs the user's consent.
    pub const fn poll_new_estimate(&mut self) -> Option<u64> {
        let allowed_bytes = self.announced_bytes.saturating_mul(2);
        if self.downloaded_bytes <= allowed_bytes.saturating_add(MARGIN_BYTES) {
            return None;
        }
        let remaining_bytes = self.remaining_offsets.saturating_mul(self.bytes_per_offset);
        self.announced_bytes = self.downloaded_bytes.saturating_add(remaining_bytes);
        Some(self.announced_bytes)
    }
}
