//! Which stores of passwords a node's listeners use, so that a command can say if it changes one
//! that has no effect.

use crate::Config;
use crate::listener::Authentication;

/// The read-only config under which DescribeConfigs returns [`PasswordStores::to_text`], if it is
/// requested alone and by name.
pub const PASSWORD_STORES_CONFIG: &str = "sluice.password.stores";

const USERS: &str = "users";
const FILE: &str = "file";

/// The stores in use.
#[derive(Clone, Copy, Debug)]
pub struct PasswordStores {
    /// A listener takes the users of `sluice user create`.
    pub has_users: bool,
    /// A listener takes those of `mqtt.password.file`.
    pub has_file: bool,
}

impl PasswordStores {
    /// Those of a node.
    pub fn of(config: &Config) -> Self {
        let has_keyed_mqtt = config.mqtt_listen.is_some() || config.mqtt_websocket_listen.is_some();
        Self {
            has_users: config.listeners.iter().any(|listener| {
                listener.authentication == Some(Authentication::Sasl) || listener.admits_anonymous()
            }),
            has_file: has_keyed_mqtt && config.mqtt_password_file.is_some(),
        }
    }

    /// Their names, separated by commas.
    pub fn to_text(self) -> String {
        let names = [
            self.has_users.then_some(USERS),
            self.has_file.then_some(FILE),
        ];
        Vec::from_iter(names.into_iter().flatten()).join(",")
    }

    /// Reads that form.
    pub fn from_text(text: &str) -> Self {
        let has = |name| text.split(',').any(|part| part == name);
        Self {
            has_users: has(USERS),
            has_file: has(FILE),
        }
    }

    /// Where a user of `sluice user create` cannot log in, and what to do.
    pub const fn warning(self) -> Option<&'static str> {
        match (self.has_users, self.has_file) {
            (true, false) => None,
            (true, true) => Some(
                "mqtt.listen takes only the users of mqtt.password.file; connect to a [[listener]] \
                 with a login, or use `sluice mqtt password FILE NAME`",
            ),
            (false, true) => Some(
                "no listener takes such users: mqtt.listen takes only those of mqtt.password.file; \
                 add a sensor there with `sluice mqtt password FILE NAME`",
            ),
            (false, false) => Some(
                "no listener takes such users yet, so no password is checked; `sluice site init` \
                 sets up listeners with a login",
            ),
        }
    }
}
