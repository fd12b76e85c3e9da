//! The memory for bytes that a connection has read and not processed yet.
//!
//! A connection waits with a small buffer. It reserves the whole length of a packet, or of a TLS
//! record, before it reads the rest. While memory is plentiful it also *reads ahead*.
//!
//! Invariants:
//! 1. A connection gives up its reservation before it waits for a larger one, so waits have no
//!    cycle.
//! 2. Reading ahead leaves half of the budget, and stops while others wait. A holder then reads
//!    only to the end of its packet and record, and goes to the end of the queue.
//! 3. Quiet clients have a budget of their own, so they never wait behind a backlog.
//! 4. Bytes that the broker cannot process for long are kept without a reservation, so that they
//!    block nobody. That ends when the process is near its memory limit.

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use crate::limits::{
    OWN_INPUT_BYTES, QUIET_BYTES_MAX, READ_AHEAD_BYTES, SILENT_CHECKS_MAX, SLOW_CHECKS_MAX,
    SMALL_BUFFER_BYTES, TLS_INPUT_BYTES,
};
use crate::memory_budget::{MemoryBudget, Reservation};

/// The budgets of a shard for the input of its clients.
#[derive(Debug)]
pub struct InputBudgets {
    /// For all clients. Used up: sockets are not read.
    pub shared: Rc<MemoryBudget>,
    /// What quiet clients may take beyond that.
    pub quiet: Rc<MemoryBudget>,
}

/// What a connection holds, apart from the buffers of TLS.
#[derive(Clone, Copy, Debug, Default)]
pub struct Buffered {
    /// Bytes that were read and not processed.
    pub bytes: usize,
    /// A decoded message that waits, and has no reservation of its own.
    pub message_bytes: usize,
    /// Why the first packet is not processed.
    pub front: Front,
}

/// The state of a connection's first packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Front {
    /// Its length has not arrived.
    #[default]
    Unknown,
    /// It has this length, and a part is missing.
    Incomplete(usize),
    /// So many bytes are covered elsewhere, as by the reservation of a large request. They are
    /// read without waiting.
    Covered(usize),
    /// It waits for the broker.
    Blocked,
    /// It waits for a disk that is full or does not respond.
    Stalled,
}

/// What the TLS layer of a connection holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tls {
    /// There is none.
    Off,
    /// Only its small buffers.
    Idle,
    /// The start of a record of this length, which exceeds them.
    Begun(usize),
    /// Large buffers.
    Grown,
}

/// What the reader of a connection does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It waits for the socket with its small buffer.
    Read,
    /// It calls [`Input::reserve`].
    Reserve,
    /// It waits until the broker has processed something.
    Pause,
}

/// The result of [`Input::reserve`].
#[derive(Debug)]
pub struct Grant(Reservation, Sender);

/// What was known of the client when it got its reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sender {
    /// It did not have to wait.
    Unknown,
    Quiet,
    Backlogged,
}

/// The reservation of one connection.
#[derive(Debug)]
pub struct Input {
    memory: Option<Reservation>,
    sender: Sender,
    tls: Tls,
    /// The reservation is for bytes that the client has yet to send.
    awaits_client: bool,
    progress: Progress,
}

/// Counts the checks at which others were waiting for a reservation's memory.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    silent_checks: u8,
    slow_checks: u8,
    paused_checks: u8,
    /// Since `slow_checks` was 0.
    read_bytes: usize,
}

impl InputBudgets {
    /// The budgets of a shard whose requests may take `requests_bytes`.
    #[must_use]
    pub fn new(requests_bytes: u64) -> Self {
        Self {
            shared: MemoryBudget::new("request_input", requests_bytes >> 1),
            quiet: MemoryBudget::new("small_request_input", requests_bytes >> 3),
        }
    }

    /// Whether a connection waits. A quiet one waits for both budgets.
    #[must_use]
    pub fn is_waited_for(&self) -> bool {
        self.shared.is_waited_for()
    }
}

impl Input {
    /// A connection without a reservation.
    #[must_use]
    pub fn new(tls: Tls) -> Self {
        Self {
            memory: None,
            sender: Sender::Unknown,
            tls,
            awaits_client: false,
            progress: Progress::default(),
        }
    }

    /// Decides whether the socket may be read, and takes the memory for that if it is free.
    pub fn poll_step(&mut self, budgets: &InputBudgets, buffered: Buffered) -> Step {
        let required_bytes = self.required_bytes(buffered.front);
        let is_reserved = required_bytes <= self.reserved_bytes();
        let may_read = match buffered.front {
            Front::Covered(end) => buffered.bytes < end,
            Front::Incomplete(length) if length > READ_AHEAD_BYTES => false,
            Front::Blocked | Front::Stalled => {
                (is_reserved && buffered.bytes + SMALL_BUFFER_BYTES <= OWN_INPUT_BYTES)
                    || (buffered.bytes + buffered.message_bytes < READ_AHEAD_BYTES
                        && self.try_read_ahead(budgets))
            }
            Front::Unknown | Front::Incomplete(_) if is_reserved => true,
            Front::Unknown | Front::Incomplete(_) => {
                self.release();
                let Some(memory) = budgets.shared.try_reserve(required_bytes as u64) else {
                    return Step::Reserve;
                };
                self.handle_grant(Grant(memory, Sender::Unknown));
                true
            }
        };
        self.settle(budgets, buffered);
        if may_read { Step::Read } else { Step::Pause }
    }

    /// Waits for the memory of [`Step::Reserve`]. The socket has `unread_bytes`. Dropping the
    /// future leaves the queues.
    pub fn reserve(
        &self,
        budgets: &InputBudgets,
        buffered: Buffered,
        unread_bytes: usize,
    ) -> impl Future<Output = Grant> + use<> {
        let bytes = self.required_bytes(buffered.front) as u64;
        let mut sent_bytes = buffered.bytes + unread_bytes;
        if let Front::Incomplete(length) = buffered.front {
            sent_bytes = sent_bytes.max(length);
        }
        if let Tls::Begun(length) = self.tls {
            sent_bytes = sent_bytes.max(length);
        }
        let sender = match sent_bytes <= QUIET_BYTES_MAX {
            true => Sender::Quiet,
            false => Sender::Backlogged,
        };
        let quiet = (sender == Sender::Quiet).then(|| budgets.quiet.reserve(bytes));
        let mut queues = [quiet, Some(budgets.shared.reserve(bytes))];
        poll_fn(move |context| {
            for queue in queues.iter_mut().flatten() {
                if let Poll::Ready(memory) = Pin::new(queue).poll(context) {
                    return Poll::Ready(Grant(memory, sender));
                }
            }
            Poll::Pending
        })
    }

    /// Takes the memory that [`Input::reserve`] has waited for.
    pub fn handle_grant(&mut self, Grant(memory, sender): Grant) {
        (self.memory, self.sender) = (Some(memory), sender);
        self.progress = Progress::default();
    }

    /// The small buffer was not enough. Returns how many bytes may be added to `buffered` now.
    pub fn readable_bytes(&mut self, budgets: &InputBudgets, buffered: Buffered) -> usize {
        let has_tls = self.tls != Tls::Off;
        // With TLS, `must_end_at_record` limits the read instead.
        let reads_ahead = self.try_read_ahead(budgets) || (has_tls && self.has_read_ahead());
        let end = match buffered.front {
            Front::Covered(end) => end.saturating_add(usize::from(reads_ahead) * READ_AHEAD_BYTES),
            _ if reads_ahead => READ_AHEAD_BYTES.saturating_sub(buffered.message_bytes),
            Front::Incomplete(length) if !has_tls => {
                length.min(self.reserved_bytes().max(OWN_INPUT_BYTES))
            }
            Front::Unknown | Front::Incomplete(_) | Front::Blocked | Front::Stalled => 0,
        };
        end.saturating_sub(buffered.bytes)
    }

    /// Reserves for reading ahead if memory is plentiful. Returns whether that is allowed now.
    pub fn try_read_ahead(&mut self, budgets: &InputBudgets) -> bool {
        if self.has_read_ahead() {
            return !budgets.is_waited_for();
        }
        let bytes = self.read_ahead_bytes() as u64;
        let Some(memory) = budgets.shared.try_reserve_leaving_half(bytes) else {
            return false;
        };
        self.handle_grant(Grant(memory, Sender::Unknown));
        true
    }

    /// Whether TLS may fetch only the rest of its current record, so that its buffers drain.
    #[must_use]
    pub fn must_end_at_record(&self, budgets: &InputBudgets, front: Front) -> bool {
        match self.has_read_ahead() {
            true => budgets.is_waited_for(),
            false => matches!(front, Front::Covered(_)),
        }
    }

    /// Something has arrived. It gave the protocol `bytes`, and left TLS in this state.
    pub fn handle_read(&mut self, bytes: usize, tls: Tls) {
        self.tls = tls;
        let progress = &mut self.progress;
        (progress.silent_checks, progress.paused_checks) = (0, 0);
        progress.read_bytes += bytes;
        if progress.read_bytes >= READ_AHEAD_BYTES {
            *progress = Progress::default();
        }
    }

    /// Gives back what the connection does not need for `buffered`.
    pub fn settle(&mut self, budgets: &InputBudgets, buffered: Buffered) {
        if self.memory.is_none() {
            return;
        }
        self.awaits_client = matches!(buffered.front, Front::Unknown | Front::Incomplete(_));
        let beyond_own = |bytes: usize| if bytes > OWN_INPUT_BYTES { bytes } else { 0 };
        let is_exempt = self.sender == Sender::Quiet || !budgets.shared.is_tight();
        let kept_bytes = match buffered.front {
            Front::Stalled if is_exempt => return self.release(),
            Front::Covered(_) if self.tls != Tls::Off => self.read_ahead_bytes(),
            Front::Covered(_) => 0,
            Front::Incomplete(_) => beyond_own(buffered.bytes),
            // The last of these bytes may begin a packet of any length.
            _ if buffered.bytes > OWN_INPUT_BYTES => self.read_ahead_bytes(),
            Front::Unknown | Front::Blocked | Front::Stalled => beyond_own(buffered.message_bytes),
        };
        let kept_bytes = kept_bytes.max(self.required_bytes(buffered.front));
        match &mut self.memory {
            Some(memory) if kept_bytes > 0 => memory.shrink_to(kept_bytes as u64),
            Some(_) | None => self.release(),
        }
    }

    /// Gives back all memory.
    pub fn release(&mut self) {
        (self.memory, self.sender) = (None, Sender::Unknown);
    }

    /// A periodic check while others wait for memory. Returns whether the client is too slow to
    /// keep its connection. Only checks at which the socket `is_read` count against it.
    pub fn handle_check(&mut self, budgets: &InputBudgets, is_read: bool) -> bool {
        if self.memory.is_none() {
            return false;
        }
        let progress = &mut self.progress;
        if is_read && self.awaits_client {
            progress.silent_checks = progress.silent_checks.saturating_add(1);
            progress.slow_checks = progress.slow_checks.saturating_add(1);
            return progress.silent_checks > SILENT_CHECKS_MAX
                || progress.slow_checks > SLOW_CHECKS_MAX;
        }
        progress.paused_checks = progress.paused_checks.saturating_add(1);
        if progress.paused_checks > SILENT_CHECKS_MAX && !budgets.shared.is_tight() {
            self.release();
        }
        false
    }

    /// Whether the client had sent more than a quiet one when it got its present reservation.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.sender == Sender::Backlogged
    }

    /// The state of TLS after the last read.
    #[must_use]
    pub const fn tls(&self) -> Tls {
        self.tls
    }

    /// The size of its reservation.
    #[must_use]
    pub fn reserved_bytes(&self) -> usize {
        let bytes = self.memory.as_ref().map_or(0, Reservation::bytes);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// What has to be reserved before the socket is read again. The length of a TLS record is not
    /// known before the previous one is processed, so TLS reserves for the longest.
    fn required_bytes(&self, front: Front) -> usize {
        let packet_bytes = match front {
            Front::Incomplete(length) if length > OWN_INPUT_BYTES => length,
            Front::Incomplete(_) | Front::Covered(_) => 0,
            Front::Unknown | Front::Blocked | Front::Stalled => 0,
        };
        match self.tls {
            Tls::Off if packet_bytes <= READ_AHEAD_BYTES => packet_bytes,
            Tls::Off => 0,
            Tls::Idle if packet_bytes == 0 => 0,
            Tls::Idle | Tls::Begun(_) | Tls::Grown => self.read_ahead_bytes(),
        }
    }

    fn read_ahead_bytes(&self) -> usize {
        READ_AHEAD_BYTES + usize::from(self.tls != Tls::Off) * TLS_INPUT_BYTES
    }

    fn has_read_ahead(&self) -> bool {
        self.reserved_bytes() >= self.read_ahead_bytes()
    }
}
