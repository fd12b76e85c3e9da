//! Interrupted and forged downloads, and what the centre keeps.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_lite::random::Random;

use super::{Compressed, Download, Fault, Index, Indexes, Inventory, Turn, piece_key};
use crate::limits::{MODULE_BYTES_MAX, MODULE_CHUNK_BYTES};
use crate::tests::key;
use crate::{LocalChanges, Order, OrderResult, SettingsReport};

const OFFSET: u32 = 70;

fn hash(digit: char) -> String {
    digit.to_string().repeat(64)
}

/// Bytes that do not compress.
fn module(seed: u64, bytes: usize) -> Vec<u8> {
    let mut random = Random::new(seed);
    Vec::from_iter((0..bytes).map(|_| random.below(256).to_le_bytes()[0]))
}

/// The chunks that a site has stored, and the pieces that it has fetched.
#[derive(Default)]
struct Site {
    chunks: BTreeMap<u16, Vec<u8>>,
    fetch_count: usize,
}

impl Site {
    /// Runs a new download for at most so many pieces. Returns whether the site has `wanted`.
    fn download(&mut self, sent: &Compressed, wanted: &[u8], most: usize) -> Result<bool, Fault> {
        let index = Index::decode(&sent.index(OFFSET).encode()).unwrap();
        let mut download = Download::new(&hash('a'), index);
        let last_fetch = self.fetch_count.saturating_add(most);
        loop {
            let Some(chunk) = download.next_chunk() else {
                if self.chunks.values().flatten().eq(wanted) {
                    assert_eq!(download.percent(), 100);
                    return Ok(true);
                }
                download.handle_wrong_hash()?;
                continue;
            };
            if download.handle_stored(self.chunks.get(&chunk).map_or(0, Vec::len)) {
                continue;
            }
            if self.fetch_count == last_fetch {
                return Ok(false);
            }
            self.fetch_count += 1;
            let (offset, key) = download.next_piece();
            let number = u32::try_from(offset).unwrap() - OFFSET;
            assert_eq!(key, piece_key(&hash('a'), number));
            let piece = sent.pieces().nth(number as usize).unwrap();
            if let Some(bytes) = download.handle_piece(piece.to_vec())? {
                self.chunks.insert(chunk, bytes);
            }
        }
    }
}

#[test]
fn a_restart_repeats_less_than_a_chunk() {
    for bytes in [1, MODULE_CHUNK_BYTES, 2 * MODULE_CHUNK_BYTES + 1] {
        let wanted = module(1, bytes);
        let sent = Compressed::new(&wanted).unwrap();
        let count = sent.pieces().count();
        for before_restart in (0..=count).step_by(4) {
            let mut site = Site::default();
            let is_done = site.download(&sent, &wanted, before_restart);
            assert_eq!(is_done, Ok(before_restart == count));
            assert_eq!(site.download(&sent, &wanted, usize::MAX), Ok(true));
            let repeated = site.fetch_count - count;
            assert!(repeated < usize::from(sent.index(0).pieces[0]), "{bytes}");
        }
    }
}

#[test]
fn a_wrong_copy_is_fetched_once_and_the_right_one_replaces_its_chunks() {
    let [wanted, forged] = [1, 2].map(|seed| module(seed, MODULE_CHUNK_BYTES + 9));
    let (mut site, sent) = (Site::default(), Compressed::new(&forged).unwrap());
    let refused = site.download(&sent, &wanted, usize::MAX);
    assert_eq!(refused, Err(Fault::Corrupt));
    assert_eq!(site.fetch_count, sent.pieces().count());
    let sent = Compressed::new(&wanted).unwrap();
    assert_eq!(site.download(&sent, &wanted, usize::MAX), Ok(true));
}

#[test]
fn a_piece_that_expands_beyond_its_chunk_is_corrupt() {
    let sent = Compressed::new(&[0; 1000]).unwrap();
    let index = Index {
        bytes: 999,
        ..sent.index(0)
    };
    let piece = sent.pieces().next().unwrap().to_vec();
    let taken = Download::new(&hash('a'), index).handle_piece(piece);
    assert_eq!(taken, Err(Fault::Corrupt));
}

#[test]
fn an_impossible_index_counts_as_none() {
    let key = Index::key(&hash('a'));
    for (bytes, pieces, is_valid) in [
        (MODULE_BYTES_MAX, vec![17; 40], true),
        (MODULE_BYTES_MAX + 1, vec![1; 41], false),
        (0, vec![], false),
        (9, vec![0], false),
        (9, vec![18], false),
        (9, vec![1, 1], false),
    ] {
        let (mut indexes, offset) = (Indexes::default(), 0);
        let index = Index {
            bytes,
            offset,
            pieces,
        };
        indexes.handle_record(key.as_bytes(), Some(&index.encode()));
        assert_eq!(indexes.get(&hash('a')).is_some(), is_valid, "{index:?}");
    }
}

#[test]
fn the_centre_keeps_the_modules_of_the_next_the_newest_and_the_applied_order() {
    let mut inventory = Inventory::default();
    let index = Compressed::new(b"module").unwrap().index(0).encode();
    for digit in ['a', 'b', 'c', 'd'] {
        inventory.handle_record(Index::key(&hash(digit)).as_bytes(), &index);
    }
    let order = |digit| Order::apply("a", &hash(digit), false, false).sign(&key(1));
    let applied = order('a');
    let report = SettingsReport::new(1, Some(&applied), LocalChanges::default());
    let mut result = OrderResult::new(2, 400, "");
    result.in_force = Some(report);
    inventory.handle_record(b"settings.result", &result.encode());
    inventory.handle_record(b"settings", &order('b'));
    let unused = inventory.unused(&hash('c')).into_iter();
    assert!(unused.map(|(hash, _)| hash).eq([hash('d')]));
}

#[test]
fn a_later_node_downloads_only_while_the_earlier_ones_make_no_progress() {
    let seconds = Duration::from_secs;
    let mut turn = Turn::new(seconds(0), seconds(60));
    let due_ranks = |turn: &Turn, now| (0..3).filter(|rank| turn.is_due(now, *rank)).count();
    assert_eq!(due_ranks(&turn, seconds(59)), 1);
    assert_eq!(due_ranks(&turn, seconds(60)), 2);
    turn.wait_again(seconds(100));
    assert_eq!(due_ranks(&turn, seconds(159)), 1);
    assert_eq!(due_ranks(&turn, seconds(220)), 3);
}
