//! The announcements that wait for a shard: one queue for all publishers, without a mutex.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, mpsc};

use super::Announcement;
use crate::base::limits::MQTT_LIVE_INBOX_BYTES_MAX;

type Messages = Vec<Arc<Announcement>>;

/// Set when all inboxes have the messages of one release. No shard takes them earlier, because a
/// client's reaction could otherwise precede them in another inbox.
pub(super) type Complete = Arc<OnceLock<()>>;

/// What a shard with subscribers shares with all publishers.
pub(super) struct Inbox {
    sender: mpsc::Sender<(Messages, Option<Complete>)>,
    unread_bytes: AtomicUsize,
    /// Messages were left out.
    has_overflowed: AtomicBool,
    is_read_scheduled: AtomicBool,
    /// The subscribers that take announcements, or are about to.
    pub(super) listening_count: AtomicUsize,
    /// The tasks that wait for the outcome of a ticket, or for the content of an announcement.
    pub(super) waiting_count: AtomicUsize,
}

impl Inbox {
    /// Takes the messages of whole batches. Returns whether its shard has to be woken.
    pub(super) fn push(&self, messages: Messages, complete: Option<Complete>) -> bool {
        if self.unread_bytes.load(Ordering::SeqCst) > MQTT_LIVE_INBOX_BYTES_MAX {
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

    pub(super) fn has_listeners(&self) -> bool {
        self.listening_count.load(Ordering::Relaxed) > 0
    }
}

/// The end of an [`Inbox`] that its own shard reads.
pub(super) struct InboxReader {
    pub(super) shared: Arc<Inbox>,
    receiver: mpsc::Receiver<(Messages, Option<Complete>)>,
}

impl Default for InboxReader {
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

impl InboxReader {
    /// Takes all waiting messages; `None` if some were left out.
    pub(super) fn take(&self) -> Option<Messages> {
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
    fn drain(&self) -> Messages {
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

fn size_bytes(messages: &[Arc<Announcement>]) -> usize {
    messages.iter().map(|message| message.size_bytes).sum()
}
