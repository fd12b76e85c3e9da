//! The user that a client certificate names: the common name of its subject.
//!
//! What it is not    verification: TLS has checked the certificate before.
//! Source            RFC 5280 §4.1.

use crate::user::check_name;

const SEQUENCE: u8 = 0x30;
const EXPLICIT_VERSION: u8 = 0xa0;
const OBJECT_IDENTIFIER: u8 = 0x06;

/// 2.5.4.3
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];

/// UTF8String, PrintableString, TeletexString and IA5String.
const STRINGS: [u8; 4] = [0x0c, 0x13, 0x14, 0x16];

/// The common name of a certificate in DER; `None` unless there is exactly one usable name.
#[must_use]
pub fn common_name(certificate: &[u8]) -> Option<&str> {
    let (_, certificate) = elements(certificate).next()?;
    let (_, signed) = elements(certificate).next()?;
    let mut fields = elements(signed).skip_while(|(tag, _)| *tag == EXPLICIT_VERSION);
    // After serial number, signature algorithm, issuer and validity.
    let (_, subject) = fields.nth(4).filter(|(tag, _)| *tag == SEQUENCE)?;
    let attributes = elements(subject).flat_map(|(_, set)| elements(set));
    let mut names = attributes.filter_map(|(_, attribute)| {
        let mut parts = elements(attribute);
        (parts.next()? == (OBJECT_IDENTIFIER, COMMON_NAME)).then(|| parts.next())?
    });
    let (tag, name) = names.next()?;
    let name = std::str::from_utf8(name).ok()?;
    (STRINGS.contains(&tag) && names.next().is_none() && check_name(name).is_ok()).then_some(name)
}

/// The tag and content of each element, up to the first that is malformed.
fn elements(mut rest: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let tag = *rest.split_off_first()?;
        let length = match *rest.split_off_first()? {
            short @ ..=0x7f => usize::from(short),
            long @ 0x81..=0x83 => {
                let digits = rest.split_off(..usize::from(long & 0x7f))?.iter();
                digits.fold(0, |length, digit| length << 8 | usize::from(*digit))
            }
            _ => return None,
        };
        Some((tag, rest.split_off(..length)?))
    })
}

#[cfg(test)]
mod tests {
    use super::common_name;

    fn element(tag: u8, content: &[u8]) -> Vec<u8> {
        let length = u16::try_from(content.len()).unwrap().to_be_bytes();
        [&[tag, 0x82], &length, content].concat()
    }

    /// Attributes by the last number of their identifier: 3 is the common name.
    fn name(attributes: &[(u8, &str)]) -> Vec<u8> {
        let set = |(number, text): &(u8, &str)| {
            let pair = [&[6, 3, 0x55, 4, *number], &*element(0x0c, text.as_bytes())].concat();
            element(0x31, &element(0x30, &pair))
        };
        element(0x30, &attributes.iter().flat_map(set).collect::<Vec<_>>())
    }

    fn certificate(subject: &[(u8, &str)]) -> Vec<u8> {
        let head = vec![0xa0, 0, 2, 1, 7, 0x30, 0];
        let fields = [head, name(&[(3, "issuer")]), vec![0x30, 0], name(subject)];
        element(0x30, &element(0x30, &fields.concat()))
    }

    #[test]
    fn the_subject_needs_exactly_one_usable_common_name() {
        let good = certificate(&[(10, "plant"), (3, "sensor-1")]);
        assert_eq!(common_name(&good), Some("sensor-1"));
        assert!((0..good.len()).all(|end| common_name(&good[..end]).is_none()));
        for subject in [
            &[(10, "plant")][..],
            &[(3, "a"), (3, "root")],
            &[(3, "root\0x")],
        ] {
            assert_eq!(common_name(&certificate(subject)), None, "{subject:?}");
        }
    }
}
