//! Notifications to the service manager that started the process (systemd's `Type=notify`).
//!
//! Every function does nothing unless `NOTIFY_SOCKET` is set. The protocol is sd_notify(3).

pub(crate) mod start_progress;
pub(crate) mod watchdog;

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::time::Duration;

use sd_notify::NotifyState;
use tracing::warn;

/// Time that each progress report of a start adds to the start timeout, in microseconds.
const START_EXTENSION_MICROSECONDS: u32 = 60_000_000;

/// Longest interval between two reports; it bounds how old the status line can be.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Reports per watchdog timeout. Four leave time for one slow response of a shard.
const REPORTS_PER_TIMEOUT: u32 = 4;

/// The status line of a running broker, to which the watchdog and reloads both contribute.
#[derive(Debug)]
pub(crate) struct StatusLine(Mutex<StatusParts>);

#[derive(Debug)]
struct StatusParts {
    serving: String,
    condition: Option<String>,
    reload_error: Option<String>,
}

impl StatusLine {
    /// Reports that the broker is ready; `serving` is the line of a healthy broker.
    pub(crate) fn ready(serving: String) -> Self {
        ready(&serving);
        Self(Mutex::new(StatusParts {
            serving,
            condition: None,
            reload_error: None,
        }))
    }

    /// Shows `condition` instead of the line of a healthy broker.
    fn set_condition(&self, condition: Option<String>) {
        self.parts().condition = condition;
        status(&self.text());
    }

    /// Ends a reload. An error stays in the line until the next reload.
    pub(crate) fn reloaded(&self, error: Option<String>) {
        self.parts().reload_error = error;
        ready(&self.text());
    }

    fn text(&self) -> String {
        let parts = self.parts();
        let state = parts.condition.as_ref().unwrap_or(&parts.serving);
        match &parts.reload_error {
            Some(error) => format!("{state}; the last reload failed: {error}"),
            None => state.clone(),
        }
    }

    fn parts(&self) -> MutexGuard<'_, StatusParts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a service manager listens for notifications.
pub(crate) fn is_present() -> bool {
    socket_name().is_some()
}

fn socket_name() -> Option<OsString> {
    std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty())
}

/// The interval at which the service manager must hear from the process.
pub(crate) fn report_interval() -> Duration {
    let timeout = sd_notify::watchdog_enabled().filter(|timeout| !timeout.is_zero());
    timeout.map_or(REPORT_INTERVAL_MAX, |timeout| {
        (timeout / REPORTS_PER_TIMEOUT).min(REPORT_INTERVAL_MAX)
    })
}

/// Reports a running recovery, so that no timeout interrupts it: it would begin again.
fn recovering(elapsed: Duration) {
    starting(&format!("Recovering the logs ({} s)", elapsed.as_secs()));
}

/// Shows what the start is doing and extends its timeout.
///
/// The watchdog is fed too, because it is already armed if a degraded state came before.
pub(crate) fn starting(line: &str) {
    status(line);
    send(&[NotifyState::ExtendTimeoutUsec(START_EXTENSION_MICROSECONDS)]);
    feed_watchdog();
}

/// Reports that the start or a reload is complete.
pub(crate) fn ready(line: &str) {
    send(&[NotifyState::Ready, NotifyState::Status(&one_line(line))]);
}

/// Sets the line that `systemctl status` shows.
pub(crate) fn status(line: &str) {
    send(&[NotifyState::Status(&one_line(line))]);
}

/// Reports that a reload begins; [`StatusLine::reloaded`] ends it.
pub(crate) fn reloading() {
    // `Type=notify-reload` ignores the message unless it carries the time.
    let now = NotifyState::monotonic_usec_now().ok();
    let states: Vec<_> = [NotifyState::Reloading].into_iter().chain(now).collect();
    send(&states);
}

/// Reports that the process is about to exit.
pub(crate) fn stopping() {
    send(&[NotifyState::Stopping, NotifyState::Status("Stopping")]);
}

/// Resets the watchdog timer, if there is one, and retries what could not be sent.
pub(crate) fn feed_watchdog() {
    let feed = sd_notify::watchdog_enabled().map(|_| NotifyState::Watchdog);
    send(feed.as_slice());
}

/// Never blocks, because the caller's thread also handles signals and admin requests. If the
/// manager's queue is full, the latest value of each assignment goes with the next message.
fn send(states: &[NotifyState<'_>]) {
    static WARNING: Once = Once::new();
    static UNSENT: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let Some(name) = socket_name() else { return };
    let mut unsent = UNSENT.lock().unwrap_or_else(PoisonError::into_inner);
    for state in states {
        let line = format!("{state}\n");
        unsent.retain(|older| older.split('=').next() != line.split('=').next());
        unsent.push(line);
    }
    if unsent.is_empty() {
        return;
    }
    if let Err(error) = send_datagram(&name, &unsent.concat()) {
        WARNING.call_once(|| warn!(%error, "cannot notify the service manager at NOTIFY_SOCKET"));
        if error.kind() == io::ErrorKind::WouldBlock {
            return;
        }
    }
    unsent.clear();
}

/// `name` is a path, or `@` and a name in the abstract namespace.
fn send_datagram(name: &OsStr, message: &str) -> io::Result<()> {
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(abstract_name) => SocketAddr::from_abstract_name(abstract_name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(message.as_bytes(), &address).map(drop)
}

/// A line break in a path or an error text would start another assignment of the protocol.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::one_line;

    #[test]
    fn a_status_cannot_contain_another_assignment() {
        assert_eq!(one_line("/data\nREADY=1\r"), "/data READY=1 ");
    }
}
