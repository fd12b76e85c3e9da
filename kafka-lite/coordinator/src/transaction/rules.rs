//! What each request does to a transactional id.
//!
//! Source            `TransactionCoordinator` of Apache Kafka 4.3; KIP-98, KIP-360, KIP-890.

use super::entry::{Context, Entry};
use super::request::{
    Event, Producer, Reply, Request, TopicPartition, TransactionError, Verification, Verified,
};
use super::state::{Decision, Status};

/// `Ok(None)`: the request has to wait for the markers of the outstanding decision.
pub(super) type Step = Result<Option<Reply>, TransactionError>;

impl Entry {
    pub(super) fn apply(&mut self, context: &mut Context, request: &Request) -> Step {
        match *request {
            Request::Init {
                timeout_ms,
                current,
            } => self.init(context, timeout_ms, current),
            Request::Add {
                producer,
                ref partitions,
                connection,
            } => {
                self.check_producer(producer)?;
                if self.stored.decision.is_some() {
                    return Ok(None);
                }
                if self.stored.status != Status::Ongoing {
                    self.connection = connection;
                }
                self.add(context, partitions)?;
                Ok(Some(Reply::Producer(producer)))
            }
            Request::Verify(ref verification) => self.verify(context, verification),
            Request::End {
                producer,
                is_commit,
                is_v2,
                connection,
            } => {
                if self.stored.previous == Some(producer) {
                    return self.end_again(context, is_commit, is_v2);
                }
                self.check_producer(producer)?;
                if !is_v2 && self.stored.status == Status::Ongoing && connection < self.connection {
                    return Err(TransactionError::StaleConnection);
                }
                self.end(context, is_commit, is_v2)
            }
        }
    }

    fn check_producer(&self, producer: Producer) -> Result<(), TransactionError> {
        let is_previous = (self.stored.previous).is_some_and(|one| one.id == producer.id);
        match self.stored.producer {
            current if current == producer && producer.epoch < i16::MAX => Ok(()),
            current if current.id == producer.id || is_previous => Err(TransactionError::Fenced),
            _ => Err(TransactionError::UnknownProducer),
        }
    }

    fn init(&mut self, context: &mut Context, timeout_ms: i32, current: Option<Producer>) -> Step {
        let is_retry = current.is_some() && current == self.stored.previous;
        if let Some(producer) = current.filter(|_| !is_retry) {
            (self.check_producer(producer)).map_err(|_| TransactionError::Fenced)?;
        }
        if self.stored.status == Status::Ongoing && self.stored.decision.is_none() {
            self.decide(context, Event::Aborted, true);
            self.stored.previous = current;
            // The producer that asked for the abort is not fenced by it.
            return self.init(context, timeout_ms, current);
        }
        if self.stored.decision.is_some() {
            return Ok(None);
        }
        if !is_retry {
            self.raise_epoch(context);
            self.stored.previous = current;
            self.stored.status = Status::Empty;
            self.stored.start_timestamp_ms = -1;
        }
        if std::mem::replace(&mut self.stored.timeout_ms, timeout_ms) != timeout_ms {
            self.mark_changed(context);
        }
        self.usable_producer(context)
    }

    /// Adds partitions to the open transaction, or begins one with them.
    pub(super) fn add(
        &mut self,
        context: &mut Context,
        partitions: &[TopicPartition],
    ) -> Result<(), TransactionError> {
        let is_known = |one: &TopicPartition| self.stored.partitions.contains(one);
        if self.stored.status == Status::Ongoing && partitions.iter().all(is_known) {
            return Ok(());
        }
        if context.memory_bytes > context.options.memory_bytes_max {
            context.report(&self.id, Event::OutOfMemory);
            return Err(TransactionError::Unavailable);
        }
        if self.stored.status != Status::Ongoing {
            self.stored.status = Status::Ongoing;
            self.stored.start_timestamp_ms = context.now.timestamp_ms;
            self.stored.previous = None;
            self.started_ms = context.now.monotonic_ms;
            self.is_pipelined = self.stored.is_v2 && self.started_ms < self.linger_until_ms;
        }
        for partition in partitions {
            self.stored.partitions.insert(partition);
        }
        self.mark_changed(context);
        Ok(())
    }

    fn verify(&mut self, context: &mut Context, verification: &Verification) -> Step {
        let partition = &verification.partition;
        self.check_producer(verification.producer)?;
        if verification.adds_partition {
            // Only the epoch can tell a partition's next transaction from the decided one.
            if self.stored.decision.is_some() && !self.stored.is_v2 {
                return Ok(None);
            }
            self.add(context, std::slice::from_ref(partition))?;
        } else if !self.stored.partitions.contains(partition) {
            return Err(TransactionError::InvalidState);
        }
        let is_early = verification.accepts_early
            && verification.adds_partition
            && self.stored.is_v2
            && self.is_epoch_committed();
        let decision = self.stored.decision.as_deref().filter(|one| {
            one.producer.id == verification.producer.id && one.partitions.contains(partition)
        });
        Ok(Some(Reply::Verified(Verified {
            coordinator_epoch: context.options.coordinator_epoch,
            offset: self.offset,
            marker: decision.map(|decision| self.order(context, decision)),
            is_registered: !is_early,
        })))
    }

    fn end(&mut self, context: &mut Context, is_commit: bool, is_v2: bool) -> Step {
        let is_open = self.stored.status == Status::Ongoing;
        if !is_open && !is_v2 && self.stored.status == ended(is_commit) {
            return self.usable_producer(context);
        }
        // A version 2 producer cannot know whether a partition was added, so it may always abort.
        if !is_open && (is_commit || !is_v2) {
            return Err(TransactionError::InvalidState);
        }
        if self.stored.decision.is_some() {
            return Ok(None);
        }
        let event = match is_commit {
            true => Event::Committed,
            false => Event::Aborted,
        };
        self.decide(context, event, is_v2);
        self.stored.is_v2 = is_v2;
        self.usable_producer(context)
    }

    /// EndTxn from a producer whose epoch was raised by an earlier attempt or by the timeout.
    fn end_again(&mut self, context: &mut Context, is_commit: bool, is_v2: bool) -> Step {
        let was_requested = self.stored.is_v2;
        if self.stored.status == ended(is_commit) && (is_v2 || was_requested) {
            return self.usable_producer(context);
        }
        Err(
            match was_requested || is_v2 && self.stored.status != Status::Empty {
                true => TransactionError::InvalidState,
                false => TransactionError::Fenced,
            },
        )
    }

    /// Ends the transaction. No earlier decision is outstanding: its markers must come first.
    pub(super) fn decide(&mut self, context: &mut Context, event: Event, raises_epoch: bool) {
        assert!(self.stored.decision.is_none(), "two outstanding decisions");
        let is_commit = event == Event::Committed;
        if raises_epoch {
            self.raise_epoch(context);
        }
        self.stored.status = ended(is_commit);
        let partitions = std::mem::take(&mut self.stored.partitions);
        self.mark_changed(context);
        if !partitions.0.is_empty() {
            self.stored.decision = Some(Box::new(Decision {
                producer: self.stored.producer,
                is_commit,
                raises_epoch,
                partitions,
            }));
            self.unsent_decision = Some(self.version);
        }
        self.connection = 0;
        context.report(&self.id, event);
    }

    /// Aborts the open transaction and fences its producer. If the markers of the one before are
    /// still outstanding, it is *abandoned*: markers of its own could overtake those, so each
    /// partition aborts it when it finds that no coordinator claims it.
    pub(super) fn abort(&mut self, context: &mut Context, event: Event) {
        if self.stored.decision.is_none() {
            return self.decide(context, event, true);
        }
        self.raise_epoch(context);
        (self.stored.status, self.connection) = (Status::Aborted, 0);
        self.stored.partitions.0.clear();
        context.report(&self.id, event);
    }

    const fn raise_epoch(&mut self, context: &Context) {
        self.stored.previous = Some(self.stored.producer);
        self.stored.producer.epoch = self.stored.producer.epoch.saturating_add(1);
        self.stored.is_v2 = false;
        self.mark_changed(context);
        self.epoch_version = self.version;
    }

    /// The producer for a response. An exhausted epoch takes a new producer id first.
    fn usable_producer(&mut self, context: &mut Context) -> Step {
        if self.stored.producer.epoch == i16::MAX {
            let id = context.spare_producer_id.take();
            let id = id.ok_or(TransactionError::Concurrent)?;
            self.stored.producer = Producer { id, epoch: 0 };
            self.mark_changed(context);
            self.epoch_version = self.version;
        }
        Ok(Some(Reply::Producer(self.stored.producer)))
    }
}

pub(super) const fn ended(is_commit: bool) -> Status {
    match is_commit {
        true => Status::Committed,
        false => Status::Aborted,
    }
}
