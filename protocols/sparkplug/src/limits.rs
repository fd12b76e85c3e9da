//! Bounds of the decoder.

/// Levels of JSON objects and arrays, which bound the stack. A template or a property set takes
/// two. A deeper payload is refused.
pub(crate) const DEPTH_MAX: usize = 64;

/// Columns of a data set, whose types are kept while its rows are written. More are refused.
pub(crate) const COLUMNS_MAX: usize = 65_536;
