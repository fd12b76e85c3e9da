//! The global allocator and its tests, without the dependencies of `daemon/runtime`.

#![allow(dead_code, reason = "the broker uses more than the tests do")]

#[path = "../../../daemon/runtime/src/sys/allocator.rs"]
mod allocator;
#[path = "../../../daemon/runtime/src/heap.rs"]
mod heap;
