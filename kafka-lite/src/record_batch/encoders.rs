//! The gzip and zstd encoders, whose contexts each thread keeps for its next batch.
//!
//! Allocating a context costs several times as much as compressing a small batch.
//!
//! Invariants        1. the output does not depend on earlier batches.
//!                   2. a thread keeps at most about 380 KiB for gzip and 512 KiB for zstd.

use std::cell::Cell;
use std::io::{self, Write};

use flate2::{Compress, Crc, FlushCompress, Status};
use zstd::zstd_safe::{CCtx, CParameter, ResetDirective};

/// RFC 1952 §2.3: deflate, no flags, no time, an unknown operating system.
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// Bytes that deflate yields in one step.
const DEFLATE_STEP_BYTES: usize = 4 << 10;

pub(super) const ZSTD_LEVEL: i32 = 3;
/// Above the default level zstd's window is capped at 2 MiB and each match table at 1 MiB. Level 22
/// would otherwise take 16 bytes or more for each byte of input.
const ZSTD_WINDOW_LOG_MAX: u32 = 21;
const ZSTD_TABLE_LOG_MAX: u32 = 18;
/// A larger context is freed. Only large batches need one, and they pay for its allocation.
const ZSTD_KEPT_BYTES_MAX: usize = 512 << 10;

thread_local! {
    static DEFLATE: Cell<Option<Box<Deflate>>> = const { Cell::new(None) };
    static ZSTD: Cell<Option<CCtx<'static>>> = const { Cell::new(None) };
}

struct Deflate {
    level: flate2::Compression,
    context: Compress,
}

/// Writes one gzip member. flate2's own gzip encoders cannot be reset.
pub(super) fn compress_gzip(level: i32, input: &[u8], output: &mut dyn Write) -> io::Result<()> {
    let level = u32::try_from(level)
        .map_or_else(|_| flate2::Compression::default(), flate2::Compression::new);
    let kept = DEFLATE.take().filter(|kept| kept.level == level);
    let mut deflate = kept.unwrap_or_else(|| {
        let context = Compress::new(level, false);
        Box::new(Deflate { level, context })
    });
    output.write_all(&GZIP_HEADER)?;
    write_deflated(&mut deflate.context, input, output)?;
    DEFLATE.set(Some(deflate));
    let mut crc = Crc::new();
    crc.update(input);
    output.write_all(&crc.sum().to_le_bytes())?;
    output.write_all(&crc.amount().to_le_bytes())
}

fn write_deflated(context: &mut Compress, input: &[u8], output: &mut dyn Write) -> io::Result<()> {
    context.reset();
    let mut step = Vec::with_capacity(DEFLATE_STEP_BYTES);
    loop {
        let consumed = usize::try_from(context.total_in()).map_err(io::Error::other)?;
        let rest = input.get(consumed..).unwrap_or_default();
        step.clear();
        let status = context.compress_vec(rest, &mut step, FlushCompress::Finish)?;
        output.write_all(&step)?;
        match status {
            Status::Ok => {}
            Status::StreamEnd => return Ok(()),
            Status::BufError => return Err(io::Error::other("deflate makes no progress")),
        }
    }
}

/// Writes one zstd frame with its content size.
pub(super) fn compress_zstd(level: i32, input: &[u8], output: &mut dyn Write) -> io::Result<()> {
    let context = ZSTD.take().or_else(CCtx::try_create);
    let mut context = context.ok_or(io::ErrorKind::OutOfMemory)?;
    context
        .reset(ResetDirective::SessionAndParameters)
        .map_err(|code| io::Error::other(zstd::zstd_safe::get_error_name(code)))?;
    let mut encoder = zstd::stream::write::Encoder::with_context(output, &mut context);
    encoder.set_parameter(CParameter::CompressionLevel(level))?;
    // With the size known, zstd shrinks its tables to fit a small batch.
    encoder.set_pledged_src_size(u64::try_from(input.len()).ok())?;
    if level > ZSTD_LEVEL {
        encoder.set_parameter(CParameter::WindowLog(ZSTD_WINDOW_LOG_MAX))?;
        encoder.set_parameter(CParameter::HashLog(ZSTD_TABLE_LOG_MAX))?;
        encoder.set_parameter(CParameter::ChainLog(ZSTD_TABLE_LOG_MAX))?;
    }
    encoder.write_all(input)?;
    encoder.finish()?;
    if context.sizeof() <= ZSTD_KEPT_BYTES_MAX {
        ZSTD.set(Some(context));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{DEFLATE, ZSTD, compress_gzip, compress_zstd};

    fn numbers(count: u32) -> Vec<u8> {
        let squares = (0..count).map(|number| number.wrapping_mul(number).to_string());
        squares.collect::<String>().into_bytes()
    }

    #[test]
    fn a_kept_context_gives_the_bytes_of_a_new_one() {
        for compress in [compress_gzip, compress_zstd] {
            for (level, count) in [(3, 900), (3, 40), (9, 900), (3, 90_000), (3, 0)] {
                let mut reused = Vec::new();
                compress(level, &numbers(count), &mut reused).unwrap();
                DEFLATE.set(None);
                ZSTD.set(None);
                let mut fresh = Vec::new();
                compress(level, &numbers(count), &mut fresh).unwrap();
                assert!(reused == fresh, "level {level}, {count} numbers");
            }
        }
    }

    #[test]
    fn only_a_small_context_is_kept() {
        compress_gzip(-1, &numbers(40), &mut Vec::new()).unwrap();
        assert!(DEFLATE.take().is_some());
        for (count, is_kept) in [(40, true), (90_000, false)] {
            compress_zstd(3, &numbers(count), &mut Vec::new()).unwrap();
            assert_eq!(ZSTD.take().is_some(), is_kept);
        }
    }
}
