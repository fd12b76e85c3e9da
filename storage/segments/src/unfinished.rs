//! Tells a write that never finished from one that may have been damaged after it was acknowledged.
//!
//! Both fail their checksum. An unfinished one also has a sector that was never written. Records
//! may contain zeros, so such a sector counts only if no flipped bit explains the checksum.

/// The smallest unit that a disk writes.
pub const SECTOR_BYTES: usize = 512;

/// A complete write may end with a few zeros that reach into the next sector.
const BLANK_BYTES_MIN: usize = 16;

/// CRC-32C, reflected.
const POLYNOMIAL: u32 = 0x82F6_3B78;

/// Whether the part of a write that lies in one sector is as in a new file.
pub fn is_blank(part: &[u8]) -> bool {
    part.len() >= BLANK_BYTES_MIN && part.iter().all(|byte| *byte == 0)
}

/// Whether one flipped bit, in `length_bytes` of data or in their stored CRC-32C, explains the
/// difference. For other damage to 1 MiB, this is true by chance once in 512 times.
pub fn is_one_bit_off(stored: u32, computed: u32, length_bytes: usize) -> bool {
    let shift = |bits: &u32| Some((bits >> 1) ^ ((bits & 1) * POLYNOMIAL));
    std::iter::successors(Some(1 << 31), shift)
        .take(length_bytes.saturating_add(4).saturating_mul(8))
        .any(|difference| difference == stored ^ computed)
}

#[cfg(test)]
mod tests {
    use crc32c::crc32c;

    use super::is_one_bit_off;

    #[test]
    fn every_flipped_bit_is_recognised_and_a_missing_end_is_not() {
        let data = [7; 40];
        let stored = crc32c(&data);
        for bit in 0..data.len() * 8 {
            let mut changed = data;
            changed[bit >> 3] ^= 1 << (bit & 7);
            assert!(is_one_bit_off(stored, crc32c(&changed), data.len()));
            assert!(is_one_bit_off(stored ^ (1 << (bit & 31)), stored, 0));
            changed[bit >> 3..].fill(0);
            assert!(!is_one_bit_off(stored, crc32c(&changed), data.len()));
        }
    }
}
