//! `sluice transform test`: a module or a built-in on the records of standard input.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use clap::Args;
use daemon_client::ClientError;
use daemon_config::transform::{new_processor, run_blocking};
use daemon_console::terminal;
use daemon_console::terminal::complain;
use health::text::count;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BuildError, Record, RecordHeader};
use transform::state::Checkpoint;
use transform::stateful::{Action, PartitionState};
use transform::{
    Definition, MemoryPool, Module, Output, OutputRecord, Pass, PassOptions, Place, Processor,
};

use super::{EXAMPLES, ModuleOptions};
use crate::command::client::{CommandError, topic_name};
use crate::command::consume::write_record_json;
use crate::command::output::Format;
use crate::command::produce::encoding::as_utf8;
use crate::command::produce::input::{InputFormat, InputReader, InputRecord};
use crate::command::time::now_ms;

/// Arguments of `test`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct TrialArguments {
    #[command(flatten)]
    module: ModuleOptions,
    /// The input topic name that the module sees
    #[arg(short, long, value_name = "TOPIC", default_value = "input", value_parser = topic_name)]
    input_topic: String,
    /// Format of the input, as for `sluice produce`: a pattern with %k %v %h, or json
    #[arg(short, long, default_value = "%v\\n")]
    format: String,
    /// What is printed: the values (after the topic, if there are several), or whole records
    #[arg(long, value_enum, default_value_t = Format::Text)]
    output: Format,
    /// Do not escape control characters of records on a terminal
    #[arg(long)]
    raw: bool,
}

fn failed(reason: impl ToString) -> CommandError {
    ClientError::Other(reason.to_string()).into()
}

impl TrialArguments {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        let definition = self.definition();
        let format = InputFormat::parse(&self.format).map_err(CommandError::Usage)?;
        let mut processor = self.start(&definition)?;
        show_log(&mut processor);

        let stdin = as_utf8(io::stdin().lock());
        let (stdin, _notice) = stdin.map_err(|error| failed(format!("standard input: {error}")))?;
        let mut reader = InputReader::new(&format, stdin, false);
        let is_raw = terminal::has_raw_records(self.raw);
        let mut out = BufWriter::new(terminal::stdout().unless(is_raw));
        let mut summaries = Summaries::new(self, &definition)?;
        let mut offset = 0;
        while let Some(record) = reader.read().map_err(failed)? {
            let timestamp = record.timestamp.unwrap_or_else(now_ms);
            summaries.print_ended(&mut processor, timestamp, &mut out)?;
            let batch = batch_of(&record, timestamp, offset).map_err(failed)?;
            let mut pass = Pass::new(
                vec![batch.into()],
                offset..offset + 1,
                PassOptions::default(),
            );
            let state = &mut summaries.state;
            run_blocking(|turn| pass.run_with_state(&mut processor, state.as_mut(), turn))
                .map_err(failed)?;
            self.print_all(&definition, pass.output(), &mut out)?;
            out.flush()?;
            if let Some(rejection) = pass.rejections().next() {
                // Each attempt has logged the same.
                processor.log().take_lines();
                complain(format!(
                    "input record {}: {}",
                    reader.number(),
                    rejection.failure
                ));
            }
            show_log(&mut processor);
            offset += 1;
        }
        summaries.print_rest(&mut processor, &mut out)?;
        out.flush()?;
        for warning in processor.take_warnings(true) {
            complain(format!("warning: {warning}"));
        }
        let counters = processor.counters();
        let (written, rejected) = (counters.written_records, counters.rejected_records);
        let read = count(offset.unsigned_abs(), "record");
        let summary = format!("{read} read, {written} written, {rejected} rejected");
        if rejected > 0 {
            return Err(failed(summary));
        }
        complain(summary);
        Ok(())
    }

    fn start(&self, definition: &Definition) -> Result<Processor, CommandError> {
        let (bytes, pool) = (self.module.read(definition)?, MemoryPool::new(usize::MAX));
        let Some(file) = self.module.file.as_ref().map(|file| file.display()) else {
            return Processor::builtin(definition, &pool).map_err(CommandError::Usage);
        };
        let module = Module::compile(&bytes, &pool);
        let module = module.map_err(|error| failed(format!("{file}: {error}")))?;
        let mut processor = new_processor(&Arc::new(module), definition);
        let started = run_blocking(|turn| processor.start(turn));
        started.map_err(|error| failed(format!("{file}: {error}")))?;
        Ok(processor)
    }

    fn definition(&self) -> Definition {
        let mut definition = self.module.definition("test", &self.input_topic);
        if definition.on == Place::Topic && definition.output_topics.is_empty() {
            definition.output_topics.push("output".to_owned());
        }
        definition.mirror = (definition.on == Place::Mirror).then(|| "test".to_owned());
        definition
    }

    fn print_all(
        &self,
        definition: &Definition,
        all: &Output,
        out: &mut impl Write,
    ) -> io::Result<()> {
        for output in all.iter() {
            let record = Record {
                offset: all.input_offset(&output.record),
                ..output.record
            };
            self.print(definition, &OutputRecord { record, ..output }, out)?;
        }
        Ok(())
    }

    fn print(
        &self,
        definition: &Definition,
        output: &OutputRecord<'_>,
        out: &mut impl Write,
    ) -> io::Result<()> {
        let topics = definition.writable_topics();
        let topic = topics.get(output.topic).map_or("", String::as_str);
        if self.output == Format::Json {
            return write_record_json(topic, 0, &output.record, out);
        }
        if topics.len() > 1 {
            write!(out, "{topic}\t")?;
        }
        out.write_all(output.record.value.unwrap_or_default())?;
        writeln!(out)
    }
}

/// The state of `summary` or `alarm`, and the summaries that it writes. The latest timestamp of the
/// input takes the place of the clock.
struct Summaries<'a> {
    arguments: &'a TrialArguments,
    definition: &'a Definition,
    state: Option<PartitionState>,
    clock_ms: i64,
}

impl<'a> Summaries<'a> {
    fn new(
        arguments: &'a TrialArguments,
        definition: &'a Definition,
    ) -> Result<Self, CommandError> {
        let pool = MemoryPool::new(usize::MAX);
        let restore = || PartitionState::restore(definition, &pool, &Checkpoint::default(), 0..0);
        let state = definition.has_stored_state().then(restore);
        Ok(Self {
            arguments,
            definition,
            state: state.transpose().map_err(failed)?,
            clock_ms: i64::MIN,
        })
    }

    /// Prints the summaries that are due when a record with this timestamp arrives.
    fn print_ended(
        &mut self,
        processor: &mut Processor,
        timestamp: i64,
        out: &mut impl Write,
    ) -> io::Result<()> {
        self.clock_ms = self.clock_ms.max(timestamp);
        let Some(state) = &mut self.state else {
            return Ok(());
        };
        loop {
            match state.poll(self.clock_ms, state.next_offset()) {
                Action::Store(checkpoint) => {
                    let stored = state.handle_stored(&checkpoint, &checkpoint);
                    assert!(stored.is_ok(), "no other checkpoint exists");
                }
                Action::Write(summaries) => {
                    self.arguments.print_all(self.definition, &summaries, out)?;
                    processor.count_summaries(state, &summaries);
                    state.handle_written();
                }
                Action::Read(_) | Action::Wait(_) | Action::WaitForMemory => return Ok(()),
            }
        }
    }

    fn print_rest(&mut self, processor: &mut Processor, out: &mut impl Write) -> io::Result<()> {
        if let Some(state) = &mut self.state {
            state.handle_end_of_input();
        }
        self.print_ended(processor, self.clock_ms, out)
    }
}

fn batch_of(record: &InputRecord, timestamp: i64, base_offset: i64) -> Result<Vec<u8>, BuildError> {
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset,
        ..BatchOptions::default()
    });
    let headers = record.headers.iter().map(|(key, value)| RecordHeader {
        key,
        value: value.as_deref(),
    });
    builder.append(
        timestamp,
        record.key.as_deref(),
        record.value.as_deref(),
        &headers.collect::<Vec<_>>(),
    )?;
    builder.finish()
}

fn show_log(processor: &mut Processor) {
    for line in processor.log().take_lines() {
        terminal::print_error_line(&format!("module: {}", line.text));
    }
}
