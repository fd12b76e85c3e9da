//! What the checks are made from.

use std::time::Duration;

use crate::certificates::Files;
use crate::cluster::Cluster;
use crate::damage::Damage;
use crate::disk::{Disk, Volume};
use crate::finding::Report;
use crate::flows::{Flows, Site, Topic};
use crate::forwarding::Forwarding;
use crate::limits::MOVE_FINDINGS_MAX;
use crate::links::{Mirror, Mqtt, Transforms};
use crate::node::{Repair, Storage};
use crate::takeovers::Contest;
use crate::watch::Watch;
use crate::wear::{Card, Life};

/// A fact, or why it could not be gathered.
pub type Known<T> = Result<T, String>;

/// Everything about one node at one time.
#[derive(Debug)]
pub struct Facts {
    /// What the control thread knows.
    pub process: Process,
    /// The shards that responded.
    pub shards: Vec<ShardFacts>,
    /// Those that did not.
    pub silent_shards: Vec<u16>,
    /// What a start would find wrong with the configuration and its files.
    pub start_refusal: Known<Option<crate::node::StartProblem>>,
    /// The file system of the data directory.
    pub volume: Known<Volume>,
    /// The space for records.
    pub disk: Option<Disk>,
    /// What is wrong with tiered storage.
    pub tier: Known<crate::tier::Problems>,
    /// The past of the node's counters.
    pub watch: Watch,
    /// Those of the site, or without `site` those of this node.
    pub flows: Flows,
    /// `None` in a report for another node, which gathers these itself.
    pub site: Option<SiteFacts>,
}

/// The process as a whole.
#[derive(Debug, Default)]
pub struct Process {
    /// The name of the machine.
    pub host: String,
    /// The time since the start, on the clock of [`Watch`].
    pub uptime: Duration,
    /// The machine's clock, in milliseconds since 1970.
    pub now_ms: i64,
    /// That clock shows a time before this software was written.
    pub is_clock_unset: bool,
    /// Keys and their values in force, for display only. Empty for a user who may not see them.
    pub settings: Vec<(String, String)>,
    /// Why the site settings in force are not the intended ones.
    pub settings_problem: Option<crate::settings::SettingsProblem>,
    /// How the node takes orders from the centre, if it does.
    pub orders: Option<crate::orders::Orders>,
    /// The copy of its settings at the centre, if it keeps one.
    pub copy: Option<crate::copy::CopyState>,
    /// The keys of the ports without a login that the copy names, and that are off and not set.
    pub missing_ports: Vec<&'static str>,
    /// What is wrong with the node's bundle or its renewal.
    pub bundle: crate::bundle::Problems,
    /// The keys of the listeners whose address the machine lacks.
    pub absent_listeners: Vec<String>,
    /// What other machines may do through an admin listener without a login, if there is one.
    pub open_admin: Option<OpenAdmin>,
    /// `storage.discard`
    pub discards_records: bool,
    /// `io_uring` or `epoll`.
    pub driver: &'static str,
    /// The flash below the data directory.
    pub card: Option<Card>,
    /// Resident memory.
    pub resident_bytes: u64,
    /// The password, key and certificate files of each listener and uplink.
    pub files: Vec<Files>,
    /// The refused logins of this node, the latest first.
    pub refused_logins: Vec<crate::logins::RefusedLogin>,
    /// The reader may not see whose requests were refused.
    pub hides_clients: bool,
}

/// What other machines may do through an admin listener without a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenAdmin {
    /// `admin.remote.changes` is false.
    ReadOnly,
    /// Everything.
    Changeable,
}

/// What one shard and its services know.
#[derive(Debug, Default)]
pub struct ShardFacts {
    /// Why it takes no records now.
    pub refusal: Option<String>,
    /// Its logs.
    pub storage: Storage,
    /// What corrupt files have cost.
    pub damage: Damage,
    /// The list of losses; only on shard 0.
    pub losses: Vec<storage_policy::losses::Row>,
    /// Why the site has refused its newest ordered settings; only on shard 0.
    pub order_refusal: Option<String>,
    /// Requests are throttled for lack of memory.
    pub is_memory_tight: bool,
    /// The node's pool of memory; only on shard 0.
    pub pool: Option<crate::memory::Pool>,
    /// A time service or the centre shows the true time, and nothing contradicts it.
    pub is_time_confirmed: bool,
    /// Why it does not trust the clock.
    pub clock_problem: Option<String>,
    /// How far the clock is ahead of the centre's, if the two disagree; negative if it is behind.
    pub ahead_of_centre_ms: Option<i64>,
    /// Mirrors correct the timestamps that the broker sets now.
    pub is_clock_corrected: bool,
    /// The same on all shards.
    pub marked: crate::node::Marked,
    /// What keeps records from their destinations.
    pub forwarding: Forwarding,
    /// MQTT client ids that devices keep taking from each other.
    pub contested_ids: Vec<(String, Contest)>,
    /// Dropped MQTT messages, and problems of the rules.
    pub mqtt_intake: crate::mqtt::Intake,
    /// Compacted topics from the centre, and desired state.
    pub tables: crate::tables::Tables,
    /// Redacted fields that leave or are held back, and readings left behind; only on shard 0.
    pub routes: Vec<crate::routes::Problem>,
    /// Further such problems, each with the MQTT filter that a rule has moved and its new Kafka
    /// topic. They count only after [`Facts::confirm_moves`].
    pub moves: Vec<(crate::routes::Problem, String, String)>,
    /// The readers of the partitions that it leads.
    pub readers: storage_policy::readers::Report,
    /// Listeners for clients that it lacks, each with a node that has it; only on shard 0.
    pub missing_listeners: Vec<(String, i32)>,
    /// Open Kafka connections.
    pub kafka_connections: u64,
    /// Open HTTP connections, if there is such a listener.
    pub http_connections: Option<u64>,
    /// Only on shard 0 of a cluster's node.
    pub cluster: Option<Cluster>,
    /// Only on shard 0 of a cluster's node.
    pub repair: Option<Repair>,
}

/// What needs all nodes.
#[derive(Debug)]
pub struct SiteFacts {
    /// From the home node.
    pub mqtt: Known<Mqtt>,
    /// `None` unless a user has asked, and the topics could be counted in time.
    pub sensors: Option<crate::mqtt::Sensors>,
    /// Each mirror, summed over the nodes.
    pub mirrors: Known<Vec<Mirror>>,
    /// Each transform, summed over the nodes.
    pub transforms: Known<Transforms>,
    /// What the other nodes say of themselves.
    pub nodes: Vec<(i32, Report)>,
    /// Nodes that are up and did not respond.
    pub silent_nodes: Vec<i32>,
}

impl Facts {
    /// The verdict, with the figures that go with it.
    pub fn report(&self) -> Report {
        Report {
            flash: self.flash_life(),
            node_flows: self.site.is_none().then(|| self.flows.all.clone()),
            ..crate::examine(self).into()
        }
    }

    /// Leaves users, clients and topics out of `refusals` and `flash`, also for the other nodes.
    pub fn hide_clients(&mut self) {
        self.process.hides_clients = true;
        (self.flows).hide_topics(&|topic| !matches!(topic, Topic::Mqtt(_)));
        for (node, report) in self.site.iter_mut().flat_map(|site| &mut site.nodes) {
            for check in &mut report.checks {
                if check.name == "refusals" {
                    check.detail = format!("requests failed on node {node}");
                } else if check.name == "flash" && check.needs_attention() {
                    check.detail = format!("the flash of node {node} is wearing out");
                }
            }
        }
    }

    /// Adds the warnings about the moves of rules that have affected a message.
    pub fn confirm_moves(&mut self, site: &Site) {
        for shard in &mut self.shards {
            let moves = shard.moves.drain(..);
            let moved = moves.filter(|(_, filter, topic)| site.has_message(filter, topic));
            let problems = moved.map(|(problem, ..)| problem);
            shard.routes.extend(problems.take(MOVE_FINDINGS_MAX));
        }
    }

    /// `None` unless the data directory is on flash.
    pub fn flash_life(&self) -> Option<Life> {
        Some(self.watch.wear.life(self.process.card.as_ref()?))
    }

    /// The sum over the shards.
    pub(crate) fn total(&self, of: fn(&ShardFacts) -> u64) -> u64 {
        self.shards.iter().map(of).fold(0, u64::saturating_add)
    }

    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        self.shards.iter().find_map(|one| one.cluster.as_ref())
    }

    pub(crate) fn setting(&self, key: &str) -> Option<&str> {
        let setting = self.process.settings.iter().find(|one| one.0 == key)?;
        Some(&setting.1)
    }
}
