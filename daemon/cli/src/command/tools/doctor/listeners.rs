//! Whether other machines can use a listener without a login or in clear text, and whether the
//! certificates in the files are valid.

use config::Config;
use config::listener::exposures;
use config::tls::file_set::FileSet;
use health::Finding;
use health::certificates;

use crate::command::time::now_ms;

pub(super) fn examine(config: &Config) -> Vec<Finding> {
    let advice = "bind it to 127.0.0.1 and give other machines a [[listener]] with TLS and a \
                  login; see `sluice tls init --help`";
    let warning = |line: String| Finding::warning("security", line).advise(advice);
    let mut checks: Vec<Finding> = exposures(config).into_iter().map(warning).collect();
    let expiries = FileSet::all(config).flat_map(|files| files.expiries());
    checks.extend(certificates::judge(expiries.collect(), now_ms()));
    checks
}
