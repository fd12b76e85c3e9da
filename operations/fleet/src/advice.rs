//! The advice of a site's verdict, reworded for an operator who has no shell there.

use self::Remote::{Elsewhere, Order, Visit};

/// How the operator at the centre follows the advice to run a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remote {
    /// With `sluice fleet` and these words, in which `SITE` stands for the site's name. The
    /// arguments of the command follow.
    Order(&'static str),
    /// The command does not run on a gateway anyway.
    Elsewhere,
    /// It needs a shell at the site.
    Visit,
}

/// Each command that a gateway may advise, without `sluice`. `daemon/tests` checks that the list is
/// complete, and that each order exists.
pub const COMMANDS: &[(&str, Remote)] = &[
    ("acl create", Visit),
    ("cluster abandon", Visit),
    ("cluster health", Order("get cluster SITE")),
    ("cluster promote", Visit),
    ("cluster recover", Visit),
    ("config check", Visit),
    ("doctor", Visit),
    ("fleet", Elsewhere),
    ("losses", Order("get losses SITE")),
    ("mirror commands", Order("commands SITE")),
    ("mirror forget", Order("forget SITE")),
    ("mirror replay", Order("replay SITE")),
    ("mirror resume", Order("resume SITE")),
    ("mirror retry", Order("retry SITE")),
    ("mirror status", Order("get mirrors SITE")),
    ("mirror verify", Visit),
    ("mqtt forget", Order("forget --kind bridge SITE")),
    ("mqtt replay", Order("replay --kind bridge SITE")),
    ("mqtt retry", Order("retry --kind bridge SITE")),
    ("mqtt status", Order("get mqtt SITE")),
    ("mqtt topics", Visit),
    ("site accept", Order("accept SITE")),
    ("site apply", Order("apply SITE.toml")),
    ("site export", Order("get site SITE")),
    ("site init", Elsewhere),
    ("site join", Visit),
    ("site rollback", Visit),
    ("site routes", Order("get routes SITE")),
    ("status", Order("get status SITE")),
    ("tier claim", Visit),
    ("tier restore", Visit),
    ("tier status", Order("get tier SITE")),
    ("tls init", Visit),
    ("topic alter", Visit),
    ("topic create", Visit),
    ("topic delete", Visit),
    ("topic trim", Visit),
    ("transform forget", Order("forget --kind transform SITE")),
    ("transform list", Order("get transforms SITE")),
    // A module may print records that must not reach the centre.
    ("transform logs", Visit),
    ("transform resume", Order("resume --kind transform SITE")),
    ("user disconnect", Visit),
];

/// The entry of a command line without `sluice`, and its arguments with their leading space.
pub fn find(line: &str) -> Option<(Remote, &str)> {
    COMMANDS.iter().find_map(|(command, remote)| {
        let arguments = line.strip_prefix(command)?;
        (arguments.is_empty() || arguments.starts_with(' ')).then_some((*remote, arguments))
    })
}

/// Puts advice that consists of one command in backticks, as commands within a sentence are.
pub fn quote_command(text: &str) -> String {
    match text.starts_with("sluice ") && !text.contains('`') {
        true => format!("`{text}`"),
        false => text.to_owned(),
    }
}

/// Replaces each command by its order, or adds that it needs a visit.
pub fn for_centre(text: &str, site: &str) -> String {
    let quoted = quote_command(text);
    let mut reworded = String::new();
    let mut rest = quoted.as_str();
    while let Some((before, after)) = rest.split_once("`sluice ")
        && let Some((line, after)) = after.split_once('`')
    {
        reworded += before;
        reworded += &match find(line) {
            Some((Order(words), arguments)) => {
                format!("`sluice fleet {}{arguments}`", words.replace("SITE", site))
            }
            Some((Elsewhere, _)) => format!("`sluice {line}`"),
            Some((Visit, _)) | None => format!("`sluice {line}` (needs a visit)"),
        };
        rest = after;
    }
    reworded + rest
}

#[cfg(test)]
mod tests {
    use super::for_centre;

    #[test]
    fn each_command_becomes_an_order_or_a_visit() {
        let local = "`sluice site accept 'a'`, `sluice site init` or `sluice later`; `sluice cut";
        assert_eq!(
            for_centre(local, "plant-7"),
            "`sluice fleet accept plant-7 'a'`, `sluice site init` or `sluice later` (needs a \
             visit); `sluice cut"
        );
        assert_eq!(
            for_centre("sluice mirror resume hq", "plant-7"),
            "`sluice fleet resume plant-7 hq`"
        );
    }
}
