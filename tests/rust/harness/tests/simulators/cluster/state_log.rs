//! The real [`StateLog`] on a simulated node: its appends, and reads that fail for a while.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use cluster::{AppendCallback, Conditions, Leadership, Outcome, Refusal, StateLog, StateWriter};
use kafka_lite::error_code::ErrorCode;
use storage_segments::notify::{Changes, unless};

use crate::cluster::append::{Batch, Waiter};
use crate::cluster::node::Hosted;
use crate::cluster::scenario::ms;
use crate::cluster::transactions::OFFSETS_PARTITION;
use crate::cluster::world::World;

/// Gives a service a new log for each leadership of a partition on this node, and `None` when that
/// has ended.
pub(crate) async fn follow_leaderships(
    world: &Rc<World>,
    (node, partition): (usize, usize),
    handle: impl Fn(Option<Rc<StateLog>>),
) {
    loop {
        let Some(hosted) = world.nodes[node].hosted(partition) else {
            world.sleep(ms(100)).await;
            continue;
        };
        let replica = &hosted.replica;
        replica.until(|| replica.leadership().is_some()).await;
        let leadership = replica.leadership().unwrap();
        if world.happens(60) {
            fail_reads(world, &hosted);
        }
        let writer = Writer(Rc::new(Appends {
            world: world.clone(),
            hosted: hosted.clone(),
            leadership,
            appending: Turns::default(),
            reporting: Turns::default(),
        }));
        handle(Some(StateLog::new(replica, leadership, writer)));
        replica
            .until(|| replica.leadership() != Some(leadership))
            .await;
        handle(None);
    }
}

/// Fails some reads of an only replica's segments. With another voter a failed read counts as
/// corruption, which `corruption` causes.
fn fail_reads(world: &Rc<World>, hosted: &Rc<Hosted>) {
    let end = world.now() + world.between_ms(0, 2500);
    let disk = world.nodes[hosted.node].disk();
    let (world, hosted) = (Rc::downgrade(world), Rc::downgrade(hosted));
    disk.fail_reads(move |path| {
        let Some((world, hosted)) = world.upgrade().zip(hosted.upgrade()) else {
            return false;
        };
        let log = hosted.replica.log();
        let is_failed = world.now() < end
            && !log.is_repairable()
            && path.starts_with(&*log.directory())
            && world.happens(50);
        if is_failed {
            world.report("transient read errors", (&hosted, path));
        }
        is_failed
    });
}

/// Lets tasks go on in the order in which they have taken a number.
#[derive(Default)]
struct Turns {
    taken: Cell<u64>,
    ended: Changes,
}

impl Turns {
    fn take(&self) -> u64 {
        self.taken.replace(self.taken.get() + 1)
    }

    async fn wait(&self, turn: u64) {
        self.ended.until(|| self.ended.seen() == turn).await;
    }
}

struct Appends {
    world: Rc<World>,
    hosted: Rc<Hosted>,
    leadership: Leadership,
    appending: Turns,
    reporting: Turns,
}

impl Appends {
    /// As in the daemon, a refusal may overtake the outcomes of earlier batches.
    async fn run(self: Rc<Self>, turn: u64, batch: Batch, term: u32, done: AppendCallback) {
        self.appending.wait(turn).await;
        let appended = self.append(Rc::new(batch), term).await;
        self.appending.ended.notify();
        let (base_offset, index) = match appended {
            Ok(appended) => appended,
            Err(refusal) => return done(Err(error_code(&refusal))),
        };
        let report = move |outcome: Outcome| {
            done(match outcome {
                Outcome::Committed => Ok(base_offset),
                Outcome::Unknown(cause) => Err(error_code(&cause)),
                Outcome::TooFewCopies => Err(ErrorCode::NotEnoughReplicasAfterAppend),
            });
        };
        if self.hosted.partition == OFFSETS_PARTITION {
            // The marker of a transaction must not overtake its offsets.
            let waiter = Waiter::Immediate(Box::new(report));
            return self.hosted.replica.wait(index, 1, waiter);
        }
        let turn = self.reporting.take();
        let outcome = self.hosted.outcome(index).await;
        self.reporting.wait(turn).await;
        self.reporting.ended.notify();
        report(outcome);
    }

    async fn append(&self, batch: Rc<Batch>, term: u32) -> Result<(i64, u64), Refusal> {
        let replica = &self.hosted.replica;
        let deposed = replica.until(|| replica.leadership() != Some(self.leadership));
        let room = unless(deposed, replica.log().wait_room(batch.bytes.len())).await;
        room.ok_or(Refusal::NotLeader)?.map_err(Refusal::Log)?;
        let conditions = Conditions {
            term: Some(term),
            copies: 1,
            is_client: false,
        };
        self.hosted.append(&self.world, &batch, conditions)
    }
}

fn error_code(refusal: &Refusal) -> ErrorCode {
    match *refusal == Refusal::NotLeader {
        true => ErrorCode::NotLeaderOrFollower,
        false => ErrorCode::KafkaStorageError,
    }
}

struct Writer(Rc<Appends>);

impl StateWriter for Writer {
    fn timestamp_ms(&self) -> i64 {
        1_000
    }

    fn append(
        &self,
        batch: Bytes,
        term: u32,
        _: storage_journal::flush::Urgency,
        done: AppendCallback,
    ) {
        let (appends, turn) = (self.0.clone(), self.0.appending.take());
        let executor = appends.world.nodes[appends.hosted.node].executor();
        executor.spawn(appends.run(turn, Batch::decode(batch), term, done));
    }
}
