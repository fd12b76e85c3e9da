//! The rules of orders and of rollouts.

mod gate;
mod new_cards;
mod orders;
mod refusals;
mod rollouts;
mod simulation;

use crate::{Order, PublicKey, SigningKey};

const SITE: &str = "plant-7";

pub(crate) fn key(seed: u8) -> SigningKey {
    SigningKey::from_pkcs8(&SigningKey::pkcs8_of(&[seed; 32])).unwrap()
}

/// The site's `fleet.keys`: the usual key 1, and the spare key 2.
fn keys() -> [PublicKey; 2] {
    [key(1).public_key(), key(2).public_key()]
}

fn settings(serial: u64) -> Order {
    let order = Order::apply(SITE, &format!("# {serial}"), false, false);
    Order { serial, ..order }
}

fn request(serial: u64, method: &str, path: &str) -> Order {
    let order = Order::request(SITE, method, path);
    Order { serial, ..order }
}
