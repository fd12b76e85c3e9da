//! What a mirror knows of the time.

pub(super) mod centre_clock;
pub(super) mod timing;
