//! Directories are imaged, copied and wiped. The real rules and a real catalog decide who founds a
//! cluster and who is a member; links and logs are not simulated.

use std::time::Duration;

use cluster::control::{
    Absence, Candidate, Claimant, ConversionStep, Credentials, JoinRequest, NextStep, NoResponse,
    Observations, Seed, Verdict, VisitResponse, admit, conversion_step, judge, next_step,
};
use cluster::link::{NodeCard, VERSIONS};
use kafka_lite::catalog::{Catalog, Command, NodeRegistration, NodeState};
use kafka_lite::topic_config::ConfigMap;
use replication::planted::Bug;
use test_sim::random::Random;

use crate::cluster::planted::assert_found;
use crate::cluster::play_alone;

const SEEDS: u64 = 300;
const STEPS: usize = 300;
const CLUSTER: &str = "X";

/// What a machine does with a visit.
#[derive(Clone, Debug)]
enum Machine {
    Off,
    /// It runs no broker, or one that has refused to start.
    Idle,
    Empty,
    Single(Candidate),
    Member,
}

fn address(number: usize) -> String {
    format!("gateway{number}")
}

/// The result of a visit. An empty node has the seeds `seeds`.
fn visit(machines: &[Machine], number: usize, seeds: &[usize]) -> Seed {
    let absent = |absence| {
        Err(NoResponse {
            absence,
            reason: String::new(),
        })
    };
    let response = match &machines[number] {
        Machine::Off | Machine::Idle => absent(Absence::Unreachable),
        Machine::Empty => Ok(VisitResponse::Empty {
            token: token(number),
            seeds: seeds.iter().copied().map(address).collect(),
        }),
        Machine::Single(candidate) => Ok(VisitResponse::Single(candidate.clone())),
        Machine::Member => Ok(VisitResponse::Member {
            cluster_id: CLUSTER.to_owned(),
        }),
    };
    Seed {
        address: address(number),
        response,
    }
}

fn token(number: usize) -> [u8; 16] {
    [u8::try_from(number).unwrap(); 16]
}

/// Three copies of a single node's image boot at any times, and their visits interleave.
fn one_image(random: &mut Random) {
    let mut machines = vec![Machine::Off; 3];
    let (mut has_started, mut rounds) = ([false; 3], vec![Vec::new(); 3]);
    for _ in 0..STEPS {
        let own = random.below(3);
        match machines[own].clone() {
            Machine::Off => machines[own] = Machine::Idle,
            Machine::Idle if !has_started[own] => {
                has_started[own] = true;
                machines[own] = Machine::Single(Candidate {
                    seed_position: u16::try_from(own).unwrap(),
                    process_id: random.draw(),
                    cluster_id: CLUSTER.to_owned(),
                });
            }
            Machine::Single(_) if rounds[own].len() < 3 => {
                let seed = visit(&machines, rounds[own].len(), &[]);
                rounds[own].push(seed);
            }
            Machine::Single(candidate) => {
                match conversion_step(&candidate, &std::mem::take(&mut rounds[own]), &[]) {
                    ConversionStep::Convert => machines[own] = Machine::Member,
                    ConversionStep::Refuse(_) => machines[own] = Machine::Idle,
                    ConversionStep::Wait(_) => {}
                }
            }
            Machine::Idle | Machine::Empty | Machine::Member => {}
        }
    }
    let founders = machines.iter().filter(|one| matches!(one, Machine::Member));
    assert!(founders.count() == 1, "[one cluster] {machines:?}");
}

/// One or two of three members are wiped and lack the other one in their seeds. That one has
/// contacted them, and goes up and down.
fn wiped(random: &mut Random) {
    let seeds: Vec<usize> = (1..2 + random.below(2)).collect();
    let mut machines = [Machine::Member, Machine::Empty, Machine::Empty];
    for _ in 0..10 {
        machines[0] = [Machine::Off, Machine::Idle, Machine::Member][random.below(3)].clone();
        let own = seeds[random.below(seeds.len())];
        let responses: Vec<_> = seeds
            .iter()
            .map(|one| visit(&machines, *one, &seeds))
            .collect();
        let step = next_step(token(own), &responses, &[visit(&machines, 0, &seeds)]);
        assert!(
            step != NextStep::Found,
            "[one cluster] n{own} founds beside {machines:?}"
        );
        let joins = matches!(step, NextStep::Join(_));
        assert!(
            joins == matches!(machines[0], Machine::Member),
            "[progress] {step:?}"
        );
    }
}

fn request(node_id: i32, directory: u8) -> JoinRequest {
    JoinRequest {
        registration: NodeRegistration {
            node_id,
            incarnation: [directory; 16],
            shards: 1,
            kafka_host: "gateway".to_owned(),
            kafka_port: 9092,
            rpc_host: "gateway".to_owned(),
            rpc_port: u16::try_from(node_id).unwrap(),
            rack: None,
        },
        is_id_required: true,
        replicas_max: 10,
        is_witness: false,
    }
}

fn join(catalog: &mut Catalog, request: &JoinRequest) {
    let admission = admit(catalog, &ConfigMap::new(), request, &[]);
    let admission = admission.unwrap_or_else(|refusal| panic!("[rejoin] {refusal}"));
    for command in admission.commands {
        catalog.apply(&command);
    }
}

/// A process on a directory of node 2, whose registered port is 2.
fn process(port: u16, starts: u64, is_copy: bool, random: &mut Random) -> Claimant {
    Claimant {
        card: NodeCard {
            versions: VERSIONS,
            cluster_id: CLUSTER.to_owned(),
            node: 2,
            process_id: random.draw(),
            host: "gateway".to_owned(),
            port,
            incarnation: [2; 16],
        },
        credentials: Credentials {
            starts: Some(starts),
            is_copy,
            ..Credentials::default()
        },
    }
}

/// Node 2 stops and starts, and copies of its directory from any time start here or elsewhere. At
/// last a recovery removes it, and it returns empty with its old configuration.
fn copies(random: &mut Random) {
    let mut catalog = Catalog::new();
    for number in 1..=3 {
        join(&mut catalog, &request(number.into(), number));
    }
    let (mut starts, mut running) = (0, None::<NodeCard>);
    for _ in 0..40 {
        let waited = Duration::from_secs([0, 60][random.below(2)]);
        let seen = Observations {
            rival: running.as_ref(),
            waited,
            has_moved: false,
        };
        if random.happens(60) {
            let age = (random.below(3) as u64).min(starts);
            let (port, is_file_copy) = ([2, 7][random.below(2)], random.happens(50));
            let copy = process(port, starts - age, is_file_copy, random);
            if judge(catalog.view(), &copy, seen) == Verdict::Accept {
                assert!(running.is_none(), "[displaced member] {copy:?}");
                assert!(age == 0, "[older copy] {copy:?} after {starts} starts");
                // An image of the whole disk cannot be told from a machine that was moved.
                assert!(port == 2 || !is_file_copy, "[displaced member] {copy:?}");
            }
        } else if running.is_some() {
            running = None;
        } else {
            let member = process(2, starts, false, random);
            let verdict = judge(catalog.view(), &member, seen);
            assert!(
                verdict == Verdict::Accept,
                "[progress] the member gets {verdict:?}"
            );
            starts += 1;
            let state = NodeState {
                replicas_max: 10,
                starts,
            };
            catalog.apply(&Command::SetNodeState { node_id: 2, state });
            running = Some(member.card);
        }
    }
    catalog.apply(&Command::RemoveNode { node_id: 2 });
    join(&mut catalog, &request(2, 9));
    catalog.check_invariants();
}

fn simulate(seed: u64) {
    let mut random = Random::new(seed, 0);
    one_image(&mut random);
    wiped(&mut random);
    copies(&mut random);
}

#[test]
fn no_copy_founds_a_second_cluster_or_displaces_a_member() {
    for seed in test_seeds::shifted(0..SEEDS) {
        assert_eq!(play_alone(|| simulate(seed)).failure, None, "seed {seed}");
    }
}

#[test]
fn planted_bugs_of_identity_are_found() {
    let bugs = [
        (Bug::EveryCopyFounds, "[one cluster]", 0),
        (Bug::WipedNodeFounds, "[one cluster]", 1),
        (Bug::OlderCopyAccepted, "[older copy]", 0),
        (Bug::CopyDisplacesMember, "[displaced member]", 0),
        (Bug::CopyTakesOver, "[displaced member]", 4),
        (Bug::RemovedIdRefused, "[rejoin]", 0),
    ];
    assert_found(&bugs, 0..SEEDS, |seed| play_alone(|| simulate(seed)));
}
