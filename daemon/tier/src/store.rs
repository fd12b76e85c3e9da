//! The bucket as a shard reaches it: through helper threads, and within the limits of the link.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use daemon_node::shard::Shard;
use daemon_node::shard::service::SharedLink;
use daemon_outbound::bucket::{Client, Traffic};
use daemon_runtime::io::helper_thread::Helper;
use daemon_runtime::task;
use kafka_lite::shared_rate::SharedRate;
use storage_segments::disk::Clock;
use tier::limits::OBJECT_BYTES_MIN;
use tier::store::{Request, Response, Store, TierError};

use crate::limits::{
    BUSY_TICK, LINK_COURTESY, LINK_PATIENCE, MONTH_FRACTION, REQUEST_SECONDS, THREADS,
};
use crate::{TierService, bucket_state};

/// What all shards have used of `tier.rate.bytes.per.second`.
static RATE: SharedRate = SharedRate::new();

/// The client of one shard.
pub(crate) struct Bucket {
    client: Arc<Client>,
    threads: Helper,
    /// `tier.rate.bytes.per.second` is kept if this shard sends nothing before this time.
    clear_at: Cell<Duration>,
}

/// A way to the bucket.
#[derive(Debug)]
pub struct ShardStore {
    shard: Rc<Shard>,
    /// It yields to a mirror and waits for the link without limit.
    is_background: bool,
    /// It does not repeat a read that has just hung.
    avoids_hanging: bool,
}

impl Bucket {
    fn new(shard: &Shard) -> Result<Self, String> {
        let threads = shard.new_helper("tier", THREADS);
        Ok(Self {
            client: Arc::new(Client::unchecked(&shard.config().tier)?),
            threads: threads.map_err(|error| error.to_string())?,
            clear_at: Cell::default(),
        })
    }
}

/// This shard's part of the node's own rate limit while all shards are busy.
fn own_rate(shard: &Shard) -> Option<u64> {
    let rate = shard.config().tier.rate_bytes_per_second?;
    Some(rate.div_euclid(shard.shard_count().into()).max(1))
}

/// The largest body for which link limits stay meaningful.
pub(crate) fn request_bytes_max(shard: &Shard) -> usize {
    let config = shard.settings();
    let mirror = config
        .mirrors
        .iter()
        .find(|one| Some(&one.name) == config.tier.link.as_ref());
    let rates = own_rate(shard)
        .into_iter()
        .chain(mirror.and_then(|one| one.rate_bytes_per_second));
    let month = mirror.and_then(|one| one.month_bytes_max);
    let limits = (rates.map(|rate| rate.saturating_mul(REQUEST_SECONDS)))
        .chain(month.map(|bytes| bytes.div_euclid(MONTH_FRACTION)));
    let bytes = limits.min().and_then(|bytes| usize::try_from(bytes).ok());
    bytes.unwrap_or(usize::MAX).max(OBJECT_BYTES_MIN)
}

impl ShardStore {
    pub(crate) fn background(shard: &Rc<Shard>) -> Self {
        Self {
            shard: Rc::clone(shard),
            is_background: true,
            avoids_hanging: false,
        }
    }

    /// For the upload task, for which all partitions of the shard wait.
    pub(crate) fn for_uploads(shard: &Rc<Shard>) -> Self {
        Self {
            avoids_hanging: true,
            ..Self::background(shard)
        }
    }

    /// For requests that somebody waits for.
    pub(crate) fn foreground(shard: &Rc<Shard>) -> Self {
        Self {
            shard: Rc::clone(shard),
            is_background: false,
            avoids_hanging: false,
        }
    }

    fn link(&self) -> Option<Rc<dyn SharedLink>> {
        let name = self.shard.config().tier.link.as_ref()?;
        self.shard.services().find_map(|one| one.shared_link(name))
    }

    /// How long to wait before the link is tried again; `None` if it is open.
    fn closed_for(&self, bucket: &Bucket) -> Option<Duration> {
        let now = self.shard.clock().now();
        let shared = match self.link() {
            Some(link) => link.closed_until(),
            // The mirror has not loaded the month's count yet.
            None => self
                .shard
                .config()
                .tier
                .link
                .as_ref()
                .map(|_| now + LINK_COURTESY),
        };
        let until = shared.unwrap_or_default().max(bucket.clear_at.get());
        until.checked_sub(now).filter(|left| !left.is_zero())
    }

    async fn wait_for_link(&self, bucket: &Bucket) -> Result<(), TierError> {
        let began = self.shard.clock().now();
        while let Some(mut pause) = self.closed_for(bucket) {
            if self.is_background {
                bucket_state::get().waiting_since.get_or_insert(began);
                if self.link().is_some_and(|link| link.is_busy()) {
                    pause += LINK_COURTESY;
                }
            } else if self.shard.clock().now() > began + LINK_PATIENCE {
                return Err(TierError::Local(
                    "link limits hold the request back".to_owned(),
                ));
            }
            task::sleep(pause.min(BUSY_TICK + LINK_COURTESY)).await;
        }
        if self.is_background {
            bucket_state::get().waiting_since = None;
        }
        Ok(())
    }

    fn charge(&self, bucket: &Bucket, sent: u64, received: u64) {
        if let Some(rate) = self.shard.config().tier.rate_bytes_per_second {
            let now = self.shard.clock().now();
            bucket.clear_at.set(RATE.spend(now, sent + received, rate));
        }
        if let Some(link) = self.link() {
            link.charge(sent, received);
        }
    }

    async fn perform(
        &self,
        service: &TierService,
        request: Request,
    ) -> Result<Response, TierError> {
        let bucket = service.bucket.get_or_init(|| Bucket::new(&self.shard));
        let bucket = bucket
            .as_ref()
            .map_err(|reason| TierError::Refused(reason.clone()))?;
        let read_key = match &request {
            Request::Get(key, _) => Some(key.clone()),
            Request::Put(..) | Request::List { .. } | Request::Delete(_) => None,
        };
        if let Some(key) = read_key.as_ref().filter(|_| self.avoids_hanging) {
            let error = bucket_state::get()
                .silence
                .recent_error(service.clock.now(), key);
            error.map_or(Ok(()), Err)?;
        }
        self.wait_for_link(bucket).await?;
        // The body counts before it leaves, so that nothing else takes the link meanwhile.
        let body_bytes = match &request {
            Request::Put(_, body) => body.len() as u64,
            Request::Get(..) | Request::List { .. } | Request::Delete(_) => 0,
        };
        self.charge(bucket, body_bytes, 0);
        let client = Arc::clone(&bucket.client);
        let performed = bucket.threads.run(move || {
            let mut traffic = Traffic::default();
            (client.perform(&request, &mut traffic), traffic)
        });
        let began = service.clock.now();
        if self.is_background {
            bucket_state::get().silence.handle_sent(began);
        }
        let (result, traffic) = performed.await;
        if self.is_background {
            let (times, error) = ((began, service.clock.now()), result.as_ref().err());
            bucket_state::get()
                .silence
                .handle_ended(times, read_key, error);
        }
        self.charge(
            bucket,
            traffic.sent.saturating_sub(body_bytes),
            traffic.received,
        );
        service.counters.add_traffic(traffic);
        result
    }
}

impl Store for ShardStore {
    async fn send(&self, request: Request) -> Result<Response, TierError> {
        let service = self.shard.service::<TierService>();
        let is_for_stored_object = matches!(request, Request::Get(..) | Request::Delete(_));
        let result = self.perform(service, request).await;
        match &result {
            Err(TierError::Local(_)) => {}
            Ok(_)
            | Err(TierError::Missing(_) | TierError::Corrupt { .. } | TierError::Fenced(_)) => {
                bucket_state::get().error = None;
            }
            Err(error) => {
                service.counters.failures.update(|count| count + 1);
                let concerns_all = !is_for_stored_object || matches!(error, TierError::NoBucket(_));
                if concerns_all && bucket_state::get().error.replace(error.clone()).is_none() {
                    // The upload task finds out when the store is back.
                    service.upload_signal.borrow().signal();
                }
            }
        }
        result
    }
}
