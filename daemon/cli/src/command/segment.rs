//! `sluice segment`: works on the files of a log, without a broker.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt, fchown};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use daemon_client::ClientError;
use daemon_console::terminal;
use daemon_console::terminal::show;
use daemon_outbound::kafka_problem::system_words;
use daemon_runtime::atomic_file;
use storage_segments::block;
use storage_segments::segment::{PACKED_HEADER_BYTES, PackedHeader};

use super::client::CommandError;

const UNPACK_EXAMPLES: &str = "\
Examples:
  sluice segment unpack 00000000000000000000.pack
  sluice segment unpack 00000000000000000000.pack --to /tmp/00000000000000000000.log
  sluice segment unpack 00000000000000000000.pack --to - | sha256sum";

/// The commands of `sluice segment`.
#[derive(Debug, Subcommand)]
pub enum SegmentCommand {
    /// Write the records of a packed segment to a file in Kafka's format
    Unpack(UnpackArguments),
}

/// Arguments of `unpack`.
#[derive(Debug, Args)]
#[command(after_help = UNPACK_EXAMPLES)]
pub struct UnpackArguments {
    /// The packed segment; it is not changed
    #[arg(value_parser = super::path_parser())]
    file: PathBuf,
    /// The new file, or - for standard output [default: FILE with the extension .log]
    #[arg(long, short = 'o', alias = "output", value_name = "FILE")]
    #[arg(value_parser = super::path_parser())]
    to: Option<PathBuf>,
}

impl SegmentCommand {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        match self {
            Self::Unpack(arguments) => arguments.run(),
        }
    }
}

impl UnpackArguments {
    fn run(&self) -> Result<(), CommandError> {
        let packed = Packed::open(&self.file)?;
        let target = self.to.clone();
        let target = target.unwrap_or_else(|| self.file.with_extension("log"));
        if target == Path::new("-") {
            let mut output = terminal::stdout().unless(terminal::has_raw_records(false));
            packed.unpack(|bytes| Ok(output.write_all(bytes)?))?;
            return Ok(output.flush()?);
        }
        if fs::symlink_metadata(&target).is_ok() {
            let line = format!("{} exists; name another file with --to", target.display());
            return Err(CommandError::Usage(line));
        }
        // A broker must never find an incomplete log file.
        let mut temporary = target.clone().into_os_string();
        temporary.push(".new");
        let temporary = Path::new(&temporary);
        match atomic_file::replace(&target, temporary, |file| packed.write_file(file, &target)) {
            Ok(()) => {}
            Err(WriteError::Unpack(error)) => return Err(error),
            Err(WriteError::File(error)) => return Err(failed(temporary, system_words(&error))),
        }
        let (name, bytes) = (target.display().to_string(), packed.blocks.unpacked_bytes());
        show(format_args!(
            "wrote {} ({bytes} bytes)\n",
            terminal::one_line(&name)
        ));
        Ok(())
    }
}

/// Why the new file was not written.
enum WriteError {
    Unpack(CommandError),
    File(io::Error),
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> Self {
        Self::File(error)
    }
}

/// A packed file whose header and footer are valid.
struct Packed<'a> {
    path: &'a Path,
    file: File,
    blocks: block::BlockIndex,
}

impl<'a> Packed<'a> {
    fn open(path: &'a Path) -> Result<Self, CommandError> {
        let metadata = fs::metadata(path).map_err(|error| failed(path, system_words(&error)))?;
        if !metadata.is_file() || metadata.len() < PACKED_HEADER_BYTES.into() {
            return Err(failed(
                path,
                "expected a packed segment, a file named *.pack",
            ));
        }
        let mut packed = Self {
            path,
            file: File::open(path).map_err(|error| failed(path, system_words(&error)))?,
            blocks: block::BlockIndex::default(),
        };
        let invalid = |got| {
            failed(
                path,
                format!("expected a packed segment (*.pack), got {got}"),
            )
        };
        let header =
            PackedHeader::decode(&packed.read(0, PACKED_HEADER_BYTES)?).map_err(invalid)?;
        let footer = &header.footer;
        let footer = packed.read(footer.start.into(), footer.end - footer.start)?;
        packed.blocks = header.decode_blocks(&footer).map_err(invalid)?;
        Ok(packed)
    }

    fn read(&self, position: u64, length: u32) -> Result<Vec<u8>, CommandError> {
        let mut bytes = vec![0; length as usize];
        let reason = match self.file.read_exact_at(&mut bytes, position) {
            Ok(()) => return Ok(bytes),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                format!("truncated before byte {}", position + u64::from(length))
            }
            Err(error) => system_words(&error),
        };
        Err(failed(self.path, reason))
    }

    fn unpack(
        &self,
        mut write: impl FnMut(&[u8]) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let mut batches = Vec::new();
        for block in self.blocks.blocks() {
            let position = u64::from(PACKED_HEADER_BYTES) + block.stored_position;
            let frame = self.read(position, block.entry.stored_bytes)?;
            batches.clear();
            block::unpack(&block.entry, &frame, &mut batches).map_err(|error| {
                let offset = block.entry.base_offset;
                let reason = format!("corrupt at byte {position}, offset {offset}: {error}");
                failed(self.path, reason)
            })?;
            write(&batches)?;
        }
        Ok(())
    }

    fn write_file(&self, file: &mut File, target: &Path) -> Result<(), WriteError> {
        let cannot = |error: io::Error| failed(target, system_words(&error));
        if let Ok(source) = self.file.metadata() {
            // So that a broker can read what root has unpacked. Others may not give a file away.
            let _kept: io::Result<()> = fchown(&*file, Some(source.uid()), Some(source.gid()));
        }
        self.unpack(|bytes| file.write_all(bytes).map_err(cannot))
            .map_err(WriteError::Unpack)
    }
}

fn failed(path: &Path, reason: impl std::fmt::Display) -> CommandError {
    ClientError::Other(format!("{}: {reason}", path.display())).into()
}
