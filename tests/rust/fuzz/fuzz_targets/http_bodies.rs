//! `tests::fuzz::http_bodies` under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| tests::fuzz::http_bodies::check(input));
