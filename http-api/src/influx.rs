//! Splits and checks InfluxDB's line protocol: `measurement,tag=a field=1i,text="b" timestamp`.
//!
//! A line ends at the first line break outside a string field.

use crate::Refusal;

/// One point.
pub(crate) struct Line<'a> {
    /// The measurement with its tags.
    pub(crate) series: &'a [u8],
    /// The whole line without its break.
    pub(crate) text: &'a [u8],
}

const BOOLEANS: [&str; 10] = [
    "t", "T", "true", "True", "TRUE", "f", "F", "false", "False", "FALSE",
];

/// Calls `visit` for each point. Empty lines and comments are skipped.
pub(crate) fn for_each_line<'a>(
    body: &'a [u8],
    mut visit: impl FnMut(Line<'a>) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let mut cursor = Cursor { rest: body };
    loop {
        cursor.rest = cursor.rest.trim_ascii_start();
        let start = cursor.rest;
        match start.first() {
            None => return Ok(()),
            Some(b'#') => drop(cursor.take_while(|byte| byte != b'\n')),
            Some(_) => {
                let line = cursor.line().map_err(Refusal::malformed);
                line.and_then(&mut visit).map_err(|refusal| {
                    let before = body.iter().take(body.len() - start.len());
                    let number = before.filter(|byte| **byte == b'\n').count() + 1;
                    refusal.at(format_args!("line {number}"))
                })?;
            }
        }
    }
}

struct Cursor<'a> {
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    fn line(&mut self) -> Result<Line<'a>, &'static str> {
        let start = self.rest;
        self.name(b", ").ok_or("the measurement is missing")?;
        while self.eat(b',') {
            let is_tag = self.name(b", =").is_some() && self.eat(b'=');
            (is_tag.then(|| self.name(b", ")).flatten()).ok_or("a tag must be NAME=VALUE")?;
        }
        let series = self.since(start);
        self.take_while(|byte| byte == b' ');
        loop {
            if self.name(b", =").is_none() || !self.eat(b'=') {
                return Err("expected a field, as in `measurement,tag=a field=1`");
            }
            self.value()?;
            if !self.eat(b',') {
                break;
            }
        }
        let end = self.take_while(|byte| byte != b'\n');
        let timestamp = str::from_utf8(end.trim_ascii()).unwrap_or("?");
        let is_timestamp = end.starts_with(b" ") && timestamp.parse::<i64>().is_ok();
        if !timestamp.is_empty() && !is_timestamp {
            return Err("only a timestamp, a whole number, may follow the fields");
        }
        let text = self.since(start);
        Ok(Line {
            series,
            text: text.strip_suffix(b"\r").unwrap_or(text),
        })
    }

    fn value(&mut self) -> Result<(), &'static str> {
        if self.eat(b'"') {
            let mut is_escaped = false;
            self.take_while(|byte| {
                let is_inside = is_escaped || byte != b'"';
                is_escaped = !is_escaped && byte == b'\\';
                is_inside
            });
            return (self.eat(b'"').then_some(())).ok_or("a string has no closing quote");
        }
        let text = self.take_while(|byte| !b", \r\n".contains(&byte));
        let text = str::from_utf8(text).unwrap_or_default();
        let is_valid = BOOLEANS.contains(&text)
            || text.parse::<f64>().is_ok_and(f64::is_finite)
            || (text.strip_suffix('i')).is_some_and(|digits| digits.parse::<i64>().is_ok())
            || (text.strip_suffix('u')).is_some_and(|digits| digits.parse::<u64>().is_ok());
        (is_valid.then_some(()))
            .ok_or("a field's value must be a number, a boolean or a string in double quotes")
    }

    /// Skips a name up to one of `ends` that no backslash precedes; `None` if it is empty.
    fn name(&mut self, ends: &[u8]) -> Option<()> {
        let mut previous = 0;
        let name = self.take_while(|byte| {
            let is_escaped = std::mem::replace(&mut previous, byte) == b'\\';
            byte != b'\n' && (is_escaped || !ends.contains(&byte))
        });
        (!name.is_empty()).then_some(())
    }

    fn eat(&mut self, byte: u8) -> bool {
        let rest = self.rest.strip_prefix(&[byte]);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn take_while(&mut self, mut is_taken: impl FnMut(u8) -> bool) -> &'a [u8] {
        let count = self.rest.iter().take_while(|byte| is_taken(**byte)).count();
        let taken;
        (taken, self.rest) = self.rest.split_at(count);
        taken
    }

    fn since(&self, start: &'a [u8]) -> &'a [u8] {
        start.split_at(start.len() - self.rest.len()).0
    }
}
