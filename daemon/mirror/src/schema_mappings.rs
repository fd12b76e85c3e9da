//! The stored mappings from local schema ids to the centre's, and whether they are still true.
//!
//! A registry that is restored or emptied gives its ids to other schemas. So a mapping is checked
//! when it is loaded, and the most recent one also after an outage and at intervals while records
//! flow. A stored mapping never changes: a false one is followed by the next *generation*.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use mirror::StateRequest;
use mirror::schemas::{Mapping, Part, Wanted, generation_key};
use node::shard::Shard;
use runtime::notify::Notify;
use runtime::task;
use schema::definition::LOCAL_ID_MIN;
use storage::disk::Clock;

use super::connection::Host;
use super::limits::{MIRROR_SCHEMA_CHECK_INTERVAL, MIRROR_SCHEMA_CHECK_TIMEOUT};
use super::runner::Runner;
use super::schemas::{Absence, REPLACED, stored};

/// The state of one mirror on one shard.
#[derive(Default)]
pub(super) struct Mappings {
    /// For those that are being registered: the generation to store, and the id that seemed false.
    next: RefCell<BTreeMap<Wanted, (u32, Option<i32>)>>,
    /// The local and the remote id that a restored registry is most likely to have lost.
    newest: Cell<Option<(i32, i32)>>,
    /// When that one is checked next.
    check_at: Cell<Duration>,
    /// Set during that check, for which all lanes wait.
    is_checking: Cell<bool>,
    checked: Notify,
    /// Until then mappings are loaded unchecked, because the registry has not responded.
    unreachable_until: Cell<Duration>,
    /// The length of that pause. A registry usually starts soon after its Kafka cluster.
    pause: Cell<Duration>,
    /// Attempts to connect to the centre, and lost connections, since the last one was opened.
    link_events: Cell<u32>,
}

impl Mappings {
    pub(super) fn count_link_event(&self) {
        self.link_events
            .set(self.link_events.get().saturating_add(1));
    }
}

/// The number of generations for a centre, or for any, and the last one unless it is a guess.
/// `None` if the state is not available.
pub(super) async fn latest(
    shard: &Rc<Shard>,
    key: &[u8],
    (_, id): (Part, i32),
    centre: Option<&str>,
) -> Option<(u32, Option<Mapping>)> {
    let (mut count, mut last) = (0, None::<Mapping>);
    loop {
        let value = stored(shard, StateRequest::Get(generation_key(key, count))).await?;
        let centre = centre.or_else(|| last.as_ref().map(|one| one.centre.as_str()));
        match Mapping::decode(&value).filter(|one| centre.is_none_or(|centre| one.centre == centre))
        {
            Some(mapping) => (count, last) = (count + 1, Some(mapping)),
            None => break,
        }
    }
    // Release 0.2.0 stored a small id as its own mapping when it took a record for binary data.
    Some((
        count,
        last.filter(|one| count > 1 || id >= LOCAL_ID_MIN || one.remote_id != id),
    ))
}

impl Runner {
    /// The value for `Mirror::handle_mapping`.
    pub(super) async fn load_mapping(
        self: &Rc<Self>,
        wanted: &Wanted,
        key: &[u8],
    ) -> Option<Vec<u8>> {
        let mappings = &self.registry.mappings;
        let (count, mapping) = latest(self.shard(), key, wanted.id, Some(&wanted.centre)).await?;
        let next = (count, mapping.as_ref().map(|one| one.remote_id));
        let is_known_false = mappings.next.borrow().get(wanted) == Some(&next);
        if let Some(mapping) = mapping.filter(|_| !is_known_false)
            && !self.seems_false((wanted.id.1, mapping.remote_id)).await
        {
            self.watch_mapping((wanted.id.1, mapping.remote_id));
            return Some(mapping.encode());
        }
        mappings.next.borrow_mut().insert(wanted.clone(), next);
        Some(Vec::new())
    }

    /// Stores the result of a registration, unless another node was first. Returns what holds.
    pub(super) async fn keep_mapping(
        self: &Rc<Self>,
        wanted: &Wanted,
        key: &[u8],
        value: Vec<u8>,
    ) -> Option<Vec<u8>> {
        let next = &self.registry.mappings.next;
        let (generation, former) = next.borrow().get(wanted).copied().unwrap_or_default();
        let (id, remote_id) = (wanted.id.1, Mapping::decode(&value)?.remote_id);
        // The centre has the schema again, or only spells it in its own way.
        if former == Some(remote_id) {
            next.borrow_mut().remove(wanted);
            if !self.seems_false((id, remote_id)).await {
                self.watch_mapping((id, remote_id));
            }
            return Some(value);
        }
        // The second copy tells it from a guess.
        let copies = 1 + u32::from(generation == 0 && id < LOCAL_ID_MIN && id == remote_id);
        let mut value = value;
        for generation in generation..generation + copies {
            let record = (generation_key(key, generation), value);
            value = stored(self.shard(), StateRequest::KeepMapping(record)).await?;
        }
        next.borrow_mut().remove(wanted);
        self.watch_mapping((id, Mapping::decode(&value)?.remote_id));
        if let Some(former) = former {
            let (name, target) = (&self.config().name, &wanted.target);
            REPLACED.reached(format_args!(
                "mirror {name}, topic {target}: schema {id} was {former} at the centre, and is \
                 {remote_id} from now on"
            ));
        }
        Some(value)
    }

    /// Small ids are issued in rising order. Of others, the one that was needed last is taken.
    fn watch_mapping(&self, ids: (i32, i32)) {
        let mappings = &self.registry.mappings;
        if mappings.newest.get().is_none() {
            let now = self.shard().clock().now();
            let retry_at = Some(mappings.unreachable_until.get()).filter(|at| *at > now);
            mappings
                .check_at
                .set(retry_at.unwrap_or(now + MIRROR_SCHEMA_CHECK_INTERVAL));
        }
        if mappings
            .newest
            .get()
            .is_none_or(|(_, newest)| ids.1 >= newest.min(LOCAL_ID_MIN))
        {
            mappings.newest.set(Some(ids));
        }
    }

    /// A centre that was away may be back with another registry. Batches that are built already
    /// wait for the check; otherwise the next read makes it.
    pub(super) async fn check_mappings_after_outage(self: &Rc<Self>) {
        let mappings = &self.registry.mappings;
        if mappings.link_events.take() > 1 {
            for time in [
                &mappings.check_at,
                &mappings.unreachable_until,
                &mappings.pause,
            ] {
                time.set(Duration::ZERO);
            }
        }
        if self.inspect(|mirror, _| mirror.kept_bytes() > 0) {
            self.check_mappings().await;
        }
    }

    /// If it is due, checks the newest mapping, and has all loaded again if that seems false.
    pub(super) async fn check_mappings(self: &Rc<Self>) {
        let (mappings, now) = (&self.registry.mappings, self.shard().clock().now());
        while mappings.is_checking.get() {
            mappings.checked.wait().await;
        }
        if let Some(ids) = mappings
            .newest
            .get()
            .filter(|_| now >= mappings.check_at.get())
        {
            mappings.check_at.set(now + MIRROR_SCHEMA_CHECK_INTERVAL);
            mappings.is_checking.set(true);
            if self.seems_false(ids).await {
                mappings.newest.set(None);
                self.input(mirror::Mirror::forget_mappings);
            }
            mappings.is_checking.set(false);
            mappings.checked.notify();
        }
    }

    /// Whether the centre says that its id names no schema or another one. Forwarding does not wait
    /// for a registry that cannot be reached.
    async fn seems_false(self: &Rc<Self>, (id, remote_id): (i32, i32)) -> bool {
        let (mappings, now) = (&self.registry.mappings, self.shard().clock().now());
        if now < mappings.unreachable_until.get() || !self.may_use_link() {
            return false;
        }
        let Ok(Some(local)) = schema_service::find(self.shard(), id).await else {
            return false;
        };
        let runner = Rc::clone(self);
        // As a task, its bytes are counted even if it ends late.
        let download = task::spawn_joinable(async move { runner.download(remote_id).await });
        match task::timeout(MIRROR_SCHEMA_CHECK_TIMEOUT, download).await {
            Ok(Ok(Ok(remote))) if remote.definition.text == local.bundle.definition.text => false,
            Ok(Ok(Ok(remote))) => {
                let compared = schema_service::with_parser(self.shard(), move |parser| {
                    parser.is_same(&local.bundle, &remote)
                });
                compared.await == Ok(false)
            }
            Ok(Ok(Err(Absence::Unknown | Absence::Unusable(_)))) => true,
            Ok(Err(_)) | Err(_) => {
                let pause = (2 * mappings.pause.get())
                    .clamp(MIRROR_SCHEMA_CHECK_TIMEOUT, MIRROR_SCHEMA_CHECK_INTERVAL);
                mappings.pause.set(pause);
                mappings
                    .unreachable_until
                    .set(self.shard().clock().now() + pause);
                mappings.check_at.set(mappings.unreachable_until.get());
                false
            }
        }
    }
}
