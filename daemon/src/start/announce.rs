//! What the broker says when it is up.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use daemon_config::local_ports::open_ports;
use daemon_config::mirror::MirrorConfig;
use daemon_config::value::KAFKA;
use daemon_config::{Config, HostPort};
use daemon_console::terminal::show;
use daemon_node::shard::Process;
use daemon_runtime::io::disk::FileDriver;
use tracing::{info, warn};

use super::centre_report::{brokers, requested_mirror};
use super::listeners::Bound;
use super::prepare::{Listeners, Sizes};

/// The MQTT topic of the commands to try.
const EXAMPLE_TOPIC: &str = "boiler/temperature";

const LOOPBACK_NOTE: &str = "\
NOTE: only programs on this machine can connect, because the listeners are on loopback.
  For sensors on other machines, use `sluice site init`, or --mqtt-listen 0.0.0.0:1883
  with --mqtt-password-file.
";

/// Says on standard output where the broker listens and what to try.
pub(super) fn announce(
    config: &Config,
    kafka: SocketAddr,
    listeners: &Listeners,
    driver: FileDriver,
    sizes: &Sizes,
    process: &Process,
) {
    if config.is_witness {
        return announce_witness(config, listeners, sizes, process);
    }
    let driver = driver.name();
    let advertised = super::advertised(config, kafka);
    info!(
        %kafka, %advertised, driver, shards = sizes.shards, memory_bytes = sizes.memory_bytes,
        "started"
    );
    if let Some(divisor) = config.test_timeout_divisor {
        let variable = daemon_config::test_timeouts::DIVISOR_VARIABLE;
        warn!(
            divisor,
            "{variable} is set: timeouts are shortened for tests"
        );
    }
    let mut text = format!("Sluice {} is up.\n", env!("CARGO_PKG_VERSION"));
    if listeners.kafka.is_some() {
        let note = advertised_note(config, kafka, &advertised);
        text += &format!("  Kafka   {kafka}\n          clients are sent to {advertised}{note}\n");
    }
    let address = |listener: &Option<TcpListener>| {
        let listener = listener.as_ref();
        listener.and_then(|listener| listener.local_addr().ok())
    };
    let mqtt = address(&listeners.mqtt);
    if let Some(mqtt) = mqtt {
        text.push_str(&format!("  MQTT    {mqtt}\n"));
    }
    if let Some(websocket) = address(&listeners.mqtt_websocket) {
        text.push_str(&format!("  MQTT    ws://{websocket}\n"));
    }
    if let Some(http) = address(&listeners.http) {
        text.push_str(&format!("  HTTP    http://{http}/topics/TOPIC\n"));
    }
    if let Some(schemas) = address(&listeners.schemas) {
        text.push_str(&format!("  Schemas http://{schemas}\n"));
    }
    if let Some(admin) = address(&listeners.admin) {
        text.push_str(&format!("  Admin   http://{admin}/metrics\n"));
        text.push_str(&format!("  Page    http://{}/\n", dialable(admin)));
    }
    text.extend(listeners.tables.iter().map(Bound::line));
    text.push_str(&cluster_lines(process));
    text.push_str(&configuration_lines(config));
    text.push_str(&format!(
        "  Data    {}\n  Driver  {driver}, {} shard(s), {} MB of memory\nTry:\n",
        config.data_dir.display(),
        sizes.shards,
        sizes.memory_bytes.div_euclid(1_000_000),
    ));
    let kafka = dialable(kafka);
    let mqtt = mqtt.map(dialable);
    text.push_str(&match requested_mirror(config) {
        _ if listeners.kafka.is_none() => "  sudo sluice topic list\n".to_owned(),
        Some(mirror) if mirror.is_complete() => mirror_examples(config, mirror, kafka, mqtt),
        _ => local_examples(kafka, mqtt),
    });
    text.push_str(&notes(config, kafka, sizes));
    show(text);
}

/// What may surprise the operator. Those about the broker itself are also logged.
fn notes(config: &Config, kafka: SocketAddr, sizes: &Sizes) -> String {
    let mut text = String::new();
    let mut for_clients = config
        .listen_addresses()
        .filter(|(key, _)| key.as_str() != "rpc.listen");
    if for_clients.all(|(_, address)| address.is_loopback()) {
        text.push_str(LOOPBACK_NOTE);
    }
    if let Some(note) = config.local_ports.closed_note() {
        info!("{note}");
        text.push_str(&format!("NOTE: {note}.\n"));
    }
    for port in open_ports(config).into_iter().filter(|port| port.is_kept) {
        let (name, line) = (port.name, port.closing_line);
        let note = format!("{name} has no login, and is kept from before the upgrade");
        warn!("{note}");
        text.push_str(&format!("NOTE: {note}; `{line}` closes it.\n"));
    }
    if config.mirror_to.is_some() && config.kafka_listen.is_some() && kafka.port() != KAFKA.port {
        text.push_str(&format!(
            "NOTE: commands such as `sluice topic create` use port {}, which is not \
             this gateway.\n  To use them here: export SLUICE_BROKERS={kafka}\n",
            KAFKA.port
        ));
    }
    if let Some(note) = unused_processors(config, sizes) {
        warn!("{note}");
        text.push_str(&format!("NOTE: {note}.\n"));
    }
    for warning in daemon_config::site::mirror_keys::warnings(config) {
        warn!("{warning}");
        text.push_str(&format!("WARNING: {warning}.\n"));
    }
    if config.storage_discard {
        warn!("{DISCARD}");
        text.push_str(&format!("WARNING: {DISCARD}.\n"));
    }
    text
}

fn local_examples(kafka: SocketAddr, mqtt: Option<SocketAddr>) -> String {
    let mut text = produce_example(kafka);
    text.push_str(&format!("  kcat -b {kafka} -C -t greetings -e\n"));
    if let Some(mqtt) = mqtt {
        text.push_str(&publish_example(mqtt));
        text.push_str(&format!("  kcat -b {kafka} -C -t mqtt -e -K ' '\n"));
    }
    text
}

/// Commands that write a record here, and read it at the centre.
fn mirror_examples(
    config: &Config,
    mirror: &MirrorConfig,
    kafka: SocketAddr,
    mqtt: Option<SocketAddr>,
) -> String {
    let target = config.mirrored_mqtt_topics(mirror, EXAMPLE_TOPIC).pop();
    let (write, topic) = match mqtt.zip(target.filter(|topic| !topic.contains('*'))) {
        Some((mqtt, topic)) => (publish_example(mqtt), topic),
        None => (produce_example(kafka), mirror.target_of("greetings")),
    };
    let tls = if mirror.security_protocol.has_tls() {
        " --tls"
    } else {
        ""
    };
    format!(
        "{write}  sluice consume {topic} -e --brokers {}{tls}\n",
        brokers(mirror)
    )
}

fn produce_example(kafka: SocketAddr) -> String {
    format!("  echo hello | kcat -b {kafka} -P -t greetings\n")
}

fn publish_example(mqtt: SocketAddr) -> String {
    format!(
        "  mosquitto_pub -h {} -p {} -q 1 -t {EXAMPLE_TOPIC} -m 21.5\n",
        mqtt.ip(),
        mqtt.port()
    )
}

fn unused_processors(config: &Config, sizes: &Sizes) -> Option<String> {
    let processors = daemon_runtime::sys::process::allowed_processors().len();
    let note =
        daemon_config::memory::unused_processors(sizes.memory_bytes, sizes.shards, processors);
    note.filter(|_| config.memory_bytes.is_none() && config.shards.is_none())
}

fn announce_witness(config: &Config, listeners: &Listeners, sizes: &Sizes, process: &Process) {
    info!(memory_bytes = sizes.memory_bytes, "started as a witness");
    let mut text = format!(
        "Sluice {} is up as a witness, and serves no clients.\n",
        env!("CARGO_PKG_VERSION")
    );
    if let Some(Ok(admin)) = listeners.admin.as_ref().map(TcpListener::local_addr) {
        text.push_str(&format!("  Admin   http://{admin}/metrics\n"));
    }
    text.extend(listeners.tables.iter().map(Bound::line));
    text.push_str(&cluster_lines(process));
    text.push_str(&configuration_lines(config));
    show(format_args!(
        "{text}  Data    {}\n",
        config.data_dir.display()
    ));
}

const DISCARD: &str = "storage.discard is on: records are acknowledged and NOT stored";

/// What a client that connects and then fails needs to know about the advertised address.
fn advertised_note(config: &Config, kafka: SocketAddr, advertised: &HostPort) -> &'static str {
    if kafka.ip().is_loopback() {
        ""
    } else if advertised.is_loopback() {
        " (other machines cannot reach that; change it with --advertise)"
    } else if config.kafka_advertise.is_none() && kafka.ip().is_unspecified() {
        " (they must resolve this name; change it with --advertise)"
    } else {
        ""
    }
}

/// The node's place in its cluster; nothing for a single node.
fn cluster_lines(process: &Process) -> String {
    let Some(endpoint) = &process.endpoint else {
        return String::new();
    };
    format!(
        "  Cluster {}, node {}; other nodes connect to {}\n",
        process.identity.cluster_id,
        process.identity.node_id,
        endpoint.advertised(),
    )
}

/// The mirrors, bridges and declared transforms, and the files that were read.
fn configuration_lines(config: &Config) -> String {
    let mut text = String::new();
    for mirror in &config.mirrors {
        text.push_str(&format!(
            "  Mirror  {} to {}\n",
            mirror.name,
            brokers(mirror)
        ));
        if mirror.is_complete() {
            text.push_str(&destination_line(config, mirror));
        }
    }
    for bridge in &config.mqtt_bridges {
        let way = match (bridge.filters.is_empty(), bridge.forward.is_enabled()) {
            (true, _) => "to",
            (false, true) => "to and from",
            (false, false) => "from",
        };
        text.push_str(&format!(
            "  Bridge  {} {way} {}\n",
            bridge.name, bridge.address
        ));
    }
    for transform in config.transforms.iter().map(|one| &one.definition) {
        let (name, topic, place) = (&transform.name, &transform.input_topic, transform.on.name());
        text.push_str(&format!("  Module  {name} for {topic}, on {place}\n"));
    }
    for file in &config.files {
        text.push_str(&format!("  Config  {}\n", file.display()));
    }
    if config.files.is_empty() {
        text.push_str("  Config  no file\n");
    }
    text
}

/// Where the centre gets the MQTT messages; nothing if the mirror leaves them out.
fn destination_line(config: &Config, mirror: &MirrorConfig) -> String {
    let topics = config.mirrored_mqtt_topics(mirror, "#");
    let noun = match topics.len() {
        0 => return String::new(),
        1 => "topic",
        _ => "topics",
    };
    format!(
        "          readings go to the {noun} {}\n",
        topics.join(", ")
    )
}

/// The address for an example command on this machine; nobody connects to 0.0.0.0.
fn dialable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    address
}
