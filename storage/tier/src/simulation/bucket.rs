//! A bucket that throttles, loses responses, applies requests late and shortens listings.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use crate::store::{Request, Response, Store, TierError};

/// xorshift64*
pub(super) struct Random(Cell<u64>);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(Cell::new(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1))
    }

    pub(super) fn below(&self, bound: u32) -> u32 {
        let mut state = self.0.get();
        state ^= state >> 12;
        state ^= state << 25;
        state ^= state >> 27;
        self.0.set(state);
        u32::try_from(state.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 32).unwrap() % bound
    }
}

/// Lets the other tasks run.
pub(super) async fn pause() {
    let mut has_paused = false;
    poll_fn(|_| match std::mem::replace(&mut has_paused, true) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

/// Runs one task alone.
pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            return output;
        }
    }
}

/// How the whole store misbehaves for a time, without losing anything.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outage {
    /// Every read is denied.
    Denies,
    /// Every read gets `NoSuchKey`.
    FindsNothing,
    /// Every read returns other bytes.
    Garbles,
    /// The requests reach an empty bucket, which takes no writes.
    IsAnother,
}

pub(super) struct Bucket {
    pub(super) outage: Cell<Option<Outage>>,
    /// Keys that cannot be read.
    pub(super) denied: RefCell<BTreeSet<String>>,
    /// Keys that cannot be deleted.
    pub(super) locked: RefCell<BTreeSet<String>>,
    pub(super) random: Random,
    pub(super) objects: RefCell<BTreeMap<String, Bytes>>,
    /// Of a hundred requests, so many fail.
    pub(super) failure_percent: Cell<u32>,
    pub(super) requests: Cell<usize>,
    /// Every key that was ever written.
    pub(super) written: RefCell<BTreeMap<String, Bytes>>,
    /// Requests that have timed out and are still to be applied.
    late: RefCell<Vec<Request>>,
    /// The keys that such requests have written for the first time.
    pub(super) late_keys: RefCell<Vec<String>>,
}

impl Bucket {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            outage: Cell::new(None),
            denied: RefCell::default(),
            locked: RefCell::default(),
            random: Random::new(seed),
            objects: RefCell::default(),
            failure_percent: Cell::new(0),
            requests: Cell::new(0),
            written: RefCell::default(),
            late: RefCell::default(),
            late_keys: RefCell::default(),
        }
    }

    pub(super) fn apply_late(&self) {
        for request in self.late.take() {
            if let Request::Put(key, _) = &request
                && !self.written.borrow().contains_key(key)
            {
                self.late_keys.borrow_mut().push(key.clone());
            }
            drop(self.apply(request));
        }
    }

    fn apply(&self, request: Request) -> Result<Response, TierError> {
        let denied = || Err(TierError::Denied("AccessDenied".to_owned()));
        match (&request, self.outage.get()) {
            (Request::Get(key, _), Some(Outage::FindsNothing | Outage::IsAnother)) => {
                Err(TierError::Missing(key.clone()))
            }
            (Request::Get(_, range), Some(Outage::Garbles)) => Ok(Response {
                body: range.clone().map(|_| 0_u8).collect(),
                ..Response::default()
            }),
            (Request::List { .. }, Some(Outage::IsAnother)) => Ok(Response::default()),
            (Request::Get(..), Some(Outage::Denies)) | (_, Some(Outage::IsAnother)) => denied(),
            (Request::Get(key, _), _) if self.denied.borrow().contains(key) => denied(),
            (Request::Delete(key), _) if self.locked.borrow().contains(key) => denied(),
            _ => self.apply_to_objects(request),
        }
    }

    fn apply_to_objects(&self, request: Request) -> Result<Response, TierError> {
        let (mut objects, mut response) = (self.objects.borrow_mut(), Response::default());
        match request {
            Request::Put(key, body) => {
                let before = self.written.borrow_mut().insert(key.clone(), body.clone());
                assert!(
                    before.is_none_or(|before| before == body),
                    "overwritten: {key}"
                );
                objects.insert(key, body);
            }
            Request::Get(key, range) => {
                let object = objects
                    .get(&key)
                    .ok_or_else(|| TierError::Missing(key.clone()))?;
                let [start, end] = [range.start, range.end].map(|at| usize::try_from(at).unwrap());
                if end > object.len() {
                    let reason = "it is too short".to_owned();
                    return Err(TierError::Corrupt { key, reason });
                }
                response.body = object.slice(start..end);
            }
            Request::List {
                prefix,
                after,
                keys_max,
            } => {
                let mut keys = (objects.iter())
                    .filter(|(key, _)| key.starts_with(&prefix) && Some(*key) > after.as_ref())
                    .map(|(key, body)| (key.clone(), body.len() as u64));
                let count = keys_max.min(1 + self.random.below(20) as usize);
                response.keys = keys.by_ref().take(count).collect();
                response.is_truncated = keys.next().is_some();
            }
            Request::Delete(key) => drop(objects.remove(&key)),
        }
        Ok(response)
    }
}

impl Store for Bucket {
    async fn send(&self, request: Request) -> Result<Response, TierError> {
        self.requests.update(|count| count + 1);
        pause().await;
        if self.random.below(100) >= self.failure_percent.get() {
            let result = self.apply(request);
            pause().await;
            return result;
        }
        let fault = match self.random.below(3) {
            0 => "SlowDown",
            1 => {
                drop(self.apply(request));
                "the response is lost or cut"
            }
            _ => {
                self.late.borrow_mut().push(request);
                "timed out"
            }
        };
        Err(TierError::Unavailable(fault.to_owned()))
    }
}
