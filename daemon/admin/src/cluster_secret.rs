//! Passes a renewed cluster secret to the other members, and puts it in force with them.
//!
//! The rules are in [`fleet::renewal::cluster_secret`].

use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use daemon_config::bundle::overlay;
use daemon_config::bundle::store::change_rotation;
use daemon_config::cluster::ClusterConfig;
use daemon_node::peers::{self, Call};
use daemon_node::shard::Shard;
use daemon_runtime::lock::lock;
use fleet::bundle::{Bundle, MANIFEST, Manifest, SECRET, installed};
use fleet::renewal::cluster_secret::{Offer, Rotation, Stage};
use health::bundle::{SECRET_ADVICE, stuck_secret};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::info;

use crate::Admin;

const ROUND_PAUSE: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Rounds after which a change counts as stuck. It takes about four if all members are up.
const ROUNDS_REPORTED: u32 = 10;

/// What the task shares with the shards and with the task of orders.
#[derive(Default)]
pub struct SecretChange {
    /// The secrets that are stored, and that the endpoint uses.
    in_force: Mutex<Option<Rotation>>,
    /// The last offer of another member, which repeats it until it is taken.
    received: Mutex<Option<Offer>>,
    changed: Notify,
}

#[derive(Serialize, Deserialize)]
struct OfferCall(Offer);

impl Call for OfferCall {
    const ID: u16 = 232;
    type Response = Option<Stage>;
}

impl SecretChange {
    fn respond(&self, offer: Offer) -> Option<Stage> {
        let stage = (lock(&self.in_force).as_ref()).and_then(|rotation| rotation.stage_of(&offer));
        *lock(&self.received) = Some(offer);
        self.changed.notify_one();
        stage
    }
}

/// `None` unless the node has its secret from a bundle.
fn bundled_cluster(admin: &Admin) -> Option<&ClusterConfig> {
    let cluster = admin.process.config.cluster.as_ref()?;
    (cluster.secret_file == Some(installed(SECRET).into())).then_some(cluster)
}

/// Stores the secret of a checked bundle, if it is a new one. Blocks.
pub(crate) fn take_from(admin: &Admin, bundle: &Bundle) -> Result<(), String> {
    if let Some(cluster) = bundled_cluster(admin)
        && let Some(secret) = bundle.get(SECRET)
        && let Some(manifest) = bundle.get(MANIFEST).and_then(Manifest::decode)
    {
        let offer = Offer {
            serial: manifest.serial,
            secret: secret.trim().to_owned(),
            stolen: manifest.stolen,
        };
        let root = &admin.process.site.root;
        change_rotation(root, cluster, |rotation| rotation.handle_offer(offer))?;
        admin.cluster_secret.changed.notify_one();
    }
    Ok(())
}

/// Waits briefly for a change of the secret. The error says why it is not complete.
pub(crate) async fn wait_until_complete(admin: &Admin) -> Result<(), String> {
    for _ in 0..2 * ROUNDS_REPORTED {
        let rotation = bundled_cluster(admin).and_then(|_| overlay::rotation());
        if rotation.is_none_or(|rotation| rotation.stage() == Stage::Complete) {
            return Ok(());
        }
        if let Some(obstacle) = &*lock(&admin.bundle_problems.cluster_secret) {
            let detail = stuck_secret(obstacle).detail;
            return Err(format!("{detail}; {SECRET_ADVICE}"));
        }
        sleep(ROUND_PAUSE).await;
    }
    Err(format!(
        "the previous cluster secret still works; {SECRET_ADVICE}"
    ))
}

/// Follows the changes of the secret until it is dropped.
pub async fn run(admin: Arc<Admin>) {
    if bundled_cluster(&admin).is_none() {
        return;
    }
    let shared = Arc::clone(&admin);
    let serving = admin.control.run_on_all(move |shard| async move {
        peers::serve(&shard, move |_, _, OfferCall(offer), _| {
            std::future::ready((shared.cluster_secret.respond(offer), Bytes::new()))
        });
    });
    if serving.await.is_err() {
        return;
    }
    let mut rounds = 0_u32;
    loop {
        let Err(obstacle) = advance(&admin).await else {
            rounds = 0;
            *lock(&admin.bundle_problems.cluster_secret) = None;
            admin.cluster_secret.changed.notified().await;
            continue;
        };
        rounds = rounds.saturating_add(1);
        // A secret that has never been readable has a warning of its own.
        if rounds >= ROUNDS_REPORTED && lock(&admin.cluster_secret.in_force).is_some() {
            *lock(&admin.bundle_problems.cluster_secret) = Some(obstacle);
        }
        sleep(ROUND_PAUSE).await;
    }
}

/// One round. The error says why the change is not complete.
async fn advance(admin: &Arc<Admin>) -> Result<(), String> {
    let received = lock(&admin.cluster_secret.received).take();
    let rotation = update(admin, |rotation| {
        if let Some(offer) = received {
            rotation.handle_offer(offer);
        }
    });
    let rotation = rotation.await?;
    if rotation.stage() == Stage::Complete {
        return Ok(());
    }
    let offer = rotation.offer.clone();
    let responses = admin.control.run(0, |shard| offer_to_members(shard, offer));
    let responses = responses.await.map_err(|error| error.to_string())?;
    let stages = Vec::from_iter(responses.iter().map(|(_, stage)| *stage));
    update(admin, move |next| {
        next.handle_responses(&rotation.offer, &stages)
    })
    .await?;
    let slowest = responses.into_iter().min_by_key(|(_, stage)| *stage);
    let address = slowest.map(|(address, _)| address).unwrap_or_default();
    Err(format!("the node at {address} has not taken the new one"))
}

/// The address and the response of each other member that was not stolen.
async fn offer_to_members(shard: Rc<Shard>, offer: Offer) -> Vec<(String, Option<Stage>)> {
    let catalog = shard.catalog();
    let mut responses = Vec::new();
    for (id, node) in catalog.nodes() {
        if *id == shard.node_id()
            || catalog.is_removed(*id)
            || offer.stolen.contains(&node.rpc_host)
        {
            continue;
        }
        let request = OfferCall(offer.clone());
        let called = peers::call(&shard, *id, request, Bytes::new(), CALL_TIMEOUT).await;
        let stage = called.ok().and_then(|(stage, _)| stage);
        responses.push((node.rpc_host.clone(), stage));
    }
    responses
}

/// Stores a change and gives it to the endpoint, before any other member learns of it.
async fn update(
    admin: &Arc<Admin>,
    change: impl FnOnce(&mut Rotation) + Send + 'static,
) -> Result<Rotation, String> {
    let admin = Arc::clone(admin);
    let updating = spawn_blocking(move || {
        let member = bundled_cluster(&admin).zip(admin.process.endpoint.as_ref());
        let (cluster, endpoint) = member.ok_or("the node is in no cluster")?;
        let rotation = change_rotation(&admin.process.site.root, cluster, change)?;
        let is_known = lock(&admin.cluster_secret.in_force).as_ref() == Some(&rotation);
        if !is_known && rotation.offer.serial > 0 {
            let replaced = endpoint.replace_secrets(&cluster.read_secret()?);
            replaced.map_err(|error| error.to_string())?;
            let is_start = lock(&admin.cluster_secret.in_force).is_none();
            if rotation.stage() == Stage::Complete && !is_start {
                endpoint.revoke_links(&rotation.offer.stolen);
            }
            info!(stage = ?rotation.stage(), "the cluster secret is from a renewal");
        }
        *lock(&admin.cluster_secret.in_force) = Some(rotation.clone());
        Ok(rotation)
    });
    updating.await.map_err(|error| error.to_string())?
}
