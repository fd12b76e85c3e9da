//! The index of all commands, and a page for each group of them.

use std::collections::{BTreeMap, BTreeSet};

use clap::builder::StyledStr;
use clap::{Arg, Command};
use daemon::command_line::overview::GROUPS;

use crate::{files, header, keep_current, root, row};

const DIRECTORY: &str = "docs/reference/commands";

/// The flags that only the index describes, each with a group whose `list` command has it.
const COMMON_FLAGS: [(&str, &str); 4] = [
    ("brokers", "topic"),
    ("admin", "transform"),
    ("registry", "schema"),
    ("output", "topic"),
];

fn one_line(text: Option<&StyledStr>) -> String {
    let text = text.map(ToString::to_string).unwrap_or_default();
    Vec::from_iter(text.split_whitespace()).join(" ")
}

fn is_for_login(argument: &Arg) -> bool {
    argument.get_help_heading() == Some("Security")
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command
        .get_subcommands()
        .filter(|one| one.get_name() != "help")
}

fn argument_row(argument: &Arg) -> String {
    let short = argument
        .get_short()
        .filter(|_| argument.get_long().is_some());
    let short = short
        .map(|letter| format!("-{letter}, "))
        .unwrap_or_default();
    let help = one_line(argument.get_long_help().or_else(|| argument.get_help()));
    let mut parts = vec![help.trim_end_matches('.').to_owned()];
    let mut note = |label: &str, items: Vec<String>| {
        parts.extend((!items.is_empty()).then(|| format!("{label} `{}`", items.join("`, `"))));
    };
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        note(
            "One of",
            values.iter().map(|one| one.get_name().to_owned()).collect(),
        );
        let defaults = argument.get_default_values().iter();
        note(
            "Default",
            defaults
                .map(|one| one.to_string_lossy().into_owned())
                .collect(),
        );
    }
    let aliases = argument.get_all_aliases().into_iter().flatten();
    note("Also", aliases.map(|one| format!("--{one}")).collect());
    note(
        "Variable",
        Vec::from_iter(argument.get_env().map(|one| one.display().to_string())),
    );
    row(&[&format!("`{short}{argument}`"), &parts.join(". ")])
}

fn table<'a>(lines: &mut Vec<String>, arguments: impl Iterator<Item = &'a Arg>) {
    let rows = Vec::from_iter(arguments.map(argument_row));
    if !rows.is_empty() {
        lines.push(String::new());
        lines.extend(header(&["Argument", "Meaning"]).into_iter().chain(rows));
    }
}

fn common_flags(tree: &Command) -> impl Iterator<Item = &Arg> {
    COMMON_FLAGS.into_iter().map(|(name, group)| {
        let list = tree
            .find_subcommand(group)
            .and_then(|group| group.find_subcommand("list"));
        let mut flags = list.expect(group).get_arguments();
        flags
            .find(|flag| flag.get_long() == Some(name))
            .expect(name)
    })
}

/// The page of one command, which describes each flag and shows each example only once.
struct Page {
    lines: Vec<String>,
    /// The latest row of each flag, on this page or else in the index.
    flag_rows: BTreeMap<String, String>,
    /// The command under which each closing text of the help is shown.
    examples: BTreeMap<String, String>,
}

impl Page {
    fn new(tree: &Command) -> Self {
        let rows = common_flags(tree).map(|flag| (flag_name(flag), argument_row(flag)));
        Self {
            lines: Vec::new(),
            flag_rows: rows.collect(),
            examples: BTreeMap::new(),
        }
    }

    fn add_command(&mut self, parent: &str, command: &Command) {
        let name = format!("{parent} {}", command.get_name());
        let about = one_line(command.get_long_about().or_else(|| command.get_about()));
        assert!(!about.is_empty(), "{name} has no description");
        let level = "#".repeat(parent.split(' ').count());
        self.lines.push(format!(
            "\n{level} {name}\n\n{}.",
            about.trim_end_matches('.')
        ));
        let aliases = Vec::from_iter(command.get_all_aliases());
        if !aliases.is_empty() {
            self.lines.push(format!("Also `{}`.", aliases.join("`, `")));
        }
        if parent == "sluice" && connects(command) {
            self.lines
                .push("See also the [common flags](../commands.md#common-flags).".to_owned());
        }
        let is_start = name == "sluice start";
        if is_start {
            self.lines
                .push("Each [key of the broker](../keys.md#broker) is also a flag.".to_owned());
        }
        let is_key =
            |flag: &Arg| is_start && daemon_config::keys::find(flag.get_id().as_str()).is_some();
        let is_listed =
            |flag: &&Arg| !(is_for_login(flag) || is_key(flag) || flag.get_id() == "help");
        self.add_arguments(command.get_arguments().filter(is_listed));
        self.add_examples(&name, command);
        for subcommand in subcommands(command) {
            self.add_command(&name, subcommand);
        }
    }

    fn add_arguments<'a>(&mut self, arguments: impl Iterator<Item = &'a Arg>) {
        let mut described = Vec::new();
        let mut new = Vec::new();
        for argument in arguments {
            let name = flag_name(argument);
            let row = argument_row(argument);
            if argument.is_positional() || self.flag_rows.get(&name) != Some(&row) {
                self.flag_rows.insert(name, row);
                new.push(argument);
            } else {
                described.push(name);
            }
        }
        let verb = if new.is_empty() {
            "Takes"
        } else {
            "Also takes"
        };
        table(&mut self.lines, new.into_iter());
        if !described.is_empty() {
            self.lines
                .push(format!("\n{verb} `{}`.", described.join("`, `")));
        }
    }

    fn add_examples(&mut self, name: &str, command: &Command) {
        let Some(text) = command
            .get_after_help()
            .or_else(|| command.get_after_long_help())
        else {
            return;
        };
        let text = text.to_string();
        if let Some(first) = self.examples.get(&text) {
            let anchor = first.replace(' ', "-");
            self.lines
                .push(format!("\nSee the [examples above](#{anchor})."));
        } else if text != format!("Examples:\n  {name}") {
            self.lines.push(format!("\n```text\n{text}\n```"));
            self.examples.insert(text, name.to_owned());
        }
    }
}

fn flag_name(flag: &Arg) -> String {
    flag.get_long()
        .map_or_else(|| flag.to_string(), |name| format!("--{name}"))
}

fn connects(command: &Command) -> bool {
    command.get_arguments().any(is_for_login) || subcommands(command).any(connects)
}

fn index(tree: &Command) -> Vec<String> {
    let mut lines = header(&["Job", "Command", "Purpose"]).to_vec();
    let hidden = subcommands(tree).filter(|command| command.is_hide_set());
    let hidden = Vec::from_iter(hidden.map(Command::get_name));
    let mut groups = GROUPS.to_vec();
    groups.push(("", hidden.as_slice()));
    for (heading, names) in groups {
        for (position, name) in names.iter().enumerate() {
            let job = if position == 0 { heading } else { "" };
            let about = one_line(tree.find_subcommand(name).expect(name).get_about());
            lines.push(row(&[
                job,
                &format!("[`{name}`](commands/{name}.md)"),
                &about,
            ]));
        }
    }
    lines.push("\n## Common flags".to_owned());
    table(&mut lines, common_flags(tree));
    lines.push("\n## Login flags\n".to_owned());
    lines.push(
        "Every command with `--brokers`, `--admin` or `--registry` takes these too.".to_owned(),
    );
    let status = tree.find_subcommand("status").expect("sluice status");
    table(
        &mut lines,
        status.get_arguments().filter(|flag| is_for_login(flag)),
    );
    lines
}

#[test]
fn the_help_lists_every_command_once_and_the_daily_ones_first() {
    let mut tree = daemon::command_line::tree();
    let help = tree.render_long_help().to_string();
    let (groups, _) = help.split_once("\nOptions:").expect("the options");
    let rows = groups.lines().filter_map(|line| line.strip_prefix("  "));
    let listed = Vec::from_iter(rows.filter_map(|row| row.split(' ').next()));
    assert!(listed.starts_with(&["start", "status", "doctor"]), "{help}");
    let visible = subcommands(&tree).filter(|command| !command.is_hide_set());
    let visible = BTreeSet::from_iter(visible.map(Command::get_name));
    assert_eq!(listed.len(), visible.len(), "{help}");
    assert_eq!(BTreeSet::from_iter(listed), visible);
    assert!(help.lines().all(|line| line.len() <= 100), "{help}");
}

#[test]
fn the_pages_of_commands_are_current() {
    let mut tree = daemon::command_line::tree();
    tree.build();
    keep_current("docs/reference/commands.md", "commands", &index(&tree));
    let mut pages = Vec::new();
    for command in subcommands(&tree) {
        let page = format!("{DIRECTORY}/{}.md", command.get_name());
        if std::env::var_os("UPDATE_DOCS").is_some() && !root().join(&page).exists() {
            let markers = "<!-- begin generated: commands -->\n<!-- end generated: commands -->\n";
            std::fs::write(root().join(&page), markers).expect(&page);
        }
        let mut generated = Page::new(&tree);
        generated.add_command("sluice", command);
        keep_current(&page, "commands", &generated.lines);
        pages.push(page);
    }
    for page in files(DIRECTORY, ".md") {
        assert!(pages.contains(&page), "{page} describes no command");
    }
}

#[test]
fn the_short_help_of_start_fits_two_screens_and_the_long_one_has_every_key() {
    let help = |flag: &str| {
        let parsed = daemon::command_line::parse(["sluice", "start", flag].map(Into::into));
        parsed.expect_err(flag).to_string()
    };
    let (short, long) = (help("-h"), help("--help"));
    assert!(short.lines().count() <= 48, "{short}");
    assert!(
        short.lines().all(|line| line.chars().count() <= 80),
        "{short}"
    );
    for key in daemon_config::keys::all() {
        assert!(long.contains(&key.variable()), "{}", key.name);
    }
    for [name, ..] in daemon_config::keys::tables()
        .into_iter()
        .flat_map(|table| table.keys)
    {
        assert!(long.contains(&format!(" {name} = ")), "{name}");
    }
}
