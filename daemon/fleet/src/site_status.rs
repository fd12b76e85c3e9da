//! `sluice fleet status SITE`: the site's page as text.

use std::io::{self, Write};

use fleet_status::Gateway;
use web::fleet_site::{figures, headline, last_report, old_note, title};

use daemon_cli::command::tools::finding_lines;
use daemon_console::terminal::stdout;

/// Prints the gateways of one site.
pub(super) fn print(site: &str, gateways: &[&Gateway], now_ms: i64) -> io::Result<()> {
    let mut out = stdout();
    writeln!(out, "{}", headline(site, gateways, now_ms))?;
    for gateway in gateways {
        let state = gateway.state(now_ms).name();
        let report = last_report(gateway, now_ms);
        writeln!(out, "\n{}: {state}, {report}", title(gateway))?;
        if let Some(silence) = gateway.silence(now_ms) {
            writeln!(out, "\n{}", finding_lines(&[silence]))?;
            writeln!(out, "\n{}", old_note(gateway, now_ms))?;
        }
        if !gateway.findings.is_empty() {
            writeln!(out, "\n{}", finding_lines(&gateway.advised_findings()))?;
        }
        for note in gateway.notes() {
            writeln!(out, "{note}")?;
        }
        writeln!(out)?;
        for figure in figures(gateway, now_ms) {
            let line = format!(
                "{:<11}  {:<16}  {}",
                figure.label, figure.value, figure.remark
            );
            writeln!(out, "{}", line.trim_end())?;
        }
    }
    out.flush()
}
