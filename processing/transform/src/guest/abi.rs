//! The functions of Redpanda's transform ABI, versions 1 and 2.
//!
//! Every batch that a module sees has one record. A failure then belongs to exactly one record,
//! and a pass can end after any record. The SDKs do not show batches to the user's code.

use kafka_lite::record_batch::take_field;
use wasmi::{Caller, Linker};

use super::work::Stage;
use super::{ABI_MODULE, GuestMemory, Host, Stop, call, length_of};
use crate::failure::{Failure, FailureKind};

pub(super) const FUNCTIONS: [&str; 6] = [
    "check_abi_version_1",
    "check_abi_version_2",
    "read_batch_header",
    "read_next_record",
    "write_record",
    "write_record_with_options",
];

/// Results that a module may handle.
const NO_ACTIVE_TRANSFORM: i32 = -1;
const INVALID_BUFFER: i32 = -2;
const INVALID_WRITE: i32 = -3;

/// The write option that names the output topic.
const TOPIC_OPTION: u8 = 1;

type Guest<'a> = Caller<'a, Host>;

pub(super) fn define(linker: &mut Linker<Host>) -> Result<(), wasmi::Error> {
    linker.func_wrap(ABI_MODULE, "check_abi_version_1", || {})?;
    linker.func_wrap(ABI_MODULE, "check_abi_version_2", || {})?;
    linker.func_wrap(
        ABI_MODULE,
        "read_batch_header",
        |mut guest: Guest<'_>, a, b, c, d, e, f, g, h, i, j| {
            call(&mut guest, "read_batch_header", |memory, host| {
                read_batch_header(memory, host, [a, b, c, d, e, f, g, h, i, j])
            })
        },
    )?;
    linker.func_wrap(
        ABI_MODULE,
        "read_next_record",
        |mut guest: Guest<'_>, attributes, timestamp, offset, buffer, length| {
            call(&mut guest, "read_next_record", |memory, host| {
                let pointers = [attributes, timestamp, offset, buffer];
                read_next_record(memory, host, pointers, length)
            })
        },
    )?;
    linker.func_wrap(
        ABI_MODULE,
        "write_record",
        |mut guest: Guest<'_>, buffer, length| {
            call(&mut guest, "write_record", |memory, host| {
                write_record(memory, host, (buffer, length), 0)
            })
        },
    )?;
    linker.func_wrap(
        ABI_MODULE,
        "write_record_with_options",
        |mut guest: Guest<'_>, buffer, length, options: u32, options_length| {
            call(&mut guest, "write_record_with_options", |memory, host| {
                let options = memory.slice(options, length_of(options_length))?;
                match topic_of(host, options)? {
                    Some(topic) => write_record(memory, host, (buffer, length), topic),
                    None => Ok(INVALID_WRITE),
                }
            })
        },
    )?;
    Ok(())
}

/// Finishes the previous record and announces the next; returns the size of its payload.
pub(super) fn read_batch_header(
    memory: &mut GuestMemory<'_>,
    host: &mut Host,
    pointers: [u32; 10],
) -> Result<i32, Stop> {
    host.work.finish_record()?;
    host.has_started = true;
    host.work.advance();
    let Some(current) = &mut host.work.current else {
        return Err(Stop::Waiting(pointers));
    };
    current.stage = Stage::Announced;
    host.limiter.denied_bytes = None;
    host.context.log.begin_record();
    host.context.environment.realtime_ms = current.timestamp;
    let fields: [&[u8]; 10] = [
        &current.offset.to_le_bytes(),
        &1_i32.to_le_bytes(),    // record count
        &(-1_i32).to_le_bytes(), // leader epoch
        &0_i16.to_le_bytes(),    // attributes
        &0_i32.to_le_bytes(),    // last offset delta
        &current.timestamp.to_le_bytes(),
        &current.timestamp.to_le_bytes(),
        &(-1_i64).to_le_bytes(), // producer id
        &(-1_i16).to_le_bytes(), // producer epoch
        &(-1_i32).to_le_bytes(), // base sequence
    ];
    for (pointer, field) in pointers.into_iter().zip(fields) {
        memory.write(pointer, field)?;
    }
    Ok(size_of_payload(&host.work.payload))
}

fn read_next_record(
    memory: &mut GuestMemory<'_>,
    host: &mut Host,
    [attributes, timestamp, offset, buffer]: [u32; 4],
    length: u32,
) -> Result<i32, Stop> {
    let work = &mut host.work;
    let current = work.current.as_mut();
    let Some(current) = current.filter(|current| current.stage == Stage::Announced) else {
        return Ok(NO_ACTIVE_TRANSFORM);
    };
    if length_of(length) < work.payload.len() {
        return Ok(INVALID_BUFFER);
    }
    memory.write(attributes, &[0])?;
    memory.write(timestamp, &current.timestamp.to_le_bytes())?;
    memory.write(offset, &current.offset.to_le_bytes())?;
    memory.write(buffer, &work.payload)?;
    current.stage = Stage::Read;
    Ok(size_of_payload(&work.payload))
}

fn write_record(
    memory: &mut GuestMemory<'_>,
    host: &mut Host,
    (buffer, length): (u32, u32),
    topic: usize,
) -> Result<i32, Stop> {
    let payload = memory.slice(buffer, length_of(length))?;
    let Some(current) = host.work.current.filter(|one| one.stage == Stage::Read) else {
        return Ok(NO_ACTIVE_TRANSFORM);
    };
    let target = (topic, host.context.place);
    host.work.write(&current, target, payload)?;
    Ok(size_of_payload(payload))
}

/// The index of the topic that write options name; `None`, and a log line, for an unknown one.
fn topic_of(host: &mut Host, options: &[u8]) -> Result<Option<usize>, Failure> {
    let name = match options {
        [] => return Ok(Some(0)),
        [TOPIC_OPTION, rest @ ..] => {
            let mut rest = rest;
            take_field(&mut rest).filter(|_| rest.is_empty())
        }
        _ => None,
    };
    let cause = "the module passed invalid options to write_record_with_options";
    let name = name.ok_or_else(|| Failure::new(FailureKind::Interface, cause))?;
    let context = &mut host.context;
    let found = context.topics.iter().position(|one| one.as_bytes() == name);
    if found.is_none() {
        let parts = [b"write refused: `", name, b"` is not an output topic\n"];
        for part in parts {
            // A topic name has at most 249 bytes.
            let part = part.get(..256).unwrap_or(part);
            context.log.write(context.wall_ms, true, part);
        }
    }
    Ok(found)
}

fn size_of_payload(payload: &[u8]) -> i32 {
    i32::try_from(payload.len()).unwrap_or(i32::MAX)
}
