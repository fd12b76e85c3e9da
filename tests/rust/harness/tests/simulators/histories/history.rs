//! Histories: what happens to a few logs over several lives of the broker, as a script to read.
//!
//! What it is        data, made from a seed, and its words.
//! Invariants        1. each life has its own seed and each step all it needs: a history without
//!                   some of them is a history too, which is how a failing one is made shorter.

use std::fmt;

use test_sim::disk::{LOSSES, Loss};
use test_sim::random::Random;

/// Logs in a history; log `n` was placed on shard `n` of four.
pub(crate) const LOGS: usize = 4;
/// The log that keeps the latest value of each key.
pub(crate) const COMPACTED_LOG: usize = 2;
/// The log that does not ask for a flush of each batch, and its `flush.messages`.
pub(crate) const UNFLUSHED_LOG: usize = 3;
pub(crate) const FLUSH_MESSAGES: u64 = 9;

/// One life after the other on the same disk.
#[derive(Clone, Debug)]
pub(crate) struct History {
    pub(crate) lives: Vec<Life>,
}

/// From a start of the process to its end.
#[derive(Clone, Debug)]
pub(crate) struct Life {
    /// Of the order in which tasks run and operations of the disk complete.
    pub(crate) seed: u64,
    pub(crate) settings: Settings,
    /// Each operation of the disk takes up to a second.
    pub(crate) is_slow: bool,
    pub(crate) fault: Option<Fault>,
    pub(crate) steps: Vec<Step>,
    pub(crate) end: End,
}

/// What an operator may change between two lives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) shards: u32,
    pub(crate) commits_in_flight: usize,
    pub(crate) ring_files: usize,
    pub(crate) ring_file_kib: u64,
    pub(crate) direct_kib: usize,
    /// After each step, the closed segments of its log are packed beside the next ones.
    pub(crate) packs: bool,
}

/// The n-th write, sync or change of a name in a life that fails; the process ends by itself then,
/// in order as far as it can.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    Write(u64),
    Sync(u64),
    Name(u64),
}

/// How a life ends. `after` counts operations of the disk from the begin of the last step on, or
/// from the start where there is no step; a life that has fewer ends when nothing more is to do.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    /// In order; the power goes at once.
    Stop(Loss),
    /// `kill -9`: what the system had taken is still there, and no safer than it was.
    Kill {
        after: u64,
    },
    PowerCut {
        after: u64,
        loss: Loss,
    },
}

/// Something that is done with one log or, where that has no meaning, with the shard or the disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    pub(crate) log: usize,
    pub(crate) what: What,
    /// The next step does not wait for it.
    pub(crate) is_beside: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum What {
    Append {
        batches: usize,
        records: usize,
        value_bytes: usize,
    },
    StartTerm,
    /// The log start moves by eighths of what is acknowledged; to the start of a batch or not.
    DeleteRecords {
        eighths: i64,
        is_boundary: bool,
    },
    /// `retention.bytes`.
    Retain {
        kib: u64,
    },
    Roll,
    CloseSegment,
    Settle,
    WriteBack,
    Checkpoint,
    Scrub,
    Read,
    Compact,
    /// Raft cuts what was not committed, by eighths.
    Truncate {
        eighths: i64,
    },
    /// The topic is deleted and made anew.
    Recreate,
    ExpireProducers,
    Pause {
        ms: u64,
    },
    FillDisk {
        left_kib: u64,
    },
    FreeDisk,
}

impl History {
    pub(crate) fn random(seed: u64) -> Self {
        let mut random = Random::new(seed, 11);
        let mut settings = Settings::random(&mut random);
        let count = 4 + random.below(4);
        let favourite = random.below(LOGS);
        let lives = (0..count).map(|_| {
            if random.happens(30) {
                settings = Settings::random(&mut random);
            }
            Life::random(settings, favourite, &mut random)
        });
        Self {
            lives: lives.collect(),
        }
    }
}

impl History {
    /// The same without one of its lives, or without one or some of its steps, the last ones first.
    pub(crate) fn shorter(&self) -> impl Iterator<Item = Self> {
        let without_life = (0..self.lives.len()).rev().map(|life| {
            let mut shorter = self.clone();
            shorter.lives.remove(life);
            shorter
        });
        let parts = (0..self.lives.len()).rev().flat_map(|life| {
            let count = self.lives[life].steps.len();
            let sizes = [count, count >> 1, 4, 1].into_iter();
            let sizes = sizes.filter(move |size| (1..=count).contains(size));
            sizes.flat_map(move |size| (0..=count - size).rev().map(move |at| (life, at, size)))
        });
        let without_steps = parts.map(|(life, at, size)| {
            let mut shorter = self.clone();
            shorter.lives[life].steps.drain(at..at + size);
            shorter
        });
        without_life.chain(without_steps)
    }
}

impl Settings {
    fn random(random: &mut Random) -> Self {
        Self {
            shards: [1, 1, 1, 2, 3, 4][random.below(6)],
            commits_in_flight: 1 + random.below(2),
            ring_files: 2 + random.below(3),
            ring_file_kib: [32, 64][random.below(2)],
            direct_kib: [4, 8][random.below(2)],
            packs: false,
        }
    }
}

impl Life {
    fn random(settings: Settings, favourite: usize, random: &mut Random) -> Self {
        let other = random.below(LOGS);
        let count = [0, 3, 6, 12, 30][random.below(5)];
        let steps = (0..count).map(|_| {
            let log = if random.happens(70) { favourite } else { other };
            Step::random(log, random)
        });
        let steps = steps.collect();
        let number = 1 + random.draw() % (1 << random.below(9));
        let fault = match random.below(24) {
            0 => Some(Fault::Write(number)),
            1 => Some(Fault::Sync(number)),
            2 => Some(Fault::Name(number)),
            _ => None,
        };
        Self {
            seed: random.draw(),
            settings,
            is_slow: random.happens(10),
            fault,
            steps,
            end: End::random(random),
        }
    }
}

impl End {
    fn random(random: &mut Random) -> Self {
        let loss = LOSSES[random.below(LOSSES.len())];
        let after = 1 + random.draw() % (1 << random.below(9));
        match random.below(10) {
            0..2 => Self::Stop(loss),
            2..4 => Self::Kill { after },
            _ => Self::PowerCut { after, loss },
        }
    }
}

impl Step {
    fn random(log: usize, random: &mut Random) -> Self {
        let what = What::random(random);
        let may_be = match what {
            What::Append { .. }
            | What::StartTerm
            | What::Truncate { .. }
            | What::Recreate
            | What::ExpireProducers
            | What::Pause { .. }
            | What::FillDisk { .. }
            | What::FreeDisk => false,
            What::DeleteRecords { .. }
            | What::Retain { .. }
            | What::Roll
            | What::CloseSegment
            | What::Settle
            | What::WriteBack
            | What::Checkpoint
            | What::Scrub
            | What::Read
            | What::Compact => true,
        };
        Self {
            log,
            what,
            is_beside: may_be && random.happens(40),
        }
    }
}

impl What {
    fn random(random: &mut Random) -> Self {
        let eighths = i64::try_from(random.below(9)).unwrap_or(0);
        match random.below(40) {
            0..16 => Self::append(random),
            16 => Self::StartTerm,
            17..20 => Self::DeleteRecords {
                eighths,
                is_boundary: random.happens(50),
            },
            20..22 => Self::Retain {
                kib: random.draw() % 64,
            },
            22 => Self::Roll,
            23 => Self::CloseSegment,
            24 => Self::Settle,
            25..27 => Self::WriteBack,
            27..29 => Self::Checkpoint,
            29 => Self::Scrub,
            30 => Self::Read,
            31..33 => Self::Compact,
            33 => Self::Truncate { eighths },
            34 => Self::Recreate,
            35 => Self::ExpireProducers,
            36 => Self::FillDisk {
                left_kib: random.draw() % 64,
            },
            37 => Self::FreeDisk,
            _ => Self::Pause {
                ms: random.draw() % 20,
            },
        }
    }

    fn append(random: &mut Random) -> Self {
        let value_bytes = match random.below(10) {
            0..6 => 10 + random.below(300),
            6..8 => 1_000 + random.below(2_000),
            _ => 4_000 + random.below(8_000),
        };
        Self::Append {
            batches: 1 + random.below(8),
            records: 1 + random.below(3),
            value_bytes,
        }
    }
}

impl fmt::Display for History {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (life, number) in self.lives.iter().zip(1..) {
            writeln!(
                formatter,
                "life {number}, seed {}: {:?}",
                life.seed, life.settings
            )?;
            if life.is_slow {
                writeln!(formatter, "  on a slow disk")?;
            }
            if let Some(fault) = life.fault {
                writeln!(formatter, "  fails: {fault:?}")?;
            }
            for step in &life.steps {
                let beside = if step.is_beside {
                    ", and meanwhile"
                } else {
                    ""
                };
                writeln!(formatter, "  log {}: {:?}{beside}", step.log, step.what)?;
            }
            writeln!(formatter, "  end: {:?}", life.end)?;
        }
        Ok(())
    }
}
