//! The rules of an uplink that need no connection and no stored state: its limits, how fast it
//! sends, how long it pauses, which node runs it and which topics it leaves out.
#![forbid(unsafe_code)]

/// Whether a test has planted the named bug.
#[cfg(feature = "planted-bugs")]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        $crate::planted::is_planted($crate::planted::Bug::$bug)
    };
}

/// Whether a test has planted the named bug: never, in a build without the feature `planted-bugs`.
#[cfg(not(feature = "planted-bugs"))]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        false
    };
}

pub mod brokers;
pub mod cleanup;
pub mod expiry;
pub mod fault;
pub mod handover;
pub mod interruptions;
pub mod limits;
pub mod nat;
pub mod pace;
#[cfg(feature = "planted-bugs")]
pub mod planted;
pub mod private_topics;
pub mod quota;
pub mod rate;
pub mod refusal;
pub mod refused_times;
pub mod sequence;
pub mod size_limit;
pub mod target_codec;
pub mod time;
pub mod topic_names;
pub mod warnings;
