//! Links to the pages that not every visitor may open.
//!
//! Invariant         a page links only to what its visitor gets. Otherwise it shows plain text.

use std::fmt::Debug;

use maud::{Html, html};

use super::{Context, records, topics};
use crate::query::link;
use crate::verdict;

pub(super) const DOCTOR_PATH: &str = "/ui/doctor";

/// What the listener and the visitor's rights allow.
pub trait Rights: Debug + Send + Sync {
    /// Whether the topic exists, and the visitor may see its partitions.
    fn may_describe(&self, topic: &str) -> bool;
    /// Whether the visitor may see the contents of a topic, which need not exist.
    fn may_read(&self, topic: &str) -> bool;
    /// Whether a visit of the Doctor page runs the checks.
    fn may_run_doctor(&self) -> bool;
}

impl Context {
    fn allows(&self, is_allowed: impl FnOnce(&dyn Rights) -> bool) -> bool {
        self.rights.as_deref().is_some_and(is_allowed)
    }

    pub(super) fn may_read(&self, topic: &str) -> bool {
        self.allows(|rights| rights.may_read(topic))
    }

    pub(super) fn may_browse(&self, topic: &str) -> bool {
        self.allows(|rights| rights.may_describe(topic) && rights.may_read(topic))
    }

    /// The path of the Doctor page, if it may be linked.
    pub(super) fn doctor_path(&self) -> Option<&'static str> {
        self.allows(|rights| rights.may_run_doctor())
            .then_some(DOCTOR_PATH)
    }

    /// A text of the verdict, which may refer to the doctor.
    pub(super) fn prose(&self, text: &str) -> Html {
        verdict::prose(text, self.doctor_path())
    }

    /// A topic's name, linked to its records, or else to its partitions.
    pub(super) fn topic_link(&self, topic: &str) -> Html {
        let path = match self.may_read(topic) {
            true => records::PATH,
            false => topics::DETAIL_PATH,
        };
        html! {
            @if self.allows(|rights| rights.may_describe(topic)) {
                a href=(link(path, &[("topic", topic)])) { (topic) }
            } @else {
                (topic)
            }
        }
    }
}
