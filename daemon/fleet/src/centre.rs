//! The topics of orders at the centre, as the commands read and write them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use daemon_config::fleet::order_topic;
use daemon_config::value::duration;
use daemon_console::terminal::complain;
use fleet::limits::{ORDER_BYTES_MAX, RESULT_BODY_BYTES_MAX};
use fleet::rollout::{Site, awaited};
use fleet::{Order, OrderResult, SigningKey, Slot};
use kafka_lite::api::create_topics::CreateTopicsResponse;
use kafka_lite::duration::TimeUnit;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;
use kafka_lite::record_batch::Compression;

use super::reader::Fleet;
use super::{failed, key};
use daemon_cli::command::client::{CommandError, TableOptions, path_parser};
use daemon_cli::command::time::now_ms;
use daemon_client::error::check;
use daemon_client::fetch::{Fetcher, Position, Verdict};
use daemon_client::limits::{BATCH_BYTES_MAX, REQUEST_TIMEOUT};
use daemon_client::offsets::{TopicPartition, Wanted, list_same};
use daemon_client::produce::{ProduceOptions, Producer};
use daemon_client::{ClientError, Cluster};
use daemon_console::output::Format;

/// Pause between two reads of the results.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What to check when a site has not responded.
pub(super) const NO_RESULT_ADVICE: &str = "the order stays at the centre until a newer one \
    replaces it; check that the site is online, and that its fleet.keys has this key, which an \
    order with a later key retires; a new module also waits for a paused mirror";

/// Why an order has no result although its site may be online.
pub(super) const REPLACED: &str = "another command has replaced the order before it had a result; \
    a site keeps only its newest order, so run this command again after that one";

/// The flags of every command that sends orders.
#[derive(Debug, Args)]
pub(super) struct OrderOptions {
    /// The private key that signs the orders, from `sluice fleet key`
    #[arg(long, value_name = "FILE", value_parser = path_parser())]
    key: PathBuf,
    /// How long to wait for a site, which fetches its orders every fleet.interval
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = seconds)]
    pub(super) timeout: Duration,
    #[command(flatten)]
    pub(super) table: TableOptions,
}

/// Reads a duration of up to 30 days.
pub(super) fn seconds(text: &str) -> Result<Duration, String> {
    duration(text, TimeUnit::Seconds, 0, 30 * 86_400).map(Duration::from_secs)
}

/// A connection to the centre, and what has been read of some sites.
pub(super) struct Centre {
    pub(super) cluster: Cluster,
    pub(super) key: SigningKey,
    pub(super) sites: Vec<Site>,
    /// The next offset in each topic that exists, by the index of its site.
    next_offsets: BTreeMap<usize, i64>,
    status: Fleet,
}

impl OrderOptions {
    pub(super) fn is_json(&self) -> bool {
        self.table.output == Format::Json
    }

    /// Connects, and reads the earlier orders of these sites.
    pub(super) fn open(&self, names: &[&str]) -> Result<Centre, CommandError> {
        self.open_at(names, || Ok(self.table.connect()?))
    }

    /// As [`Self::open`], at the cluster that `connect` reaches.
    pub(super) fn open_at(
        &self,
        names: &[&str],
        connect: impl FnOnce() -> Result<Cluster, CommandError>,
    ) -> Result<Centre, CommandError> {
        let key = key::load("--key", &self.key)?;
        let sites = names.iter().map(|name| Site::new(name, key.public_key()));
        let mut centre = Centre {
            cluster: connect()?,
            sites: sites.collect(),
            key,
            next_offsets: BTreeMap::new(),
            status: Fleet::default(),
        };
        centre.find_topics()?;
        centre.read(&Vec::from_iter(0..names.len()))?;
        for site in &mut centre.sites {
            site.adopt_settings();
        }
        Ok(centre)
    }

    /// Sends one request, and returns the body of its successful response.
    pub(super) fn ask(&self, order: Order) -> Result<String, CommandError> {
        let mut centre = self.open(&[&order.site])?;
        centre.request(vec![order], self.timeout)?;
        centre.sites.iter().map(response_of).collect()
    }
}

/// The body of a site's successful response to the command's request.
pub(super) fn response_of(site: &Site) -> Result<&str, CommandError> {
    let body = match site.result(Slot::Request) {
        Some(result) if result.status == 403 => Err(format!(
            "{}; the site may need an upgrade",
            result.body.trim()
        )),
        Some(result) => body_of(result),
        None if site.is_replaced(Slot::Request) => Err(REPLACED.to_owned()),
        None => Err(format!("no result; {NO_RESULT_ADVICE}")),
    };
    body.map_err(|reason| failed(format!("{}: {reason}", site.name)))
}

/// The whole body of a successful result, or else the reason.
pub(super) fn body_of(result: &OrderResult) -> Result<&str, String> {
    match result.body.trim() {
        _ if result.is_success() && !result.truncated => Ok(&result.body),
        _ if result.is_success() => Err(format!(
            "the order has succeeded, but its response is above the limit of {} KiB",
            RESULT_BODY_BYTES_MAX >> 10
        )),
        "" => Err(format!("HTTP {}", result.status)),
        reason => Err(reason.to_owned()),
    }
}

impl Centre {
    fn find_topics(&mut self) -> Result<(), ClientError> {
        let partitions = self.partitions(&Vec::from_iter(0..self.sites.len()));
        let names = Vec::from_iter(partitions.keys().map(|partition| partition.topic.clone()));
        let mut present = Vec::new();
        for topic in self.cluster.topics(Some(&names), false)? {
            if topic.error != ErrorCode::UnknownTopicOrPartition {
                present.push(TopicPartition::new(&topic.name, 0));
            }
        }
        for (partition, start) in list_same(&mut self.cluster, &present, Wanted::Start)? {
            (self.next_offsets).extend(partitions.get(&partition).map(|index| (*index, start)));
        }
        Ok(())
    }

    /// The partition of each of these sites, with the site's index.
    fn partitions(&self, indexes: &[usize]) -> BTreeMap<TopicPartition, usize> {
        let partitions = indexes.iter().filter_map(|index| {
            let topic = order_topic(&self.sites.get(*index)?.name);
            Some((TopicPartition::new(&topic, 0), *index))
        });
        partitions.collect_by_insert()
    }

    /// Reads what is new in the topics of these sites.
    pub(super) fn read(&mut self, indexes: &[usize]) -> Result<(), ClientError> {
        let partitions = self.partitions(indexes);
        let positions = partitions.iter().filter_map(|(partition, index)| {
            let next = *self.next_offsets.get(index)?;
            let position = Position {
                next,
                first_wanted: next,
                end: None,
                end_time: None,
            };
            Some((partition.clone(), position))
        });
        let mut fetcher = Fetcher::new(true);
        fetcher.assign(positions.collect_by_insert());
        let (sites, next_offsets) = (&mut self.sites, &mut self.next_offsets);
        while !fetcher.is_done() {
            fetcher.poll::<ClientError>(&mut self.cluster, &mut |_, delivery| {
                if let Some(index) = partitions.get(delivery.source)
                    && let Some(site) = sites.get_mut(*index)
                {
                    let record = delivery.record;
                    site.handle_record(record.key.unwrap_or_default(), record.value);
                    next_offsets.insert(*index, record.offset + 1);
                }
                Ok(Verdict::More)
            })?;
        }
        Ok(())
    }

    /// Gives the sites their last status records from this topic.
    pub(super) fn read_status(&mut self, topic: &str) -> Result<(), ClientError> {
        self.status.read(&mut self.cluster, topic)?;
        let now_ms = now_ms();
        for site in &mut self.sites {
            let gateways = self.status.of_site(&site.name);
            site.nodes = gateways
                .filter_map(|gateway| gateway.for_rollout(now_ms))
                .collect();
        }
        Ok(())
    }

    /// Whether a status record of the site with this name has been read.
    pub(super) fn has_status(&self, site: &str) -> bool {
        self.status.of_site(site).next().is_some()
    }

    /// Signs and writes each order, for the site at its index, and reads the orders back.
    pub(super) fn publish(&mut self, orders: Vec<(usize, Order)>) -> Result<(), CommandError> {
        let indexes = Vec::from_iter(orders.iter().map(|(index, _)| *index));
        // With one time for all, the fleet's page counts them as one order.
        let now_ms = now_ms().unsigned_abs();
        for (index, mut order) in orders {
            order.serial = (self.sites.get(index)).map_or(now_ms, |site| site.next_serial(now_ms));
            let value = order.sign(&self.key);
            if value.len() > ORDER_BYTES_MAX {
                return Err(failed(format!("{}: the order is too large", order.site)));
            }
            self.write_record(index, &order.site, order.slot.key(), &value)?;
            if let Some(site) = self.sites.get_mut(index) {
                site.handle_sent(order);
            }
        }
        Ok(self.read(&indexes)?)
    }

    /// Writes to the topic of the site at this index, which is created if necessary.
    pub(super) fn write_record(
        &mut self,
        index: usize,
        site: &str,
        key: &str,
        value: &[u8],
    ) -> Result<(), ClientError> {
        let topic = self.ensure_topic(index, site)?;
        let mut producer = self.producer(&topic)?;
        producer.append(0, now_ms(), (Some(key.as_bytes()), Some(value)), &[])?;
        producer.send(&mut self.cluster).map(drop)
    }

    /// The name of the topic of the site at this index, which is created if necessary.
    pub(super) fn ensure_topic(&mut self, index: usize, site: &str) -> Result<String, ClientError> {
        let topic = order_topic(site);
        if !self.next_offsets.contains_key(&index) {
            self.create_topic(&topic)?;
            self.cluster.handle_created(&topic, 1);
            self.next_offsets.insert(index, 0);
        }
        Ok(topic)
    }

    /// Sends each site its request, and waits until those that are not silent have responded.
    pub(super) fn request(
        &mut self,
        orders: Vec<Order>,
        timeout: Duration,
    ) -> Result<(), CommandError> {
        for site in (self.sites.iter()).filter(|site| site.result(Slot::Request).is_none()) {
            if let Some(Order { method, path, .. }) = site.order(Slot::Request) {
                let name = &site.name;
                complain(format_args!(
                    "{name}: replacing {method} {path}, which has no result yet"
                ));
            }
        }
        self.publish(orders.into_iter().enumerate().collect())?;
        let (all, started) = (Vec::from_iter(0..self.sites.len()), Instant::now());
        loop {
            let waiting = awaited(&all, &self.sites, Slot::Request);
            if waiting.is_empty() || started.elapsed() >= timeout {
                // A silent site is not awaited, but may have responded meanwhile.
                return Ok(self.read(&all)?);
            }
            std::thread::sleep(POLL_INTERVAL);
            self.read(&waiting)?;
        }
    }

    fn create_topic(&mut self, name: &str) -> Result<(), ClientError> {
        let timeout_ms = i32::try_from(REQUEST_TIMEOUT.as_millis()).unwrap_or(i32::MAX);
        self.cluster.at_controller(|controller| {
            let (mut message, mut throttle_time_ms) = (None, 0);
            let code =
                daemon_outbound::order_topic::create::<ClientError>(name, timeout_ms, |request| {
                    let answer = controller.call(request)?;
                    let response: CreateTopicsResponse<'_> = answer.read()?;
                    throttle_time_ms = response.throttle_time_ms;
                    let topic = response.topics.first();
                    message =
                        topic.and_then(|topic| Some(topic.error_message.as_deref()?.to_owned()));
                    Ok(topic.map_or(ErrorCode::None, |topic| topic.error_code))
                })?;
            check(code, message.as_deref(), || {
                format!("creating the compacted topic {name}, which the site needs for its orders")
            })
            .map_err(|error| error.with_throttle_time(throttle_time_ms))
        })
    }

    pub(super) fn producer(&mut self, topic: &str) -> Result<Producer, ClientError> {
        let options = ProduceOptions {
            acks: -1,
            compression: Compression::None,
            batch_bytes_max: BATCH_BYTES_MAX,
            timeout: REQUEST_TIMEOUT,
        };
        let topic = self.cluster.topic(topic, false)?;
        Producer::new(&mut self.cluster, topic, options)
    }
}
