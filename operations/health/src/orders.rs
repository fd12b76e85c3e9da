//! The check of a gateway that takes orders from the centre.

use crate::Finding;
use crate::text::size;

/// The name of the check.
pub const CHECK: &str = "orders";

/// The name of the check while an order waits for its modules.
pub const MODULES_CHECK: &str = "modules";

/// A failed call to a topic at the centre, as the Kafka client describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CentreError {
    /// What is wrong.
    pub detail: String,
    /// What the client suggests; may be empty.
    pub advice: String,
    /// The centre has accepted the login, and has denied access to the topic.
    pub is_denied: bool,
}

/// An unfinished download of the modules that an order needs.
#[derive(Clone, Debug)]
pub enum Download {
    /// It goes on, and has this progress.
    Running(String),
    /// It has ended with this error.
    Failed(String),
}

/// The state of the task that takes the orders.
#[derive(Clone, Debug, Default)]
pub struct Orders {
    /// The node is new and waits for its first orders, which causes other findings.
    pub is_awaiting_first: bool,
    /// Why it holds its records back, once an attempt to read those orders has ended.
    pub hold: Option<String>,
    /// The cause of that hold is the gateway's copy, which has a check of its own.
    pub is_held_by_copy: bool,
    /// Why the topic of the orders cannot be used.
    pub topic_error: Option<CentreError>,
    /// Why that topic does not say which order is in force.
    pub in_force_error: Option<CentreError>,
    /// Why the node lacks the settings that were in force.
    pub missing_settings: Option<String>,
    /// The download for which an order waits.
    pub download: Option<Download>,
    /// Why the last order was rejected, if no valid one has followed.
    pub last_rejection: Option<String>,
    /// Orders that have run since the start.
    pub executed_count: u64,
    /// Bytes on the link since the start, in both directions.
    pub link_bytes: u64,
}

impl Orders {
    pub(crate) fn finding(&self) -> Finding {
        if self.topic_error.is_none()
            && let Some(finding) = self.settings_finding()
        {
            return finding;
        }
        let hold = self.hold.as_ref().filter(|_| !self.is_held_by_copy);
        let (detail, advice) = match (hold, &self.topic_error, &self.last_rejection) {
            (Some(hold), Some(error), _) => {
                (format!("{hold}: {}", error.detail), error.advice.as_str())
            }
            (Some(hold), None, _) => (
                format!("{hold}: the ordered settings cannot be applied yet"),
                "the node tries again; its log and the order's result name the cause",
            ),
            (None, Some(error), _) => (
                format!("cannot take orders: {}", error.detail),
                error.advice.as_str(),
            ),
            (None, None, Some(reason)) => (
                format!("an order was rejected: {reason}"),
                "check the key and the clock that signed it, and who may write to the site's \
                 topics; the next valid order ends this warning",
            ),
            (None, None, None) => {
                let (count, bytes) = (self.executed_count, size(self.link_bytes));
                let detail = format!("{count} run since the start; {bytes} on the link");
                return Finding::ok(CHECK, detail);
            }
        };
        Finding::warning(CHECK, detail).advise(advice)
    }

    /// The warning that this node or a new card lacks the ordered settings.
    fn settings_finding(&self) -> Option<Finding> {
        if let Some(download) = &self.download {
            return Some(self.download_finding(download));
        }
        if let Some(cause) = &self.missing_settings {
            let hold = self.hold.as_deref();
            let effect = hold.unwrap_or("this gateway has older settings than its site had");
            let advice = "send the site its file again with `sluice fleet apply --overwrite`";
            return Some(Finding::warning(CHECK, format!("{effect}: {cause}")).advise(advice));
        }
        let error = self.in_force_error.as_ref()?;
        let detail = format!("a new card would not learn the settings: {}", error.detail);
        let advice = match error.is_denied {
            true => "let the site's user write that topic; `sluice fleet get status` creates it",
            false => error.advice.as_str(),
        };
        Some(Finding::warning(CHECK, detail).advise(advice))
    }

    fn download_finding(&self, download: &Download) -> Finding {
        let (detail, advice) = match download {
            Download::Running(progress) => (
                progress,
                "the order takes effect when its modules have arrived; a newer order does not wait",
            ),
            Download::Failed(error) => (
                error,
                "run `sluice fleet apply` again, with the module in site-files beside the site's \
                 file",
            ),
        };
        let detail = match &self.hold {
            Some(hold) => format!("{hold}: {detail}"),
            None => detail.clone(),
        };
        Finding::warning(MODULES_CHECK, detail).advise(advice)
    }
}
