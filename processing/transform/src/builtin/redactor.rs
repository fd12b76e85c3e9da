//! `redact` and `keep` for single values, without a processor.

use super::redact::Rewrite;
use super::variables::Variables;
use super::{Builtin, Decision};
use crate::definition::Definition;

/// A `redact` or `keep` that is ready to run.
#[derive(Debug)]
pub struct Redactor {
    builtin: Builtin,
    /// `None` if the variables are invalid, so that nothing may pass.
    rewrite: Option<Rewrite>,
}

/// What a [`Redactor`] makes of a value.
#[derive(Debug, PartialEq, Eq)]
pub enum Redaction {
    /// The value may pass as it is.
    Unchanged,
    /// This value takes its place.
    Replaced(Vec<u8>),
    /// `NOT_JSON=drop` leaves the record out.
    Dropped,
    /// The value cannot be redacted.
    Rejected,
}

impl Redactor {
    /// `None` for any other transform.
    #[must_use]
    pub fn new(definition: &Definition) -> Option<Self> {
        let builtin = definition
            .builtin
            .filter(|builtin| builtin.removes_data())?;
        let variables = Variables::new(&definition.variables, builtin.variables());
        let rewrite = if builtin == Builtin::Keep {
            variables.and_then(Rewrite::for_keep)
        } else {
            variables.and_then(|all| Rewrite::for_redact(all, definition.reads_all_topics()))
        };
        let rewrite = rewrite.ok();
        Some(Self { builtin, rewrite })
    }

    /// Redacts a value. Its own outputs are [`Redaction::Unchanged`].
    pub fn redact(&mut self, value: &[u8]) -> Redaction {
        if value.is_empty() {
            return Redaction::Unchanged;
        }
        let Some(rewrite) = &mut self.rewrite else {
            return Redaction::Rejected;
        };
        let mut output = Vec::new();
        let decision = if self.builtin == Builtin::Keep {
            rewrite.keep(value, &mut output)
        } else {
            rewrite.redact(value, &mut output)
        };
        match decision {
            Decision::Replace if output != value => Redaction::Replaced(output),
            Decision::Pass | Decision::Replace => Redaction::Unchanged,
            Decision::Drop => Redaction::Dropped,
            Decision::Reject(_) => Redaction::Rejected,
        }
    }
}
