//! Corrects one flipped bit in a cluster member's marker or progress.
//!
//! Without these files a member needs a majority of other nodes, which it may no longer have. Their
//! checksum identifies the bit, so the result is what was written.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use tracing::warn;

use super::identity::checked_body;
use super::{MARKER, MARKER_BYTES_MAX, PROGRESS};

/// Corrects the files under `root`. Any other damage is left to the checks of the start.
pub fn correct_flipped_bits(root: &Path) {
    for file in [MARKER, PROGRESS] {
        if let Ok(Some(position)) = correct(&root.join(file)) {
            warn!(file, position, "corrected a flipped bit");
        }
    }
}

/// Writes in place, because a new `sluice.progress` would count as a copy.
fn correct(path: &Path) -> io::Result<Option<u64>> {
    if !fs::metadata(path)?.is_file() {
        return Ok(None);
    }
    let (file, mut bytes) = (
        File::options().read(true).write(true).open(path)?,
        Vec::new(),
    );
    (&file).take(MARKER_BYTES_MAX).read_to_end(&mut bytes)?;
    let Some((position, byte)) = find_correction(bytes) else {
        return Ok(None);
    };
    file.write_all_at(&[byte], position)?;
    file.sync_data().map(|()| Some(position))
}

/// The position and the original value of the byte that has a flipped bit.
fn find_correction(mut bytes: Vec<u8>) -> Option<(u64, u8)> {
    let is_valid =
        |bytes: &[u8]| str::from_utf8(bytes).is_ok_and(|text| checked_body(text).is_ok());
    if is_valid(&bytes) {
        return None;
    }
    for bit in 0..bytes.len() * 8 {
        let (position, mask) = (bit >> 3, 1 << (bit & 7));
        *bytes.get_mut(position)? ^= mask;
        if is_valid(&bytes) {
            return Some((position as u64, *bytes.get(position)?));
        }
        *bytes.get_mut(position)? ^= mask;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::find_correction;
    use crate::data_directory::identity::with_checksum;

    #[test]
    fn any_one_bit_is_corrected_and_two_are_left_alone() {
        let intact = with_checksum("starts=3\n").into_bytes();
        assert_eq!(find_correction(intact.clone()), None);
        for bit in 0..intact.len() * 8 {
            let (mut bytes, position) = (intact.clone(), bit >> 3);
            bytes[position] ^= 1 << (bit & 7);
            assert_eq!(
                find_correction(bytes.clone()),
                Some((position as u64, intact[position]))
            );
            bytes[(position + 7) % intact.len()] ^= 2;
            assert_eq!(find_correction(bytes), None);
        }
    }
}
