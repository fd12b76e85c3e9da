//! Arrays: a count and that many elements.
//!
//! Invariants        1. nothing is allocated before the count was compared with the remaining
//!                   bytes (by the least size of an element) and with the decoder's limits.

use std::collections::BTreeSet;

use bytes::Bytes;
use smallvec::SmallVec;

use super::decoder::{LengthForm, as_i64};
use super::{Decoder, Encoder, Wire};
use crate::error::{DecodeError, EncodeError};
use crate::frame::LENGTH_PREFIX_BYTES;
use crate::limits::SPLICE_BYTES_MIN;

/// Bytes at the start of an element in which it differs from its like: a topic's name and id.
const ELEMENT_HEAD_BYTES: usize = 272;

/// An array that mostly has one element, and takes no heap then.
pub type ShortArray<T> = SmallVec<T, 1>;

/// Reads the count of an array of `T` and charges its heap; `None` is null.
fn checked_count<'a, T: Wire<'a>>(decoder: &mut Decoder<'a>) -> Result<Option<usize>, DecodeError> {
    let element_bytes_min = T::bytes_min(decoder.version(), decoder.is_flexible()).max(1);
    let Some(count) = decoder.array_count(element_bytes_min)? else {
        return Ok(None);
    };
    decoder.charge(count, size_of::<T>())?;
    Ok(Some(count))
}

fn not_null<T>(value: Option<T>, decoder: &Decoder<'_>) -> Result<T, DecodeError> {
    value.ok_or_else(|| decoder.error("an array that is not null", -1))
}

fn encode_all<'a, T: Wire<'a>>(elements: &[T], encoder: &mut Encoder) -> Result<(), EncodeError> {
    encoder.put_length(Some(elements.len()), LengthForm::Long)?;
    elements.iter().try_for_each(|one| one.encode(encoder))
}

impl Decoder<'_> {
    /// Reads the count of an array whose elements the caller decodes; `None` is null.
    ///
    /// # Errors
    /// If that many elements of `element_bytes_min` each do not fit into the remaining bytes.
    #[inline]
    pub fn array_count(&mut self, element_bytes_min: usize) -> Result<Option<usize>, DecodeError> {
        match self.length(LengthForm::Long)? {
            Some(count) if count.saturating_mul(element_bytes_min) > self.rest().len() => {
                Err(self.error("a count that fits the remaining bytes", as_i64(count)))
            }
            count => Ok(count),
        }
    }
}

impl Encoder {
    /// Begins an array whose elements follow with [`Self::put_element`].
    pub(crate) fn put_array_length(&mut self, count: usize) -> Result<(), EncodeError> {
        self.put_length(Some(count), LengthForm::Long)
    }

    /// Appends an element. Long elements that are equal after their heads, as the configs of most
    /// topics are, share those bytes. `tails` has those of the earlier elements.
    pub(crate) fn put_element<'a>(
        &mut self,
        element: &impl Wire<'a>,
        tails: &mut BTreeSet<Bytes>,
    ) -> Result<(), EncodeError> {
        let mut alone = Self::new();
        alone.set_version(self.version(), self.is_flexible());
        element.encode(&mut alone)?;
        let frame = alone.finish()?.to_vec();
        let bytes = frame.get(LENGTH_PREFIX_BYTES..).unwrap_or_default();
        if bytes.len() < ELEMENT_HEAD_BYTES + SPLICE_BYTES_MIN {
            self.put_slice(bytes);
            return Ok(());
        }
        let (head, tail) = bytes.split_at(ELEMENT_HEAD_BYTES);
        let known = tails.get(tail).cloned();
        let tail = known.unwrap_or_else(|| Bytes::copy_from_slice(tail));
        self.put_slice(head);
        self.put_bytes(&tail);
        tails.insert(tail);
        Ok(())
    }
}

impl<'a, T: Wire<'a>> Wire<'a> for Option<Vec<T>> {
    fn decode(decoder: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        let Some(count) = checked_count::<T>(decoder)? else {
            return Ok(None);
        };
        let mut elements = Vec::with_capacity(count);
        for _ in 0..count {
            elements.push(T::decode(decoder)?);
        }
        Ok(Some(elements))
    }

    fn encode(&self, encoder: &mut Encoder) -> Result<(), EncodeError> {
        match self {
            None => encoder.put_length(None, LengthForm::Long),
            Some(elements) => elements.encode(encoder),
        }
    }

    fn bytes_min(_version: i16, flexible: bool) -> usize {
        if flexible { 1 } else { 4 }
    }
}

impl<'a, T: Wire<'a>> Wire<'a> for Vec<T> {
    fn decode(decoder: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        not_null(Option::<Self>::decode(decoder)?, decoder)
    }

    fn encode(&self, encoder: &mut Encoder) -> Result<(), EncodeError> {
        encode_all(self, encoder)
    }

    fn bytes_min(version: i16, flexible: bool) -> usize {
        Option::<Self>::bytes_min(version, flexible)
    }
}

impl<'a, T: Wire<'a>> Wire<'a> for ShortArray<T> {
    fn decode(decoder: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        let count = not_null(checked_count::<T>(decoder)?, decoder)?;
        let mut elements = Self::with_capacity(count);
        for _ in 0..count {
            elements.push(T::decode(decoder)?);
        }
        Ok(elements)
    }

    fn encode(&self, encoder: &mut Encoder) -> Result<(), EncodeError> {
        encode_all(self, encoder)
    }

    fn bytes_min(version: i16, flexible: bool) -> usize {
        Vec::<T>::bytes_min(version, flexible)
    }
}

#[cfg(test)]
mod tests {
    use super::Wire;
    use crate::primitive::Decoder;

    #[test]
    fn a_count_that_lies_is_an_error_before_any_allocation() {
        for count in [2, i32::MAX, -2, i32::MIN] {
            let mut bytes = count.to_be_bytes().to_vec();
            bytes.extend([0, 0, 0, 1]);
            let decoded = Vec::<i32>::decode(&mut Decoder::new(&bytes, 0, false));
            assert!(decoded.is_err(), "{count}");
        }
    }

    #[test]
    fn elements_count_over_all_arrays() {
        let decode = |elements_max| {
            let decoder = Decoder::new(&[3, 2, 7, 3, 8, 9], 0, true);
            Vec::<Vec<i8>>::decode(&mut decoder.with_elements_max(elements_max))
        };
        assert_eq!(decode(5), Ok(vec![vec![7], vec![8, 9]]));
        assert!(decode(4).is_err());
    }

    #[test]
    fn honest_elements_beyond_the_heap_limit_are_an_error() {
        let mut bytes = 100_i32.to_be_bytes().to_vec();
        bytes.resize(4 + 2 * 100, 0);
        let mut decoder = Decoder::new(&bytes, 0, false).with_heap_bytes_max(1000);
        assert!(Vec::<std::borrow::Cow<'_, str>>::decode(&mut decoder).is_err());
        let mut decoder = Decoder::new(&bytes, 0, false).with_heap_bytes_max(2400);
        assert_eq!(
            Vec::<std::borrow::Cow<'_, str>>::decode(&mut decoder).map(|texts| texts.len()),
            Ok(100)
        );
    }
}
