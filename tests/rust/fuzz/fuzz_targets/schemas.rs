//! `tests::fuzz::schemas` under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| tests::fuzz::schemas::check(input));
