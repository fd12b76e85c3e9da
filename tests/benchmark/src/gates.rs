//! Gates: figures that no change may worsen, each with a bound.
//!
//! What it is        `./tests/run long figures`: a change that costs a flush, a byte, an allocation
//!                   or a megabyte more than it should fails here.
//! What it is not    a gate on latency or throughput: those depend on the machine. So does
//!                   processor time, which is compared with that of a bare server beside it.

use crate::bare_server::{self, BATCHED_BYTES};
use crate::cells::{Cell, Figures};
use crate::report::print_line;
use crate::statistics::short;
use crate::system::{self, Places, System};

/// Bound of a figure.
#[derive(Clone, Copy, Debug)]
enum Gate {
    /// Fails above.
    AtMost(&'static str, f64),
    /// Fails below.
    AtLeast(&'static str, f64),
}

use Gate::{AtLeast, AtMost};

/// What is run, for how many seconds, and what must hold.
const GATES: [(Cell, System, u64, &[Gate]); 9] = [
    (
        Cell::Idle,
        System::Sluice,
        1,
        &[
            AtMost("anonymous MB, idle", 4.0),
            // Mostly pages of the binary: how many are mapped depends on the kernel's page cache.
            AtMost("RSS MB, idle", 16.0),
            AtMost("context switches/s, 100 idle connections", 10.0),
        ],
    ),
    (
        Cell::Connections,
        System::Sluice,
        1,
        &[
            AtMost("KiB per idle connection", 10.5),
            // Less means that the connections went into memory that was resident before.
            AtLeast("KiB per idle connection", 1.0),
        ],
    ),
    (
        Cell::Lone,
        System::Sluice,
        2,
        &[
            AtMost(TIMES_BARE, 6.0),
            // One block of 4 KiB at most; with blocks of 512 B it is 1.5. All bytes together are no
            // gate here: the ring grows by files of zeros, and a slow machine sends little beside.
            AtMost("journal bytes/payload byte", 4.1),
            // One flush for each acknowledgement: neither none nor two.
            AtLeast("own durable writes/request", 1.0),
            AtMost("own durable writes/request", 1.05),
            AtMost("failed records", 0.0),
        ],
    ),
    (
        Cell::Throughput(100, 1),
        System::Sluice,
        2,
        &[
            AtMost(TIMES_BARE, 6.0),
            AtMost("peak RSS MB", 130.0),
            AtMost("cgroup OOM kills", 0.0),
            AtLeast("consumed share", 1.0),
        ],
    ),
    (
        Cell::Throughput(1024, 8),
        System::Sluice,
        2,
        &[
            AtMost(TIMES_BARE, 5.0),
            AtMost("own bytes/payload byte", 1.25),
            AtMost("own durable writes/request", 2.0),
            AtMost("peak RSS MB", 130.0),
            AtMost("cgroup OOM kills", 0.0),
            AtLeast("consumed share", 1.0),
        ],
    ),
    (
        Cell::ManyPartitions,
        System::SluiceInterval50,
        2,
        // Without the next file of the ring, whose zeros may fall into these seconds or not.
        &[AtMost("journal bytes/payload byte", 2.0), MANY_CPU],
    ),
    (
        Cell::ManyPartitions,
        System::SluiceInterval5,
        2,
        &[AtMost("journal bytes/payload byte", 4.0), MANY_CPU],
    ),
    (
        Cell::TenThousandPartitions,
        System::Sluice,
        1,
        &[
            AtMost("peak RSS MB", 130.0),
            AtMost("cgroup OOM kills", 0.0),
            AtLeast("consumed share", 1.0),
        ],
    ),
    (
        Cell::Allocations,
        System::SluiceCounting,
        1,
        &[
            AtMost("allocations/batch, 1 record", 1.0),
            AtMost("allocations/batch, 200 KB", 4.5),
        ],
    ),
];

/// The broker's processor time for a record, as a multiple of a bare server's for its bytes.
const TIMES_BARE: &str = "broker CPU, times a bare server's";

/// Twice the goal.
const MANY_CPU: Gate = AtMost("broker CPU % of a core", 20.0);

/// Runs the gates of the cells; the last line is `N passed, N failed`.
///
/// # Errors
/// When a gate failed.
pub(crate) fn run(places: &Places, cells: &[Cell]) -> Result<(), String> {
    let (mut passed, mut failed) = (0, 0);
    let chosen = GATES.iter().filter(|(cell, ..)| cells.contains(cell));
    for &(cell, system, seconds, gates) in chosen {
        let title = format!("{}, {}", cell.name(), system.name());
        let figures = measure((cell, system, seconds), places).unwrap_or_else(|reason| {
            print_line(&format!("FAILED {title}: {reason}"));
            Figures::new()
        });
        for gate in gates {
            let (holds, line) = gate.check(&figures);
            print_line(&format!(
                "{} {title}: {line}",
                if holds { "ok" } else { "FAILED" }
            ));
            if holds { passed += 1 } else { failed += 1 }
        }
    }
    print_line(&format!("{passed} passed, {failed} failed"));
    if failed == 0 {
        return Ok(());
    }
    Err(format!("{failed} figures are out of bounds"))
}

/// Runs the cell; one that produces has a bare server before and after it, for [`TIMES_BARE`].
fn measure(
    (cell, system, seconds): (Cell, System, u64),
    places: &Places,
) -> Result<Figures, String> {
    let bare_us = || match cell {
        Cell::Lone => bare_server::cpu_us_per_record(&places.work, 1024, 1024).map(Some),
        Cell::Throughput(record_bytes, _) => {
            bare_server::cpu_us_per_record(&places.work, record_bytes, BATCHED_BYTES).map(Some)
        }
        Cell::Start
        | Cell::Idle
        | Cell::Connections
        | Cell::Latency
        | Cell::SmallBehindBulk
        | Cell::ManyPartitions
        | Cell::QuietBesideBusy
        | Cell::TenThousandPartitions
        | Cell::Allocations => Ok(None),
    };
    let before_us = bare_us()?;
    let mut figures = cell.run(&system::start(system, places, None)?, &places.work, seconds)?;
    let own_us = figures.get("broker CPU µs/record").copied();
    if let (Some(before_us), Some(after_us), Some(own_us)) = (before_us, bare_us()?, own_us) {
        figures.insert(TIMES_BARE, own_us / f64::midpoint(before_us, after_us));
    }
    Ok(figures)
}

impl Gate {
    /// Whether the figures keep the bound, and a line that says so. A figure that was not measured
    /// fails, but for the cgroup's, which needs a right that not every machine gives.
    fn check(self, figures: &Figures) -> (bool, String) {
        let (AtMost(name, bound) | AtLeast(name, bound)) = self;
        let Some(value) = figures.get(name).copied() else {
            let is_allowed = name.starts_with("cgroup") && !figures.is_empty();
            return (is_allowed, format!("{name}: not measured"));
        };
        let (holds, sign) = match self {
            AtMost(..) => (value <= bound, "≤"),
            AtLeast(..) => (value >= bound, "≥"),
        };
        (
            holds,
            format!("{name} {} {sign} {}", short(value), short(bound)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::Gate::{AtLeast, AtMost};
    use crate::cells::Figures;

    #[test]
    fn a_figure_out_of_bounds_or_missing_fails() {
        let figures = Figures::from([("a", 2.0)]);
        assert!(AtMost("a", 2.0).check(&figures).0);
        assert!(!AtMost("a", 1.9).check(&figures).0);
        assert!(AtLeast("a", 2.0).check(&figures).0);
        assert!(!AtLeast("a", 2.1).check(&figures).0);
        assert!(!AtMost("b", 1.0).check(&figures).0);
        assert!(AtMost("cgroup peak MB", 1.0).check(&figures).0);
        assert!(!AtMost("cgroup peak MB", 1.0).check(&Figures::new()).0);
    }
}
