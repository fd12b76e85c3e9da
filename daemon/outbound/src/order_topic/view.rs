//! Checks one broker's view of the topic against those of other brokers.
//!
//! A broker that is cut off from its controller keeps its old metadata and log, and responds as the
//! leader. So its word alone never shows that the topic is missing, is another one, or is shorter.

use daemon_config::HostPort;
use kafka_lite::api::metadata::MetadataResponse;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;

use super::OrderTopic;
use crate::kafka::Problem;
use crate::limits::COMPARED_BROKERS_MAX;
use crate::metadata::topic_of;

/// What a broker's metadata says about the partition.
#[derive(Clone, Debug)]
pub(super) struct View {
    /// The address that was asked.
    source: HostPort,
    /// The addresses that it lists, each once.
    brokers: Vec<HostPort>,
    pub(super) cluster_id: Option<String>,
    /// `None` if the topic does not exist. It is zero if the centre has no topic ids.
    pub(super) topic_id: Option<Uuid>,
    leader_epoch: Option<i32>,
}

/// What it means if no other broker responds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Silence {
    /// The client knows nothing that contradicts the view.
    Confirms,
    /// The view would undo what the client knows.
    Fails,
}

impl View {
    /// `None` if the response does not say whether the topic exists.
    pub(super) fn of(
        source: &HostPort,
        response: &MetadataResponse<'_>,
        partition: i32,
    ) -> Option<Self> {
        let listed = response.topics.first()?;
        let topic_id = listed.error_code.is_none().then_some(listed.topic_id);
        if topic_id.is_none() && listed.error_code != ErrorCode::UnknownTopicOrPartition {
            return None;
        }
        let mut brokers = Vec::new();
        for broker in &response.brokers {
            let address = HostPort {
                host: broker.host.to_string(),
                port: u16::try_from(broker.port).unwrap_or(0),
            };
            if !brokers.contains(&address) {
                brokers.push(address);
            }
        }
        let topic = topic_of(listed);
        Some(Self {
            source: source.clone(),
            brokers,
            cluster_id: response.cluster_id.as_deref().map(str::to_owned),
            topic_id,
            leader_epoch: topic
                .partition(partition)
                .and_then(|found| found.leader_epoch),
        })
    }

    /// Asks other brokers for their views. The others stop listing an isolated broker, so a view
    /// that is current is not compared with an outdated one for long.
    fn compare(&self, mut ask: impl FnMut(&HostPort) -> Option<Self>) -> Comparison {
        if self.brokers.len() < 2 {
            return Comparison::Agreed;
        }
        // The address that was asked may be another name of a listed broker.
        let own_count = usize::from(self.brokers.contains(&self.source));
        let others = (self.brokers.iter()).filter(|address| **address != self.source);
        let mut agreeing_count = own_count;
        for address in others.take(COMPARED_BROKERS_MAX - own_count) {
            let Some(other) = ask(address).filter(|other| other.cluster_id == self.cluster_id)
            else {
                continue;
            };
            if other.topic_id != self.topic_id || other.leader_epoch > self.leader_epoch {
                return Comparison::Disputed(address.clone());
            }
            agreeing_count += 1;
        }
        match agreeing_count {
            0 | 1 => Comparison::Unanswered,
            _ => Comparison::Agreed,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Comparison {
    Agreed,
    /// The broker at this address knows a later leader, or another topic.
    Disputed(HostPort),
    Unanswered,
}

impl OrderTopic {
    /// Confirms a view that lacks what was read. Brokers that have never responded may be behind a
    /// firewall, so their silence does not hold the orders back.
    pub(super) fn confirm_loss(&mut self) -> Result<(), Problem> {
        self.confirm_view(match self.has_reached_several_brokers {
            true => Silence::Fails,
            false => Silence::Confirms,
        })
    }

    /// Fails if the connection may rest on outdated metadata. If another broker has disputed it,
    /// the next connection starts there.
    pub(super) fn confirm_view(&mut self, silence: Silence) -> Result<(), Problem> {
        let view = self.view.as_ref().ok_or_else(|| self.incomplete())?;
        let security = self.security()?;
        let comparison = view.compare(|address| {
            let (_, _, frame) = self.ask_broker(address.clone(), &security).ok()?;
            View::of(address, &frame.decode().ok()?, self.partition)
        });
        self.has_reached_several_brokers |=
            view.brokers.len() > 1 && comparison != Comparison::Unanswered;
        match comparison {
            Comparison::Disputed(address) => {
                let reason = format!("{} and {address} disagree about it", view.source);
                self.disputing_broker = Some(address);
                Err(self.problem(&reason))
            }
            Comparison::Unanswered if silence == Silence::Fails => Err(self.problem(&format!(
                "{} lacks records of it, and no other broker responds to confirm that",
                view.source
            ))),
            Comparison::Agreed | Comparison::Unanswered => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Comparison::{Agreed, Disputed, Unanswered};
    use super::{HostPort, Uuid, View};

    fn address(port: u16) -> HostPort {
        let host = "centre".to_owned();
        HostPort { host, port }
    }

    /// The view of the broker at `source`, in a cluster whose brokers have the ports from 1 on.
    fn view(source: u16, broker_count: u16, topic: Option<(u8, i32)>) -> View {
        View {
            source: address(source),
            brokers: (1..=broker_count).map(address).collect(),
            cluster_id: Some("centre".to_owned()),
            topic_id: topic.map(|(id, _)| Uuid([id; 16])),
            leader_epoch: topic.map(|(_, epoch)| epoch),
        }
    }

    #[test]
    fn a_view_is_disputed_by_a_later_leader_or_another_topic() {
        for (own, other, expected) in [
            (Some((1, 5)), Some((1, 5)), Agreed),
            (Some((1, 5)), Some((1, 4)), Agreed),
            (None, None, Agreed),
            (Some((1, 5)), Some((1, 6)), Disputed(address(3))),
            (Some((1, 5)), Some((2, 0)), Disputed(address(3))),
            (Some((1, 5)), None, Disputed(address(3))),
            (None, Some((1, 0)), Disputed(address(3))),
        ] {
            // The second broker may be cut off too.
            let ask = |asked: &HostPort| {
                let topic = if asked.port == 2 { own } else { other };
                Some(view(asked.port, 3, topic))
            };
            assert_eq!(view(1, 3, own).compare(ask), expected, "{own:?} {other:?}");
        }
    }

    #[test]
    fn it_takes_a_second_broker_to_agree_if_one_is_listed() {
        for (source, broker_count, responding, asked_count, expected) in [
            (1, 1, &[][..], 0, Agreed),
            (9092, 1, &[], 0, Agreed),
            (1, 3, &[], 2, Unanswered),
            (1, 3, &[3], 2, Agreed),
            (9092, 3, &[1], 3, Unanswered),
            (9092, 3, &[1, 2], 3, Agreed),
            (1, 60, &[2, 3, 4], 2, Agreed),
        ] {
            let mut count = 0;
            let comparison = view(source, broker_count, None).compare(|asked| {
                count += 1;
                let responds = responding.contains(&asked.port);
                responds.then(|| view(asked.port, broker_count, None))
            });
            assert_eq!((comparison, count), (expected, asked_count), "{source}");
        }
    }
}
