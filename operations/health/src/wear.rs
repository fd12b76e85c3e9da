//! How long the flash below the data directory lasts.
//!
//! The estimate is a model, described in `docs/features/hardware/flash-wear.md`. It is a warning
//! only if the wear is sustained and still goes on, so neither a burst nor a solved problem raises
//! one.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Finding;
use crate::limits::{AVOIDABLE_WEAR_YEARS, LIFE_TIME_WARNING, WEAR_WARNING_YEARS};
use crate::text::{duration, size};
use crate::writers::Writers;

const NAME: &str = "flash";

/// Program/erase cycles that the estimate assumes: what High Endurance cards are rated at.
pub const CYCLES: u64 = 900;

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
    /// By the broker, in whole pages.
    pub programmed_bytes: u64,
    /// The same without filling up pages.
    pub written_bytes: u64,
    /// What all programs and file systems wrote to the device; 0 if the kernel does not say.
    pub device_bytes: u64,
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
    /// Of the last period, and of the one before it.
    writers: Writers,
    earlier_writers: Writers,
}

/// A large part of the wear.
struct Cause {
    text: String,
    remedy: &'static str,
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
        let rating = if self.cycles == CYCLES {
            " (the rating of High Endurance cards)"
        } else {
            ""
        };
        format!(
            "assuming {age}{} cycles{rating} and {} KiB pages",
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
            written_bytes: sum.written_bytes + one.written_bytes,
            device_bytes: sum.device_bytes + one.device_bytes,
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
            written_bytes: self.written_bytes.saturating_sub(earlier.written_bytes),
            device_bytes: match earlier.device_bytes {
                0 => 0,
                bytes => self.device_bytes.saturating_sub(bytes),
            },
            commits: self.commits.saturating_sub(earlier.commits),
            prompt_commits: self.prompt_commits.saturating_sub(earlier.prompt_commits),
        }
    }

    /// The device's bytes, and the rest of the page that each flush programs. The kernel cannot
    /// count that rest. Without its count, the broker's own has to do.
    fn wear_bytes(&self, card: &Card) -> u64 {
        let unused_bytes = self.programmed_bytes.saturating_sub(self.written_bytes);
        let padding_bytes = unused_bytes.min(self.commits.saturating_mul(card.page_bytes));
        self.programmed_bytes.max(self.device_bytes + padding_bytes)
    }

    fn per_day(&self, bytes: u64) -> u64 {
        scale(bytes, DAY_SECONDS, self.time.as_secs())
    }

    fn bytes_per_day(&self, card: &Card) -> u64 {
        self.per_day(self.wear_bytes(card))
    }

    fn waiting_clients(&self, writers: &Writers, hides_clients: bool) -> Cause {
        let rate = scale(self.commits, 1, self.time.as_secs());
        let total = writers.flushes.total();
        // A follower flushes for the clients of its leader.
        let largest = writers.flushes.largest();
        let Some((writer, count)) = largest.filter(|_| 4 * total >= self.prompt_commits) else {
            return Cause {
                text: format!(
                    "clients that wait for each acknowledgement cause {rate} flushes a second"
                ),
                remedy: "run `sluice status` on the node that they write to, which names them",
            };
        };
        let share = if 2 * count > total {
            "mainly"
        } else {
            "among them"
        };
        Cause {
            text: format!(
                "clients that wait for each acknowledgement cause {rate} flushes a second, \
                 {share} {}",
                writer.describe(hides_clients)
            ),
            remedy: writer.remedy(),
        }
    }

    /// Whatever causes at least a quarter of the wear.
    fn causes(&self, card: &Card, writers: &Writers, hides_clients: bool) -> Vec<Cause> {
        let mut causes = Vec::new();
        if self.is_due_to_waiting(card) {
            causes.push(self.waiting_clients(writers, hides_clients));
        }
        if let Some((topic, bytes)) = writers.bytes.largest()
            && 4 * bytes > self.programmed_bytes
        {
            let name = topic.describe(hides_clients);
            causes.push(Cause {
                text: format!("{name} receives {} a day", size(self.per_day(bytes))),
                remedy: topic.remedy(),
            });
        }
        let other_bytes = self.wear_bytes(card) - self.programmed_bytes;
        if 3 * other_bytes > self.programmed_bytes {
            let daily = size(self.per_day(other_bytes));
            causes.push(Cause {
                text: format!("other programs and the file system write {daily} a day"),
                remedy: "find the other programs with iotop, and move their files to another disk",
            });
        }
        causes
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
        card.life_seconds(self.bytes_per_day(card)) < years * YEAR_SECONDS
    }
}

impl Wear {
    /// Takes the counters of the process, and its writers since the last sample.
    pub fn handle_sample(&mut self, totals: Writes, writers: &Writers) {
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
            Some(_) | None => {
                self.periods.push_back(growth);
                self.earlier_writers = std::mem::take(&mut self.writers);
            }
        }
        self.writers.merge(writers);
        while Writes::sum(self.periods.iter().skip(1)).time.as_secs() >= DAY_SECONDS {
            self.periods.pop_front();
        }
    }

    /// The estimate for this card.
    pub fn life(&self, card: &Card) -> Life {
        let all = Writes::sum(&self.periods);
        let estimate = (all.time.as_secs() >= RATE_SECONDS_MIN).then(|| Estimate {
            life_seconds: card.life_seconds(all.bytes_per_day(card)),
            bytes_per_day: all.bytes_per_day(card),
            basis_seconds: all.time.as_secs(),
        });
        Life {
            card: card.clone(),
            estimate,
        }
    }

    /// The writes without the busiest periods, once there are enough others.
    fn sustained(&self, card: &Card) -> Option<Writes> {
        let mut periods = Some(self.periods.clone()).filter(|all| all.len() > 2 * BURST_PERIODS)?;
        for _ in 0..BURST_PERIODS {
            let (busiest, _) = periods
                .iter()
                .enumerate()
                .max_by_key(|(_, period)| period.wear_bytes(card))?;
            periods.remove(busiest);
        }
        Some(Writes::sum(&periods))
    }

    pub(crate) fn examine(&self, card: &Card, hides_clients: bool) -> Finding {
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
        let mut writers = self.earlier_writers.clone();
        writers.merge(&self.writers);
        let mut causes = recent.causes(card, &writers, hides_clients);
        if card.life_seconds(recent.bytes_per_day(card)) == LIFE_SECONDS_MAX {
            causes.clear();
        }
        let source = if recent.device_bytes > 0 {
            "the whole device"
        } else {
            "Sluice alone"
        };
        let mut text = format!(
            "{} at {} a day ({source}, mean of {}), {}{report}",
            life_text(estimate.life_seconds),
            size(estimate.bytes_per_day),
            duration(estimate.basis_seconds),
            card.assumptions(),
        );
        for cause in &causes {
            text = format!("{text}; {}", cause.text);
        }
        let sustained = self.sustained(card);
        if recent.is_excessive(card) && sustained.is_some_and(|writes| writes.is_excessive(card)) {
            return Finding::warning(NAME, format!("the {name} wears out in {text}"))
                .advise(advice(&causes));
        }
        let finding = Finding::ok(NAME, format!("the {name} lasts {text}"));
        if recent.is_due_to_waiting(card) && !causes.is_empty() || recent.is_excessive(card) {
            return finding.advise(advice(&causes));
        }
        finding
    }
}

fn advice(causes: &[Cause]) -> String {
    if causes.is_empty() {
        return "use a larger card or write less; for small records, keep storage.flash on or raise \
                storage.commit.interval.ms"
            .to_owned();
    }
    let remedies = Vec::from_iter(causes.iter().map(|cause| cause.remedy));
    format!("{}; or use a larger card", remedies.join("; "))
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
    use crate::Finding;
    use crate::writers::{WriterKind, WriterName, Writers};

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
            wear.handle_sample(totals, &Writers::default());
            assert!(wear.periods.len() <= 289);
            warned.extend(
                wear.examine(card, false)
                    .needs_attention()
                    .then_some(minute),
            );
        }
        (warned, wear.examine(card, false).detail)
    }

    #[test]
    fn steady_wear_warns_after_an_hour_and_until_it_ends() {
        assert_eq!(
            run(&card(), &[(1, 99_999, 0), (120, 88, 0)]).1,
            "the 32.0 GB SD card wears out in 231 days at 124.5 GB a day (Sluice alone, mean of \
             2 h), assuming a new card, 900 cycles (the rating of High Endurance cards) and \
             16 KiB pages"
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
        let (warned, detail) = run(&card(), &[(90, 16, 10)]);
        assert!(!warned.is_empty());
        assert!(
            detail.ends_with("acknowledgement cause 20 flushes a second"),
            "{detail}"
        );
        assert!(run(&card(), &[(90, 16, 0)]).0.is_empty());
        let large_batches = run(&card(), &[(90, 1000, 30)]).1;
        assert!(!large_batches.contains("acknowledgement"));
    }

    /// After ten minutes with 100 flushes a second, and so many bytes a second on the device.
    fn finding(writers: &Writers, prompt_rate: u64, device_rate: u64, hides: bool) -> Finding {
        let mut wear = Wear::default();
        for seconds in (60..=660).step_by(60) {
            let totals = Writes {
                time: Duration::from_secs(seconds),
                programmed_bytes: seconds * 100 * 16_384,
                written_bytes: seconds * 100 * 4096,
                device_bytes: seconds * device_rate,
                commits: seconds * 100,
                prompt_commits: seconds * prompt_rate,
            };
            wear.handle_sample(totals, writers);
        }
        wear.examine(&card(), hides)
    }

    #[test]
    fn each_cause_is_named_with_its_remedy() {
        let mut writers = Writers::default();
        writers
            .flushes
            .add(WriterName(WriterKind::Mqtt, "lamp".into()), 60);
        let on_follower = finding(&writers, 90, 0, false);
        assert!(!on_follower.detail.contains("lamp"));
        writers
            .flushes
            .add(WriterName(WriterKind::Group, "billing".into()), 5000);
        let waiting = finding(&writers, 90, 409_600, false);
        assert!(waiting.detail.contains("141.5 GB a day (the whole device"));
        assert!(waiting.detail.ends_with("mainly consumer group 'billing'"));
        assert!(waiting.advice.unwrap().contains("offsets.commit.early"));
        assert!(!finding(&writers, 90, 0, true).detail.contains("billing"));
        let shared = finding(&writers, 0, 1_409_600, false).detail;
        assert!(shared.contains("at 227.9 GB a day"), "{shared}");
        assert!(shared.ends_with("pages; other programs and the file system write 86.4 GB a day"));
        writers
            .bytes
            .add(WriterName(WriterKind::Topic, "video".into()), 30_000_000);
        let volume = finding(&writers, 0, 0, false).detail;
        assert!(volume.ends_with("pages; topic 'video' receives 43.2 GB a day"));
    }

    #[test]
    fn the_registers_of_emmc_shorten_the_estimate_and_warn_at_once() {
        let emmc = |life_time, reserve| Card {
            life_time: Some(life_time),
            pre_eol_info: Some(reserve),
            ..card()
        };
        let (warned, detail) = run(&emmc([1, 6], 1), &[(90, 3, 0)]);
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
