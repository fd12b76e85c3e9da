//! Tests of copied, restored and wiped directories.

use kafka_lite::catalog::{Catalog, Command};

use super::tests::{absent, cluster, count_starts, empty_seeds, member, waits_for};
use super::*;
use crate::link::{NodeCard, VERSIONS};

const HOME: u16 = 33_002;
const ELSEWHERE: u16 = 7;

/// Three nodes, of which node 2 has started five times.
fn catalog() -> Catalog {
    let mut catalog = cluster(3);
    count_starts(&mut catalog, 2, 5);
    catalog
}

/// A process that claims to be node 2. Its port is also its process id.
fn claimant(port: u16, starts: Option<u64>, is_copy: bool) -> Claimant {
    Claimant {
        card: NodeCard {
            versions: VERSIONS,
            cluster_id: "X".to_owned(),
            node: 2,
            process_id: port.into(),
            host: "gateway".to_owned(),
            port,
            incarnation: [2; 16],
        },
        credentials: Credentials {
            starts,
            is_copy,
            ..Credentials::default()
        },
    }
}

fn outcome(claimant: &Claimant, seen: Observations<'_>) -> String {
    match judge(catalog().view(), claimant, seen) {
        Verdict::Reject(rejection) => format!("{:?}", rejection.action),
        verdict @ (Verdict::Accept | Verdict::Wait) => format!("{verdict:?}"),
    }
}

#[test]
fn a_claimant_is_judged_by_its_address_its_starts_and_its_files() {
    for (port, starts, is_copy, at_once, later) in [
        (HOME, Some(5), false, "Accept", "Accept"),
        (HOME, Some(5), true, "Accept", "Accept"),
        (HOME, None, false, "Accept", "Accept"),
        (HOME, Some(4), false, "Rebuild", "Rebuild"),
        (ELSEWHERE, Some(4), false, "Exit", "Exit"),
        (ELSEWHERE, Some(5), true, "Exit", "Exit"),
        (ELSEWHERE, Some(5), false, "Wait", "Accept"),
        (ELSEWHERE, None, false, "Wait", "Accept"),
        (ELSEWHERE, Some(6), true, "Wait", "Accept"),
    ] {
        let (claimant, mut seen) = (claimant(port, starts, is_copy), Observations::default());
        assert_eq!(outcome(&claimant, seen), at_once, "{claimant:?}");
        seen.waited = NEW_ADDRESS_DELAY;
        assert_eq!(outcome(&claimant, seen), later, "{claimant:?}");
    }
}

#[test]
fn a_cluster_may_be_copied_to_new_addresses_as_a_whole() {
    let seen = Observations {
        has_moved: true,
        ..Observations::default()
    };
    assert_eq!(outcome(&claimant(ELSEWHERE, Some(5), true), seen), "Accept");
    assert_eq!(outcome(&claimant(ELSEWHERE, Some(4), true), seen), "Exit");
}

#[test]
fn only_a_process_at_the_registered_address_bars_its_duplicate() {
    let beside = |port, starts, rival_port| {
        let rival = claimant(rival_port, Some(5), false).card;
        let seen = Observations {
            rival: Some(&rival),
            ..Observations::default()
        };
        outcome(&claimant(port, Some(starts), false), seen)
    };
    assert_eq!(beside(ELSEWHERE, 5, HOME), "Bar");
    assert_eq!(beside(HOME, 4, HOME), "Bar", "no rebuild beside the member");
    assert_eq!(beside(HOME, 5, ELSEWHERE), "Wait");
    assert_eq!(beside(ELSEWHERE, 6, HOME), "Wait");
}

#[test]
fn exactly_one_of_two_duplicates_yields() {
    let original = claimant(ELSEWHERE, Some(5), false);
    for (other, is_equal) in [
        (claimant(HOME, Some(5), true), false),
        (claimant(HOME, Some(4), false), false),
        (claimant(HOME, Some(5), false), true),
    ] {
        assert_eq!(yield_to_duplicate(&original, &other).is_some(), is_equal);
        assert_eq!(yield_to_duplicate(&other, &original).is_some(), !is_equal);
        judge_starting_duplicate(&original, &other).unwrap_err();
        assert_eq!(
            judge_starting_duplicate(&other, &original).is_err(),
            is_equal
        );
    }
}

#[test]
fn a_stranger_stops_a_node_only_if_it_has_more_peers() {
    let (mut catalog, own) = (catalog(), Credentials::default());
    let mut other = claimant(HOME, Some(5), false);
    assert!(accepts_rejection(catalog.view(), own, &other));
    other.card.incarnation = [9; 16];
    assert!(!accepts_rejection(catalog.view(), own, &other));
    other.credentials.peers_up = 1;
    assert!(accepts_rejection(catalog.view(), own, &other));
    catalog.apply(&Command::RemoveNode { node_id: 2 });
    assert!(!accepts_rejection(catalog.view(), own, &other));
}

#[test]
fn a_small_cluster_yields_to_one_that_has_a_member_at_its_address() {
    let mut other = claimant(HOME, Some(5), false);
    assert_eq!(yield_to_older_cluster(cluster(1).view(), &other), None);
    other.credentials.expects_member = true;
    let yields = |count| yield_to_older_cluster(cluster(count).view(), &other).is_some();
    assert_eq!([1, 2, 3].map(yields), [true, true, false]);
}

fn seed(address: &str, response: Result<VisitResponse, NoResponse>) -> Seed {
    let address = address.to_owned();
    Seed { address, response }
}

#[test]
fn empty_seeds_found_nothing_once_a_member_has_called() {
    let (own, seeds) = ([b'a'; 16], empty_seeds("ab", ["ab"; 3]));
    let living = [seed("c", Ok(member("X")))];
    assert_eq!(next_step(own, &seeds, &living), NextStep::Join(vec![2]));
    let restarting = [seed("c", absent(Absence::Unreachable, "refused"))];
    let reason = waits_for(next_step(own, &seeds, &restarting));
    assert!(reason.starts_with("c (refused), a member"), "{reason}");
    let wiped = empty_seeds("c", ["ab"; 3]);
    assert_eq!(next_step(own, &seeds, &wiped), NextStep::Found);
}

fn candidate(seed_position: u16) -> Candidate {
    Candidate {
        seed_position,
        process_id: 9 - u64::from(seed_position),
        cluster_id: "X".to_owned(),
    }
}

#[test]
fn a_single_node_converts_only_if_no_copy_of_it_can_be_running() {
    let single = |position| Ok(VisitResponse::Single(candidate(position)));
    let empty = || empty_seeds("a", ["a"; 3]).remove(0).response;
    let gone = |absence| absent(absence, "");
    for (before, after, expected) in [
        (empty(), empty(), "Convert"),
        (empty(), gone(Absence::Unreachable), "Convert"),
        (gone(Absence::Unreachable), empty(), "Wait"),
        (empty(), gone(Absence::Silent), "Wait"),
        (empty(), single(2), "Wait"),
        (single(0), empty(), "Refuse"),
        (empty(), Ok(member("X")), "Refuse"),
        (Ok(member("Y")), empty(), "Refuse"),
    ] {
        let seeds = [seed("a", before), seed("b", single(1)), seed("c", after)];
        let step = format!("{:?}", conversion_step(&candidate(1), &seeds, &[]));
        assert!(step.starts_with(expected), "{step}: {seeds:?}");
    }
    let (seeds, callers) = (
        [seed("a", single(0))],
        [seed("b", gone(Absence::Unreachable))],
    );
    let step = conversion_step(&candidate(0), &seeds, &callers);
    assert!(matches!(step, ConversionStep::Wait(_)), "{step:?}");
}

#[test]
fn what_is_appended_to_a_visit_leaves_the_bytes_of_older_releases_in_front() {
    let visitor = claimant(HOME, Some(5), true);
    let bytes = Visit::Status(None).encode_from(Some(&visitor));
    assert_eq!(bytes[..2], [0, 0]);
    assert_eq!(Visit::versions_of(&bytes), VERSIONS);
    assert_eq!(Visit::claimant_of(&bytes), Some(visitor));
    assert_eq!(Visit::claimant_of(&bytes[..4]), None);

    let rejected = VisitResponse::Rejected(Rejection {
        reason: "r".to_owned(),
        action: RejectionAction::Rebuild,
    });
    assert_eq!(rejected.encode(), [3, 1, b'r', 2]);
    assert_eq!(VisitResponse::decode(&[3, 1, b'r', 2]), Some(rejected));
    let refused = VisitResponse::Refused("r".to_owned());
    assert_eq!(VisitResponse::decode(&[3, 1, b'r']), Some(refused));
}
