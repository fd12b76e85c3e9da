//! What is valid in a configuration but probably not meant. `config check` and `start` report it.

use std::path::Path;

use super::Config;
use super::downlink::idle_patterns;
use super::security::read_password;
use super::value::is_blank;

/// One line for each finding.
pub fn warnings(config: &Config) -> Vec<String> {
    let mut lines = idle_patterns(&config.mirrors);
    let of_mirrors = config.mirrors.iter().map(|one| &one.sasl_password_file);
    let of_bridges = config.mqtt_bridges.iter().map(|one| &one.password_file);
    let files = of_mirrors.chain(of_bridges).flatten();
    lines.extend(files.filter_map(|file| stray_characters(file)));
    for bridge in &config.mqtt_bridges {
        let filters = bridge.filters.iter().map(|one| &one.filter);
        lines.extend(filters.filter(|filter| filter.contains(',')).map(|filter| {
            format!(
                "mqtt.bridge.filters of bridge {}: `{filter}` is one filter that contains a comma; \
                 write several as [\"a\", \"b\"]",
                bridge.name
            )
        }));
    }
    lines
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
