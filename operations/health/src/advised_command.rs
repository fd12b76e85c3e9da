//! The commands that a finding may advise on their own, and that the web page can replace.
//!
//! The findings of other nodes have their advice only as text, so one type writes and reads it.

use std::fmt;

const CLUSTER_HEALTH: &str = "sluice cluster health";
const RESUME_MIRROR: &str = "sluice mirror resume";
const RESUME_TRANSFORM: &str = "sluice transform resume";
const TRANSFORM_LOGS: &str = "sluice transform logs";

/// Advice that consists of one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdvisedCommand<'a> {
    /// Shows the state of the nodes.
    ClusterHealth,
    /// Resumes the mirror of this name.
    ResumeMirror(&'a str),
    /// Resumes the transform of this name.
    ResumeTransform(&'a str),
    /// Shows the log of the transform of this name.
    TransformLogs(&'a str),
}

impl<'a> AdvisedCommand<'a> {
    /// `None` for any other advice.
    pub fn parse(advice: &'a str) -> Option<Self> {
        match advice.rsplit_once(' ')? {
            (RESUME_MIRROR, name) => Some(Self::ResumeMirror(name)),
            (RESUME_TRANSFORM, name) => Some(Self::ResumeTransform(name)),
            (TRANSFORM_LOGS, name) => Some(Self::TransformLogs(name)),
            _ => (advice == CLUSTER_HEALTH).then_some(Self::ClusterHealth),
        }
    }
}

impl fmt::Display for AdvisedCommand<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClusterHealth => formatter.write_str(CLUSTER_HEALTH),
            Self::ResumeMirror(name) => write!(formatter, "{RESUME_MIRROR} {name}"),
            Self::ResumeTransform(name) => write!(formatter, "{RESUME_TRANSFORM} {name}"),
            Self::TransformLogs(name) => write!(formatter, "{TRANSFORM_LOGS} {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AdvisedCommand;

    #[test]
    fn each_command_is_read_back_and_other_advice_is_none() {
        for command in [
            AdvisedCommand::ClusterHealth,
            AdvisedCommand::ResumeMirror("hq"),
            AdvisedCommand::ResumeTransform("mask"),
            AdvisedCommand::TransformLogs("mask"),
        ] {
            assert_eq!(AdvisedCommand::parse(&command.to_string()), Some(command));
            assert_eq!(AdvisedCommand::parse(&format!("{command} --all")), None);
        }
    }
}
