//! Spaces the CONNECT packets of each client, whatever causes them: a lost connection, a fallback
//! to another protocol version, or changed settings.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::limits::BRIDGE_CONNECT_INTERVAL;

/// When each client that has just connected may do so again.
#[derive(Debug, Default)]
pub struct ConnectRate(BTreeMap<String, Duration>);

impl ConnectRate {
    /// How long the client has to wait.
    #[must_use]
    pub fn delay(&self, now: Duration, client: &str) -> Duration {
        self.0
            .get(client)
            .map_or(Duration::ZERO, |allowed_at| allowed_at.saturating_sub(now))
    }

    /// The broker may have received a CONNECT of this client just now.
    pub fn handle_connect(&mut self, now: Duration, client: &str) {
        self.0.retain(|_, allowed_at| *allowed_at > now);
        self.0
            .insert(client.to_owned(), now + BRIDGE_CONNECT_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::{ConnectRate, Duration};

    #[test]
    fn a_client_waits_only_for_the_rest_of_its_own_second() {
        let ms = Duration::from_millis;
        let mut rate = ConnectRate::default();
        rate.handle_connect(ms(100), "a");
        assert_eq!(rate.delay(ms(400), "a"), ms(700));
        assert_eq!(rate.delay(ms(400), "b"), ms(0));
        assert_eq!(rate.delay(ms(2000), "a"), ms(0));
        rate.handle_connect(ms(2000), "b");
        assert_eq!(rate.0.len(), 1);
    }
}
