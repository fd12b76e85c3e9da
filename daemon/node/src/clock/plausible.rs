//! The last resort of a site that cannot learn the time: a command whose timestamp fits its clock.
//!
//! That clock then measures the age of commands until the site's next power cut. The note is in the
//! catalog, so that it holds on all nodes and after a restart of the broker.
//!
//! Layout: `docs/formats/device-commands.md`.

use std::rc::Rc;

use daemon_runtime::task;
use kafka_lite::wall_clock::{ClockTag, Correction};

use crate::entries;
use crate::shard::Shard;

const SPACE: &str = "mqtt.commands";
const KEY: &str = "clock";

/// Whether the note is from the present boot. Only then can its time still be confirmed.
pub(crate) fn is_noted(shard: &Shard) -> bool {
    let catalog = shard.catalog();
    let note = catalog
        .entry(SPACE, KEY)
        .and_then(|value| postcard::from_bytes::<(ClockTag, i64)>(value).ok());
    note.is_some_and(|(tag, time_ms)| {
        shard
            .clock_status()
            .corrections
            .periods
            .iter()
            .any(|period| {
                period.tag == tag
                    && period.stored_ms.contains(&time_ms)
                    && matches!(period.correction, Correction::Pending(_))
            })
    })
}

/// A command with this timestamp has arrived, and the centre has not shown its clock.
#[inline(never)]
pub fn handle_command(
    shard: &Rc<Shard>,
    timestamp_ms: i64,
) -> impl Future<Output = Result<(), String>> {
    task::boxed(async move {
        let now_ms = shard.wall_clock_ms();
        if !shard.clock_status().fits(now_ms, timestamp_ms) {
            return Ok(());
        }
        let note = postcard::to_vec(&(shard.clock_tag(), now_ms)).ok();
        entries::update(
            shard,
            SPACE,
            KEY.to_owned(),
            Box::new(move |_| note.clone()),
        )
        .await
    })
}
