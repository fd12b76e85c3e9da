//! `tests::fuzz::links` under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| tests::fuzz::links::check(input));
