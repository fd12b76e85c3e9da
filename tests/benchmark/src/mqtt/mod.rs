//! MQTT: Sluice on one node and on three beside Mosquitto, in rotated rounds.
//!
//! What it is not    the same promise on both sides: Mosquitto's PUBACK does not wait for the disk.
//!                   The flushes of the device show it.
//! Source            the section "MQTT" of `docs/internals/benchmark-method.md`.

mod broker;
mod cells;
mod client;
mod crowd;

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use self::broker::{SECOND_BINARY, SYSTEMS, System};
use self::cells::{CELLS, CPU, Cell, Figures, Run};
use crate::statistics::{short, spread};
use crate::system::{Places, eprintln_line};
use crate::{Arguments, machine, raw_write};

/// The cell whose CPU the other paced pairs are compared with.
const BASELINE: &str = "pairs-90";

/// The values of all rounds, by cell and figure, then by system.
type Results = BTreeMap<(usize, &'static str), BTreeMap<&'static str, Vec<f64>>>;

/// Measures the chosen cells and prints the table. A cell that fails does not stop the others.
pub(crate) fn compare(places: &Places, arguments: &Arguments, backlog: u64) -> Result<(), String> {
    let system_of = |name: &str| SYSTEMS.into_iter().find(|system| system.name == name);
    let systems = choose(&arguments.systems, &SYSTEMS.map(|one| one.name), system_of)?;
    let mut systems: Vec<System> = systems.into_iter().map(|(_, system)| system).collect();
    systems
        .retain(|system| arguments.baseline.is_some() || !system.name.starts_with(SECOND_BINARY));
    let cells = choose(&arguments.cells, &CELLS.map(|one| one.0), Cell::of_name)?;
    let flush_us = raw_write::paced_median_us(&places.work, Duration::from_millis(500));
    let (mut results, mut failures) = (Results::new(), Vec::new());
    for round in 0..arguments.rounds {
        let mut baselines = BTreeMap::new();
        for (number, (name, cell)) in cells.iter().enumerate() {
            let rotated = systems.iter().cycle().skip(round).take(systems.len());
            for &system in rotated.filter(|system| cell.includes(**system)) {
                let run = Run {
                    places,
                    system,
                    duration: Duration::from_secs(arguments.seconds),
                    backlog,
                };
                let outcome = run.measure(*cell);
                eprintln_line(&format!(
                    "round {round} {name} {}: {outcome:?}",
                    system.name
                ));
                let mut figures = outcome.unwrap_or_else(|reason| {
                    failures.push(format!("{name} with {}: {reason}", system.name));
                    Figures::new()
                });
                if matches!(cell, Cell::Pairs(_) | Cell::Devices(_)) {
                    compare_cpu(name, system, &mut figures, &mut baselines);
                }
                for (figure, value) in figures {
                    let row = results.entry((number, figure)).or_default();
                    row.entry(system.name).or_default().push(value);
                }
            }
        }
    }
    let flush = flush_us.map_or_else(|reason| reason, |us| format!("{} ms", short(us / 1000.0)));
    let (machine, rounds) = (machine::description(), arguments.rounds);
    println_line(&format!(
        "{machine}, {rounds} rounds; a durable write: {flush}\n"
    ));
    print_table(&results, &cells, &systems);
    match failures.is_empty() {
        true => Ok(()),
        false => Err(failures.join("; ")),
    }
}

/// What is named, or all that is `known` if nothing is.
fn choose<'a, T>(
    names: &'a [String],
    known: &[&'a str],
    of_name: impl Fn(&str) -> Option<T>,
) -> Result<Vec<(&'a str, T)>, String> {
    let names: Vec<&str> = match names {
        [] => known.to_vec(),
        _ => names.iter().map(String::as_str).collect(),
    };
    let find = |name: &'a str| match of_name(name) {
        Some(found) => Ok((name, found)),
        None => Err(format!(
            "unknown name `{name}`; known: {}",
            known.join(", ")
        )),
    };
    names.into_iter().map(find).collect()
}

fn compare_cpu(
    cell: &str,
    system: System,
    figures: &mut Figures,
    baselines: &mut BTreeMap<&'static str, f64>,
) {
    let Some(&cpu) = figures.get(CPU) else { return };
    if cell == BASELINE {
        baselines.insert(system.name, cpu);
    } else if let Some(baseline) = baselines.get(system.name) {
        figures.insert("CPU against 90 pairs", cpu / baseline);
    }
}

fn print_table(results: &Results, cells: &[(&str, Cell)], systems: &[System]) {
    let names: Vec<&str> = systems.iter().map(|system| system.name).collect();
    println_line(&format!("| Cell | Figure | {} |", names.join(" | ")));
    println_line(&format!("|---|---|{}", "---|".repeat(names.len())));
    for ((number, figure), row) in results {
        let text = |name: &&str| match row.get(name).map(Vec::as_slice) {
            None => String::new(),
            Some([value]) => short(*value),
            Some(values) => spread(values.iter().copied()).text(),
        };
        let values: Vec<String> = names.iter().map(text).collect();
        let cell = cells.get(*number).map_or("", |(name, _)| name);
        println_line(&format!("| {cell} | {figure} | {} |", values.join(" | ")));
    }
}

fn println_line(line: &str) {
    let mut output = std::io::stdout();
    if writeln!(output, "{line}").is_err() {
        eprintln_line("standard output is closed");
    }
}
