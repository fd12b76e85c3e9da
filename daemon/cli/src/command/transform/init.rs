//! `sluice transform init`: a project that builds and has a test.

use std::fs;
use std::io;
use std::path::Path;

use clap::{Args, ValueEnum};
use daemon_client::ClientError;
use daemon_console::terminal::show;

use super::{EXAMPLES, transform_name};
use crate::command::client::CommandError;

/// Stands for the name of the project in the templates.
const NAME: &str = "PROJECT";

const SAMPLES: (&str, &str) = (
    "samples.jsonl",
    include_str!("../../../templates/samples.jsonl"),
);

const RUST_FILES: [(&str, &str); 6] = [
    (
        "Cargo.toml",
        include_str!("../../../templates/Cargo.toml.txt"),
    ),
    (
        ".cargo/config.toml",
        include_str!("../../../templates/config.toml.txt"),
    ),
    (
        "src/main.rs",
        include_str!("../../../templates/main.rs.txt"),
    ),
    (
        "src/members.rs",
        include_str!("../../../templates/members.rs.txt"),
    ),
    (".gitignore", "/target\n"),
    SAMPLES,
];

const RUST_STEPS: &str = "\
  rustup target add wasm32-wasip1
  cargo test
  cargo build --release --target wasm32-wasip1
  sluice transform test --file target/wasm32-wasip1/release/PROJECT.wasm < samples.jsonl
";

const GO_FILES: [(&str, &str); 6] = [
    ("go.mod", include_str!("../../../templates/go.mod.txt")),
    ("main.go", include_str!("../../../templates/main.go.txt")),
    (
        "main_test.go",
        include_str!("../../../templates/main_test.go.txt"),
    ),
    (
        "members.go",
        include_str!("../../../templates/members.go.txt"),
    ),
    (".gitignore", "/PROJECT.wasm\n"),
    SAMPLES,
];

const GO_STEPS: &str = "\
  go mod tidy
  go test
  GOOS=wasip1 GOARCH=wasm go build -o PROJECT.wasm
  sluice transform test --file PROJECT.wasm --memory 16Mi < samples.jsonl
";

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Language {
    Rust,
    #[value(alias = "golang")]
    Go,
}

/// Arguments of `init`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct InitArguments {
    /// Name of the project and of its new directory
    #[arg(value_parser = project_name)]
    name: String,
    /// Language
    #[arg(short, long, alias = "language", value_enum, default_value_t = Language::Rust)]
    lang: Language,
}

/// A name that is also valid for a Cargo package.
fn project_name(text: &str) -> Result<String, String> {
    let name = transform_name(text)?;
    if name.contains('.') || name.starts_with(|first: char| first.is_ascii_digit()) {
        return Err("the name of a project begins with a letter and has no `.`".to_owned());
    }
    Ok(name)
}

impl InitArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let (files, steps) = match self.lang {
            Language::Rust => (RUST_FILES, RUST_STEPS),
            Language::Go => (GO_FILES, GO_STEPS),
        };
        let (name, directory) = (&self.name, Path::new(&self.name));
        if fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some()) {
            let reason = format!("the directory {name} exists and is not empty");
            return Err(CommandError::Usage(reason));
        }
        for (file, template) in files {
            let path = directory.join(file);
            write(&path, &template.replace(NAME, name))
                .map_err(|error| ClientError::Other(format!("{}: {error}", path.display())))?;
        }
        let steps = steps.replace(NAME, name);
        show(format_args!(
            "Created {name}. Next:\n\n  cd {name}\n  {steps}"
        ));
        Ok(())
    }
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(path, text)
}
