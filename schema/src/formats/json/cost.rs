//! An upper bound on the work of validating a value, which the library cannot interrupt.
//!
//! It applies every subschema that might apply, as if no branch ended early.

use serde_json::Value;

use super::link::{Linked, Node};
use crate::formats::bounds::{Budget, steps_for};

/// A failing application leaves an error of several hundred bytes, so it costs several steps.
const APPLICATION_STEPS: usize = 7;

pub(super) fn check(linked: &Linked, value: &Value) -> Result<(), String> {
    let walked = apply(linked.root(), value, 0, &Budget::default());
    walked.map_err(|reason| format!("it is too complex to validate: {reason}"))
}

/// The steps for comparing or hashing a value.
pub(super) fn size(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(size).sum::<usize>(),
        Value::Object(members) => {
            1 + members
                .iter()
                .map(|(name, one)| steps_for(name) + size(one))
                .sum::<usize>()
        }
        Value::String(text) => steps_for(text),
        Value::Null | Value::Bool(_) | Value::Number(_) => 1,
    }
}

/// `depth` is that of the value: each error holds its path.
fn apply(schema: Node<'_>, value: &Value, depth: usize, budget: &Budget) -> Result<(), String> {
    budget.descend(|| {
        budget.spend(APPLICATION_STEPS + (depth >> 1) + schema.reference().map_or(0, steps_for))?;
        for keyword in [
            "enum",
            "const",
            "required",
            "dependencies",
            "dependentRequired",
        ] {
            budget.spend(schema.get(keyword).map_or(0, size) >> 3)?;
        }
        let single = ["not", "if", "then", "else"]
            .into_iter()
            .filter_map(|one| schema.child(one));
        let lists = ["allOf", "anyOf", "oneOf"]
            .into_iter()
            .flat_map(|one| schema.list(one));
        let dependent = ["dependencies", "dependentSchemas"]
            .into_iter()
            .flat_map(|one| schema.members(one));
        for other in single
            .chain(lists)
            .chain(dependent.map(|(_, one)| one))
            .chain(schema.target())
        {
            apply(other, value, depth, budget)?;
        }
        apply_inside(schema, value, depth + 1, budget)
    })
}

fn apply_inside(
    schema: Node<'_>,
    value: &Value,
    depth: usize,
    budget: &Budget,
) -> Result<(), String> {
    match value {
        Value::String(text) if schema.get("format").is_some() => budget.spend(text.len() >> 3)?,
        Value::String(text) => budget.spend(steps_for(text))?,
        Value::Array(items) => {
            budget.spend(
                schema
                    .get("uniqueItems")
                    .map_or(items.len() >> 4, |_| size(value)),
            )?;
            let each = ["items", "additionalItems", "contains", "unevaluatedItems"];
            let each = each
                .into_iter()
                .filter_map(|one| schema.child(one))
                .filter(|one| !one.value.is_array());
            for other in each {
                items
                    .iter()
                    .try_for_each(|item| apply(other, item, depth, budget))?;
            }
            for (other, item) in ["items", "prefixItems"]
                .into_iter()
                .flat_map(|one| schema.list(one).zip(items))
            {
                apply(other, item, depth, budget)?;
            }
        }
        Value::Object(members) => {
            for (name, member) in members {
                budget.spend(steps_for(name))?;
                let named = schema
                    .get("properties")
                    .and_then(|all| all.get(name))
                    .map(|one| schema.with(one));
                let named = named.or_else(|| schema.child("additionalProperties"));
                let patterns = schema.members("patternProperties").map(|(_, one)| one);
                for other in named
                    .into_iter()
                    .chain(schema.child("unevaluatedProperties"))
                    .chain(patterns)
                {
                    budget.spend(name.len() >> 8)?;
                    apply(other, member, depth, budget)?;
                }
                if let Some(names) = schema.child("propertyNames") {
                    apply(names, &name.as_str().into(), depth, budget)?;
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
    Ok(())
}
