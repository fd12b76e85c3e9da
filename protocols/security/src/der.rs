//! The little of DER that certificates and revocation lists need.
//!
//! Source            ITU-T X.690; RFC 5280 §4.1.2.5 for times.

use jiff::civil::{DateTime, datetime};

pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const OBJECT_IDENTIFIER: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;

const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// One tag, length and content.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Element<'a> {
    pub(crate) tag: u8,
    pub(crate) content: &'a [u8],
    /// With the tag and the length.
    pub(crate) encoded: &'a [u8],
}

/// Each element, up to the first that is malformed.
pub(crate) fn elements(mut rest: &[u8]) -> impl Iterator<Item = Element<'_>> {
    std::iter::from_fn(move || {
        let start = rest;
        let tag = *rest.split_off_first()?;
        let length = match *rest.split_off_first()? {
            short @ ..=0x7f => usize::from(short),
            long @ 0x81..=0x83 => {
                let digits = rest.split_off(..usize::from(long & 0x7f))?.iter();
                digits.fold(0, |length, digit| length << 8 | usize::from(*digit))
            }
            _ => return None,
        };
        let content = rest.split_off(..length)?;
        let encoded = start.get(..start.len() - rest.len())?;
        Some(Element {
            tag,
            content,
            encoded,
        })
    })
}

impl<'a> Element<'a> {
    /// The elements inside this one.
    pub(crate) fn children(self) -> impl Iterator<Item = Element<'a>> {
        elements(self.content)
    }

    /// The bytes of a BIT STRING.
    pub(crate) fn bits(self) -> Option<&'a [u8]> {
        self.content.strip_prefix(&[0])
    }

    /// A time as seconds since 1970; an earlier one is 0.
    pub(crate) fn seconds(self) -> Option<u64> {
        let text = std::str::from_utf8(self.content).ok()?;
        let century = match self.tag {
            UTC_TIME if text < "50" => "20",
            UTC_TIME => "19",
            GENERALIZED_TIME => "",
            _ => return None,
        };
        let text = format!("{century}{text}");
        let (date, time) = text.strip_suffix('Z')?.split_at_checked(8)?;
        let time: DateTime = format!("{date}T{time}").parse().ok()?;
        let since = time.duration_since(datetime(1970, 1, 1, 0, 0, 0, 0));
        Some(u64::try_from(since.as_secs()).unwrap_or(0))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::elements;

    pub(crate) fn element(tag: u8, content: &[u8]) -> Vec<u8> {
        let length = u16::try_from(content.len()).unwrap().to_be_bytes();
        [&[tag, 0x82], &length, content].concat()
    }

    #[test]
    fn both_forms_of_a_time_are_read() {
        for (tag, text, seconds) in [
            (0x17, "700101000001Z", Some(1)),
            (0x17, "500101000000Z", Some(0)),
            (0x17, "491231235959Z", Some(2_524_607_999)),
            (0x18, "99991231235959Z", Some(253_402_300_799)),
            (0x18, "20260230000000Z", None),
            (0x04, "700101000001Z", None),
        ] {
            let encoded = element(tag, text.as_bytes());
            assert_eq!(elements(&encoded).next().unwrap().seconds(), seconds);
        }
    }
}
