//! `sluice start`: the broker from its first to its last line.
//!
//! What it is        what is prepared, shards, then the control thread (which is the main thread)
//!                   until a signal comes.
//! Reading order     [`mod@prepare`], then this file, then [`mod@announce`].
//! Invariants        1. connections are accepted only after every shard is open.
//!                   2. the mark of a clean stop is left only after every shard has said that it is
//!                      flushed.

mod announce;
mod centre_report;
mod disk_limit;
mod disk_speed;
mod effective;
mod file_watch;
mod layout;
mod listeners;
mod membership;
mod named_files;
mod next_start;
mod not_started;
mod opening;
mod prepare;
mod read_only;
mod reload;
mod rollback_guard;
mod served;
mod site_checks;
mod site_settings;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use daemon_access::Listener;
use daemon_admin::Admin;
use daemon_bridge::Bridges;
use daemon_cli::service_status::ServiceStatus;
use daemon_config::load::Flags;
use daemon_config::{Config, HostPort, machine_name};
use daemon_console::terminal::complain;
use daemon_node::shard::control::Control;
use daemon_node::shard::{Message, Process, Protocol};
use daemon_node::shard_state::NotOpened;
use daemon_node_base::ShardId;
use daemon_runtime::failure::Failure;
use daemon_runtime::io::disk::FileDriver;
use daemon_runtime::limits::SAME_SIGNAL;
use daemon_runtime::lock::lock;
use daemon_runtime::mail::{MailReceiver, Mailbox, mailbox};
use daemon_runtime::sys::memory as system_memory;
use daemon_runtime::sys::process::{self, StopSignals};
use storage_segments::disk_budget::DiskUse;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tracing::{error, info};

use self::announce::announce;
use self::file_watch::FileWatch;
use self::not_started::{NotStarted, failure, no_answer, refused, usage};
use self::opening::OpeningReport;
pub(crate) use self::prepare::choose_memory_and_shards;
use self::prepare::{Listeners, Prepared, end_if_told, prepare};
use self::reload::{ConfigFiles, Reloader};
use self::site_settings::SiteSettings;
use crate::acceptor;
use crate::limits::{FAILURE_LINGER, START_SIGNAL_PAUSE, STOP_LAST_EVENTS_TIMEOUT, STOP_TIMEOUT};
use crate::service_manager::start_progress::{ShardProgress, StartProgress};
use crate::service_manager::{self, StatusLine, watchdog};
use crate::shard_thread::{self, ShardStart};

/// Arenas of the allocator with little memory: one, so that freed memory is found again by all.
const ARENAS: i32 = 1;

/// Shards up to which the process keeps [`ARENAS`]. An arena has one lock, for which more would all
/// contend, so they get a heap each, and their helper threads get further arenas.
const SHARED_ARENA_SHARDS_MAX: u16 = 4;

/// Allocations from this size on come from the kernel and go back to it, in bytes.
const MMAP_THRESHOLD_BYTES: i32 = 4 * 1024 * 1024;

/// Free memory at the end of the heap that goes back to the kernel, in bytes.
const TRIM_THRESHOLD_BYTES: i32 = 1024 * 1024;

/// Runs the broker until it is told to stop.
pub fn run(flags: &Flags) -> ExitCode {
    let started = Instant::now();
    system_memory::tune_allocator(ARENAS, MMAP_THRESHOLD_BYTES, TRIM_THRESHOLD_BYTES);
    match start(flags, started) {
        Ok(()) => ExitCode::SUCCESS,
        Err(not_started) => {
            complain(&not_started.line);
            service_manager::status(&ServiceStatus::Failed(&not_started.line).to_string());
            ExitCode::from(not_started.code)
        }
    }
}

/// The status line of a healthy broker.
fn serving_line(prepared: &Prepared) -> String {
    let service = match prepared.config.is_witness {
        true => "as a witness".to_owned(),
        false if prepared.kafka_address.port() == 0 => "without Kafka".to_owned(),
        false => format!("Kafka on {}", prepared.kafka_address),
    };
    ServiceStatus::Serving(&service).to_string()
}

fn start(flags: &Flags, started: Instant) -> Result<(), NotStarted> {
    let (signals, hang_up) = open_signals().map_err(failure("failed to handle signals"))?;
    process::ignore_file_size_signal();
    let prepared = prepare(flags, &signals)?;
    let (process, receivers) = build_process(&prepared)?;
    effective::record(&prepared, &process);
    let renewals = daemon_config::bundle::stored_renewals(prepared.data.root()).unwrap_or_default();
    *lock(&process.site.renewal) = daemon_config::bundle::status(&process.config, &renewals);
    let driver = start_shards(&prepared, &process, receivers, started, &signals)?;
    let root = prepared.data.root();
    named_files::remember(root, prepared.texts.clone(), &[&prepared.loaded]);
    daemon_admin::process_info::set_driver(driver.name());
    let control = Arc::new(Control::new(&process).map_err(usage)?);
    let bridges = Bridges::new(Arc::clone(&control), process.endpoint.is_some());
    let supervision = Supervision {
        hang_up,
        files: ConfigFiles::new(flags.clone(), prepared.loaded.clone(), root),
        serving: serving_line(&prepared),
    };
    let next_start =
        next_start::NextStart::new(flags.clone(), prepared.loaded.clone(), &prepared.faults);
    let admin = Admin {
        process: Arc::clone(&process),
        discards_records: prepared.config.storage_discard,
        control,
        driver,
        bridges,
        check_next_start: Arc::new(move || next_start.problem()),
        files: Mutex::default(),
        orders: daemon_admin::OrderStatus::default(),
        bundle_problems: daemon_admin::BundleProblems::default(),
        cluster_secret: daemon_admin::cluster_secret::SecretChange::default(),
        doctor: daemon_cli::command::tools::doctor_in_process,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(failure("failed to start the control thread"))?;
    let served = serve_all(&runtime, prepared, admin, supervision, signals, &process);
    // A bridge may still look a name up, for minutes where nobody answers.
    runtime.shutdown_background();
    served?;
    info!("stopped");
    Ok(())
}

/// Must be called before a second thread allocates: the C library then fixes the number of arenas.
fn tune_allocator_for(shards: u16) {
    if shards > SHARED_ARENA_SHARDS_MAX {
        let arenas = ARENAS + i32::from(shards);
        system_memory::tune_allocator(arenas, MMAP_THRESHOLD_BYTES, TRIM_THRESHOLD_BYTES);
    }
}

/// The signals that stop the broker and the one that reloads, unless a terminal's end may send it.
fn open_signals() -> std::io::Result<(StopSignals, Option<StopSignals>)> {
    if !service_manager::is_present() && !process::is_hang_up_ignored() && !is_daemon() {
        return Ok((StopSignals::block_and_open()?, None));
    }
    let (stop, hang_up) = StopSignals::block_and_open_with_hang_up_apart()?;
    Ok((stop, Some(hang_up)))
}

/// Whether the process is detached from any terminal and from whoever started it. Otherwise SIGHUP
/// says that one of them is gone.
fn is_daemon() -> bool {
    let fields = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let after_name = fields.rsplit(')').next().unwrap_or_default();
    match Vec::from_iter(after_name.split_whitespace()).as_slice() {
        [_state, parent, _group, session, terminal, ..] => {
            *terminal == "0" && (*parent == "1" || *session == std::process::id().to_string())
        }
        _ => false,
    }
}

/// What reloads and a service manager need.
struct Supervision {
    hang_up: Option<StopSignals>,
    files: ConfigFiles,
    /// The status line of a healthy broker.
    serving: String,
}

/// Reports readiness, then feeds the watchdog and reloads until `tasks` is dropped.
fn supervise(
    tasks: &mut JoinSet<()>,
    hang_up: StopSignals,
    reloader: Reloader,
    serving: String,
) -> Result<(), NotStarted> {
    let hang_up = hang_up.register().map_err(failure("signals"))?;
    let status = Arc::new(StatusLine::ready(serving));
    if service_manager::is_present() {
        let control = Arc::clone(&reloader.site.admin.control);
        tasks.spawn(watchdog::run(control, Arc::clone(&status)));
    }
    tasks.spawn(reloader.run(hang_up, status));
    Ok(())
}

/// Serves inside the control runtime until the end, and leaves the mark of a clean stop.
fn serve_all(
    runtime: &Runtime,
    prepared: Prepared,
    admin: Admin,
    supervision: Supervision,
    signals: StopSignals,
    process: &Arc<Process>,
) -> Result<(), NotStarted> {
    let _inside = runtime.enter();
    let signals = signals
        .register()
        .map_err(failure("failed to handle signals"))?;
    let Prepared {
        config,
        sizes,
        kafka_address,
        listeners,
        data,
        ..
    } = prepared;
    announce(
        &config.with_site_of(&process.settings()),
        kafka_address,
        &listeners,
        admin.driver,
        &sizes,
        process,
    );
    runtime.block_on(serve(admin, supervision, listeners, &signals, process))?;
    runtime
        .block_on(async { data.mark_clean() })
        .map_err(failure("failed to record the clean shutdown"))
}

type Mailboxes = Vec<Arc<Mailbox<Message>>>;

fn make_mailboxes(shard_count: u16) -> Result<(Mailboxes, Vec<ShardEnds>), NotStarted> {
    let mut mailboxes = Vec::new();
    let mut ends = Vec::new();
    for id in 0..shard_count {
        let (receiver, bell) =
            mailbox::<Message>().map_err(failure("failed to start the shards"))?;
        mailboxes.push(receiver.mailbox());
        ends.push(ShardEnds { id, receiver, bell });
    }
    Ok((mailboxes, ends))
}

fn build_process(prepared: &Prepared) -> Result<(Arc<Process>, Vec<ShardEnds>), NotStarted> {
    let Prepared {
        config,
        sizes,
        kafka_address,
        data,
        ..
    } = prepared;
    let (mailboxes, ends) = make_mailboxes(sizes.shards)?;
    let advertised = advertised(config, *kafka_address);
    let listen = kafka_listen(config, *kafka_address);
    let mut config = config.clone();
    config.storage_bytes_max =
        disk_limit::resolve(&config).map_err(failure("storage.bytes.max"))?;
    config.tell_in_force(&listen, &advertised, data.path());
    let tables = prepared.listeners.tables.iter();
    config.tell_listeners(tables.map(|bound| bound.addresses()));
    let process = Process {
        memory_bytes: sizes.memory_bytes,
        disk_bytes: prepared.disk_bytes,
        is_on_flash: config
            .storage_flash
            .unwrap_or_else(|| prepared.flash.is_some()),
        flash: prepared.flash.clone(),
        disk_use: DiskUse::default(),
        shared_disk: storage_segments::shared_disk::SharedDisk::default(),
        open_files: sizes.open_files,
        advertised,
        identity: data.identity().clone(),
        doubt: data.doubt().map(str::to_owned),
        had_heads: data.had_heads(),
        directory_id: daemon_runtime::data_directory::directory_id(data.root()),
        repaired_marker: data.repaired_marker().cloned(),
        endpoint: prepared.endpoint.clone(),
        mailboxes,
        connections: ends.iter().map(|_| AtomicU32::new(0)).collect(),
        mqtt_connections: ends.iter().map(|_| AtomicU32::new(0)).collect(),
        http_connections: ends.iter().map(|_| AtomicU32::new(0)).collect(),
        memory: daemon_node::memory::NodeMemory::new(sizes.memory_bytes, sizes.shards),
        mqtt_topics_full: AtomicBool::default(),
        applied_catalog_version: 0.into(),
        address_counts: Mutex::default(),
        failure: Failure::default(),
        clock: daemon_node::clock::NodeClock::new(data.root()),
        losses: daemon_node::losses::Losses::default(),
        repairs: daemon_node::repair::Repairs::new(data.root()),
        site: daemon_node::site::SiteState::new(data.root()),
        settings: Mutex::new(Arc::new(config.clone())),
        config,
    };
    Ok((Arc::new(process), ends))
}

/// The receiving ends of one shard.
struct ShardEnds {
    id: ShardId,
    receiver: MailReceiver<Message>,
    bell: std::os::unix::net::UnixStream,
}

/// Starts all shards and waits until every one is open.
fn start_shards(
    prepared: &Prepared,
    process: &Arc<Process>,
    ends: Vec<ShardEnds>,
    started: Instant,
    signals: &StopSignals,
) -> Result<FileDriver, NotStarted> {
    let (opened, results) = mpsc::channel();
    let sizes = &prepared.sizes;
    let (shards, mut published) = (ends.len(), Vec::new());
    for (ShardEnds { id, receiver, bell }, place) in ends.into_iter().zip(&prepared.places) {
        let progress = Arc::new(ShardProgress::default());
        published.push(Arc::clone(&progress));
        shard_thread::start(ShardStart {
            id,
            process: Arc::clone(process),
            receiver,
            bell,
            place: *place,
            process_memory_bytes: sizes.memory_bytes,
            data_directory: prepared.data.root().to_owned(),
            abilities: prepared.abilities,
            started,
            progress,
            opened: opened.clone(),
        })
        .map_err(failure("failed to start the shards"))?;
    }
    let mut driver = FileDriver::Ring;
    let progress = StartProgress::begin(published, started);
    let mut report = OpeningReport::new(process, prepared.listeners.admin.as_ref(), progress);
    let mut on_pause = || report.update();
    for _ in 0..shards {
        driver = wait_for_one(&results, signals, &mut on_pause).map_err(|not_opened| {
            if not_opened.is_corrupt {
                membership::restart_for_rebuild(&process.identity, &not_opened.line);
            }
            membership::record_rejection(process);
            membership::restart_if_outdated(process);
            let may_help = !not_opened.is_final && prepared.data.find_denied().is_none();
            refused(may_help, not_opened.line)
        })?;
    }
    Ok(driver)
}

/// Waits for the next shard that is open, or for the signal to stop: the disk may be slow or stuck.
fn wait_for_one(
    results: &mpsc::Receiver<Result<FileDriver, NotOpened>>,
    signals: &StopSignals,
    on_pause: &mut impl FnMut(),
) -> Result<FileDriver, NotOpened> {
    loop {
        match results.recv_timeout(START_SIGNAL_PAUSE) {
            Ok(result) => return result,
            Err(RecvTimeoutError::Timeout) => {
                end_if_told(signals);
                on_pause();
            }
            Err(RecvTimeoutError::Disconnected) => {
                return Err("a shard exited during startup".to_owned().into());
            }
        }
    }
}

/// Serves until a signal or a failure, then stops everything.
async fn serve(
    admin: Admin,
    supervision: Supervision,
    mut listeners: Listeners,
    signals: &AsyncFd<StopSignals>,
    process: &Arc<Process>,
) -> Result<(), NotStarted> {
    let admin_listener = listeners.admin.take();
    let tables = std::mem::take(&mut listeners.tables);
    let (control, admin) = (Arc::clone(&admin.control), Arc::new(admin));
    let secured = Vec::from_iter(tables.iter().map(|one| Arc::clone(&one.listener)));
    let watch = FileWatch::start(&admin, &secured).await?;
    let site = SiteSettings::new(Arc::clone(&admin), supervision.files, watch);
    let mut tasks = site.start();
    let current = control.run(0, |shard| async move {
        daemon_node::site::wait_until_current(&shard).await;
        daemon_node::readers::start::store(Rc::clone(&shard), &shard.settings()).await;
    });
    current.await.map_err(no_answer)?;
    tasks.spawn(daemon_admin::import_bundle_users(Arc::clone(&admin)));
    // The first client of a listener must already learn of the socket.
    let (local_socket, local_clients) = daemon_admin::LocalSocket::open(&admin);
    tasks.spawn(local_socket.run());
    match process.config.is_witness {
        true => drop(listeners),
        false => accept(&control, listeners).await?,
    }
    listeners::serve(tables, &admin, &process.config).await?;
    site.start_bridges().await;
    centre_report::start(&process.settings(), &process.identity.cluster_id);
    let serving = daemon_admin::serve_mqtt_status(&admin).await;
    serving.map_err(no_answer)?;
    daemon_admin::serve_local_clients(local_clients, &admin);
    if let Some(listener) = admin_listener {
        daemon_admin::start(listener, Listener::keyed("admin.listen"), &admin)
            .map_err(failure("admin.listen"))?;
    }
    let reloader = Reloader {
        site,
        listeners: secured,
    };
    tasks.spawn(daemon_admin::cluster_secret::run(Arc::clone(&admin)));
    if process.config.takes_orders() || process.config.keeps_copy() {
        tasks.spawn(daemon_admin::take_orders(
            Arc::clone(&admin),
            Arc::new(reloader.clone()),
        ));
    }
    if let Some(hang_up) = supervision.hang_up {
        supervise(&mut tasks, hang_up, reloader, supervision.serving)?;
    }
    tokio::spawn(read_only::watch(Arc::clone(process)));
    let reason = wait_for_end(signals, process)
        .await
        .map_err(failure("failed to handle signals"))?;
    if reason.is_some() {
        read_only::report_if_read_only(&control, &process.config.data_dir).await;
    }
    info!("stopping");
    drop(tasks);
    admin.bridges.stop().await;
    membership::record_rejection(process);
    let Some(line) = reason else {
        service_manager::stopping();
        return stop(&control, wait_for_another_signal(signals)).await;
    };
    // Not reported as stopping: the process may go on as a degraded broker.
    stop(&control, wait_for_signal(signals)).await?;
    membership::restart_if_outdated(process);
    read_only::degrade_if_read_only(&process.config.data_dir);
    Err(NotStarted { line, code: 1 })
}

/// Takes connections of clients from now on.
async fn accept(control: &Control, listeners: Listeners) -> Result<(), NotStarted> {
    let accepting = control.execute(0, move |shard| {
        let keyed = [
            (listeners.kafka, Protocol::Kafka, "kafka.listen"),
            (listeners.mqtt, Protocol::Mqtt, "mqtt.listen"),
            (
                listeners.mqtt_websocket,
                Protocol::MqttWebSocket,
                "mqtt.websocket.listen",
            ),
            (listeners.http, Protocol::Http, "http.listen"),
            (listeners.schemas, Protocol::Schemas, "schemas.listen"),
        ];
        for (listener, protocol, key) in keyed {
            if let Some(listener) = listener {
                acceptor::start(shard, listener, protocol, Listener::keyed(key))?;
            }
        }
        Ok(())
    });
    let accepting = accepting.await.map_err(no_answer)?;
    accepting.map_err(failure("failed to accept clients"))
}

/// Stops all shards. If `signal` completes first, the process ends at once.
async fn stop(control: &Control, signal: impl Future) -> Result<(), NotStarted> {
    let events_deadline = tokio::time::Instant::now() + STOP_LAST_EVENTS_TIMEOUT;
    let stopping = tokio::time::timeout(STOP_TIMEOUT, async {
        control
            .run_on_all(shard_thread::disconnect_clients_early)
            .await?;
        let forwarded = control.run_on_all(shard_thread::forward_last_events);
        let _is_in_time = tokio::time::timeout_at(events_deadline, forwarded)
            .await
            .is_ok();
        control.run_on_all(daemon_mirror::store_progress).await?;
        control
            .run_on_all(daemon_mqtt::home::prepare_hand_over)
            .await?;
        // Other clients are served until no shard leads what another node can take.
        control.run_on_all(daemon_node::peers::hand_over).await?;
        control.run_on_all(shard_thread::drain).await?;
        control.run_on_all(daemon_transform::store_alarms).await?;
        control.run_on_all(shard_thread::stop).await
    });
    tokio::select! {
        stopped = stopping => match stopped {
            Ok(stopped) => stopped.map_err(no_answer),
            Err(_elapsed) => {
                error!("timeout while stopping the shards; the next start will recover the logs");
                process::end_now(1)
            }
        },
        _signal = signal => process::end_now(1),
    }
}

/// Waits for a signal (`None`), or for a failure and as long as others need to see it.
async fn wait_for_end(
    signals: &AsyncFd<StopSignals>,
    process: &Process,
) -> std::io::Result<Option<String>> {
    let seen = async {
        let reason = process.failure.happened().await;
        // A rejected node could go on acknowledging records.
        let endpoint = process.endpoint.as_ref();
        if endpoint.is_none_or(|endpoint| endpoint.rejection().is_none()) {
            tokio::time::sleep(FAILURE_LINGER).await;
        }
        reason
    };
    tokio::select! {
        signal = wait_for_signal(signals) => signal.map(|()| None),
        reason = seen => Ok(Some(reason)),
    }
}

/// A supervisor may signal a process and its group: signals at once are one wish to stop.
async fn wait_for_another_signal(signals: &AsyncFd<StopSignals>) -> std::io::Result<()> {
    tokio::time::sleep(SAME_SIGNAL).await;
    while signals.get_ref().take().is_ok() {}
    wait_for_signal(signals).await
}

async fn wait_for_signal(signals: &AsyncFd<StopSignals>) -> std::io::Result<()> {
    loop {
        let mut guard = signals.readable().await?;
        match guard.try_io(|signals| signals.get_ref().take()) {
            Ok(result) => return result,
            Err(_would_block) => {}
        }
    }
}

/// `kafka.listen` with the port that it is `bound` to.
fn kafka_listen(config: &Config, bound: SocketAddr) -> HostPort {
    let listen = config.kafka_listen.as_ref();
    HostPort {
        host: listen.map_or_else(|| bound.ip().to_string(), |listen| listen.host.clone()),
        port: bound.port(),
    }
}

fn advertised(config: &Config, kafka: SocketAddr) -> HostPort {
    let mut address = kafka_listen(config, kafka);
    if config.is_witness {
        // No client is ever sent there.
        address.port = 0;
    } else if let Some(advertised) = &config.kafka_advertise {
        address.clone_from(advertised);
    } else if kafka.ip().is_unspecified() {
        // Clients cannot connect to 0.0.0.0; the name of the machine is the best guess.
        address.host = machine_name();
    }
    address
}
