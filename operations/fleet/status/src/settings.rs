//! Where the site settings in force on a gateway are from.

use std::fmt;

use crate::format_time;

/// The source of the settings. A serial is the signer's clock in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Settings {
    /// The configuration files.
    Files,
    /// This revision, which was applied at the site.
    Revision(u64),
    /// A change at the site since the order with this serial.
    ChangedSince(u64),
    /// The order with this serial.
    Order(u64),
}

impl Settings {
    /// The name under which the overview counts it. That of an order has all digits of its serial,
    /// so that no two orders count as one.
    #[must_use]
    pub fn group(self) -> String {
        match self {
            Self::Files => self.to_string(),
            Self::Order(serial) => format!("order {}", signed_at(serial, "%Y-%m-%d %H:%M:%S%.3f")),
            Self::Revision(_) => "applied at the site".to_owned(),
            Self::ChangedSince(_) => "changed since an order".to_owned(),
        }
    }
}

impl fmt::Display for Settings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Files => write!(formatter, "files"),
            Self::Revision(revision) => write!(formatter, "revision {revision}"),
            Self::ChangedSince(serial) => {
                write!(formatter, "changed since order {}", order_date(serial))
            }
            Self::Order(serial) => write!(formatter, "order {}", order_date(serial)),
        }
    }
}

/// When the order with this serial was signed.
#[must_use]
pub fn order_date(serial: u64) -> String {
    signed_at(serial, "%Y-%m-%d %H:%M:%S")
}

fn signed_at(serial: u64, pattern: &str) -> String {
    let time_ms = i64::try_from(serial);
    time_ms.map_or_else(|_| serial.to_string(), |ms| format_time(ms, pattern))
}
