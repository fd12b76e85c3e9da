//! Lets the tasks of one thread pass a point in the order in which they were started.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// A queue of tasks.
#[derive(Default)]
pub struct Turns {
    last: RefCell<Option<Rc<Signal>>>,
}

/// A place in the queue. Dropping it lets the next task go on, so a task waits for its turn even
/// if it has failed.
pub struct Turn {
    previous: Option<Rc<Signal>>,
    own: Rc<Signal>,
}

#[derive(Default)]
struct Signal {
    has_ended: Cell<bool>,
    waker: Cell<Option<Waker>>,
}

impl Turns {
    /// Takes the place after the last one.
    pub fn take(&self) -> Turn {
        let own = Rc::default();
        Turn {
            previous: self.last.replace(Some(Rc::clone(&own))),
            own,
        }
    }

    /// Whether all turns have ended.
    pub fn is_idle(&self) -> bool {
        self.last
            .borrow()
            .as_ref()
            .is_none_or(|last| last.has_ended.get())
    }
}

impl Turn {
    /// Waits until the previous turn has ended.
    pub async fn wait(&self) {
        poll_fn(
            |context| match self.previous.as_ref().filter(|one| !one.has_ended.get()) {
                Some(previous) => {
                    previous.waker.set(Some(context.waker().clone()));
                    Poll::Pending
                }
                None => Poll::Ready(()),
            },
        )
        .await;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.own.has_ended.set(true);
        if let Some(waker) = self.own.waker.take() {
            waker.wake();
        }
    }
}
