//! Target: the records in a site's topic of orders, and the ledger in its catalog.
//!
//! Input             byte 0: bit 0 signs the rest with the site's key, so that the parser is
//!                   reached; bits 1 and 2 choose the record key. The rest is the value.
//! Rules             no panic; only what the site's key has signed runs, for this site, on an
//!                   allowed route and at most once; the inbox comes to rest.

use std::time::Duration;

use fleet::rollout::Site;
use fleet::{Action, Inbox, Ledger, Order, OrderResult, SigningKey, Slot};

const SITE: &str = "plant-7";
const RECORD_KEYS: [&str; 4] = ["settings", "request", "settings.result", "request.result"];

fn key(seed: u8) -> SigningKey {
    SigningKey::from_pkcs8(&SigningKey::pkcs8_of(&[seed; 32])).unwrap()
}

/// Gives the record to a gateway and to a command, twice.
pub fn check(input: &[u8]) {
    let Some((mode, bytes)) = input.split_first() else {
        return;
    };
    if let Some(ledger) = Ledger::decode(bytes) {
        assert_eq!(ledger.encode(), bytes);
    }
    let (signer, is_signed) = (key(1), mode & 1 != 0);
    let value = match is_signed {
        true => Order::sign_payload(bytes, &signer),
        false => bytes.to_vec(),
    };
    let (keys, now) = ([signer.public_key()], Duration::ZERO);
    let record_key = RECORD_KEYS[usize::from((mode >> 1) & 3)];
    let mut inbox = Inbox::new(SITE, &keys, 1, Duration::from_secs(1));
    let (mut site, mut ledger) = (Site::new(SITE, keys[0]), Ledger::default());
    for _ in 0..2 {
        inbox.handle_record(record_key.as_bytes(), Some(&value));
        site.handle_record(record_key.as_bytes(), Some(&value));
        // An order takes one step to run and one to publish its result.
        for _ in 0..2 {
            match inbox.poll(now, &ledger, &[1]) {
                Some(Action::Run(order, claim)) => {
                    assert!(is_signed && order.site == SITE && order.slot.key() == record_key);
                    let route = order.path.split('?').next().unwrap();
                    assert!(!route.starts_with("/cluster/") && !route.contains('%'));
                    assert_eq!(site.order(order.slot), Some(&order));
                    ledger = ledger.accept(&keys, order.slot, claim, None).unwrap();
                    inbox.handle_response(now, &ledger, order.slot, (200, &order.body));
                }
                Some(Action::Publish(slot, result)) => {
                    assert_eq!(
                        OrderResult::decode(&result.encode()).as_ref(),
                        Some(&result)
                    );
                    inbox.handle_published(slot, result);
                }
                Some(Action::Restore(order, claim, _)) => {
                    assert!(order.site == SITE && order.is_allowed() && claim.signer == keys[0]);
                    ledger = ledger.accept(&keys, order.slot, claim, Some(1)).unwrap();
                    inbox.handle_restored(now, (200, ""));
                }
                None => {}
            }
        }
        assert_eq!(inbox.poll(now, &ledger, &[1]), None);
    }
}

/// Orders of each kind, those of a foreign key, a result and a ledger.
pub fn corpus() -> Vec<Vec<u8>> {
    let entry = |mode: u8, value: Vec<u8>| [vec![mode], value].concat();
    let mut corpus = vec![
        entry(4, OrderResult::new(7, 200, "{}").encode()),
        entry(0, Ledger::default().encode()),
    ];
    for mut order in [
        Order::apply(SITE, "[[mirror]]\nname = \"hq\"", false, true),
        Order::apply(SITE, "#", true, false),
        Order::request(SITE, "GET", "/status"),
        Order::request(SITE, "POST", "/mirrors/hq/replay/mqtt?offset=lost"),
        Order::request(SITE, "POST", "/cluster/recovery"),
    ] {
        order.serial = 7;
        let mode = u8::from(order.slot == Slot::Request) << 1;
        corpus.push(entry(mode | 1, serde_json::to_vec(&order).unwrap()));
        corpus.push(entry(mode, order.sign(&key(2))));
    }
    corpus
}
