//! `tests::fuzz::bundles` under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| tests::fuzz::bundles::check(input));
