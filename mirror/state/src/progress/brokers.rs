//! The stored addresses of the centre's brokers.
//!
//! Layout            kind 18 of `docs/formats/mirror-state.md`.

use mirror_policy::brokers::{Address, KnownBrokers};

use super::{ProgressError, Reader, VERSION, Writer};

/// The bytes of the value.
#[must_use]
pub fn encode_brokers(brokers: &KnownBrokers) -> Vec<u8> {
    let mut out = Writer(vec![VERSION]);
    out.text(&brokers.cluster_id);
    write_addresses(&mut out, &brokers.bootstrap);
    write_addresses(&mut out, &brokers.addresses);
    out.0
}

/// Reads a value.
///
/// # Errors
/// [`ProgressError`].
pub fn decode_brokers(value: &[u8]) -> Result<KnownBrokers, ProgressError> {
    let mut reader = Reader(value);
    reader.version()?;
    let brokers = KnownBrokers {
        cluster_id: reader.text("cluster id")?,
        bootstrap: read_addresses(&mut reader)?,
        addresses: read_addresses(&mut reader)?,
    };
    reader.end()?;
    Ok(brokers)
}

fn write_addresses(out: &mut Writer, addresses: &[Address]) {
    let count = u16::try_from(addresses.len()).unwrap_or(u16::MAX);
    out.number(&count.to_be_bytes());
    for address in addresses.iter().take(count.into()) {
        out.text(&address.host);
        out.number(&address.port.to_be_bytes());
    }
}

fn read_addresses(reader: &mut Reader<'_>) -> Result<Vec<Address>, ProgressError> {
    let mut addresses = Vec::new();
    for _ in 0..u16::from_be_bytes(reader.take("address count")?) {
        addresses.push(Address {
            host: reader.text("host")?,
            port: u16::from_be_bytes(reader.take("port")?),
        });
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::{Address, KnownBrokers, decode_brokers, encode_brokers};

    #[test]
    fn the_value_has_the_documented_bytes_and_every_cut_is_an_error() {
        let address = |host: &str, port| Address {
            host: host.to_owned(),
            port,
        };
        let brokers = KnownBrokers {
            bootstrap: vec![address("a", 1)],
            cluster_id: "c".to_owned(),
            addresses: vec![address("a", 1), address("::1", 258)],
        };
        let value = encode_brokers(&brokers);
        assert_eq!(
            value,
            b"\x01\0\x01c\0\x01\0\x01a\0\x01\0\x02\0\x01a\0\x01\0\x03::1\x01\x02"
        );
        assert_eq!(decode_brokers(&value), Ok(brokers));
        for end in 0..value.len() {
            assert!(decode_brokers(&value[..end]).is_err(), "{end}");
        }
    }
}
