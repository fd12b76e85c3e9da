//! The global allocator and its tests, without the dependencies of `daemon/runtime`.

#![allow(dead_code, reason = "the broker uses more than the tests do")]

#[path = "../../../daemon/runtime/src/sys/allocator.rs"]
mod allocator;
#[path = "../../../daemon/runtime/src/block_cache.rs"]
mod block_cache;
#[path = "../../../daemon/runtime/src/sys/cached_system.rs"]
mod cached_system;
#[path = "../../../daemon/runtime/src/heap.rs"]
mod heap;
#[path = "../../../daemon/runtime/src/limits.rs"]
mod limits;
