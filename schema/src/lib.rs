//! The schema registry: formats, compatibility and the REST API. No I/O, no clock.

#![forbid(unsafe_code)]
