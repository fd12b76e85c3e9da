//! Requests to the centre's schema registry, and the registration of local schemas there. The
//! rules are in `mirror::translation` and in the crate `schema`.

mod mappings;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use backpressure::memory_budget::MemoryBudget;
use bytes::Bytes;
use daemon_config::mirror::MirrorConfig;
use daemon_node::shard::Shard;
use daemon_node_base::limit_events::Limit;
use daemon_outbound::registry::IdleConnection;
use daemon_runtime::task;
use daemon_schema::with_parser;
use kafka_lite::order::CollectByInsert;
use mirror::schema_checks::Checks;
use mirror::translation::{SchemaOutput, Wanted};
use mirror_downlink::schema_aliases::{ALIAS_MIN, original_id};
use mirror_policy::refusal::Streak;
use mirror_state::schemas::{Binary, Ids, Part, ids_in, numeric_keys};
use schema::definition::LOCAL_ID_MIN;
use schema::naming::Usage;
use schema::parser::Failure;
use schema::{Bundle, Download, Error, Provenance, Registries};
use storage_segments::disk::Clock;
use tracing::warn;

use self::mappings::Mappings;
use crate::base::limits::{
    MIRROR_FETCHED_IDS_MAX, MIRROR_REGISTRY_THREADS, MIRROR_SCHEMA_CHECK_TIMEOUT,
    MIRROR_SCHEMA_CHECK_TIMEOUT_MAX,
};
use crate::base::sources::Source;
use crate::forward::Forwarders;
use crate::forward::runner::Runner;
use crate::link::connection::Host;

pub(crate) static HELD: Limit = Limit::new(
    "mirror_schema",
    "a mirror holds records because the centre's schema registry refused a schema or cannot be reached",
    "`sluice mirror status` or the log names the schema and the registry's reason",
);
pub(crate) static NOT_FETCHED: Limit = Limit::new(
    "mirror_schema_fetch",
    "a record came from the centre whose schema cannot be stored here, so it cannot be decoded",
    "the log names the schema and the reason; leave topics with binary data out of schemas.topics",
);
pub(crate) static UNCHECKED: Limit = Limit::new(
    "mirror_schema_check",
    "the centre's schema registry keeps failing, so a mirror forwards ids that it cannot check",
    "check the mirror's schemas.url, its login and its certificates",
);
pub(crate) static REPLACED: Limit = Limit::new(
    "mirror_schema_lost",
    "the centre's schema registry has lost a schema, so earlier records there have a false id",
    "the log names the topic and both ids; import the schema at the centre with its former id",
);

/// Whether a Sluice registry has derived the id from its schema. No other schema can get such an
/// id, whereas a registry that counts gives its ids out again after it was emptied.
pub(crate) fn is_content_id(id: i32) -> bool {
    (LOCAL_ID_MIN..ALIAS_MIN).contains(&id)
}

/// Why a schema of the centre is not here.
pub(crate) enum Absence {
    Unknown,
    /// A registry with rules for subjects may also say so of an id that it does not have.
    Denied,
    Unusable(String),
}

impl std::fmt::Display for Absence {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Unknown => "the centre's registry does not have it",
            Self::Denied => "the centre's registry responds with HTTP 403",
            Self::Unusable(reason) => reason,
        })
    }
}

/// The state of one mirror on one shard.
pub(crate) struct Registry {
    /// One request at a time, so that a silent registry takes only one of the threads.
    lock: OnceCell<Rc<MemoryBudget>>,
    /// When the last useful response arrived.
    responded_at: Cell<Duration>,
    /// The time that this response took.
    latency: Cell<Duration>,
    /// The bytes of its request and itself.
    pub(crate) last_bytes: Cell<u64>,
    idle: RefCell<IdleConnection>,
    pub(crate) checks: RefCell<Checks>,
    /// Failed registrations: until when none is tried again, and the reason.
    refusals: RefCell<BTreeMap<Wanted, (Streak, Duration, String)>>,
    pub(crate) mappings: Mappings,
    /// The small ids that are in their topic's own subject.
    certain: RefCell<Usages>,
    /// Those that a warning has called binary data.
    reported: RefCell<Usages>,
}

impl Registry {
    pub(crate) fn new(config: &MirrorConfig) -> Self {
        Self {
            lock: OnceCell::new(),
            responded_at: Cell::default(),
            latency: Cell::default(),
            last_bytes: Cell::default(),
            idle: RefCell::default(),
            checks: RefCell::new(Checks::new(config.month_bytes_max)),
            refusals: RefCell::default(),
            mappings: Mappings::default(),
            certain: RefCell::default(),
            reported: RefCell::default(),
        }
    }
}

/// Ids with their topics.
type Usages = BTreeSet<(String, (Part, i32))>;

/// Whether it is new.
fn remember(usages: &RefCell<Usages>, topic: &str, id: (Part, i32)) -> bool {
    let mut usages = usages.borrow_mut();
    if usages.len() >= MIRROR_FETCHED_IDS_MAX {
        usages.clear();
    }
    usages.insert((topic.to_owned(), id))
}

/// A local schema, with the facts from which its subjects at the centre follow.
struct Local {
    bundle: Bundle,
    subjects: Vec<String>,
    record_names: Vec<String>,
    /// For a schema that a downlink has fetched, the subjects of the records that named it.
    downlink_subjects: Option<Vec<String>>,
}

const DELETED: &str = "it has been deleted here; register it again";

impl Local {
    async fn find(
        shard: &Rc<Shard>,
        topic: &str,
        (part, id): (Part, i32),
    ) -> Result<Option<Self>, String> {
        let found = daemon_schema::find(shard, id)
            .await
            .map_err(|error| error.message)?;
        let Some(found) = found else { return Ok(None) };
        let subjects = Vec::from_iter(found.provenance.earlier.into_keys());
        let mut record_names = Vec::new();
        if !subjects.contains(&format!("{topic}-{}", part.name())) {
            let bundle = found.bundle.clone();
            match with_parser(shard, move |parser| parser.describe(&bundle)).await {
                Ok(description) => record_names = description.record_names,
                Err(failure @ Failure::Unavailable(_)) => return Err(failure.to_string()),
                Err(Failure::Invalid(_) | Failure::Fatal(_)) => {}
            }
        }
        Ok(Some(Self {
            bundle: found.bundle,
            subjects,
            record_names,
            downlink_subjects: (!found.is_local).then_some(found.subjects),
        }))
    }

    fn usage<'a>(&'a self, topic: &'a str, (part, id): (Part, i32)) -> Usage<'a> {
        Usage {
            id,
            subjects: &self.subjects,
            record_names: &self.record_names,
            topic,
            part: part.name(),
        }
    }
}

/// With the bytes of the requests that got a response.
struct BothRegistries<'a>(&'a Rc<Runner>, Cell<u64>);

impl Registries for BothRegistries<'_> {
    async fn local(&self, id: i32) -> Result<(Bundle, Provenance), String> {
        let found = daemon_schema::find(self.0.shard(), id).await;
        let found = found.map_err(|error| error.message)?.ok_or(DELETED)?;
        Ok((found.bundle, found.provenance))
    }

    async fn reads(&self, reader: &Bundle, writer: &Bundle) -> Result<bool, String> {
        let (reader, writer) = (reader.clone(), writer.clone());
        let reasons = with_parser(self.0.shard(), move |parser| {
            parser.compare(&reader, &writer)
        });
        Ok(reasons
            .await
            .map_err(|failure| failure.to_string())?
            .is_empty())
    }

    async fn send(
        &self,
        method: &'static str,
        path: String,
        body: String,
    ) -> Result<(u16, Vec<u8>), String> {
        if !self.0.may_use_link() {
            return Err("the link may not be used now".to_owned());
        }
        let (status, body, bytes) = self.0.ask_registry(method, path, body).await?;
        self.1.set(self.1.get() + bytes);
        Ok((status, body))
    }
}

impl Runner {
    pub(crate) async fn carry_out_schema(self: Rc<Self>, output: SchemaOutput) {
        let (value, wanted) = match output {
            SchemaOutput::ListLocal => {
                let listed = daemon_schema::local_ids(self.shard())
                    .await
                    .map_err(|error| error.message);
                return self.input(|mirror, now| mirror.handle_local_ids(now, listed));
            }
            SchemaOutput::Register(wanted) => {
                let result = Box::pin(self.register(&wanted)).await;
                if let Err(reason) = &result {
                    let (name, Wanted { topic, id, .. }) = (&self.config().name, &wanted);
                    HELD.reached(format_args!(
                        "mirror {name}, topic {topic}, schema {}: {reason}",
                        id.1
                    ));
                }
                return self.input(|mirror, now| mirror.handle_registered(now, wanted, result));
            }
            SchemaOutput::Load(wanted, key) => {
                (Box::pin(self.load_mapping(&wanted, &key)).await, wanted)
            }
            SchemaOutput::Keep(wanted, (key, value)) => (
                Box::pin(self.keep_mapping(&wanted, &key, value)).await,
                wanted,
            ),
        };
        self.input(|mirror, now| mirror.handle_mapping(now, wanted, value.as_deref()));
    }

    async fn register(self: &Rc<Self>, wanted: &Wanted) -> Result<i32, String> {
        let local = Local::find(self.shard(), &wanted.topic, wanted.id)
            .await?
            .ok_or(DELETED)?;
        let usage @ Usage {
            id, topic, part, ..
        } = local.usage(&wanted.topic, wanted.id);
        if usage.is_foreign() {
            return Err(format!(
                "a {part} fits this imported schema, which belongs to other topics. If it has \
                 that schema, import the id into subject {topic}-{part}; if it is binary data, \
                 leave the topic out of schemas.topics"
            ));
        }
        let (refusals, clock) = (&self.registry.refusals, self.shard().clock());
        let (mut streak, until, reason) =
            refusals.borrow().get(wanted).cloned().unwrap_or_default();
        if clock.now() < until {
            return Err(reason);
        }
        // A record that returns to the centre that it came from needs no registration.
        let centre_id = original_id(id).unwrap_or(id);
        if local.downlink_subjects.is_some()
            && Box::pin(self.judge_mapping(wanted, centre_id)).await == Some(true)
        {
            return Ok(centre_id);
        }
        let registries = BothRegistries(self, Cell::new(0));
        let uploaded = schema::upload(&registries, id, &usage.destinations(&wanted.target)).await;
        refusals.borrow_mut().remove(wanted);
        uploaded.map_err(|reason| {
            let (reason, now) = (health::text::printable(&reason), clock.now());
            let until = now + streak.fail(now, registries.1.get());
            refusals
                .borrow_mut()
                .insert(wanted.clone(), (streak, until, reason.clone()));
            reason
        })
    }

    /// Whether a registration would find this id at the centre.
    pub(crate) async fn is_registered_as(
        self: Rc<Self>,
        wanted: Wanted,
        remote_id: i32,
    ) -> Result<bool, String> {
        let local = Local::find(self.shard(), &wanted.topic, wanted.id).await?;
        let local = local.ok_or(DELETED)?;
        let destinations = local
            .usage(&wanted.topic, wanted.id)
            .destinations(&wanted.target);
        let registries = BothRegistries(&self, Cell::new(0));
        schema::is_registered_as(&registries, (wanted.id.1, remote_id), &destinations).await
    }

    /// Adds to what a lane has read which of its keys and values begin with an id by chance.
    pub(crate) async fn examine_ids(
        self: &Rc<Self>,
        source: Option<&Source>,
        read: Result<Vec<Bytes>, String>,
        committed_by: Duration,
    ) -> Result<(Vec<Bytes>, Binary), String> {
        let (pieces, mut binary) = (read?, Binary::new());
        let source = source.filter(|source| !source.key.is_retry());
        let covers = |topic: &str| {
            self.config()
                .schemas
                .options()
                .is_some_and(|one| one.covers(topic))
        };
        let Some(source) = source.filter(|source| covers(source.partition.topic())) else {
            return Ok((pieces, binary));
        };
        let topic = source.partition.topic();
        Box::pin(self.check_read(source, &pieces, committed_by)).await;
        let smallest = self.inspect(|mirror, _| mirror.local_schema_ids().first().copied());
        if smallest.is_some_and(|id| id < LOCAL_ID_MIN) {
            let is_doubtful = |id: &(Part, i32)| {
                id.1 < LOCAL_ID_MIN
                    && self.inspect(|mirror, _| mirror.local_schema_ids().contains(&id.1))
                    && !self
                        .registry
                        .certain
                        .borrow()
                        .contains(&(topic.to_string(), *id))
            };
            // The mirror may learn of further local ids during each step.
            let mut ids = ids_in(&pieces);
            while let Some(id) = ids.iter().copied().find(is_doubtful) {
                ids.remove(&id);
                binary.append(&mut Box::pin(self.find_binary(topic, id, &pieces)).await?);
            }
        }
        Ok((pieces, binary))
    }

    async fn find_binary(
        &self,
        topic: &str,
        id: (Part, i32),
        pieces: &[Bytes],
    ) -> Result<Binary, String> {
        let Some(local) = Local::find(self.shard(), topic, id).await? else {
            return Ok(Binary::new());
        };
        let usage = local.usage(topic, id);
        if usage.is_certain() {
            remember(&self.registry.certain, topic, id);
            return Ok(Binary::new());
        }
        let place = (usize::from(id.0 == Part::Value), id.1);
        let offsets =
            daemon_schema::unrecognized(self.shard(), place, local.bundle.clone(), pieces);
        let offsets = offsets.await.map_err(|failure| failure.to_string())?;
        let mut binary: Binary = offsets
            .into_iter()
            .map(|offset| (offset, id.0))
            .collect_by_insert();
        // Three bytes of a number fit many schemas, so keys that do not fit speak for the others.
        let has_binary = !binary.is_empty()
            || self
                .registry
                .reported
                .borrow()
                .contains(&(topic.to_owned(), id));
        let is_for_values = (local.downlink_subjects.as_ref())
            .is_some_and(|subjects| !subjects.iter().any(|subject| subject.ends_with("-key")));
        if id.0 == Part::Key && (is_for_values || usage.is_foreign() && has_binary) {
            binary.append(&mut numeric_keys(pieces, id.1));
        }
        if !binary.is_empty() && remember(&self.registry.reported, topic, id) {
            let Usage { id, part, .. } = usage;
            warn!(
                mirror = %self.config().name,
                "the schema id {id} is not in subject {topic}-{part}, so binary {part}s \
                 that seem to begin with it are forwarded unchanged"
            );
        }
        Ok(binary)
    }

    pub(crate) fn may_use_link(&self) -> bool {
        !self.is_stopped()
            && self.inspect(|mirror, now| !mirror.is_paused() && mirror.closed_until(now).is_none())
    }

    /// One request to the centre's registry, whose bytes count against the mirror's limits. Returns
    /// the status, the body and those bytes.
    pub(crate) async fn ask_registry(
        self: &Rc<Self>,
        method: &'static str,
        path: String,
        body: String,
    ) -> Result<(u16, Vec<u8>, u64), String> {
        let lock = self
            .registry
            .lock
            .get_or_init(|| MemoryBudget::new("mirror_registry", 1));
        let _lock = lock.reserve(1).await;
        let shared = &Forwarders::of(self.shard()).registry_helper;
        let known = shared.borrow().clone();
        let helper = known.map_or_else(
            || self.shard().new_helper("registry", MIRROR_REGISTRY_THREADS),
            Ok,
        );
        let helper = helper.map_err(|error| error.to_string())?;
        shared.replace(Some(helper.clone()));
        let (config, start) = (self.config().clone(), self.shard().clock().now());
        let mut idle = self.registry.idle.take();
        let (response, idle, (sent, received)) = helper
            .run(move || {
                let meter = daemon_outbound::Meter::default();
                let response = daemon_outbound::registry::send(
                    &config, &mut idle, method, &path, &body, &meter,
                );
                (response, idle, meter.totals())
            })
            .await;
        self.registry.idle.replace(idle);
        if response.as_ref().is_ok_and(|one| one.status < 500) {
            let now = self.shard().clock().now();
            self.registry.responded_at.set(now);
            self.registry.latency.set(now.saturating_sub(start));
            self.registry.last_bytes.set(sent + received);
        }
        self.input(|mirror, now| mirror.handle_downlink(now, sent, received));
        response.map(|response| (response.status, response.body, sent + received))
    }

    /// As [`Self::download`], for a check that records wait for; `None` without a response in time.
    pub(crate) async fn download_briefly(
        self: &Rc<Self>,
        id: i32,
    ) -> Option<Result<Result<Bundle, Absence>, String>> {
        let runner = Rc::clone(self);
        self.while_responding(async move { runner.download(id).await })
            .await
    }

    /// Waits for a check until the registry falls silent. A fixed time would end each check on a
    /// slow link, and those that queue behind others.
    pub(crate) async fn while_responding<T: 'static>(
        &self,
        check: impl Future<Output = T> + 'static,
    ) -> Option<T> {
        // As a task, its bytes are counted even if it ends late.
        let mut check = pin!(task::spawn_joinable(check));
        loop {
            let (last, latency) = (
                self.registry.responded_at.get(),
                self.registry.latency.get(),
            );
            let time =
                (2 * latency).clamp(MIRROR_SCHEMA_CHECK_TIMEOUT, MIRROR_SCHEMA_CHECK_TIMEOUT_MAX);
            let result = task::timeout(time, &mut check).await.ok();
            if result.is_some() || self.registry.responded_at.get() == last {
                return result;
            }
        }
    }

    /// The centre's schema of an id. The outer error says that no registry has responded.
    pub(crate) async fn download(
        self: &Rc<Self>,
        id: i32,
    ) -> Result<Result<Bundle, Absence>, String> {
        let mut download = Download::new(id);
        let first = download.path();
        loop {
            let path = download.path();
            match self
                .ask_registry("GET", path.clone(), String::new())
                .await?
            {
                (200, body, _) if !Download::is_schema(&body) => {
                    return Err("the response from schemas.url is no schema".to_owned());
                }
                (200, body, _) => {
                    if let Some(ended) = download.handle_body(&body).transpose() {
                        return Ok(ended.map_err(Absence::Unusable));
                    }
                }
                // A wrong URL gives 404 too, but without the registry's error code.
                (404, body, _)
                    if serde_json::from_slice::<Error>(&body)
                        .is_ok_and(|one| one.error_code > 404) =>
                {
                    let incomplete =
                        Absence::Unusable(format!("the centre's registry lacks {path}"));
                    return Ok(Err(if path == first {
                        Absence::Unknown
                    } else {
                        incomplete
                    }));
                }
                (403, ..) if path == first => return Ok(Err(Absence::Denied)),
                (status, ..) => {
                    return Err(format!("the centre's registry responds with HTTP {status}"));
                }
            }
        }
    }
}

/// For each mirror that translates a topic, the centre's ids for those in these batches.
pub(crate) async fn translations(
    shard: &Rc<Shard>,
    topic: &str,
    pieces: &[Bytes],
) -> Option<Vec<Ids>> {
    let runners = Forwarders::of(shard).runners.borrow().clone();
    let mut all = Vec::new();
    for runner in runners {
        let Some(options) = runner
            .config()
            .schemas
            .options()
            .filter(|one| one.covers(topic))
        else {
            continue;
        };
        let (target, mut ids) = (
            runner.inspect(|mirror, _| mirror.target_of(topic)),
            Ids::new(),
        );
        let local = daemon_schema::local_ids(shard).await.ok()?;
        for id in ids_in(pieces)
            .into_iter()
            .filter(|(_, id)| local.contains(id))
        {
            let key = options.key(&runner.config().name, &target, id);
            let (_, mapping) = mappings::latest(shard, &key, id, None).await?;
            ids.extend(mapping.map(|mapping| (id, mapping.remote_id)));
        }
        all.push(ids);
    }
    Some(all)
}
