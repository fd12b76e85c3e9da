//! What is valid in a configuration but probably not meant. `config check` and `start` report it.

use std::fs;
use std::path::{Path, PathBuf};

use health::text::is_blank;

use super::Config;
use super::ineffective;
use super::load::DEFAULT_FILE;
use super::mirror::MirrorConfig;
use super::passwords;
use super::security::read_password;
use super::tls::file_set::FileSet;

/// One line for each finding.
pub fn warnings(config: &Config) -> Vec<String> {
    let mut lines = [ineffective::of_node(config), ineffective::of_site(config)].concat();
    let of_mirrors = config.mirrors.iter().flat_map(MirrorConfig::password_files);
    let of_bridges = config
        .mqtt_bridges
        .iter()
        .flat_map(|one| &one.password_file);
    let files = of_mirrors.chain(of_bridges);
    lines.extend(files.filter_map(|file| stray_characters(file)));
    lines.extend(config.mqtt_password_file.as_deref().and_then(without_users));
    lines.extend(FileSet::all(config).flat_map(|files| files.unusable_authorities()));
    lines.extend(
        config
            .super_users
            .iter()
            .filter_map(|name| doubtful_super_user(name)),
    );
    lines
}

/// A power cut or a mistaken redirection can leave a password file empty.
fn without_users(file: &Path) -> Option<String> {
    let (entries, _) = passwords::read(file).ok()?;
    let file = file.display();
    (entries.count() == 0).then(|| {
        format!("mqtt.password.file: {file} is empty, so no client can log in with a password")
    })
}

fn doubtful_super_user(name: &str) -> Option<String> {
    let cause = match name {
        "*" => "is no wildcard here; name each user",
        _ if name.contains(',') => {
            "is one user whose name has a comma; write several as User:a;User:b"
        }
        _ if name.contains(':') => "is a user whose name has a colon; the only prefix is `User:`",
        _ => return None,
    };
    Some(format!("super.users: `{name}` {cause}"))
}

/// The findings for a change of the site settings: those that are new, and every site setting
/// without effect, because it is being applied again.
pub fn warnings_of_change(current: &Config, next: &Config) -> Vec<String> {
    let known = warnings(current);
    let repeated = ineffective::of_site(next);
    let mut lines = warnings(next);
    lines.retain(|line| !known.contains(line) || repeated.contains(line));
    lines
}

/// Files that look like configuration but are not read by a start without `--config`.
pub fn ignored_files(config: &Config) -> Vec<String> {
    let mut lines = ignored_in(&Path::new(DEFAULT_FILE).with_file_name("conf.d"));
    let local = Path::new("sluice.toml");
    let is_local = |file: &PathBuf| file.canonicalize().ok() == local.canonicalize().ok();
    if local.is_file() && !config.files.iter().any(is_local) {
        lines.push("ignoring ./sluice.toml; to use it, add --config sluice.toml".to_owned());
    }
    lines
}

/// Backups and disabled files have other endings and are not reported.
fn ignored_in(directory: &Path) -> Vec<String> {
    const ENDINGS: [&str; 8] = [
        "TOML",
        "Toml",
        "txt",
        "conf",
        "ini",
        "properties",
        "yaml",
        "yml",
    ];
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    let ignored = paths.filter(|path| {
        path.extension()
            .is_some_and(|own| ENDINGS.iter().any(|ending| own == *ending))
    });
    ignored
        .map(|path| format!("ignoring {}: only *.toml is read", path.display()))
        .collect()
}

/// A password may contain anything, so what an editor or a shell may have added is kept.
fn stray_characters(file: &Path) -> Option<String> {
    let password = read_password(file).ok()?;
    let is_quote = |sign: char| "\"'“”".contains(sign);
    let finding = if password.contains('\n') {
        "has several lines"
    } else if password.trim_matches(is_blank) != password {
        "begins or ends with a space"
    } else if password.starts_with(is_quote) && password.ends_with(is_quote) {
        "is in quotes"
    } else {
        return None;
    };
    let file = file.display();
    Some(format!(
        "the password in {file} {finding}; it is sent exactly as written"
    ))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::{ignored_in, stray_characters};
    use crate::test_directory::TestDirectory;

    #[test]
    fn files_with_a_wrong_ending_are_reported_and_backups_are_not() {
        let directory = TestDirectory::new("ignored-files");
        for name in ["a.toml", "a.toml.bak", "b.toml.txt"] {
            fs::write(directory.path().join(name), "").unwrap();
        }
        let lines = ignored_in(directory.path());
        assert!(
            lines.len() == 1 && lines[0].contains("b.toml.txt"),
            "{lines:?}"
        );
    }

    #[test]
    fn a_space_after_a_password_is_reported_without_the_password() {
        let directory = TestDirectory::new("stray-characters");
        let file = directory.path().join("password");
        fs::write(&file, "\u{feff}hunter2\r\n\r\n").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        assert_eq!(stray_characters(&file), None);
        fs::write(&file, "hunter2 \n").unwrap();
        let line = stray_characters(&file).unwrap();
        assert!(
            line.contains("space") && !line.contains("hunter2"),
            "{line}"
        );
    }
}
