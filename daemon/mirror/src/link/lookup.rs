//! Threads that read the files of mirrors and fetch their tokens: the disk must not wait for that.

use std::rc::Rc;

use daemon_node::shard::Shard;
use daemon_runtime::io::helper_thread::Helper;
use daemon_runtime::mail::TooManySenders;

use crate::base::limits::MIRROR_LOOKUP_THREADS;

/// Those of one shard.
pub(crate) struct Lookups {
    helper: Helper,
}

impl Lookups {
    pub(crate) fn new(shard: &Shard) -> Result<Rc<Self>, TooManySenders> {
        Ok(Rc::new(Self {
            helper: shard.new_helper("lookup", MIRROR_LOOKUP_THREADS)?,
        }))
    }

    /// The threads for calls to other machines that block.
    pub(crate) fn helper(&self) -> &Helper {
        &self.helper
    }
}
