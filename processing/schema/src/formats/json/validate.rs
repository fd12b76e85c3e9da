//! Applies a JSON schema of drafts 4 to 2020-12 to a value, and stops at the first violation.

use std::cmp::Ordering;

use serde_json::{Map, Number, Value};

use super::link::Node;
use super::{Json, facts, values};
use crate::formats::bounds::steps_for;
use crate::limits::{STEPS_MAX, VALIDATION_DEPTH_MAX, VALIDATION_STEPS_PER_BYTE};

/// Why a value is not accepted. It is put into words only if no other branch accepts the value.
enum Stop<'a> {
    Violation {
        /// A JSON pointer to the value.
        place: String,
        problem: Problem<'a>,
    },
    /// No verdict is possible, so `not` and `anyOf` must not take it for one.
    Undecided(String),
}

enum Problem<'a> {
    Forbidden,
    Missing(&'a str),
    Keyword(&'a str, &'a Value),
}

impl<'a> From<Problem<'a>> for Stop<'a> {
    fn from(problem: Problem<'a>) -> Self {
        Self::Violation {
            place: String::new(),
            problem,
        }
    }
}

/// Whether a keyword is satisfied. A violation further down is an error, which keeps its place.
type Verdict<'a> = Result<bool, Stop<'a>>;

struct Validator<'a> {
    json: &'a Json,
    steps_left: usize,
    /// The schemas that are being applied, the outermost first.
    scope: Vec<Node<'a>>,
    /// The positions of the members or items that those schemas have evaluated, if any schema asks.
    evaluated: Vec<usize>,
}

/// `bytes` is the size of the value's text.
pub(super) fn check(json: &Json, value: &Value, bytes: usize) -> Result<(), String> {
    let mut validator = Validator {
        json,
        steps_left: STEPS_MAX + VALIDATION_STEPS_PER_BYTE * bytes,
        scope: Vec::new(),
        evaluated: Vec::new(),
    };
    validator
        .apply(json.linked.root(), value)
        .map_err(|stop| match stop {
            Stop::Undecided(reason) => reason,
            Stop::Violation { place, problem } => {
                let problem = match problem {
                    Problem::Forbidden => "it is not allowed".to_owned(),
                    Problem::Missing(name) => format!("the property '{name}' is missing"),
                    Problem::Keyword(keyword, wanted) => {
                        format!("it violates \"{keyword}\": {wanted}")
                    }
                };
                format!("at '{place:.250}': {problem:.250}")
            }
        })
}

impl<'a> Validator<'a> {
    fn spend(&mut self, steps: usize) -> Result<(), Stop<'a>> {
        if steps > self.steps_left || self.scope.len() > VALIDATION_DEPTH_MAX {
            return Err(Stop::Undecided(format!(
                "it is too complex to validate: it takes more than {VALIDATION_STEPS_PER_BYTE} \
                 steps per byte, or {VALIDATION_DEPTH_MAX} levels"
            )));
        }
        self.steps_left -= steps;
        Ok(())
    }

    fn apply(&mut self, schema: Node<'a>, value: &Value) -> Result<(), Stop<'a>> {
        self.spend(1)?;
        let Some(keywords) = schema.value.as_object() else {
            return if schema.value == false {
                Err(Problem::Forbidden.into())
            } else {
                Ok(())
            };
        };
        let start = self.evaluated.len();
        self.scope.push(schema);
        let result = self.apply_keywords(schema, keywords, value);
        self.scope.pop();
        if result.is_err() {
            self.evaluated.truncate(start);
        }
        result
    }

    fn accepts(&mut self, schema: Node<'a>, value: &Value) -> Verdict<'a> {
        match self.apply(schema, value) {
            Ok(()) => Ok(true),
            Err(Stop::Violation { .. }) => Ok(false),
            Err(stop @ Stop::Undecided(_)) => Err(stop),
        }
    }

    /// Applies a schema to the item or the named member at a position.
    fn apply_inside(
        &mut self,
        schema: Node<'a>,
        (position, name): (usize, Option<&str>),
        value: &Value,
    ) -> Result<(), Stop<'a>> {
        let start = self.evaluated.len();
        let mut result = self.apply(schema, value);
        self.evaluated.truncate(start);
        match &mut result {
            Ok(()) if self.json.has_unevaluated => self.evaluated.push(position),
            Err(Stop::Violation { place, .. }) => {
                let escaped =
                    |name: &str| format!("{name:.250}").replace('~', "~0").replace('/', "~1");
                *place = format!(
                    "/{}{place}",
                    name.map_or_else(|| position.to_string(), escaped)
                );
            }
            Ok(()) | Err(Stop::Undecided(_)) => {}
        }
        result
    }

    fn apply_keywords(
        &mut self,
        schema: Node<'a>,
        keywords: &'a Map<String, Value>,
        value: &Value,
    ) -> Result<(), Stop<'a>> {
        let start = self.evaluated.len();
        if let Some(target) = schema.target() {
            self.apply(target, value)?;
            if schema.is_old_draft() {
                return Ok(());
            }
        }
        // Backwards, so that `type` and `required` come before the costly keywords.
        for (keyword, wanted) in keywords.iter().rev() {
            if facts::is_in_draft(schema, keyword)
                && !self.keyword(schema, (keyword, wanted), value)?
            {
                return Err(Problem::Keyword(keyword, wanted).into());
            }
        }
        match value {
            Value::Object(members) => self.members(schema, members)?,
            Value::Array(items) => self.items(schema, items)?,
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
        if self.json.has_unevaluated {
            self.unevaluated(schema, value, start)?;
        }
        Ok(())
    }

    fn keyword(
        &mut self,
        schema: Node<'a>,
        (keyword, wanted): (&str, &'a Value),
        value: &Value,
    ) -> Verdict<'a> {
        let list = wanted
            .as_array()
            .map_or_else(|| std::slice::from_ref(wanted), Vec::as_slice);
        Ok(match (keyword, value) {
            ("type", _) => list.iter().any(|name| facts::has_type(value, name)),
            ("const", _) => values::compare(wanted, value).is_eq(),
            ("enum", _) => {
                self.spend(list.len() >> 6)?;
                list.iter().any(|one| values::compare(one, value).is_eq())
            }
            ("allOf", _) => {
                list.iter()
                    .try_for_each(|one| self.apply(schema.with(one), value))?;
                true
            }
            ("anyOf" | "oneOf", _) => self.alternatives(schema, keyword, value)?,
            ("not", _) => !self.accepts(schema.with(wanted), value)?,
            ("if", _) => {
                let is_met = self.accepts(schema.with(wanted), value)?;
                let branch = schema.child(if is_met { "then" } else { "else" });
                branch.map_or(Ok(()), |branch| self.apply(branch, value))?;
                true
            }
            ("$dynamicRef" | "$recursiveRef", _) if !schema.is_old_draft() => {
                let missing =
                    || Stop::Undecided(format!("the dynamic reference {wanted} has no target"));
                self.apply(
                    schema.dynamic_target(&self.scope).ok_or_else(missing)?,
                    value,
                )?;
                true
            }
            ("format", Value::String(text)) => {
                self.spend(steps_for(text))?;
                let format = wanted.as_str().unwrap_or_default();
                self.json
                    .formats
                    .allows(format, value, schema.names_draft())
            }
            ("pattern", Value::String(text)) => {
                self.is_match(wanted.as_str().unwrap_or_default(), text)?
            }
            ("minLength" | "maxLength", Value::String(text)) => {
                is_within(keyword, wanted, text.chars().count())
            }
            ("minItems" | "maxItems", Value::Array(items)) => {
                is_within(keyword, wanted, items.len())
            }
            ("uniqueItems", Value::Array(items)) if wanted == true => {
                self.spend(values::size(value))?;
                values::are_unique(items)
            }
            ("contains", Value::Array(items)) => self.contains(schema, wanted, items)?,
            (_, Value::Object(members)) => {
                self.object_keyword(schema, (keyword, wanted), (value, members))?
            }
            (_, Value::Number(number)) => wanted
                .as_number()
                .is_none_or(|wanted| allows_number(schema, (keyword, wanted), number)),
            _ => true,
        })
    }

    fn is_match(&mut self, pattern: &str, text: &str) -> Verdict<'a> {
        self.spend(steps_for(text))?;
        let invalid = |reason| Stop::Undecided(format!("the schema cannot validate it: {reason}"));
        self.json.patterns.is_match(pattern, text).map_err(invalid)
    }

    /// If none fits, the violation is that of the alternative which got furthest into the value.
    fn alternatives(&mut self, schema: Node<'a>, keyword: &str, value: &Value) -> Verdict<'a> {
        let (mut count, mut deepest) = (0_usize, None::<(String, Problem<'a>)>);
        let depth = |place: &str| place.matches('/').count();
        for alternative in schema.list(keyword) {
            match self.apply(alternative, value) {
                Ok(()) if keyword == "anyOf" && !self.json.has_unevaluated => return Ok(true),
                Ok(()) => count += 1,
                Err(Stop::Violation { place, problem }) => {
                    if deepest
                        .as_ref()
                        .is_none_or(|(known, _)| depth(known) < depth(&place))
                    {
                        deepest = Some((place, problem));
                    }
                }
                Err(stop @ Stop::Undecided(_)) => return Err(stop),
            }
        }
        match deepest.filter(|_| count == 0) {
            Some((place, problem)) => Err(Stop::Violation { place, problem }),
            None => Ok(count == 1 || keyword == "anyOf"),
        }
    }

    fn contains(&mut self, schema: Node<'a>, wanted: &'a Value, items: &[Value]) -> Verdict<'a> {
        let marks_items = self.json.has_unevaluated && facts::is_in_draft(schema, "prefixItems");
        let mut count = 0;
        for (position, item) in items.iter().enumerate() {
            let start = self.evaluated.len();
            let is_match = self.accepts(schema.with(wanted), item)?;
            self.evaluated.truncate(start);
            self.evaluated
                .extend((is_match && marks_items).then_some(position));
            count += usize::from(is_match);
        }
        let bound = |keyword| {
            let bound = schema.get(keyword).filter(|_| !schema.is_old_draft());
            bound.map(|bound| is_within(keyword, bound, count))
        };
        Ok(bound("minContains").unwrap_or(count > 0) && bound("maxContains").unwrap_or(true))
    }

    fn object_keyword(
        &mut self,
        schema: Node<'a>,
        (keyword, wanted): (&str, &'a Value),
        (value, members): (&Value, &Map<String, Value>),
    ) -> Verdict<'a> {
        match keyword {
            "minProperties" | "maxProperties" => {
                return Ok(is_within(keyword, wanted, members.len()));
            }
            "required" => require(wanted, members)?,
            "propertyNames" => {
                for name in members.keys() {
                    if !self.accepts(schema.with(wanted), &name.as_str().into())? {
                        return Ok(false);
                    }
                }
            }
            "dependencies" | "dependentRequired" | "dependentSchemas" => {
                for (_, dependent) in schema
                    .members(keyword)
                    .filter(|one| members.contains_key(one.0))
                {
                    require(dependent.value, members)?;
                    self.apply(dependent, value)?;
                }
            }
            _ => {}
        }
        Ok(true)
    }

    fn members(&mut self, schema: Node<'a>, members: &Map<String, Value>) -> Result<(), Stop<'a>> {
        let (named, others) = (
            schema.get("properties"),
            schema.child("additionalProperties"),
        );
        let patterns = schema.get("patternProperties").and_then(Value::as_object);
        self.spend(members.len() >> 2)?;
        for (position, (name, member)) in members.iter().enumerate() {
            let (place, own) = (
                (position, Some(name.as_str())),
                named.and_then(|all| all.get(name)),
            );
            let mut is_other = own.is_none();
            if let Some(own) = own {
                self.apply_inside(schema.with(own), place, member)?;
            }
            for (pattern, matching) in patterns.into_iter().flatten() {
                if self.is_match(pattern, name)? {
                    is_other = false;
                    self.apply_inside(schema.with(matching), place, member)?;
                }
            }
            if let Some(others) = others.filter(|_| is_other) {
                self.apply_inside(others, place, member)?;
            }
        }
        Ok(())
    }

    fn items(&mut self, schema: Node<'a>, items: &[Value]) -> Result<(), Stop<'a>> {
        let (first, rest) = match facts::get(schema, "items") {
            Some(tuple @ Value::Array(_)) => (Some(tuple), facts::get(schema, "additionalItems")),
            each => (facts::get(schema, "prefixItems"), each),
        };
        let first = first.and_then(Value::as_array).into_iter().flatten();
        let schemas = first.chain(rest.into_iter().cycle());
        for (position, (wanted, item)) in schemas.zip(items).enumerate() {
            self.apply_inside(schema.with(wanted), (position, None), item)?;
        }
        Ok(())
    }

    /// `start` is where this schema's part of `evaluated` begins.
    fn unevaluated(
        &mut self,
        schema: Node<'a>,
        value: &Value,
        start: usize,
    ) -> Result<(), Stop<'a>> {
        let keyword = if value.is_array() {
            "unevaluatedItems"
        } else {
            "unevaluatedProperties"
        };
        let Some(wanted) = facts::get(schema, keyword) else {
            return Ok(());
        };
        let mut done = self.evaluated.split_off(start);
        done.sort_unstable();
        done.dedup();
        let items = value
            .as_array()
            .into_iter()
            .flatten()
            .map(|item| (None, item));
        let members = value.as_object().into_iter().flatten();
        let members = members.map(|(name, member)| (Some(name.as_str()), member));
        for (position, (name, inner)) in items.chain(members).enumerate() {
            if done.binary_search(&position).is_err() {
                self.apply_inside(schema.with(wanted), (position, name), inner)?;
            }
        }
        self.evaluated.append(&mut done);
        Ok(())
    }
}

fn require<'a>(names: &'a Value, members: &Map<String, Value>) -> Result<(), Problem<'a>> {
    let mut names = names
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    names
        .find(|name| !members.contains_key(*name))
        .map_or(Ok(()), |name| Err(Problem::Missing(name)))
}

/// For the keywords that bound a count.
fn is_within(keyword: &str, bound: &Value, count: usize) -> bool {
    let beyond = if keyword.starts_with("min") {
        Ordering::Less
    } else {
        Ordering::Greater
    };
    bound
        .as_number()
        .is_none_or(|bound| values::compare_numbers(&count.into(), bound) != beyond)
}

fn allows_number(schema: Node<'_>, (keyword, wanted): (&str, &Number), number: &Number) -> bool {
    let order = values::compare_numbers(number, wanted);
    // In draft 4 these keywords are flags.
    let is_included = |flag| order.is_eq() && schema.get(flag).is_none_or(|flag| flag != true);
    match keyword {
        "minimum" => order.is_gt() || is_included("exclusiveMinimum"),
        "maximum" => order.is_lt() || is_included("exclusiveMaximum"),
        "exclusiveMinimum" => order.is_gt(),
        "exclusiveMaximum" => order.is_lt(),
        "multipleOf" => {
            values::is_binary_multiple(number, wanted) || values::is_multiple(number, wanted)
        }
        _ => true,
    }
}
