//! What is wrong with a gateway and what to do, for an operator at the centre.

use fleet::advice::{for_centre, quote_command};
use fleet::renewal::Phase;
use health::text::{count, duration};
use health::{Finding, Status};

use crate::shell::is_plain_name;
use crate::{Gateway, Invocation, Observation, State, time_text};

/// The name of the finding that a gateway has stopped reporting.
const SILENT: &str = "silent";

const SILENT_ADVICE: &str = "check its power and its link, and that the centre still accepts its \
    login; a mirror that is paused or has reached its monthly cap sends no status either";

impl Gateway {
    /// The names of its present problems. Those of a silent gateway may have ended long ago.
    #[must_use]
    pub fn problem_names(&self, observation: &Observation) -> Vec<&str> {
        match self.state(observation) {
            State::Silent => vec![SILENT],
            State::Unknown => Vec::new(),
            State::Error | State::Warning | State::Ok => {
                Vec::from_iter(self.findings.iter().map(|finding| finding.name.as_str()))
            }
        }
    }

    /// Whether the problem with this name is more than a warning.
    #[must_use]
    pub fn is_failure(&self, name: &str, observation: &Observation) -> bool {
        let mut named = self.findings.iter().filter(|finding| finding.name == name);
        self.state(observation) == State::Silent
            || named.any(|finding| finding.status == Status::Failed)
    }

    /// The finding of a silent gateway: since when, and what to check.
    #[must_use]
    pub fn silence(&self, observation: &Observation, invocation: &Invocation) -> Option<Finding> {
        if self.state(observation) != State::Silent {
            return None;
        }
        let now_ms = observation.now_ms();
        let mut detail = format!(
            "no status record has arrived since {} UTC, {} ago",
            time_text(self.seen_ms),
            duration(self.age_seconds(now_ms))
        );
        if let Some(expiry_ms) = self.expiry_ms().filter(|expiry_ms| *expiry_ms < now_ms) {
            let time = time_text(expiry_ms);
            detail += &format!("; one of its certificates expired at {time} UTC");
        }
        let paused = self.paused_mirror.as_deref();
        let advice = match paused.filter(|name| is_plain_name(name)) {
            Some(mirror) => {
                detail += &format!("; an order has paused its mirror {mirror}");
                self.reword(&format!("run `sluice mirror resume {mirror}`"), invocation)
            }
            None => self.silence_advice(invocation),
        };
        Some(Finding::failed(SILENT, detail).advise(&advice))
    }

    /// For a silence of unknown cause.
    fn silence_advice(&self, invocation: &Invocation) -> String {
        let mut advice = SILENT_ADVICE.to_owned();
        if self.takes_orders() {
            let mirror = self.mirror.as_deref().filter(|name| is_plain_name(name));
            let commands = format!(
                "; `sluice mirror status` shows that, and `sluice mirror resume {}` ends a pause",
                mirror.unwrap_or("MIRROR")
            );
            advice += &self.reword(&commands, invocation);
        }
        let site = Some(self.site.as_str()).filter(|name| is_plain_name(name));
        let removal = invocation.removal(&format!("{}/{}", site.unwrap_or("SITE"), self.node));
        format!("{advice}; if the gateway is retired, remove it at the centre with `{removal}`")
    }

    /// Its findings. If the site takes orders, their commands are those.
    #[must_use]
    pub fn advised_findings(&self, invocation: &Invocation) -> Vec<Finding> {
        let reword = |text: &str| self.reword(text, invocation);
        let reworded = self.findings.iter().map(|finding| Finding {
            name: finding.name.clone(),
            status: finding.status,
            detail: reword(&finding.detail),
            advice: finding.advice.as_deref().map(reword),
        });
        reworded.collect()
    }

    /// A text from the gateway, with commands that the operator can run.
    #[must_use]
    pub fn reword(&self, text: &str, invocation: &Invocation) -> String {
        let site = self.fleet_site();
        match self.takes_orders() {
            true => invocation.complete(&for_centre(text, site), site),
            false => quote_command(text),
        }
    }

    /// The sentences below its findings.
    #[must_use]
    pub fn notes(&self, invocation: &Invocation) -> Vec<String> {
        let mut advice = self
            .findings
            .iter()
            .filter_map(|finding| finding.advice.as_deref());
        let has_command = advice.any(|text| quote_command(text).contains('`'));
        let mut notes = Vec::from_iter(self.omission_note(invocation));
        if has_command && !self.takes_orders() {
            notes.push("It takes no orders, so run these commands on the gateway.".to_owned());
        }
        notes
    }

    /// Says how to see the findings that its record only counts.
    pub(crate) fn omission_note(&self, invocation: &Invocation) -> Option<String> {
        let command = match self.takes_orders() {
            true => self.reword("`sluice status`", invocation),
            false => "`sluice status` on the gateway".to_owned(),
        };
        let omitted = match (self.omitted_findings, self.has_only_problem) {
            (0, false) => return None,
            (0, true) => "Its release sends no advice".to_owned(),
            (number, _) => format!("Its record leaves out {}", count(number, "more problem")),
        };
        Some(format!("{omitted}; {command} shows all."))
    }

    /// Whether it has `fleet.keys`.
    pub(crate) fn has_keys(&self) -> bool {
        match &self.renewal {
            Some(renewal) => renewal.state != Phase::NoOrders,
            None => self.serial.is_some(),
        }
    }

    fn takes_orders(&self) -> bool {
        self.has_keys() && is_plain_name(self.fleet_site())
    }
}
