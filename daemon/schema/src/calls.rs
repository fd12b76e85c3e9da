//! Requests to the leader of `_schemas`, from any node and shard.
//!
//! Requests and results travel in the payload, because a schema is larger than a header may be.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_access::AccessService;
use daemon_node::controller;
use daemon_node::leader_call::{Answered, LeaderCall, LeaderError, serve_leader};
use daemon_node::partition::Partition;
use daemon_node::peers::Call;
use daemon_node::shard::Shard;
use kafka_lite::catalog::{CatalogSnapshot, SCHEMAS_TOPIC};
use schema::parser::{Failure, Job, Parser, Reply};
use schema::{Bundle, Error, Index, Outcome, Provenance, Route};
use security::access::Access;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use storage_segments::log_key::LogKey;

use crate::SchemaService;
use crate::limits::{FAILED, LEADER_TIMEOUT, LOOKUP_TIMEOUT, REQUEST_TIMEOUT, TOO_LARGE};
use crate::store::{Served, Settings, Store};
use crate::worker::{self, Lane};

/// Whose rules decide which subjects a response shows; `None` shows all.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rights(pub Option<(String, IpAddr)>);

impl Rights {
    fn access(self, shard: &Shard) -> Access {
        self.0
            .map_or(Access::Everything, |(user, address)| Access::ByRules {
                index: shard.service::<AccessService>().index(&shard.catalog()),
                user: user.into(),
                address,
            })
    }
}

/// The schema of an id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Found {
    /// Its text and what it refers to.
    pub bundle: Bundle,
    /// False for a schema that was fetched from the centre.
    pub is_local: bool,
    /// The subjects that have it.
    pub subjects: Vec<String>,
    /// It follows the rest in a response, where release 0.2.0 ignores it.
    #[serde(skip)]
    pub provenance: Provenance,
}

/// For the requests that are served on the shard.
struct NoParser;

impl Parser for NoParser {
    fn run(&self, _job: &Job, _payloads: &[u8]) -> Result<Reply, Failure> {
        Err(Failure::Unavailable("this route has none".to_owned()))
    }
}

#[derive(Serialize, Deserialize)]
enum Request {
    /// Yields [`Served`].
    Api(Rights, Route, Vec<u8>),
    /// Yields [`Served`], with an empty body.
    KeepRemote(String, i32, Bundle),
    /// Yields an optional [`Found`] with its [`Provenance`].
    Find(i32),
    /// Yields the ids of a subject's versions, the latest last.
    Ids(String),
    /// Yields the ids that were issued or imported here.
    LocalIds,
}

/// A lookup fails fast; a request of a client waits for a failover.
#[derive(Clone, Serialize, Deserialize)]
struct SchemaCall<const IS_LOOKUP: bool>;

impl<const IS_LOOKUP: bool> Call for SchemaCall<IS_LOOKUP> {
    const ID: u16 = if IS_LOOKUP { 221 } else { 220 };
    type Response = Result<(), Error>;
}

impl<const IS_LOOKUP: bool> LeaderCall for SchemaCall<IS_LOOKUP> {
    const LEADER_TIMEOUT: Duration = if IS_LOOKUP {
        Duration::ZERO
    } else {
        LEADER_TIMEOUT
    };
    const RESPONSE_TIMEOUT: Duration = if IS_LOOKUP {
        LOOKUP_TIMEOUT
    } else {
        REQUEST_TIMEOUT
    };
    const IS_IDEMPOTENT: bool = IS_LOOKUP;

    fn partition(&self, catalog: &CatalogSnapshot, _payload: &[u8]) -> Option<LogKey> {
        let topic_id = catalog.topic(SCHEMAS_TOPIC)?.topic_id;
        Some(LogKey {
            topic_id,
            partition: 0,
        })
    }

    async fn handle(
        self,
        shard: &Rc<Shard>,
        _partition: &Rc<Partition>,
        payload: Bytes,
    ) -> Answered<Self> {
        let Some(store) = shard.service::<SchemaService>().store(shard) else {
            return (Err(no_leader()), Vec::new());
        };
        match Box::pin(handle(shard, &store, &payload)).await {
            Ok(result) => (Ok(()), vec![result]),
            Err(error) => (Err(error), Vec::new()),
        }
    }

    fn is_not_leader(response: &Self::Response) -> bool {
        response
            .as_ref()
            .is_err_and(|error| error.error_code == Error::NO_LEADER)
    }
}

pub(crate) fn serve(shard: &Shard) {
    serve_leader::<SchemaCall<false>>(shard);
    serve_leader::<SchemaCall<true>>(shard);
}

fn no_leader() -> Error {
    Error::new(
        Error::NO_LEADER,
        "Topic _schemas has no leader that serves the registry.",
    )
}

fn encode(value: &impl Serialize) -> Result<Bytes, Error> {
    let encoded = postcard::to_vec(value).map(Bytes::from);
    encoded.map_err(|error| Error::new(Error::FORWARDING_FAILED, error.to_string()))
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    postcard::from_bytes(bytes)
        .map_err(|error| Error::new(Error::FORWARDING_FAILED, error.to_string()))
}

async fn handle(shard: &Rc<Shard>, store: &Rc<Store>, payload: &[u8]) -> Result<Bytes, Error> {
    match decode(payload)? {
        Request::Api(rights, route, body) if route.parses() || route.writes() => {
            let plan = move |index: &Index, context: schema::Context<'_>| {
                index.handle(&route, &body, context)
            };
            encode(&store.change(rights.access(shard), plan).await?)
        }
        Request::Api(rights, route, body) => {
            let settings = Settings::new(shard, rights.access(shard));
            let read = |index: &Index| {
                settings.apply(&NoParser, |context| index.handle(&route, &body, context))
            };
            encode(&(store.read(read).await??.body, false))
        }
        Request::KeepRemote(subject, id, bundle) => {
            let plan = move |index: &Index, context: schema::Context<'_>| {
                let records = index.keep_remote(&subject, (id, &bundle), context)?;
                Ok(Outcome {
                    records,
                    body: String::new(),
                })
            };
            encode(&store.change(Access::Everything, plan).await?)
        }
        Request::Find(id) => {
            let find = |index: &Index| match index.bundle(id) {
                Ok(bundle) => Ok(Some((
                    Found {
                        bundle,
                        is_local: index.is_local(id),
                        subjects: index.subjects_of(id),
                        provenance: Provenance::default(),
                    },
                    index.provenance(id),
                ))),
                Err(error) if error.error_code == Error::SCHEMA_NOT_FOUND => Ok(None),
                Err(error) => Err(error),
            };
            encode(&store.read(find).await??)
        }
        Request::LocalIds => encode(&store.read(Index::all_ids).await?),
        Request::Ids(subject) => encode(&store.read(|index| index.ids(&subject)).await?),
    }
}

/// `None` if the topic does not exist.
async fn ask<const IS_LOOKUP: bool, T: DeserializeOwned>(
    shard: &Rc<Shard>,
    request: &Request,
) -> Result<Option<T>, Error> {
    exchange::<IS_LOOKUP>(shard, request)
        .await?
        .map(|bytes| decode(&bytes))
        .transpose()
}

async fn exchange<const IS_LOOKUP: bool>(
    shard: &Rc<Shard>,
    request: &Request,
) -> Result<Option<Vec<u8>>, Error> {
    // A node that lags may not know the topic yet.
    if shard.catalog().topic(SCHEMAS_TOPIC).is_none() && shard.is_clustered() {
        controller::catch_up(shard).await.map_err(|_| no_leader())?;
    }
    match daemon_node::call_leader(shard, SchemaCall::<IS_LOOKUP>, encode(request)?).await {
        Ok((response, payload)) => response.map(|()| Some(payload.concat())),
        Err(LeaderError::Absent) => Ok(None),
        Err(LeaderError::NotSent) => Err(no_leader()),
        Err(error @ LeaderError::Unknown(_)) => Err(Error::new(
            Error::FORWARDING_FAILED,
            format!("Topic _schemas: {error}. The outcome is unknown; send the request again."),
        )),
    }
}

/// Sends a request that may store something, and so creates the topic.
async fn ask_to_change(shard: &Rc<Shard>, request: &Request) -> Result<Served, Error> {
    let created = controller::ensure_internal_topic(shard, SCHEMAS_TOPIC).await;
    created.map_err(|code| {
        let reason = controller::explain(code).unwrap_or_else(|| code.name());
        Error::new(
            Error::STORE_FAILED,
            format!("Failed to create topic _schemas: {reason}"),
        )
    })?;
    ask::<false, _>(shard, request).await?.ok_or_else(no_leader)
}

/// Serves a request of the REST API, whose [`Route::permission`] the caller has checked.
///
/// # Errors
/// The body of the error response.
pub async fn request(
    shard: &Rc<Shard>,
    rights: Rights,
    route: &Route,
    body: &[u8],
) -> Result<Served, Error> {
    let request = Request::Api(rights, route.clone(), body.to_vec());
    let result = if route.writes() {
        ask_to_change(shard, &request).await
    } else {
        let mut asked = ask::<false, _>(shard, &request).await;
        // The leader has failed with the request; the second attempt waits for the next one.
        if matches!(&asked, Err(error) if error.error_code == Error::FORWARDING_FAILED) {
            asked = ask::<false, _>(shard, &request).await;
        }
        match asked.transpose() {
            Some(result) => result,
            None => ask_empty_index(shard, route.clone(), body.to_vec()).await,
        }
    };
    result.inspect_err(|error| match error.error_code {
        Error::TOO_LARGE => TOO_LARGE.reached(format_args!("{:?}", error.message)),
        Error::STORE_FAILED.. => FAILED.reached(error),
        _ => {}
    })
}

async fn ask_empty_index(shard: &Shard, route: Route, body: Vec<u8>) -> Result<Served, Error> {
    let settings = Settings::new(shard, Access::Everything);
    let handled = worker::run(shard, Lane::Slow, move |parser| {
        settings.apply(parser, |context| {
            Index::default().handle(&route, &body, context)
        })
    });
    Ok((handled.await??.body, false))
}

/// The schema of an id, also if it is permanently deleted or from the centre. `None` is confirmed:
/// no registration of that id was acknowledged before the call.
///
/// # Errors
/// The leader cannot be reached now, or cannot read the topic.
pub async fn find(shard: &Rc<Shard>, id: i32) -> Result<Option<Found>, Error> {
    let Some(bytes) = exchange::<true>(shard, &Request::Find(id)).await? else {
        return Ok(None);
    };
    let found: Option<(Found, Provenance)> = decode(&bytes)?;
    Ok(found.map(|(found, provenance)| Found {
        provenance,
        ..found
    }))
}

/// The ids of a subject's versions, the latest last.
pub(crate) async fn ids(shard: &Rc<Shard>, subject: &str) -> Result<Vec<i32>, Error> {
    let ids = ask::<true, _>(shard, &Request::Ids(subject.to_owned())).await?;
    Ok(ids.unwrap_or_default())
}

/// The ids that were issued or imported here or fetched from a centre, with all whose registration
/// was acknowledged before the call.
///
/// # Errors
/// As [`find`].
pub async fn local_ids(shard: &Rc<Shard>) -> Result<BTreeSet<i32>, Error> {
    Ok(ask::<true, _>(shard, &Request::LocalIds)
        .await?
        .unwrap_or_default())
}

/// Stores a schema of the centre under the centre's id, for the readers of `subject`.
///
/// # Errors
/// The index is full, an id names another schema here, or the leader cannot be reached.
pub async fn keep_remote(
    shard: &Rc<Shard>,
    subject: &str,
    id: i32,
    bundle: Bundle,
) -> Result<(), Error> {
    let request = Request::KeepRemote(subject.to_owned(), id, bundle);
    ask_to_change(shard, &request).await.map(drop)
}
