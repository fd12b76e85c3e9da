//! `sluice config show`: the values in force and where each came from.

use clap::Args;
use config::value::printable;
use serde_json::{Value, json};

use super::broker::{Snapshot, items, text};
use super::{Target, print};
use crate::command::client::CommandError;
use crate::command::output::{Format, Output, Table};

const EXAMPLES: &str = "\
Asks the running broker. If none responds, shows what `sluice start` would read.

Examples:
  sluice config show
  sluice config show --changed
  sluice config show --config gateway.toml --offline --output json";

/// Arguments of `sluice config show`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ShowArguments {
    #[command(flatten)]
    target: Target,
    /// Do not ask the broker; show what the next start would read
    #[arg(long)]
    offline: bool,
    /// Leave out the keys that have their default
    #[arg(long)]
    changed: bool,
    /// How to print
    #[arg(long, value_enum, default_value_t = Format::Text)]
    output: Format,
}

impl ShowArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let broker = (!self.offline).then(|| Snapshot::take(&self.target).ok());
        let broker = broker.flatten();
        let (source, mut settings) =
            collect(&self.target, broker.as_ref()).map_err(CommandError::Usage)?;
        settings.retain(|setting| !self.changed || text(setting, "origin") != Some("default"));
        if self.output == Format::Json {
            return print(format!(
                "{}\n",
                json!({ "source": source, "settings": settings })
            ));
        }
        print(match broker.filter(|_| source == "broker") {
            Some(broker) => format!("In force in the broker at {}:\n", broker.address),
            None if self.offline => "What `sluice start` would read:\n".to_owned(),
            None => "No broker reports its settings. What `sluice start` would read:\n".to_owned(),
        })?;
        let mut table = Table::new(&["KEY", "VALUE", "ORIGIN"]);
        for setting in &settings {
            let field = |name| printable(&text(setting, name).unwrap_or("").replace('\n', "; "));
            let value = match text(setting, "effective") {
                Some(_) => format!("{} ({})", field("effective"), field("value")),
                None => field("value"),
            };
            table.push(vec![
                json!(field("key")),
                json!(value),
                json!(field("origin")),
            ]);
        }
        Ok(Output::new(Format::Text).table(&table)?)
    }
}

/// The settings of the broker (`broker`), or else those of the next start (`files`).
pub(super) fn collect(
    target: &Target,
    broker: Option<&Snapshot>,
) -> Result<(&'static str, Vec<Value>), String> {
    let reported = broker.map(|broker| items(&broker.process, "settings"));
    match reported.filter(|settings| !settings.is_empty()) {
        Some(settings) => Ok(("broker", settings.to_vec())),
        None => {
            let (_, settings) = target.load(Vec::new())?;
            Ok(("files", settings.iter().map(|one| json!(one)).collect()))
        }
    }
}
