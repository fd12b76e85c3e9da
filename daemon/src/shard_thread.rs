//! The life of a shard's thread: runtime, opening, serving, stopping.
//!
//! Invariants        1. the runtime is never dropped: with I/O in flight that would hand freed
//!                      memory to the kernel. After stopping, the thread waits for the process to
//!                      end.
//!                   2. the inbox never yields by waking itself; it reads its bell, which lets the
//!                      runtime handle everything else.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::thread;
use std::time::{Duration, Instant};

use daemon_access::{AccessService, audit};
use daemon_bridge::BridgeService;
use daemon_config::limits::SMALL_MEMORY_BYTES;
use daemon_config::plan::ShardPlan;
use daemon_http::HttpService;
use daemon_kafka::KafkaService;
use daemon_kafka::group_service::GroupService;
use daemon_kafka::refusals::IDLE_CONNECTION;
use daemon_kafka::transaction_service::TransactionService;
use daemon_mirror::MirrorService;
use daemon_mqtt::MqttService;
use daemon_node::shard::service::Services;
use daemon_node::shard::{Message, Process, Shard, ShardParts};
use daemon_node::shard_state::{NotOpened, ShardState};
use daemon_node_base::ShardId;
use daemon_node_base::budgets::ShardBudgets;
use daemon_node_base::limits::IDLE_SWEEP_INTERVAL;
use daemon_runtime::frame_pool::{free_kept_frames, limit_kept_frames};
use daemon_runtime::io::clock::ShardClock;
use daemon_runtime::io::disk::{FileDisk, FileDriver};
use daemon_runtime::io::helper_thread::{Completion, Helper};
use daemon_runtime::io::probe::Abilities;
use daemon_runtime::limits::SHARD_STACK_BYTES;
use daemon_runtime::mail::MailReceiver;
use daemon_runtime::net::AsyncReadRent;
use daemon_runtime::numa::Place;
use daemon_runtime::sys::{allocator, memory, process};
use daemon_runtime::task;
use daemon_tier::TierService;
use daemon_transform::TransformService;
use io_uring::IoUring;
use storage_segments::disk::Clock;
use tracing::{debug, warn};

use crate::limits::{
    HELPER_THREADS_EPOLL, HELPER_THREADS_RING, RING_ENTRIES_LARGE, RING_ENTRIES_SMALL,
    STOP_DRAIN_TIMEOUT,
};
use crate::service_manager::start_progress::ShardProgress;

/// What a shard's thread needs at start.
#[derive(Debug)]
pub(crate) struct ShardStart {
    /// Number of the shard.
    pub id: ShardId,
    /// What all shards share.
    pub process: Arc<Process>,
    /// The receiving end of its mailbox.
    pub receiver: MailReceiver<Message>,
    /// The bell's end to read from.
    pub bell: UnixStream,
    /// Its processor and NUMA node.
    pub place: Place,
    /// Memory limit of the whole process in bytes.
    pub process_memory_bytes: u64,
    /// The data directory.
    pub data_directory: PathBuf,
    /// What its file system can do.
    pub abilities: Abilities,
    /// When the process started; the clocks of all shards count from here.
    pub started: Instant,
    /// Where it publishes its progress until it is open.
    pub progress: Arc<ShardProgress>,
    /// Gets one answer: whether the shard is open, and which way it reaches files.
    pub opened: Sender<Result<FileDriver, NotOpened>>,
}

/// Starts the thread of a shard.
///
/// # Errors
/// What the system says.
pub(crate) fn start(start: ShardStart) -> io::Result<()> {
    thread::Builder::new()
        .name(format!("shard-{}", start.id))
        .stack_size(SHARD_STACK_BYTES)
        .spawn(move || run_thread(start))
        .map(drop)
}

fn run_thread(start: ShardStart) {
    if let Some(processor) = start.place.processor
        && let Err(error) = process::pin_thread(processor)
    {
        warn!(shard = start.id, processor, %error, "failed to pin the shard thread to a CPU");
        daemon_admin::process_info::set_unpinned(start.id.into(), &error);
    }
    allocator::adopt_heap(start.id.into());
    storage_segments::buffer_pool::set_numa_node(start.place.node.unwrap_or_default());
    let entries = if start.process_memory_bytes <= SMALL_MEMORY_BYTES {
        RING_ENTRIES_SMALL
    } else {
        RING_ENTRIES_LARGE
    };
    let build = |ring| {
        monoio::RuntimeBuilder::<monoio::FusionDriver>::new()
            .with_entries(entries)
            .uring_builder(ring)
            .enable_timer()
            .build()
    };
    // Without this flag, every packet that arrives interrupts a busy shard. With it, completions
    // wait for the shard's next system call. Kernels before 5.19 refuse it.
    let mut cooperative = IoUring::builder();
    cooperative.setup_coop_taskrun();
    match build(cooperative).or_else(|_| build(IoUring::builder())) {
        Ok(mut runtime) => runtime.block_on(run_shard(start)),
        Err(error) => report(
            &start.opened,
            Err(format!("failed to start the shard's runtime: {error}").into()),
        ),
    }
}

async fn run_shard(start: ShardStart) {
    task::prevent_starvation();
    let opened = start.opened.clone();
    match open(start).await {
        Ok(shard) => {
            task::spawn(sweep_idle_connections(Rc::clone(&shard)));
            report(&opened, Ok(shard.disk().driver()));
        }
        Err(error) => report(&opened, Err(error)),
    }
    // The process ends while this thread waits; see invariant 1.
    std::future::pending().await
}

async fn open(start: ShardStart) -> Result<Rc<Shard>, NotOpened> {
    let legacy = daemon_runtime::net::uses_epoll();
    let (driver, helper_threads) = if legacy {
        (FileDriver::Thread, HELPER_THREADS_EPOLL)
    } else {
        (FileDriver::Ring, HELPER_THREADS_RING)
    };
    let bell = start
        .bell
        .set_nonblocking(legacy)
        .and_then(|()| daemon_runtime::net::UnixStream::from_std(start.bell))
        .map_err(|error| {
            format!(
                "failed to set up the wake-up socket of shard {}: {error}",
                start.id
            )
        })?;
    let name = format!("shard-{}", start.id);
    let mailbox = start.receiver.mailbox();
    let helper = Helper::new(name, helper_threads, &mailbox, |completion: Completion| {
        let message: Message = Box::new(move |_shard| completion());
        message
    })
    .map_err(|error| error.to_string())?;
    let shards = u16::try_from(start.process.mailboxes.len()).unwrap_or(u16::MAX);
    let plan = ShardPlan::of(&start.process.config, start.process_memory_bytes, shards);
    let cache_bytes = usize::try_from(plan.batch_cache_bytes).unwrap_or(usize::MAX);
    limit_kept_frames(plan.kept_buffer_bytes());
    storage_segments::transfer_buffers::limit_kept_buffers(plan.kept_buffer_bytes(), cache_bytes);
    let disk = FileDisk::new(
        start.data_directory,
        driver,
        start.abilities,
        helper.clone(),
    );
    let shard = Shard::new(ShardParts {
        id: start.id,
        process: start.process,
        budgets: ShardBudgets::new(plan),
        helper,
        disk,
        clock: ShardClock::new(start.started),
    });
    daemon_node::refusals::register();
    shard.install(services(&shard));
    task::spawn(run_inbox(Rc::clone(&shard), start.receiver, bell));
    task::spawn(daemon_node::shard::wake_ups::run(Rc::clone(&shard)));
    task::spawn(Arc::clone(&start.progress).publish(Rc::clone(&shard)));
    ShardState::open(&shard).await?;
    start.progress.handle_opened();
    Ok(shard)
}

/// The features of the broker, in the order in which their hooks are called.
fn services(shard: &Shard) -> Services {
    let bridges = Rc::new(BridgeService::default());
    let services = Services::default()
        .with(AccessService::new(shard))
        .with(KafkaService::new(shard))
        .with(Rc::new(GroupService::default()))
        .with(Rc::new(TransactionService::default()));
    let services = MqttService::add_to(services, shard, Rc::<BridgeService>::clone(&bridges))
        .with(bridges)
        .with(HttpService::new(shard));
    MirrorService::add_to(services)
        .with(TierService::new(shard))
        .with(Rc::new(TransformService::default()))
        .with(Rc::new(daemon_schema::SchemaService::default()))
        .with(Rc::new(daemon_site::SiteService::default()))
        .with(Rc::new(daemon_upkeep::UpkeepService::default()))
}

/// Handles messages of other threads, for ever.
async fn run_inbox(
    shard: Rc<Shard>,
    mut receiver: MailReceiver<Message>,
    mut bell: daemon_runtime::net::UnixStream,
) {
    let mut rung = vec![0; 64];
    loop {
        if daemon_runtime::net::uses_epoll() {
            task::checkpoint().await;
        }
        receiver.drain(|message| {
            shard.metrics().count_message();
            message(&shard);
        });
        if receiver.take_space_freed() {
            shard.send_waiting();
        }
        receiver.prepare_sleep();
        let result;
        (result, rung) = bell.read(rung).await;
        shard.metrics().count_bell();
        if let Err(error) = result {
            // Without its bell a shard would never wake again.
            warn!(shard = shard.id(), %error, "failed to read the shard's wake-up socket; exiting");
            process::end_now(1);
        }
    }
}

/// Closes connections that were silent for too long, and gives memory back when all is quiet.
async fn sweep_idle_connections(shard: Rc<Shard>) {
    let idle_max = Duration::from_millis(shard.config().connections_max_idle_ms);
    let interval = IDLE_SWEEP_INTERVAL / shard.config().timeout_divisor();
    loop {
        task::sleep(interval).await;
        daemon_node_base::limit_events::log_suppressed();
        let mut busy = false;
        for connection in shard.service::<KafkaService>().connections() {
            let idle = connection.last_active().elapsed();
            busy |= idle < interval;
            let is_waiting = connection.in_flight() > 0 || connection.is_paused();
            if !idle_max.is_zero() && idle > idle_max && !is_waiting {
                IDLE_CONNECTION.reached(format_args!("client {}", connection.peer()));
                connection.close("idle timeout (connections.max.idle.ms)");
            }
        }
        shard
            .service::<KafkaService>()
            .drop_old_read_ahead(shard.clock().now());
        if !busy && (free_kept_frames() | storage_segments::transfer_buffers::free_kept_buffers()) {
            memory::give_back_freed_memory();
        }
    }
}

/// Ends a shard's connections after their last responses.
pub(crate) async fn drain(shard: Rc<Shard>) {
    if shard.process().is_on_flash {
        daemon_node::cadence::store_positions(&shard);
        // For their tasks to append them. Closing the journal flushes it.
        task::sleep(Duration::from_millis(20)).await;
    }
    shard.begin_stop();
    for connection in shard.service::<KafkaService>().connections() {
        connection.stop_reading();
    }
    let mqtt = Rc::clone(shard.service::<MqttService>());
    mqtt.begin_stop(&shard);
    let http = shard.service::<HttpService>();
    let deadline = Instant::now() + STOP_DRAIN_TIMEOUT;
    while (!shard.service::<KafkaService>().connections().is_empty()
        || !mqtt.is_empty()
        || !http.is_empty())
        && Instant::now() < deadline
    {
        task::sleep(Duration::from_millis(5)).await;
    }
    mqtt.close_all(&shard);
    http.close_all();
    for connection in shard.service::<KafkaService>().connections() {
        connection.close("broker is shutting down");
    }
}

/// With connection events, clients are disconnected while the mirrors can still tell the centre.
pub(crate) async fn disconnect_clients_early(shard: Rc<Shard>) {
    if shard.settings().mqtt_events_topic.is_none() {
        return;
    }
    match shard.is_clustered() {
        true => daemon_mqtt::home::prepare_hand_over(shard).await,
        false => drain(shard).await,
    }
}

/// Stores the events of those clients, and forwards them.
pub(crate) async fn forward_last_events(shard: Rc<Shard>) {
    daemon_mqtt::events::flush(&shard).await;
    daemon_mirror::forward_last_events(&shard).await;
}

/// Closes a shard. All shards must [`drain`] first: their connections store sessions in its logs.
pub(crate) async fn stop(shard: Rc<Shard>) {
    daemon_mqtt::events::flush(&shard).await;
    daemon_mqtt::activity::stop(&shard).await;
    audit::flush(&shard).await;
    daemon_node::losses::store_last_refusals(&shard).await;
    daemon_node::peers::stop(&shard);
    shard.state().close().await;
    daemon_node::clock::handle_closed(&shard).await;
    debug!(shard = shard.id(), "stopped");
}

fn report(opened: &Sender<Result<FileDriver, NotOpened>>, result: Result<FileDriver, NotOpened>) {
    // The receiver is gone only when the start has failed elsewhere and the process is ending.
    let _gone: Result<(), _> = opened.send(result);
}
