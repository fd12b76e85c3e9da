//! Splits and checks InfluxDB's line protocol: `measurement,tag=a field=1i,text="b" timestamp`.
//!
//! A line ends at the first line break outside a string field.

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

/// The length of the first line with its break, and its point unless it is blank or a comment.
pub(crate) fn next_line(text: &[u8]) -> (usize, Result<Option<Line<'_>>, &'static str>) {
    let mut cursor = Cursor { rest: text };
    cursor.take_while(|byte| byte != b'\n' && byte.is_ascii_whitespace());
    let line = if matches!(cursor.rest.first(), None | Some(b'#' | b'\n')) {
        cursor.take_while(|byte| byte != b'\n');
        Ok(None)
    } else {
        cursor.line().map(Some)
    };
    if line.is_err() {
        cursor.rest = text;
        cursor.skip_bad_line();
    }
    cursor.eat(b'\n');
    (text.len() - cursor.rest.len(), line)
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
        str::from_utf8(text).map_err(|_| "invalid UTF-8")?;
        Ok(Line {
            series,
            text: text.strip_suffix(b"\r").unwrap_or(text),
        })
    }

    /// Skips whole strings, so that their text never becomes a point. A quote that is not closed
    /// where a field can end costs only its own line.
    fn skip_bad_line(&mut self) {
        loop {
            self.take_while(|byte| byte != b'\n' && byte != b'=');
            if !self.eat(b'=') {
                return;
            }
            let mut after = Self { rest: self.rest };
            let is_string = self.rest.starts_with(b"\"") && after.value().is_ok();
            if is_string
                && after
                    .rest
                    .first()
                    .is_none_or(|byte| b", \r\n".contains(byte))
            {
                self.rest = after.rest;
            }
        }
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
