//! Target: an order with a bundle, and the bundle's archive and manifest.
//!
//! Input             byte 0 chooses how far the rest gets: it is the value of a record, a payload
//!                   that the site's key signs, an archive that is also encrypted, or the text of
//!                   the files in a valid archive.
//! Rules             no panic; only a signed order is kept, and only an encrypted one opens; a
//!                   bundle survives its encoding, and so does the state that it leads to.

use std::time::Duration;

use fleet::bundle::{Bundle, CENTRE_PASSWORD, MANIFEST, NODE, ORDER_SECRET, USERS};
use fleet::renewal::{Header, Renewals, Secret};
use fleet::rollout::Site;
use fleet::{Inbox, Order, SigningKey};

const SITE: &str = "plant-7";
const RECORD_KEY: &str = "bundle.gw1";
const VALID_MANIFEST: &str = r#"{"format":1,"site":"plant-7","node":"gw1=10.0.0.1","serial":5}"#;

fn key(seed: u8) -> SigningKey {
    SigningKey::from_pkcs8(&SigningKey::pkcs8_of(&[seed; 32])).unwrap()
}

fn secret(seed: u8) -> Secret {
    Secret::parse(&format!("{seed:064x}")).unwrap()
}

fn archive_of(text: &str) -> Vec<u8> {
    let names = [MANIFEST, NODE, ORDER_SECRET, CENTRE_PASSWORD, USERS];
    let bundle = Bundle(names.map(|name| (name, text.to_owned())).into());
    bundle.encode(0).unwrap().into_bytes()
}

/// The seed chooses the key and the secret. Those of the gateway have seed 1.
fn seal(archive: &[u8], seed: u8) -> Vec<u8> {
    let header = Header {
        site: SITE.to_owned(),
        key: RECORD_KEY.to_owned(),
        serial: 7,
        bundle: 5,
        rollout: None,
    };
    (header.seal(archive, &secret(seed), [0; 12], &key(seed))).unwrap_or_default()
}

/// Gives the record to a gateway and to a command.
pub fn check(input: &[u8]) {
    let Some((mode, bytes)) = input.split_first() else {
        return;
    };
    let depth = mode % 4;
    let text = String::from_utf8_lossy(bytes);
    let value = match depth {
        0 => bytes.to_vec(),
        1 => Order::sign_payload(bytes, &key(1)),
        2 => seal(bytes, 1),
        _ => seal(&archive_of(&text), 1),
    };
    let signer = key(1).public_key();
    let mut inbox = Inbox::new(SITE, &[signer], 1, Duration::from_secs(1));
    inbox.bundles.node = Some("gw1".to_owned());
    inbox.handle_record(RECORD_KEY.as_bytes(), Some(&value));
    let mut site = Site::new(SITE, signer);
    site.handle_record(RECORD_KEY.as_bytes(), Some(&value));
    let unverified = Header::read_unverified(&value);
    let Some(order) = inbox.bundle_order() else {
        assert!(inbox.last_rejection().is_some());
        return;
    };
    assert!(depth >= 1);
    assert_eq!(site.bundles.order("gw1"), Some(&order.header));
    assert_eq!(unverified.as_ref(), Some(&order.header));
    if let Ok(bundle) = order.open(&secret(1)) {
        assert!(depth >= 2);
        assert!(
            Bundle::decode(bundle.encode(0).unwrap().as_bytes())
                .unwrap()
                .0
                == bundle
        );
        let state = Renewals::default().with_bundle(&Bundle::default(), bundle, 7);
        assert_eq!(state.files().get(CENTRE_PASSWORD), None);
        assert!(Renewals::decode(&state.encode().unwrap()) == Some(state));
    }
}

/// An input for each depth.
pub fn corpus() -> Vec<Vec<u8>> {
    let archive = archive_of(VALID_MANIFEST);
    let foreign = seal(&archive, 2);
    let entry = |mode: u8, bytes: &[u8]| [&[mode], bytes].concat();
    vec![
        entry(0, &foreign),
        entry(1, &foreign[65..]),
        entry(2, &archive),
        entry(3, VALID_MANIFEST.as_bytes()),
    ]
}
