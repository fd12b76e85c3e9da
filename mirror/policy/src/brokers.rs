//! The addresses of the centre's brokers.

use std::fmt;

/// Where a broker listens.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// Name or IP address, without brackets.
    pub host: String,
    /// TCP port.
    pub port: u16,
}

/// The brokers that the centre has listed last. They are tried when no bootstrap address works.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownBrokers {
    /// The setting that led to them. With another one, they are not used.
    pub bootstrap: Vec<Address>,
    /// An address is used only while it leads to this cluster.
    pub cluster_id: String,
    /// By ascending node id.
    pub addresses: Vec<Address>,
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            return write!(formatter, "[{}]:{}", self.host, self.port);
        }
        write!(formatter, "{}:{}", self.host, self.port)
    }
}
