//! Text files as editors save them: in UTF-8 or marked UTF-16, with any line ends.
//!
//! Every text file that a user writes is read through this module. Errors follow the file's name
//! and never quote its content, which may be a secret.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use encoding_rs::UTF_8;
use health::text::is_blank;

use super::bundle::overlay;
use super::secret_mount;
use super::value::format_size;

/// What stands in for bytes that are not valid in the file's encoding.
pub const INVALID: char = char::REPLACEMENT_CHARACTER;

/// The end of a message about such bytes.
pub const NOT_UTF8: &str = "is not valid UTF-8; save the file as UTF-8";

/// Ends a file that DOS tools have written.
const CTRL_Z: char = '\u{1a}';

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
    for (index, line) in text.lines().enumerate() {
        if line.trim_start().starts_with('#') {
            continue;
        }
        let invalid = (!is_utf8 && line.contains(INVALID)).then_some(NOT_UTF8);
        if let Some(reason) = control_character_error(line).or(invalid) {
            return Err(format!("line {} {reason}", index + 1));
        }
    }
    Ok(text)
}

/// The text with `\n` line ends, and with [`INVALID`] for bytes that are not valid.
pub fn decode_lossy(bytes: &[u8]) -> String {
    // A byte order mark overrides the encoding.
    let (text, _, _) = UTF_8.decode(bytes);
    let text = text
        .replace("\r\r\n", "\n")
        .replace("\r\n", "\n")
        .replace('\r', "\n");
    // Concatenated files have a mark at the start of a line.
    text.trim_start_matches('\u{feff}')
        .replace("\n\u{feff}", "\n")
}

/// The end of a message about characters that are valid UTF-8, but not text. They would otherwise
/// become part of a password.
pub fn control_character_error(text: &str) -> Option<&'static str> {
    if text.contains('\0') {
        Some("has NUL bytes; save the file as UTF-8")
    } else if text.ends_with(CTRL_Z) {
        Some("ends with Ctrl-Z; remove it, and save the file as UTF-8")
    } else {
        None
    }
}

/// PEM as its parser wants it, from PEM that is indented, on one line, or has `\n` escapes.
///
/// # Errors
/// The file is a Java keystore, binary DER or PKCS #12, or is not text.
pub fn pem(bytes: &[u8]) -> Result<String, String> {
    if matches!(
        bytes,
        [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..]
    ) {
        return Err(
            "the file is a Java keystore (JKS or JCEKS), not PEM; convert it with \
             `keytool -importkeystore -srckeystore FILE -destkeystore store.p12 -deststoretype \
             PKCS12`, and then `openssl pkcs12 -in store.p12 -nodes -out store.pem`"
                .to_owned(),
        );
    }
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
    match control_character_error(&text) {
        Some(reason) if clean.is_empty() => Err(format!("the PEM data {reason}")),
        Some(_) | None => Ok(clean),
    }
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
        let files: [Vec<u8>; 6] = [
            text.into(),
            windows.clone().into(),
            text.replace('\n', "\r").into(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            "\u{feff}site = Köln\n\u{feff}b\n".into(),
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
    fn utf32_unmarked_utf16_and_ctrl_z_never_become_part_of_a_value() {
        let text = "-----BEGIN CERTIFICATE-----\nQUJD\n-----END CERTIFICATE-----\n";
        let utf32 = || "\u{feff}".chars().chain(text.chars()).map(u32::from);
        let files: [Vec<u8>; 4] = [
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            utf32().flat_map(u32::to_le_bytes).collect(),
            utf32().flat_map(u32::to_be_bytes).collect(),
        ];
        for file in files {
            let reason = "has NUL bytes; save the file as UTF-8";
            assert_eq!(decode(&file), Err(format!("line 1 {reason}")));
            assert_eq!(pem(&file), Err(format!("the PEM data {reason}")));
        }
        let error = decode(b"secret\r\n\x1a").unwrap_err();
        assert!(error.starts_with("line 2 ends with Ctrl-Z"), "{error}");
        // mbed TLS ends PEM with a NUL.
        assert_eq!(pem(format!("{text}\0").as_bytes()).as_deref(), Ok(text));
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
        let keystore = b"\xfe\xed\xfe\xed\0\0\0\x02";
        assert!(pem(keystore).unwrap_err().contains("-importkeystore"));
    }

    #[test]
    fn a_password_keeps_its_spaces_and_loses_blank_lines() {
        for text in ["a b ", "a b \n", "\na b \n \n\n"] {
            assert_eq!(password(text), "a b ", "{text:?}");
        }
    }
}
