//! Text files as editors save them: with a byte order mark, in UTF-16, with CRLF or CR line ends.
//!
//! Every text file that a user writes is read through this module. Errors follow the file's name
//! and never quote its content, which may be a secret.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::bundle::overlay;
use super::secret_mount;
use super::value::{format_size, is_blank};

/// What stands in for bytes that are not valid in the file's encoding.
pub const INVALID: char = char::REPLACEMENT_CHARACTER;

/// The end of a message about such bytes.
pub const NOT_UTF8: &str = "is not valid UTF-8; save the file as UTF-8";

/// Byte order of UTF-16.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Utf16 {
    /// As Windows writes it.
    LittleEndian,
    /// The other order.
    BigEndian,
}

impl Utf16 {
    /// The byte order if the bytes begin with a UTF-16 byte order mark.
    pub fn of_mark(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [0xff, 0xfe, ..] => Some(Self::LittleEndian),
            [0xfe, 0xff, ..] => Some(Self::BigEndian),
            _ => None,
        }
    }

    /// The byte order if most of the bytes are ASCII text in UTF-16 without a mark.
    pub fn guess(bytes: &[u8]) -> Option<Self> {
        [Self::LittleEndian, Self::BigEndian]
            .into_iter()
            .find(|order| {
                let ascii = order.units(bytes).filter(|unit| (9..0x7f).contains(unit));
                ascii.count().saturating_mul(4) > bytes.len()
            })
    }

    /// The code units; an odd byte at the end is left out.
    pub fn units(self, bytes: &[u8]) -> impl Iterator<Item = u16> {
        bytes.as_chunks().0.iter().map(move |pair| match self {
            Self::LittleEndian => u16::from_le_bytes(*pair),
            Self::BigEndian => u16::from_be_bytes(*pair),
        })
    }
}

/// Opens a file.
///
/// # Errors
/// The system's error, and the working directory if a relative path was not found.
pub fn open(path: &Path) -> Result<File, String> {
    File::open(path).map_err(|error| match std::env::current_dir() {
        Ok(directory) if path.is_relative() && error.kind() == ErrorKind::NotFound => format!(
            "{error}; a relative path starts at the working directory, {}",
            directory.display()
        ),
        _ => match secret_mount::remedy(path) {
            Some(remedy) if error.kind() == ErrorKind::PermissionDenied => {
                format!("{error}; {remedy}")
            }
            _ => error.to_string(),
        },
    })
}

/// Opens a file that only its owner and its group may access.
///
/// # Errors
/// As [`open`], or the command that corrects the file's mode.
pub fn open_secret(path: &Path) -> Result<File, String> {
    let file = open(path)?;
    if file.metadata().map_err(|error| error.to_string())?.mode() & 0o007 != 0 {
        let remedy = secret_mount::remedy(path)
            .unwrap_or_else(|| format!("run chmod o= {}", path.display()));
        return Err(format!(
            "insecure permissions: all users of this machine can access it; {remedy}"
        ));
    }
    Ok(file)
}

/// The contents that a renewal has put in the place of a file.
pub(crate) fn renewed(path: &Path) -> Option<Vec<u8>> {
    overlay::text_of(path).map(String::into_bytes)
}

/// The renewed contents of a file, or else those on the disk, through [`open`] or [`open_secret`].
pub(crate) fn read_in_force(
    path: &Path,
    open_file: fn(&Path) -> Result<File, String>,
    bytes_max: u64,
) -> Result<Vec<u8>, String> {
    match renewed(path) {
        Some(bytes) => read_bytes(bytes.as_slice(), bytes_max),
        None => read_bytes(open_file(path)?, bytes_max),
    }
}

/// Reads to the end, which a device that was named by mistake does not have.
///
/// # Errors
/// The system's error, or there are more than `bytes_max` bytes.
pub fn read_bytes(source: impl Read, bytes_max: u64) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let mut limited = source.take(bytes_max.saturating_add(1));
    let read: io::Result<usize> = limited.read_to_end(&mut bytes);
    read.map_err(|error| error.to_string())?;
    if limited.limit() == 0 {
        return Err(format!(
            "the file is larger than {}",
            format_size(bytes_max)
        ));
    }
    Ok(bytes)
}

/// Reads a file of lines; see [`decode`].
///
/// # Errors
/// As [`read_bytes`] and [`decode`].
pub fn read(source: impl Read, bytes_max: u64) -> Result<String, String> {
    decode(&read_bytes(source, bytes_max)?)
}

/// The text with `\n` line ends. Lines that begin with `#` are comments in any encoding.
///
/// # Errors
/// The number of the first other line that is not valid text.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let text = decode_lossy(bytes);
    let is_utf8 = std::str::from_utf8(bytes).is_ok();
    let is_invalid = |line: &str| line.contains(INVALID) && !line.trim_start().starts_with('#');
    match text.lines().position(is_invalid).filter(|_| !is_utf8) {
        Some(index) => Err(format!("line {} {NOT_UTF8}", index + 1)),
        None => Ok(text),
    }
}

/// The text with `\n` line ends, and with [`INVALID`] for bytes that are not valid.
pub fn decode_lossy(bytes: &[u8]) -> String {
    let utf32 = |read: fn([u8; 4]) -> u32| {
        let characters = bytes
            .as_chunks()
            .0
            .iter()
            .map(|four| char::from_u32(read(*four)));
        characters
            .map(|character| character.unwrap_or(INVALID))
            .collect()
    };
    let text: String = match (bytes, Utf16::of_mark(bytes).or_else(|| Utf16::guess(bytes))) {
        ([0xff, 0xfe, 0, 0, ..], _) => utf32(u32::from_le_bytes),
        ([0, 0, 0xfe, 0xff, ..], _) => utf32(u32::from_be_bytes),
        (_, Some(order)) => {
            let characters = char::decode_utf16(order.units(bytes));
            characters
                .map(|character| character.unwrap_or(INVALID))
                .collect()
        }
        (_, None) => String::from_utf8_lossy(bytes).into_owned(),
    };
    // DOS tools end a file with Ctrl-Z. Concatenated files have a mark at the start of a line.
    let text = text
        .trim_start_matches('\u{feff}')
        .trim_end_matches('\u{1a}');
    let text = text
        .replace("\r\r\n", "\n")
        .replace("\r\n", "\n")
        .replace('\r', "\n");
    text.replace("\n\u{feff}", "\n")
}

/// PEM as its parser wants it, from PEM that is indented, on one line, or has `\n` escapes.
///
/// # Errors
/// The file is binary DER or PKCS #12.
pub fn pem(bytes: &[u8]) -> Result<String, String> {
    if matches!(bytes, [0x30, 0x80..=0x84, ..]) {
        return Err(
            "the file is binary (DER or PKCS #12), not PEM; convert it with \
                    `openssl x509 -inform der`, `openssl pkey -inform der` or `openssl pkcs12`"
                .to_owned(),
        );
    }
    let text = decode_lossy(bytes).replace("\\r", "").replace("\\n", "\n");
    let mut clean = String::new();
    let mut rest = text.as_str();
    while let Some((before, after)) = rest.split_once("-----BEGIN ") {
        let line = before.rsplit('\n').next().unwrap_or_default();
        let Some((label, after)) = after.split_once("-----") else {
            break;
        };
        rest = after;
        // A certificate that is commented out must not become trusted.
        if line.trim_start().starts_with(['#', ';', '/']) {
            continue;
        }
        let (body, after) = after
            .split_once("-----END ")
            .ok_or("the PEM data is truncated: an END line is missing")?;
        let body: String = body.chars().filter(|sign| !is_blank(*sign)).collect();
        clean.push_str(&format!(
            "-----BEGIN {label}-----\n{body}\n-----END {label}-----\n"
        ));
        rest = after;
    }
    Ok(clean)
}

/// The password in a file of its own: without the line end, and without blank lines around it.
/// Spaces on its line are kept, since a password may contain them.
pub fn password(text: &str) -> &str {
    let mut lines = text.lines().filter(|line| !line.chars().all(is_blank));
    match (lines.next(), lines.next()) {
        (Some(only), None) => only,
        _ => text.trim_matches('\n'),
    }
}

#[cfg(test)]
mod tests {
    use super::{decode, password, pem, read};

    #[test]
    fn every_encoding_and_line_end_gives_the_same_text() {
        let text = "site = Köln\nb\n";
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let files: [Vec<u8>; 7] = [
            text.into(),
            windows.clone().into(),
            text.replace('\n', "\r").into(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows
                .chars()
                .flat_map(|sign| u32::from(sign).to_le_bytes())
                .collect(),
        ];
        for file in files {
            assert_eq!(decode(&file).as_deref(), Ok(text), "{file:?}");
        }
    }

    #[test]
    fn other_encodings_are_refused_with_their_line_except_in_comments() {
        decode(b"# K\xf6ln\na\n").unwrap();
        let error = decode(b"a\nK\xf6ln\n").unwrap_err();
        assert!(error.starts_with("line 2 is not valid UTF-8"), "{error}");
        let endless = read(std::io::repeat(b'a'), 1 << 10);
        assert_eq!(endless.unwrap_err(), "the file is larger than 1 KiB");
    }

    #[test]
    fn pem_survives_being_pasted() {
        let clean = "-----BEGIN CERTIFICATE-----\nQUJDREVG\n-----END CERTIFICATE-----\n";
        for text in [
            "\u{feff}-----BEGIN CERTIFICATE-----\r\nQUJD\r\nREVG\r\n-----END CERTIFICATE-----",
            "ca: |\n  -----BEGIN CERTIFICATE----- \n  QUJD\n\n  REVG\n  -----END CERTIFICATE-----\n",
            "-----BEGIN CERTIFICATE-----\\nQUJD\\nREVG\\n-----END CERTIFICATE-----\\n",
            "-----BEGIN CERTIFICATE----- QUJD REVG -----END CERTIFICATE-----",
        ] {
            assert_eq!(pem(text.as_bytes()).as_deref(), Ok(clean), "{text}");
        }
        let joined = clean.trim_end().repeat(2);
        assert_eq!(pem(joined.as_bytes()), Ok(clean.repeat(2)));
        assert_eq!(pem(format!("# {clean}").as_bytes()).as_deref(), Ok(""));
        assert!(pem(b"\x30\x82\x01").unwrap_err().contains("DER"));
    }

    #[test]
    fn a_password_keeps_its_spaces_and_loses_blank_lines() {
        for text in ["a b ", "a b \n", "\na b \n \n\n"] {
            assert_eq!(password(text), "a b ", "{text:?}");
        }
    }
}
