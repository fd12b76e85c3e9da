//! `sluice fleet status SITE`: the site's page as text.

use std::io::{self, Write};

use daemon_cli::command::tools::finding_lines;
use daemon_console::terminal::stdout;
use fleet_status::{Gateway, Invocation, Observation};
use health::Finding;
use web::fleet_site::{figures, headline, last_report, old_note, order_line, title};

/// Prints the gateways of one site.
pub(super) fn print(
    site: &str,
    gateways: &[&Gateway],
    observation: &Observation,
    invocation: &Invocation,
) -> io::Result<()> {
    let (mut out, now_ms) = (stdout(), observation.now_ms());
    writeln!(out, "{}", headline(site, gateways, observation))?;
    if let Some(line) = order_line(gateways, observation, invocation) {
        writeln!(out, "{line}")?;
    }
    for gateway in gateways {
        let state = gateway.state(observation).name();
        let report = last_report(gateway, now_ms);
        writeln!(out, "\n{}: {state}, {report}", title(gateway))?;
        if let Some(silence) = gateway.silence(observation, invocation) {
            print_finding(&mut out, silence)?;
            writeln!(out, "\n{}", old_note(gateway, now_ms))?;
        }
        for finding in gateway.advised_findings(invocation) {
            print_finding(&mut out, finding)?;
        }
        for note in gateway.notes(invocation) {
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

/// The advice is not wrapped, so that its commands can be pasted.
fn print_finding(out: &mut impl Write, mut finding: Finding) -> io::Result<()> {
    let advice = finding.advice.take();
    writeln!(out, "\n{}", finding_lines(&[finding]))?;
    advice.map_or(Ok(()), |advice| writeln!(out, "-> {advice}"))
}
