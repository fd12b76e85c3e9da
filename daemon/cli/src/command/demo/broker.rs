//! A broker of the demonstration: a child process with a data directory of its own.
//!
//! Invariants        1. it does not outlive the demonstration, however that ends. 2. neither the
//!                   configuration of this machine nor its environment reaches it.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use daemon_runtime::sys::process::end_with_parent;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

/// Time for a broker to start.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for a broker to stop before it is killed: less than an interrupted command has.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause between two looks at a process that is to end.
const STOP_PAUSE: Duration = Duration::from_millis(10);

/// Bytes of its log that an error shows.
const LOG_BYTES_SHOWN: usize = 2000;

/// A child process that is stopped when this is dropped.
#[derive(Debug)]
struct Process(Child);

/// A broker that does not serve yet.
#[derive(Debug)]
pub(super) struct Starting {
    process: Process,
    name: String,
    log: PathBuf,
}

/// A running broker.
#[derive(Debug)]
pub(super) struct Broker {
    process: Process,
    log: PathBuf,
    /// Where it serves the Kafka API.
    pub(super) kafka: SocketAddr,
    /// Where it serves admin HTTP.
    pub(super) admin: SocketAddr,
}

impl Broker {
    /// Starts a broker in a directory of its own below `directory`, and waits until it serves.
    ///
    /// Errors: what it says of itself when it does not start.
    pub(super) fn start(
        directory: &Path,
        name: &str,
        config: &str,
        flags: &[&str],
    ) -> io::Result<Self> {
        Self::spawn(directory, name, config, flags)?.wait()
    }

    /// Starts a broker without waiting: the nodes of a new cluster wait for each other.
    pub(super) fn spawn(
        directory: &Path,
        name: &str,
        config: &str,
        flags: &[&str],
    ) -> io::Result<Starting> {
        let file = directory.join(format!("{name}.toml"));
        fs::write(&file, config)?;
        let log = directory.join(format!("{name}.log"));
        let program = std::env::current_exe()?;
        let mut command = Command::new(&program);
        command
            .args(["start", "--config"])
            .arg(&file)
            .arg("--data-dir")
            .arg(directory.join(name))
            .args(["--admin-listen", "127.0.0.1:0"])
            .args(["--shards", "1", "--memory", "130M"])
            .args(flags)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(File::create(&log)?)
            // Ctrl-C is for the demonstration, which then stops its brokers.
            .process_group(0);
        for (flag, default) in [("--kafka-listen", "127.0.0.1:0"), ("--mqtt-listen", "off")] {
            if !flags.contains(&flag) {
                command.args([flag, default]);
            }
        }
        let variables = std::env::vars_os().map(|(variable, _)| variable);
        for variable in variables.filter(|name| name.to_string_lossy().starts_with("SLUICE_")) {
            command.env_remove(variable);
        }
        end_with_parent(&mut command);
        let child = command.spawn().map_err(|error| {
            let is_foreign = error.raw_os_error() == Some(Errno::NOEXEC.raw_os_error());
            let hint = match is_foreign {
                true => "; under qemu-user the demo needs binfmt_misc",
                false => "",
            };
            io::Error::other(format!(
                "cannot run {} as the {name}: {error}{hint}",
                program.display()
            ))
        })?;
        Ok(Starting {
            process: Process(child),
            name: name.to_owned(),
            log,
        })
    }

    /// Ends it with SIGKILL.
    pub(super) fn kill(mut self) -> io::Result<()> {
        self.process.0.kill()?;
        self.process.0.wait().map(drop)
    }

    /// Why it has ended, if it has.
    pub(super) fn fault(&mut self) -> Option<String> {
        let status = self.process.0.try_wait().ok().flatten()?;
        Some(format!("{status}: {}", tail_of(&self.log)))
    }
}

impl Starting {
    /// Waits until it serves. The error is the end of its log.
    pub(super) fn wait(mut self) -> io::Result<Broker> {
        let output = self.process.0.stdout.take();
        let addresses = output.and_then(|output| wait_for_addresses(output, START_TIMEOUT));
        let Some((kafka, admin)) = addresses else {
            drop(self.process);
            let (name, log) = (self.name, tail_of(&self.log));
            return Err(io::Error::other(format!("the {name} did not start: {log}")));
        };
        Ok(Broker {
            process: self.process,
            log: self.log,
            kafka,
            admin,
        })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The id of a process that was waited for may be another's by now.
        if matches!(self.0.try_wait(), Ok(None)) {
            end(&mut self.0);
        }
    }
}

/// Tells a process to stop, and kills it when it does not.
fn end(child: &mut Child) {
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
    let is_told = pid.is_some_and(|pid| kill_process(pid, Signal::TERM).is_ok());
    let deadline = Instant::now() + STOP_TIMEOUT;
    while is_told && Instant::now() < deadline {
        if !matches!(child.try_wait(), Ok(None)) {
            return;
        }
        thread::sleep(STOP_PAUSE);
    }
    // It may have ended by itself at last.
    let _gone: io::Result<()> = child.kill();
    let _status: io::Result<_> = child.wait();
}

/// The addresses that a broker prints when it serves; reads on so that it can go on printing.
fn wait_for_addresses(output: ChildStdout, timeout: Duration) -> Option<(SocketAddr, SocketAddr)> {
    let (sender, receiver) = mpsc::channel();
    let reading = move || {
        let (mut kafka, mut admin) = (None, None);
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            let mut words = line.split_whitespace();
            match (words.next(), words.next()) {
                (Some("Kafka"), Some(address)) => kafka = address.parse().ok(),
                (Some("Admin"), Some(address)) => {
                    let address = address.strip_prefix("http://").unwrap_or(address);
                    admin = address.split('/').next().and_then(|text| text.parse().ok());
                }
                _ => {}
            }
            if let (Some(kafka), Some(admin)) = (kafka.take_if(|_| admin.is_some()), admin) {
                // The one who waits may have given up.
                let _gone: Result<(), _> = sender.send((kafka, admin));
            }
        }
    };
    let spawned = thread::Builder::new()
        .name("output".to_owned())
        .spawn(reading);
    spawned.ok()?;
    receiver.recv_timeout(timeout).ok()
}

fn tail_of(log: &Path) -> String {
    let text = fs::read(log).unwrap_or_default();
    let start = text.len().saturating_sub(LOG_BYTES_SHOWN);
    let tail = text.get(start..).unwrap_or_default();
    String::from_utf8_lossy(tail).trim().replace('\n', "; ")
}
