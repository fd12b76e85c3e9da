//! The encrypted order, its rank among others, and the two logins.

use std::time::Duration;

use super::{BundleOrder, Decision, Header, Renewals, Secret, record_key};
use crate::bundle::{
    Bundle, CENTRE_PASSWORD, CERTIFICATE, MANIFEST, Manifest, NODE, ORDER_SECRET, USERS,
};
use crate::{Inbox, Ledger, Order, Rejection, SigningKey};

const SITE: &str = "plant-7";

fn key(seed: u8) -> SigningKey {
    SigningKey::from_pkcs8(&SigningKey::pkcs8_of(&[seed; 32])).unwrap()
}

fn secret(digit: &str) -> Secret {
    Secret::parse(&digit.repeat(64)).unwrap()
}

fn bundle(serial: u64, password: &str) -> Bundle {
    let manifest = Manifest {
        format: Manifest::FORMAT,
        site: SITE.to_owned(),
        node: "gw1=10.0.0.1".to_owned(),
        serial,
        logins: Vec::new(),
        stolen: Vec::new(),
    };
    let files = [
        (MANIFEST, manifest.encode()),
        (NODE, String::new()),
        (ORDER_SECRET, "1".repeat(64)),
        (CERTIFICATE, format!("certificate {serial}")),
        (CENTRE_PASSWORD, password.to_owned()),
    ];
    Bundle(files.into())
}

fn header(serial: u64, bundle: u64) -> Header {
    Header {
        site: SITE.to_owned(),
        key: record_key("gw1"),
        serial,
        bundle,
        rollout: None,
    }
}

fn record(serial: u64, signer: u8) -> Vec<u8> {
    let archive = bundle(serial, "new").encode(0).unwrap();
    let header = header(serial, serial);
    let sealed = header.seal(archive.as_bytes(), &secret("1"), [7; 12], &key(signer));
    sealed.unwrap()
}

#[test]
fn only_its_node_opens_an_order() {
    let keys = [key(1).public_key()];
    let verify = |value: &[u8], site, node| BundleOrder::verify(value, &keys, site, node);
    let order = verify(&record(5, 1), SITE, "gw1").unwrap();
    assert!(order.open(&secret("1")) == Ok(bundle(5, "new")));
    assert!(order.open(&secret("2")).is_err());
    assert_eq!(
        verify(&record(5, 2), SITE, "gw1"),
        Err(Rejection::Signature)
    );
    assert_eq!(verify(&record(5, 1), SITE, "gw2"), Err(Rejection::Foreign));
    assert_eq!(
        verify(&record(5, 1), "plant-8", "gw1"),
        Err(Rejection::Foreign)
    );
}

#[test]
fn a_signing_key_alone_cannot_reissue_an_earlier_order() {
    let earlier = record(5, 1);
    let header_end = 65 + serde_json::to_vec(&header(5, 5)).unwrap().len();
    let mut payload = serde_json::to_vec(&header(9, 5)).unwrap();
    payload.extend(&earlier[header_end..]);
    let value = Order::sign_payload(&payload, &key(1));
    let order = BundleOrder::verify(&value, &[key(1).public_key()], SITE, "gw1").unwrap();
    assert!(order.open(&secret("1")).is_err());
}

#[test]
fn a_later_key_outranks_any_serial_and_unknown_records_are_skipped() {
    let keys = [key(1).public_key(), key(2).public_key()];
    let mut inbox = Inbox::new(SITE, &keys, 1, Duration::from_secs(1));
    inbox.bundles.node = Some("gw1".to_owned());
    for (record_key, serial, signer, kept, rejection) in [
        ("bundle.gw1", 50, 1, 50, None),
        ("bundle.gw2", 60, 1, 50, None),
        ("of a later release", 60, 1, 50, None),
        ("bundle.gw1", 40, 1, 50, Some(Rejection::Old)),
        ("bundle.gw1", 10, 2, 10, None),
        ("bundle.gw1", 70, 1, 10, Some(Rejection::Retired)),
    ] {
        inbox.handle_record(record_key.as_bytes(), Some(&record(serial, signer)));
        assert_eq!(inbox.bundle_order().unwrap().header.serial, kept);
        assert_eq!(inbox.last_rejection(), rejection);
    }
    assert!(inbox.has_retired(keys[0], &Ledger::default()));
    assert!(!inbox.has_retired(keys[1], &Ledger::default()));
}

/// All sequences of four steps: a bundle with one of three passwords, or a proof.
#[test]
fn only_a_proof_changes_the_login_in_force() {
    let passwords = ["installed", "second", "third"];
    let installed = bundle(1, passwords[0]);
    for sequence in 0..4_usize.pow(4) {
        let mut state = Renewals::default().with_bundle(&installed, bundle(2, passwords[0]), 2);
        let mut proven = passwords[0];
        let mut sent = proven;
        for step in 0..4 {
            if let Some(password) = passwords.get(sequence >> (2 * step) & 3) {
                let new = bundle(3 + step, password);
                state = state.with_bundle(&installed, new.clone(), 3 + step);
                assert_eq!(state.files().get(CERTIFICATE), new.get(CERTIFICATE));
                sent = password;
            } else {
                state = state.with_next_login(&installed).unwrap_or(state);
                proven = sent;
            }
            state = Renewals::decode(&state.encode().unwrap()).unwrap();
            let in_force = state.files().get(CENTRE_PASSWORD).unwrap_or(passwords[0]);
            assert_eq!(in_force, proven, "sequence {sequence}");
            assert_eq!(state.has_next_login(), sent != proven);
        }
    }
}

#[test]
fn a_local_join_ends_a_renewal_until_it_is_sent_again() {
    let mut installed = bundle(1, "old");
    installed.0.insert(USERS, "boiler".to_owned());
    let state = Renewals::default().for_installation(Some("first"));
    assert_eq!(state.decide(&header(10, 5), 1), Decision::Take);
    let state = state.with_bundle(&installed, bundle(5, "new"), 10);
    assert_eq!(state.files().get(USERS), Some(""));
    assert_eq!(state.decide(&header(11, 4), 5), Decision::Outdated);
    assert!(!state.hides_edit(&installed) && state.hides_edit(&bundle(1, "old")));
    assert!(state.clone().for_installation(None) == state);
    let state = state.for_installation(Some("second"));
    assert!(state.files().0.is_empty() && !state.has_next_login());
    assert_eq!(state.decide(&header(10, 5), 1), Decision::Superseded);
    assert_eq!(state.decide(&header(11, 5), 1), Decision::Take);
    let mut state = state;
    state.handle_repeated(11);
    assert_eq!(state.decide(&header(11, 5), 1), Decision::Superseded);
    assert_eq!(state.decide(&header(12, 5), 1), Decision::Take);
}

#[test]
fn a_truncated_archive_is_never_taken_for_a_smaller_bundle() {
    let whole = bundle(5, "new");
    let archive = whole.encode(0).unwrap().into_bytes();
    for length in (0..archive.len()).step_by(256) {
        let decoded = Bundle::decode(&archive[..length]).ok();
        assert!(decoded.is_none_or(|(found, _)| found == whole), "{length}");
    }
}
