//! A rolling upgrade of two nodes, with rollbacks, by the controller's rules on a real catalog.
//!
//! This course runs without the controller's log, so a change of this catalog is atomic.

use std::rc::Rc;

use cluster::control::{JoinRequest, admit, next_protocol_version, plan_roles, version_refusal};
use cluster::link::Versions;
use kafka_lite::catalog::{Catalog, Command, NodeRegistration, NodeRole};
use kafka_lite::topic_config::ConfigMap;

use crate::cluster::node::Ending;
use crate::cluster::scenario::ms;
use crate::cluster::story::PATIENCE;
use crate::cluster::world::World;

fn request(node: u8) -> JoinRequest {
    JoinRequest {
        registration: NodeRegistration {
            node_id: node.into(),
            incarnation: [node; 16],
            shards: 1,
            kafka_host: "gateway".to_owned(),
            kafka_port: node.into(),
            rpc_host: "gateway".to_owned(),
            rpc_port: node.into(),
            rack: None,
        },
        is_id_required: true,
        replicas_max: 10,
        is_witness: false,
    }
}

/// Upgrades the nodes 0 and 1 until the cluster has a standby, and returns that.
pub(super) async fn run(world: &Rc<World>) -> usize {
    let (mut catalog, configs) = (Catalog::new(), ConfigMap::new());
    for node in 0..2 {
        for command in admit(&catalog, &configs, &request(node), &[])
            .unwrap()
            .commands
        {
            catalog.apply(&command);
        }
    }
    catalog.apply(&Command::SetProtocolVersion { version: 3 });
    // The newest version of the release that each node has installed.
    let mut installed = [3_u16; 2];
    let deadline = world.now() + PATIENCE * 10;
    while catalog.view().standby().is_none() {
        assert!(
            world.now() < deadline,
            "[progress] the upgrade does not end"
        );
        world.sleep(world.between_ms(1, 300)).await;
        let (node, max) = (world.between(0, 1), *world.choose(&[3, 4, 4, 4, 4]));
        let is_refused = version_refusal(catalog.view(), Versions { min: 1, max }).is_some();
        if max != installed[node] && !is_refused {
            world.report("installed releases", (node, max));
            installed[node] = max;
            world.nodes[node].crash(Ending::Kill, world.between_ms(1, 1000));
            world.sleep(ms(1)).await;
        }
        let offered = |id: i32| {
            let node = usize::try_from(id).unwrap();
            world.nodes[node].process().map(|_| installed[node])
        };
        let commands = match next_protocol_version(catalog.view(), 0, offered) {
            Some(version) => vec![Command::SetProtocolVersion { version }],
            None if !catalog.view().all_members_support(4) => Vec::new(),
            None => plan_roles(&catalog, &configs, 0, true, NodeRole::Standby).commands,
        };
        for command in commands {
            catalog.apply(&command);
            let version = catalog.view().protocol_version();
            assert!(
                installed.iter().all(|max| version <= *max),
                "[upgrade] the cluster has version {version} while the nodes read {installed:?}"
            );
        }
    }
    usize::try_from(catalog.view().standby().unwrap()).unwrap()
}
