//! The banner of the overview: the verdict of `sluice status` in a few words, and details below.

use health::{AdvisedCommand, Finding, Status};
use maud::{Html, html};

use crate::display::visible;

const DOCTOR_COMMAND: &str = "sluice doctor";

/// The advice, with the page's own means in place of commands.
fn remedy(finding: &Finding) -> &str {
    let Some(advice) = finding.advice.as_deref() else {
        return "`sluice doctor` looks for the cause";
    };
    match AdvisedCommand::parse(advice) {
        Some(AdvisedCommand::ClusterHealth) => "see Cluster, and start the nodes that are down",
        Some(AdvisedCommand::ResumeMirror(_)) => "resume it under Mirrors",
        Some(AdvisedCommand::ResumeTransform(_)) => "resume it under Transforms",
        Some(AdvisedCommand::TransformLogs(_)) => "read its logs under Transforms",
        None => advice,
    }
}

/// The text without the numbers of system errors, which follow their descriptions.
fn without_error_numbers(text: &str) -> String {
    let mut pieces = text.split(" (os error ");
    let first = pieces.next().unwrap_or_default();
    let rest = pieces.map(|piece| piece.split_once(')').map_or(piece, |(_, after)| after));
    std::iter::once(first).chain(rest).collect()
}

/// A text that was written for a terminal. Commands in backticks become code, and `sluice doctor`
/// at the start of a clause becomes a link to `doctor_path`, if there is one.
pub(crate) fn prose(text: &str, doctor_path: Option<&str>) -> Html {
    let text = visible(&without_error_numbers(text));
    let pieces = Vec::from_iter(text.split('`'));
    html! {
        @for pair in pieces.chunks(2) {
            @let before = pair.first().copied().unwrap_or_default();
            (before)
            @if let Some(command) = pair.get(1) {
                @let starts_clause = before.is_empty() || before.ends_with("; ");
                @let is_link = starts_clause && *command == DOCTOR_COMMAND;
                @if let Some(path) = doctor_path.filter(|_| is_link) {
                    a href=(path) { "Doctor" }
                } @else {
                    code { (command) }
                }
            }
        }
    }
}

/// As [`prose`], for a text from another machine, whose Doctor page cannot be linked.
pub(crate) fn remote_prose(text: &str) -> Html {
    prose(text, None)
}

/// The advice for the Doctor page, which must not send its reader to the doctor.
pub(crate) fn without_doctor(advice: &str) -> String {
    let reference = format!("`{DOCTOR_COMMAND}`");
    let clauses = advice.split("; ");
    Vec::from_iter(clauses.filter(|clause| !clause.starts_with(&reference))).join("; ")
}

/// The banner names the first of the worst findings. Its detail and its remedy follow.
pub(crate) fn banner(
    findings: &[Finding],
    records_per_second: f64,
    doctor_path: Option<&str>,
) -> Html {
    let Some(worst) = Finding::headline(findings) else {
        return html! {
            div.verdict.ok {
                @if records_per_second > 0.0 {
                    h1 { "All is well: records are arriving." }
                } @else {
                    h1 { "All is well: the broker is ready." }
                    p { "No records are arriving just now." }
                }
            }
        };
    };
    let opening = match worst.status == Status::Failed {
        true => "Unhealthy",
        false => "Needs attention",
    };
    let problems = findings.iter().filter(|finding| finding.needs_attention());
    let other_count = problems.count() - 1;
    html! {
        div class={ "verdict " (worst.status.word()) } {
            h1 { (opening) ": " (visible(&worst.name)) "." }
            p.sentence { (prose(&worst.detail, doctor_path)) "." }
            p { b { "What to do: " } (prose(remedy(worst), doctor_path)) }
            @if other_count > 0 {
                p { a href="#checks" { (other_count) @if other_count == 1 { " more problem" } @else { " more problems" } } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Finding, banner, prose, without_doctor};

    #[test]
    fn the_banner_names_the_first_of_the_worst_findings_and_has_the_details_below() {
        let mut findings = vec![Finding::skipped("clock", ""), Finding::ok("kafka", "")];
        let shown = |findings: &[Finding]| banner(findings, 1.0, None).into_string();
        assert!(shown(&findings).contains("<h1>All is well: records are arriving.</h1>"));
        findings.extend(["mirror hq", "mirror b"].map(|name| Finding::warning(name, "it is down")));
        let text = shown(&findings);
        assert!(text.contains("<h1>Needs attention: mirror hq.</h1>"));
        assert!(text.contains("it is down.") && text.contains("1 more problem<"));
        findings.push(Finding::failed("storage", "it is full"));
        assert!(shown(&findings).contains("<h1>Unhealthy: storage.</h1>"));
    }

    #[test]
    fn text_for_a_terminal_loses_its_backticks_and_error_numbers() {
        let text = "no route (os error 113) to `<b>`; `sluice doctor` tests both";
        assert_eq!(
            prose(text, Some("/ui/doctor")).into_string(),
            "no route to <code>&lt;b&gt;</code>; <a href=\"/ui/doctor\">Doctor</a> tests both"
        );
        assert_eq!(without_doctor(text), "no route (os error 113) to `<b>`");
    }
}
