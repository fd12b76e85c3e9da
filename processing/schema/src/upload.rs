//! Finds or registers a schema and all that it refers to at another registry.
//!
//! Invariants        1. each is looked up first, so credentials that only read suffice for schemas
//!                   that exist there. 2. a version is registered after the earlier ones of its
//!                   subject, except those that would make the centre refuse it. 3. a schema is
//!                   offered first as its producer sent it. 4. repeating it all does no harm.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::definition::{Bundle, Definition, Level};
use crate::error::Error;
use crate::limits::NESTING_MAX;
use crate::naming::Destination;
use crate::route::percent_encoded;

/// How a schema came into the local registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provenance {
    /// [`Definition::descriptor`].
    pub descriptor: Option<String>,
    /// For each subject that has or had it, the ids of the versions before it, the newest first.
    pub earlier: BTreeMap<String, Vec<i32>>,
}

/// The two registries. An error ends the upload, and says why.
pub trait Registries {
    /// A local schema.
    fn local(&self, id: i32) -> impl Future<Output = Result<(Bundle, Provenance), String>>;

    /// Whether one schema can read what another writes.
    fn reads(&self, reader: &Bundle, writer: &Bundle)
    -> impl Future<Output = Result<bool, String>>;

    /// The status and the body of the centre's response.
    fn send(
        &self,
        method: &'static str,
        path: String,
        body: String,
    ) -> impl Future<Output = Result<(u16, Vec<u8>), String>>;
}

/// A schema at the centre.
#[derive(Clone, Copy, Deserialize)]
struct Remote {
    id: i32,
    /// A registration does not return it.
    version: Option<i32>,
}

#[derive(Deserialize)]
struct Config {
    #[serde(rename = "compatibilityLevel")]
    level: Level,
}

enum Fault {
    /// The centre does not take this schema in this subject.
    Refused(String),
    Failed(String),
}

impl From<String> for Fault {
    fn from(reason: String) -> Self {
        Self::Failed(reason)
    }
}

/// How far to go for a schema that the centre lacks.
#[derive(Clone, Copy)]
enum Effort<'a> {
    Lookup,
    /// After the earlier versions of this local subject.
    Register(Option<&'a str>),
}

struct Upload<'a, R> {
    registries: &'a R,
    /// The centre's version for each subject and local id that is referred to.
    versions: BTreeMap<(String, i32), i32>,
    depth: usize,
}

/// The centre's id for a local one. It is enough that one of the subjects has or takes the schema.
///
/// # Errors
/// Why the other registry does not take the schema, in its words.
pub async fn upload(
    registries: &impl Registries,
    id: i32,
    destinations: &[Destination<'_>],
) -> Result<i32, String> {
    let mut upload = Upload {
        registries,
        versions: BTreeMap::new(),
        depth: 0,
    };
    let mut result = Err("it has no subject".to_owned());
    for (subject, local) in destinations {
        match upload.place(subject, id, Effort::Register(*local)).await {
            Ok(remote) => result = result.or_else(|reason| remote.map(|one| one.id).ok_or(reason)),
            Err(Fault::Refused(reason)) => result = result.map_err(|_| reason),
            Err(Fault::Failed(reason)) => return Err(reason),
        }
    }
    result
}

/// Whether one of the subjects has a local schema under `remote_id`. It registers nothing.
///
/// # Errors
/// The other registry does not say.
pub async fn is_registered_as(
    registries: &impl Registries,
    (id, remote_id): (i32, i32),
    destinations: &[Destination<'_>],
) -> Result<bool, String> {
    let mut upload = Upload {
        registries,
        versions: BTreeMap::new(),
        depth: 0,
    };
    let mut result = Ok(false);
    for (subject, _) in destinations {
        match upload.place(subject, id, Effort::Lookup).await {
            Ok(Some(remote)) if remote.id == remote_id => return Ok(true),
            Ok(_) => {}
            Err(Fault::Refused(reason) | Fault::Failed(reason)) => result = Err(reason),
        }
    }
    result
}

impl<R: Registries> Upload<'_, R> {
    async fn place(
        &mut self,
        subject: &str,
        id: i32,
        effort: Effort<'_>,
    ) -> Result<Option<Remote>, Fault> {
        // Imported versions can refer to each other's successors.
        if self.depth > 2 * NESTING_MAX {
            return Err(format!("subject {subject}: its references form a cycle").into());
        }
        self.depth += 1;
        let placed = Box::pin(self.find_or_register(subject, id, effort)).await;
        self.depth -= 1;
        placed
    }

    async fn find_or_register(
        &mut self,
        subject: &str,
        id: i32,
        effort: Effort<'_>,
    ) -> Result<Option<Remote>, Fault> {
        let (bundle, mut provenance) = self.registries.local(id).await?;
        let Some(definition) = self.with_remote_references(&bundle, effort).await? else {
            return Ok(None);
        };
        let as_sent = provenance.descriptor.map(|text| Definition {
            text,
            ..definition.clone()
        });
        let spellings = as_sent.into_iter().chain([definition]);
        let bodies: Vec<String> = spellings.map(|one| one.to_json().to_string()).collect();
        let found = self.look_up(subject, &bodies).await?;
        let (None, Effort::Register(local)) = (found, effort) else {
            return Ok(found);
        };
        let earlier = local.and_then(|local| provenance.earlier.remove(local));
        let missing = self
            .missing(subject, bundle, &earlier.unwrap_or_default())
            .await?;
        for id in missing.into_iter().rev() {
            // A refusal matters only once a record has that version.
            if let Err(fault @ Fault::Failed(_)) =
                self.place(subject, id, Effort::Register(None)).await
            {
                return Err(fault);
            }
        }
        self.register(subject, &bodies).await.map(Some)
    }

    /// References keep their subjects. `None` if a lookup does not find one of them.
    async fn with_remote_references(
        &mut self,
        bundle: &Bundle,
        effort: Effort<'_>,
    ) -> Result<Option<Definition>, Fault> {
        let mut definition = (*bundle.definition).clone();
        for reference in &mut definition.references {
            let (subject, id) = (&reference.subject, bundle.id_of(reference).unwrap_or(-1));
            let key = (subject.clone(), id);
            let mut version = self.versions.get(&key).copied();
            let registers = matches!(effort, Effort::Register(_));
            let efforts = [
                registers.then_some(Effort::Register(Some(subject))),
                Some(Effort::Lookup),
            ];
            for effort in efforts.into_iter().flatten() {
                if version.is_none() {
                    version = self
                        .place(subject, id, effort)
                        .await?
                        .and_then(|one| one.version);
                }
            }
            reference.version = match version {
                Some(version) => version,
                None if registers => return Err(incomplete(subject)),
                None => return Ok(None),
            };
            self.versions.insert(key, reference.version);
        }
        Ok(Some(definition))
    }

    /// Those of the earlier versions that are newer than all which the centre has, and from which
    /// its compatibility level allows the way to `wanted`. The newest is first.
    async fn missing(
        &mut self,
        subject: &str,
        wanted: Bundle,
        earlier: &[i32],
    ) -> Result<Vec<i32>, Fault> {
        let (mut missing, mut next, mut known_level) = (Vec::new(), wanted.clone(), None);
        for id in earlier {
            if self.place(subject, *id, Effort::Lookup).await?.is_some() {
                break;
            }
            let level = match known_level {
                Some(level) => level,
                None => *known_level.insert(self.level(subject).await?),
            };
            let (old, _) = self.registries.local(*id).await?;
            if self.may_follow(&next, &old, level).await?
                && (!level.is_transitive() || self.may_follow(&wanted, &old, level).await?)
            {
                missing.push(*id);
                next = old;
            }
        }
        Ok(missing)
    }

    async fn may_follow(&self, new: &Bundle, old: &Bundle, level: Level) -> Result<bool, String> {
        Ok(
            (!level.is_backward() || self.registries.reads(new, old).await?)
                && (!level.is_forward() || self.registries.reads(old, new).await?),
        )
    }

    /// The default of all registries, if the centre does not show its level to this user.
    async fn level(&self, subject: &str) -> Result<Level, Fault> {
        let own = format!("/config/{}?defaultToGlobal=true", percent_encoded(subject));
        for path in [own, "/config".to_owned()] {
            let (status, body) = self.registries.send("GET", path, String::new()).await?;
            match serde_json::from_slice::<Config>(&body) {
                Ok(config) if status == 200 => return Ok(config.level),
                _ if matches!(status, 429 | 500 | 502..) => {
                    return Err(fault(subject, status, &body));
                }
                _ => {}
            }
        }
        Ok(Level::default())
    }

    async fn look_up(&self, subject: &str, bodies: &[String]) -> Result<Option<Remote>, Fault> {
        let path = format!("/subjects/{}", percent_encoded(subject));
        for (number, body) in (1..).zip(bodies) {
            match self
                .registries
                .send("POST", path.clone(), body.clone())
                .await?
            {
                (200, body) => return remote(subject, &body).map(Some),
                // If it cannot parse the schema, the registration will say so.
                (400 | 404 | 422, _) => {}
                (500, _) if number < bodies.len() => {}
                (status, body) => return Err(fault(subject, status, &body)),
            }
        }
        Ok(None)
    }

    async fn register(&self, subject: &str, bodies: &[String]) -> Result<Remote, Fault> {
        let path = format!("/subjects/{}/versions", percent_encoded(subject));
        for (number, body) in (1..).zip(bodies) {
            match self
                .registries
                .send("POST", path.clone(), body.clone())
                .await?
            {
                (200, body) => return remote(subject, &body),
                (404, _) => break,
                // Not every registry reads descriptors, or finds one compatible with a text.
                (400 | 409 | 422 | 500, _) if number < bodies.len() => {}
                (status, body) => return Err(fault(subject, status, &body)),
            }
        }
        Err("HTTP 404; schemas.url does not lead to a schema registry"
            .to_owned()
            .into())
    }
}

fn remote(subject: &str, body: &[u8]) -> Result<Remote, Fault> {
    let remote = serde_json::from_slice::<Remote>(body).ok();
    remote
        .filter(|one| one.id >= 0)
        .ok_or_else(|| incomplete(subject))
}

fn incomplete(subject: &str) -> Fault {
    format!("subject {subject}: the response has no id or version").into()
}

fn fault(subject: &str, status: u16, body: &[u8]) -> Fault {
    let message = serde_json::from_slice::<Error>(body).map(|error| error.message);
    let reason = format!(
        "subject {subject}: HTTP {status} {:.400}",
        message.unwrap_or_default()
    );
    match status {
        400 | 403 | 409 | 413 | 422 => Fault::Refused(reason),
        _ => Fault::Failed(reason),
    }
}
