//! Which requests of a browser are served: the defences against other web sites.
//!
//! Source            Fetch Metadata (`Sec-Fetch-Site`), with `Origin` for browsers that do not send
//!                   it, which is all of them on plain HTTP to another machine.

use std::net::IpAddr;

/// The page runs only its own script and style, and no other site may frame it.
pub const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; \
    style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; \
    frame-ancestors 'none'";

/// Why [`Exposure::Network`] gets no records and no actions, nor [`Exposure::Loopback`] on a node
/// that has logins and no `kafka.listen`.
pub const OPEN_LISTENER: &str = "This listener is reached without a login, so it shows no record \
    contents and the page takes no actions. Use the command line on the gateway (with sudo if it \
    has logins), or an admin listener with authentication.";

/// Domains that the public DNS does not delegate, so that no web site can own a name in them.
const PRIVATE_DOMAINS: [&str; 5] = [".local", ".lan", ".internal", ".home", ".home.arpa"];

/// Who can use a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposure {
    /// Whoever logs in.
    Authenticated,
    /// Every program on this machine.
    Loopback,
    /// Every machine that reaches it.
    Network,
}

/// The headers that tell where a request comes from.
#[derive(Clone, Copy, Debug, Default)]
pub struct Source<'a> {
    /// `Host`
    pub host: Option<&'a str>,
    /// `Origin`
    pub origin: Option<&'a str>,
    /// `Sec-Fetch-Site`
    pub site: Option<&'a str>,
    /// `Sec-Fetch-Mode`
    pub mode: Option<&'a str>,
}

impl Source<'_> {
    /// Whether a browser may have sent a request with this `User-Agent` and `Accept-Language`. A
    /// script can change both, but cannot remove the latter, nor change the headers of [`Source`].
    #[must_use]
    pub fn is_browser(&self, is_read: bool, agent: Option<&str>, language: Option<&str>) -> bool {
        match (self.site, self.mode) {
            (Some(_), _) => true,
            // Node's `fetch`. Browsers send both headers or neither.
            (None, Some(_)) => false,
            // Browsers name the origin of every write.
            (None, None) if !is_read && self.origin.is_none() => false,
            (None, None) => {
                language.is_some()
                    || agent.is_some_and(|one| {
                        one.starts_with("Mozilla/") && !one.contains("PowerShell/")
                    })
            }
        }
    }

    /// Refuses DNS rebinding: a web site that points its own name at this listener. A listener
    /// with a login needs no such check, because browsers keep credentials by name.
    ///
    /// # Errors
    /// A sentence for the user.
    pub fn check_host(&self, exposure: Exposure, own_names: &[String]) -> Result<(), String> {
        // Every browser sends the header.
        let Some(host) = self.host else { return Ok(()) };
        let name = host_name(host);
        let is_own = name.parse::<IpAddr>().is_ok()
            || name == "localhost"
            || own_names.iter().any(|own| own.eq_ignore_ascii_case(&name));
        let is_private =
            !name.contains('.') || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain));
        let is_known = match exposure {
            Exposure::Authenticated => true,
            Exposure::Loopback => is_own,
            Exposure::Network => is_own || is_private,
        };
        is_known.then_some(()).ok_or_else(|| {
            "This listener has no login and does not answer to that host name, which protects it \
             from DNS rebinding. Use its IP address or the name of the machine."
                .to_owned()
        })
    }

    /// Whether the page in a browser is from this gateway, on any port, or from the browser's own
    /// machine. Browsers let every page open a WebSocket, so the server has to ask this.
    #[must_use]
    pub fn is_local_page(&self, exposure: Exposure, own_names: &[String]) -> bool {
        let Some((_, authority)) = self.origin.and_then(|origin| origin.split_once("://")) else {
            return false;
        };
        let page = host_name(authority);
        let is_dialled = self.host.is_some_and(|host| host_name(host) == page);
        page == "localhost"
            || page
                .parse::<IpAddr>()
                .is_ok_and(|address| address.is_loopback())
            || own_names.iter().any(|own| own.eq_ignore_ascii_case(&page))
            || is_dialled && self.check_host(exposure, own_names).is_ok()
    }

    /// Refuses requests that another site makes. A link to the page may be followed.
    ///
    /// # Errors
    /// A sentence for the user.
    pub fn check_site(&self, is_read: bool) -> Result<(), String> {
        let is_own = match (self.site, self.origin) {
            (Some("same-origin" | "none"), _) | (None, None) => true,
            (Some(_), _) => is_read && self.mode == Some("navigate"),
            (None, Some(origin)) => {
                let authority = origin.split_once("://").map(|(_, authority)| authority);
                let both = authority.zip(self.host);
                both.is_some_and(|(authority, host)| authority.eq_ignore_ascii_case(host))
            }
        };
        is_own
            .then_some(())
            .ok_or_else(|| "Requests from other web sites are refused.".to_owned())
    }
}

/// The host of `HOST[:PORT]`, in lower case, and without brackets or a final dot.
fn host_name(authority: &str) -> String {
    let name = match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => authority.split(':').next(),
    };
    name.unwrap_or_default()
        .trim_end_matches('.')
        .to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::{Exposure, Source};

    #[test]
    fn only_a_page_of_the_gateway_is_local() {
        let own = ["gateway-7".to_owned()];
        for (origin, host, is_local) in [
            ("http://10.0.0.7:3000", "10.0.0.7:8083", true),
            ("https://pi.local", "PI.local:8083", true),
            ("http://gateway-7:1880", "10.0.0.7:8083", true),
            ("http://localhost:3000", "127.0.0.1:8083", true),
            ("http://[::1]:3000", "localhost:8083", true),
            ("https://news.example", "127.0.0.1:8083", false),
            ("http://news.example:8083", "news.example:8083", false),
            ("http://203.0.113.5", "10.0.0.7:8083", false),
            ("http://localhost.news.example", "localhost:8083", false),
            ("null", "127.0.0.1:8083", false),
        ] {
            let source = Source {
                host: Some(host),
                origin: Some(origin),
                ..Source::default()
            };
            let found = source.is_local_page(Exposure::Network, &own);
            assert_eq!(found, is_local, "{origin} at {host}");
        }
    }

    #[test]
    fn a_name_that_a_web_site_can_own_needs_a_login() {
        let own = ["gateway-7".to_owned()];
        for (host, on_loopback, on_network) in [
            ("127.0.0.1:9644", true, true),
            ("[::1]:9644", true, true),
            ("LOCALHOST", true, true),
            ("Gateway-7.:80", true, true),
            ("pi.local:9644", false, true),
            ("gateway-7.example.com", false, false),
            ("localhost.example.com:9644", false, false),
            ("127.0.0.1.example.com", false, false),
        ] {
            let source = Source {
                host: Some(host),
                ..Source::default()
            };
            let is_served = |exposure| source.check_host(exposure, &own).is_ok();
            assert_eq!(is_served(Exposure::Loopback), on_loopback, "{host}");
            assert_eq!(is_served(Exposure::Network), on_network, "{host}");
            assert!(is_served(Exposure::Authenticated));
        }
    }

    #[test]
    fn another_site_may_only_link_to_the_page() {
        for (origin, site, mode, reads, posts) in [
            (None, None, None, true, true),
            (Some("http://gateway:9644"), None, None, true, true),
            (Some("http://gateway:3000"), None, None, false, false),
            (Some("null"), None, None, false, false),
            (None, Some("same-origin"), Some("cors"), true, true),
            (None, Some("same-site"), Some("no-cors"), false, false),
            (None, Some("cross-site"), Some("navigate"), true, false),
        ] {
            let source = Source {
                host: Some("gateway:9644"),
                origin,
                site,
                mode,
            };
            let served = [true, false].map(|is_read| source.check_site(is_read).is_ok());
            assert_eq!(served, [reads, posts], "{source:?}");
        }
    }
}
