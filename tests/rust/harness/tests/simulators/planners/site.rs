//! A cluster as its catalog, the nodes that are down, and the voters of each partition.
//!
//! A partition changes its voters in one step, if a majority of them and all of its target are up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::control::{
    JoinRequest, Operation, RebuildRequest, admit, controller_members, finish_removals,
    next_protocol_version, plan_operation, plan_rebuild, plan_recovery, plan_roles, replaced_peers,
    witness_obstacle,
};
use kafka_lite::catalog::{
    Applied, Availability, Catalog, CatalogSnapshot, Command, FinishedMove, NewTopic,
    NodeRegistration, NodeRole, Planner, Topic, TopicId,
};
use kafka_lite::topic_config::ConfigMap;

const FOUNDER: i32 = 1;
const HOST: &str = "gateway";

pub(crate) struct Site {
    catalog: Catalog,
    second_role: NodeRole,
    directories: u8,
    voters: BTreeMap<(TopicId, i32), Vec<i32>>,
    /// Topics that a lost directory may have taken offline for good.
    at_risk: BTreeSet<String>,
    /// Includes `dead`.
    pub(crate) down: BTreeSet<i32>,
    /// Nodes that never return.
    pub(crate) dead: BTreeSet<i32>,
    /// Whether a partition has lost a voter that it needed, before its added replicas could vote.
    pub(crate) has_rebuilt_while_growing: bool,
    pub(crate) trace: Vec<String>,
}

fn partitions(view: &CatalogSnapshot) -> Vec<(Arc<Topic>, i32)> {
    let mut all = Vec::new();
    for topic in view.topics_by_name() {
        let indexes = (0..).take(topic.partitions.len());
        all.extend(indexes.map(|index| (Arc::clone(topic), index)));
    }
    all
}

impl Site {
    /// Nodes 1 to `count`, in protocol version 1.
    pub(crate) fn new(count: usize, second_role: NodeRole) -> Self {
        let mut site = Self {
            catalog: Catalog::new(),
            second_role,
            directories: 0,
            voters: BTreeMap::new(),
            at_risk: BTreeSet::new(),
            down: BTreeSet::new(),
            dead: BTreeSet::new(),
            has_rebuilt_while_growing: false,
            trace: Vec::new(),
        };
        for _ in 0..count {
            site.join(false).unwrap();
        }
        site
    }

    pub(crate) fn view(&self) -> Arc<CatalogSnapshot> {
        self.catalog.snapshot()
    }

    pub(crate) fn living(&self) -> Vec<i32> {
        let nodes = self.catalog.view().nodes().keys().copied();
        nodes.filter(|node| !self.dead.contains(node)).collect()
    }

    fn nodes_down(&self) -> Vec<i32> {
        self.down.iter().copied().collect()
    }

    fn offered(&self, node: i32) -> Option<u16> {
        (!self.down.contains(&node)).then_some(3)
    }

    fn has_majority(&self, voters: &[i32]) -> bool {
        2 * voters.iter().filter(|id| !self.down.contains(*id)).count() > voters.len()
    }

    fn controller_voters(&self) -> Vec<i32> {
        controller_members(self.catalog.view(), FOUNDER).voters
    }

    fn has_quorum(&self) -> bool {
        self.has_majority(&self.controller_voters())
    }

    fn wanted_voters(&self, topic: &Topic, index: i32) -> Vec<i32> {
        let mut nodes = topic.partition(index).unwrap().node_ids();
        if nodes.len() > 1 {
            nodes.retain(|node| Some(*node) != self.catalog.view().standby());
        }
        nodes.sort_unstable();
        nodes
    }

    fn is_settled(&self, topic: &Topic, index: i32) -> bool {
        topic.moving(index).is_none()
            && self.voters[&(topic.topic_id, index)] == self.wanted_voters(topic, index)
    }

    pub(crate) fn is_whole(&self) -> bool {
        let view = self.view();
        let is_present = |node: &i32| {
            !self.down.contains(node) && view.availability(*node) != Availability::Removing
        };
        let mut all = partitions(&view).into_iter();
        view.nodes().keys().all(is_present)
            && all.all(|(topic, index)| self.is_settled(&topic, index))
    }

    /// Applies one change, and checks what holds after every change.
    fn commit(&mut self, commands: &[Command]) {
        let before = self.view();
        assert!(before.is_readable_by_all(commands), "{commands:?}");
        for command in commands {
            let applied = self.catalog.apply(command);
            assert!(!matches!(applied, Applied::Rejected(_)), "{command:?}");
        }
        self.catalog.check_invariants();
        let view = self.view();
        for (topic, index) in partitions(&view) {
            let (name, nodes) = (&topic.name, topic.partition(index).unwrap().node_ids());
            let witness = nodes.iter().position(|node| view.is_witness(*node));
            assert!(
                witness.is_none_or(|place| place > 0 && nodes.len() > 2),
                "the witness is a data replica of {name}-{index}: {nodes:?}"
            );
            let earlier = before.topic_by_id(&topic.topic_id).unwrap_or(&topic);
            for old in earlier.holders(index) {
                let new = topic.holders(index).find(|one| one.node_id == old.node_id);
                assert!(
                    new.is_none_or(|new| new == old),
                    "{name}-{index} left its shard"
                );
            }
            let wanted = self.wanted_voters(&topic, index);
            let voters = self.voters.entry((topic.topic_id, index)).or_insert(wanted);
            let holds = |node: &i32| topic.holders(index).any(|one| one.node_id == *node);
            assert!(
                voters.iter().all(holds),
                "a voter of {name}-{index} lost its log"
            );
        }
    }

    pub(crate) fn create(&mut self, name: &str, replication_factor: i16) {
        let (view, none) = (self.view(), ConfigMap::new());
        let topic = NewTopic {
            name,
            partitions_count: 4,
            replication_factor,
            assignments: &[],
            configs: &[],
        };
        let id = [u8::try_from(view.topics().count() + 1).unwrap(); 16];
        let command = Planner::new(&self.catalog, view.layers(FOUNDER, &none))
            .create_topic(&topic, id)
            .unwrap();
        self.commit(&[command]);
    }

    /// Moves the first partition of a topic, unless that is refused.
    pub(crate) fn reassign(&mut self, name: &str, nodes: &[i32]) -> bool {
        let (view, none, down) = (self.view(), ConfigMap::new(), self.nodes_down());
        let planned = Planner::new(&self.catalog, view.layers(FOUNDER, &none))
            .with_nodes_down(&down)
            .reassign(name, 0, nodes);
        let what = format!("reassign {name} to {nodes:?}");
        planned.is_ok_and(|command| self.submit(&what, &[command]).is_ok())
    }

    fn submit(&mut self, what: &str, commands: &[Command]) -> Result<(), String> {
        if !self.has_quorum() {
            return Err("no quorum".to_owned());
        }
        self.trace.push(format!("{what}; down: {:?}", self.down));
        self.commit(commands);
        Ok(())
    }

    pub(crate) fn operate(&mut self, operation: &Operation) -> Result<(), String> {
        let plan = plan_operation(&self.catalog, FOUNDER, &self.nodes_down(), operation)?;
        self.submit(&format!("{operation:?}"), &plan.commands)
    }

    /// Starts an empty node at a new address, and returns its id if it is admitted.
    pub(crate) fn join(&mut self, is_witness: bool) -> Option<i32> {
        self.join_at(33_000 + u16::from(self.directories), is_witness)
    }

    pub(crate) fn join_at(&mut self, rpc_port: u16, is_witness: bool) -> Option<i32> {
        self.directories += 1;
        let request = JoinRequest {
            registration: NodeRegistration {
                node_id: FOUNDER,
                incarnation: [self.directories; 16],
                shards: if is_witness { 1 } else { 2 },
                kafka_host: HOST.to_owned(),
                kafka_port: 9092,
                rpc_host: HOST.to_owned(),
                rpc_port,
                rack: None,
            },
            is_id_required: false,
            replicas_max: 1_000,
            is_witness,
        };
        let (view, none) = (self.view(), ConfigMap::new());
        if witness_obstacle(&view, &request).is_some() {
            return None;
        }
        let plan = admit(&self.catalog, &none, &request, &self.nodes_down()).unwrap();
        let (node, replaces) = (plan.node_id, plan.replaces);
        let what = format!("join {node}, witness: {is_witness}, replaces {replaces:?}");
        self.submit(&what, &plan.commands).ok().map(|()| node)
    }

    /// The directory of a node is gone, and an empty one starts at its address.
    fn restart_empty(&mut self, node: i32) {
        let view = self.view();
        self.dead.insert(node);
        let admitted = self.join_at(view.nodes()[&node].rpc_port, view.is_witness(node));
        assert!(admitted.is_some(), "the replacement of {node} cannot join");
    }

    /// Wipes a node of a whole cluster, unless the controller needs it.
    pub(crate) fn replace(&mut self, node: i32) -> bool {
        self.down.insert(node);
        if !self.has_quorum() {
            return false;
        }
        for (topic, index) in partitions(&self.view()) {
            if self.voters[&(topic.topic_id, index)] == [node] {
                self.at_risk.insert(topic.name.to_string());
            }
        }
        self.restart_empty(node);
        true
    }

    /// Starts a node with a corrupt journal, and returns the topics that it keeps. One that has to
    /// wait is only down.
    pub(crate) fn rebuild(&mut self, node: i32) -> Result<Vec<String>, String> {
        let view = self.view();
        self.down.insert(node);
        if !self.has_quorum() {
            return Err("no quorum".to_owned());
        }
        let request = RebuildRequest {
            cluster_id: None,
            rpc_host: HOST.to_owned(),
            rpc_port: view.nodes()[&node].rpc_port,
        };
        let in_sync = |topic: &Topic, index: i32| {
            let mut voters = self.voters[&(topic.topic_id, index)].clone();
            let has_leader = self.has_majority(&voters);
            voters.retain(|voter| has_leader && !self.down.contains(voter));
            voters
        };
        let rebuild = plan_rebuild(&view, &request, in_sync, |id| !self.down.contains(&id))?;
        let kept = rebuild.kept_topics.unwrap();
        self.trace.push(format!("rebuild {node}, keeps {kept:?}"));
        for (topic, index) in partitions(&view) {
            let (name, voters) = (
                topic.name.to_string(),
                &self.voters[&(topic.topic_id, index)],
            );
            if !voters.contains(&node) || self.has_majority(voters) || kept.contains(&name) {
                continue;
            }
            // An accepted limit: the catalog does not show that added replicas have no vote yet.
            let is_growing = topic.moving(index).is_none()
                && self.wanted_voters(&topic, index).len() > voters.len();
            assert!(
                is_growing,
                "{name}-{index} is deleted although the voters {voters:?} need it"
            );
            self.has_rebuilt_while_growing = true;
            self.at_risk.insert(name);
        }
        self.at_risk.extend(kept.iter().cloned());
        self.restart_empty(node);
        Ok(kept)
    }

    /// All other nodes are lost. An empty one is admitted right after the recovery.
    pub(crate) fn recover_and_join(&mut self, survivor: i32) {
        self.trace.push(format!("recover {survivor}"));
        for voters in self.voters.values_mut() {
            *voters = vec![survivor];
        }
        self.commit(&plan_recovery(&self.view(), survivor));
        self.down.clear();
        self.dead.clear();
        self.at_risk.clear();
        let second = self.join(false).unwrap();
        self.settle();
        let view = self.view();
        assert_eq!(view.second_node(), Some((second, self.second_role)));
        assert_eq!(view.availability(survivor), Availability::Active);
        for (topic, index) in partitions(&view) {
            assert_eq!(topic.partition(index).unwrap().replicas.len(), 2);
        }
    }

    /// One round of what the nodes do by themselves; `is_due` picks the parts that happen.
    pub(crate) fn work(&mut self, is_due: &mut dyn FnMut() -> bool) {
        let (view, none) = (self.view(), ConfigMap::new());
        for (topic, index) in partitions(&view) {
            if is_due() {
                self.advance(&topic, index);
            }
        }
        if !self.has_quorum() || !is_due() {
            return;
        }
        let voters = self.controller_voters();
        let own = *voters.iter().find(|id| !self.down.contains(*id)).unwrap();
        if let Some(version) = next_protocol_version(&view, own, |id| self.offered(id)) {
            self.commit(&[Command::SetProtocolVersion { version }]);
        }
        let roles = plan_roles(&self.catalog, &none, own, true, self.second_role);
        self.commit(&roles.commands);
        self.commit(&finish_removals(&self.catalog, &voters));
    }

    /// Changes the voters of a partition, or else reports that its move is complete.
    fn advance(&mut self, topic: &Topic, index: i32) {
        let (key, wanted) = ((topic.topic_id, index), self.wanted_voters(topic, index));
        let (voters, view) = (self.voters[&key].clone(), self.view());
        let goes_on_alone = |own: &&i32| {
            let replaced = replaced_peers(&view, topic, index, **own);
            voters.len() == 2
                && !self.down.contains(*own)
                && replaced.iter().any(|lost| voters.contains(lost))
        };
        if let Some(own) = voters.iter().find(goes_on_alone) {
            assert!(!view.is_witness(*own));
            self.voters.insert(key, vec![*own]);
        } else if !self.has_majority(&voters) {
            // It has no leader.
        } else if voters != wanted {
            if wanted.iter().all(|node| !self.down.contains(node)) {
                self.voters.insert(key, wanted);
            }
        } else if let Some(moving) = topic.moving(index).filter(|_| self.has_quorum()) {
            self.commit(&[Command::FinishMoves {
                topic_id: topic.topic_id,
                partitions: vec![FinishedMove {
                    partition: index.unsigned_abs(),
                    changed_at: moving.changed_at,
                    term: 1,
                }],
            }]);
        }
    }

    /// Starts the nodes that can start, and checks that the cluster becomes whole. Only a topic
    /// whose loss was known may have to be deleted for that.
    pub(crate) fn settle(&mut self) {
        self.down.clone_from(&self.dead);
        for _ in 0..3 {
            for _ in 0..4 {
                self.work(&mut || true);
            }
            for topic in self.view().topics_by_name() {
                let mut indexes = (0..).take(topic.partitions.len());
                let is_offline =
                    |index: i32| !self.has_majority(&self.voters[&(topic.topic_id, index)]);
                if indexes.any(is_offline) {
                    assert!(
                        self.at_risk.contains(&*topic.name),
                        "{} is lost",
                        topic.name
                    );
                    let topic_id = topic.topic_id;
                    self.commit(&[Command::DeleteTopic { topic_id }]);
                }
            }
        }
        assert!(self.is_whole(), "voters: {:?}", self.voters.values());
    }
}
