//! The coordinator against a log in memory.

use kafka_lite::api::list_transactions::ListTransactionsRequest;
use kafka_lite::error_code::ErrorCode;

use super::limits::{COMPLETION_DELAY_MS, IDLE_MEMORY_FACTOR, MARKER_WAIT_MS};
use super::*;

const ID: &str = "orders";
const TIMEOUT_MS: i32 = 60_000;
const DAY_MS: i64 = 86_400_000;

type Response = Result<Reply, TransactionError>;

struct Site {
    core: Coordinator,
    now: Now,
    log: Vec<Append>,
    responses: BTreeMap<Token, Response>,
    markers: Vec<(MarkerOrder, Vec<i32>)>,
    next: u64,
}

fn partition(index: i32) -> TopicPartition {
    TopicPartition {
        topic_id: [7; 16],
        topic: "t".to_owned(),
        index,
    }
}

fn init(current: Option<Producer>) -> Request {
    let timeout_ms = TIMEOUT_MS;
    Request::Init {
        timeout_ms,
        current,
    }
}

fn add(producer: Producer, index: i32) -> Request {
    Request::Add {
        producer,
        partitions: vec![partition(index)],
        connection: 5,
    }
}

fn verify(producer: Producer, index: i32, is_v2: bool) -> Request {
    Request::Verify(Verification {
        producer,
        partition: partition(index),
        adds_partition: is_v2,
        accepts_early: true,
    })
}

const fn end(producer: Producer, is_commit: bool, is_v2: bool) -> Request {
    Request::End {
        producer,
        is_commit,
        is_v2,
        connection: 5,
    }
}

impl Site {
    fn new() -> Self {
        let now = Now {
            monotonic_ms: 0,
            timestamp_ms: 1_800_000_000_000,
        };
        let options = Options {
            coordinator_epoch: 1,
            timeout_max_ms: 900_000,
            id_expiration_ms: 7 * DAY_MS,
            memory_bytes_max: 16 << 10,
        };
        Self {
            core: Coordinator::new(options, now),
            now,
            log: Vec::new(),
            responses: BTreeMap::new(),
            markers: Vec::new(),
            next: 100,
        }
    }

    /// A producer whose epoch began with a version 2 EndTxn.
    fn with_v2_producer() -> (Self, Producer) {
        let mut site = Self::new();
        let first = site.producer(init(None));
        let producer = site.producer(end(first, false, true));
        (site, producer)
    }

    fn drain(&mut self) {
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Reply { token, result, .. } => {
                    assert!(self.responses.insert(token, result).is_none());
                }
                Output::Markers {
                    order, partitions, ..
                } => (self.markers).push((order, partitions.iter().map(|one| one.1).collect())),
                Output::Event(..) => {}
            }
        }
    }

    fn send_for(&mut self, id: &str, request: Request) -> Token {
        self.next += 1;
        if self.core.needs_producer_id(id, &request) {
            self.core.handle_producer_id(self.next.cast_signed());
        }
        (self.core).handle_request(self.now, Token(self.next), id, request);
        self.drain();
        Token(self.next)
    }

    fn send(&mut self, request: Request) -> Token {
        self.send_for(ID, request)
    }

    fn flush(&mut self) {
        while let Some(append) = self.core.poll_append() {
            let offset = i64::try_from(self.log.len()).unwrap();
            if let Some(id) = &append.id {
                self.core.handle_appended(self.now, id, Some(offset));
            }
            self.log.push(append);
        }
        self.drain();
    }

    fn ask(&mut self, request: Request) -> Response {
        let token = self.send(request);
        self.flush();
        self.responses[&token]
    }

    fn producer(&mut self, request: Request) -> Producer {
        match self.ask(request) {
            Ok(Reply::Producer(producer)) => producer,
            other => panic!("{other:?}"),
        }
    }

    fn verified(&self, token: Token) -> Verified {
        match self.responses[&token] {
            Ok(Reply::Verified(verified)) => verified,
            other => panic!("{other:?}"),
        }
    }

    fn write_markers(&mut self) -> (MarkerOrder, Vec<i32>) {
        assert_eq!(self.markers.len(), 1);
        let markers = self.markers.remove(0);
        self.core.handle_markers_written(self.now, ID);
        self.flush();
        markers
    }

    fn wait(&mut self, duration_ms: u64) {
        self.now.monotonic_ms += duration_ms;
        self.core
            .handle_timeout(self.now, Some(&self.now.timestamp_ms));
        self.flush();
    }

    fn fail_over(&mut self) {
        self.load(None);
    }

    /// Starts a coordinator that finds the last record lost.
    fn lose_last_record(&mut self) {
        self.log.pop();
        self.load(i64::try_from(self.log.len()).ok());
    }

    fn load(&mut self, lost: Option<i64>) {
        let mut options = self.core.context.options;
        options.coordinator_epoch += 1;
        self.core = Coordinator::new(options, self.now);
        self.markers.clear();
        for (offset, one) in (0..).zip(&self.log) {
            (self
                .core
                .load_record(offset, &one.key, one.value.as_deref()))
            .unwrap();
        }
        if let Some(offset) = lost {
            self.core.load_lost_record(offset);
        }
        self.core.finish_loading(self.now);
        self.drain();
    }

    fn state(&self) -> &'static str {
        self.core.get(ID).map_or("none", |one| one.state_name())
    }
}

#[test]
fn neither_response_nor_marker_precedes_the_commit_of_the_decision() {
    let mut site = Site::new();
    let producer = site.producer(init(None));
    assert_eq!(
        site.ask(verify(producer, 0, false)),
        Err(TransactionError::InvalidState)
    );
    site.producer(add(producer, 0));
    let granted = site.send(verify(producer, 0, false));
    let tokens = [0; 2].map(|_| site.send(end(producer, true, false)));
    assert!(site.markers.is_empty() && !tokens.iter().any(|one| site.responses.contains_key(one)));
    site.flush();
    assert!(tokens.iter().all(|one| site.responses[one].is_ok()));
    assert_eq!(site.state(), "PrepareCommit");
    let (order, partitions) = site.write_markers();
    assert_eq!(
        (order.producer, order.is_commit, partitions),
        (producer, true, vec![0])
    );
    assert!(site.verified(granted).offset < order.decision_offset);
    assert_eq!(site.state(), "CompleteCommit");
    assert_eq!(
        site.ask(end(producer, false, false)),
        Err(TransactionError::InvalidState)
    );
}

#[test]
fn a_failed_append_is_retriable_and_its_decision_stands() {
    let mut site = Site::new();
    let producer = site.producer(init(None));
    site.producer(add(producer, 0));
    let token = site.send(end(producer, true, false));
    let append = site.core.poll_append().unwrap();
    (site.core).handle_appended(site.now, &append.id.unwrap(), None);
    site.drain();
    assert_eq!(site.responses[&token], Err(TransactionError::Unavailable));
    let abort = site.send(end(producer, false, false));
    assert!(site.markers.is_empty() && !site.responses.contains_key(&abort));
    site.wait(TIMEOUT_MS.unsigned_abs().into());
    assert_eq!(site.responses[&abort], Err(TransactionError::InvalidState));
    assert!(site.write_markers().0.is_commit);
}

#[test]
fn the_next_coordinator_resends_markers_unless_the_completion_was_written() {
    let mut site = Site::new();
    let producer = site.producer(init(None));
    site.producer(add(producer, 3));
    site.producer(end(producer, true, false));
    site.write_markers();
    site.fail_over();
    let (order, partitions) = site.write_markers();
    assert_eq!((order.coordinator_epoch, partitions), (2, vec![3]));
    site.wait(COMPLETION_DELAY_MS);
    site.fail_over();
    assert!(site.markers.is_empty());
    assert_eq!(site.producer(end(producer, true, false)), producer);
}

#[test]
fn version_1_waits_for_the_markers_and_ignores_an_older_connection() {
    let mut site = Site::new();
    let producer = site.producer(init(None));
    site.producer(add(producer, 0));
    site.producer(end(producer, true, false));
    let late = site.send(add(producer, 1));
    site.wait(MARKER_WAIT_MS);
    assert_eq!(site.responses[&late], Err(TransactionError::Concurrent));
    let next = site.send(add(producer, 1));
    site.write_markers();
    assert!(site.responses[&next].is_ok());
    let delayed = Request::End {
        producer,
        is_commit: true,
        is_v2: false,
        connection: 4,
    };
    assert_eq!(site.ask(delayed), Err(TransactionError::StaleConnection));
    assert_eq!(site.state(), "Ongoing");
}

#[test]
fn a_new_producer_aborts_the_open_transaction_and_fences_the_old_one() {
    let mut site = Site::new();
    let old = site.producer(init(None));
    site.producer(add(old, 0));
    let token = site.send(init(None));
    site.flush();
    assert!(!site.responses.contains_key(&token));
    let (order, _) = site.write_markers();
    assert_eq!((order.is_commit, order.producer.epoch), (false, 1));
    assert_eq!(
        site.responses[&token],
        Ok(Reply::Producer(Producer { epoch: 2, ..old }))
    );
    let requests = [
        init(Some(old)),
        add(old, 0),
        end(old, false, true),
        verify(old, 0, true),
    ];
    for request in requests {
        assert_eq!(site.ask(request), Err(TransactionError::Fenced));
    }
    let other = Producer { id: 1, epoch: 2 };
    assert_eq!(
        site.ask(add(other, 0)),
        Err(TransactionError::UnknownProducer)
    );
}

#[test]
fn a_producer_that_recovers_gets_one_new_epoch_however_often_it_asks() {
    let mut site = Site::new();
    let old = site.producer(init(None));
    let new = site.producer(init(Some(old)));
    site.fail_over();
    assert_eq!((new.epoch, site.producer(init(Some(old)))), (1, new));
}

#[test]
fn version_2_starts_the_next_transaction_before_the_markers_and_a_late_end_is_fenced() {
    let (mut site, first) = Site::with_v2_producer();
    let early = [0, 1].map(|index| site.send(verify(first, index, true)));
    assert!(early.iter().all(|one| !site.verified(*one).is_registered));
    let records = site.log.len();
    site.flush();
    assert_eq!(site.log.len(), records + 1);
    let second = site.producer(end(first, true, true));
    assert_eq!(site.producer(end(first, true, true)), second);
    assert_eq!(
        site.ask(end(first, false, true)),
        Err(TransactionError::InvalidState)
    );
    let [old, new] = [1, 2].map(|index| site.send(verify(second, index, true)));
    assert_eq!(site.verified(old).marker, Some(site.markers[0].0));
    assert_eq!(site.verified(new).marker, None);
    assert_eq!(
        site.ask(end(first, true, true)),
        Err(TransactionError::Fenced)
    );
    site.fail_over();
    let token = site.send(end(second, false, true));
    assert_eq!(site.write_markers().1, [0, 1]);
    assert!(site.responses[&token].is_ok());
    assert_eq!(site.write_markers().1, [1, 2]);
}

#[test]
fn markers_wait_for_the_next_transaction_only_if_the_last_one_came_in_time() {
    let (mut site, mut producer) = Site::with_v2_producer();
    // The pause before a transaction, and whether its markers then wait.
    for (pause_ms, is_held) in [(0, false), (9, true), (0, true), (10, false)] {
        let was_held = site.markers.is_empty();
        site.wait(pause_ms);
        assert_eq!(site.markers.is_empty(), was_held && pause_ms < 10);
        site.send(verify(producer, 0, true));
        if producer.epoch > 1 {
            site.write_markers();
        }
        site.send(end(producer, true, true));
        site.now.monotonic_ms += 10;
        site.flush();
        producer.epoch += 1;
        assert_eq!(site.markers.is_empty(), is_held, "{pause_ms}");
    }
}

#[test]
fn an_epoch_that_is_not_committed_gets_no_early_grant() {
    let (mut site, first) = Site::with_v2_producer();
    site.send(end(first, false, true));
    let token = site.send(verify(Producer { epoch: 2, ..first }, 0, true));
    assert!(!site.responses.contains_key(&token));
}

#[test]
fn only_monotonic_time_since_the_load_aborts() {
    let (mut site, producer) = Site::with_v2_producer();
    site.ask(verify(producer, 0, true)).unwrap();
    site.now.timestamp_ms += 400 * DAY_MS;
    site.wait(59_999);
    site.fail_over();
    site.wait(59_999);
    assert_eq!(site.state(), "Ongoing");
    site.wait(1);
    assert!(!site.write_markers().0.is_commit);
    assert_eq!(
        site.ask(end(producer, true, true)),
        Err(TransactionError::InvalidState)
    );
    assert_eq!(
        site.producer(end(producer, false, true)).epoch,
        producer.epoch + 1
    );
}

#[test]
fn an_exhausted_epoch_changes_the_producer_id() {
    let (mut site, mut last) = Site::with_v2_producer();
    last.epoch = i16::MAX - 1;
    site.core.entries.get_mut(ID).unwrap().stored.producer = last;
    site.ask(verify(last, 0, true)).unwrap();
    let next = site.producer(end(last, true, true));
    assert!(next.id != last.id && next.epoch == 0);
    site.fail_over();
    assert_eq!(site.producer(end(last, true, true)), next);
    let marker = site.write_markers().0.producer;
    assert_eq!((marker.id, marker.epoch), (last.id, i16::MAX));
}

#[test]
fn a_lost_registration_is_adopted_while_its_epoch_lasts_and_an_orphan_afterwards() {
    let (mut site, producer) = Site::with_v2_producer();
    site.send(verify(producer, 0, true));
    site.fail_over();
    assert!(site.core.claim(site.now, producer, &partition(0)));
    assert_eq!(site.state(), "Ongoing");
    site.send(end(producer, false, true));
    assert!(site.core.claim(site.now, producer, &partition(1)));
    site.flush();
    assert!(site.core.claim(site.now, producer, &partition(0)));
    assert!(!site.core.claim(site.now, producer, &partition(1)));
    assert!(
        !site
            .core
            .claim(site.now, Producer { id: 1, epoch: 0 }, &partition(0))
    );
}

#[test]
fn a_program_that_fills_the_table_loses_only_its_own_oldest_ids() {
    fill_the_table(|number| format!("zähler-{number}"));
    let letters = |digits: String| digits.bytes().map(|one| char::from(one + 60)).collect();
    fill_the_table(|number| letters(format!("{number:08}")));
}

fn fill_the_table(name: impl Fn(u32) -> String) {
    let (mut site, quiet) = Site::with_v2_producer();
    site.core.context.options.memory_bytes_max = 4 << 10;
    let mut states = Vec::new();
    for number in 0..1_500 {
        let id = name(number);
        let token = site.send_for(&id, init(None));
        site.now.timestamp_ms += 10_000;
        site.wait(10_000);
        assert!(site.responses[&token].is_ok(), "{id}");
        states.push((site.core.get(&id), id));
        if number % 700 == 0 {
            site.fail_over();
        }
    }
    assert!(site.core.memory_bytes() <= (IDLE_MEMORY_FACTOR + 1) << 12);
    let kept = site.core.all().count() - 1;
    assert!((500..1_000).contains(&kept), "{kept}");
    for (state, id) in states.iter().rev().take(kept) {
        assert_eq!(&site.core.get(id), state);
    }
    assert!(site.core.claim(site.now, quiet, &partition(0)));
    site.producer(end(quiet, true, true));
    site.lose_last_record();
    assert_eq!(site.core.counts(), [0; 3]);
}

#[test]
fn ids_that_come_too_fast_to_be_evicted_are_refused() {
    let mut site = Site::new();
    site.core.context.options.memory_bytes_max = 2 << 10;
    let refused = (0..1_000).find(|number| {
        let token = site.send_for(&format!("id-{number}"), init(None));
        site.flush();
        site.responses[&token] == Err(TransactionError::Unavailable)
    });
    assert_eq!(refused, Some(site.core.all().count()));
}

#[test]
fn outstanding_markers_delay_neither_the_next_timeout_nor_the_fencing() {
    for is_fenced in [false, true] {
        let (mut site, first) = Site::with_v2_producer();
        site.ask(verify(first, 0, true)).unwrap();
        let second = site.producer(end(first, true, true));
        site.ask(verify(second, 0, true)).unwrap();
        assert!(site.core.claim(site.now, second, &partition(0)));
        if is_fenced {
            site.send(init(None));
        }
        site.wait(if is_fenced { MARKER_WAIT_MS } else { 60_000 });
        site.fail_over();
        assert!(!site.core.claim(site.now, second, &partition(0)));
        assert!(site.ask(end(second, true, true)).is_err());
        assert!(site.core.claim(site.now, first, &partition(0)));
        assert!(site.write_markers().0.is_commit);
        assert_eq!(site.state(), "CompleteAbort");
    }
}

#[test]
fn an_idle_id_expires_but_not_within_an_hour_of_the_load_or_of_its_use() {
    let mut site = Site::new();
    site.producer(init(None));
    site.now.timestamp_ms += 8 * DAY_MS;
    site.fail_over();
    site.wait(EXPIRY_INTERVAL_MS - 1);
    site.producer(init(None));
    site.now.timestamp_ms += 8 * DAY_MS;
    site.wait(1);
    assert_eq!(site.state(), "Empty");
    site.wait(EXPIRY_INTERVAL_MS);
    site.fail_over();
    assert_eq!((site.state(), site.core.memory_bytes()), ("none", 0));
    assert_eq!(site.core.poll_timeout(), None);
}

#[test]
fn bad_requests_and_records_are_refused() {
    let mut site = Site::new();
    for timeout_ms in [0, -1, 900_001] {
        let current = None;
        let request = Request::Init {
            timeout_ms,
            current,
        };
        assert_eq!(site.ask(request), Err(TransactionError::InvalidTimeout));
    }
    let token = site.send_for(&"x".repeat(ID_BYTES_MAX + 1), init(None));
    assert_eq!(site.responses[&token], Err(TransactionError::InvalidId));
    let producer = site.producer(init(None));
    site.producer(add(producer, 0));
    let value = site.log[1].value.as_ref().unwrap();
    assert_eq!(records::decode_value(value).ok(), site.core.get(ID));
    assert!((0..value.len()).all(|cut| records::decode_value(&value[..cut]).is_err()));
    assert_eq!(records::encode_key("a"), [0, 0, 0, 1, b'a'][..]);
}

#[test]
fn filters_select_by_state_producer_age_and_whole_id() {
    let mut site = Site::new();
    let producer = site.producer(init(None));
    site.producer(add(producer, 0));
    let matches = |change: &dyn Fn(&mut ListTransactionsRequest<'_>)| {
        let mut request = ListTransactionsRequest::default();
        change(&mut request);
        let filter = Filter::new(&request, site.now.timestamp_ms + 10);
        filter.map(|filter| filter.matches(ID, &site.core.get(ID).unwrap()))
    };
    let pattern =
        |text: &'static str| matches(&|one| one.transactional_id_pattern = Some(text.into()));
    assert_eq!([pattern("ord.*"), pattern("ord|x")], [Ok(true), Ok(false)]);
    assert_eq!(pattern("a)(b"), Err(ErrorCode::InvalidRegularExpression));
    assert_eq!(
        matches(&|one| one.state_filters.push("Ongoing".into())),
        Ok(true)
    );
    assert_eq!(
        matches(&|one| one.state_filters.push("Sleeping".into())),
        Ok(false)
    );
    assert_eq!(matches(&|one| one.producer_id_filters.push(1)), Ok(false));
    assert_eq!(matches(&|one| one.duration_filter = 9), Ok(true));
    assert_eq!(matches(&|one| one.duration_filter = 10), Ok(false));
}

#[test]
fn a_decision_before_a_lost_record_does_not_commit_the_next_transaction() {
    for is_v2 in [false, true] {
        let mut site = Site::new();
        let first = site.producer(init(None));
        site.producer(add(first, 0));
        let next = site.producer(end(first, true, is_v2));
        site.write_markers();
        site.producer(add(next, 0));
        site.lose_last_record();
        if is_v2 {
            assert!(site.write_markers().0.raises_epoch);
        }
        assert!(site.markers.is_empty());
        assert!(site.ask(end(next, true, is_v2)).is_err());
        assert!(!site.core.claim(site.now, next, &partition(0)));
        assert_ne!(site.producer(init(None)).id, first.id);
    }
}
