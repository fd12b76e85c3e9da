//! Where the broker's local socket is, and how a command finds it.
//!
//! Whoever can open the socket has proved to be the owner. It serves admin HTTP, and Kafka after a
//! [`kafka_request`]. Listeners without a login name it in an [`Announcement`].
//!
//! Source            docs/internals/decisions/security.md.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

/// The header of admin responses that has the [`Announcement`].
pub const HEADER: &str = "sluice-local-socket";

/// The `RuntimeDirectory` of the packaged unit.
pub const SERVICE_DIRECTORY: &str = "/run/sluice";

/// Stands for a client of the socket, as in the audit trail.
pub const CLIENT_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// The broker's response to a [`kafka_request`] that it serves. Otherwise it closes.
pub const ACCEPTED: &[u8] = b"+";

const FILE_NAME: &str = "sluice.sock";
const KAFKA_OFF: &str = "; kafka=off";

/// The places of the socket of the broker with this data directory; it takes the first that works.
/// Those in memory come first, because they need no free space on the disk.
pub fn paths(data_directory: &Path, is_service: bool) -> Vec<PathBuf> {
    let of_service = is_service.then(|| Path::new(SERVICE_DIRECTORY).join(FILE_NAME));
    let in_memory = data_directory.metadata().map(|directory| {
        let (device, inode) = (directory.dev(), directory.ino());
        PathBuf::from(format!("/dev/shm/sluice-{device}-{inode}.sock"))
    });
    let on_disk = data_directory.canonicalize();
    let on_disk = on_disk.map(|directory| directory.join(FILE_NAME));
    let all = [of_service, in_memory.ok(), on_disk.ok()];
    all.into_iter().flatten().collect()
}

/// The sockets in the [`paths`] of a data directory. Any user can create a file in `/dev/shm`, so
/// only those of root, of this user and of the directory's owner count.
pub fn existing(data_directory: &Path) -> Vec<PathBuf> {
    let owner = data_directory.metadata().map_or(0, |found| found.uid());
    let trusted = [0, geteuid().as_raw(), owner];
    let mut paths = paths(data_directory, true);
    paths.retain(|path| {
        let found = path.symlink_metadata();
        found.is_ok_and(|file| file.file_type().is_socket() && trusted.contains(&file.uid()))
    });
    paths
}

/// Whether a process has bound one of the [`paths`]. The kernel tells that to every user, and
/// leaves out the file that a crash has left.
pub fn is_bound(data_directory: &Path) -> bool {
    let Ok(table) = std::fs::read("/proc/net/unix") else {
        return !existing(data_directory).is_empty();
    };
    let table = String::from_utf8_lossy(&table);
    let is_listed = |path: &PathBuf| table.contains(&format!(" {}\n", path.display()));
    paths(data_directory, true).iter().any(is_listed)
}

/// What a listener says about the socket: `PATH; id=ID`, and `; kafka=off` if that applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// Where it is on the broker's machine.
    pub path: PathBuf,
    /// Tells it from a socket with that path on another machine, as behind an SSH tunnel.
    id: String,
    /// `kafka.listen` is off.
    pub is_kafka_off: bool,
}

impl Announcement {
    /// `None` if the path is no socket of a broker, so that a server cannot send a command to
    /// another program.
    pub fn of(path: &Path, is_kafka_off: bool) -> Option<Self> {
        let (name, file) = (path.file_name()?.to_str()?, path.symlink_metadata().ok()?);
        (name.starts_with("sluice") && file.file_type().is_socket()).then(|| Self {
            path: path.to_owned(),
            id: format!("{}-{}-{}", file.ino(), file.mtime(), file.mtime_nsec()),
            is_kafka_off,
        })
    }

    /// Reads its text.
    pub fn parse(text: &str) -> Option<Self> {
        let without_off = text.strip_suffix(KAFKA_OFF);
        let (path, id) = without_off.unwrap_or(text).rsplit_once("; id=")?;
        Some(Self {
            path: path.into(),
            id: id.to_owned(),
            is_kafka_off: without_off.is_some(),
        })
    }

    /// Whether this process sees that very socket at the path.
    pub fn is_here(&self) -> bool {
        Self::of(&self.path, self.is_kafka_off).as_ref() == Some(self)
    }
}

impl fmt::Display for Announcement {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let off = if self.is_kafka_off { KAFKA_OFF } else { "" };
        write!(formatter, "{}; id={}{off}", self.path.display(), self.id)
    }
}

/// The first line of a client that wants Kafka from a node; `None` is the broker of the socket.
pub fn kafka_request(node_id: Option<i32>) -> String {
    format!("KAFKA {}\n", node_id.unwrap_or(-1))
}

/// The node of a [`kafka_request`]; the outer `None` if the bytes are something else.
pub fn parse_kafka_request(bytes: &[u8]) -> Option<Option<i32>> {
    let number = bytes.strip_prefix(b"KAFKA ")?.strip_suffix(b"\n")?;
    let node_id: i32 = std::str::from_utf8(number).ok()?.parse().ok()?;
    Some((node_id >= 0).then_some(node_id))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    use super::{Announcement, kafka_request, parse_kafka_request};
    use crate::test_directory::TestDirectory;

    #[test]
    fn an_announcement_leads_only_to_the_very_socket_of_a_broker() {
        let directory = TestDirectory::new("socket");
        let path = |name: &str| directory.path().join(name);
        let names = ["sluice.sock", "sluice-2.sock", "other.sock"];
        let _sockets = names.map(|name| UnixListener::bind(path(name)).unwrap());
        symlink(path("other.sock"), path("sluice-link.sock")).unwrap();
        for is_kafka_off in [false, true] {
            let own = Announcement::of(&path("sluice.sock"), is_kafka_off).unwrap();
            let text = own.to_string();
            assert_eq!(Announcement::parse(&text).as_ref(), Some(&own));
            assert!(own.is_here());
            let other = Announcement::parse(&text.replace("sluice.sock", "sluice-2.sock"));
            assert!(!other.unwrap().is_here());
        }
        for name in ["other.sock", "sluice-link.sock", "sluice-missing.sock"] {
            assert_eq!(Announcement::of(&path(name), false), None, "{name}");
        }
        assert_eq!(Announcement::parse("sluice-admin-0123"), None);
    }

    #[test]
    fn a_request_for_kafka_differs_from_http() {
        for node_id in [None, Some(0), Some(i32::MAX)] {
            let request = kafka_request(node_id);
            assert_eq!(parse_kafka_request(request.as_bytes()), Some(node_id));
        }
        for other in [
            "",
            "GET / HTTP/1.1\r\n",
            "KAFKA x\n",
            "KAFKA 1",
            "KAFKA 1\nx",
        ] {
            assert_eq!(parse_kafka_request(other.as_bytes()), None, "{other}");
        }
    }
}
