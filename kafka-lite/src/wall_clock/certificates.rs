//! The time at which a gateway with a slow clock verifies a certificate.
//!
//! Invariant: it is never earlier than the system's time or an authenticated one, so a certificate
//! that has expired by either is refused.

/// What is known of the time, beside the system's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CertificateTime {
    /// With the boot clock added, the least that the clock of an authenticated centre shows.
    pub origin_ms: Option<i64>,
    /// The true time is not later than these clocks.
    pub is_confirmed: bool,
}

impl CertificateTime {
    /// The system's clock is right.
    pub const SYSTEM: Self = Self {
        origin_ms: None,
        is_confirmed: true,
    };

    /// The time for a chain that is valid from `start_ms`. A chain that exists has been issued, so
    /// an unconfirmed clock that shows less is slow.
    #[must_use]
    pub fn for_chain(self, system_ms: i64, boot_ms: i64, start_ms: i64) -> i64 {
        let authenticated_ms = self
            .origin_ms
            .map(|origin_ms| origin_ms.saturating_add(boot_ms));
        let issued_ms = (!self.is_confirmed).then_some(start_ms);
        authenticated_ms
            .into_iter()
            .chain(issued_ms)
            .fold(system_ms, i64::max)
    }
}
