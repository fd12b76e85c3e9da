//! What is wrong with a gateway and what to do, for an operator at the centre.

use fleet::advice::{for_centre, quote_command};
use fleet::renewal::Phase;
use health::text::{count, duration};
use health::{Finding, Status};

use crate::{Gateway, State, time_text};

/// The name of the finding that a gateway has stopped reporting.
const SILENT: &str = "silent";

const SILENT_ADVICE: &str = "check its power and its link, and that the centre still accepts its \
    login; a mirror that is paused or has reached its monthly cap sends no status either";

impl Gateway {
    /// The names of its present problems. Those of a silent gateway may have ended long ago.
    #[must_use]
    pub fn problem_names(&self, now_ms: i64) -> Vec<&str> {
        match self.state(now_ms) {
            State::Silent => vec![SILENT],
            State::Error | State::Warning | State::Ok => {
                Vec::from_iter(self.findings.iter().map(|finding| finding.name.as_str()))
            }
        }
    }

    /// Whether the problem with this name is more than a warning.
    #[must_use]
    pub fn is_failure(&self, name: &str, now_ms: i64) -> bool {
        let mut named = self.findings.iter().filter(|finding| finding.name == name);
        self.state(now_ms) == State::Silent || named.any(|finding| finding.status == Status::Failed)
    }

    /// The finding of a silent gateway: since when, and what to check.
    #[must_use]
    pub fn silence(&self, now_ms: i64) -> Option<Finding> {
        if self.state(now_ms) != State::Silent {
            return None;
        }
        let mut detail = format!(
            "no status record has arrived since {} UTC, {} ago",
            time_text(self.seen_ms),
            duration(self.age_seconds(now_ms))
        );
        if let Some(expiry_ms) = self.expiry_ms().filter(|expiry_ms| *expiry_ms < now_ms) {
            let time = time_text(expiry_ms);
            detail += &format!("; one of its certificates expired at {time} UTC");
        }
        let site = if self.has_plain_name() {
            self.site.as_str()
        } else {
            "SITE"
        };
        let advice = format!(
            "{SILENT_ADVICE}; if the gateway is retired, remove it at the centre with `echo \
             '{{\"key\":\"{site}/{}\",\"value\":null}}' | sluice produce sluice-fleet -f json`",
            self.node
        );
        Some(Finding::failed(SILENT, detail).advise(&advice))
    }

    /// The findings of its last record. If the site takes orders, the advice names those.
    #[must_use]
    pub fn advised_findings(&self) -> Vec<Finding> {
        let reword = |text: &str| match self.takes_orders() {
            true => for_centre(text, &self.site),
            false => quote_command(text),
        };
        let reworded = self.findings.iter().map(|finding| Finding {
            advice: finding.advice.as_deref().map(reword),
            ..finding.clone()
        });
        reworded.collect()
    }

    /// The sentences below its findings.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let mut advice = self
            .findings
            .iter()
            .filter_map(|finding| finding.advice.as_deref());
        let has_command = advice.any(|text| quote_command(text).contains('`'));
        let mut notes = Vec::from_iter(self.omission_note());
        if has_command && !self.takes_orders() {
            notes.push("It takes no orders, so run these commands on the gateway.".to_owned());
        }
        notes
    }

    /// Says how to see the findings that its record only counts.
    pub(crate) fn omission_note(&self) -> Option<String> {
        let command = match self.takes_orders() {
            true => for_centre("`sluice status`", &self.site),
            false => "`sluice status` on the gateway".to_owned(),
        };
        let omitted = match (self.omitted_findings, self.has_only_problem) {
            (0, false) => return None,
            (0, true) => "Its release sends no advice".to_owned(),
            (number, _) => format!("Its record leaves out {}", count(number, "more problem")),
        };
        Some(format!("{omitted}; {command} shows all."))
    }

    fn takes_orders(&self) -> bool {
        let has_keys = match &self.renewal {
            Some(renewal) => renewal.state != Phase::NoOrders,
            None => self.serial.is_some(),
        };
        has_keys && self.has_plain_name()
    }

    /// Whether the name of its site is safe in a command that the operator copies.
    fn has_plain_name(&self) -> bool {
        let is_legal =
            |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
        self.site.chars().all(is_legal) && !self.site.starts_with('-')
    }
}
