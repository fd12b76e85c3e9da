//! Lets the tasks of one thread pass a point in the order in which they were started.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// A queue of tasks. It takes no memory before its first turn.
#[derive(Default)]
pub struct Turns(RefCell<Option<Rc<RefCell<Queue>>>>);

/// A place in the queue. Dropping it ends the turn.
pub struct Turn {
    queue: Rc<RefCell<Queue>>,
    number: usize,
}

#[derive(Default)]
struct Queue {
    /// The number of the first place, which has not ended. Numbers wrap.
    first: usize,
    places: VecDeque<Place>,
}

#[derive(Default)]
struct Place {
    has_ended: bool,
    waker: Option<Waker>,
}

impl Turns {
    /// Takes the place after the last one.
    pub fn take(&self) -> Turn {
        let mut slot = self.0.borrow_mut();
        let shared = slot.get_or_insert_default();
        let mut queue = shared.borrow_mut();
        let number = queue.first.wrapping_add(queue.places.len());
        queue.places.push_back(Place::default());
        Turn {
            queue: Rc::clone(shared),
            number,
        }
    }

    /// Whether all turns have ended.
    pub fn is_idle(&self) -> bool {
        let slot = self.0.borrow();
        slot.as_ref()
            .is_none_or(|queue| queue.borrow().places.is_empty())
    }

    /// Frees the queue if all turns have ended, for an owner that seldom takes one.
    pub fn free_if_idle(&self) {
        if self.is_idle() {
            self.0.take();
        }
    }
}

impl Turn {
    /// Waits until all earlier turns have ended.
    pub async fn wait(&self) {
        let is_first = poll_fn(|context| {
            let mut queue = self.queue.borrow_mut();
            let index = self.number.wrapping_sub(queue.first);
            let Some(place) = queue.places.get_mut(index).filter(|_| index > 0) else {
                return Poll::Ready(());
            };
            place.waker = Some(context.waker().clone());
            Poll::Pending
        });
        is_first.await;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut queue = self.queue.borrow_mut();
        let index = self.number.wrapping_sub(queue.first);
        let own = queue.places.get_mut(index).and_then(|place| {
            place.has_ended = true;
            place.waker.take()
        });
        while queue.places.front().is_some_and(|place| place.has_ended) {
            queue.places.pop_front();
            queue.first = queue.first.wrapping_add(1);
        }
        if queue.places.is_empty() {
            // One place stays, so that a client with one message in flight does not allocate.
            queue.places.shrink_to(1);
        }
        let next = queue
            .places
            .front_mut()
            .and_then(|place| place.waker.take());
        // The last waker of a task frees it, with the turn that it holds.
        drop(queue);
        drop(own);
        if let Some(waker) = next {
            waker.wake();
        }
    }
}
