//! Sorting and collecting with little code, for what does not run for each record.
//!
//! Each call of a standard stable sort compiles its own copy of several kilobytes. So does each
//! `collect` into a B-tree, which sorts first.

use std::cmp::Ordering;

/// Longest slice that is sorted by insertion, which allocates nothing.
const INSERTION_LENGTH_MAX: usize = 20;

/// The results of the standard stable sorts, from one shared copy of the algorithm.
pub trait StableSort<T> {
    /// As [`slice::sort_by`].
    fn stable_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// As [`slice::sort_by_key`].
    fn stable_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.stable_sort_by(|one, other| key(one).cmp(&key(other)));
    }

    /// As [`slice::sort`].
    fn stable_sort(&mut self)
    where
        T: Ord,
    {
        self.stable_sort_by(T::cmp);
    }
}

impl<T> StableSort<T> for [T] {
    fn stable_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering) {
        sort(self.len(), &mut (self, compare));
    }
}

/// A slice and its order, without their types.
trait Items {
    fn compare(&mut self, one: usize, other: usize) -> Ordering;
    fn swap(&mut self, one: usize, other: usize);
}

impl<T, F: FnMut(&T, &T) -> Ordering> Items for (&mut [T], F) {
    #[expect(clippy::indexing_slicing, reason = "`sort` stays below the length")]
    fn compare(&mut self, one: usize, other: usize) -> Ordering {
        self.1(&self.0[one], &self.0[other])
    }

    fn swap(&mut self, one: usize, other: usize) {
        self.0.swap(one, other);
    }
}

#[inline(never)]
#[expect(
    clippy::indexing_slicing,
    reason = "`sources` is a permutation of its indexes"
)]
fn sort(length: usize, items: &mut dyn Items) {
    if length <= INSERTION_LENGTH_MAX {
        for mut index in 1..length {
            while index > 0 && items.compare(index, index - 1).is_lt() {
                items.swap(index, index - 1);
                index -= 1;
            }
        }
        return;
    }
    let mut sources: Vec<usize> = (0..length).collect();
    sources.sort_by(|one, other| items.compare(*one, *other));
    // Follows each cycle of the permutation once. A finished place is its own source.
    for start in 0..length {
        let mut place = start;
        loop {
            let source = std::mem::replace(&mut sources[place], place);
            if source == start {
                break;
            }
            items.swap(place, source);
            place = source;
        }
    }
}

/// `collect` for B-trees.
pub trait CollectByInsert: Iterator + Sized {
    /// Inserts the items in turn. As with `collect`, a repeated key keeps its last value.
    fn collect_by_insert<C>(self) -> C
    where
        C: Default + Extend<Self::Item> + IntoIterator<Item = Self::Item>,
    {
        let mut collection = C::default();
        collection.extend(self);
        collection
    }
}

impl<I: Iterator> CollectByInsert for I {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn results_equal_those_of_the_standard_library() {
        for (length, keys) in
            (0..200_u32).flat_map(|length| [1, 3, 1_000].map(|keys| (length, keys)))
        {
            let key = |index: u32| crc32c::crc32c(&(index * length).to_le_bytes()) % keys;
            let mut items: Vec<_> = (0..length).map(|index| (key(index), index)).collect();
            let map: BTreeMap<_, _> = items.iter().copied().collect_by_insert();
            assert_eq!(map, BTreeMap::from_iter(items.clone()));
            let mut expected = items.clone();
            expected.sort_by_key(|item| item.0);
            items.stable_sort_by_key(|item| item.0);
            assert_eq!(items, expected);
        }
    }
}
