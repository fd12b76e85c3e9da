//! How many bytes may be written to a client's socket.
//!
//! The kernel keeps them until the client's TCP acknowledges them, and charges them to the memory
//! limit of the service, in whole pages. The first page of a socket is charged to the pool while
//! something waits in it, and the sockets of a shard share a budget for the rest.
//!
//! Invariant: bytes that TCP has not sent take at most half of the budget. So clients that stop
//! reading leave the other half to those whose bytes are on a long link.

use crate::limits::{SOCKET_OWN_BYTES, SOCKET_UNSENT_BYTES_MAX, SOCKET_WRITE_OVERHEAD_BYTES};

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
    pub fn shared_bytes(self, page_bytes: usize) -> usize {
        // The size of a page is a power of two.
        self.memory_bytes().saturating_sub(1) & !(page_bytes - 1)
    }

    /// The most that may be written now, if other sockets leave `free_bytes` of the budget.
    #[must_use]
    pub fn writable_bytes(
        self,
        free_bytes: usize,
        budget_bytes: usize,
        page_bytes: usize,
    ) -> usize {
        let with_pages = |bytes: usize| SOCKET_OWN_BYTES + (bytes & !(page_bytes - 1));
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

    const PAGE_SIZES: [usize; 2] = [4096, 16_384];

    /// Writes until nothing more is allowed. With `is_sent`, TCP sends each write at once.
    fn fill(free_bytes: &mut usize, is_sent: bool, page_bytes: usize) -> SocketQueue {
        let mut queue = SocketQueue::default();
        while let bytes @ 1.. = queue.writable_bytes(*free_bytes, BUDGET_BYTES, page_bytes) {
            queue.handle_written(bytes);
            queue.unsent_bytes *= usize::from(!is_sent);
        }
        *free_bytes -= queue.shared_bytes(page_bytes);
        queue
    }

    #[test]
    fn clients_that_stop_reading_leave_enough_for_a_long_link() {
        for page_bytes in PAGE_SIZES {
            let mut free_bytes = BUDGET_BYTES;
            for _ in 0..5000 {
                fill(&mut free_bytes, false, page_bytes);
            }
            assert!(fill(&mut free_bytes, true, page_bytes).memory_bytes() >= BUDGET_BYTES >> 2);
        }
    }

    #[test]
    fn small_writes_to_dead_links_take_a_page_each_beside_the_budget() {
        for page_bytes in PAGE_SIZES {
            let mut free_bytes = BUDGET_BYTES;
            let mut page_count = 0;
            for _ in 0..5000 {
                let mut queue = SocketQueue::default();
                let mut memory_bytes = 0_usize;
                while queue.writable_bytes(free_bytes, BUDGET_BYTES, page_bytes) >= 100 {
                    queue.handle_written(100);
                    queue.unsent_bytes = 0;
                    // What Linux 6 counts for a buffer.
                    memory_bytes += 100 + 832;
                }
                free_bytes -= queue.shared_bytes(page_bytes);
                page_count += memory_bytes.div_ceil(page_bytes);
            }
            assert!(page_count * page_bytes <= 5000 * page_bytes + BUDGET_BYTES);
        }
    }

    #[test]
    fn dead_links_stay_within_the_budget_and_leave_each_client_its_own_bytes() {
        for page_bytes in PAGE_SIZES {
            let mut free_bytes = BUDGET_BYTES;
            for _ in 0..5000 {
                assert!(fill(&mut free_bytes, true, page_bytes).total_bytes >= SOCKET_OWN_BYTES);
            }
        }
    }
}
