//! Changes the secret of a running cluster, in stages that keep all links possible.
//!
//! A node that has a new secret offers it to the other members, because a witness takes no orders.
//!
//! Invariant         a node leaves a stage only when all members have stored it, so each accepts
//!                   the secret that any other presents. Stolen members do not count.

use serde::{Deserialize, Serialize};

/// A new secret. It has no `Debug`, so that it cannot reach a log.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The serial of the bundle that has brought it.
    pub serial: u64,
    /// The secret.
    pub secret: String,
    /// The addresses of the members that must not get it.
    pub stolen: Vec<String>,
}

/// How far a node is with a new secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// It accepts the new secret, and presents an earlier one.
    Accepting,
    /// It presents the new secret, and still accepts earlier ones.
    Presenting,
    /// It accepts no other.
    Complete,
}

/// The secrets of one node.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The newest secret that it knows.
    pub offer: Offer,
    /// The secret that it presents.
    pub own: String,
    /// The others that it accepts.
    pub accepted: Vec<String>,
}

impl Rotation {
    /// A node that has only this secret.
    pub fn new(secret: &str) -> Self {
        Self {
            offer: Offer {
                serial: 0,
                secret: secret.to_owned(),
                stolen: Vec::new(),
            },
            own: secret.to_owned(),
            accepted: Vec::new(),
        }
    }

    /// The stage of the newest secret.
    pub fn stage(&self) -> Stage {
        if self.own != self.offer.secret {
            Stage::Accepting
        } else if self.accepted.is_empty() {
            Stage::Complete
        } else {
            Stage::Presenting
        }
    }

    /// The response to an offer; `None` unless it is the node's newest secret.
    pub fn stage_of(&self, offer: &Offer) -> Option<Stage> {
        (offer.secret == self.offer.secret).then(|| self.stage())
    }

    /// Takes the secret of a bundle or of another member, unless a later one is known.
    pub fn handle_offer(&mut self, offer: Offer) {
        if offer.serial <= self.offer.serial || self.stage_of(&offer) == Some(Stage::Complete) {
            return;
        }
        if offer.secret != self.own && !self.accepted.contains(&offer.secret) {
            self.accepted.push(offer.secret.clone());
        }
        self.offer = offer;
    }

    /// Takes the responses of all other members to `offer`, with `None` for one that is down.
    pub fn handle_responses(&mut self, offer: &Offer, responses: &[Option<Stage>]) {
        let stage = self.stage_of(offer);
        if responses.iter().any(|response| *response < stage) {
            return;
        }
        match stage {
            Some(Stage::Accepting) => {
                let previous = std::mem::replace(&mut self.own, offer.secret.clone());
                self.accepted.retain(|secret| *secret != offer.secret);
                self.accepted.push(previous);
            }
            Some(Stage::Presenting) => self.accepted.clear(),
            Some(Stage::Complete) | None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::random::Random;

    use super::{Offer, Rotation};

    /// One round of a node, in which the node `down` does not respond.
    fn exchange(nodes: &mut [Rotation], caller: usize, down: usize) {
        let offer = nodes[caller].offer.clone();
        let mut responses = Vec::new();
        for (index, node) in nodes.iter_mut().enumerate() {
            if index == down {
                responses.push(None);
            } else {
                responses.push(node.stage_of(&offer));
                node.handle_offer(offer.clone());
            }
        }
        nodes[caller].handle_responses(&offer, &responses);
    }

    fn accepts(node: &Rotation, other: &Rotation) -> bool {
        node.own == other.own || node.accepted.contains(&other.own)
    }

    #[test]
    fn overlapping_changes_never_split_a_cluster_and_leave_only_the_last_secret() {
        for seed in test_seeds::shifted(0..200) {
            let mut random = Random::new(seed);
            let mut draw = |bound| usize::try_from(random.below(bound)).unwrap();
            let mut nodes = vec![Rotation::new("0"); 3];
            for serial in 1..=4 {
                nodes[draw(2)].handle_offer(Offer {
                    serial,
                    secret: serial.to_string(),
                    stolen: Vec::new(),
                });
                for _ in 0..draw(16) {
                    exchange(&mut nodes, draw(3), draw(8));
                    for node in &nodes {
                        assert!(
                            nodes.iter().all(|other| accepts(node, other)),
                            "seed {seed}"
                        );
                    }
                }
            }
            for round in 0..12 {
                exchange(&mut nodes, round % 3, usize::MAX);
            }
            for node in nodes {
                assert!(node.own == "4" && node.accepted.is_empty(), "seed {seed}");
            }
        }
    }
}
