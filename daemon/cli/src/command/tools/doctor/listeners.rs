//! Whether other machines can use a listener without a login or in clear text, and whether the
//! certificates are valid.

use config::Config;
use config::listener::exposures;

use super::super::broker::Snapshot;
use super::super::certificates;
use super::super::check::Check;

pub(super) fn examine(config: &Config, broker: Option<&Snapshot>) -> Vec<Check> {
    let advice = "bind it to 127.0.0.1 and give other machines a [[listener]] with TLS and a \
                  login; see `sluice tls init --help`";
    let warning = |line: String| Check::warning("security", line).advise(advice);
    let mut checks: Vec<Check> = exposures(config).into_iter().map(warning).collect();
    match broker {
        Some(broker) => checks.extend(certificates::examine(broker)),
        None => checks.extend(certificates::examine_files(config)),
    }
    checks
}
