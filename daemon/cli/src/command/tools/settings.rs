//! `sluice config show`: the values in force and where each came from.

use admin_api::process::Setting;
use clap::Args;
use health::text::printable;
use serde_json::json;

use super::broker::Snapshot;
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
        settings.retain(|setting| !self.changed || setting.origin != "default");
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
            let field = |text: &str| printable(&text.replace('\n', "; "));
            let value = match &setting.effective {
                Some(effective) => format!("{} ({})", field(effective), field(&setting.value)),
                None => field(&setting.value),
            };
            table.push(vec![
                json!(field(&setting.key)),
                json!(value),
                json!(field(&setting.origin)),
            ]);
        }
        Ok(Output::new(Format::Text).table(&table)?)
    }
}

/// The settings of the broker (`broker`), or else those of the next start (`files`).
pub(super) fn collect(
    target: &Target,
    broker: Option<&Snapshot>,
) -> Result<(&'static str, Vec<Setting>), String> {
    let reported = broker.and_then(Snapshot::settings);
    match reported.filter(|settings| !settings.is_empty()) {
        Some(settings) => Ok(("broker", settings.to_vec())),
        None => {
            let (_, settings) = target.load(Vec::new())?;
            Ok(("files", settings.iter().map(Setting::from).collect()))
        }
    }
}
