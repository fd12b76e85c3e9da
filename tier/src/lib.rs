//! Tiered storage: objects, uploads, claims and S3 requests. No I/O, no clock.

#![forbid(unsafe_code)]
