//! Stores the cursors of a bridge that forwards, and announces the records that they hold.

use std::sync::Arc;
use std::time::Instant;

use bridge::StoredCursor;
use bridge::history::encode;
use daemon_mqtt_storage::base::limits::MQTT_CURSOR_SAVE_INTERVAL;
use daemon_node::shard::control::Control;
use daemon_runtime::lock::lock;
use kafka_lite::catalog::MQTT_RETAINED_TOPIC;
use mirror_state::SourceKey;
use storage_journal::flush::Urgency;
use tokio::time::timeout;

use super::{Forward, Task};
use crate::history::{DESIRED_RULES, ECHOES, LETTERS};
use crate::limits::{MQTT_FORWARD_CURSORS_AT_ONCE, MQTT_FORWARD_SWEEP_INTERVAL};
use crate::state::{self, Holds, log_key};
use crate::{losses, resend};

impl Forward {
    /// Sets the cursor of a resend: the stored one at first, and a new one when that is requested.
    /// Returns whether one was requested, which moves the cursors of desired state too.
    async fn open_resend(
        &self,
        control: &Control,
        stored: &mut Option<(SourceKey, StoredCursor)>,
    ) -> bool {
        let is_requested = self.core().wants_resend();
        if !is_requested && stored.is_none() {
            return false;
        }
        let epoch = stored
            .as_ref()
            .map_or(0, |(_, cursor)| cursor.leader_epoch());
        let found = self.on_shard(control, move |shard| resend::find(shard, epoch));
        let Some(found) = self.note(Task::Resend, found.await) else {
            return false;
        };
        let (now, name) = (self.now(), Arc::<str>::from(MQTT_RETAINED_TOPIC));
        match (stored.take(), found) {
            (Some((key, cursor)), Some((_, bounds, epoch_end))) if !is_requested => {
                (self.core()).continue_resend(&now, (key, name), (cursor, epoch_end), bounds);
            }
            _ => {
                let topic = found.map(|(key, bounds, _)| ((key, name), bounds));
                self.core().start_resend(&now, topic);
            }
        }
        self.readable.notify_one();
        is_requested
    }

    pub(super) async fn keep_saving(
        &self,
        control: &Control,
        mut resend: Option<(SourceKey, StoredCursor)>,
    ) {
        let mut swept_at: Option<Instant> = None;
        self.record_outcomes(control).await;
        loop {
            if self.open_resend(control, &mut resend).await {
                // The next connection finds a session, so only this cursor survives a crash.
                self.save(control, false, Urgency::Prompt).await;
            }
            let requested = timeout(MQTT_CURSOR_SAVE_INTERVAL, self.resend_requested.notified());
            if requested.await.is_ok() {
                continue;
            }
            let is_sweep = swept_at.is_none_or(|at| at.elapsed() >= MQTT_FORWARD_SWEEP_INTERVAL);
            self.save(control, is_sweep, Urgency::PROGRESS).await;
            if self.core().has_outcomes() {
                self.record_outcomes(control).await;
            }
            if is_sweep {
                swept_at = Some(Instant::now());
                self.refresh_clock(control).await;
            }
        }
    }

    async fn record_outcomes(&self, control: &Control) {
        let (name, outcomes) = (self.config.name.clone(), self.core().poll_outcomes());
        let total = self.on_shard(control, |shard| async move {
            Ok(losses::record_outcomes(&shard, &name, outcomes))
        });
        if let Ok(records) = total.await {
            self.core().set_missing_records(records);
        }
    }

    /// Stores the cursors that have moved, and announces their holds, or all in a sweep.
    pub(crate) async fn save(&self, control: &Control, is_sweep: bool, urgency: Urgency) {
        let mut now = self.now();
        if is_sweep {
            now.is_disputed =
                control.ask(self.shard, |one| one.is_time_disputed()).await != Ok(false);
        }
        // Before the saves, so that those include what these rules have deferred.
        let desired_rules = self.core().unsaved_desired_rules();
        let desired_rules = desired_rules.filter(|_| self.has_opened_all());
        let saves = self.core().poll_saves(&now, is_sweep);
        if is_sweep || !saves.is_empty() {
            // A skip is listed before a cursor beyond it is stored.
            self.record_outcomes(control).await;
        }
        // What the messages below these cursors have left is stored before them.
        let (echoes, letters) = (self.echoes().awaited(), lock(&self.letters).clone());
        let stored = lock(&self.stored).clone();
        let mut records =
            Vec::from_iter((echoes != stored.0).then(|| (ECHOES, Some(encode(&echoes)))));
        records.extend((letters != stored.1).then(|| (LETTERS, Some(encode(&letters)))));
        records.extend(saves.iter().flat_map(|save| save.records.clone()));
        records.extend(
            desired_rules
                .iter()
                .map(|rules| (DESIRED_RULES, Some(encode(rules)))),
        );
        if !records.is_empty() {
            let name = self.config.name.clone();
            let idle = self.core().idle_saves(&now, &saves);
            let idle = idle.filter(|_| urgency != Urgency::Prompt);
            let saved = self.on_shard(control, move |shard| {
                let urgency = idle
                    .and_then(|idle| state::defer(&shard, &name, &idle))
                    .unwrap_or(urgency);
                state::save_with(shard, name, records, urgency)
            });
            if self.note(Task::State, saved.await).is_some() {
                self.core().handle_saved(&saves);
                *lock(&self.stored) = (echoes, letters);
                if let Some(rules) = desired_rules {
                    self.core().handle_desired_rules_saved(rules);
                }
            }
        }
        let holds: Vec<_> = {
            let core = self.core();
            let keys: Vec<SourceKey> = match is_sweep {
                true => core.sources().collect(),
                false => saves.iter().map(|save| save.key).collect(),
            };
            let hold = |key| Some((log_key(key), core.hold(&now, key)?));
            keys.into_iter().filter_map(hold).collect()
        };
        for part in holds.chunks(MQTT_FORWARD_CURSORS_AT_ONCE) {
            let (bridge, holds) = (self.config.name.clone(), part.to_vec());
            let holds = Holds { bridge, holds };
            // A shard that misses it only keeps records longer.
            let _silent = (control.ask(self.shard, |shard| state::announce(shard, holds))).await;
        }
    }
}
