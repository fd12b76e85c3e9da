//! Protobuf's wire format.

use crate::Error;

/// The value of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field<'a> {
    Varint(u64),
    Fixed64(u64),
    Bytes(&'a [u8]),
    Fixed32(u32),
}

const TRUNCATED: Error = Error::Malformed("a field is truncated");
pub(crate) const WRONG_TYPE: Error = Error::Malformed("a field has the wrong wire type");

/// An encoded message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Message<'a>(pub(crate) &'a [u8]);

impl<'a> Message<'a> {
    /// The last value of each field from 0 to `N - 1`. Others are skipped, as extensions are.
    pub(crate) fn fields<const N: usize>(mut self) -> Result<[Option<Field<'a>>; N], Error> {
        let mut fields = [None; N];
        while let Some((number, field)) = self.next_field()? {
            if let Some(slot) = fields.get_mut(number) {
                *slot = Some(field);
            }
        }
        Ok(fields)
    }

    /// All values of a repeated field. They end at a fault, which [`Message::fields`] reports.
    pub(crate) fn repeated(mut self, wanted: usize) -> impl Iterator<Item = Field<'a>> {
        let all = std::iter::from_fn(move || self.next_field().ok().flatten());
        all.filter_map(move |(number, field)| (number == wanted).then_some(field))
    }

    pub(crate) fn next_field(&mut self) -> Result<Option<(usize, Field<'a>)>, Error> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let tag = self.varint()?;
        let field = match tag & 7 {
            _ if tag >> 3 == 0 => return Err(Error::Malformed("a field has the number 0")),
            0 => Field::Varint(self.varint()?),
            1 => Field::Fixed64(u64::from_le_bytes(self.fixed()?)),
            2 => {
                let length = usize::try_from(self.varint()?).map_err(|_| TRUNCATED)?;
                let bytes;
                (bytes, self.0) = self.0.split_at_checked(length).ok_or(TRUNCATED)?;
                Field::Bytes(bytes)
            }
            5 => Field::Fixed32(u32::from_le_bytes(self.fixed()?)),
            _ => return Err(WRONG_TYPE),
        };
        Ok(Some((
            usize::try_from(tag >> 3).unwrap_or(usize::MAX),
            field,
        )))
    }

    pub(crate) fn varint(&mut self) -> Result<u64, Error> {
        let mut value = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let [byte] = self.fixed()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Error::Malformed("a number has more than 10 bytes"))
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let bytes;
        (bytes, self.0) = self.0.split_first_chunk().ok_or(TRUNCATED)?;
        Ok(*bytes)
    }
}

impl<'a> Field<'a> {
    pub(crate) fn number(self) -> Result<u64, Error> {
        match self {
            Self::Varint(number) => Ok(number),
            Self::Fixed64(_) | Self::Bytes(_) | Self::Fixed32(_) => Err(WRONG_TYPE),
        }
    }

    pub(crate) fn bytes(self) -> Result<&'a [u8], Error> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            Self::Varint(_) | Self::Fixed64(_) | Self::Fixed32(_) => Err(WRONG_TYPE),
        }
    }

    pub(crate) fn message(self) -> Result<Message<'a>, Error> {
        self.bytes().map(Message)
    }
}
