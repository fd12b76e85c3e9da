//! Site settings that are not in force, or are incomplete.

use crate::Finding;

/// Why the site settings in force are not the intended ones. The cause is left out: it may quote a
/// password, and the verdict goes to other machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingsProblem {
    /// The node cannot use the applied settings.
    Unusable,
    /// The last reload of the files was refused.
    ReloadRefused,
    /// The files have edits that the applied settings override.
    Overridden,
}

impl SettingsProblem {
    /// What is wrong.
    pub const fn detail(self) -> &'static str {
        match self {
            Self::Unusable => {
                "this node cannot use the applied site settings, and runs no mirror or bridge"
            }
            Self::ReloadRefused => {
                "the last reload was refused, so the site settings in the files are not in force"
            }
            Self::Overridden => {
                "the site settings in the files have changed, but applied settings are in force"
            }
        }
    }

    /// What to do.
    pub const fn advice(self) -> &'static str {
        match self {
            Self::Unusable => {
                "its log names the cause; apply a corrected file, or run `sluice site rollback`"
            }
            Self::ReloadRefused => "the log names the cause; correct it, and reload again",
            Self::Overridden => {
                "change those with `sluice site apply`, or run `sluice site rollback --to-files`"
            }
        }
    }

    pub(crate) fn finding(self) -> Finding {
        Finding::warning("configuration", self.detail()).advise(self.advice())
    }
}

/// A mirror that does not run, because it lacks `site` or `target`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IncompleteMirror {
    /// Its name.
    pub name: String,
    /// Such as "mirror hq has no `site`".
    pub fault: String,
    /// What to write.
    pub advice: String,
}

impl IncompleteMirror {
    /// `None` if the mirror has both keys.
    pub fn of(name: &str, has_site: bool, has_target: bool) -> Option<Self> {
        let site = "set `site` in its table to a name that no other site has, or start with \
                    --site NAME";
        let target = "set target = \"{site}.{topic}\" in its table, or \"{topic}\" if all sites \
                      are to share the centre's topics";
        let (keys, advice) = match (has_site, has_target) {
            (true, true) => return None,
            (false, true) => ("`site`", site.to_owned()),
            (true, false) => ("`target`", target.to_owned()),
            (false, false) => ("`site` and no `target`", format!("{site}; {target}")),
        };
        Some(Self {
            name: name.to_owned(),
            fault: format!("mirror {name} has no {keys}"),
            advice,
        })
    }

    pub(crate) fn finding(&self) -> Finding {
        let detail = format!("{}, so it holds its records and sends nothing", self.fault);
        Finding::warning(&format!("mirror {}", self.name), detail).advise(&self.advice)
    }
}
