//! The file of `group seek --to-file`: one line for each partition, `TOPIC PARTITION OFFSET`.
//!
//! Commas (`kafka-consumer-groups.sh --export`, spreadsheets), semicolons and colons
//! (`kafka-get-offsets.sh`) separate fields too; a topic name contains none of them.

use std::collections::BTreeMap;
use std::path::Path;

use daemon_client::limits::OFFSETS_FILE_BYTES_MAX;
use daemon_client::offsets::TopicPartition;
use daemon_config::text_file;
use daemon_config::value::{clean, is_word, number};
use daemon_console::terminal::complain;
use health::text::is_blank;

/// Offsets by partition.
type Offsets = BTreeMap<TopicPartition, i64>;

/// Reads the file. An error follows the file's name.
pub(super) fn read(path: &Path) -> Result<Offsets, String> {
    parse_offsets(&text_file::read(
        text_file::open(path)?,
        OFFSETS_FILE_BYTES_MAX,
    )?)
}

/// Where a heading puts topic, partition and offset, and how many columns it has.
fn columns_of(fields: &[&str]) -> Option<([usize; 3], usize)> {
    let find = |names: &[&str]| {
        let is_named = |field: &&str| names.iter().any(|name| is_word(field, name));
        fields.iter().position(is_named)
    };
    let offset = find(&["offset", "new-offset", "current-offset", "committed"])?;
    Some((
        [find(&["topic"])?, find(&["partition"])?, offset],
        fields.len(),
    ))
}

/// Skips empty lines, `#` comments and Excel's `sep=` line. A heading names the columns.
fn parse_offsets(text: &str) -> Result<Offsets, String> {
    let mut offsets = BTreeMap::new();
    let (mut columns, mut count) = ([0, 1, 2], 3);
    for (line_number, line) in (1..).zip(text.lines()) {
        let line = line.split('#').next().unwrap_or_default();
        // `1,234` is one number where tabs or semicolons separate the fields.
        let is_separator = |sign: char| {
            is_blank(sign) || ";:|".contains(sign) || sign == ',' && !line.contains([';', '\t'])
        };
        let fields = line.split(is_separator).map(clean);
        let fields: Vec<&str> = fields.filter(|field| !field.is_empty()).collect();
        let invalid =
            |cause: &str| format!("line {line_number} is not TOPIC PARTITION OFFSET: {cause}");
        if matches!(fields.as_slice(), [] | ["sep="]) {
            continue;
        }
        if let Some(heading) = columns_of(&fields) {
            (columns, count) = heading;
            continue;
        }
        let row = columns.map(|column| fields.get(column).filter(|_| fields.len() == count));
        let [Some(topic), Some(partition), Some(offset)] = row else {
            return Err(invalid(&format!(
                "it has {} field(s), not {count}",
                fields.len()
            )));
        };
        let partition = number(partition, 0, i32::MAX).map_err(|cause| invalid(&cause))?;
        // A spreadsheet rounds a large number when it writes an exponent.
        if offset.contains(['e', 'E']) && offset.starts_with(|sign: char| sign.is_ascii_digit()) {
            return Err(invalid(&format!(
                "`{offset}` may be rounded; write all its digits"
            )));
        }
        let offset = number(offset, 0, i64::MAX).map_err(|cause| invalid(&cause))?;
        let one = TopicPartition::new(topic, partition);
        if offsets
            .insert(one.clone(), offset)
            .is_some_and(|earlier| earlier != offset)
        {
            complain(format_args!(
                "{one} is listed twice; using line {line_number}"
            ));
        }
    }
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use super::{TopicPartition, parse_offsets};

    #[test]
    fn a_file_of_offsets() {
        let expected = [
            (TopicPartition::new("orders", 0), 1017),
            (TopicPartition::new("orders", 1), 0),
        ];
        for text in [
            "orders 0 1017\n\norders\t1  0\n",
            "Topic,Partition,Offset\n\"orders\",0,1017\norders, 1, 0\n,,\n",
            "note,offset,topic,partition\na,1017,orders,0\nb,0,orders,1\n",
            "sep=;\norders;0;1,017\norders;1;0",
            "# saved today\norders:0:1017\norders:1:0 # the start\n",
        ] {
            assert!(
                parse_offsets(text)
                    .unwrap()
                    .into_iter()
                    .eq(expected.clone()),
                "{text}"
            );
        }
        for text in [
            "orders 0",
            "orders x 1",
            "orders 0 -1",
            "orders -1 0",
            "a 0 1 2",
            "a;0;1.017",
            "a,0,1.23E+11",
        ] {
            let error = parse_offsets(&format!("a 0 1\n{text}")).unwrap_err();
            assert!(error.contains("line 2"), "{error}");
        }
    }
}
