//! The eviction of HTTP devices, which give way before Kafka's producers.

use std::rc::Rc;

use storage_segments::disk::Disk;
use storage_segments::limits::DEVICES_KEPT;

use crate::partition::state::Log;

/// Forgets up to `count_max` of the devices above [`DEVICES_KEPT`], the least recently used first.
/// Returns how many.
pub(super) fn evict<D: Disk>(logs: &[Rc<Log<D>>], count_max: usize) -> usize {
    let mut devices = Vec::new();
    for log in logs {
        let state = log.state.borrow();
        devices.extend(state.producers.devices().map(|device| (device, log)));
    }
    let count = devices.len().saturating_sub(DEVICES_KEPT).min(count_max);
    devices.sort_unstable_by_key(|(device, _)| *device);
    for ((.., producer_id), log) in devices.into_iter().take(count) {
        log.state.borrow_mut().producers.evict_device(producer_id);
    }
    count
}
