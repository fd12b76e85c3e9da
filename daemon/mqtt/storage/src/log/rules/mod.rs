//! The MQTT rules in force on one shard: [`mqtt_mapping::history`], as the catalog has it.
//!
//! The settings only say which rules are wanted. The home commits them in the same way
//! after a start, a failover or a reload.
//!
//! Invariants:
//! 1. A message is counted as [`Appending`] from the choice of its partition to its outcome.
//! 2. During a change no partition is chosen, and no record is decoded for delivery.

pub mod bypass;
pub mod commit;
pub mod order;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use daemon_config::Config;
use daemon_node::ingest::{deployment, topic_transforms};
use daemon_node::shard::Shard;
use daemon_node::shard::service::Loading;
use daemon_runtime::notify::Notify;
use daemon_runtime::task;
use mqtt_mapping::history::{Bypassed, Decoder, History, Rules, SPACE};
use mqtt_mapping::mapping::{Publisher, Target};
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::message::Message;
use security::kafka::publish::SubscribedTopic;

pub use self::bypass::bypasses;
pub use self::bypass::may_fall_back;
pub use self::order::check_cut;
use crate::base::limits::MQTT_COMMIT_WAIT;
use crate::base::turn::UnderWay;
use crate::base::{BaseState, role};
use crate::log::LogState;

/// One shard's part.
#[derive(Default)]
pub struct RuleState {
    history: RefCell<Arc<History>>,
    /// The catalog's version that `history` and `is_due` show; `None` after new settings.
    version: Cell<Option<u64>>,
    is_started: Cell<bool>,
    /// The settings have rules that are not committed.
    is_due: Cell<bool>,
    /// Settings with other rules are about to be applied.
    is_prepared: Cell<bool>,
    /// The home is taking the end offsets.
    pub is_held: Cell<bool>,
    /// Why the change has failed. The old rules serve until a retry succeeds.
    pub postponed: RefCell<Option<String>>,
    /// Why the stored history is not used.
    pub unreadable: RefCell<Option<String>>,
    /// As found at the last reload, when the previous transforms were still known.
    bypassed: RefCell<Vec<Bypassed>>,
    /// The appends in flight, for which a change of rules waits.
    pub appends: Rc<UnderWay>,
    /// Partitions whose end was just compared with their last cut.
    checked: RefCell<BTreeSet<PartitionName>>,
    /// The catalog, the settings, the home or the pause has changed.
    pub changed: Notify,
}

/// A change of rules waits until this is dropped.
pub struct Appending(Rc<UnderWay>);

impl Appending {
    /// Counts an append.
    #[inline]
    pub fn new(shard: &Shard) -> Self {
        let appends = Rc::clone(&state(shard).appends);
        appends.begin();
        Self(appends)
    }
}

impl Drop for Appending {
    #[inline]
    fn drop(&mut self) {
        self.0.end();
    }
}

/// The rules of this shard.
#[inline]
pub fn state(shard: &Shard) -> &RuleState {
    &LogState::of(shard).rules
}

/// The rules that the settings ask for.
pub fn wanted(settings: &Config) -> Rules {
    Rules {
        incoming: settings.mqtt_rules.clone(),
        outgoing: settings.mqtt_publish_rules.clone(),
    }
}

/// The rules in force, and their predecessors.
pub fn history(shard: &Shard) -> Arc<History> {
    Arc::clone(&refreshed(shard).history.borrow())
}

/// Reads the messages of a partition of the topic with this name.
pub fn decoder<'a>(history: &'a History, topic: &'a str, name: PartitionName) -> Decoder<'a> {
    history.decoder(topic, name)
}

fn refreshed(shard: &Shard) -> &RuleState {
    let (state, catalog) = (state(shard), shard.catalog());
    if state.version.replace(Some(catalog.version())) == Some(catalog.version()) {
        return state;
    }
    let (settings, stored_at) = (shard.settings(), catalog.entries_changed_at(SPACE));
    let (wanted, mut history) = (wanted(&settings), state.history.borrow_mut());
    // Nothing is stored before there is a topic, or a transform that later rules could bypass.
    let is_used = stored_at > 0
        || catalog.user_topics_count() > 0
        || !topic_transforms(shard, &settings).is_empty();
    if stored_at == 0 && !(is_used && state.is_started.get()) {
        *history = Arc::new(History::unrecorded(wanted.clone()));
    } else if stored_at != history.version() {
        let decoded = History::decode(stored_at, catalog.entries(SPACE));
        state.unreadable.replace(decoded.as_ref().err().cloned());
        *history = Arc::new(decoded.unwrap_or_else(|_| History::unrecorded(wanted.clone())));
    }
    let differs = *history.rules() != wanted || (stored_at == 0 && wanted != Rules::default());
    let serves = shard.is_clustered() || settings.serves_mqtt();
    state.is_due.set(differs && is_used && serves);
    let metrics = &BaseState::of(shard).metrics;
    metrics.set_rules(&history.rules().incoming);
    state
}

/// Whether this node has to commit a change of rules.
pub fn is_due(shard: &Shard) -> bool {
    refreshed(shard).is_due.get() && role::is_here(shard)
}

/// Whether the rules are being changed.
#[inline]
pub fn is_changing(shard: &Shard) -> bool {
    let state = state(shard);
    state.is_held.get()
        || state.is_prepared.get()
        || (is_due(shard) && state.postponed.borrow().is_none())
}

/// Waits until the rules of the settings are in force, or their change is postponed. It returns at
/// once on a node that is not the home.
pub async fn settled(shard: &Rc<Shard>) {
    state(shard).changed.until(|| !is_changing(shard)).await;
}

/// Waits until the rules are settled and the catalog's version is not `known`.
pub async fn catalog_changed(shard: &Rc<Shard>, known: Option<u64>) {
    let is_new = || Some(shard.catalog().version()) != known && !is_changing(shard);
    state(shard).changed.until(is_new).await;
}

/// Why the home has not put the rules of the settings in force, if so.
pub fn postponement(shard: &Shard) -> Option<String> {
    state(shard)
        .postponed
        .borrow()
        .clone()
        .filter(|_| is_due(shard))
}

/// Waits until a partition may be chosen for a message.
pub async fn enter(shard: &Rc<Shard>) -> Appending {
    settled(shard).await;
    Appending::new(shard)
}

/// Where a message goes. `None` if a postponed change would give it to a transform on ingest, which
/// may already have left its old topic.
pub fn target(shard: &Rc<Shard>, message: &Message, publisher: Publisher<'_>) -> Option<Target> {
    let mut target = Target::default();
    fill_target(
        shard,
        &mut target,
        &message.topic,
        publisher,
        &message.payload,
    )
    .then_some(target)
}

/// As [`target`], in the memory of an earlier one.
pub fn fill_target(
    shard: &Rc<Shard>,
    target: &mut Target,
    topic: &str,
    publisher: Publisher<'_>,
    payload: &[u8],
) -> bool {
    let state = refreshed(shard);
    state
        .history
        .borrow()
        .rules()
        .incoming
        .fill(target, topic, publisher, payload);
    if state.is_due.get() && deployment(shard, &target.topic).is_none() {
        let wanted = shard.settings().mqtt_rules.target(topic, publisher);
        return deployment(shard, &wanted.topic).is_none();
    }
    true
}

/// Makes a target that of the next message of its MQTT topic, if at most the time can differ.
/// Returns whether it did. The rules must not have changed since [`fill_target`].
#[inline]
pub fn reuse_target(shard: &Shard, target: &mut Target, payload: &[u8]) -> bool {
    if target.reads_payload || !target.reads_time {
        return !target.reads_payload;
    }
    let history = LogState::of(shard).rules.history.borrow();
    let rules = history.rules().incoming.rules();
    let Some(rule) = target.rule.and_then(|index| rules.get(index)) else {
        return false;
    };
    target.time = rule.read_time(payload);
    true
}

/// How a producer's records may reach subscribers, by the rules in force or the wanted ones.
pub fn subscribed_topic<'a>(shard: &Shard, name: &'a str) -> Option<SubscribedTopic<'a>> {
    let (history, settings, catalog) = (history(shard), shard.settings(), shard.catalog());
    let incoming = [&history.rules().incoming, &settings.mqtt_rules];
    let outgoing = [&history.rules().outgoing, &settings.mqtt_publish_rules];
    let rules = outgoing.map(|one| one.rule(name).cloned());
    let is_read = rules.iter().any(Option::is_some)
        || incoming.iter().any(|one| one.may_make(name))
        || catalog
            .topic(name)
            .is_some_and(|one| history.has_spans(&one.topic_id));
    is_read.then(|| SubscribedTopic::new(name, rules.into()))
}

/// Returns the first rules in force.
pub fn start(shard: &Shard) -> Arc<History> {
    state(shard).version.set(None);
    let first = history(shard);
    state(shard).is_started.set(true);
    first
}

/// Lets messages that the old rules have routed pass the old transforms.
pub fn prepare(shard: &Rc<Shard>, next: &Config) -> Option<Loading> {
    let (state, settings) = (state(shard), shard.settings());
    if settings.mqtt_rules == next.mqtt_rules || settings.transforms == next.transforms {
        return None;
    }
    state.is_prepared.set(true);
    let appends = Rc::clone(&state.appends);
    Some(Box::pin(async move {
        let _late: Result<(), _> = task::timeout(MQTT_COMMIT_WAIT, appends.ended()).await;
    }))
}

impl RuleState {
    /// The settings were reloaded.
    pub fn handle_settings_changed(&self, shard: &Shard, previous: &Config) {
        if shard.id() == 0 && self.is_started.get() {
            let old = Arc::clone(&self.history.borrow());
            self.bypassed
                .replace(bypass::remaining(shard, &old, previous));
        }
        self.version.set(None);
        self.is_prepared.set(false);
        self.changed.notify();
    }
}

/// The facts for `sluice status`.
pub fn report_health(shard: &Rc<Shard>, facts: &mut health::mqtt::Intake) {
    let state = state(shard);
    if shard.id() == 0 && state.is_started.get() {
        facts.postponed_rules = state.postponed.borrow().clone();
        facts.bypasses = bypasses(shard, &shard.settings());
    }
}
