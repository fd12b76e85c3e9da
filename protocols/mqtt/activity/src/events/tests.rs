//! A model of a topic with retention, its compacted copy and the checkpoint; records; the pace.

use std::collections::BTreeMap;

use mqtt_wire::reason::ReasonCode;

use super::*;

const NOW: Duration = Duration::ZERO;
const LEFT: Change = Change::Disconnected(ReasonCode::Success);

fn event(client_id: &str, port: usize, change: Change) -> Event {
    let connection = Connection {
        user: Some("ada".to_owned()),
        address: format!("10.0.0.7:{port}"),
        listener: "devices".to_owned(),
    };
    Event {
        client_id: client_id.into(),
        connection: Arc::new(connection),
        change,
        time: NOW,
    }
}

#[derive(Default)]
struct Site {
    queue: EventQueue,
    /// The port of each open connection.
    open: BTreeMap<String, usize>,
    /// All records that were ever stored, as a copy has them.
    topic: Vec<Event>,
    log_start: usize,
    checkpoint: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Site {
    fn started() -> Self {
        let mut site = Self::default();
        site.load();
        site
    }

    fn toggle(&mut self, client_id: &str, port: usize) -> usize {
        if let Some(port) = self.open.remove(client_id) {
            return self.queue.push(event(client_id, port, LEFT));
        }
        self.open.insert(client_id.to_owned(), port);
        self.queue.push(event(client_id, port, Change::Connected))
    }

    fn load(&mut self) {
        self.queue = EventQueue::default();
        for (client_id, port) in &self.open {
            self.queue.push(event(client_id, *port, Change::Ongoing));
        }
        let mut roster = Roster::new("events", [7; 16]);
        for (key, value) in &self.checkpoint {
            roster.load_checkpoint(key, value.as_deref());
        }
        let first = usize::try_from(roster.offset()).unwrap();
        for event in &self.topic[first.max(self.log_start)..] {
            roster.load_event(event.client_id.as_bytes(), Some(&event.value(1)));
        }
        roster.set_offset(self.end_offset());
        let end = Change::EndedWithBroker;
        self.queue.handle_loaded(NOW, roster, end);
    }

    fn end_offset(&self) -> i64 {
        i64::try_from(self.topic.len()).unwrap()
    }

    fn append(&mut self) -> bool {
        let batch = self.queue.poll_batch(500);
        self.topic.extend_from_slice(batch.unwrap_or_default());
        batch.is_some()
    }

    fn commit_all(&mut self) {
        let mut offset = self.end_offset();
        while self.append() {
            self.queue.handle_committed(Some(offset));
            offset = self.end_offset();
        }
    }

    fn save(&mut self, is_stored: bool, is_confirmed: bool) {
        let checkpoint = self.queue.roster.take_checkpoint(600);
        if is_stored {
            self.checkpoint.extend(checkpoint.records.clone());
        }
        if !is_confirmed {
            self.queue.roster.handle_checkpoint_failed(checkpoint);
        }
    }

    fn expire_all(&mut self) {
        self.commit_all();
        while self.queue.roster.is_unsaved() {
            self.save(true, true);
        }
        self.log_start = self.topic.len();
    }

    fn assert_lists_open_connections(&mut self, first: usize, context: &str) {
        self.commit_all();
        let mut last = BTreeMap::new();
        for event in &self.topic[first..] {
            last.insert(&*event.client_id, event);
        }
        let listed = last.values().filter(|event| event.is_connected());
        let listed = listed.map(|event| (&*event.client_id, event.connection.address.clone()));
        let open = self.open.iter();
        let open = open.map(|(client_id, port)| (&**client_id, format!("10.0.0.7:{port}")));
        assert_eq!(Vec::from_iter(listed), Vec::from_iter(open), "{context}");
    }

    fn changes(&self) -> Vec<(&str, Change)> {
        let events = self.topic.iter();
        Vec::from_iter(events.map(|event| (&*event.client_id, event.change)))
    }
}

#[test]
fn the_last_record_is_true_after_crashes_failures_and_retention() {
    for seed in 0..300_u64 {
        let mut state = seed;
        let mut below = |limit: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005);
            state = state.wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % limit
        };
        let mut site = Site::started();
        for step in 0..200 {
            match below(14) {
                0 => site.commit_all(),
                1 => {
                    let stored_count = site.topic.len();
                    site.append();
                    site.append();
                    if below(2) == 0 {
                        site.topic.truncate(stored_count);
                    }
                    site.queue.handle_failed();
                }
                2 => site.save(true, true),
                3 => site.save(below(2) == 0, false),
                4 => {
                    // A crash.
                    site.append();
                    site.open.clear();
                    site.load();
                }
                5 => {
                    // Off and on.
                    site.open.pop_first();
                    site.load();
                }
                6 => site.expire_all(),
                8 => drop(site.queue.thin_above(0)),
                7 => site.assert_lists_open_connections(0, &format!("seed {seed}")),
                _ => drop(site.toggle(&format!("client-{}", below(8)), step)),
            }
        }
        site.assert_lists_open_connections(0, &format!("seed {seed}"));
    }
}

#[test]
fn a_load_ends_only_what_is_listed_and_no_longer_open() {
    let mut site = Site::started();
    for client_id in ["stays", "left", "returns"] {
        site.toggle(client_id, 1);
    }
    site.expire_all();
    site.toggle("left", 1);
    site.commit_all();
    site.open.insert("returns".to_owned(), 2);
    site.load();
    site.commit_all();
    let added = [
        ("returns", Change::EndedWithBroker),
        ("returns", Change::Ongoing),
        ("stays", Change::Ongoing),
    ];
    assert_eq!(site.changes()[4..], added);
}

#[test]
fn deleted_records_of_open_connections_are_repeated() {
    let mut site = Site::started();
    site.toggle("stays", 1);
    site.toggle("leaves", 2);
    site.expire_all();
    assert!(!site.queue.handle_log_start(NOW, 0));
    site.toggle("leaves", 2);
    assert!(site.queue.handle_log_start(NOW, 2));
    site.assert_lists_open_connections(2, "what retention has left");
    assert!(!site.queue.handle_log_start(NOW, 2));
}

#[test]
fn a_storm_is_bounded_and_keeps_each_last_state() {
    for (client_count, is_each_kept) in [(7, true), (8000, true), (100_000, false)] {
        let mut site = Site::started();
        site.toggle("listed", 1);
        site.commit_all();
        site.toggle("unconfirmed", 1);
        site.append();
        site.queue.handle_failed();
        for client_id in ["listed", "unconfirmed", "new"] {
            site.toggle(client_id, 1);
        }
        let mut omitted_count = 0;
        for number in 0..40_000 {
            let client_id = format!("client-{}", number % client_count);
            omitted_count += site.toggle(&client_id, number) + site.toggle(&client_id, number);
            assert!(site.queue.waiting_bytes() <= WAITING_BYTES_MAX + THINNING_BYTES);
        }
        assert_eq!(omitted_count + site.queue.count(), 80_004);
        site.assert_lists_open_connections(0, "after the storm");
        let key_count = client_ids(site.topic.iter()).len();
        assert_eq!(key_count == client_count + 3, is_each_kept);
    }
}

#[test]
fn a_fleet_that_reconnects_once_loses_no_event() {
    let mut site = Site::started();
    for number in 0..4000 {
        assert_eq!(site.toggle(&format!("client-{}", number % 2000), number), 0);
    }
}

#[test]
fn values_are_json_and_only_generated_ids_get_a_tombstone() {
    let text = |event: Event| String::from_utf8(event.value(5)).unwrap();
    let fields =
        r#""client_id":"a\"b","user":"ada","address":"10.0.0.7:9","listener":"devices","run":5"#;
    assert_eq!(
        text(event("a\"b", 9, Change::Connected)),
        format!(r#"{{"event":"connected",{fields}}}"#)
    );
    let too_large = Change::Disconnected(ReasonCode::PacketTooLarge);
    assert_eq!(
        text(event("a\"b", 9, too_large)),
        format!(
            r#"{{"event":"disconnected",{fields},"reason":"error","detail":"packet too large"}}"#
        )
    );
    let generated = "auto-0123456789abcdef0123456789abcdef";
    assert!(event(generated, 1, Change::EndedWithBroker).has_tombstone());
    assert!(!event(generated, 1, Change::Connected).has_tombstone());
    assert!(!event("auto-feeder", 1, LEFT).has_tombstone());
}

#[test]
fn a_roster_ignores_other_topics_and_the_offset_of_a_deleted_one() {
    let mut site = Site::started();
    site.toggle("boiler", 1);
    site.expire_all();
    site.queue.roster.set_offset(5000);
    site.save(true, true);
    for (topic, topic_id, expected) in [
        ("events", [7; 16], (1, 5000)),
        ("events", [8; 16], (1, 0)),
        ("event", [7; 16], (0, 0)),
    ] {
        let mut roster = Roster::new(topic, topic_id);
        for (key, value) in &site.checkpoint {
            roster.load_checkpoint(key, value.as_deref());
        }
        roster.load_event(b"other", Some(b"\xff no event"));
        roster.load_event(b"boiler", Some(b"{}"));
        assert_eq!((roster.clients.len(), roster.offset()), expected);
    }
}

/// The times of the commits of a journal without readings, during two minutes of events. A mirror
/// adds one `intent_delay` after each commit of events.
fn commit_times(period_ms: u64, intent_delay: Option<Duration>) -> Vec<Duration> {
    let mut pace = Pace::new(true);
    let mut commits = Vec::new();
    let mut commit_due = Duration::MAX;
    let mut waiting_bytes = 0;
    let mut in_flight_bytes = 0;
    for now_ms in 0..120_000 {
        let now = Duration::from_millis(now_ms);
        if now >= commit_due || in_flight_bytes >= 64 << 10 {
            commits.push(now);
            commit_due = Duration::MAX;
            if std::mem::take(&mut in_flight_bytes) > 0 {
                pace.handle_result(now);
                commit_due = intent_delay.map_or(Duration::MAX, |delay| now + delay);
            }
        }
        if now_ms % period_ms == 0 {
            waiting_bytes += 200;
        }
        while waiting_bytes > 0 {
            let bytes_max = match pace.poll(now, in_flight_bytes) {
                Turn::Due(bytes_max) => bytes_max,
                Turn::WaitUntil(_) | Turn::WaitForResult => break,
            };
            let bytes = bytes_max.min(waiting_bytes);
            waiting_bytes -= bytes;
            in_flight_bytes += bytes;
            commit_due = commit_due.min(now + DUE_WAIT);
            assert!(in_flight_bytes < 256 << 10, "it takes two commits");
        }
    }
    commits
}

#[test]
fn events_alone_flush_once_in_ten_seconds_and_do_not_wait_much_longer() {
    for period_ms in [1, 20, 49, 50, 700, 3000] {
        let commits = commit_times(period_ms, None);
        assert!(commits.len() >= 9, "{period_ms} ms: {commits:?}");
        let mut gaps = commits.windows(2).map(|pair| pair[1] - pair[0]);
        assert!(gaps.all(|gap| gap.as_secs() >= 10), "{commits:?}");
    }
}

#[test]
fn the_intents_of_a_mirror_and_the_events_do_not_cause_each_other() {
    for delay_ms in [600, 1500, 4000, 6000] {
        for period_ms in [20, 300, 1000] {
            let commits = commit_times(period_ms, Some(Duration::from_millis(delay_ms)));
            assert!(commits.len() <= 2 * 12, "{delay_ms} ms: {commits:?}");
        }
    }
}
