//! Resolves `NAME.local` through the Avahi daemon's socket, as glibc's plug-in `nss-mdns` does.
//!
//! musl has no plug-ins. Like `mdns4_minimal`, this asks only for IPv4.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;

use crate::limits::{AVAHI_RESPONSE_BYTES_MAX, AVAHI_TIMEOUT};

const SOCKET: &str = "/run/avahi-daemon/socket";

/// Whether the name belongs to multicast DNS (RFC 6762), and fits into a request line.
pub(crate) fn is_local_name(host: &str) -> bool {
    let name = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
    name.ends_with(".local") && name.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Blocks until Avahi has responded.
pub(crate) fn resolve(host: &str) -> io::Result<Ipv4Addr> {
    let mut socket = UnixStream::connect(SOCKET)
        .map_err(|error| io::Error::other(format!("cannot connect to {SOCKET}: {error}")))?;
    socket.set_read_timeout(Some(AVAHI_TIMEOUT))?;
    socket.write_all(format!("RESOLVE-HOSTNAME-IPV4 {host}\n").as_bytes())?;
    let mut line = String::new();
    BufReader::new(socket.take(AVAHI_RESPONSE_BYTES_MAX)).read_line(&mut line)?;
    parse_response(&line)
        .ok_or_else(|| io::Error::other(format!("it responds {:?}", line.trim_end())))
}

/// A success is `+ INTERFACE PROTOCOL NAME ADDRESS`, and a failure `-CODE TEXT`.
fn parse_response(line: &str) -> Option<Ipv4Addr> {
    let fields = line.strip_prefix('+')?.strip_suffix('\n')?;
    fields.split_whitespace().nth(3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::{is_local_name, parse_response};

    #[test]
    fn only_local_names_that_fit_into_a_line_are_requested() {
        for name in ["gateway.local", "Gateway.LOCAL."] {
            assert!(is_local_name(name), "{name}");
        }
        for name in ["local", "gateway.local.test", "a\nb.local", "a b.local"] {
            assert!(!is_local_name(name), "{name}");
        }
    }

    #[test]
    fn only_a_complete_success_has_an_address() {
        let address = parse_response("+ 2 0 a.local 192.0.2.17\n");
        assert_eq!(address, Some([192, 0, 2, 17].into()));
        for line in [
            "",
            "+\n",
            "-15 Timeout reached\n",
            "+ 2 0 a.local 192.0.2.1",
        ] {
            assert_eq!(parse_response(line), None, "{line}");
        }
    }
}
