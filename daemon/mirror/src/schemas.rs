//! Schemas across a mirror: local ones are registered at the centre, and those of records that come
//! down are fetched from it. The rules for ids are `mirror::schemas`'.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use mirror::schemas::{Ids, Mapping, SchemaOutput, Wanted, ids_in};
use mirror::{StateRequest, StateResponse};
use node::limit_events::Limit;
use node::shard::Shard;
use runtime::io::helper_thread::Helper;
use schema::{Bundle, Download, Error, Upload, is_coincidence, remote_subject};
use storage::disk::Clock;
use tracing::warn;

use super::MirrorService;
use super::connection::Host;
use super::limits::{
    MIRROR_FETCHED_IDS_MAX, MIRROR_SCHEMA_PAUSE, MIRROR_STATE_RETRY, MIRROR_UNKNOWN_IDS_MAX,
};
use super::runner::Runner;
use super::sources::Source;
use super::state;

pub(super) static HELD: Limit = Limit::new(
    "mirror_schema",
    "a mirror holds records because the centre's schema registry refused a schema or cannot be reached",
    "`sluice mirror status` or the log names the schema and the registry's reason",
);
pub(super) static NOT_FETCHED: Limit = Limit::new(
    "mirror_schema_fetch",
    "a record came from the centre whose schema cannot be stored here, so it cannot be decoded",
    "the log names the schema and the reason",
);

/// The state of one mirror on one shard.
#[derive(Default)]
pub(super) struct Registry {
    /// A thread of its own, because a slow registry must not hold up the lookup of names.
    helper: RefCell<Option<Helper>>,
    /// The subjects and ids of the downlink's records that need no further request.
    fetched: RefCell<BTreeSet<(String, i32)>>,
}

async fn stored(shard: &Rc<Shard>, request: StateRequest) -> Option<Vec<u8>> {
    match state::request(shard, request).await {
        Some(StateResponse::Found(value)) => Some(value),
        Some(_) | None => None,
    }
}

impl Runner {
    pub(super) async fn carry_out_schema(self: Rc<Self>, output: SchemaOutput) {
        let (wanted, request) = match output {
            SchemaOutput::ListLocal => {
                let listed = schema_service::local_ids(self.shard())
                    .await
                    .map_err(|error| error.message);
                return self.input(|mirror, now| mirror.handle_local_ids(now, listed));
            }
            SchemaOutput::Register(wanted) => {
                let result = self.register(&wanted).await;
                if let Err(reason) = &result {
                    let (name, Wanted { topic, id, .. }) = (&self.config().name, &wanted);
                    HELD.reached(format_args!(
                        "mirror {name}, topic {topic}, schema {}: {reason}",
                        id.1
                    ));
                }
                return self.input(|mirror, now| mirror.handle_registered(now, wanted, result));
            }
            SchemaOutput::Load(wanted, key) => (wanted, StateRequest::Get(key)),
            SchemaOutput::Keep(wanted, record) => (wanted, StateRequest::KeepMapping(record)),
        };
        let value = stored(self.shard(), request).await;
        self.input(|mirror, now| mirror.handle_mapping(now, wanted, value.as_deref()));
    }

    async fn register(self: &Rc<Self>, wanted: &Wanted) -> Result<i32, String> {
        let (part, id) = wanted.id;
        let found = schema_service::find(self.shard(), id)
            .await
            .map_err(|error| error.message)?;
        let found = found.ok_or("it has been deleted here; register it again")?;
        let (topic, part_name) = (&wanted.topic, part.name());
        if is_coincidence(id, &found.subjects, topic, part_name) {
            warn!(
                mirror = %self.config().name,
                "the imported schema id {id} is not in subject {topic}-{part_name}, so records that \
                 seem to begin with it are forwarded unchanged"
            );
            return Ok(id);
        }
        let subject = remote_subject(&found.subjects, (topic, &wanted.target), part_name);
        let mut upload = Upload::new(subject, found.bundle);
        loop {
            let (path, body) = upload.request();
            let (status, body) = self.ask_registry("POST", path, body).await?;
            let result = upload.handle_response(status, &body);
            if let Some(id) = result.map_err(|reason| config::value::printable(&reason))? {
                return Ok(id);
            }
        }
    }

    /// One request to the centre's registry, whose bytes count against the mirror's limits.
    async fn ask_registry(
        self: &Rc<Self>,
        method: &'static str,
        path: String,
        body: String,
    ) -> Result<(u16, Vec<u8>), String> {
        let known = self.registry.helper.borrow().clone();
        let helper = known.map_or_else(|| self.shard().new_helper("registry", 1), Ok);
        let helper = helper.map_err(|error| error.to_string())?;
        self.registry.helper.replace(Some(helper.clone()));
        let config = self.config().clone();
        let (response, (sent, received)) = helper
            .run(move || {
                let meter = outbound::Meter::default();
                let response = outbound::registry::send(&config, method, &path, &body, &meter);
                (response, meter.totals())
            })
            .await;
        self.input(|mirror, now| mirror.handle_downlink(now, sent, received));
        response.map(|response| (response.status, response.body))
    }

    /// Stores the schemas that a batch of the downlink names, before consumers can see its records.
    /// It waits while the registry is unreachable; false if this node no longer leads.
    pub(super) async fn fetch_schemas(self: &Rc<Self>, source: &Source, batch: &Bytes) -> bool {
        let topic = source.partition.topic();
        if !self
            .config()
            .schemas
            .options()
            .is_some_and(|options| options.covers(topic))
        {
            return true;
        }
        let mut unknown_count = 0;
        for (part, id) in ids_in(&[batch]) {
            let key = (format!("{topic}-{}", part.name()), id);
            if unknown_count >= MIRROR_UNKNOWN_IDS_MAX
                || self.registry.fetched.borrow().contains(&key)
            {
                continue;
            }
            let Some(is_known) = self.fetch_patiently(source, &key.0, id).await else {
                return false;
            };
            unknown_count += usize::from(!is_known);
            let mut fetched = self.registry.fetched.borrow_mut();
            if fetched.len() >= MIRROR_FETCHED_IDS_MAX {
                fetched.clear();
            }
            fetched.insert(key);
        }
        true
    }

    async fn fetch_patiently(
        self: &Rc<Self>,
        source: &Source,
        subject: &str,
        id: i32,
    ) -> Option<bool> {
        let (clock, (mut pause, longest)) = (self.shard().clock(), MIRROR_SCHEMA_PAUSE);
        let mut due = Duration::ZERO;
        while source.is_active.get() {
            let is_open = self
                .inspect(|mirror, now| !mirror.is_paused() && mirror.closed_until(now).is_none());
            if is_open && clock.now() >= due {
                match Box::pin(self.fetch(subject, id)).await {
                    Ok(is_known) => return Some(is_known),
                    Err(reason) => {
                        let name = &self.config().name;
                        HELD.reached(format_args!(
                            "downlink of mirror {name}, schema {id} for {subject}: {reason}"
                        ));
                    }
                }
                (due, pause) = (clock.now() + pause, (pause * 2).min(longest));
            }
            monoio::time::sleep(MIRROR_STATE_RETRY).await;
        }
        None
    }

    /// Whether the centre has such a schema; an error if a later attempt may succeed.
    async fn fetch(self: &Rc<Self>, subject: &str, id: i32) -> Result<bool, String> {
        let found = schema_service::find(self.shard(), id)
            .await
            .map_err(|error| error.message)?;
        // An imported id may name another schema at the centre; one that was issued here does not.
        let is_issued = id >= schema::definition::LOCAL_ID_MIN;
        if found.is_some_and(|one| {
            if one.is_local {
                is_issued
            } else {
                one.subjects.iter().any(|one| one == subject)
            }
        }) {
            return Ok(true);
        }
        let kept = match self.download(id).await? {
            None => return Ok(false),
            Some(Ok(bundle)) => {
                schema_service::keep_remote(self.shard(), subject, id, bundle).await
            }
            Some(Err(reason)) => Err(Error::new(Error::TOO_LARGE, reason)),
        };
        match kept {
            Err(error) if error.status() >= 500 => return Err(error.message),
            Err(error) => NOT_FETCHED.reached(format_args!(
                "schema {id} for {subject}: {:?}",
                error.message
            )),
            Ok(()) => {}
        }
        Ok(true)
    }

    async fn download(self: &Rc<Self>, id: i32) -> Result<Option<Result<Bundle, String>>, String> {
        let mut download = Download::new(id);
        loop {
            match self
                .ask_registry("GET", download.path(), String::new())
                .await?
            {
                (200, body) => match download.handle_body(&body).transpose() {
                    None => {}
                    ended => return Ok(ended),
                },
                // A wrong URL gives 404 too, but without the registry's error code.
                (404, body)
                    if serde_json::from_slice::<Error>(&body)
                        .is_ok_and(|one| one.error_code > 404) =>
                {
                    return Ok(None);
                }
                (status, _) => {
                    return Err(format!("the centre's registry responds with HTTP {status}"));
                }
            }
        }
    }
}

/// For each mirror that translates a topic, the centre's ids for those in these batches.
pub(super) async fn translations(
    shard: &Rc<Shard>,
    topic: &str,
    pieces: &[Bytes],
) -> Option<Vec<Ids>> {
    let runners = shard.service::<MirrorService>().runners.borrow().clone();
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
        let local = schema_service::local_ids(shard).await.ok()?;
        for id in ids_in(pieces)
            .into_iter()
            .filter(|(_, id)| local.contains(id))
        {
            let value = stored(
                shard,
                StateRequest::Get(options.key(&runner.config().name, &target, id)),
            )
            .await?;
            ids.extend(Mapping::decode(&value).map(|mapping| (id, mapping.remote_id)));
        }
        all.push(ids);
    }
    Some(all)
}
