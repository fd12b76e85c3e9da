//! Locates one flipped bit by a CRC.
//!
//! CRC-32C has a Hamming distance of at least 4 up to 256 MiB, so each single bit changes it in a
//! way of its own. Other damage imitates one with a chance of 1 in 2^32 for each bit of the input,
//! so the caller must confirm the result.

/// The reflected polynomial of CRC-32C.
const POLYNOMIAL: u32 = 0x82F6_3B78;

/// The number of the bit whose flip gives `bytes` the CRC `expected`.
pub fn locate(bytes: &[u8], expected: u32) -> Option<usize> {
    let syndrome = crc32c::crc32c(bytes) ^ expected;
    // How a flip changes the CRC depends only on its distance from the end.
    let mut change = 1_u32;
    (0..bytes.len() * 8).rev().find(|_| {
        change = (change >> 1) ^ (POLYNOMIAL * (change & 1));
        change == syndrome
    })
}

pub fn flip(bytes: &mut [u8], bit: usize) {
    if let Some(byte) = bytes.get_mut(bit >> 3) {
        *byte ^= 1 << (bit & 7);
    }
}
