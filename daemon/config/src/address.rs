//! Where a broker listens: `HOST:PORT`, `HOST`, `[V6]:PORT`.

use std::str::FromStr;

use super::value::{KAFKA, remote_address};

/// Host and port of a Kafka broker.
pub type Address = super::HostPort;

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        remote_address(text, KAFKA)
    }
}

#[cfg(test)]
mod tests {
    use super::Address;

    #[test]
    fn the_forms_of_an_address() {
        let rows = [
            ("127.0.0.1:9092", "127.0.0.1:9092"),
            ("gateway", "gateway:9092"),
            ("gateway:1", "gateway:1"),
            ("[::1]:19092", "[::1]:19092"),
            ("[::1]", "[::1]:9092"),
            ("fe80::1", "[fe80::1]:9092"),
        ];
        for (text, expected) in rows {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.to_string(), expected, "{text}");
        }
        for text in ["", ":9092", "a:", "a:0", "a:65536", "a:x", "[::1:9"] {
            text.parse::<Address>().unwrap_err();
        }
    }
}
