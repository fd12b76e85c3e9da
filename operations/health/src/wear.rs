//! How long the flash below the data directory lasts.
//!
//! The estimate is a model, described in `docs/reference/flash-wear.md`. It is a warning only if
//! the wear is sustained and still goes on, so neither a burst nor a solved problem raises one.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Finding;
use crate::limits::{AVOIDABLE_WEAR_YEARS, LIFE_TIME_WARNING, WEAR_WARNING_YEARS};
use crate::text::{duration, size};

const NAME: &str = "flash";

/// Program/erase cycles that the estimate assumes, as for MLC flash.
pub const CYCLES: u64 = 3000;

/// The same for raw flash, which is SLC, or MLC that is used as SLC.
pub const RAW_FLASH_CYCLES: u64 = 20_000;

const DAY_SECONDS: u64 = 86_400;
const YEAR_SECONDS: u64 = 365 * DAY_SECONDS;

/// Estimates end here, so that an idle card has one too.
const LIFE_SECONDS_MAX: u64 = 100 * YEAR_SECONDS;

/// Writes until then, such as the allocation of the journal, are no part of the rate.
const STARTUP_TIME: Duration = Duration::from_secs(60);

/// The shortest time that gives a rate.
const RATE_SECONDS_MIN: u64 = 50;

/// The past is kept in periods of at least this length.
const PERIOD_SECONDS: u64 = 300;

/// The busiest periods, which do not count for a warning. It needs twice as many in all.
const BURST_PERIODS: usize = 6;

/// The device, and the assumptions about it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Card {
    /// Such as `SD card`.
    pub kind: String,
    /// Of the whole device.
    pub capacity_bytes: u64,
    /// Assumed: how often each page can be programmed.
    pub cycles: u64,
    /// Assumed: the least that a flush programs.
    pub page_bytes: u64,
    /// eMMC's own estimates for its two types of memory, in started tenths of its life.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub life_time: Option<[u8; 2]>,
    /// The state of eMMC's reserve blocks: 1 is normal, 2 a warning, 3 urgent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pre_eol_info: Option<u8>,
}

/// `flash` in `GET /status` and in the fleet record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Life {
    /// The device.
    pub card: Card,
    /// `None` during the first minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub estimate: Option<Estimate>,
}

/// What follows from the mean rate of up to a day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Estimate {
    /// How long the card lasts.
    pub life_seconds: u64,
    /// Programmed bytes, in whole pages.
    pub bytes_per_day: u64,
    /// The time over which that was measured.
    pub basis_seconds: u64,
}

/// Counters of all shards, or their growth during a period.
#[derive(Clone, Copy, Debug, Default)]
pub struct Writes {
    /// The uptime, or the length of the period.
    pub time: Duration,
    /// In whole pages.
    pub programmed_bytes: u64,
    /// Flushes of the journals.
    pub commits: u64,
    /// Those that exceeded the flush budget for producers that wait for each acknowledgement.
    pub prompt_commits: u64,
}

/// The writes of the last day.
#[derive(Clone, Debug, Default)]
pub struct Wear {
    totals: Option<Writes>,
    /// The oldest first. The last may still grow.
    periods: VecDeque<Writes>,
}

impl Card {
    /// The tenth of its life in which eMMC says it is.
    fn used_tenths(&self) -> Option<u8> {
        self.life_time.map(|[first, second]| first.max(second))
    }

    /// How long it lasts at this rate. A card that does not report its age counts as new.
    pub fn life_seconds(&self, bytes_per_day: u64) -> u64 {
        let used_percent = (10 * u64::from(self.used_tenths().unwrap_or(0))).saturating_sub(5);
        let bytes = self.capacity_bytes.saturating_mul(self.cycles);
        let left_bytes = scale(bytes, 100_u64.saturating_sub(used_percent), 100);
        scale(left_bytes, DAY_SECONDS, bytes_per_day).min(LIFE_SECONDS_MAX)
    }

    /// Such as `32.0 GB SD card`.
    pub fn name(&self) -> String {
        format!("{} {}", size(self.capacity_bytes), self.kind)
    }

    /// What the estimate takes for granted.
    pub fn assumptions(&self) -> String {
        let age = if self.life_time.is_some() {
            ""
        } else {
            "a new card, "
        };
        format!(
            "assuming {age}{} cycles and {} KiB pages",
            self.cycles,
            self.page_bytes >> 10
        )
    }

    /// What eMMC says of itself.
    fn own_report(&self) -> Option<String> {
        let used = self.life_time.map(|[first, second]| {
            let share = match first.max(second) {
                tenths @ 1..=10 => format!("{} to {} %", 10 * (tenths - 1), 10 * tenths),
                _ => "all".to_owned(),
            };
            format!("{share} of its life used (life_time {first:#04x} {second:#04x})")
        });
        let reserve = self.pre_eol_info.map(|value| {
            let state = match value {
                ..=1 => "enough",
                2 => "few",
                3.. => "almost no",
            };
            format!("{state} reserve blocks (pre_eol_info {value:#04x})")
        });
        let parts = Vec::from_iter(used.into_iter().chain(reserve));
        (!parts.is_empty()).then(|| parts.join(" and "))
    }

    fn is_worn(&self) -> bool {
        self.used_tenths() >= Some(LIFE_TIME_WARNING) || self.pre_eol_info > Some(1)
    }
}

impl Writes {
    fn sum<'a>(periods: impl IntoIterator<Item = &'a Self>) -> Self {
        periods.into_iter().fold(Self::default(), |sum, one| Self {
            time: sum.time + one.time,
            programmed_bytes: sum.programmed_bytes + one.programmed_bytes,
            commits: sum.commits + one.commits,
            prompt_commits: sum.prompt_commits + one.prompt_commits,
        })
    }

    fn since(self, earlier: Self) -> Self {
        Self {
            time: self.time.saturating_sub(earlier.time),
            programmed_bytes: self
                .programmed_bytes
                .saturating_sub(earlier.programmed_bytes),
            commits: self.commits.saturating_sub(earlier.commits),
            prompt_commits: self.prompt_commits.saturating_sub(earlier.prompt_commits),
        }
    }

    fn bytes_per_day(&self) -> u64 {
        scale(self.programmed_bytes, DAY_SECONDS, self.time.as_secs())
    }

    /// Whether waiting producers cause most flushes, and these rather than their size the wear.
    fn is_due_to_waiting(&self, card: &Card) -> bool {
        self.prompt_commits >= self.time.as_secs().max(self.commits >> 1).max(1)
            && self.prompt_commits.saturating_mul(card.page_bytes) >= self.programmed_bytes >> 2
    }

    fn is_excessive(&self, card: &Card) -> bool {
        let years = match self.is_due_to_waiting(card) {
            true => AVOIDABLE_WEAR_YEARS,
            false => WEAR_WARNING_YEARS,
        };
        card.life_seconds(self.bytes_per_day()) < years * YEAR_SECONDS
    }
}

impl Wear {
    /// Takes the counters of the process.
    pub fn handle_sample(&mut self, totals: Writes) {
        if totals.time < STARTUP_TIME {
            return;
        }
        let Some(growth) = self.totals.replace(totals).map(|last| totals.since(last)) else {
            return;
        };
        match self.periods.back_mut() {
            Some(last) if last.time.as_secs() < PERIOD_SECONDS => {
                *last = Writes::sum(&[*last, growth])
            }
            Some(_) | None => self.periods.push_back(growth),
        }
        while Writes::sum(self.periods.iter().skip(1)).time.as_secs() >= DAY_SECONDS {
            self.periods.pop_front();
        }
    }

    /// The estimate for this card.
    pub fn life(&self, card: &Card) -> Life {
        let all = Writes::sum(&self.periods);
        let estimate = (all.time.as_secs() >= RATE_SECONDS_MIN).then(|| Estimate {
            life_seconds: card.life_seconds(all.bytes_per_day()),
            bytes_per_day: all.bytes_per_day(),
            basis_seconds: all.time.as_secs(),
        });
        Life {
            card: card.clone(),
            estimate,
        }
    }

    /// The writes without the busiest periods, once there are enough others.
    fn sustained(&self) -> Option<Writes> {
        let mut periods = Some(self.periods.clone()).filter(|all| all.len() > 2 * BURST_PERIODS)?;
        for _ in 0..BURST_PERIODS {
            let (busiest, _) = periods
                .iter()
                .enumerate()
                .max_by_key(|(_, one)| one.programmed_bytes)?;
            periods.remove(busiest);
        }
        Some(Writes::sum(&periods))
    }

    pub(crate) fn examine(&self, card: &Card) -> Finding {
        let name = card.name();
        if let Some(report) = card.own_report().filter(|_| card.is_worn()) {
            return Finding::warning(
                NAME,
                format!("the {name} is wearing out: it reports {report}"),
            )
            .advise("replace the gateway, or move data.dir to another disk");
        }
        let report = card
            .own_report()
            .map(|text| format!("; it reports {text}"))
            .unwrap_or_default();
        let Some(estimate) = self.life(card).estimate else {
            return Finding::ok(
                NAME,
                format!("{name}; its life is estimated a few minutes after the start{report}"),
            );
        };
        let recent = Writes::sum(self.periods.iter().rev().take(2));
        let (cause, advice) = match recent.is_due_to_waiting(card) {
            true => (
                format!(
                    "; producers that wait for each acknowledgement cause {} flushes a second",
                    scale(recent.commits, 1, recent.time.as_secs())
                ),
                "let them send several records at a time, or use a larger card",
            ),
            false => (
                String::new(),
                "use a larger card or write less; for small records, keep storage.flash on or \
                 raise storage.commit.interval.ms",
            ),
        };
        let life = life_text(estimate.life_seconds);
        let basis = format!(
            "at {} a day (mean of {}), {}{cause}{report}",
            size(estimate.bytes_per_day),
            duration(estimate.basis_seconds),
            card.assumptions(),
        );
        match recent.is_excessive(card)
            && self.sustained().is_some_and(|one| one.is_excessive(card))
        {
            true => Finding::warning(NAME, format!("the {name} wears out in {life} {basis}"))
                .advise(advice),
            false => Finding::ok(NAME, format!("the {name} lasts {life} {basis}")),
        }
    }
}

/// Such as `2.1 years`.
pub fn life_text(seconds: u64) -> String {
    let years = seconds as f64 / YEAR_SECONDS as f64;
    match seconds {
        ..YEAR_SECONDS => duration(seconds),
        LIFE_SECONDS_MAX.. => "over 100 years".to_owned(),
        _ if years < 10.0 => format!("{years:.1} years"),
        _ => format!("{years:.0} years"),
    }
}

/// `value * factor / divisor`, where a divisor of 0 counts as 1.
fn scale(value: u64, factor: u64, divisor: u64) -> u64 {
    let result = (u128::from(value) * u128::from(factor)).div_euclid(divisor.max(1).into());
    u64::try_from(result).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{CYCLES, Card, Wear, Writes};

    fn card() -> Card {
        Card {
            kind: "SD card".to_owned(),
            capacity_bytes: 32_000_000_000,
            cycles: CYCLES,
            page_bytes: 16_384,
            ..Card::default()
        }
    }

    /// Runs phases of minutes, pages a second, and prompt commits a second. Returns the minutes
    /// with a warning, and the last finding.
    fn run(card: &Card, phases: &[(u64, u64, u64)]) -> (Vec<u64>, String) {
        let (mut wear, mut totals, mut warned) = (Wear::default(), Writes::default(), Vec::new());
        let minutes = phases
            .iter()
            .flat_map(|phase| (0..phase.0).map(move |_| *phase));
        for (minute, (_, pages, prompt)) in (1..).zip(minutes) {
            totals.time += Duration::from_secs(60);
            totals.programmed_bytes += 60 * pages * card.page_bytes;
            totals.commits += 60 * (10 + prompt);
            totals.prompt_commits += 60 * prompt;
            wear.handle_sample(totals);
            assert!(wear.periods.len() <= 289);
            warned.extend(wear.examine(card).needs_attention().then_some(minute));
        }
        (warned, wear.examine(card).detail)
    }

    #[test]
    fn steady_wear_warns_after_an_hour_and_until_it_ends() {
        assert_eq!(
            run(&card(), &[(1, 99_999, 0), (120, 88, 0)]).1,
            "the 32.0 GB SD card wears out in 2.1 years at 124.5 GB a day (mean of 2 h), assuming \
             a new card, 3000 cycles and 16 KiB pages"
        );
        let (warned, detail) = run(&card(), &[(121, 900, 0), (1500, 0, 0)]);
        assert_eq!(warned, Vec::from_iter(62..=126));
        assert!(detail.contains("lasts over 100 years"), "{detail}");
    }

    #[test]
    fn a_start_a_burst_and_a_benchmark_are_no_warning() {
        for before in [0, 40, 57, 58, 300] {
            let phases = [(before, 12, 0), (25, 5000, 4000), (90, 12, 0)];
            assert!(run(&card(), &phases).0.is_empty(), "{before}");
        }
    }

    #[test]
    fn a_waiting_producer_is_named_and_warns_earlier() {
        let (warned, detail) = run(&card(), &[(90, 40, 30)]);
        assert!(!warned.is_empty());
        assert!(
            detail.ends_with("acknowledgement cause 40 flushes a second"),
            "{detail}"
        );
        assert!(run(&card(), &[(90, 40, 0)]).0.is_empty());
        let large_batches = run(&card(), &[(90, 1000, 30)]).1;
        assert!(!large_batches.contains("acknowledgement"));
    }

    #[test]
    fn the_registers_of_emmc_shorten_the_estimate_and_warn_at_once() {
        let emmc = |life_time, reserve| Card {
            life_time: Some(life_time),
            pre_eol_info: Some(reserve),
            ..card()
        };
        let (warned, detail) = run(&emmc([1, 6], 1), &[(90, 10, 0)]);
        assert!(
            warned.is_empty() && detail.contains("lasts 8.4 years"),
            "{detail}"
        );
        assert!(detail.contains("50 to 60 % of its life used (life_time 0x01 0x06)"));
        for worn in [emmc([9, 0], 1), emmc([1, 11], 1), emmc([1, 1], 2)] {
            assert_eq!(run(&worn, &[(1, 0, 0)]).0, [1]);
        }
    }
}
