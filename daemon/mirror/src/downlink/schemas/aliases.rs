//! Stores a schema of the centre without replacing another one, and gives records its local id.
//! The rules for aliases are in `mirror_downlink::schema_aliases`.

use std::rc::Rc;

use bytes::Bytes;
use mirror_downlink::schema_aliases::{ALIAS_COUNT, alias, with_aliases};
use mirror_state::schemas::{Binary, Ids, Part};
use schema::{Bundle, Error};
use serde_json::from_slice;
use tracing::info;

use crate::downlink::runner::DownlinkRunner;
use crate::forward::schemas::{Absence, is_content_id};
use crate::link::connection::Host;

/// The bundle and its id with the aliases of this number; `None` if an id can have none.
fn aliased(id: i32, bundle: &Bundle, number: i32) -> Option<(i32, Bundle)> {
    let local_id = |id| {
        is_content_id(id)
            .then_some(id)
            .or_else(|| alias(id, number))
    };
    let mut bundle = bundle.clone();
    for dependency in &mut bundle.dependencies {
        dependency.id = local_id(dependency.id)?;
    }
    Some((local_id(id)?, bundle))
}

impl DownlinkRunner {
    /// Stores the centre's schema `id` for the readers of `subject`, and returns its id here: the
    /// same one, or else the first alias that names no other schema. The outer error says that the
    /// local registry is not available.
    pub(crate) async fn store_schema(
        &self,
        subject: &str,
        id: i32,
        bundle: &Bundle,
    ) -> Result<Result<i32, Absence>, String> {
        let aliases = (0..ALIAS_COUNT).map_while(|number| aliased(id, bundle, number));
        for (local_id, bundle) in std::iter::once((id, bundle.clone())).chain(aliases) {
            let found = daemon_schema::find(self.shard(), local_id).await;
            if let Some(found) = found.map_err(|error| error.message)? {
                let is_same = found.bundle.texts(local_id).eq(bundle.texts(local_id));
                if is_same && found.subjects.iter().any(|known| known == subject) {
                    return Ok(Ok(local_id));
                }
                // A leader of `_schemas` that runs release 0.3.0 would replace it.
                if !is_same && !found.is_local {
                    continue;
                }
            }
            match daemon_schema::keep_remote(self.shard(), subject, local_id, bundle).await {
                Ok(()) => {
                    if local_id != id {
                        let mirror = &self.config().name;
                        info!(%mirror, subject, id, local_id, "a schema of the centre has another id here");
                    }
                    return Ok(Ok(local_id));
                }
                Err(error) if error.error_code == Error::ID_MISMATCH => {}
                Err(error) if error.status() >= 500 => return Err(error.message),
                Err(error) => return Ok(Err(Absence::Unusable(error.message))),
            }
        }
        let reason = "no alias is available for its id".to_owned();
        Ok(Err(Absence::Unusable(reason)))
    }

    /// Whether the centre has `id` in a subject for keys. If not, keys with the length of a number
    /// begin with it by chance.
    pub(crate) async fn is_key_schema(self: &Rc<Self>, id: i32) -> Result<bool, String> {
        let path = format!("/schemas/ids/{id}/subjects");
        let (status, body, _) = self.uplink.ask_registry("GET", path, String::new()).await?;
        if status == 429 || status >= 500 {
            return Err(format!("the centre's registry responds with HTTP {status}"));
        }
        // The registry lacks the id or the route, or denies it. A retry would get the same.
        if status != 200 {
            return Ok(false);
        }
        let subjects: Vec<String> = from_slice(&body).map_err(|error| {
            format!("the centre's registry sent an invalid list of subjects for id {id}: {error}")
        })?;
        Ok(subjects.iter().any(|subject| subject.ends_with("-key")))
    }

    /// Writes the aliases into a batch. A key or value that its schema cannot decode is binary
    /// data, and stays as it is.
    pub(crate) async fn apply_aliases(
        &self,
        batch: &Bytes,
        aliases: &Ids,
    ) -> Result<Bytes, String> {
        let mut binary = Binary::new();
        for (&(part, id), &local_id) in aliases {
            let found = daemon_schema::find(self.shard(), local_id).await;
            let found = (found.map_err(|error| error.message)?).ok_or("its schema is gone")?;
            let (place, batches) = ((usize::from(part == Part::Value), id), [batch.clone()]);
            let offsets = daemon_schema::unrecognized(self.shard(), place, found.bundle, &batches);
            let offsets = offsets.await.map_err(|failure| failure.to_string())?;
            binary.extend(offsets.into_iter().map(|offset| (offset, part)));
        }
        with_aliases(batch, aliases, &binary).map(Bytes::from)
    }
}
