//! Tests of the activity of topics and clients.

use std::time::Duration;

use mqtt_mapping::partition::PartitionName;
use mqtt_wire::reason::ReasonCode;

use super::{Activity, Client, Cursors, DAY_MS, Departure, Extent, Listed, Page, Part, Saver};

const START_MS: i64 = 1_800_000_000_000;
const LOG: PartitionName = PartitionName {
    topic_id: [1; 16],
    partition: 0,
};

fn extent(start: i64, end: i64) -> Extent {
    Extent {
        start,
        local_start: start,
        end,
    }
}

/// Reads a log that has one message a second, in at most `reads` steps.
fn read(activity: &mut Activity, end: i64, reads: usize, name: impl Fn(i64) -> String) {
    let now_ms = START_MS + end * 1000;
    activity.handle_extent(LOG, extent(0, end), now_ms);
    for _ in 0..reads {
        let Some(window) = activity.poll_read(LOG) else {
            break;
        };
        let offsets = window.start..window.end.min(window.start + 5000);
        for offset in offsets.clone() {
            activity.handle_message(
                (&name(offset), ""),
                (LOG, offset),
                START_MS + offset * 1000,
                now_ms,
            );
        }
        activity.handle_read(LOG, offsets, now_ms);
    }
}

fn quiet_first(activity: &Activity, second: i64) -> Vec<Listed> {
    let age = |time_ms| Some(START_MS + second * 1000 - time_ms);
    let topics = activity.topics_after("");
    let mut all = Vec::from_iter(topics.filter_map(|(name, _)| activity.listed(name, &age)));
    all.sort_by_key(|listed| {
        std::cmp::Reverse((listed.topic.cadence.is_quiet(listed.age_ms), listed.age_ms))
    });
    all
}

fn copy(from: &Activity, to: &mut Activity, part: Part, pages_max: usize) {
    let (mut next, mut cursors) = (Some(String::new()), Cursors::default());
    for _ in 0..pages_max {
        let Some(after) = next else { break };
        let page = from.page(part, 0, &after);
        next = page.next.clone();
        to.merge(part, page, &mut cursors, START_MS);
    }
}

fn client(port: u16, second: i64, reason: Option<ReasonCode>) -> Client {
    Client {
        time_ms: START_MS + second * 1000,
        departure: reason.map(Departure::from),
        address: ([10, 0, 0, 1], port).into(),
        user: None,
        is_regular: false,
        starts_ms: [0; 4],
    }
}

#[test]
fn a_backlog_is_read_from_its_end_and_gives_the_right_rates() {
    let name = |offset: i64| match offset {
        ..1000 if offset % 10 == 1 => "stopped".to_owned(),
        _ if offset % 15_000 == 3 => "slow".to_owned(),
        _ => format!("fast/{}", offset % 2),
    };
    let mut activity = Activity::new(1 << 30);
    read(&mut activity, 70_000, 4, name);
    assert_eq!(activity.unread_records(), 50_000);
    assert_eq!(
        quiet_first(&activity, 70_000).last().unwrap().age_ms,
        Some(1000)
    );
    read(&mut activity, 70_000, 100, name);
    let found = quiet_first(&activity, 70_000);
    let found = Vec::from_iter(found.iter().map(|one| {
        (
            &*one.name,
            one.topic.cadence.interval_ms().unwrap(),
            one.topic.cadence.is_quiet(one.age_ms),
        )
    }));
    let expected = [
        ("stopped", 10_000, true),
        ("slow", 15_000_000, false),
        ("fast/0", 2000, false),
    ];
    assert_eq!(found[..3], expected);
}

#[test]
fn a_full_table_says_so_and_keeps_the_sensors() {
    let one_off: fn(i64) -> String = |offset| format!("reply/{offset}");
    for (flood, admits) in [
        (one_off, true),
        (|offset| format!("plant/{}", offset >> 1), false),
    ] {
        let mut activity = Activity::new(1 << 20);
        let name = |offset| match offset {
            0 | 1 => "plant/stopped".to_owned(),
            5000 | 9000 => "new/sensor".to_owned(),
            _ => flood(offset),
        };
        read(&mut activity, 100, 9, name);
        assert_eq!(activity.full_at_ms(Part::Topics), None);
        read(&mut activity, 10_000, 9, name);
        let found = quiet_first(&activity, 10_000);
        assert!(found.len() < 220 && activity.full_at_ms(Part::Topics).is_some());
        assert_eq!(found[0].name, "plant/stopped");
        assert_eq!(found.iter().any(|one| one.name == "new/sensor"), admits);
    }
}

#[test]
fn a_dropped_topic_does_not_return_with_an_older_message() {
    let mut activity = Activity::new(1 << 20);
    let name = |offset| format!("a/{}", offset % 20_000);
    read(&mut activity, 20_500, 9, name);
    let found = quiet_first(&activity, 0);
    assert!(found.len() > 100 && found.iter().all(|one| one.topic.offset >= 500));
}

#[test]
fn a_new_leader_reads_again_what_it_has_not_received() {
    let name = |offset| format!("sensor/{offset}");
    let mut old = Activity::new(1 << 30);
    read(&mut old, 1200, 9, name);
    for (pages, reads) in [(1, 1), (3, 0)] {
        let mut new = Activity::new(1 << 30);
        copy(&old, &mut new, Part::Topics, pages);
        read(&mut new, 1200, reads, name);
        assert_eq!(
            (quiet_first(&new, 0).len(), new.unread_records()),
            (1200, 0)
        );
    }
}

#[test]
fn a_topic_outlasts_its_records_and_follows_a_restored_log() {
    let mut activity = Activity::new(1 << 30);
    read(&mut activity, 100, 9, |_| "a".to_owned());
    read(&mut activity, 40, 9, |_| "a".to_owned());
    assert_eq!(quiet_first(&activity, 0)[0].topic.offset, 39);
    for (start, days, count) in [(0, 400, 1), (40, 89, 1), (40, 91, 0)] {
        activity.handle_extent(LOG, extent(start, 40), START_MS);
        activity.sweep(&|_| true, &|_| Some(days * DAY_MS));
        assert_eq!(quiet_first(&activity, 0).len(), count);
    }
}

#[test]
fn a_replaced_home_corrects_departures_but_ends_no_newer_connection() {
    let (mut old, mut new) = (Activity::new(1 << 30), Activity::new(1 << 30));
    for id in ["back", "gone", "unknown"] {
        old.handle_client(id, client(1, 0, None), 1);
    }
    copy(&old, &mut new, Part::Clients, 1);
    old.handle_client("gone", client(1, 5, Some(ReasonCode::KeepAliveTimeout)), 1);
    new.handle_client("back", client(2, 10, None), 2);
    new.handle_client("back", client(3, 11, None), 2);
    new.handle_client("back", client(2, 11, Some(ReasonCode::SessionTakenOver)), 2);
    new.end_connections(2, Departure::BROKER_FAILED, START_MS + 9000);
    old.handle_client(
        "back",
        client(1, 60, Some(ReasonCode::ServerUnavailable)),
        0,
    );
    copy(&old, &mut new, Part::Clients, 1);
    let offline = new.offline_clients().into_iter();
    assert_eq!(
        Vec::from_iter(offline.map(|(id, one)| (id, one.departure.unwrap().text()))),
        [
            ("unknown", "not back after a broker failure"),
            ("gone", "keep-alive timeout")
        ]
    );
}

#[test]
fn writes_keep_their_rate_and_a_torn_file_leaves_the_other() {
    let (mut activity, start) = (Activity::new(1 << 30), (Duration::ZERO, START_MS));
    let (mut saver, _) = Saver::load(&mut activity, Part::Clients, &[], start);
    let (mut files, mut times, mut last) = ([Vec::new(), Vec::new()], Vec::new(), 0);
    for second in (0..86_400_u32).step_by(10) {
        activity.handle_client("a", client(1, second.into(), None), 0);
        let now = Duration::from_secs(second.into());
        if let Some((number, file)) = saver.poll_write(&activity, now, false) {
            last = usize::try_from(number).unwrap();
            files[last] = file;
            times.push(activity.client("a").unwrap().time_ms);
        }
    }
    assert!((100..140).contains(&times.len()), "{}", times.len());
    for _ in 0..2 {
        let mut loaded = Activity::new(1 << 30);
        Saver::load(&mut loaded, Part::Clients, &files, start);
        assert_eq!(loaded.client("a").map(|one| one.time_ms), times.pop());
        files[last][12] ^= 1;
    }
}

/// Plays a script with one step a second: `+ID` connects, `-ID` leaves, `ID` publishes to the one
/// topic, and `.` waits for a minute. The log is read at `?` and at the end. Returns whether the
/// topic is quiet after `silence_seconds`, on this node and on one that has loaded its tables.
fn is_quiet_after(script: &str, silence_seconds: i64) -> bool {
    let (mut activity, mut unread, mut second) = (Activity::new(1 << 30), Vec::new(), 0);
    for step in script.split_whitespace().chain(["?"]) {
        second += 1;
        match step.split_at(1) {
            ("+", id) => activity.handle_client(id, client(1, second, None), 0),
            ("-", id) => {
                activity.handle_client(id, client(1, second, Some(ReasonCode::Success)), 0);
            }
            (".", _) => second += 60,
            ("?", _) => {
                for (id, sent) in unread.drain(..) {
                    let time_ms = START_MS + sent * 1000;
                    activity.handle_message(("t", id), (LOG, sent), time_ms, time_ms);
                }
            }
            _ => unread.push((step, second)),
        }
    }
    let mut copy = Activity::new(1 << 30);
    for part in [Part::Topics, Part::Clients] {
        let page = Page::decode(&activity.page(part, 0, "").encode()).unwrap();
        copy.merge(part, page, &mut Cursors::default(), START_MS);
    }
    assert_eq!(copy.client("a"), activity.client("a"));
    let [own, copied] = [activity, copy].map(|tables| {
        let (_, topic) = tables.topics_after("").next().unwrap();
        (tables.connections()).is_quiet(topic, Some(silence_seconds * 1000))
    });
    assert_eq!(own, copied, "{script}");
    own
}

#[test]
fn a_dead_sensor_is_quiet_whoever_connects() {
    for script in [
        "+a a a a a -a +a a",
        "+a a a a a -a +a a -a +a a -a +a a",
        "+a a a a a ? . -a +a a ? . -a +a a ? . -a +a a",
        "+a a a a a +b a",
        // It sleeps between its readings.
        "+a a -a +a a -a +a +b a -a",
    ] {
        assert!(is_quiet_after(script, 31), "{script}");
        assert!(!is_quiet_after(script, 29), "{script}");
    }
}

#[test]
fn a_topic_that_announces_connections_is_not_quiet_while_the_last_one_lasts() {
    for script in [
        "+a a -a +a a".to_owned(),
        "+a . a -a +a . a".to_owned(),
        "+a a -a +b b -b +c c".to_owned(),
        "+a a -a ".repeat(20) + "+a a",
        "+a a a a -a a ? ".repeat(20) + "+a a",
    ] {
        assert!(!is_quiet_after(&script, 86_400), "{script}");
    }
}

#[test]
fn a_page_is_readable_with_and_without_its_supplement() {
    let mut activity = Activity::new(1 << 30);
    read(&mut activity, 100, 9, |offset| format!("a/{}", offset % 7));
    let page = activity.page(Part::Topics, 0, "");
    let bare = postcard::to_vec(&page).unwrap();
    assert_eq!(Page::decode(&bare).unwrap().topics.len(), 7);
    let ignoring: Page = postcard::from_bytes(&page.encode()).unwrap();
    assert_eq!(ignoring.topics.len(), 7);
}
