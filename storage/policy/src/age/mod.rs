//! How old records and timestamps are at least, on a node whose wall clock may be wrong.
//!
//! Ages are measured in *running time*: the monotonic clock, continued across restarts.
//! [`ClockHistory`] relates the wall clock to it, and [`Arrivals`] the offsets of each log.
//!
//! Invariants        1. one period with a wrong clock, however wrong and however long, makes no
//!                      record older than it is.
//!                   2. every record ages, whatever its timestamp.
//!                   3. the state is bounded; a merge or a loss only makes things younger.
//! Source            docs/internals/decisions/clocks.md.

mod arrivals;
mod downtime;
mod history;
pub mod limits;
mod readings;
mod stored;
#[cfg(test)]
mod tests;

pub use arrivals::Arrivals;
pub use history::{ClockHistory, Sample};
pub use stored::Ages;

/// The first index of the `width` adjacent items whose merge adds the smallest error relative to
/// their age. `cost` returns both, in ms.
fn cheapest_merge<T>(
    items: &[T],
    width: usize,
    cost: impl Fn(&T, &T) -> (i64, i64),
) -> Option<usize> {
    let costs = items.windows(width).zip(0..).filter_map(|(window, index)| {
        let (error_ms, age_ms) = cost(window.first()?, window.last()?);
        let relative = (i128::from(error_ms) << 48).div_euclid(age_ms.max(1).into());
        Some((relative, index))
    });
    costs.min().map(|(_, index)| index)
}
