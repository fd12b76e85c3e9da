//! Which source wins, and what an error says.

use std::path::PathBuf;

use crate::test_directory::TestDirectory;

use super::{Flags, check_file, default_files, load, overridden_values};
use crate::Config;

fn check(text: &str, expected: &str) {
    let directory = TestDirectory::new("config");
    let file = directory.path().join("sluice.toml");
    std::fs::write(&file, text).unwrap();
    let error = check_file(&file).unwrap_err().to_string();
    let shown = file.display().to_string();
    assert_eq!(error.replace(&shown, "F"), expected);
}

fn loaded(flags: &[(&'static str, &str)], environment: &[(&str, &str)], file: &str) -> Config {
    let directory = TestDirectory::new("config");
    let path = directory.path().join("sluice.toml");
    std::fs::write(&path, file).unwrap();
    let flags = Flags {
        file: Some(path),
        values: flags
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect(),
    };
    let environment = environment
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    load(&flags, environment).unwrap()
}

#[test]
fn errors_name_the_key_the_file_and_the_line() {
    check(
        "[kafka]\nlisen = \"x\"\n",
        "unknown key `kafka.lisen` in file F line 2; did you mean `kafka.listen`?",
    );
    check(
        "\n\nshards = \"many\"\n",
        "shards in file F line 3: expected a number from 1 to 250, got `many`",
    );
    check(
        "kafka.listen = [1, 2]\n",
        "kafka.listen in file F line 1: expected a single value",
    );
    check(
        "\"kafka.listen\" = \"a:1\"\n[kafka]\nlisten = \"b:1\"\n",
        "kafka.listen in file F line 3: duplicate key, first set in line 1",
    );
    check(
        "zzz = 1\n",
        "unknown key `zzz` in file F line 1; `sluice start --help` lists all keys",
    );
    let directory = TestDirectory::new("config");
    let file = directory.path().join("missing.toml");
    assert!(
        check_file(&file)
            .unwrap_err()
            .to_string()
            .contains("missing.toml: No such file")
    );
}

#[test]
fn files_that_cannot_be_looked_at_or_have_no_end_are_an_error() {
    let directory = TestDirectory::new("config");
    let main = directory.path().join("sluice.toml");
    assert_eq!(default_files(&main).unwrap(), Vec::<PathBuf>::new());
    std::fs::create_dir(directory.path().join("conf.d")).unwrap();
    let part = directory.path().join("conf.d/more.toml");
    for file in [&main, &part] {
        std::fs::write(file, "").unwrap();
    }
    assert_eq!(default_files(&main).unwrap(), [main.clone(), part]);
    let endless = check_file(std::path::Path::new("/dev/zero"));
    let error = endless.unwrap_err().to_string();
    assert!(error.contains("larger than 1 MiB"), "{error}");
    // Below a file nothing can be looked up, whoever asks.
    let below = main.join("sluice.toml");
    let error = default_files(&below).unwrap_err().to_string();
    assert!(error.contains("Not a directory"), "{error}");
}

#[test]
fn mirrors_are_read_and_their_errors_name_key_file_and_line() {
    let config = loaded(
        &[],
        &[],
        "[[mirror]]\nname = \"hq\"\nbootstrap = [\"a:1\", \"b\"]\ntopics = \"s.*\"\n\
             linger.ms = 5\n[[mirror]]\nname = \"two\"\nbootstrap = \"c:2\"\n",
    );
    let names: Vec<&str> = config.mirrors.iter().map(|one| one.name.as_str()).collect();
    assert_eq!(names, ["hq", "two"]);
    assert_eq!(config.mirrors[0].bootstrap.len(), 2);
    assert_eq!(config.mirrors[0].topics, ["s.*"]);
    check(
        "[[mirror]]\nname = \"hq\"\nbootstrap = \"a:1\"\nlinger.ms = \"x\"\n",
        "mirror.linger.ms in file F line 4: expected a duration such as 30s, 1h30m or 7d, \
             or a number of milliseconds, got `x`",
    );
    check(
        "[[mirror]]\nname = \"hq\"\nbotstrap = \"a:1\"\n",
        "unknown key `mirror.botstrap` in file F line 3; did you mean `mirror.bootstrap`?",
    );
    check(
        "[[mirror]]\nname = \"hq\"\nproducer.retries = \"3\"\n",
        "unknown key `mirror.producer.retries` in file F line 3; `sluice start --help` \
             lists all keys of a mirror",
    );
    check(
        "[[mirror]]\nname = \"hq\"\n",
        "mirror.bootstrap of mirror hq is missing in file F line 1",
    );
    check(
        "[mirror]\nname = \"hq\"\n",
        "mirror in file F line 1: write [[mirror]], with double brackets",
    );
}

#[test]
fn bridges_are_read_and_their_errors_name_key_file_and_line() {
    let good = "[[mqtt.bridge]]\nname = \"plant\"\naddress = \"mqtt://b:1884\"\n";
    let second = "[[mqtt.bridge]]\nname = \"two\"\naddress = \"mqtt://c\"\nfilters = \"a\"\n";
    let filters = "filters = [\"plant/#\", \"x/+ qos=0\"]\n";
    let config = loaded(
        &[],
        &[],
        &format!("[mqtt]\nlisten = \"off\"\n{good}{filters}{second}"),
    );
    assert_eq!(config.mqtt_listen, None);
    let names: Vec<&str> = config
        .mqtt_bridges
        .iter()
        .map(|one| one.name.as_str())
        .collect();
    assert_eq!(names, ["plant", "two"]);
    assert_eq!(config.mqtt_bridges[0].filters.len(), 2);
    check(
        good,
        "mqtt.bridge.filters of bridge plant is missing in file F line 1",
    );
    check(
        &format!("{good}filters = \"a/#/b\"\n"),
        "mqtt.bridge.filters in file F line 4: expected a topic filter, got `a/#/b`",
    );
    check(
        &format!("{good}filter = \"a\"\n"),
        "unknown key `mqtt.bridge.filter` in file F line 4; did you mean `mqtt.bridge.filters`?",
    );
    check(
        &format!("{good}{filters}{good}{filters}"),
        "mqtt.bridge.name in file F line 5: duplicate name plant",
    );
    check(
        &format!(
            "{good}{filters}{}",
            second.replace("mqtt://c", "mqtt://localhost")
        ),
        "mqtt.bridge.address of bridge two: localhost:1883 is this gateway's own mqtt.listen; \
             name the other broker (file F line 7)",
    );
    check(
        "[mqtt.bridge]\nname = \"plant\"\n",
        "mqtt.bridge in file F line 1: write [[mqtt.bridge]], with double brackets",
    );
    let many: String = (0..9)
        .map(|number| second.replace("two", &format!("b{number}")))
        .collect();
    check(
        &many,
        "mqtt.bridge in file F line 33: at most 8 are allowed",
    );
}

#[test]
fn a_line_that_is_not_toml_is_named() {
    let directory = TestDirectory::new("config");
    let file = directory.path().join("sluice.toml");
    std::fs::write(&file, "shards = 1\nmemory == 2\n").unwrap();
    let error = check_file(&file).unwrap_err().to_string();
    assert!(error.contains("line 2: "), "{error}");
}

#[test]
fn values_that_do_not_fit_together_name_the_one_that_gives_way() {
    check(
        "group.min.session.timeout.ms = 10\ngroup.max.session.timeout.ms = 9\n",
        "group.min.session.timeout.ms in file F line 1: 10 is more than \
             group.max.session.timeout.ms (9)",
    );
    check(
        "socket.request.max.bytes = 65536\n",
        "message.max.bytes in its default: 1048588 is more than \
             socket.request.max.bytes (65536)",
    );
    check(
        "num.partitions = 10001\n",
        "num.partitions in file F line 1: 10001 is more than the partitions of a topic (10000)",
    );
    check(
        "kafka.listen = \"10.0.0.1:7\"\nadmin.listen = \"10.0.0.1:7\"\n",
        "admin.listen in file F line 2: 10.0.0.1:7 is already used by kafka.listen",
    );
    check(
        "memory = \"130M\"\nshards = 5\n",
        "shards in file F line 2: 130 MB of memory is enough for 4 shard(s), not 5",
    );
    check(
        "memory = \"130M\"\nsocket.request.max.bytes = 64000000\n",
        "socket.request.max.bytes in file F line 2: 130 MB of memory on 1 shard(s) allows \
             requests of up to 51.3 MB (51368512 bytes), not 64 MB",
    );
}

#[test]
fn an_mqtt_listener_that_others_reach_needs_passwords_or_the_operators_word() {
    check(
        "mqtt.listen = \"10.0.0.7:1883\"\n",
        "mqtt.listen in file F line 1: clients of other machines could connect to \
             10.0.0.7:1883 without a password; set mqtt.password.file, or \
             mqtt.anonymous = true",
    );
    check(
        "mqtt.listen = \"off\"\nmqtt.websocket.listen = \"0.0.0.0:8083\"\n",
        "mqtt.websocket.listen in file F line 2: clients of other machines could connect to \
             0.0.0.0:8083 without a password; set mqtt.password.file, or \
             mqtt.anonymous = true",
    );
    check(
        "mqtt.anonymous = false\n",
        "mqtt.anonymous in file F line 1: no client could connect without mqtt.password.file",
    );
    for (fine, is_anonymous) in [
        ("mqtt.listen = \"[::1]:1883\"", true),
        ("mqtt.listen = \"localhost:1883\"", true),
        (
            "mqtt.listen = \"0.0.0.0:1883\"\nmqtt.anonymous = true",
            true,
        ),
        (
            "mqtt.listen = \"0.0.0.0:1883\"\nmqtt.password.file = \"p\"",
            false,
        ),
        ("mqtt.password.file = \"p\"\nmqtt.anonymous = true", true),
    ] {
        let config = loaded(&[], &[], fine);
        assert_eq!(config.allows_anonymous_mqtt(), is_anonymous, "{fine}");
    }
}

#[test]
fn flags_win_over_the_environment_and_that_over_files() {
    let file = "shards = 2\nnode.id = 5\nmemory = \"130M\"\n";
    let environment = [
        ("SLUICE_SHARDS", "3"),
        ("SLUICE_NODE_ID", "6"),
        ("HOME", "/"),
    ];
    let config = loaded(&[("shards", "4")], &environment, file);
    assert_eq!(config.shards, Some(4));
    assert_eq!(config.node_id, 6);
    assert_eq!(config.memory_bytes, Some(130_000_000));
    assert_eq!(config.data_dir, PathBuf::from("./sluice-data"));
}

#[test]
fn a_key_in_the_wrong_place_or_of_kafka_points_to_the_right_one() {
    let mirror = "[[mirror]]\nname = \"hq\"\nbootstrap = \"a:1\"\n";
    let misplaced = "`memory` is a broker key: move it above the first [table], or it belongs \
                         to that table";
    check(
        &format!("{mirror}memory = 1\n"),
        &format!("unknown key `mirror.memory` in file F line 4; {misplaced}"),
    );
    check(
        "[kafka]\nmemory = 1\n",
        &format!("unknown key `kafka.memory` in file F line 2; {misplaced}"),
    );
    check(
        &format!("{mirror}bootstrap_servers = \"a:1\"\n"),
        "unknown key `mirror.bootstrap_servers` in file F line 4; did you mean `mirror.bootstrap`?",
    );
    check(
        &format!("{mirror}topics = [[\"a\"]]\n"),
        "mirror.topics in file F line 4: expected a quoted value or an array of them",
    );
}

#[test]
fn arrays_aliases_and_keys_that_extend_others_are_read() {
    let rules = loaded(&[("mqtt.rules", "a/+ -> a; b/# -> b")], &[], "").mqtt_rules;
    let file = "memory = \"130M\"\nmemory.lock = true\nmqtt.rules = [\"a/+ -> a\", \"b/# -> b\"]";
    for file in [file, &file.replace("memory.lock", "lock.memory")] {
        let config = loaded(&[], &[], file);
        assert!(config.memory_lock && config.memory_bytes == Some(130_000_000));
        assert_eq!(config.mqtt_rules, rules);
    }
}

#[test]
fn quoted_names_and_sections_are_the_same() {
    let config = loaded(
        &[],
        &[],
        "\"max.connections\" = 9\n[max.connections]\nper.ip = 3\n",
    );
    assert_eq!(config.max_connections, Some(9));
    assert_eq!(config.max_connections_per_ip, 3);
}

#[test]
fn a_value_that_a_later_source_replaces_with_another_is_reported() {
    let directory = TestDirectory::new("overridden-values");
    let main = "memory = '130M'\nshards = 1\nstorage.bytes.max = '8G'\nmqtt.rules = 'a -> b'";
    let later = "memory = '130M'\nstorage.bytes.max = 'auto'\nmqtt.rules = []";
    let files = [("main.toml", main), ("later.toml", later)].map(|(name, text)| {
        let file = directory.path().join(name);
        std::fs::write(&file, text).unwrap();
        file
    });
    let variables = [("SLUICE_SHARDS".to_owned(), "2".to_owned())];
    let lines = overridden_values(&files, variables.into_iter()).unwrap();
    let prefix = format!("{}/", directory.path().display());
    assert_eq!(
        Vec::from_iter(lines.iter().map(|line| line.replace(&prefix, ""))),
        [
            "storage.bytes.max in file main.toml line 3 is not in force, because file later.toml \
             line 2 overrides it",
            "mqtt.rules in file main.toml line 4 is not in force, because file later.toml line 3 \
             overrides it",
            "shards in file main.toml line 2 is not in force, because variable SLUICE_SHARDS \
             overrides it",
        ]
    );
}
