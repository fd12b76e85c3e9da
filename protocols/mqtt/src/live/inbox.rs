//! The announcements that wait for a shard: one queue for all publishers, without a mutex.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::{Arc, OnceLock, mpsc};

use super::SharedAnnouncement;
use crate::limits::LIVE_INBOX_BYTES_MAX;

type Messages<M> = Vec<SharedAnnouncement<M>>;

/// Set when all inboxes have the messages of one release. No shard takes them earlier, because a
/// client's reaction could otherwise precede them in another inbox.
pub(super) type Complete = Arc<OnceLock<()>>;

/// What a shard with subscribers shares with all publishers.
pub struct Inbox<M> {
    sender: mpsc::Sender<(Messages<M>, Option<Complete>)>,
    unread_bytes: AtomicUsize,
    /// Messages were left out.
    has_overflowed: AtomicBool,
    is_read_scheduled: AtomicBool,
    /// The subscribers that take announcements, or are about to.
    listening_count: AtomicUsize,
    /// The tasks that wait for the outcome of a ticket, or for the content of an announcement.
    waiting_count: AtomicUsize,
}

impl<M> Inbox<M> {
    /// Takes the messages of whole batches. Returns whether its shard has to be woken.
    pub(super) fn push(&self, messages: Messages<M>, complete: Option<Complete>) -> bool {
        if self.unread_bytes.load(Ordering::SeqCst) > LIVE_INBOX_BYTES_MAX {
            self.has_overflowed.store(true, Ordering::SeqCst);
        } else {
            self.unread_bytes
                .fetch_add(size_bytes(&messages), Ordering::SeqCst);
            if self.sender.send((messages, complete)).is_err() {
                // The shard has stopped.
                return false;
            }
        }
        !self.is_read_scheduled.swap(true, Ordering::SeqCst)
    }

    /// Whether a subscriber of its shard takes announcements.
    pub fn has_listeners(&self) -> bool {
        self.listening_count.load(Ordering::Relaxed) > 0
    }

    /// A subscriber has begun or ceased to take announcements.
    pub fn count_listener(&self, is_listening: bool) {
        if is_listening {
            self.listening_count.fetch_add(1, Ordering::Relaxed);
        } else {
            self.listening_count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Examine the tickets after this call. The fence pairs with that of the publisher.
    pub fn begin_waiting(&self) -> Waiting<'_> {
        self.waiting_count.fetch_add(1, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        Waiting(&self.waiting_count)
    }

    pub(super) fn has_waiters(&self) -> bool {
        self.waiting_count.load(Ordering::Relaxed) > 0
    }
}

/// While it exists, publishers on other shards report outcomes to this one.
pub struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The end of an [`Inbox`] that its own shard reads.
pub struct InboxReader<M> {
    /// The end that publishers get.
    pub shared: Arc<Inbox<M>>,
    receiver: mpsc::Receiver<(Messages<M>, Option<Complete>)>,
}

impl<M> Default for InboxReader<M> {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel();
        let shared = Arc::new(Inbox {
            sender,
            unread_bytes: AtomicUsize::new(0),
            has_overflowed: AtomicBool::new(false),
            is_read_scheduled: AtomicBool::new(false),
            listening_count: AtomicUsize::new(0),
            waiting_count: AtomicUsize::new(0),
        });
        Self { shared, receiver }
    }
}

impl<M> InboxReader<M> {
    /// Takes all waiting messages; `None` if some were left out.
    pub fn take(&self) -> Option<Messages<M>> {
        self.shared.is_read_scheduled.store(false, Ordering::SeqCst);
        let messages = self.drain();
        if self.shared.has_overflowed.swap(false, Ordering::SeqCst) {
            // What has arrived meanwhile may also precede the gap.
            self.drain();
            return None;
        }
        Some(messages)
    }

    /// The bytes are released last, so publishers cannot keep the loop running.
    fn drain(&self) -> Messages<M> {
        let mut releases = self.receiver.try_iter().map(|(messages, complete)| {
            if let Some(complete) = complete {
                complete.wait();
            }
            messages
        });
        let Some(mut messages) = releases.next() else {
            return Messages::new();
        };
        for later in releases {
            messages.extend(later);
        }
        let unread_bytes = &self.shared.unread_bytes;
        unread_bytes.fetch_sub(size_bytes(&messages), Ordering::SeqCst);
        messages
    }
}

fn size_bytes<M>(messages: &[SharedAnnouncement<M>]) -> usize {
    messages.iter().map(|message| message.size_bytes).sum()
}
