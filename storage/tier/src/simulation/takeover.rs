//! Snapshots, clones, rehearsals, forced claims and moves to other names, in any order.
//!
//! What a restore of a site would return only ever grows, and is the history of a single copy.
//! Every copy keeps reading its own records, and can upload again by doing what it is advised.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::OBJECT_BYTES;
use super::bucket::block_on;
use super::site::{LOG, Leader, Partition, World};
use crate::TierError;
use crate::branch::{LogCopy, suggest_name};
use crate::claim::Ownership;
use crate::footer::ObjectRef;
use crate::history::{Bounds, Candidate, Comparison, Fingerprint, Presence, Probe};
use crate::key::{LogId, Site};
use crate::planted::{Bug, PLANTED};
use crate::reader::{Footers, Reader};
use crate::uploader::{Settings, Uploader};

type Batches = BTreeMap<i64, Bytes>;

/// One copy of the data directory, and its process.
struct Broker {
    world: Rc<World>,
    partition: Rc<RefCell<Partition>>,
    /// The catalog entry.
    bounds: Option<Vec<u8>>,
    is_cleared: bool,
}

impl Candidate for Broker {
    fn presence(&self, _log: LogId) -> Presence {
        Presence::Live
    }

    async fn probe(&self, _log: LogId, offset: i64) -> Result<Option<Probe>, TierError> {
        let partition = self.partition.borrow();
        let is_local = (partition.local_start..partition.end()).contains(&offset);
        let batch = is_local.then(|| &partition.range(offset..offset + 1)[0]);
        Ok(Some(Probe {
            state: partition.state,
            end_offset: partition.end(),
            batch: batch.and_then(|batch| Fingerprint::of(&batch.bytes, offset)),
        }))
    }
}

impl Broker {
    fn ownership(&self) -> (Ownership, Site) {
        let ownership = self.partition.borrow().ownership.clone();
        let site = Site::new("", &ownership.site);
        (ownership, site)
    }

    fn snapshot(&self) -> Self {
        Self {
            world: Rc::clone(&self.world),
            partition: Rc::new((*self.partition).clone()),
            bounds: self.bounds.clone(),
            is_cleared: false,
        }
    }

    fn produce(&self) {
        let random = &self.world.bucket.random;
        for _ in 0..=random.below(8) {
            self.partition
                .borrow_mut()
                .append(self.world.wall_ms.get(), random.below(1 << 30));
        }
    }

    /// Compares the whole site, or as a leader does.
    fn has_conflict(&mut self, is_leader: bool) -> bool {
        let (ownership, site) = &self.ownership();
        let mut bounds = Bounds::decode(self.bounds.as_deref(), ownership);
        let comparison = Comparison {
            store: &self.world.bucket,
            site,
            candidate: &*self,
            ownership,
            bounds: &bounds,
        };
        let conflict = match is_leader {
            true => block_on(comparison.of_log(LOG)).unwrap(),
            false => block_on(comparison.of_site("cluster")).unwrap(),
        };
        conflict
            .into_iter()
            .for_each(|one| bounds.handle_conflict(one));
        self.bounds = bounds.encode();
        conflict.is_some()
    }

    fn claim(&mut self, ownership: Ownership, is_forced: bool) {
        let (bucket, site) = (&self.world.bucket, Site::new("", &ownership.site));
        let attempt = (u64::from(bucket.random.below(1 << 30)) + 1, is_forced);
        let claimed = block_on(ownership.claim(bucket, &site, attempt, async |_| Ok(())));
        self.is_cleared = claimed
            .map(|next| self.partition.borrow_mut().ownership = next)
            .is_ok();
    }

    /// `sluice tier claim --site`, over a link that fails.
    fn branch(&mut self) {
        let ((ownership, source), world) = (self.ownership(), Rc::clone(&self.world));
        let name = block_on(suggest_name(&world.bucket, "", &ownership.site));
        self.claim(ownership.branch(name), false);
        let (target, state) = (self.ownership().1, self.partition.borrow().state);
        let new = || LogCopy::new((&source, &target), LOG, state);
        world.bucket.failure_percent.set(5);
        let mut copy = new();
        loop {
            match block_on(copy.advance(&world.bucket)) {
                Ok(true) => {}
                Ok(false) => break,
                Err(_) => copy = new(),
            }
        }
        world.bucket.failure_percent.set(0);
    }

    /// A new leader works until it has nothing to do. Returns whether it was allowed to.
    fn upload(&mut self) -> bool {
        let ((ownership, site), world) = (self.ownership(), Rc::clone(&self.world));
        let is_owner = self.is_cleared && block_on(ownership.verify(&world.bucket, &site)).is_ok();
        if !is_owner || self.has_conflict(true) {
            return false;
        }
        let (log, footers) = (Leader::new(&world, &self.partition), Footers::new(1 << 20));
        let reader = Reader {
            prefix: site.log(LOG),
            ..world.reader(&footers)
        };
        let mut uploader = Uploader::new(
            self.partition.borrow().term,
            world.bucket.random.below(1 << 30),
        );
        let settings = Settings {
            generation: ownership.confirmed.unwrap().generation,
            upload_interval: Duration::ZERO,
            check_interval: Duration::from_secs(30),
            object_bytes: OBJECT_BYTES,
            is_metered: false,
        };
        for _ in 0..10_000 {
            let Some(step) = uploader.poll(Duration::ZERO, &*log, &settings) else {
                return true;
            };
            block_on(uploader.run(
                (Duration::ZERO, step),
                &*log,
                &reader,
                (&ownership, &site, &settings),
            ))
            .unwrap();
        }
        panic!("stalled: the uploader keeps working");
    }

    /// Evicts, or with `drops` also deletes for space what is not uploaded.
    fn free_space(&self, drops: bool) {
        let mut partition = self.partition.borrow_mut();
        let committed = partition.state.end_offset();
        for batch in &mut partition.batches {
            batch.is_dropped |= drops && batch.offset >= committed;
        }
        let end = if drops { partition.end() } else { committed };
        partition.local_start = partition.local_start.max(end);
    }

    /// The chain of `head` in its site, or that of the newest object.
    fn read(&self, head: Option<ObjectRef>) -> Batches {
        let (footers, mut found, mut offset) = (Footers::new(1 << 20), Batches::new(), 0);
        let reader = Reader {
            prefix: self.ownership().1.log(LOG),
            ..self.world.reader(&footers)
        };
        let open = |(id, size)| block_on(reader.open(id, size)).unwrap().0;
        let head = head.or_else(|| block_on(reader.newest_id()).unwrap().map(open));
        while let Some(head) = head.filter(|head| offset < head.id.end_offset) {
            let extent = block_on(reader.extent(head, offset, 0)).unwrap();
            let read = extent.read(offset..i64::MAX, 0, true).unwrap();
            let base = read.bytes.first_chunk().copied().map(i64::from_be_bytes);
            found.extend(base.map(|base| (base, read.bytes)));
            offset = read.next_offset;
        }
        found
    }

    /// `found` has the records of this copy below `end`, and no others.
    fn check_own(&self, found: &Batches, end: i64) {
        for batch in self.partition.borrow().range(0..end) {
            let is_same = found
                .get(&batch.offset)
                .map_or(batch.is_dropped, |one| *one == batch.bytes);
            assert!(is_same, "mixed: offset {}", batch.offset);
        }
    }

    /// Uploads, and compares what a restore returns with what it returned before.
    fn upload_checked(&mut self, restorable: &mut BTreeMap<String, Batches>) -> bool {
        if !self.upload() {
            return false;
        }
        let found = self.read(None);
        for (offset, bytes) in restorable
            .insert(self.ownership().0.site, found.clone())
            .unwrap_or_default()
        {
            assert!(
                found.get(&offset) == Some(&bytes),
                "orphaned: offset {offset}"
            );
        }
        self.check_own(&found, self.partition.borrow().end());
        assert!(!self.has_conflict(false), "the owner conflicts with itself");
        true
    }
}

/// Returns how many claims were refused.
fn simulate(seed: u64) -> usize {
    let (world, mut restorable, mut refusals) = (World::new(seed), BTreeMap::new(), 0);
    let mut brokers = vec![Broker {
        world: Rc::clone(&world),
        partition: Rc::default(),
        bounds: None,
        is_cleared: false,
    }];
    brokers[0].claim(Ownership::new("site".to_owned()), false);
    let below = |bound: usize| world.bucket.random.below(1 << 20) as usize % bound;
    for _ in 0..80 {
        let (one, other, event) = (below(brokers.len()), below(brokers.len()), below(20));
        let (ownership, site) = brokers[one].ownership();
        match event {
            0..6 => brokers[one].produce(),
            6..10 => drop(brokers[one].upload_checked(&mut restorable)),
            10..12 if brokers.len() < 4 => brokers.push(brokers[one].snapshot()),
            // A start or `sluice tier claim`. Another copy may upload after the comparison.
            12..16 if brokers[one].has_conflict(false) => refusals += 1,
            12..16 => {
                brokers[other].upload_checked(&mut restorable);
                brokers[one].claim(ownership, event >= 14);
            }
            16 => brokers[one].branch(),
            17 => {
                let restored = Ownership::restored((&world.bucket, &site), ownership.site, 0);
                let mut rehearsal = brokers[one].snapshot();
                rehearsal.claim(block_on(restored).unwrap(), false);
                assert!(!rehearsal.is_cleared, "a rehearsal has claimed the site");
            }
            _ => {
                let drops = brokers[one].has_conflict(false);
                brokers[one].free_space(drops);
            }
        }
    }
    for broker in &mut brokers {
        let state = broker.partition.borrow().state;
        broker.check_own(&broker.read(state.head), state.end_offset());
        match broker.has_conflict(false) {
            true => broker.branch(),
            false => broker.claim(broker.ownership().0, true),
        }
        assert!(
            broker.upload_checked(&mut restorable),
            "the advice does not work"
        );
    }
    refusals
}

#[test]
fn no_takeover_orphans_or_mixes_records() {
    let seeds = test_seeds::choose("TIER_SEEDS", 0..12, 1000);
    let run =
        |seed| catch_unwind(|| simulate(seed)).unwrap_or_else(|_| panic!("seed {seed} has failed"));
    assert!(seeds.map(run).sum::<usize>() > 0, "no claim was refused");
}

#[test]
fn a_comparison_of_the_ends_alone_is_found() {
    PLANTED.set(Some(Bug::ComparesOnlyEnds));
    let is_found = (0..100).any(|seed| {
        let panic = catch_unwind(|| simulate(seed)).err();
        panic
            .and_then(|panic| panic.downcast::<String>().ok())
            .is_some_and(|text| text.contains("orphaned: "))
    });
    PLANTED.set(None);
    assert!(is_found);
}
