//! Whether other machines can use a listener without a login or in clear text.

use config::Config;
use config::listener::exposures;

use super::super::check::Check;

pub(super) fn examine(config: &Config) -> Vec<Check> {
    let advice = "bind it to 127.0.0.1 and give other machines a [[listener]] with TLS and a \
                  login; see `sluice tls init --help`";
    let warning = |line: String| Check::warning("security", line).advise(advice);
    exposures(config).into_iter().map(warning).collect()
}
