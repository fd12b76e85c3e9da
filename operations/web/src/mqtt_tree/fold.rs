//! The lines of the page's topic tree, whose branches fold.
//!
//! A branch is the start of a topic name up to a slash, such as `plant/hall-2/`. The URL says which
//! branches are open, so the tree needs no script and keeps its state when it is updated.

use kafka_lite::order::StableSort;

use crate::limits::{ROWS_MAX, TREE_LINES_MAX, TREE_STATES_MAX, UNFOLDED_TOPICS_MAX};
use crate::natural_order;
use crate::query::Query;

/// What the tree needs to know about every topic.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The whole name.
    pub name: Box<str>,
    /// The age of its last message; `None` if the clock was set since.
    pub age_ms: Option<i64>,
    /// Whether several messages are overdue.
    pub is_quiet: bool,
}

/// One line of the tree.
#[derive(Debug)]
pub struct Line {
    /// The number of open branches above it.
    pub(crate) depth: usize,
    /// The whole name of the topic or the branch.
    pub(crate) path: String,
    pub(crate) kind: Kind,
}

#[derive(Debug)]
pub(crate) enum Kind {
    /// A topic. It also takes the place of the branches that contain nothing else.
    Topic {
        /// The length of the name of the branch above it.
        branch_bytes: usize,
    },
    Branch {
        is_open: bool,
        topic_count: usize,
        quiet_count: usize,
        /// The age of the newest message below it.
        age_ms: Option<i64>,
    },
    /// The branch has further topics, which follow the name `after`.
    More { topic_count: usize, after: String },
}

/// The branches that the visitor has opened and closed. An open branch implies open ancestors.
#[derive(Clone, Debug)]
pub(crate) struct Folds<'a> {
    open: Vec<&'a str>,
    closed: Vec<&'a str>,
}

struct Builder<'a> {
    folds: Folds<'a>,
    is_small: bool,
    lines: Vec<Line>,
}

/// The branch that contains a topic or a branch; empty at the top.
fn parent(branch: &str) -> &str {
    let name = branch.strip_suffix('/').unwrap_or(branch);
    let end = name.rfind('/').map_or(0, |slash| slash + 1);
    name.get(..end).unwrap_or_default()
}

/// The child of `branch` that is this topic, or that contains it.
fn child<'a>(branch: &str, topic: &'a str) -> &'a str {
    let slash = topic.get(branch.len()..).and_then(|rest| rest.find('/'));
    let path = slash.and_then(|slash| topic.get(..=branch.len() + slash));
    path.unwrap_or(topic)
}

impl Line {
    /// The name of its topic; `None` for other lines.
    #[must_use]
    pub fn topic(&self) -> Option<&str> {
        matches!(self.kind, Kind::Topic { .. }).then_some(self.path.as_str())
    }

    /// Its name below the branch above it, which may be empty.
    pub(crate) fn level(&self) -> &str {
        let name = match self.kind {
            Kind::Topic { branch_bytes } => {
                return self.path.get(branch_bytes..).unwrap_or_default();
            }
            Kind::Branch { .. } | Kind::More { .. } => {
                self.path.strip_suffix('/').unwrap_or_default()
            }
        };
        name.rsplit('/').next().unwrap_or_default()
    }
}

impl<'a> Folds<'a> {
    pub(crate) fn of(query: &'a Query) -> Self {
        let values = |name| query.all(name).take(TREE_STATES_MAX).collect();
        Self {
            open: values("open"),
            closed: values("closed"),
        }
    }

    fn is_open(&self, branch: &str, is_open_by_default: bool) -> bool {
        !self.closed.contains(&branch)
            && (is_open_by_default || self.open.iter().any(|path| path.starts_with(branch)))
    }

    /// The parameters of the URL after a click on a branch. The latest click comes first.
    pub(crate) fn toggled(&self, branch: &'a str, is_open: bool) -> Vec<(&'static str, &'a str)> {
        let Self {
            mut open,
            mut closed,
        } = self.clone();
        let deepest = if is_open { parent(branch) } else { branch };
        open.retain(|path| !path.starts_with(branch) && !deepest.starts_with(path));
        open.insert(0, deepest);
        closed.retain(|path| *path != branch);
        closed.splice(..0, is_open.then_some(branch));
        let named = |name, paths: Vec<&'a str>| {
            // The empty value removes the old ones from a link.
            let paths = paths.into_iter().take(TREE_STATES_MAX).chain([""]);
            paths.map(move |path| (name, path))
        };
        named("open", open).chain(named("closed", closed)).collect()
    }
}

/// The lines for the parameters `branch`, `after`, `open` and `closed`. `topics` are in the order
/// of their bytes, and all begin with that branch. Each open level takes one pass over its topics.
#[must_use]
pub fn lines(topics: &[Summary], query: &Query) -> Vec<Line> {
    let mut builder = Builder {
        folds: Folds::of(query),
        is_small: topics.len() <= UNFOLDED_TOPICS_MAX,
        lines: Vec::new(),
    };
    let (branch, after) = (query.text("branch"), query.text("after"));
    builder.add_children(branch, topics, after, 0);
    builder.lines
}

/// The name of a topic or a branch, and the topics that it stands for.
type Child<'a> = (&'a str, &'a [Summary]);

/// The children of a branch that follow the name `after`. Only those of the first page are sorted.
fn children<'a>(branch: &str, topics: &'a [Summary], after: &str) -> Vec<Child<'a>> {
    let mut children: Vec<Child<'a>> = topics
        .chunk_by(|left, right| child(branch, &left.name) == child(branch, &right.name))
        .filter_map(|below| Some((child(branch, &below.first()?.name), below)))
        .filter(|(path, _)| natural_order::compare(path, after).is_gt())
        .collect();
    let compare = |left: &Child<'a>, right: &Child<'a>| natural_order::compare(left.0, right.0);
    let first_page = if children.len() > ROWS_MAX {
        children.select_nth_unstable_by(ROWS_MAX, compare).0
    } else {
        children.as_mut_slice()
    };
    first_page.stable_sort_by(compare);
    children
}

impl Builder<'_> {
    fn add_children<'a>(
        &mut self,
        branch: &str,
        topics: &'a [Summary],
        mut after: &'a str,
        depth: usize,
    ) {
        let children = children(branch, topics, after);
        let is_only_child = children.len() == 1;
        let mut topic_count = children.iter().map(|(_, below)| below.len()).sum();
        for (index, (path, below)) in children.into_iter().enumerate() {
            if index == ROWS_MAX || self.lines.len() >= TREE_LINES_MAX {
                let after = after.to_owned();
                return self.push(depth, branch, Kind::More { topic_count, after });
            }
            if let [topic] = below {
                let branch_bytes = branch.len();
                self.push(depth, &topic.name, Kind::Topic { branch_bytes });
            } else {
                self.add_branch(path, below, depth, is_only_child);
            }
            topic_count -= below.len();
            after = path;
        }
    }

    fn add_branch(&mut self, path: &str, topics: &[Summary], depth: usize, is_only_child: bool) {
        let is_open = self.folds.is_open(path, self.is_small || is_only_child);
        let kind = Kind::Branch {
            is_open,
            topic_count: topics.len(),
            quiet_count: topics.iter().filter(|topic| topic.is_quiet).count(),
            age_ms: topics.iter().filter_map(|topic| topic.age_ms).min(),
        };
        self.push(depth, path, kind);
        if is_open {
            self.add_children(path, topics, "", depth + 1);
        }
    }

    fn push(&mut self, depth: usize, path: &str, kind: Kind) {
        let path = path.to_owned();
        self.lines.push(Line { depth, path, kind });
    }
}

#[cfg(test)]
mod tests {
    use super::{Folds, Kind, Query, Summary, lines};
    use crate::query::link;

    fn summaries(mut names: Vec<String>) -> Vec<Summary> {
        names.sort();
        let summary = |name: String| Summary {
            is_quiet: name.ends_with('7'),
            name: name.into(),
            age_ms: None,
        };
        names.into_iter().map(summary).collect()
    }

    fn query(parameters: &[(&str, &str)]) -> Query {
        Query::parse(link("", parameters).trim_start_matches('?').as_bytes())
    }

    fn shown(topics: &[Summary], query: &Query) -> Vec<String> {
        let lines = lines(topics, query);
        let indented = lines
            .iter()
            .map(|line| " ".repeat(line.depth) + line.level());
        indented.collect()
    }

    #[test]
    fn a_small_tree_is_open_and_shows_the_name_of_each_level() {
        let names = ["/x", "a", "a-b", "a/", "a//c", "a/b"];
        let topics = summaries(names.map(str::to_owned).to_vec());
        let expected = ["/x", "a", "a-b", "a", " ", " /c", " b"];
        assert_eq!(shown(&topics, &Query::default()), expected);
    }

    #[test]
    fn a_click_opens_or_closes_one_branch_and_keeps_the_others() {
        let name = |number| format!("plant/{}/{}/{number}", number % 2, number % 3);
        let topics = summaries((0..60).map(name).collect());
        let mut current = Query::default();
        for (branch, is_open, line_count) in [
            ("plant/0/", false, 6),
            ("plant/0/1/", false, 16),
            ("plant/1/", false, 19),
            ("plant/0/1/", true, 9),
            ("plant/", true, 1),
            ("plant/", false, 3),
        ] {
            current = query(&Folds::of(&current).toggled(branch, is_open));
            assert_eq!(lines(&topics, &current).len(), line_count, "{branch}");
        }
    }

    #[test]
    fn the_pages_of_a_wide_branch_show_each_topic_once() {
        let topics = summaries((0..250).map(|number| format!("a/{number}/t")).collect());
        let (mut next, mut seen) = (Some(String::new()), Vec::new());
        while let Some(after) = next.take() {
            for line in lines(&topics, &query(&[("branch", "a/"), ("after", &after)])) {
                match line.kind {
                    Kind::More { after, topic_count } => {
                        assert_eq!(topic_count + seen.len(), 250);
                        next = Some(after);
                    }
                    Kind::Branch { .. } | Kind::Topic { .. } => seen.push(line.path),
                }
            }
        }
        assert!(
            seen.into_iter()
                .eq((0..250).map(|number| format!("a/{number}/t")))
        );
    }
}
