//! The statistics of one field in one interval.
//!
//! Source            Welford's method, which stays precise for readings far from zero.

use std::io::Write;

/// Numbers of this magnitude are written without an exponent.
const PLAIN_MAGNITUDES: std::ops::Range<f64> = 1e-6..1e16;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Figures {
    count: u64,
    skipped: u64,
    mean: f64,
    /// The sum of the squared differences from the mean.
    squares: f64,
    min: f64,
    max: f64,
    last: f64,
}

impl Figures {
    /// Adds a finite number, or with `None` a value that is none.
    pub(super) fn add(&mut self, number: Option<f64>) {
        let Some(number) = number else {
            self.skipped += 1;
            return;
        };
        if self.count == 0 {
            (self.min, self.max) = (number, number);
        }
        self.count += 1;
        let (count, difference) = (self.count as f64, number - self.mean);
        self.mean += match difference.is_finite() {
            true => difference / count,
            false => number / count - self.mean / count,
        };
        self.squares += difference * (number - self.mean);
        self.min = self.min.min(number);
        self.max = self.max.max(number);
        self.last = number;
    }

    pub(super) fn has_occurred(&self) -> bool {
        self.count > 0 || self.skipped > 0
    }

    /// Appends the JSON object.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let (count, skipped) = (self.count, self.skipped);
        append(
            out,
            format_args!(r#"{{"count":{count},"skipped":{skipped}"#),
        );
        if count > 0 {
            for (name, number) in [
                (r#","mean":"#, self.mean),
                (r#","min":"#, self.min),
                (r#","max":"#, self.max),
                (r#","stddev":"#, (self.squares / count as f64).sqrt()),
                (r#","last":"#, self.last),
            ] {
                out.extend_from_slice(name.as_bytes());
                write_number(number, out);
            }
        }
        out.push(b'}');
    }
}

/// Appends the shortest JSON number that reads back as the same one, or `null` after an overflow.
pub(in crate::builtin) fn write_number(number: f64, out: &mut Vec<u8>) {
    if !number.is_finite() {
        out.extend_from_slice(b"null");
    } else if number == 0.0 || PLAIN_MAGNITUDES.contains(&number.abs()) {
        append(out, format_args!("{number}"));
    } else {
        append(out, format_args!("{number:e}"));
    }
}

#[expect(clippy::expect_used, reason = "it cannot fail")]
fn append(out: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("a vector takes any bytes");
}
