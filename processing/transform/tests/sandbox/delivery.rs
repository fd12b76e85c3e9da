//! Outputs stand once and in order, whatever is replayed and whoever else is still writing.

use kafka_lite::primitive::Uuid;
use kafka_lite::producer::{ProducerCheck, ProducerTable, ProducerTableOptions};
use kafka_lite::record_batch::BatchHeader;
use transform::delivery::{Admission, Delivery, Offer, Source, Stream, admit};
use transform::{Pass, PassOptions, Place};

use crate::rig::{COPY, NOW_MS, batch, finish, pass, processor, records, text, when};

const SOURCE: Source<'_> = Source {
    transform: "t",
    id: 1,
    topic: "in",
    topic_id: Uuid([2; 16]),
    partition: 3,
    now_ms: NOW_MS,
};

/// The leader of an output partition.
struct Leader {
    producers: ProducerTable,
    values: Vec<String>,
}

impl Leader {
    fn new() -> Self {
        Self {
            producers: ProducerTable::new(ProducerTableOptions::default()),
            values: Vec::new(),
        }
    }

    fn handle(&mut self, offer: &Offer) -> Admission {
        let end_offset = i64::try_from(self.values.len()).unwrap();
        let stored = self.producers.watermark(offer.producer_id);
        let admission = admit(offer.first_offset, stored, end_offset);
        if admission == Admission::Append {
            let header = BatchHeader::decode(&offer.batch).unwrap();
            assert_eq!(self.producers.check(0, &header), ProducerCheck::Append);
            self.producers.record(&header, end_offset, None, 0);
            let values = records(&offer.batch).into_iter();
            let values = values.map(|one| one.split_once(':').unwrap().1.to_owned());
            self.values.extend(values);
        }
        admission
    }
}

#[test]
fn writers_that_replay_from_old_checkpoints_and_race_each_other_store_everything_once() {
    let values: Vec<String> = (0..60).map(|one| format!("{}-{one}", one % 3)).collect();
    let values: Vec<&str> = values.iter().map(String::as_str).collect();
    // No output, one or two, by the first character.
    let body = when('1', COPY) + &when('2', &COPY.repeat(2));
    let mut processor = processor(Place::Topic, &body);
    let copies = |(index, value): (usize, &&'_ str)| vec![(*value).to_owned(); index % 3];
    let expected: Vec<String> = values.iter().enumerate().flat_map(copies).collect();
    for seed in test_seeds::shifted(1..40).map(u64::cast_signed) {
        let mut state = seed;
        let mut random = |below: i64| {
            state = (state * 48_271) % 0x7fff_ffff;
            (state >> 8) % below
        };
        let (mut leader, mut cursors, mut late) = (Leader::new(), [0, 0], Vec::new());
        while cursors[0] < 60 {
            let cursor = &mut cursors[usize::from(random(2) == 0)];
            let range = *cursor..(*cursor + 1 + random(9)).min(60);
            let mut pass = Pass::new(vec![batch(0, &values)], range, PassOptions::default());
            finish(&mut pass, &mut processor).unwrap();
            let mut delivery = Delivery::new(pass.output(), 0, SOURCE.producer_id(Stream::Outputs));
            while let Some(offer) = delivery.poll_offer().unwrap() {
                match (random(4), leader.handle(&offer)) {
                    // The response is lost, and a copy of the request arrives later.
                    (0, _) => late.push(offer),
                    (_, Admission::Covered(watermark)) => delivery.handle_covered(watermark),
                    (_, Admission::Append) => delivery.handle_committed(),
                    (_, Admission::Pending) => panic!("everything is committed"),
                }
            }
            *cursor = pass.range().end;
            if random(5) == 0 {
                *cursor = (*cursor - random(12)).max(0);
                late.pop().map(|offer| leader.handle(&offer));
            }
        }
        assert_eq!(leader.values, expected, "seed {seed}");
    }
}

#[test]
fn a_watermark_that_is_not_committed_covers_nothing() {
    let pass = pass(&mut processor(Place::Topic, COPY), &["a", "b"]);
    let id = SOURCE.producer_id(Stream::Outputs);
    let offer = Delivery::new(pass.output(), 0, id).poll_offer().unwrap();
    let mut leader = Leader::new();
    leader.handle(&offer.unwrap());
    let stored = leader.producers.watermark(id);
    assert_eq!(admit(0, stored, 1), Admission::Pending);
    assert_eq!(admit(0, stored, 2), Admission::Covered(2));
}

#[test]
fn an_output_that_the_topic_refuses_is_found_by_halving_and_becomes_a_dead_letter() {
    let values = ["a", "b", "c", "large", "d", "e"];
    let pass = pass(&mut processor(Place::Topic, COPY), &values);
    let mut delivery = Delivery::new(pass.output(), 0, SOURCE.producer_id(Stream::Outputs));
    let (mut leader, mut letters) = (Leader::new(), Vec::new());
    while let Some(offer) = delivery.poll_offer().unwrap() {
        if records(&offer.batch).concat().contains("large") {
            letters.extend(delivery.handle_refused(&SOURCE, "too large"));
        } else {
            assert_eq!(leader.handle(&offer), Admission::Append);
            delivery.handle_committed();
        }
    }
    assert_eq!(leader.values, ["a", "b", "c", "d", "e"]);
    let letters: Vec<_> = letters.iter().flat_map(transform::Output::iter).collect();
    let [letter] = letters[..] else {
        panic!("{letters:?}");
    };
    let headers = letter.record.headers;
    let headers = headers.map(|one| format!("{}={}", text(Some(one.key)), text(one.value)));
    let expected = ["_transform=t", "_source=in/3/3", "_error=too large"];
    assert_eq!(headers.collect::<Vec<_>>(), expected);
}

#[test]
fn producer_ids_never_change() {
    let streams = [Stream::Outputs, Stream::Rejected, Stream::RefusedBy("a")];
    assert_eq!(
        streams.map(|stream| SOURCE.producer_id(stream)),
        [
            9_219_594_941_365_706_681,
            8_795_107_383_659_487_632,
            7_771_284_171_771_425_268
        ]
    );
}
