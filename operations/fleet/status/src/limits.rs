//! The bounds of a status record: unit, reason, and what happens when one is reached.

/// Bytes of a record's value. A larger one is skipped and counted.
pub const VALUE_BYTES_MAX: usize = 16 << 10;

/// Bytes of the findings in one record, which is about ten. They cross a metered link with every
/// record, and the centre keeps them in memory for each gateway. Further findings are only counted.
pub const FINDINGS_BYTES_MAX: usize = 4 << 10;

/// Bytes that a finding counts besides its texts: the JSON around them.
pub const FINDING_OVERHEAD_BYTES: usize = 56;

/// Bytes of the name of a finding. The rest is cut off, and the cut is marked.
pub const NAME_BYTES_MAX: usize = 200;

/// Bytes of its detail, and of its advice, so that one finding always fits. The rest is cut off,
/// and the cut is marked.
pub const SENTENCE_BYTES_MAX: usize = 1900;

/// Bytes of the field `problem`, which readers before 0.7.0 show in a table. The rest is cut off,
/// and the cut is marked.
pub const PROBLEM_BYTES_MAX: usize = 100;

/// Characters that the centre keeps of any other text.
pub const TEXT_CHARS_MAX: usize = 200;

const _: () =
    assert!(FINDING_OVERHEAD_BYTES + NAME_BYTES_MAX + 2 * SENTENCE_BYTES_MAX <= FINDINGS_BYTES_MAX);

// JSON may double a text that has no control characters, and the other fields need space too.
const _: () = assert!(3 * FINDINGS_BYTES_MAX <= VALUE_BYTES_MAX);

/// Milliseconds between two reads of the centre above which it counts as unreadable, also if a
/// read only hangs. The page's server reads every five seconds.
pub const READ_GAP_MS_MAX: i64 = 20_000;

/// Outages of the centre that a reader remembers. Earlier ones count towards silence again.
pub const OUTAGES_MAX: usize = 1024;

/// Milliseconds after the result of a pause within which a status record may still arrive. A later
/// one shows that the pause has ended.
pub const PAUSE_DELAY_MS_MAX: i64 = 10_000;

/// Gateways of one site whose bundles the centre follows. Further ones are not shown as waiting.
pub const BUNDLE_KEYS_MAX: usize = 64;

/// Digits from which a search finds a module by its hash. Fewer would match by chance.
pub const HASH_DIGITS_MIN: usize = 4;
