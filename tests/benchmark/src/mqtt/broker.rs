//! The brokers of the MQTT benchmark: fresh processes and directories for each cell.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::crowd::{Crowd, Load};
use crate::machine::{self, ProcessFigures};
use crate::system::{Places, eprintln_line};

/// Connections that Sluice takes at 130 MB without `mqtt.connections.max`, alone and in a cluster.
const DEFAULT_CONNECTIONS: [usize; 2] = [5_000, 3_400];

/// What the manual says to add to `memory` for each further client of a cluster.
const RELAYED_CLIENT_BYTES: usize = 15_000;

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// What is measured.
#[derive(Clone, Copy, Debug)]
pub(super) struct System {
    pub(super) name: &'static str,
    nodes: usize,
    /// Each with the memory of `--memory`.
    shards: u64,
    /// Further flags of Sluice; `None` for Mosquitto.
    flags: Option<&'static [&'static str]>,
}

/// The start of the name of a system that runs the second binary.
pub(super) const SECOND_BINARY: &str = "sluice-baseline";

const SLUICE: System = System {
    name: "sluice",
    nodes: 1,
    shards: 1,
    flags: Some(&[]),
};

pub(super) const SYSTEMS: [System; 9] = [
    SLUICE,
    System {
        name: SECOND_BINARY,
        ..SLUICE
    },
    System {
        name: "sluice-3",
        nodes: 3,
        ..SLUICE
    },
    System {
        name: "sluice-baseline-3",
        nodes: 3,
        ..SLUICE
    },
    System {
        name: "sluice-50ms",
        flags: Some(&["--storage-commit-interval-ms", "50"]),
        ..SLUICE
    },
    System {
        name: "shards-2",
        shards: 2,
        ..SLUICE
    },
    System {
        name: "shards-8",
        shards: 8,
        ..SLUICE
    },
    System {
        name: "shards-32",
        shards: 32,
        ..SLUICE
    },
    System {
        name: "mosquitto",
        flags: None,
        ..SLUICE
    },
];

impl System {
    /// Whether acknowledged messages and sessions survive `kill -9`.
    pub(super) fn is_durable(self) -> bool {
        self.flags.is_some()
    }
}

/// Processes that were started here and end with this value.
pub(super) struct Broker {
    commands: Vec<Command>,
    children: Vec<Child>,
    /// The MQTT port of each node.
    pub(super) ports: Vec<u16>,
    pub(super) data: PathBuf,
}

impl Broker {
    /// Starts a system that takes so many clients, and waits until each node stores a message.
    pub(super) fn start(places: &Places, system: System, clients: usize) -> Result<Self, String> {
        let all = free_ports(3 * system.nodes).map_err(|error| format!("free port: {error}"))?;
        let nodes = all.as_chunks::<3>().0;
        let name = format!("mqtt-{}-{}", system.name, std::process::id());
        let mut broker = Self {
            commands: Vec::new(),
            children: Vec::new(),
            ports: nodes.iter().map(|[mqtt, ..]| *mqtt).collect(),
            data: places.work.join(name),
        };
        let failed = |error: std::io::Error| format!("{}: {error}", system.name);
        fs::create_dir_all(&broker.data).map_err(failed)?;
        for &ports in nodes {
            let command = match system.flags {
                Some(flags) => {
                    let mut command = broker.sluice(system, places, ports, nodes, clients);
                    command.args(flags);
                    command
                }
                None => broker.mosquitto(ports).map_err(failed)?,
            };
            broker.commands.push(command);
        }
        broker.spawn()?;
        broker.wait_for_journals();
        Ok(broker)
    }

    /// Each shard of a new data directory first fills its journal with zeros.
    fn wait_for_journals(&self) {
        let written = || self.processes().map(|one| one.written_bytes).sum::<u64>();
        let (deadline, mut before) = (Instant::now() + START_TIMEOUT, None);
        while before != Some(written()) && Instant::now() < deadline {
            before = Some(written());
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn sluice(
        &self,
        System { name, shards, .. }: System,
        places: &Places,
        [mqtt, kafka, rpc]: [u16; 3],
        nodes: &[[u16; 3]],
        clients: usize,
    ) -> Command {
        let address = |port: u16| format!("127.0.0.1:{port}");
        let mut command = Command::new(match name.starts_with(SECOND_BINARY) {
            true => &places.baseline,
            false => &places.sluice,
        });
        command.args([
            "start",
            "--shards",
            &shards.to_string(),
            "--admin-listen",
            "off",
        ]);
        command.args(["--kafka-listen", &address(kafka)]);
        command.args(["--mqtt-listen", &address(mqtt)]);
        command.arg("--data-dir");
        command.arg(self.data.join(mqtt.to_string()));
        let [mut default_clients, in_cluster] = DEFAULT_CONNECTIONS;
        let mut memory_bytes = shards * places.memory_megabytes * 1_000_000;
        if nodes.len() > 1 {
            let seeds: Vec<String> = nodes.iter().map(|[.., rpc]| address(*rpc)).collect();
            command.args(["--rpc-listen", &address(rpc), "--seeds", &seeds.join(",")]);
            default_clients = in_cluster;
            memory_bytes += (clients.saturating_sub(in_cluster) * RELAYED_CLIENT_BYTES) as u64;
        }
        if clients > default_clients {
            command.args(["--mqtt-connections-max", &(clients + 100).to_string()]);
        }
        let megabytes = memory_bytes.div_ceil(1_000_000);
        command.args(["--memory", &format!("{megabytes}M")]);
        command
    }

    fn mosquitto(&self, [port, ..]: [u16; 3]) -> std::io::Result<Command> {
        let config = self.data.join("mosquitto.conf");
        let text = format!(
            "listener {port} 127.0.0.1\nallow_anonymous true\npersistence true\n\
             persistence_location {}/\nset_tcp_nodelay true\nlog_dest none\nuser root\n",
            self.data.display()
        );
        fs::write(&config, text)?;
        let mut command = Command::new("mosquitto");
        command.arg("-c").arg(config);
        Ok(command)
    }

    fn spawn(&mut self) -> Result<(), String> {
        for command in &mut self.commands {
            let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
            let program = command.get_program().display();
            self.children
                .push(child.map_err(|error| format!("{program}: {error}"))?);
        }
        let deadline = Instant::now() + START_TIMEOUT;
        while let Err(reason) = self.probe() {
            if Instant::now() > deadline {
                return Err(format!("the broker did not start: {reason}"));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    fn probe(&self) -> Result<(), String> {
        let mut crowd = Crowd::new(&self.ports, 1)?;
        crowd.add_publishers(self.ports.len(), |_| "probe".to_owned())?;
        crowd.run(Load::Count(self.ports.len() as u64)).map(drop)
    }

    /// Kills all nodes and starts them again.
    pub(super) fn restart(&mut self) -> Result<(), String> {
        self.kill();
        self.spawn()
    }

    fn kill(&mut self) {
        for mut child in self.children.drain(..) {
            if child.kill().is_err() || child.wait().is_err() {
                eprintln_line("a broker did not end");
            }
        }
    }

    /// The figures of each node.
    pub(super) fn processes(&self) -> impl Iterator<Item = ProcessFigures> {
        let children = self.children.iter();
        children.map(|child| machine::process(child.id()))
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.kill();
        if let Err(error) = fs::remove_dir_all(&self.data) {
            eprintln_line(&format!("{}: {error}", self.data.display()));
        }
    }
}

fn free_ports(count: usize) -> std::io::Result<Vec<u16>> {
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0"));
    let listeners = listeners.collect::<Result<Vec<_>, _>>()?;
    let port = |listener: &TcpListener| Ok(listener.local_addr()?.port());
    listeners.iter().map(port).collect()
}
