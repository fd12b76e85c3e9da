//! Suggests live delivery to a site on flash that an earlier release has created.

use health::Finding;
use serde_json::Value;

use super::super::broker::Snapshot;

/// Nothing once the owner has decided either way.
pub(super) fn examine(broker: &Snapshot) -> Option<Finding> {
    let is_undecided = broker.setting("mqtt.live.delivery") == Some("auto");
    let is_on_flash = broker.setting("storage.flash") == Some("on");
    // A broker that examines itself sends no request.
    if !is_undecided || !is_on_flash || broker.mirrors.is_some() {
        return None;
    }
    let status: Value = broker.get_json("/mqtt").ok()?;
    if status.get("live_delivery")?.as_bool()? {
        return None;
    }
    let detail = "off, so MQTT subscribers wait for each flush and get nothing on a full disk";
    Some(Finding::warning("live delivery", detail).advise(
        "set mqtt.live.delivery = true and reload; set it to false if subscribers must never get \
         a message that a power cut removes",
    ))
}
