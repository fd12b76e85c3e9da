//! What the core needs of a bucket, and how that can fail.

use std::ops::Range;

use bytes::Bytes;

/// One request to the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Stores an object.
    Put(String, Bytes),
    /// Reads exactly this range of an object, which is not empty.
    Get(String, Range<u64>),
    /// Lists keys in ascending order.
    List {
        /// What they begin with.
        prefix: String,
        /// Only keys above this one.
        after: Option<String>,
        /// At most so many.
        keys_max: usize,
    },
    /// Deletes an object, if it exists.
    Delete(String),
}

/// The result of a request. What the request does not return is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Response {
    /// The range that was read.
    pub body: Bytes,
    /// The listed keys, each with its object's size.
    pub keys: Vec<(String, u64)>,
    /// More keys follow. A store may return fewer than were asked for.
    pub is_truncated: bool,
}

/// Why an operation on the tier failed. No text contains a signature or a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TierError {
    /// The store is unreachable or overloaded. A write may have been applied.
    #[error("the bucket is unavailable: {0}")]
    Unavailable(String),
    /// The store refuses until somebody changes the configuration.
    #[error("the bucket refuses requests: {0}")]
    Refused(String),
    /// The store knows no bucket of this name. That says nothing about the objects.
    #[error("the bucket refuses requests: {0}")]
    NoBucket(String),
    /// A policy or a lock forbids this request. Others may be allowed.
    #[error("the bucket refuses requests: {0}")]
    Denied(String),
    /// The object with this key exists, in a storage class that cannot be read.
    #[error("object {0} is archived (InvalidObjectState); restore it in the store")]
    Archived(String),
    /// The object with this key does not exist.
    #[error("object {0} is missing from the bucket")]
    Missing(String),
    /// An object cannot be decoded.
    #[error("object {key} is corrupt: {reason}")]
    Corrupt {
        /// Its key.
        key: String,
        /// What is wrong.
        reason: String,
    },
    /// This node does not own its site.
    #[error("fenced: {0}")]
    Fenced(String),
    /// The local log or the catalog could not be read or changed.
    #[error("{0}")]
    Local(String),
}

impl TierError {
    /// Whether an object is lost, so that waiting does not help.
    pub const fn is_data_loss(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Corrupt { .. })
    }

    /// Whether the store will respond the same until somebody acts.
    pub const fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::NoBucket(_) | Self::Denied(_))
    }

    /// For a report on the object `key`, which not every error names.
    pub(crate) fn naming(self, key: &str) -> Self {
        match self.is_data_loss() || matches!(self, Self::Archived(_)) {
            true => self,
            false => Self::Local(format!("object {key} cannot be read: {self}")),
        }
    }

    /// Whether the store has responded, and requests for other objects may succeed.
    pub const fn may_be_one_object(&self) -> bool {
        self.is_data_loss() || matches!(self, Self::Archived(_) | Self::Denied(_))
    }
}

/// A bucket with consistent listings.
#[expect(async_fn_in_trait, reason = "futures stay on their thread")]
pub trait Store {
    /// Performs one request.
    ///
    /// # Errors
    /// Any but `Fenced`. `Corrupt` stands for an object that is too short.
    async fn send(&self, request: Request) -> Result<Response, TierError>;

    /// One page of keys; it is empty only if no key follows.
    ///
    /// # Errors
    /// Those of [`Store::send`].
    async fn list(
        &self,
        prefix: &str,
        after: Option<String>,
        keys_max: usize,
    ) -> Result<Response, TierError> {
        let prefix = prefix.to_owned();
        let request = Request::List {
            prefix,
            after,
            keys_max,
        };
        let page = self.send(request).await?;
        match page.is_truncated && page.keys.is_empty() {
            true => Err(TierError::Unavailable(
                "it truncated a listing before any key".into(),
            )),
            false => Ok(page),
        }
    }
}
