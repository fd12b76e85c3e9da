//! `alarm`: writes a record when a condition has begun to hold for a key, and when it has ended.

mod device_clock;
mod entry;
mod keys;

use json_fields::members::Members;
use json_fields::reader::{Parsed, Reader, number_of, text_of, trimmed};
use kafka_lite::record_batch::Record;
use kafka_lite::wall_clock::ClockTag;

use self::entry::{Change, Level, Policy};
pub(crate) use self::keys::AlarmKeys;
use super::filter::Comparison;
use super::summary::write_number;
use super::variables::{Variables, delay_ms};
use super::{BARE_VALUE, Decision};

/// The member that an output adds to its reading.
const ALARM_MEMBER: &str = "alarm";

#[derive(Debug)]
pub(super) struct Alarm {
    name: String,
    pub(super) raise: Comparison,
    clear: Option<Comparison>,
    delay_ms: i64,
    raised_payload: Option<String>,
    cleared_payload: Option<String>,
}

impl Alarm {
    pub(super) fn new(name: &str, variables: Variables<'_>) -> Result<Self, String> {
        let parse = |text: &str| Comparison::parse(text).map(Comparison::with_bare_value);
        Ok(Self {
            name: name.to_owned(),
            raise: variables.required("WHERE", "'bar > 8'", parse)?,
            clear: variables.if_set("CLEAR", parse)?,
            delay_ms: variables.optional("FOR", "0s", delay_ms)?,
            raised_payload: variables.verbatim("RAISED").map(str::to_owned),
            cleared_payload: variables.verbatim("CLEARED").map(str::to_owned),
        })
    }

    /// The member of `WHERE`, and that of `CLEAR` if it is another one.
    pub(super) fn members(&mut self) -> [Option<&mut Members>; 2] {
        let raise = self.raise.member.as_mut();
        let clear = self.clear.as_mut().and_then(|clear| clear.member.as_mut());
        let raise_paths = raise.as_deref().map(Members::paths);
        let clear = clear.filter(|clear| Some(clear.paths()) != raise_paths);
        [raise, clear]
    }

    pub(super) fn decide(
        &mut self,
        keys: &mut AlarmKeys,
        (record, tag): (&Record<'_>, ClockTag),
        out: &mut Vec<u8>,
    ) -> Decision {
        let value = record.value.unwrap_or_default();
        let level = self.level_of(value, out);
        let policy = Policy {
            delay_ms: self.delay_ms,
            is_command: self.raised_payload.is_some() || self.cleared_payload.is_some(),
        };
        let change = level.and_then(|level| keys.update((record, tag), level, policy));
        let (state, payload) = match change {
            None => return Decision::Drop,
            Some(Change::Raised) => ("raised", &self.raised_payload),
            Some(Change::Cleared) => ("cleared", &self.cleared_payload),
        };
        out.clear();
        if let Some(payload) = payload {
            out.extend_from_slice(payload.as_bytes());
            return Decision::Replace;
        }
        out.push(b'{');
        if write_reading(trimmed(value), out).is_err() {
            out.truncate(1);
        }
        let name = &self.name;
        let added = format!(r#""{ALARM_MEMBER}":{{"name":"{name}","state":"{state}"}}}}"#);
        out.extend_from_slice(added.as_bytes());
        Decision::Replace
    }

    /// `None` if the reading cannot be compared.
    fn level_of(&mut self, value: &[u8], scratch: &mut Vec<u8>) -> Option<Level> {
        if value.is_empty() {
            return None;
        }
        let mut verdict = |test: &mut Comparison| test.evaluate(value, scratch).ok()?.verdict;
        let may_clear = (self.clear.as_mut()).is_none_or(|clear| verdict(clear) == Some(true));
        Some(match (verdict(&mut self.raise)?, may_clear) {
            (true, _) => Level::Alarming,
            (false, false) => Level::Between,
            (false, true) => Level::Normal,
        })
    }
}

/// Appends the members of an object, or a bare number as a member, each with a comma.
fn write_reading(value: &[u8], out: &mut Vec<u8>) -> Parsed {
    let mut reader = Reader::new(value);
    if let Some(number) = number_of(text_of(value, &mut Vec::new())) {
        out.extend_from_slice(format!(r#""{BARE_VALUE}":"#).as_bytes());
        // A device may write `+5` or `.5`, which JSON does not allow.
        match reader.scalar().is_ok() && reader.peek().is_none() {
            true => out.extend_from_slice(value),
            false => write_number(number, out),
        }
        out.push(b',');
        return Ok(());
    }
    if reader.peek() != Some(b'{') {
        return reader.invalid();
    }
    reader.members(|reader, name| {
        let range = reader.span(Reader::skip)?;
        // Parsers disagree about which of two members with the same name counts.
        if name.decoded(&mut Vec::new()) != ALARM_MEMBER.as_bytes() {
            let parts: [&[u8]; 5] = [b"\"", name.raw, b"\":", reader.slice(range), b","];
            out.extend(parts.into_iter().flatten());
        }
        Ok(())
    })?;
    match reader.peek() {
        None => Ok(()),
        Some(_) => reader.invalid(),
    }
}
