//! Passes new credentials to the state machines of a mirror and of its downlink.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use daemon_runtime::notify::Notify;
use mirror_client::Login;

/// What one state machine takes before its next input.
#[derive(Default)]
pub(crate) struct Inbox {
    /// For its later logins.
    pub(crate) login: RefCell<Option<Login>>,
    /// The files have been read again, so its pauses end.
    pub(crate) must_retry: Cell<bool>,
    /// Wakes the task that runs its timers.
    pub(crate) timer_changed: Notify,
}

/// The inboxes of one mirror.
#[derive(Default)]
pub(super) struct Inboxes(RefCell<Vec<Rc<Inbox>>>);

impl Inboxes {
    pub(super) fn add(&self) -> Rc<Inbox> {
        let inbox = Rc::default();
        self.0.borrow_mut().push(Rc::clone(&inbox));
        inbox
    }

    pub(super) fn send_login(&self, login: &Login) {
        for inbox in self.0.borrow().iter() {
            inbox.login.replace(Some(login.clone()));
        }
    }

    pub(super) fn request_retry(&self) {
        for inbox in self.0.borrow().iter() {
            inbox.must_retry.set(true);
            inbox.timer_changed.notify();
        }
    }
}
