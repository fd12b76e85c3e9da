//! Why a request fails, in the form of the REST Proxy's errors.

use std::fmt::Display;

use crate::limits::QUOTED_CHARS_MAX;

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The HTTP status.
    pub status: u16,
    /// The status, or a five-digit code that begins with it.
    pub error_code: u32,
    /// The cause.
    pub message: String,
    /// The value of `Retry-After`, in seconds.
    pub retry_after_seconds: Option<u64>,
}

impl Refusal {
    /// An error with this status. A 503 asks for a retry after a second.
    pub fn new(status: u16, message: impl Display) -> Self {
        Self {
            status,
            error_code: u32::from(status),
            message: message.to_string(),
            retry_after_seconds: (status == 503).then_some(1),
        }
    }

    /// 400: the request is malformed.
    pub fn malformed(message: impl Display) -> Self {
        Self::new(400, message)
    }

    /// 404 for a topic.
    #[must_use]
    pub fn unknown_topic(topic: &str) -> Self {
        Self {
            error_code: 40401,
            ..Self::new(404, format_args!("topic {topic} does not exist"))
        }
    }

    /// 404 for a partition.
    #[must_use]
    pub fn unknown_partition(partition: i32, count: i32) -> Self {
        let last = count - 1;
        let message = format!("partition {partition} does not exist; the topic has 0 to {last}");
        Self {
            error_code: 40402,
            ..Self::new(404, message)
        }
    }

    /// Puts the place of the fault, such as "line 3", before the message.
    #[must_use]
    pub fn at(mut self, place: impl Display) -> Self {
        self.message = format!("{place}: {}", self.message);
        self
    }

    /// The body of the response.
    #[must_use]
    pub fn to_json(&self) -> String {
        let message = crate::json::string(&self.message);
        format!(
            "{{\"error_code\":{},\"message\":{message}}}\n",
            self.error_code
        )
    }
}

/// The beginning of a client's text, in quotes.
pub(crate) fn quoted(text: &str) -> String {
    let beginning: String = text.chars().take(QUOTED_CHARS_MAX).collect();
    format!("{beginning:?}")
}
