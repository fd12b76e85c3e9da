//! How a command that speaks only the Kafka protocol learns the time of `GET /time`.

/// The read-only config under which DescribeConfigs returns the broker's corrected time, in ms
/// since 1970, if it is requested alone and by name.
pub const CORRECTED_TIME_CONFIG: &str = "sluice.clock.time";
