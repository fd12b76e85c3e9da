//! Target: what another node sends on an RPC connection, without the TLS in between.
//!
//! Input             a preamble, a greeting, then frames of the lane that the greeting names.
//! Rules             no panic; no frame above the limits is accepted; every header that decodes
//!                   survives encoding; both ends of a greeting reach the same verdict; the term
//!                   of a partition in the leader table never goes back.

use std::collections::BTreeMap;
use std::fmt::Debug;

use cluster::GroupHeader;
use cluster::leaders::{Announcement, Claim, LeaderTable, Source};
use cluster::link::{
    Beat, CallId, ControlMessage, FrameLimits, FrameSize, Greeting, GreetingResponse, Lane,
    NodeCard, PREFIX_BYTES, Preamble, RequestHeader, ResponseHeader, VERSIONS, decode,
    encode_frame,
};
use cluster::message::{GroupMessage, SenderState, SentSide};
use replication::{
    AppendRequest, EntryId, EntryRuns, LogIndex, Message, NodeId, Term, TermRun, VoterSet,
    VotersEntry,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use storage_journal::side_table::SideKind;
use storage_segments::log_key::LogKey;

const KEY: LogKey = LogKey {
    topic_id: [7; 16],
    partition: 3,
};

/// Reads a connection until its first error.
pub fn check(input: &[u8]) {
    let _ended: Option<()> = read(input);
}

/// `None` at the first error; `Some` if all of the input was accepted.
fn read(input: &[u8]) -> Option<()> {
    let (preamble, mut rest) = input.split_first_chunk()?;
    let preamble = Preamble::decode(*preamble).ok()?;
    assert_eq!(Preamble::decode(preamble.encode()), Ok(preamble));
    if preamble == Preamble::Visit {
        return frame(&mut rest, FrameLimits::VISIT).map(drop);
    }
    let first = frame(&mut rest, FrameLimits::GREETING)?;
    drop(header::<GreetingResponse>(first));
    let Greeting { card, lane, .. } = header(first)?;
    let own = own_card(1);
    assert_eq!(own.negotiate(&card), card.negotiate(&own));
    assert!(
        !card.to_string().contains('\n'),
        "a log line stays one line"
    );
    let (mut table, mut terms) = (LeaderTable::default(), BTreeMap::new());
    while !rest.is_empty() {
        let bytes = frame(&mut rest, FrameLimits::lane(256))?;
        match lane {
            Lane::Beats => header::<(Beat, i64)>(bytes).map(drop)?,
            Lane::Requests => header::<RequestHeader>(bytes).map(drop)?,
            Lane::Responses => header::<ResponseHeader>(bytes).map(drop)?,
            Lane::Data => check_group(&header(bytes)?),
            Lane::Control => match header(bytes)? {
                ControlMessage::Group(group) => check_group(&group),
                ControlMessage::Leader(announcement) => {
                    let (key, node) = (announcement.key, card.node);
                    table.handle_announcement(Source { node, link: 1 }, announcement);
                    if let Some((_, claim)) = table.leader(&key) {
                        assert!(terms.insert(key, claim.term) <= Some(claim.term));
                    }
                }
            },
        }
    }
    Some(())
}

/// Takes a frame and returns its header.
fn frame<'a>(rest: &mut &'a [u8], limits: FrameLimits) -> Option<&'a [u8]> {
    let (prefix, after) = rest.split_first_chunk()?;
    let size = FrameSize::decode(*prefix, limits).ok()?;
    assert!(size.header_bytes <= limits.header_bytes);
    assert!(size.payload_bytes <= limits.payload_bytes);
    *rest = after.get(size.total_bytes()..)?;
    Some(&after[..size.header_bytes])
}

fn header<T: Serialize + DeserializeOwned + PartialEq + Debug>(bytes: &[u8]) -> Option<T> {
    let value: T = decode(bytes).ok()?;
    let mut again = Vec::new();
    encode_frame(&mut again, &value, 0).unwrap();
    assert_eq!(decode::<T>(&again[PREFIX_BYTES..]).as_ref(), Ok(&value));
    Some(value)
}

/// A replica walks the runs of an append request before Raft sees it.
fn check_group(header: &GroupHeader) {
    if let GroupMessage::Append { request, .. } = &header.message {
        for (run, last) in request.entries.iter() {
            assert!(run.first_index <= last, "{request:?}");
        }
    }
}

fn own_card(node: i32) -> NodeCard {
    NodeCard {
        versions: VERSIONS,
        cluster_id: "AAAAAAAAAAAAAAAAAAAAAA".to_owned(),
        node,
        process_id: u64::MAX - 5,
        host: "gateway".to_owned(),
        port: 33145,
        incarnation: [3; 16],
    }
}

fn connection<T: Serialize>(lane: Lane, headers: &[T], payload: &[u8]) -> Vec<u8> {
    let (card, shard) = (own_card(2), 0);
    let mut bytes = Preamble::Link { shard }.encode().to_vec();
    encode_frame(&mut bytes, &Greeting { card, lane, shard }, 0).unwrap();
    for header in headers {
        encode_frame(&mut bytes, header, payload.len()).unwrap();
        bytes.extend(payload);
    }
    bytes
}

fn group_headers() -> Vec<GroupHeader> {
    let state = SenderState {
        log_start: 2,
        floor: 4,
        is_full: false,
    };
    let (term, commit_index) = (Term(3), LogIndex(5));
    let runs = [(6, 2), (8, 3)].map(|(first_index, term)| TermRun {
        first_index: LogIndex(first_index),
        term: Term(term),
    });
    let request = AppendRequest {
        term,
        previous: EntryId {
            index: commit_index,
            term: Term(2),
        },
        entries: EntryRuns::from_runs(LogIndex(6), &runs, LogIndex(9)).unwrap(),
        commit_index,
        voters: Some(Box::new(VotersEntry {
            index: LogIndex(8),
            set: VoterSet::new(vec![NodeId(1), NodeId(2)], vec![NodeId(3)]).unwrap(),
        })),
    };
    let sides = vec![SentSide {
        index: 8,
        kind: SideKind::VoterSet,
        payload: vec![1, 2, 3],
    }];
    let (message, overlap) = (Message::Heartbeat { term, commit_index }, 0);
    let messages = [
        GroupMessage::Append {
            request,
            state,
            sides,
            overlap,
        },
        GroupMessage::Raft { message, state },
        GroupMessage::RequestLogStart(9),
    ];
    let group = KEY;
    messages
        .map(|message| GroupHeader {
            group,
            message,
            needs_leader_flush: false,
            urgency: storage_journal::flush::Urgency::Steady,
        })
        .into()
}

/// A visit, and one connection of each lane.
pub fn corpus() -> Vec<Vec<u8>> {
    let announcements = [Some(4), Some(2), None, Some(5)].map(|term| {
        let in_sync = [1, 2].into_iter().collect();
        let claim = term.map(|term| Claim { term, in_sync });
        ControlMessage::Leader(Announcement { key: KEY, claim })
    });
    let control: Vec<_> = group_headers()
        .into_iter()
        .map(ControlMessage::Group)
        .collect();
    let call = CallId {
        shard: 1,
        number: 300,
    };
    let (kind, is_served) = (20, true);
    let corpus = vec![
        [
            &Preamble::Visit.encode()[..],
            &[0, 0, 0, 0, 0, 0, 0, 2, 1, 2],
        ]
        .concat(),
        connection(Lane::Beats, &[(Beat { is_draining: true }, 300_i64)], b""),
        connection(Lane::Control, &announcements, b""),
        connection(Lane::Control, &control, b""),
        connection(Lane::Data, &group_headers(), b"batch"),
        connection(Lane::Requests, &[(RequestHeader { call, kind }, "a")], b"b"),
        connection(Lane::Responses, &[ResponseHeader { call, is_served }], b"b"),
    ];
    assert!(corpus.iter().all(|input| read(input).is_some()));
    corpus
}
