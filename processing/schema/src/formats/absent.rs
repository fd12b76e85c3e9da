//! Stands for the parsers in a build without them.

use crate::definition::Bundle;

/// A parsed schema, of which this build has none.
#[derive(Debug)]
pub enum Parsed {}

#[expect(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "documented with the parsers"
)]
impl Parsed {
    pub fn new(_bundle: &Bundle) -> Result<Self, String> {
        Err("this binary was built without the feature `schemas`".to_owned())
    }

    pub fn normal_form(&self) -> &str {
        match *self {}
    }

    pub fn memory_bytes(&self) -> usize {
        match *self {}
    }

    pub fn incompatibilities(&self, _writer: &Self) -> Vec<String> {
        match *self {}
    }

    pub fn decode(&self, _payload: &[u8]) -> Result<String, String> {
        match *self {}
    }

    pub fn validate(&self, _json: &[u8]) -> Result<(), String> {
        match *self {}
    }

    pub(crate) fn stored_text(&self, _text: &str) -> String {
        match *self {}
    }

    pub(crate) fn is_descriptor(&self) -> bool {
        match *self {}
    }

    pub(crate) fn record_names(&self) -> Vec<String> {
        match *self {}
    }

    pub(crate) fn may_have_written(&self, _payload: &[u8]) -> bool {
        match *self {}
    }

    pub(crate) fn serialized(&self) -> Option<String> {
        match *self {}
    }
}
