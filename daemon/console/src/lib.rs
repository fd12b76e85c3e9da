//! Terminal input and output of the commands: tables, escaping, prompts, progress and signals.
//!
//! It knows no command and no broker.

pub mod fit;
pub mod interrupt;
pub mod output;
pub mod progress;
pub mod secret;
pub mod terminal;
