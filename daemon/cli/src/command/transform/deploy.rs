//! `sluice transform deploy`

use clap::Args;
use daemon_config::value::{LogEnd, clean, log_end, number};
use daemon_console::terminal::{complain, show};
use serde_json::{Value, json};
use transform::{ALL_TOPICS, Definition, Place, StartOffset};

use super::{EXAMPLES, ModuleOptions, items, transform_name};
use crate::command::admin_client::AdminOptions;
use crate::command::client::{CommandError, topic_name};
use crate::command::time::{now_ms, parse_time};

/// Arguments of `deploy`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct DeployArguments {
    #[command(flatten)]
    admin: AdminOptions,
    /// Name of the transform
    #[arg(long, value_parser = transform_name)]
    name: String,
    /// The topic whose records it gets; without it, redact runs on all topics of its mirror
    #[arg(short, long, value_name = "TOPIC", value_parser = topic_name)]
    input_topic: Option<String>,
    #[command(flatten)]
    module: ModuleOptions,
    /// The mirror, with --on mirror
    #[arg(long, value_name = "NAME")]
    mirror: Option<String>,
    /// Where to begin in each partition: start, end, +N, -N or @TIME [default: end, or where the
    /// replaced transform was]
    #[arg(long, value_name = "OFFSET", allow_hyphen_values = true, value_parser = start_offset)]
    from_offset: Option<StartOffset>,
}

fn start_offset(text: &str) -> Result<StartOffset, String> {
    let count = |text| number(text, 0, i64::MAX).map(i64::unsigned_abs);
    match (log_end(text), clean(text).split_at_checked(1)) {
        (Some(LogEnd::Earliest), _) => Ok(StartOffset::AfterStart(0)),
        (Some(LogEnd::Latest), _) => Ok(StartOffset::BeforeEnd(0)),
        (_, Some(("+", rest))) => count(rest).map(StartOffset::AfterStart),
        (_, Some(("-", rest))) => count(rest).map(StartOffset::BeforeEnd),
        (_, Some(("@", rest))) => parse_time(rest, now_ms()).map(StartOffset::Time),
        _ => Err("expected start, end, +N (after the start), -N (before the end) or @TIME".into()),
    }
}

impl DeployArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let definition = Definition {
            mirror: self.mirror.as_deref().map(|name| clean(name).to_owned()),
            ..self.module.definition(
                &self.name,
                self.input_topic.as_deref().unwrap_or(ALL_TOPICS),
            )
        };
        self.check_flags(&definition)
            .map_err(|reason| CommandError::Usage(reason.to_owned()))?;
        let module = self.module.read(&definition)?;
        let head = json!({"definition": definition, "from_offset": self.from_offset});
        let body = [head.to_string().as_bytes(), b"\n", &module].concat();
        let response: Value = self.admin.call("POST", "/transforms", &body)?;
        let notices = items(&response, "notices").iter();
        notices.filter_map(Value::as_str).for_each(complain);
        let is_replaced = response.get("replaced") == Some(&Value::Bool(true));
        let verb = if is_replaced { "Replaced" } else { "Deployed" };
        show(format_args!("{verb} transform {}\n", self.name));
        Ok(())
    }

    /// The mistakes that are best explained with the names of flags.
    fn check_flags(&self, definition: &Definition) -> Result<(), &'static str> {
        match (definition.on, &definition.mirror) {
            _ if definition.lacks_input() => Err("give --input-topic TOPIC"),
            (Place::Mirror, None) => Err("--on mirror needs --mirror NAME"),
            (Place::Topic | Place::Ingest, Some(_)) => Err("--mirror needs --on mirror"),
            (Place::Topic, _) if definition.output_topics.is_empty() => {
                Err("give --output-topic TOPIC, --on ingest or --on mirror")
            }
            (Place::Ingest | Place::Mirror, _) if self.from_offset.is_some() => {
                Err("--from-offset is only for a transform between topics")
            }
            (Place::Topic | Place::Ingest | Place::Mirror, _) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use transform::StartOffset::{AfterStart, BeforeEnd, Time};

    use super::start_offset;

    #[test]
    fn offsets_are_written_as_for_rpk_or_as_words() {
        for (text, expected) in [
            ("+0", AfterStart(0)),
            ("earliest", AfterStart(0)),
            ("-5", BeforeEnd(5)),
            ("END", BeforeEnd(0)),
            ("@1732352400000", Time(1_732_352_400_000)),
        ] {
            assert_eq!(start_offset(text), Ok(expected));
        }
        for text in ["", "5", "+x", "@soon", "é"] {
            start_offset(text).unwrap_err();
        }
    }
}
