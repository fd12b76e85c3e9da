//! Prints how many times a second the code of a transform handles a record natively.

use std::hint::black_box;
use std::time::Instant;

const RECORDS: u32 = 2_000_000;

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, name, value] = arguments.as_slice() else {
        panic!("usage: native identity|redact VALUE");
    };
    let (names, is_identity, start) = (["ssn".to_owned()], name == "identity", Instant::now());
    for _ in 0..RECORDS {
        let value = black_box(value.as_bytes());
        black_box(match is_identity {
            true => value.to_vec(),
            false => examples::redact(value, &names).expect("the value is JSON"),
        });
    }
    println!("{:.0}", f64::from(RECORDS) / start.elapsed().as_secs_f64());
}
