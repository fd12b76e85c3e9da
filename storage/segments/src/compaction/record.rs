//! What the journal records of a switch, so that recovery can tell a lost segment from a compacted
//! one. The bytes are in docs/formats/journal.md.

use crate::segment::ClosedSegment;

/// Bytes of one segment in a record.
const SEGMENT_BYTES: usize = 28;

/// The compacted part of a log before a switch, and the segment that replaces some of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwitchRecord {
    /// Replaces the segments of `before` that begin in its range of offsets.
    pub output: ClosedSegment,
    /// The closed segments that begin below the end of the round, in order.
    pub before: Vec<ClosedSegment>,
}

impl SwitchRecord {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity((1 + self.before.len()) * SEGMENT_BYTES);
        for segment in [&self.output].into_iter().chain(&self.before) {
            bytes.extend(segment.base_offset.to_le_bytes());
            bytes.extend(segment.next_offset.to_le_bytes());
            bytes.extend(segment.max_timestamp.unwrap_or(i64::MIN).to_le_bytes());
            bytes.extend(segment.size_bytes.to_le_bytes());
        }
        bytes
    }

    /// `None` for an entry without a record.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut segments = bytes.chunks(SEGMENT_BYTES).map(decode_segment);
        Some(Self {
            output: segments.next()??,
            before: segments.collect::<Option<_>>()?,
        })
    }

    /// The offset after the last segment.
    pub fn end_offset(&self) -> i64 {
        self.before.last().unwrap_or(&self.output).next_offset
    }

    /// Whether `files`, as base offsets and lengths, have all sources of the output unchanged.
    pub fn has_all_sources(&self, files: &[(i64, u64)]) -> bool {
        let range = self.output.base_offset..self.output.next_offset;
        let mut sources = self
            .before
            .iter()
            .filter(|one| range.contains(&one.base_offset));
        sources.all(|source| files.contains(&file_of(source)))
    }

    /// Whether the first source is in the place of the output, even if other sources are gone.
    pub fn lacks_output(&self, files: &[(i64, u64)]) -> bool {
        let first = self
            .before
            .iter()
            .find(|one| one.base_offset == self.output.base_offset);
        first.is_some_and(|first| files.contains(&file_of(first)))
            && !files.contains(&file_of(&self.output))
    }

    /// The segments that must exist from `start_offset` on. The switch has happened unless `files`,
    /// as base offsets and lengths, have all its sources unchanged.
    pub fn expected(&self, files: &[(i64, u64)], start_offset: i64) -> Vec<ClosedSegment> {
        let range = self.output.base_offset..self.output.next_offset;
        let is_source = |segment: &ClosedSegment| range.contains(&segment.base_offset);
        let mut segments = self.before.clone();
        segments.retain(|segment| segment.next_offset > start_offset);
        let is_unchanged = |source: &ClosedSegment| files.contains(&file_of(source));
        if !segments
            .iter()
            .filter(|one| is_source(one))
            .all(is_unchanged)
        {
            segments.retain(|segment| !is_source(segment));
            let position = segments.partition_point(|one| one.base_offset < range.start);
            segments.insert(position, self.output);
        }
        segments
    }
}

fn file_of(segment: &ClosedSegment) -> (i64, u64) {
    (segment.base_offset, segment.size_bytes.into())
}

fn decode_segment(bytes: &[u8]) -> Option<ClosedSegment> {
    let (base_offset, rest) = bytes.split_first_chunk()?;
    let (next_offset, rest) = rest.split_first_chunk()?;
    let (max_timestamp, rest) = rest.split_first_chunk()?;
    Some(ClosedSegment {
        base_offset: i64::from_le_bytes(*base_offset),
        next_offset: i64::from_le_bytes(*next_offset),
        max_timestamp: Some(i64::from_le_bytes(*max_timestamp)).filter(|time| *time != i64::MIN),
        size_bytes: u32::from_le_bytes(rest.try_into().ok()?),
        packed_bytes: 0,
    })
}
