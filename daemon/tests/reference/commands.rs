//! The index of all commands, and a page for each group of them.

use clap::builder::StyledStr;
use clap::{Arg, Command};

use crate::{files, header, keep_current, root, row};

const DIRECTORY: &str = "docs/reference/commands";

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

fn describe(lines: &mut Vec<String>, parent: &str, command: &Command) {
    let name = format!("{parent} {}", command.get_name());
    let about = one_line(command.get_long_about().or_else(|| command.get_about()));
    assert!(!about.is_empty(), "{name} has no description");
    let level = "#".repeat(parent.split(' ').count());
    lines.push(format!(
        "\n{level} {name}\n\n{}.",
        about.trim_end_matches('.')
    ));
    let aliases = Vec::from_iter(command.get_all_aliases());
    if !aliases.is_empty() {
        lines.push(format!("Also `{}`.", aliases.join("`, `")));
    }
    if command.get_arguments().any(is_for_login) {
        lines.push("Takes the [login flags](../commands.md#login-flags).".to_owned());
    }
    let is_start = name == "sluice start";
    if is_start {
        lines.push("Each [key of the broker](../keys.md#broker) is also a flag.".to_owned());
    }
    let is_key = |one: &Arg| is_start && config::keys::find(one.get_id().as_str()).is_some();
    let is_listed = |one: &&Arg| !(is_for_login(one) || is_key(one) || one.get_id() == "help");
    table(lines, command.get_arguments().filter(is_listed));
    if let Some(text) = command
        .get_after_help()
        .or_else(|| command.get_after_long_help())
    {
        lines.push(format!("\n```text\n{text}\n```"));
    }
    subcommands(command).for_each(|one| describe(lines, &name, one));
}

#[test]
fn the_pages_of_commands_are_current() {
    let mut tree = cli::command::tree();
    tree.build();
    let mut lines = header(&["Command", "Purpose"]).to_vec();
    for command in subcommands(&tree) {
        let link = format!("[`{0}`](commands/{0}.md)", command.get_name());
        lines.push(row(&[&link, &one_line(command.get_about())]));
    }
    lines.push("\n## Login flags".to_owned());
    let status = tree.find_subcommand("status").expect("sluice status");
    table(
        &mut lines,
        status.get_arguments().filter(|one| is_for_login(one)),
    );
    keep_current("docs/reference/commands.md", "commands", &lines);
    let mut pages = Vec::new();
    for command in subcommands(&tree) {
        let page = format!("{DIRECTORY}/{}.md", command.get_name());
        if std::env::var_os("UPDATE_DOCS").is_some() && !root().join(&page).exists() {
            let markers = "<!-- begin generated: commands -->\n<!-- end generated: commands -->\n";
            std::fs::write(root().join(&page), markers).expect(&page);
        }
        let mut lines = Vec::new();
        describe(&mut lines, "sluice", command);
        keep_current(&page, "commands", &lines);
        pages.push(page);
    }
    for page in files(DIRECTORY, ".md") {
        assert!(pages.contains(&page), "{page} describes no command");
    }
}

#[test]
fn the_short_help_of_start_fits_two_screens_and_the_long_one_has_every_key() {
    let help = |flag: &str| {
        let parsed = cli::command::parse(["sluice", "start", flag].map(Into::into));
        parsed.expect_err(flag).to_string()
    };
    let (short, long) = (help("-h"), help("--help"));
    assert!(short.lines().count() <= 48, "{short}");
    assert!(
        short.lines().all(|line| line.chars().count() <= 80),
        "{short}"
    );
    for key in config::keys::all() {
        assert!(long.contains(&key.variable()), "{}", key.name);
    }
    for [name, ..] in config::keys::tables()
        .into_iter()
        .flat_map(|table| table.keys)
    {
        assert!(long.contains(&format!(" {name} = ")), "{name}");
    }
}
