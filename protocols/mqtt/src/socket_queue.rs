//! How many bytes may be written to a client's socket.
//!
//! The kernel keeps them until the client's TCP acknowledges them, and charges them to the memory
//! limit of the service. Each client has [`SOCKET_OWN_BYTES`], and the sockets of a shard share a
//! budget for the rest.
//!
//! Invariant: bytes that TCP has not sent take at most half of the budget. So clients that stop
//! reading leave the other half to those whose bytes are on a long link.

use crate::limits::{
    SOCKET_OWN_BYTES, SOCKET_PAGE_BYTES, SOCKET_UNSENT_BYTES_MAX, SOCKET_WRITE_OVERHEAD_BYTES,
};

/// What the kernel holds for one socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SocketQueue {
    /// Bytes that the peer has not acknowledged.
    pub total_bytes: usize,
    /// Those of them that have not been sent.
    pub unsent_bytes: usize,
    /// What the kernel needs beside them: it makes a buffer for each write that TCP sends at once.
    pub overhead_bytes: usize,
}

impl SocketQueue {
    /// Counts a write. Until the kernel is asked again, all figures are upper bounds.
    pub fn handle_written(&mut self, bytes: usize) {
        self.total_bytes += bytes;
        self.unsent_bytes += bytes;
        self.overhead_bytes += SOCKET_WRITE_OVERHEAD_BYTES;
    }

    /// The kernel's memory for it.
    #[must_use]
    pub fn memory_bytes(self) -> usize {
        self.total_bytes + self.overhead_bytes
    }

    /// What it takes of the budget: each page but its first.
    #[must_use]
    pub fn shared_bytes(self) -> usize {
        let page_bytes = self.memory_bytes().next_multiple_of(SOCKET_PAGE_BYTES);
        page_bytes.saturating_sub(SOCKET_PAGE_BYTES)
    }

    /// The most that may be written now, if other sockets leave `free_bytes` of the budget.
    #[must_use]
    pub fn writable_bytes(self, free_bytes: usize, budget_bytes: usize) -> usize {
        let with_pages = |bytes: usize| SOCKET_OWN_BYTES + bytes - bytes % SOCKET_PAGE_BYTES;
        let above_half = free_bytes.saturating_sub(budget_bytes >> 1);
        let unsent_max = with_pages((above_half >> 3).min(SOCKET_UNSENT_BYTES_MAX));
        let unsent_memory_bytes = match self.unsent_bytes {
            0 => 0,
            bytes => bytes + self.overhead_bytes,
        };
        unsent_max
            .saturating_sub(unsent_memory_bytes)
            .min(with_pages(free_bytes >> 1).saturating_sub(self.memory_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::{SOCKET_OWN_BYTES, SocketQueue};

    const BUDGET_BYTES: usize = 8 << 20;

    /// Writes until nothing more is allowed. With `is_sent`, TCP sends each write at once.
    fn fill(free_bytes: &mut usize, is_sent: bool) -> SocketQueue {
        let mut queue = SocketQueue::default();
        while let bytes @ 1.. = queue.writable_bytes(*free_bytes, BUDGET_BYTES) {
            queue.handle_written(bytes);
            queue.unsent_bytes *= usize::from(!is_sent);
        }
        *free_bytes -= queue.shared_bytes();
        queue
    }

    #[test]
    fn clients_that_stop_reading_leave_enough_for_a_long_link() {
        let mut free_bytes = BUDGET_BYTES;
        for _ in 0..5000 {
            fill(&mut free_bytes, false);
        }
        assert!(fill(&mut free_bytes, true).memory_bytes() >= BUDGET_BYTES >> 2);
    }

    #[test]
    fn small_writes_to_dead_links_take_a_page_each_beside_the_budget() {
        let mut free_bytes = BUDGET_BYTES;
        let mut page_count = 0;
        for _ in 0..5000 {
            let mut queue = SocketQueue::default();
            let mut memory_bytes = 0_usize;
            while queue.writable_bytes(free_bytes, BUDGET_BYTES) >= 100 {
                queue.handle_written(100);
                queue.unsent_bytes = 0;
                // What Linux 6 counts for a buffer.
                memory_bytes += 100 + 832;
            }
            free_bytes -= queue.shared_bytes();
            page_count += memory_bytes.div_ceil(4096);
        }
        assert!(page_count * 4096 <= 5000 * 4096 + BUDGET_BYTES);
    }

    #[test]
    fn dead_links_stay_within_the_budget_and_leave_each_client_its_own_bytes() {
        let mut free_bytes = BUDGET_BYTES;
        for _ in 0..5000 {
            assert!(fill(&mut free_bytes, true).total_bytes >= SOCKET_OWN_BYTES);
        }
    }
}
