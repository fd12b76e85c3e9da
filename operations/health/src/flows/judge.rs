//! Judges the refusals and the missing fields of a flow, and words them.

use std::collections::BTreeMap;

use super::sources::Sources;
use super::{Cause, Flow, Kind, Misses, Site};
use crate::limits::{FIELD_MISSES_MIN, REFUSAL_WARNING_TIME};
use crate::text::count;

/// A warning about a flow or, without advice, a remark.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Note {
    /// The fact, in lower case.
    pub(super) clause: String,
    /// The end of that clause, which a reader needs a right to see.
    pub(super) topic: Option<Topic>,
    pub(super) advice: Option<String>,
    pub(super) is_about_source: bool,
}

/// A name that is not in the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Topic {
    /// That of an MQTT topic.
    Mqtt(String),
    /// That of a Kafka topic.
    Kafka(String),
    /// The reader may not see it.
    Hidden,
}

impl Note {
    pub(super) fn new(clause: impl Into<String>, topic: Option<Topic>) -> Self {
        Self {
            clause: clause.into(),
            topic,
            ..Self::default()
        }
    }

    /// Makes it a warning.
    pub(super) fn advise(mut self, advice: impl Into<String>) -> Self {
        self.advice = Some(advice.into());
        self
    }
}

/// Gives each flow its notes, the most urgent first.
pub fn judge(flows: &mut [Flow], site: &Site) {
    let sources = Sources::new(flows, site);
    let notes_of = |flow: &Flow| {
        let refusal = flow.refusal.as_ref();
        let refusal = refusal.map(|it| Note::new(&it.cause, None).advise(&it.advice));
        let mut notes = Vec::from_iter(refusal);
        let missed = flow.misses.iter().filter(|misses| misses.tally.misses > 0);
        notes.extend(missed.map(|misses| of_misses(flow, misses, site)));
        notes.extend(of_subscribers(flow, flows, site));
        notes.extend(sources.judge(flow));
        notes
    };
    let notes = Vec::from_iter(flows.iter().map(notes_of));
    for (flow, notes) in flows.iter_mut().zip(notes) {
        flow.notes = notes;
    }
}

/// The key of each field's mark in the catalog, and whether the field works; `None` before its
/// first hit. Layout: docs/formats/catalog.md.
pub fn field_marks(flows: &[Flow]) -> BTreeMap<String, Option<bool>> {
    let mut marks = BTreeMap::new();
    for flow in flows {
        for misses in &flow.misses {
            let works = (misses.tally.hits > 0).then_some(misses.tally.lost_source.is_none());
            marks.extend(field(flow, misses).map(|(key, _)| (key, works)));
        }
    }
    marks
}

/// The key of a field's mark and the advice for its misses; `None` for other misses.
fn field(flow: &Flow, misses: &Misses) -> Option<(String, &'static str)> {
    let (word, advice) = match misses.cause {
        Cause::KeyField => (
            "key",
            "compare the path and its letter case with a message in `sluice mqtt topics`, and \
             correct the rule or the device; until then the key has the MQTT topic",
        ),
        Cause::TimeField => (
            "time",
            "compare the path with a message in `sluice mqtt topics`, and check that the device's \
             clock is set; a time without an offset needs zone=; until then records get the time \
             of arrival",
        ),
        Cause::Member => (
            "member",
            "compare its path and letter case with a record, and correct the transform or the \
             device; only if the member is right and seldom sent, write `?` after its name",
        ),
        Cause::Number => (
            "number",
            "correct the path in WHERE, or what the devices send there",
        ),
        // These need no action, or another check reports them.
        Cause::OptionalField | Cause::CommandKey | Cause::Expired | Cause::Storm => return None,
        Cause::Denied | Cause::Rejected | Cause::Lost => return None,
        Cause::Retried | Cause::EarlyClose | Cause::ForgottenAlarm => return None,
    };
    let key = [word, &flow.owner, &flow.source, &misses.field].join("\n");
    Some((key, advice))
}

/// The advice for misses that are a warning only while they are recent.
fn advice_while_recent(flow: &Flow, misses: &Misses) -> Option<String> {
    let advice = match misses.cause {
        Cause::CommandKey if misses.tally.misses > misses.tally.corrected_misses => {
            "give each record the device's name as its key, or remove {key} from the rule"
        }
        Cause::Retried => {
            return Some(format!(
                "each failure has cost the module its state, so outputs may be missing; `sluice \
                 transform logs {}` shows the cause",
                flow.owner
            ));
        }
        Cause::EarlyClose => {
            "no reading is left out, but an interval gets several summaries; raise the transform's \
             `memory`"
        }
        Cause::ForgottenAlarm => {
            "such an alarm may be raised again or never cleared; check WHERE and CLEAR, or give \
             the input topic more partitions"
        }
        Cause::KeyField | Cause::TimeField | Cause::OptionalField | Cause::Member => return None,
        Cause::Number | Cause::CommandKey | Cause::Expired | Cause::Denied => return None,
        Cause::Rejected | Cause::Lost | Cause::Storm => return None,
    };
    Some(advice.to_owned())
}

fn of_misses(flow: &Flow, misses: &Misses, site: &Site) -> Note {
    let tally = &misses.tally;
    let all = describe_misses(misses, tally.misses);
    let is_recent = misses.age_seconds.unwrap_or(0) < REFUSAL_WARNING_TIME.as_secs();
    if is_recent && let Some(advice) = advice_while_recent(flow, misses) {
        return Note::new(all, None).advise(advice);
    }
    let Some((mark, advice)) = field(flow, misses) else {
        return Note::new(all, None);
    };
    if let Some(source) = &tally.lost_source {
        let last = describe_misses(misses, tally.lost_misses);
        let clause = format!("the last {last}, unlike all earlier ones of the");
        let note = match source.is_empty() {
            true => Note::new(format!("{clause} same device"), None),
            false => Note::new(format!("{clause} topic"), Some(Topic::Mqtt(source.clone()))),
        };
        return note.advise(advice);
    }
    match tally.hits == 0 && tally.misses >= FIELD_MISSES_MIN && !site.marks.contains(&mark) {
        true => Note::new(format!("all {all}"), None).advise(advice),
        false => Note::new(all, None),
    }
}

/// Such as "3 messages lacked the field `id`".
fn describe_misses(misses: &Misses, number: u64) -> String {
    let field = &misses.field;
    let records = count(number, "record");
    let messages = count(number, "message");
    match misses.cause {
        Cause::KeyField => format!("{messages} lacked the key's field `{field}`"),
        Cause::TimeField => format!("{messages} had no usable time in `{field}`"),
        Cause::OptionalField if field.is_empty() => format!("{messages} lacked an optional field"),
        Cause::OptionalField => format!("{records} lacked `{field}`, the default of FIELD"),
        Cause::Member => format!("{records} lacked the member `{field}`"),
        Cause::Number => format!("{records} had no number where the filter compares one"),
        Cause::CommandKey => format!("{records} had no key that names an MQTT topic"),
        Cause::Expired => format!("{messages} expired"),
        Cause::Denied => format!("{messages} denied by the ACLs"),
        Cause::Rejected => format!("{records} rejected"),
        Cause::Lost => format!("{records} lost"),
        Cause::Storm => format!("{records} left out in a storm of reconnects"),
        Cause::Retried => format!("the module failed on {records} before a retry succeeded"),
        Cause::EarlyClose => {
            format!(
                "intervals closed early {} for lack of memory",
                count(number, "time")
            )
        }
        Cause::ForgottenAlarm => format!("{} forgotten at the limit", count(number, "alarm")),
    }
}

fn of_subscribers(flow: &Flow, flows: &[Flow], site: &Site) -> Option<Note> {
    let unreceived = flow.unreceived.as_ref()?;
    let topic = Some(Topic::Mqtt(unreceived.name.clone()));
    if unreceived.is_refused {
        let advice = "allow the device to read that topic with `sluice acl create --allow read \
                      --mqtt`, and let it connect again";
        return Some(Note::new("the ACLs have refused a subscription to", topic).advise(advice));
    }
    let mut bridges = flows.iter().filter(|flow| flow.kind == Kind::BridgeForward);
    let is_forwarded = bridges.any(|bridge| (site.overlaps)(&bridge.source, &unreceived.name));
    (!is_forwarded).then(|| Note::new("no bridge or allowed subscription matches", topic))
}
