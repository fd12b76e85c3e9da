//! `sluice topic`: one file per command below it.

mod alter;
mod create;
mod delete;
mod describe;
mod list;
mod setting;
mod sizes;
mod trim;

use clap::Subcommand;

use self::alter::AlterArguments;
pub use self::alter::create_partitions;
use self::create::CreateArguments;
use self::delete::DeleteArguments;
use self::describe::DescribeArguments;
use self::list::ListArguments;
use self::trim::TrimArguments;
use super::client::CommandError;
use super::consume::ConsumeArguments;
use super::produce::ProduceArguments;

/// The commands of `sluice topic`.
#[derive(Debug, Subcommand)]
pub enum TopicCommand {
    /// Create topics
    Create(CreateArguments),
    /// List topics
    #[command(alias = "ls")]
    List(ListArguments),
    /// Show settings, partitions, offsets and sizes of topics
    #[command(alias = "info")]
    Describe(DescribeArguments),
    /// Change settings of topics, or raise the number of their partitions
    Alter(AlterArguments),
    /// Delete topics with all their records
    Delete(DeleteArguments),
    /// Delete the records of a topic before an offset or a time
    #[command(alias = "trim-prefix")]
    Trim(TrimArguments),
    /// The same as `sluice produce`, where rpk has it
    #[command(hide = true)]
    Produce(ProduceArguments),
    /// The same as `sluice consume`, where rpk has it
    #[command(hide = true)]
    Consume(ConsumeArguments),
}

impl TopicCommand {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        match self {
            Self::Create(arguments) => arguments.run(),
            Self::List(arguments) => arguments.run(),
            Self::Describe(arguments) => arguments.run(),
            Self::Alter(arguments) => arguments.run(),
            Self::Delete(arguments) => arguments.run(),
            Self::Trim(arguments) => arguments.run(),
            Self::Produce(arguments) => arguments.run(),
            Self::Consume(arguments) => arguments.run(),
        }
    }
}
