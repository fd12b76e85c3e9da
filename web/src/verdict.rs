//! Whether all is well, in one sentence, and how long the disk lasts.
//!
//! The findings are those of `sluice status`, so that the page and the command agree.

use serde::Deserialize;
use serde_json::Value;

use crate::units;

/// How bad a finding is, in rising order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// It could not be checked.
    Skipped,
    /// Nothing to do.
    Ok,
    /// The broker works, but something should be changed.
    Warning,
    /// The broker does not work, or would lose data.
    Failed,
}

/// One check of `sluice status` or `sluice doctor`, as in their JSON.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Finding {
    /// What was checked.
    pub name: String,
    /// The result.
    pub status: Status,
    /// What was found.
    pub detail: String,
    /// What to do.
    pub advice: Option<String>,
}

/// The space for records.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disk {
    /// Free bytes above the reserve.
    pub usable_bytes: u64,
    /// Bytes of segments.
    pub segment_bytes: u64,
    /// `storage.bytes.max`
    pub bytes_max: Option<u64>,
    /// Bytes of records that the centre does not have.
    pub lag_bytes: u64,
}

impl Status {
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Skipped => "skipped",
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Failed => "failed",
        }
    }
}

impl Finding {
    /// A warning from 90 % of a mirror's monthly cap on. The mirror stops a little below the cap
    /// and then waits, which `sluice status` takes for normal, as it is outside a time window.
    #[must_use]
    pub fn of_month(mirror: &Value, cap_bytes: u64) -> Option<Self> {
        let (used, cap) = (mirror.get("month_bytes")?.as_f64()?, cap_bytes as f64);
        let state = match mirror.get("link")?.as_str()? {
            "waiting" => "stopped",
            _ => "near its cap",
        };
        let name = format!("mirror {}", mirror.get("name")?.as_str()?);
        let share = format!(
            "{} of the month's {}",
            units::bytes(used),
            units::bytes(cap)
        );
        (used >= 0.9 * cap).then(|| Self {
            name,
            status: Status::Warning,
            detail: format!("{state}, {share} are used"),
            advice: Some("raise month.bytes.max, or records wait for the next month".to_owned()),
        })
    }

    /// The warning for a day in which records were lost on their way to the centre.
    #[must_use]
    pub fn of_losses() -> Self {
        Self {
            name: "mirrors".to_owned(),
            status: Status::Warning,
            detail: "records were lost in the last day and are missing at the centre".to_owned(),
            advice: Some("see Mirrors; to outlast an outage, raise storage.bytes.max".to_owned()),
        }
    }

    /// A warning for each transform in the JSON of `GET /transforms` that is paused or stalled.
    #[must_use]
    pub fn of_transforms(status: &Value) -> Vec<Self> {
        let finding = |transform: &Value| {
            let text = |name: &str| transform.get(name).and_then(Value::as_str);
            let (detail, advice) = match text("state")? {
                "paused" => ("paused", "resume it under Transforms"),
                "stalled" => (text("fault")?, "read its logs under Transforms"),
                _ => return None,
            };
            Some(Self {
                name: format!("transform {}", text("name")?),
                status: Status::Warning,
                detail: detail.to_owned(),
                advice: Some(advice.to_owned()),
            })
        };
        let transforms = status.get("transforms").and_then(Value::as_array);
        transforms
            .into_iter()
            .flatten()
            .filter_map(finding)
            .collect()
    }

    /// Whether it is a warning or a failure.
    #[must_use]
    pub fn needs_attention(&self) -> bool {
        self.status > Status::Ok
    }

    fn remedy(&self) -> &str {
        match (self.advice.as_deref(), self.name.split(' ').next()) {
            (Some("sluice mirror resume"), _) => "resume it under Mirrors",
            (Some("sluice cluster health"), _) => "see Cluster, and start the nodes that are down",
            (Some(advice), _) => advice,
            (None, Some("mirror"))
                if self.detail.starts_with("up") || self.detail.starts_with("idle") =>
            {
                "fix the cause at the centre, then retry any dead letters under Mirrors"
            }
            (None, Some("mirror" | "downlink")) => {
                "check the uplink and the centre; Doctor tests both"
            }
            (None, Some("bridge")) => "check that broker and the bridge's login",
            (None, Some(_) | None) => "Doctor looks for the cause",
        }
    }
}

/// The worst status, and one sentence with the worst finding and its remedy.
pub(crate) fn sentence(findings: &[Finding], records_per_second: f64) -> (Status, String) {
    // The last of equal ones is the maximum, and the first should be.
    let worst = findings.iter().rev().max_by_key(|one| one.status);
    if let Some(worst) = worst.filter(|one| one.needs_attention()) {
        let (name, detail, remedy) = (&worst.name, &worst.detail, worst.remedy());
        let opening = match worst.status == Status::Failed {
            true => "Not well",
            false => "Needs attention",
        };
        return (
            worst.status,
            format!("{opening}: {name}: {detail} – {remedy}."),
        );
    }
    let arrival = match records_per_second > 0.0 {
        true => "records are arriving",
        false => "the broker is ready, and no records are arriving just now",
    };
    (Status::Ok, format!("All is well: {arrival}."))
}

impl Disk {
    /// Bytes that can still arrive before unmirrored records are deleted or refused. Below
    /// `storage.bytes.max`, records that the centre has are deleted first.
    pub(crate) fn remaining_bytes(&self) -> u64 {
        let reachable = self.segment_bytes.saturating_add(self.usable_bytes);
        let limit = self.bytes_max.filter(|limit| *limit <= reachable);
        limit.map_or(self.usable_bytes, |limit| {
            limit.saturating_sub(self.lag_bytes)
        })
    }

    /// How long they last if every record has to be kept; `None` while none arrive.
    pub(crate) fn lasts_seconds(&self, bytes_per_second: f64) -> Option<f64> {
        (bytes_per_second > 0.0).then(|| self.remaining_bytes() as f64 / bytes_per_second)
    }
}

#[cfg(test)]
mod tests {
    use super::{Disk, Finding, Status, sentence};

    fn finding(name: &str, status: Status) -> Finding {
        Finding {
            name: name.to_owned(),
            status,
            detail: "down".to_owned(),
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
        assert!(
            text.contains("mirror hq: down – check the uplink"),
            "{text}"
        );
        findings.push(finding("storage", Status::Failed));
        assert!(sentence(&findings, 1.0).1.starts_with("Not well: storage"));
    }

    #[test]
    fn the_smaller_of_the_disk_and_its_limit_decides() {
        let remaining = |bytes_max| {
            Disk {
                usable_bytes: 1000,
                segment_bytes: 500,
                bytes_max,
                lag_bytes: 100,
            }
            .remaining_bytes()
        };
        assert_eq!(
            [None, Some(600), Some(2000), Some(50)].map(remaining),
            [1000, 500, 1000, 0]
        );
        assert_eq!(Disk::default().lasts_seconds(0.0), None);
    }
}
