//! `sluice --help`: the commands, grouped by the job that they do.

use clap::Command;

/// The heading of each group, with its commands. Every command that is not hidden is in one.
pub const GROUPS: [(&str, &[&str]); 6] = [
    ("Run a gateway", &["start", "status", "doctor"]),
    (
        "Set up a site",
        &["site", "user", "acl", "tls", "config", "cluster"],
    ),
    (
        "Work with readings",
        &[
            "mqtt",
            "topic",
            "produce",
            "consume",
            "group",
            "transform",
            "schema",
        ],
    ),
    ("Deliver to the centre", &["mirror", "fleet", "tier"]),
    (
        "Investigate a fault",
        &["losses", "support-bundle", "segment"],
    ),
    ("Other commands", &["demo", "completions", "version"]),
];

const CLOSING: &str = "\
`sluice help COMMAND` describes a command. To send MQTT readings to your Kafka cluster:
  sluice start --mirror-to kafka.example.com:9092 --site plant-7";

/// Gives the top command its help. The parser itself can list commands only under one heading.
pub(super) fn group_commands(mut sluice: Command) -> Command {
    let names = || GROUPS.iter().flat_map(|(_, names)| names.iter());
    let width = names().map(|name| name.len()).max().unwrap_or_default();
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{heading}:\n");
        for name in names {
            let about = sluice.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            template += &format!("  {name:width$}  {about}\n");
        }
    }
    template += "\nOptions:\n{options}{after-help}";
    // The manual page lists them in this order.
    for (position, name) in names().enumerate() {
        sluice = sluice.mut_subcommand(name, |command| command.display_order(position));
    }
    sluice.help_template(template).after_help(CLOSING)
}
