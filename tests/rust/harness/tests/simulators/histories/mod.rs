//! The log engine over several lives: random histories, each start compared with what was promised.
//!
//! Goal              what no script of ours has: idle logs, deleted records, compaction, changed
//!                   settings, failures of the disk, and one crash after the other, in any order.
//! Method            one seed is one history (`history`); `life` lives it, `steps` does its steps,
//!                   `model` knows what must be there. A history that fails is made as short as it
//!                   still fails, and printed. `HISTORIES` says how many there are, `HISTORY_SEED`
//!                   the first seed.
//! Source            docs/formats/journal.md "Recovery"; `storage_crash` crashes at every
//!                   operation of one script.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test stops at the first surprise"
)]

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Mutex;

use storage::{Engine, PartitionLog};
use test_sim::disk::{Loss, SimDisk};
use test_sim::executor::Executor;

use crate::failure::failure_of;
use crate::histories::history::{End, Fault, History, Life, Settings, Step, What};
use crate::histories::model::Model;

mod history;
mod life;
mod model;
mod steps;

type SimEngine = Engine<SimDisk, Executor>;
type SimLog = PartitionLog<SimDisk, Executor>;

/// Lives a history, and once more starts and stops in order.
fn run(history: &History) {
    let model: Rc<Model> = Rc::default();
    let last = history.lives.last().map(|life| Life {
        fault: None,
        steps: Vec::new(),
        end: End::Stop(Loss::DropAll),
        ..life.clone()
    });
    let mut disk: Option<(SimDisk, End)> = None;
    for life in history.lives.iter().chain(&last) {
        let clock = Executor::new(life.seed);
        let found = match disk {
            None => SimDisk::new(life.seed, &clock, 512),
            Some((disk, End::Kill { .. })) => disk.after_exit(&clock),
            Some((disk, End::Stop(loss) | End::PowerCut { loss, .. })) => {
                disk.after_crash(loss, &clock)
            }
        };
        life::live(life, &found, &clock, &model);
        disk = Some((found, life.end));
    }
}

/// What went wrong, with its place.
fn failure(history: &History) -> Option<String> {
    failure_of(|| run(history))
}

/// Leaves out what a history fails without, at the same place.
fn shorten(mut history: History, place: &str) -> History {
    let fails = |shorter: &History| failure(shorter).is_some_and(|why| place_of(&why) == place);
    loop {
        let shorter = history.shorter().find(fails);
        match shorter {
            Some(shorter) => history = shorter,
            None => return history,
        }
    }
}

/// The line that says where it went wrong.
fn place_of(failure: &str) -> &str {
    failure.lines().next().unwrap_or_default()
}

#[test]
fn a_truncation_that_fails_on_the_disk_is_finished_by_the_next_start() {
    let append = |batches, records, value_bytes| What::Append {
        batches,
        records,
        value_bytes,
    };
    // The log has several segments. The truncation fails to remove one, and the process ends. The
    // next one appends at the offsets that were cut; the last start must find only those records.
    let processes = [
        (None, append(6, 1, 7494), 42, Loss::DropAll),
        (
            Some(Fault::Name(1)),
            What::Truncate { eighths: 5 },
            50,
            Loss::Prefix,
        ),
        (None, append(1, 2, 2337), 116, Loss::Torn),
    ];
    // A seed only decides the order of tasks and disk operations.
    for seed in 0..8 {
        let lives = processes
            .iter()
            .zip(3 * seed..)
            .map(|(&(fault, what, after, loss), seed)| Life {
                seed,
                settings: Settings {
                    shards: 1,
                    commits_in_flight: 2,
                    ring_files: 3,
                    ring_file_kib: 32,
                    direct_kib: 8,
                    packs: false,
                },
                is_slow: false,
                fault,
                steps: vec![Step {
                    log: 1,
                    what,
                    is_beside: false,
                }],
                end: End::PowerCut { after, loss },
            });
        run(&History {
            lives: lives.collect(),
        });
    }
}

#[test]
fn no_history_loses_what_was_acknowledged_or_shows_what_was_not_appended() {
    search(200, History::random);
}

#[test]
fn neither_does_one_in_which_segments_are_packed() {
    search(30, history_with_packing);
    assert!(steps::PACKED_COUNT.get() > 0, "no segment was packed");
}

#[test]
fn a_compaction_that_packing_overtakes_stops_without_an_error() {
    run(&history_with_packing(124));
}

fn history_with_packing(seed: u64) -> History {
    let mut history = History::random(seed);
    for life in &mut history.lives {
        life.settings.packs = life.seed % 4 > 0;
    }
    history
}

fn search(usual_count: u64, history_of: fn(u64) -> History) {
    // `failure` replaces the panic hook of the process.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    let first = test_seeds::number("HISTORY_SEED").unwrap_or_else(|| test_seeds::single(1));
    let count = test_seeds::number("HISTORIES").unwrap_or(usual_count);
    // One history for each place.
    let mut found = BTreeMap::new();
    for seed in first..first + count {
        let history = history_of(seed);
        let Some(why) = failure(&history) else {
            continue;
        };
        let place = place_of(&why).to_owned();
        if found.contains_key(&place) {
            continue;
        }
        let shortest = shorten(history, &place);
        let why = failure(&shortest).unwrap_or_default();
        found.insert(place, format!("seed {seed}: {why}\n{shortest}"));
    }
    let found: Vec<String> = found.into_values().collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}
