//! What a read of a log gives, and taking it in parts.
//!
//! Invariant         the pieces, one after the other, are whole batches.

use bytes::Bytes;
use kafka_lite::record_batch::BatchView;
use storage_segments::segment::WholeBatches;

use crate::partition::append_buffer::HEAD_BYTES;

/// Whole batches of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogRead {
    /// The batches, one piece after the other. A piece holds whole batches or, from the append
    /// buffer, a part of one: [`join_parts`] is for who decodes them.
    pub pieces: Vec<Bytes>,
    /// Where the next read begins; `None` when this one came to what is not in segments yet, or
    /// found nothing.
    pub next_offset: Option<i64>,
}

impl LogRead {
    /// Bytes of the batches.
    pub fn byte_count(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }

    /// Bytes before the first batch whose CRC is wrong, if there is one. Parts must be joined.
    pub fn bytes_before_damage(&self) -> Option<usize> {
        let mut bytes = 0;
        for mut rest in self.pieces.iter().map(Bytes::as_ref) {
            while let Ok(Some((batch, behind))) = BatchView::split_first(rest) {
                if batch.check_crc().is_err() {
                    return Some(bytes);
                }
                bytes += batch.header().size_bytes;
                rest = behind;
            }
        }
        None
    }

    /// Takes batches from the front of a read whose end is known, up to `bytes_max`, the first one
    /// whatever its size if `at_least_one`. What is left stays here.
    pub fn take_front(&mut self, bytes_max: usize, at_least_one: bool) -> Self {
        let mut taken = Self::default();
        let mut room = bytes_max;
        let mut rest = join_parts(std::mem::take(&mut self.pieces)).into_iter();
        for mut piece in rest.by_ref() {
            let batches = WholeBatches::take(Some(&piece), room, i64::MAX);
            let is_forced = at_least_one && taken.pieces.is_empty();
            if batches.length > 0 && (batches.length <= room || is_forced) {
                room = room.saturating_sub(batches.length);
                taken.pieces.push(piece.split_to(batches.length));
                taken.next_offset = Some(batches.next_offset);
            }
            if !piece.is_empty() {
                self.pieces.push(piece);
                break;
            }
        }
        self.pieces.extend(rest);
        taken
    }
}

/// Pieces of a read of which each holds whole batches. Copies only what the append buffer gave in
/// two parts: the head of a large batch and the rest.
pub fn join_parts(pieces: Vec<Bytes>) -> Vec<Bytes> {
    let mut head = None;
    let whole = pieces.into_iter().filter_map(|piece| {
        // No batch is as short as a head.
        if piece.len() == HEAD_BYTES {
            head = Some(piece);
            return None;
        }
        Some(match head.take() {
            Some(head) => Bytes::from([head, piece].concat()),
            None => piece,
        })
    });
    whole.collect()
}

/// Calls `visit` with each batch of the pieces of a read, in order.
pub fn for_each_batch(pieces: Vec<Bytes>, mut visit: impl FnMut(BatchView<'_>)) {
    for piece in join_parts(pieces) {
        let mut rest: &[u8] = &piece;
        while let Ok(Some((batch, after))) = BatchView::split_first(rest) {
            visit(batch);
            rest = after;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use storage_segments::testing::batches::plain_batch;

    use super::{LogRead, for_each_batch, join_parts};
    use crate::partition::append_buffer::HEAD_BYTES;

    /// Three batches of one size and of two records each in two pieces; the size.
    fn three_batches() -> (LogRead, usize) {
        let batches: Vec<Bytes> = (0..3).map(|at| plain_batch(at * 2, 2, 50, 1)).collect();
        let read = LogRead {
            pieces: vec![
                Bytes::from(batches[..2].concat()),
                Bytes::clone(&batches[2]),
            ],
            next_offset: Some(6),
        };
        (read, batches[0].len())
    }

    #[test]
    fn the_front_is_whole_batches_and_the_rest_stays() {
        let (mut read, size) = three_batches();
        let all = read.pieces.concat();
        let first = read.take_front(2 * size - 1, false);
        assert_eq!((first.next_offset, first.byte_count()), (Some(2), size));
        assert_eq!(read.byte_count(), 2 * size);
        let rest = read.take_front(2 * size, false);
        assert_eq!((rest.next_offset, read.byte_count()), (Some(6), 0));
        assert_eq!([first.pieces.concat(), rest.pieces.concat()].concat(), all);
        assert_eq!(read.take_front(usize::MAX, true), LogRead::default());
    }

    /// Three batches, the second one in two parts as the append buffer gives a large one.
    fn batch_in_parts() -> (LogRead, usize) {
        let (read, size) = three_batches();
        let all = Bytes::from(read.pieces.concat());
        let ends = [0, size, size + HEAD_BYTES, 2 * size, 3 * size];
        let parts = ends.windows(2).map(|part| all.slice(part[0]..part[1]));
        let pieces = parts.collect();
        (LogRead { pieces, ..read }, size)
    }

    #[test]
    fn only_a_batch_in_parts_is_joined() {
        let (read, size) = batch_in_parts();
        let (parts, whole) = (read.pieces.clone(), join_parts(read.pieces));
        assert_eq!(whole.iter().map(Bytes::len).collect::<Vec<_>>(), [size; 3]);
        assert_eq!(whole.concat(), parts.concat());
        let places = [&parts[0], &parts[3]].map(|piece| piece.as_ptr());
        assert_eq!([&whole[0], &whole[2]].map(|piece| piece.as_ptr()), places);
    }

    #[test]
    fn a_batch_that_came_in_two_parts_is_visited() {
        let (read, _) = batch_in_parts();
        let mut valid_count = 0;
        for_each_batch(read.pieces, |batch| {
            valid_count += u32::from(batch.check_crc().is_ok())
        });
        assert_eq!(valid_count, 3);
    }

    #[test]
    fn a_batch_in_parts_is_taken_like_any_other() {
        let (mut read, size) = batch_in_parts();
        let all = read.pieces.concat();
        let first = read.take_front(2 * size - 1, false);
        assert_eq!((first.next_offset, first.byte_count()), (Some(2), size));
        let second = read.take_front(1, true);
        assert_eq!((second.next_offset, second.byte_count()), (Some(4), size));
        assert_eq!(second.pieces.concat(), all[size..2 * size]);
        assert_eq!(read.pieces.concat(), all[2 * size..]);
    }

    #[test]
    fn a_first_batch_without_room_comes_only_when_it_must() {
        let (mut read, size) = three_batches();
        assert_eq!(read.take_front(size - 1, false), LogRead::default());
        assert_eq!(read.byte_count(), 3 * size);
        let forced = read.take_front(size - 1, true);
        assert_eq!((forced.next_offset, forced.byte_count()), (Some(2), size));
        assert_eq!(read.byte_count(), 2 * size);
    }
}
