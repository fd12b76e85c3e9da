//! The fields of `summary`: reading them from a payload, and writing their figures in the same
//! nesting, so that a redaction of the input also matches the summary.

use json_fields::limits::JSON_DEPTH_MAX;
use json_fields::members::{Members, Position};
use json_fields::reader::{Parsed, Reader, number_of, text_of, trimmed};

use super::figures::Figures;
use crate::builtin::BARE_VALUE;

/// The member of a summary that is no field.
const INTERVAL_MEMBER: &str = "interval_ms";

/// Reads `FIELDS`.
pub(super) fn parse(list: &str) -> Result<Members, String> {
    let members = Members::at_paths(list.split(','))?;
    let is_within = |inner: &str, outer: &str| {
        let rest = inner.strip_prefix(outer);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    for (index, path) in members.paths().iter().enumerate() {
        let mut earlier = members.paths().iter().take(index);
        if let Some(other) = earlier.find(|other| is_within(path, other) || is_within(other, path))
        {
            return Err(format!("`{other}` and `{path}` overlap; name only one"));
        }
        if is_within(path, INTERVAL_MEMBER) {
            return Err(format!("`{INTERVAL_MEMBER}` is a member of every summary"));
        }
        if path.split('.').count() >= JSON_DEPTH_MAX {
            return Err(format!(
                "a path must have fewer than {JSON_DEPTH_MAX} names"
            ));
        }
    }
    Ok(members)
}

/// Adds the values of one payload to `figures`, which has an element for each member.
pub(super) struct Scan<'a> {
    members: &'a mut Members,
    figures: &'a mut [Figures],
    scratch: &'a mut Vec<u8>,
    /// Whether a value was added.
    pub(super) has_added: bool,
}

impl<'a> Scan<'a> {
    pub(super) fn new(
        members: &'a mut Members,
        figures: &'a mut [Figures],
        scratch: &'a mut Vec<u8>,
    ) -> Self {
        Self {
            members,
            figures,
            scratch,
            has_added: false,
        }
    }

    /// `bare_field` gets the values outside any object. After an error, `figures` is invalid.
    pub(super) fn read_json(&mut self, payload: &[u8], bare_field: Option<usize>) -> Parsed {
        Reader::new(payload).documents(|reader| self.read_outer(reader, Members::top(), bare_field))
    }

    /// Takes a payload that is not JSON, such as `+21.5` or `offline`, as the value of a field.
    pub(super) fn read_text(&mut self, payload: &[u8], field: usize) {
        self.members.mark_seen(field);
        self.add(field, number_of(trimmed(payload)));
    }

    /// Consumes a value that may have fields inside it.
    fn read_outer(
        &mut self,
        reader: &mut Reader<'_>,
        position: Position,
        bare_field: Option<usize>,
    ) -> Parsed {
        match (reader.peek(), bare_field) {
            (Some(b'{'), _) => reader.members(|reader, name| {
                let (_, inner) = self.members.enter(position, name);
                match inner.member_index() {
                    Some(field) => self.read_field(reader, field),
                    None if inner.is_on_path() => self.read_outer(reader, inner, None),
                    None => reader.skip(),
                }
            }),
            (Some(b'['), _) => {
                reader.elements(|reader| self.read_outer(reader, position, bare_field))
            }
            (_, Some(field)) => {
                self.members.mark_seen(field);
                self.read_field(reader, field)
            }
            (_, None) => reader.scalar(),
        }
    }

    /// Consumes the value of a field.
    fn read_field(&mut self, reader: &mut Reader<'_>, field: usize) -> Parsed {
        if reader.peek() == Some(b'[') {
            return reader.elements(|reader| self.read_field(reader, field));
        }
        let range = reader.span(Reader::skip)?;
        let number = number_of(text_of(reader.slice(range), self.scratch));
        self.add(field, number);
        Ok(())
    }

    fn add(&mut self, field: usize, number: Option<f64>) {
        if let Some(figures) = self.figures.get_mut(field) {
            figures.add(number);
            self.has_added = true;
        }
    }
}

/// A member of the summary.
#[derive(Debug)]
struct Node {
    /// The name as a JSON string.
    name: String,
    /// The field whose figures it has, unless it has children.
    field: usize,
    children: Vec<Self>,
}

/// The JSON of a summary, without its figures.
#[derive(Debug)]
pub(super) struct Layout {
    /// The opening brace and the interval.
    head: String,
    nodes: Vec<Node>,
    /// The field that a bare number belongs to.
    pub(super) bare_field: Option<usize>,
}

impl Layout {
    pub(super) fn new(interval_ms: i64, paths: &[String]) -> Self {
        let mut nodes = Vec::new();
        for (field, path) in paths.iter().enumerate() {
            insert(&mut nodes, path.split('.'), field);
        }
        Self {
            head: format!(r#"{{"{INTERVAL_MEMBER}":{interval_ms},"#),
            nodes,
            bare_field: paths.iter().position(|path| path == BARE_VALUE),
        }
    }

    /// Appends a summary.
    pub(super) fn write(&self, figures: &[Figures], out: &mut Vec<u8>) {
        out.extend_from_slice(self.head.as_bytes());
        write_members(&self.nodes, figures, out);
    }
}

fn insert(nodes: &mut Vec<Node>, mut names: std::str::Split<'_, char>, field: usize) {
    let Some(name) = names.next() else { return };
    let name = serde_json::Value::from(name).to_string();
    if let Some(node) = nodes.iter_mut().find(|node| node.name == name) {
        return insert(&mut node.children, names, field);
    }
    let mut children = Vec::new();
    insert(&mut children, names, field);
    nodes.push(Node {
        name,
        field,
        children,
    });
}

/// Appends the members that have occurred, and the closing brace. Returns whether there were any.
fn write_members(nodes: &[Node], figures: &[Figures], out: &mut Vec<u8>) -> bool {
    let members_start = out.len();
    for node in nodes {
        let start = out.len();
        out.extend_from_slice(node.name.as_bytes());
        out.push(b':');
        let has_occurred = if node.children.is_empty() {
            let own = figures.get(node.field).filter(|own| own.has_occurred());
            own.inspect(|own| own.write(out)).is_some()
        } else {
            out.push(b'{');
            write_members(&node.children, figures, out)
        };
        match has_occurred {
            true => out.push(b','),
            false => out.truncate(start),
        }
    }
    let has_members = out.len() > members_start;
    out.pop_if(|last| *last == b',');
    out.push(b'}');
    has_members
}
