//! Network addresses: `[SCHEME://]HOST[:PORT]`, alone or in a list. Names are not resolved here.

use std::net::{Ipv4Addr, Ipv6Addr};

use health::text::{is_blank, printable};

use super::super::HostPort;
use super::{clean, expected, list, placeholder};

/// What an address is for.
#[derive(Clone, Copy, Debug)]
pub struct Protocol {
    /// Schemes that may precede the host, in lower case.
    pub schemes: &'static [&'static str],
    /// The port of an address that has none.
    pub port: u16,
}

/// Kafka without TLS and SASL.
pub const KAFKA: Protocol = Protocol {
    schemes: &["plaintext", "kafka", "tcp"],
    port: 9092,
};

/// MQTT without TLS.
pub const MQTT: Protocol = Protocol {
    schemes: &["mqtt", "tcp"],
    port: 1883,
};

/// MQTT over WebSocket without TLS.
pub const WEBSOCKET: Protocol = Protocol {
    schemes: &["ws", "http"],
    port: 8083,
};

/// The admin listener.
pub const ADMIN: Protocol = Protocol {
    schemes: &["http"],
    port: 9644,
};

/// The listener for the other nodes of a cluster.
pub const RPC: Protocol = Protocol {
    schemes: &["tcp"],
    port: 33145,
};

/// An address in its parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    /// In lower case.
    pub scheme: Option<String>,
    /// Name or IP address, without brackets. Empty in `:9092`.
    pub host: String,
    /// `None` if the text has no port.
    pub port: Option<u16>,
}

/// Stands for a secret in an export or a message.
pub const HIDDEN: &str = "(hidden)";

/// An address as it may be shown. A login, a query and parameters of the path may hold a secret.
pub fn without_secrets(address: &str) -> String {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    let scheme = address.strip_suffix(rest).unwrap_or_default();
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    // A password may itself contain a slash or a question mark.
    let has_login = authority.contains('@') || path.contains('@') && !has_valid_port(authority);
    match path
        .find(['?', '#', ';'])
        .and_then(|index| path.split_at_checked(index + 1))
    {
        _ if has_login => format!("{scheme}{HIDDEN}"),
        Some((start, secret)) if !secret.is_empty() => {
            format!("{scheme}{authority}{start}{HIDDEN}")
        }
        Some(_) | None => address.to_owned(),
    }
}

fn has_valid_port(authority: &str) -> bool {
    split_port(authority).is_ok_and(|(_, port)| port.is_none_or(|port| port.parse::<u16>().is_ok()))
}

/// Whether the values of a key, such as `mirror[hq].proxy.url`, are addresses of other systems.
pub fn is_address_key(key: &str) -> bool {
    matches!(
        key.rsplit('.').next(),
        Some("address" | "bootstrap" | "endpoint" | "url")
    )
}

/// Splits one address whose scheme, if it has one, is one of `schemes`. Only HTTP and WebSocket
/// addresses may have a path, which is ignored.
///
/// # Errors
/// What is wrong with the address. Credentials in it are not repeated.
pub fn url(text: &str, schemes: &[&str]) -> Result<Url, String> {
    if text.contains('@') {
        return Err("an address cannot contain a user name or password".to_owned());
    }
    let mut items = list(text);
    let (Some(one), None) = (items.next(), items.next()) else {
        return Err(expected("one address, HOST:PORT", &without_secrets(text)));
    };
    if placeholder(one).is_some() || one.contains(is_blank) {
        return Err(expected("HOST:PORT", &without_secrets(one)));
    }
    let invalid = |cause: &str| {
        format!(
            "invalid address `{}`: {cause}",
            printable(&without_secrets(one))
        )
    };
    let (scheme, rest) = match one.split_once("://") {
        Some((scheme, rest)) => (Some(scheme.to_ascii_lowercase()), rest),
        None => (None, one),
    };
    if let Some(scheme) = scheme.as_deref().filter(|scheme| !schemes.contains(scheme)) {
        let known = schemes.join("://, ");
        let cause = format!("{scheme}:// is not supported here; use {known}:// or no scheme");
        return Err(invalid(&cause));
    }
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    if !path.is_empty() && !schemes.contains(&"http") {
        return Err(invalid("nothing may follow HOST:PORT"));
    }
    let (host, port) = split_port(authority).map_err(invalid)?;
    let port = port.map(|port| {
        let parsed = port.parse::<u16>();
        parsed.map_err(|_| invalid("the port must be a number up to 65535"))
    });
    Ok(Url {
        scheme,
        host: host_of(host).map_err(invalid)?,
        port: port.transpose()?,
    })
}

fn split_port(authority: &str) -> Result<(&str, Option<&str>), &'static str> {
    const BRACKETS: &str = "write an IPv6 address in brackets, as in [::1]:9092";
    if let Some(rest) = authority.strip_prefix('[') {
        return match rest.split_once(']').ok_or(BRACKETS)? {
            (host, "") => Ok((host, None)),
            (host, after) => Ok((host, Some(after.strip_prefix(':').ok_or(BRACKETS)?))),
        };
    }
    match authority.rsplit_once(':') {
        Some((host, last)) if host.contains(':') => {
            // `::1:9092` is a valid IPv6 address, but the last group is meant as a port.
            let is_port = last.len() >= 4 && last.parse::<u16>().is_ok() && is_ipv6(host);
            match (is_port, is_ipv6(authority)) {
                (true, _) => Err(BRACKETS),
                (false, true) => Ok((authority, None)),
                (false, false) => Err("it has more than one colon"),
            }
        }
        Some((host, port)) => Ok((host, Some(port))),
        None => Ok((authority, None)),
    }
}

fn is_ipv6(host: &str) -> bool {
    let without_zone = host.split('%').next().unwrap_or(host);
    without_zone.parse::<Ipv6Addr>().is_ok()
}

/// Checks a host. The resolver reads `010` as octal and `9092` as an IPv4 address, so numbers are
/// checked here.
fn host_of(host: &str) -> Result<String, &'static str> {
    // `0` and `127.1` are common short forms.
    if ["", "0", "127.1"].contains(&host) || host.parse::<Ipv4Addr>().is_ok() || is_ipv6(host) {
        return Ok(host.to_owned());
    }
    if host == "*" {
        return Err("write 0.0.0.0 to listen on all interfaces");
    }
    if host.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(
            "the host is missing: 127.0.0.1:PORT is this machine only, and a listener on \
                    0.0.0.0:PORT accepts other machines",
        );
    }
    if host
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'.')
    {
        let octet = |part: &str| {
            let value = part.parse::<u8>().ok();
            value.filter(|value| *value < 8 || !part.starts_with('0'))
        };
        let octets: Option<Vec<u8>> = host.split('.').map(octet).collect();
        let octets = octets.and_then(|octets| <[u8; 4]>::try_from(octets).ok());
        let address = octets.map(|octets| Ipv4Addr::from(octets).to_string());
        return address.ok_or("an IPv4 address is four numbers up to 255, without leading zeros");
    }
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if !host.bytes().all(is_legal) {
        return Err("a host name has only ASCII letters, digits, `-`, `_` and `.`");
    }
    Ok(host.to_owned())
}

impl Url {
    /// The address to connect to.
    ///
    /// # Errors
    /// The host is missing, or the port is 0.
    pub fn remote(self, default_port: u16) -> Result<HostPort, String> {
        let (host, port) = (self.host, self.port.unwrap_or(default_port));
        if host.is_empty() {
            return Err(format!("the host is missing, as in 127.0.0.1:{port}"));
        }
        if port == 0 {
            return Err(format!("{host} needs a port from 1 to 65535"));
        }
        Ok(HostPort { host, port })
    }
}

/// Reads an address to listen on. As in Kafka, `:9092` is all interfaces.
///
/// # Errors
/// What is wrong with the address.
pub fn listen_address(text: &str, protocol: Protocol) -> Result<HostPort, String> {
    let Url { host, port, .. } = url(text, protocol.schemes)?;
    // `mqtt.listen = true` would otherwise name a host.
    let is_switch = super::boolean(&host).is_ok() || super::is_word(&host, "auto");
    if port.is_none() && (host.is_empty() || is_switch) {
        return Err(expected("HOST:PORT", text));
    }
    Ok(HostPort {
        host: if host.is_empty() {
            "0.0.0.0".to_owned()
        } else {
            host
        },
        port: port.unwrap_or(protocol.port),
    })
}

/// Reads an address to connect to.
///
/// # Errors
/// What is wrong with the address.
pub fn remote_address(text: &str, protocol: Protocol) -> Result<HostPort, String> {
    url(text, protocol.schemes)?.remote(protocol.port)
}

/// Splits a list of addresses, separated by commas, semicolons or spaces.
///
/// # Errors
/// The list is empty, or what is wrong with an address.
pub fn broker_addresses(text: &str, schemes: &[&str]) -> Result<Vec<Url>, String> {
    if placeholder(text).is_some() && !text.contains('@') || list(text).next().is_none() {
        return Err(expected("HOST:PORT", clean(text)));
    }
    let items = list(text).flat_map(str::split_whitespace);
    items.map(|item| url(item, schemes)).collect()
}

#[cfg(test)]
mod tests {
    use super::{ADMIN, KAFKA, broker_addresses, listen_address, remote_address, without_secrets};

    #[test]
    fn an_address_is_shown_without_its_login_and_query() {
        for (address, shown) in [
            ("wss://a:1/mqtt", "wss://a:1/mqtt"),
            (
                "wss://a/mqtt?user=b@c&token=secret",
                "wss://a/mqtt?(hidden)",
            ),
            ("wss://a/mqtt;token=secret", "wss://a/mqtt;(hidden)"),
            ("a:1?secret", "a:1?(hidden)"),
            ("https://user:secret@a/b", "https://(hidden)"),
            ("wss://user:sec/r?et@a", "wss://(hidden)"),
        ] {
            assert_eq!(without_secrets(address), shown);
            assert_eq!(without_secrets(shown), shown);
        }
    }

    #[test]
    fn an_address_may_have_a_scheme_and_may_lack_its_port() {
        for (text, shown) in [
            ("127.0.0.1:9092", "127.0.0.1:9092"),
            (" gateway ", "gateway:9092"),
            ("my_gateway.example.:1", "my_gateway.example.:1"),
            ("PLAINTEXT://gateway:1", "gateway:1"),
            ("kafka://gateway:1/", "gateway:1"),
            ("[::1]:19092", "[::1]:19092"),
            ("[::1]", "[::1]:9092"),
            ("fe80::1", "[fe80::1]:9092"),
            ("[fe80::1%eth0]:1", "[fe80::1%eth0]:1"),
            ("127.000.000.001:1", "127.0.0.1:1"),
        ] {
            assert_eq!(remote_address(text, KAFKA).unwrap().to_string(), shown);
        }
        let admin = remote_address("http://gateway:1/metrics", ADMIN);
        assert_eq!(admin.unwrap().to_string(), "gateway:1");
        for (text, shown) in [
            ("PLAINTEXT://:1", "0.0.0.0:1"),
            ("a:0", "a:0"),
            ("::", "[::]:9092"),
        ] {
            assert_eq!(listen_address(text, KAFKA).unwrap().to_string(), shown);
        }
        listen_address("true", KAFKA).unwrap_err();
    }

    #[test]
    fn an_error_names_the_cause() {
        for (text, cause) in [
            ("", "empty"),
            ("${HOSTNAME}:9092", "not expanded"),
            ("$(hostname):9092", "not expanded"),
            ("<gateway-ip>:9092", "placeholder"),
            ("%H:9092", "host name"),
            ("*:9092", "0.0.0.0"),
            ("9092", "host is missing"),
            (":9092", "host is missing"),
            ("a:", "port"),
            ("a:0", "port"),
            ("a:65536", "port"),
            ("a:1:2", "colon"),
            ("::1:9092", "brackets"),
            ("[::1:9", "brackets"),
            ("[::1]9", "brackets"),
            ("192.168.1.010:1", "leading zeros"),
            ("192.168.1:1", "four numbers"),
            ("SSL://a:1", "ssl:// is not supported"),
            ("a:1,b:1", "one address"),
            ("a:1/kafka", "nothing may follow"),
        ] {
            let error = remote_address(text, KAFKA).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
        let error = remote_address("kafka://user:secret@a:1", KAFKA).unwrap_err();
        assert!(!error.contains("secret"), "{error}");
    }

    #[test]
    fn a_list_has_every_address() {
        for text in [
            "a:1,b:2",
            "a:1, b:2,",
            "a:1 b:2",
            "PLAINTEXT://a:1;PLAINTEXT://b:2",
        ] {
            let all = broker_addresses(text, KAFKA.schemes).unwrap();
            let all: Vec<_> = all
                .iter()
                .map(|one| (one.host.as_str(), one.port))
                .collect();
            assert_eq!(all, [("a", Some(1)), ("b", Some(2))], "{text}");
        }
        for text in [",", "a:port,b:2", "a 9092"] {
            broker_addresses(text, KAFKA.schemes).unwrap_err();
        }
    }
}
