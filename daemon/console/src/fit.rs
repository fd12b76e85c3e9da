//! Splits a table that is too wide for a terminal into several that fit.

/// Columns of the terminal.
const WIDTH: usize = 100;

/// Spaces between two columns.
const GAP: usize = 2;

/// Characters that the key columns, which every part repeats, may take together.
const KEYS_WIDTH_MAX: usize = 60;

/// The lines of a table, with the heading first.
type Lines = Vec<Vec<String>>;

/// Each part starts with the first `keys` columns. Long cells continue on the next line, and later
/// parts leave out the rows in which they have only dashes.
pub(crate) fn split(lines: &Lines, keys: usize) -> Vec<Lines> {
    let width_of = |column: usize| {
        let cells = lines.iter().filter_map(|line| line.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0) + GAP
    };
    let mut widths = Vec::from_iter((0..lines.first().map_or(0, Vec::len)).map(width_of));
    if widths.iter().sum::<usize>() <= WIDTH + GAP {
        return vec![lines.clone()];
    }
    while widths.iter().take(keys).sum::<usize>() > KEYS_WIDTH_MAX {
        widths
            .iter_mut()
            .take(keys)
            .max()
            .into_iter()
            .for_each(|widest| *widest -= 1);
    }
    let columns = Vec::from_iter(widths.into_iter().enumerate());
    let (key_columns, others) = columns.split_at(keys.min(columns.len()));
    let available = WIDTH + GAP - key_columns.iter().map(|(_, width)| width).sum::<usize>();
    let (mut parts, mut used) = (Vec::<Vec<(usize, usize)>>::new(), available);
    for (column, width) in others.iter().map(|one| (one.0, one.1.min(available))) {
        if used + width > available {
            parts.push(key_columns.to_vec());
            used = 0;
        }
        used += width;
        parts
            .last_mut()
            .into_iter()
            .for_each(|part| part.push((column, width)));
    }
    let render = |(index, part): (usize, &Vec<(usize, usize)>)| {
        let has_value = |line: &&Vec<String>| {
            let mut cells = part.iter().skip(keys).filter_map(|one| line.get(one.0));
            index == 0 || cells.any(|cell| cell != "-")
        };
        Vec::from_iter(
            lines
                .iter()
                .filter(has_value)
                .flat_map(|line| wrap_row(line, part)),
        )
    };
    let parts = parts.iter().enumerate().map(render).enumerate();
    let filled = parts.filter(|(index, part)| *index == 0 || part.len() > 1);
    filled.map(|(_, part)| part).collect()
}

fn wrap_row(line: &[String], columns: &[(usize, usize)]) -> Lines {
    let wrap_cell = |(column, width): &(usize, usize)| {
        wrap(line.get(*column).map_or("", String::as_str), width - GAP)
    };
    let cells = Vec::from_iter(columns.iter().map(wrap_cell));
    let height = cells.iter().map(Vec::len).max().unwrap_or(0);
    let row = |index| {
        cells
            .iter()
            .map(|cell| cell.get(index).cloned().unwrap_or_default())
            .collect()
    };
    (0..height).map(row).collect()
}

/// Breaks `text` at spaces into lines of at most `width` characters.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let width = width.max(1);
    let mut rest: &[char] = &text.chars().collect::<Vec<_>>();
    let mut lines = Vec::new();
    while !rest.is_empty() {
        let end = match rest.get(..=width) {
            Some(head) => head.iter().rposition(|sign| *sign == ' ').unwrap_or(width),
            None => rest.len(),
        };
        let (line, after) = rest.split_at(end);
        lines.push(String::from_iter(line));
        rest = after.strip_prefix(&[' ']).unwrap_or(after);
    }
    lines
}
