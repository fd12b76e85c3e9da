//! Keys of orders from the centre.

use std::time::Duration;

use kafka_lite::duration::TimeUnit;

use super::Key;
use crate::fleet::{public_keys, site_name};
use crate::key_types::values::{set, unless};
use crate::value::duration;

/// In the order of the help.
#[rustfmt::skip]
pub(super) static KEYS: &[Key] = &[
    Key::new("fleet.keys", "off", "KEYS|off",
        "Public keys whose orders this site obeys, from `sluice fleet key`; an order of a later \
         key retires the earlier ones",
        |config, text| {
            let keys = unless("off", text, public_keys)?;
            set(&mut config.fleet.keys, Ok(keys.unwrap_or_default()))
        }),
    Key::new("fleet.site", "auto", "NAME|auto",
        "The site's name in orders; auto is the `site` of that mirror in this node's files",
        |config, text| set(&mut config.fleet.site, unless("auto", text, site_name))),
    Key::new("fleet.mirror", "auto", "NAME|auto",
        "The mirror in this node's files whose address and login fetch the orders; auto is the \
         first",
        |config, text| set(&mut config.fleet.mirror, unless("auto", text, crate::mirror::name))),
    Key::new("fleet.interval", "5m", "DURATION",
        "Time between two fetches of orders, 1 s to a day",
        |config, text| {
            let seconds = duration(text, TimeUnit::Seconds, 1, 86_400);
            set(&mut config.fleet.interval, seconds.map(Duration::from_secs))
        }),
];
