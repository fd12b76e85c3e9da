//! The names of topics on both sides of a link, and the patterns that select them.

/// After the name of a topic: where what the other side refuses goes.
pub const DEAD_LETTER_SUFFIX: &str = ".dead-letter";

/// After the name of a topic: where the records go that were requested from it.
pub const REQUESTED_SUFFIX: &str = ".requested";

/// Where a schema registry keeps its state. Records of another registry would corrupt it, so no
/// wildcard matches it.
const SCHEMAS_TOPIC: &str = "_schemas";

/// What follows a site's name and a dot in the name of its topic of orders. No pattern matches such
/// a topic, in either direction.
pub const ORDER_TOPIC: &str = "sluice-orders";

/// Patterns for names of topics, in which `*` stands for any characters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicPatterns(Vec<String>);

impl TopicPatterns {
    /// Takes patterns as they are.
    #[must_use]
    pub fn new(patterns: Vec<String>) -> Self {
        Self(patterns)
    }

    /// Whether a name fits one of them and is not that of the dead letters of another that does:
    /// what the local topic refuses goes there.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        let of = name.strip_suffix(DEAD_LETTER_SUFFIX);
        self.fits(name) && !of.is_some_and(|of| self.fits(of))
    }

    fn fits(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| matches(pattern, name))
    }

    /// Whether one of them stands for more than one name.
    #[must_use]
    pub fn has_wildcard(&self) -> bool {
        self.0.iter().any(|pattern| pattern.contains('*'))
    }

    /// The patterns.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }
}

/// Whether a name fits a pattern in which `*` stands for any characters. A pattern that starts
/// with `.*` can only be meant as a regular expression: there `.*` stands for any characters.
#[must_use]
pub fn matches(pattern: &str, name: &str) -> bool {
    if name == SCHEMAS_TOPIC && !planted!(WildcardMatchesSchemas) {
        return pattern == name;
    }
    if (name.strip_suffix(ORDER_TOPIC)).is_some_and(|site| site.is_empty() || site.ends_with('.')) {
        return false;
    }
    match pattern.starts_with(".*") {
        true => matches_glob(&pattern.replace(".*", "*"), name),
        false => matches_glob(pattern, name),
    }
}

fn matches_glob(pattern: &str, name: &str) -> bool {
    let mut parts = pattern.split('*');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = name.strip_prefix(first) else {
        return false;
    };
    let mut parts: Vec<&str> = parts.collect();
    let Some(last) = parts.pop() else {
        return rest.is_empty();
    };
    for part in parts {
        let Some((_, after)) = rest.split_once(part) else {
            return false;
        };
        rest = after;
    }
    rest.ends_with(last)
}

/// A warning for a pattern that matches none of these topics, but would match one as a regular
/// expression or without regard to case.
#[must_use]
pub fn near_miss<'a>(pattern: &str, topics: impl Iterator<Item = &'a str>) -> Option<String> {
    let loose = pattern.replace(".*", "*").to_ascii_lowercase();
    let mut missed = None;
    for topic in topics {
        if matches(pattern, topic) {
            return None;
        }
        if missed.is_none() && matches(&loose, &topic.to_ascii_lowercase()) {
            missed = Some(topic);
        }
    }
    Some(format!(
        "pattern `{pattern}` matches no topic, not even {}: patterns are case-sensitive and not \
         regular expressions; `*` stands for any characters and `.` for a dot",
        missed?
    ))
}

/// A pattern for the name of target topics: text with `{topic}` and `{site}` in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetName {
    pattern: String,
}

impl Default for TargetName {
    fn default() -> Self {
        Self {
            pattern: "{topic}".to_owned(),
        }
    }
}

impl TargetName {
    /// Takes a pattern.
    ///
    /// # Errors
    /// What is wrong with it, for the operator.
    pub fn new(pattern: &str) -> Result<Self, String> {
        let rest = pattern.replace("{topic}", "").replace("{site}", "");
        let is_legal = |character: char| {
            character.is_ascii_alphanumeric() || matches!(character, '.' | '_' | '-')
        };
        if let Some(bad) = rest.chars().find(|character| !is_legal(*character)) {
            return Err(format!(
                "`{bad}` cannot be in a topic name; known are {{topic}} and {{site}}"
            ));
        }
        if pattern.is_empty() {
            return Err("a pattern such as {topic} or {site}.{topic} is expected".to_owned());
        }
        Ok(Self {
            pattern: pattern.to_owned(),
        })
    }

    /// The target topic of a source topic; characters of the site that no topic may have become
    /// `_`.
    #[must_use]
    pub fn of(&self, site: &str, topic: &str) -> String {
        self.pattern
            .replace("{site}", &Self::legal(site))
            .replace("{topic}", topic)
    }

    /// The source topic behind a target topic; `None` if this pattern gives no such name. Only
    /// where [`TargetName::is_reversible`].
    #[must_use]
    pub fn source_of<'a>(&self, site: &str, target: &'a str) -> Option<&'a str> {
        let pattern = self.pattern.replace("{site}", &Self::legal(site));
        let (before, after) = pattern.split_once("{topic}")?;
        let topic = target.strip_prefix(before)?.strip_suffix(after)?;
        (!topic.is_empty()).then_some(topic)
    }

    /// The pattern as it was configured.
    #[must_use]
    pub fn pattern(&self) -> &str {
        &self.pattern
    }

    /// Whether each site has targets of its own.
    #[must_use]
    pub fn has_site(&self) -> bool {
        self.pattern.contains("{site}")
    }

    /// Whether a target topic tells its source topic.
    #[must_use]
    pub fn is_reversible(&self) -> bool {
        self.pattern.matches("{topic}").count() == 1
    }

    /// A site as it stands in names of topics.
    #[must_use]
    pub fn legal(site: &str) -> String {
        let legal = |character: char| {
            let is_legal =
                character.is_ascii_alphanumeric() || matches!(character, '.' | '_' | '-');
            if is_legal { character } else { '_' }
        };
        site.chars().map(legal).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{TargetName, matches, near_miss};

    #[test]
    fn patterns_name_topics_and_bad_ones_are_refused() {
        let name = |pattern: &str| TargetName::new(pattern).map(|name| name.of("plant 7", "t"));
        assert_eq!(name("{topic}").as_deref(), Ok("t"));
        assert_eq!(name("{site}.{topic}").as_deref(), Ok("plant_7.t"));
        assert_eq!(name("all").as_deref(), Ok("all"));
        assert!(name("{tpoic}").unwrap_err().contains("`{`"));
        assert!(name("a b").is_err() && name("").is_err());
    }

    #[test]
    fn patterns_match_whole_names() {
        for (pattern, name, fits) in [
            ("*", "a", true),
            (".*", "a", true),
            (".*b.*", "abc", true),
            ("a.*", "ab", false),
            ("a*", "ab", true),
            ("a*", "ba", false),
            ("a", "ab", false),
            ("*.t", "x.t", true),
            ("a*b*c", "a1b2c", true),
            ("a*b*c", "acb", false),
            ("ab*ba", "aba", false),
        ] {
            assert_eq!(matches(pattern, name), fits, "{pattern} {name}");
        }
    }

    #[test]
    fn a_pattern_that_only_nearly_matches_is_reported() {
        let miss = |pattern, topics: &[&'static str]| near_miss(pattern, topics.iter().copied());
        assert!(
            miss("sensors.*", &["sensors_1"])
                .unwrap()
                .contains("sensors_1")
        );
        assert!(miss("Alarms", &["alarms"]).is_some());
        assert_eq!(miss("sensors.*", &["sensors_1", "sensors.1"]), None);
        assert_eq!(miss("sensors.*", &["alarms"]), None);
    }
}
