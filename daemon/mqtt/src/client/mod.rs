//! One client: its connection, its packets, and the messages that are sent to it.

pub(crate) mod access;
pub(crate) mod connection;
pub(crate) mod deliver;
pub(crate) mod login;
pub(crate) mod member;
pub(crate) mod missed_values;
pub(crate) mod open;
mod origin;
pub(crate) mod owed;
pub(crate) mod publish;
pub(crate) mod reader;
pub(crate) mod registry;
pub(crate) mod sender;
pub(crate) mod subscribe;
pub(crate) mod successor;
pub(crate) mod sys;
pub(crate) mod timers;
mod turns;
pub(crate) mod users;
pub(crate) mod wills;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use backpressure::memory_budget::MemoryBudget;
use daemon_mqtt_storage::base::limits::MQTT_LOG_READERS_MAX;
use daemon_mqtt_storage::state::owner::Holder;
use daemon_node::shard::{CallAnswer, ConnectionId, Shard};
use mqtt::connection::ConnectionOptions;
use mqtt::store::Registry;
use mqtt_wire::message::Qos;
use mqtt_wire::reason::ReasonCode;

use self::connection::MqttConnection;
use self::connection::responses::Responses;
use self::deliver::{ResumeQueue, SharedWindow, Unsaved};

/// Records that a client has connected, or with a reason that its connection has ended.
type ReportActivity = fn(&Rc<Shard>, &MqttConnection, Option<ReasonCode>);

/// What this folder keeps on one shard.
pub(crate) struct ClientState {
    pub(crate) login: login::Login,
    pub(crate) connections: RefCell<BTreeMap<ConnectionId, Rc<MqttConnection>>>,
    pub(crate) registry: RefCell<Registry<Holder, CallAnswer<()>>>,
    pub(crate) takeovers: RefCell<health::takeovers::Takeovers>,
    pub(crate) refused_filters: RefCell<health::subscribers::RefusedFilters>,
    pub(crate) options: ConnectionOptions,
    users: users::Users,
    responses: Responses,
    acknowledgements: member::Acknowledgements,
    /// Lent to the connection that is being read.
    route_cache: Cell<Option<Box<publish::RouteCache>>>,
    bridge_states: sys::BridgeStates,
    unsaved: Unsaved,
    /// Counts the subscribers that wait for a read of the log, not bytes.
    log_readers: Rc<MemoryBudget>,
    turns: turns::ClientTurns,
    shared_window: SharedWindow,
    resume_queue: ResumeQueue,
    charged_sockets: sender::ChargedSockets,
    held_payloads: sender::HeldPayloads,
    wills: wills::WillService,
    timers: timers::Timers,
    report_activity: ReportActivity,
}

impl ClientState {
    pub(crate) fn new(shard: &Shard, report_activity: ReportActivity) -> Self {
        let config = shard.config();
        let packet_bytes_max = usize::try_from(config.mqtt_packet_max_bytes).unwrap_or(usize::MAX);
        Self {
            login: login::Login::new(config),
            connections: RefCell::default(),
            registry: RefCell::default(),
            takeovers: RefCell::default(),
            refused_filters: RefCell::default(),
            options: ConnectionOptions {
                packet_bytes_max,
                keep_alive_seconds_max: 0,
                qos_max: Qos::ExactlyOnce,
                drops_unstorable: !config.mqtt_disconnects_when_refused,
            },
            users: users::Users::default(),
            responses: Responses::default(),
            acknowledgements: member::Acknowledgements::default(),
            route_cache: Cell::new(None),
            bridge_states: sys::BridgeStates::default(),
            unsaved: Unsaved::new(shard),
            log_readers: MemoryBudget::new("turn", MQTT_LOG_READERS_MAX),
            turns: turns::ClientTurns::new(shard),
            shared_window: SharedWindow::new(shard),
            resume_queue: ResumeQueue::default(),
            charged_sockets: sender::ChargedSockets::default(),
            held_payloads: sender::HeldPayloads::default(),
            wills: wills::WillService::default(),
            timers: timers::Timers::default(),
            report_activity,
        }
    }

    pub(crate) fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }

    /// Whether no client is connected to this shard, and no will is being written.
    pub(crate) fn is_empty(&self) -> bool {
        self.connections.borrow().is_empty() && self.wills.is_idle()
    }

    pub(crate) fn connections(&self) -> Vec<Rc<MqttConnection>> {
        self.connections.borrow().values().cloned().collect()
    }

    pub(crate) fn connection(&self, id: ConnectionId) -> Option<Rc<MqttConnection>> {
        self.connections.borrow().get(&id).cloned()
    }

    fn add(&self, connection: &Rc<MqttConnection>) {
        let connection = Rc::clone(connection);
        self.connections
            .borrow_mut()
            .insert(connection.id(), connection);
    }

    fn remove(&self, connection: &MqttConnection) {
        self.timers.remove(connection.id());
        self.connections.borrow_mut().remove(&connection.id());
    }
}
