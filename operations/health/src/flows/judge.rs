//! Decides whether a flow has a problem, and words it.

use super::{Absence, Cause, Flow, Flows, Kind, Misses};
use crate::Finding;
use crate::limits::{
    FIELD_MISSES_MIN, LOSS_WARNING_TIME, MEMBER_GAP_FACTOR, MEMBER_MISSES_MIN, REFUSAL_WARNING_TIME,
};
use crate::text::count;

/// Why a flow needs attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The name of the check that reports it.
    pub check: String,
    /// A clause in lower case.
    pub cause: String,
    /// What to do.
    pub advice: String,
}

/// The problem of a flow, on one of three kinds of evidence: the other side refuses it; it has had
/// a run of misses; or it has passed nothing while another name is almost that of its source.
pub fn judge(flow: &Flow) -> Option<Problem> {
    if let Some(refusal) = &flow.refusal {
        return Some(Problem {
            check: check_name(flow),
            cause: refusal.cause.clone(),
            advice: refusal.advice.clone(),
        });
    }
    let run = flow.misses.iter().find_map(|misses| of_run(flow, misses));
    run.or_else(|| of_absence(flow))
}

fn check_name(flow: &Flow) -> String {
    match flow.owner.as_str() {
        "" if flow.kind == Kind::Rule => "mqtt rules".to_owned(),
        "" if flow.kind == Kind::Events => "mqtt events".to_owned(),
        "" => format!("{} rules", flow.kind.word()),
        owner => format!("{} {owner}", flow.kind.word()),
    }
}

fn of_run(flow: &Flow, misses: &Misses) -> Option<Problem> {
    let Misses { field, tally, .. } = misses;
    // A transform may read a topic in which few records have its member.
    let member_run_min = match tally.hits {
        0 => FIELD_MISSES_MIN,
        _ => MEMBER_MISSES_MIN.max(tally.longest_gap.saturating_mul(MEMBER_GAP_FACTOR)),
    };
    let (run_min, warning_time, advice) = match misses.cause {
        Cause::KeyField => (
            FIELD_MISSES_MIN,
            LOSS_WARNING_TIME,
            "compare the path and its letter case with a message in `sluice mqtt topics`, and \
             correct the rule or the device; until then the MQTT topic is the key"
                .to_owned(),
        ),
        Cause::TimeField => (
            FIELD_MISSES_MIN,
            LOSS_WARNING_TIME,
            "compare the path with a message in `sluice mqtt topics`, and check that the device's \
             clock is set and its time has a zone; until then records get the time of arrival"
                .to_owned(),
        ),
        Cause::Member => (
            member_run_min,
            LOSS_WARNING_TIME,
            format!("check its spelling, letter case and path, or write `{field}?` if it is rare"),
        ),
        Cause::Number => (
            member_run_min,
            LOSS_WARNING_TIME,
            "check the path in WHERE, and what the devices send there".to_owned(),
        ),
        Cause::CommandKey => (
            1,
            REFUSAL_WARNING_TIME,
            "give each record the device's name as its key, or remove {key} from the rule"
                .to_owned(),
        ),
        // Each client's last state is kept.
        Cause::Storm => return None,
        // These need no action, or the checks of refusals and losses report them.
        Cause::OptionalField | Cause::Expired | Cause::Denied | Cause::Rejected | Cause::Lost => {
            return None;
        }
    };
    let is_recent = misses.age_seconds.unwrap_or(0) < warning_time.as_secs();
    // With several producers, the good commands of one would hide the bad ones of another.
    let recurs = misses.cause == Cause::CommandKey && tally.misses > tally.longest_gap;
    let cause = match tally.run >= run_min {
        true => format!("the last {}", describe_misses(misses, tally.run)),
        false if recurs => describe_misses(misses, tally.misses),
        false => return None,
    };
    is_recent.then(|| Problem {
        check: check_name(flow),
        cause,
        advice,
    })
}

/// Such as "3 messages lacked the field `id`".
pub(super) fn describe_misses(misses: &Misses, number: u64) -> String {
    let field = &misses.field;
    let records = count(number, "record");
    let messages = count(number, "message");
    match misses.cause {
        Cause::KeyField => format!("{messages} lacked the key's field `{field}`"),
        Cause::TimeField => format!("{messages} had no usable time in `{field}`"),
        Cause::OptionalField => format!("{messages} lacked an optional field"),
        Cause::Member => format!("{records} lacked the member `{field}`"),
        Cause::Number => format!("{records} had no number where the filter compares one"),
        Cause::CommandKey => format!("{records} had no key that names an MQTT topic"),
        Cause::Expired => format!("{messages} expired"),
        Cause::Denied => format!("{messages} denied by the ACLs"),
        Cause::Rejected => format!("{records} rejected"),
        Cause::Lost => format!("{records} lost"),
        Cause::Storm => format!("{records} left out in a storm of reconnects"),
    }
}

/// What to say of a source that does not exist.
pub(super) fn describe_absence(flow: &Flow) -> String {
    let source = &flow.source;
    match flow.kind {
        Kind::Rule | Kind::BridgeForward | Kind::BridgeSubscription => {
            format!("no message has matched {source}")
        }
        Kind::Events => "no client has connected".to_owned(),
        Kind::Downlink | Kind::Status => format!("no topic of the centre has matched {source}"),
        Kind::Transform | Kind::Mirror | Kind::Publish => format!("no topic matches {source}"),
    }
}

fn of_absence(flow: &Flow) -> Option<Problem> {
    let evidence = match flow.absence.as_ref()? {
        Absence::Awaited => return None,
        Absence::Similar(name) if flow.kind == Kind::Downlink => {
            format!("a publish rule or a transform waits for {name}")
        }
        Absence::Similar(name) => format!("the closest name is {name}"),
        Absence::Unrelated(name) if flow.is_redaction => format!("{name} is not redacted by it"),
        Absence::Unrelated(name) => format!("{name} is not forwarded"),
    };
    let source = &flow.source;
    let advice = match flow.kind {
        Kind::Events => return None,
        Kind::Rule | Kind::BridgeForward | Kind::BridgeSubscription => {
            "correct the filter, or the topic to which the device publishes".to_owned()
        }
        Kind::Downlink | Kind::Status => {
            "spell both like the topic at the centre, and create it there if it is missing"
                .to_owned()
        }
        Kind::Transform | Kind::Mirror | Kind::Publish if source.contains('*') => {
            "correct the pattern in the settings, or create a topic that it matches".to_owned()
        }
        Kind::Transform | Kind::Mirror | Kind::Publish => {
            format!("correct the name in the settings, or run `sluice topic create {source}`")
        }
    };
    Some(Problem {
        check: topics_check_name(flow).unwrap_or_else(|| check_name(flow)),
        cause: format!("{}, and {evidence}", describe_absence(flow)),
        advice,
    })
}

/// The check for the names of Kafka topics, if the flow's owner has one.
fn topics_check_name(flow: &Flow) -> Option<String> {
    let has_check = matches!(flow.kind, Kind::Mirror | Kind::Downlink | Kind::Transform);
    has_check.then(|| format!("topics {}", flow.owner))
}

impl Flows {
    /// [`judge`], with only the names that the reader may see.
    pub(super) fn visible_problem(&self, flow: &Flow) -> Option<Problem> {
        let mut problem = judge(flow)?;
        let hides_mqtt_topic = self.hides_mqtt_topics && flow.similar_mqtt_topic().is_some();
        let hides_kafka_topic = self.hides_kafka_topics && flow.other_kafka_topic().is_some();
        if self.hides_names {
            problem.cause = "it does not work as configured".to_owned();
            problem.advice = "ask as a user with `describe-configs` on the cluster".to_owned();
        } else if flow.refusal.is_none() && (hides_mqtt_topic || hides_kafka_topic) {
            let absence = describe_absence(flow);
            problem.cause = format!("{absence}, and a topic that you may not see goes unread");
        }
        Some(problem)
    }

    /// The name of the flow at this place of the table, or its number.
    pub(super) fn visible_name(&self, place: usize, flow: &Flow) -> String {
        match self.hides_names {
            true => format!("number {}", place + 1),
            false => flow.name.clone(),
        }
    }
}

/// The findings of all flows. A refusal is left out if its link's check in `known` already warns,
/// which then has the same cause or an earlier one.
pub(crate) fn examine(flows: &Flows, known: &[Finding]) -> Vec<Finding> {
    let is_reported = |check: &str| {
        let mut warnings = known.iter().filter(|finding| finding.needs_attention());
        warnings.any(|finding| finding.name == check)
    };
    let mut findings = Vec::new();
    for (place, flow) in flows.all.iter().enumerate() {
        let Some(problem) = flows.visible_problem(flow) else {
            findings.extend(awaited_topic(flow).filter(|_| !flows.hides_names));
            continue;
        };
        if flow.refusal.is_none() || !is_reported(&problem.check) {
            let name = flows.visible_name(place, flow);
            let detail = format!("{} {name}: {}", flow.kind.word(), problem.cause);
            findings.push(Finding::warning(&problem.check, detail).advise(problem.advice));
        }
    }
    findings
}

fn awaited_topic(flow: &Flow) -> Option<Finding> {
    let check = topics_check_name(flow)?;
    let is_awaited = flow.absence.is_some() && flow.source != "*";
    is_awaited.then(|| Finding::ok(&check, format!("{} yet", describe_absence(flow))))
}
