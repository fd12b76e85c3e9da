//! Pointers for commands and flags that people know from rpk, kcat and Kafka's scripts.
//!
//! A habit with the same meaning as one of our flags is an alias of that flag and works. The others
//! are here: the parser has rejected them, and its message gets our way of doing the same.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use daemon_config::hint;
use health::text::printable;

/// The command that a row is for (empty for all), the rejected words, and the advice.
#[rustfmt::skip]
const POINTERS: &[(&str, &[&str], &str)] = &[
    ("topic", &["alter-config", "--alter"], "use `sluice topic alter TOPIC --set NAME=VALUE`"),
    ("topic", &["add-partitions"], "use `sluice topic alter TOPIC --partitions TOTAL`"),
    ("topic", &["--create"], "use `sluice topic create TOPIC`"),
    ("topic", &["--list"], "use `sluice topic list`"),
    ("topic", &["--describe", "describe-storage"], "use `sluice topic describe TOPIC`"),
    ("topic", &["--delete"], "use `sluice topic delete TOPIC`"),
    ("group", &["--list"], "use `sluice group list`"),
    ("group", &["--describe"], "use `sluice group describe GROUP`"),
    ("group", &["--delete", "offset-delete"], "use `sluice group delete GROUP`, which deletes all its offsets"),
    ("group", &["--reset-offsets", "reset-offsets", "reset"], "use `sluice group seek GROUP --to start|end|@TIME`"),
    ("group", &["--to-earliest"], "use --to earliest"),
    ("group", &["--to-latest"], "use --to latest"),
    ("group", &["--to-datetime"], "use --to @2026-11-23T10:00:00Z"),
    ("group", &["--by-duration"], "use --to @-1h"),
    ("group", &["--to-offset", "--shift-by"], "use --to-file with lines TOPIC PARTITION OFFSET"),
    ("group", &["--execute", "--all-topics"], "leave it out: that is the default"),
    ("group", &["--dry-run"], "there is no dry run; `sluice group describe` shows the current offsets"),
    ("group", &["--group", "-g"], "give the group without a flag, as in `sluice group describe billing`"),
    ("cluster", &["config"], "use `sluice config show`, or `sluice topic alter` for a topic"),
    ("produce", &["-K", "--property", "--reader-property"], "for keys in the input use -f, as in -f '%k:%v\\n'"),
    ("produce", &["-D"], "end the format with the delimiter, as in -f '%v;'"),
    ("produce", &["-l", "--file"], "records come from standard input: sluice produce TOPIC < FILE"),
    ("produce", &["-P"], "leave it out"),
    ("consume", &["-K", "--property", "--formatter-property"], "to print keys use -f, as in -f '%k:%v\\n'"),
    ("consume", &["-D"], "end the format with the delimiter, as in -f '%v;'"),
    ("consume", &["-c"], "use -n COUNT"),
    ("consume", &["-G"], "use -g GROUP"),
    ("consume", &["-J"], "use -f; JSON is the default"),
    ("consume", &["--from", "--to", "--since", "--until"], "use -o @START:@STOP, as in -o @-12h:@-4h"),
    ("consume", &["--timeout-ms"], "use -e to exit at the end of all partitions"),
    ("consume", &["-C", "-q", "-u"], "leave it out"),
    ("config", &["-c", "--config"], "use `sluice config check FILE`, or `sluice config show --config FILE`"),
    ("start", &["--override", "--set", "-X"], "every key has its own flag; `sluice start --help` lists them"),
    ("user", &["add", "new", "passwd", "password", "update"], "use `sluice user create NAME`, which also changes a password"),
    ("user", &["remove", "rm", "del"], "use `sluice user delete NAME`"),
    ("topic", &["add", "new"], "use `sluice topic create TOPIC`"),
    ("topic", &["remove", "rm", "del"], "use `sluice topic delete TOPIC`"),
    ("acl", &["add", "grant", "allow"], "use `sluice acl create`"),
    ("acl", &["remove", "rm", "revoke"], "use `sluice acl delete`"),
    ("site", &["create", "new", "add"], "use `sluice site init DIRECTORY --nodes NAME`"),
    ("mirror", &["add", "create"], "use `sluice site init --centre`, or `sluice site apply` with a [[mirror]]"),
    ("mirror", &["stop", "start"], "use `sluice mirror pause NAME` and `sluice mirror resume NAME`"),
    ("mirror", &["list", "ls"], "use `sluice mirror status`"),
    ("", &["-X"], "for -X brokers= use --brokers HOST:PORT; other client properties are not supported"),
    ("", &["--topic", "-t"], "give the topic without a flag, as in `sluice consume orders`"),
    ("", &["--command-config", "--producer.config", "--consumer.config", "-F"], "client property files are not read; use --brokers HOST:PORT"),
    ("", &["--zookeeper"], "there is no ZooKeeper; use --brokers HOST:PORT"),
    ("", &["-b", "--brokers", "--bootstrap-server"], "--brokers follows the command, as in `sluice topic list --brokers HOST:PORT`; commands that ask the admin listener take --admin"),
    ("", &["-P"], "use `sluice produce TOPIC`"),
    ("", &["-C"], "use `sluice consume TOPIC`"),
    ("", &["-L"], "use `sluice cluster info` and `sluice topic list`"),
    ("", &["redpanda", "server", "serve", "run"], "use `sluice start`"),
];

/// Commands of the service manager, which people try as the first word.
#[rustfmt::skip]
const SERVICE_POINTERS: &[(&[&str], &str)] = &[
    (&["stop", "shutdown", "kill"], "use `sudo systemctl stop sluice`, or Ctrl-C after `sluice start`"),
    (&["restart"], "use `sudo systemctl restart sluice`"),
    (&["reload"], "use `sudo systemctl reload sluice`"),
    (&["enable", "disable"], "use `sudo systemctl enable sluice` or `sudo systemctl disable sluice`"),
    (&["logs", "log"], "use `journalctl -u sluice`; `sluice start` logs to standard error"),
];

/// The error with a pointer to our command or flag if there is one; otherwise the error as it is.
pub(super) fn point(error: clap::Error, arguments: &[OsString]) -> clap::Error {
    let rejected = if error.kind() == ErrorKind::UnknownArgument {
        error.get(ContextKind::InvalidArg)
    } else if error.kind() == ErrorKind::InvalidSubcommand {
        error.get(ContextKind::InvalidSubcommand)
    } else {
        None
    };
    let Some(word) = rejected.map(ToString::to_string) else {
        return error;
    };
    let words: Vec<&str> = arguments
        .iter()
        .skip(1)
        .filter_map(|one| one.to_str())
        .collect();
    let command = match words.as_slice() {
        ["topic", command @ ("produce" | "consume"), ..] | [command, ..] => *command,
        [] => "",
    };
    let advice = match command {
        "start" => for_start(&word, &words),
        "produce" if !word.starts_with('-') => Some(format!(
            "records come from standard input: sluice produce TOPIC < {0}, or echo {0} | sluice \
             produce TOPIC",
            printable(&word)
        )),
        _ => SERVICE_POINTERS
            .iter()
            .find(|(commands, _)| commands.contains(&command))
            .map(|(_, advice)| (*advice).to_owned()),
    };
    // With Kafka's scripts the action is a flag, and it may come after --bootstrap-server.
    let action = words.iter().filter(|_| word == "--bootstrap-server");
    let mut action = action.filter_map(|other| pointer(command, other, false));
    let advice = advice.or_else(|| action.next().or_else(|| pointer(command, &word, true)));
    let Some(advice) = advice else {
        return error;
    };
    let message = format!("unexpected argument '{}' found; {advice}", printable(&word));
    clap::Error::raw(error.kind(), message)
}

fn pointer(command: &str, word: &str, with_general: bool) -> Option<String> {
    let row = POINTERS.iter().find(|(of, words, _)| {
        (*of == command || of.is_empty() && with_general) && words.contains(&word)
    });
    let dash = word
        .starts_with(['–', '—'])
        .then_some("type flags with ASCII hyphens: --");
    row.map(|(_, _, advice)| *advice)
        .or(dash)
        .map(str::to_owned)
}

/// The flags of `start` are keys: the same hints apply, with their care for units.
fn for_start(word: &str, words: &[&str]) -> Option<String> {
    let Some(name) = word.strip_prefix("--") else {
        let is_file = word.contains(['.', '/']) && !word.starts_with(['-', '–', '—']);
        return is_file.then(|| "name a configuration file with --config FILE".to_owned());
    };
    let mut from_flag = words.iter().skip_while(|one| !one.starts_with(word));
    let attached = from_flag.next().and_then(|flag| flag.split_once('='));
    let value = attached
        .map(|(_, value)| value)
        .or_else(|| from_flag.next().copied());
    let hint = hint::for_key(name, value);
    let hint = hint.and_then(|hint| Some((daemon_config::keys::find(hint.key)?.flag(), hint)));
    match hint {
        Some((flag, hint)) => Some(hint.ask(&format!("'--{flag}'"))),
        // The parser's own suggestion would not mind the unit.
        None if name.contains(['-', '.', '_']) && !name.starts_with("conf") => {
            Some("`sluice start --help` lists all flags".to_owned())
        }
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::{one_line, parse};

    fn parsed(call: &str) -> Result<(), String> {
        let words = ["sluice"]
            .into_iter()
            .chain(call.split(' '))
            .map(Into::into);
        parse(words)
            .map(drop)
            .map_err(|error| one_line(&error.to_string()))
    }

    #[test]
    fn habits_with_our_meaning_work() {
        for call in [
            "start -c sluice.toml",
            "topic ls --bootstrap-server PLAINTEXT://a:1,b:2 --format JSON",
            "topic create t --replication-factor 1 --topic-config retention.ms=7d",
            "topic trim-prefix t --offset LATEST --partitions 0",
            "consume t --from-beginning --max-messages 5 --partition 0",
            "produce t --broker-list a:1 -z ZSTD --acks ALL",
            "group seek g --topic t --to earliest",
            "cluster metadata",
            "topic produce t -k key",
            "topic consume t -n 1",
        ] {
            assert_eq!(parsed(call), Ok(()), "{call}");
        }
    }

    #[test]
    fn other_habits_point_to_ours() {
        for (call, pointer) in [
            ("topic --bootstrap-server a:1 --list", "sluice topic list"),
            ("topic consume t -c 5", "-n COUNT"),
            ("topic list -X brokers=a:1", "--brokers"),
            ("cluster config", "sluice config show"),
            ("produce t lines.txt", "< lines.txt"),
            ("produce t -K:", "-f '%k:%v"),
            ("consume --topic t", "without a flag"),
            ("consume t -c 5", "-n COUNT"),
            ("group seek g --to-earliest", "--to earliest"),
            ("start server.properties", "--config"),
            ("start --advertised-listeners a:1", "'--advertise'"),
            ("start --log-retention-hours 168", "\"168h\""),
            ("start --log.retention.hours=48", "\"48h\""),
            ("start --log-segment-ms 1", "lists all flags"),
        ] {
            let error = parsed(call).unwrap_err();
            assert!(error.contains(pointer), "{call}: {error}");
        }
    }
}
