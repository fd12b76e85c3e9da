//! What a start with `--mirror-to` says about the centre.
//!
//! The centre is tried on a connection of its own, while clients are already served. Other mirrors
//! are not tried: their links may be metered, or closed at this time of day.

use daemon_config::mirror::MirrorConfig;
use daemon_config::new_mirror::NAME;
use daemon_config::{Config, HostPort};
use daemon_console::terminal::show;
use health::text::printable;

use super::site_checks::blocking;

/// The mirror that `mirror.to` stands for, unless applied settings have removed or moved it.
pub(super) fn requested_mirror(config: &Config) -> Option<&MirrorConfig> {
    let centre = config.mirror_to.as_ref()?;
    let mut mirrors = config.mirrors.iter();
    mirrors.find(|mirror| mirror.name == NAME && mirror.bootstrap_addresses() == centre.bootstrap)
}

/// The centre's brokers, as `--brokers` takes them.
pub(super) fn brokers(mirror: &MirrorConfig) -> String {
    let addresses = mirror.bootstrap_addresses();
    Vec::from_iter(addresses.iter().map(HostPort::to_string)).join(",")
}

/// Says within ten seconds whether the centre has answered. Must be called inside the runtime.
pub(super) fn start(config: &Config, own_cluster: &str) {
    if config.mirror_to.is_none() || config.is_witness || config.is_rehearsal {
        return;
    }
    match requested_mirror(config) {
        Some(mirror) => drop(tokio::spawn(report(
            Box::new(mirror.clone()),
            own_cluster.to_owned(),
        ))),
        None => show(format_args!(
            "WARNING: --mirror-to has no effect, because applied settings are in force; {}.\n",
            health::settings::SettingsProblem::Overridden.advice()
        )),
    }
}

async fn report(mirror: Box<MirrorConfig>, own_cluster: String) {
    let brokers = brokers(&mirror);
    let tls = if mirror.security_protocol.has_tls() {
        "with TLS, because of SSL://"
    } else {
        "without TLS, which SSL://HOST:PORT would add"
    };
    match blocking(move || daemon_outbound::probe_centre(&mirror, &own_cluster)).await {
        Ok(()) => show(format_args!("The centre at {brokers} answered.\n")),
        Err(reason) => show(format_args!(
            "WARNING: the centre at {brokers} did not answer: {}.\n  \
             Readings are stored here until it answers; `sluice status` shows the link.\n  \
             The mirror connects {tls}.\n  \
             A login, a private authority or any other key needs `sluice site init` or a \
             [[mirror]].\n",
            printable(&reason)
        )),
    }
}
