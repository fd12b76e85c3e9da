//! `tests::fuzz::host_calls` under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| tests::fuzz::host_calls::check(input));
