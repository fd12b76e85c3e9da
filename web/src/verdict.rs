//! The headline of the overview: the verdict of `sluice status` in one sentence.

use health::{Finding, Status};

/// The advice, with the page's own means in place of commands.
fn remedy(finding: &Finding) -> &str {
    match finding.advice.as_deref() {
        Some(one) if one.starts_with("sluice mirror resume") => "resume it under Mirrors",
        Some("sluice cluster health") => "see Cluster, and start the nodes that are down",
        Some(one) if one.starts_with("sluice transform resume") => "resume it under Transforms",
        Some(one) if one.starts_with("sluice transform logs") => "read its logs under Transforms",
        Some(advice) => advice,
        None => "Doctor looks for the cause",
    }
}

/// The worst status, and one sentence with the worst finding and its remedy.
pub(crate) fn sentence(findings: &[Finding], records_per_second: f64) -> (Status, String) {
    if let Some(worst) = Finding::headline(findings) {
        let (detail, remedy) = (&worst.detail, remedy(worst));
        let opening = match worst.status == Status::Failed {
            true => "Not well",
            false => "Needs attention",
        };
        return (worst.status, format!("{opening}: {detail} – {remedy}."));
    }
    let arrival = match records_per_second > 0.0 {
        true => "records are arriving",
        false => "the broker is ready, and no records are arriving just now",
    };
    (Status::Ok, format!("All is well: {arrival}."))
}

#[cfg(test)]
mod tests {
    use super::{Finding, Status, sentence};

    fn finding(name: &str, status: Status) -> Finding {
        Finding {
            name: name.to_owned(),
            status,
            detail: format!("{name} is down"),
            advice: None,
        }
    }

    #[test]
    fn the_sentence_names_the_first_of_the_worst_findings_and_a_remedy() {
        let mut findings = vec![
            finding("clock", Status::Skipped),
            finding("kafka", Status::Ok),
        ];
        assert_eq!(
            sentence(&findings, 1.0).1,
            "All is well: records are arriving."
        );
        findings.extend(["mirror hq", "mirror b"].map(|name| finding(name, Status::Warning)));
        let (status, text) = sentence(&findings, 1.0);
        assert_eq!(status, Status::Warning);
        assert!(text.contains("mirror hq is down – Doctor looks"), "{text}");
        findings.push(finding("storage", Status::Failed));
        assert!(sentence(&findings, 1.0).1.starts_with("Not well: storage"));
    }
}
