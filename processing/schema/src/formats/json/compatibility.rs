//! Whether every document that a writer's JSON schema allows is valid for a reader's.
//!
//! Invariants        1. what is accepted is proved: each constraint of the reader follows from the
//!                   writer's. A change that these rules cannot judge is refused.

use std::cell::RefCell;
use std::collections::BTreeSet;

use serde_json::Value;

use super::facts::{self, ANY, Kinds, OBJECT, get, or_anything, property};
use super::link::Node;
use super::{Json, values};
use crate::formats::bounds::{Budget, steps_for};

type Proof = Result<(), String>;

/// Two schemas by their addresses, and what is being proved of them.
type Goal = (usize, usize, Kinds);

/// In a [`Goal`], that the schemas are the same.
const SAME: Kinds = 128;

/// Keywords that change the meaning of one of [`facts::constrained`], or are followed elsewhere.
const COMPANIONS: [&str; 5] = ["allOf", "then", "else", "minContains", "maxContains"];

pub(in crate::formats) fn check(reader: &Json, writer: &Json) -> Proof {
    let prover = Prover::default();
    let proof = prover.covers(reader.linked.root(), writer.linked.root(), ANY);
    prover.budget.spend(0).and(proof)
}

#[derive(Default)]
struct Prover {
    budget: Budget,
    /// Goals that hold or are being proved further up, also in the order of their assumption.
    assumed: RefCell<(BTreeSet<Goal>, Vec<Goal>)>,
}

fn require(holds: bool, reason: impl FnOnce() -> String) -> Proof {
    if holds { Ok(()) } else { Err(reason()) }
}

impl Prover {
    /// Proves a goal while assuming it, for schemas that contain themselves. A failure withdraws
    /// what was concluded from it.
    fn assuming(
        &self,
        (reader, writer): (Node<'_>, Node<'_>),
        kinds: Kinds,
        prove: impl FnOnce() -> Proof,
    ) -> Proof {
        let address = |node: Node<'_>| std::ptr::from_ref(node.value).addr();
        let goal = (address(reader), address(writer), kinds);
        let count = self.assumed.borrow().1.len();
        if !self.assumed.borrow_mut().0.insert(goal) {
            return self.budget.spend(1);
        }
        self.assumed.borrow_mut().1.push(goal);
        self.budget.descend(prove).inspect_err(|_| {
            let (set, order) = &mut *self.assumed.borrow_mut();
            for goal in order.drain(count..) {
                set.remove(&goal);
            }
        })
    }

    /// The reader accepts the writer's values of these kinds.
    fn covers(&self, reader: Node<'_>, writer: Node<'_>, kinds: Kinds) -> Proof {
        let kinds = kinds & self.kinds(writer)?;
        if kinds == 0 || self.same(reader, writer).is_ok() {
            return Ok(());
        }
        self.assuming((reader, writer), kinds, || {
            require(reader.value != false, || {
                "it is not allowed any more".to_owned()
            })?;
            for part in reader.target().into_iter().chain(reader.list("allOf")) {
                self.covers(part, writer, kinds)?;
            }
            for keyword in reader
                .value
                .as_object()
                .into_iter()
                .flat_map(|members| members.keys())
            {
                self.budget.spend(1)?;
                if let Some(constrained) =
                    facts::constrained(keyword).filter(|_| get(reader, keyword).is_some())
                {
                    self.implies(writer, kinds & constrained, (reader, keyword))?;
                }
            }
            Ok(())
        })
    }

    /// The kinds of values that a schema may allow.
    fn kinds(&self, schema: Node<'_>) -> Result<Kinds, String> {
        self.budget.descend(|| {
            self.budget
                .spend(facts::values(schema).map_or(0, <[Value]>::len) >> 4)?;
            let mut kinds = facts::kinds(schema);
            for part in schema.target().into_iter().chain(schema.list("allOf")) {
                kinds &= self.kinds(part)?;
            }
            for keyword in ["anyOf", "oneOf"]
                .into_iter()
                .filter(|one| schema.get(one).is_some())
            {
                kinds &= schema
                    .list(keyword)
                    .try_fold(0, |all, one| self.kinds(one).map(|kinds| all | kinds))?;
            }
            Ok(kinds)
        })
    }

    /// One keyword of the reader follows from the writer: from its own keywords, from one of the
    /// schemas that it includes, or from each of its alternatives.
    fn implies(&self, writer: Node<'_>, kinds: Kinds, constraint: (Node<'_>, &str)) -> Proof {
        let kinds = kinds & self.kinds(writer)?;
        if kinds == 0 {
            return Ok(());
        }
        self.budget.descend(|| {
            let mut proof = self.own_implies(writer, kinds, constraint);
            for part in writer.target().into_iter().chain(writer.list("allOf")) {
                proof = proof.or_else(|_| self.implies(part, kinds, constraint));
            }
            for keyword in ["anyOf", "oneOf"]
                .into_iter()
                .filter(|one| writer.get(one).is_some())
            {
                proof = proof.or_else(|_| {
                    writer
                        .list(keyword)
                        .try_for_each(|one| self.implies(one, kinds, constraint))
                });
            }
            proof
        })
    }

    fn own_implies(
        &self,
        writer: Node<'_>,
        kinds: Kinds,
        (reader, keyword): (Node<'_>, &str),
    ) -> Proof {
        let (wanted, given) = (get(reader, keyword), get(writer, keyword));
        let number = |value: Option<&Value>| value.and_then(Value::as_f64);
        let holds = match keyword {
            "type" => kinds & !facts::declared_kinds(reader) == 0,
            "const" | "enum" => return self.covers_values(reader, writer, keyword),
            "minimum" | "exclusiveMinimum" => {
                facts::bound(writer, false) >= facts::bound(reader, false)
            }
            "maximum" | "exclusiveMaximum" => {
                facts::bound(writer, true) >= facts::bound(reader, true)
            }
            "minLength" | "minItems" | "minProperties" => {
                number(given).or(Some(0.0)) >= number(wanted)
            }
            "maxLength" | "maxItems" | "maxProperties" => {
                given.is_some() && number(given) <= number(wanted)
            }
            "multipleOf" => {
                let one = (kinds == facts::INTEGER).then(|| 1.into());
                let step = given.and_then(Value::as_number).or(one.as_ref());
                let steps = step.zip(wanted.and_then(Value::as_number));
                steps.is_some_and(|(step, wanted)| values::is_multiple(step, wanted))
            }
            "uniqueItems" => given == wanted || wanted.is_some_and(|flag| flag == false),
            "required" => return self.covers_required(reader, writer),
            "properties" | "patternProperties" | "additionalProperties" => {
                return self.covers_properties(reader, writer, keyword);
            }
            "items" | "prefixItems" | "additionalItems" => {
                return self.covers_items(reader, writer);
            }
            "anyOf" | "oneOf" => {
                return self.covers_by_alternative(reader, writer, (kinds, keyword));
            }
            "propertyNames" => {
                return self.covers(
                    or_anything(reader, keyword),
                    or_anything(writer, keyword),
                    facts::STRING,
                );
            }
            "not" if given.is_some() => {
                return self.covers(
                    or_anything(writer, keyword),
                    or_anything(reader, keyword),
                    ANY,
                );
            }
            "if" => ["if", "then", "else"]
                .iter()
                .all(|one| self.same_keyword(reader, writer, one)),
            "contains" => ["contains", "minContains", "maxContains"]
                .iter()
                .all(|one| self.same_keyword(reader, writer, one)),
            "unevaluatedItems" | "unevaluatedProperties" | "$dynamicRef" | "$recursiveRef" => {
                self.same(reader, writer).is_ok()
            }
            _ => self.same_keyword(reader, writer, keyword),
        };
        require(holds, || format!("\"{keyword}\" was added or narrowed"))
    }

    fn covers_values(&self, reader: Node<'_>, writer: Node<'_>, keyword: &str) -> Proof {
        let wanted = get(reader, keyword).unwrap_or(&Value::Null);
        let list = wanted.as_array().filter(|_| keyword == "enum");
        let allowed = list.map_or_else(|| std::slice::from_ref(wanted), Vec::as_slice);
        let written = facts::values(writer).ok_or_else(|| format!("\"{keyword}\" was added"))?;
        self.budget
            .spend((values::size(wanted) + written.iter().map(values::size).sum::<usize>()) >> 2)?;
        let allowed: BTreeSet<String> = allowed.iter().map(Value::to_string).collect();
        let removed = written
            .iter()
            .find(|value| !allowed.contains(&value.to_string()));
        removed.map_or(Ok(()), |value| {
            Err(format!(
                "the value {:.80} is not allowed any more",
                value.to_string()
            ))
        })
    }

    fn covers_required(&self, reader: Node<'_>, writer: Node<'_>) -> Proof {
        let written: BTreeSet<&str> = facts::required(writer).collect();
        self.budget.spend(written.len())?;
        let added = facts::required(reader).find(|name| !written.contains(name));
        added.map_or(Ok(()), |name| {
            Err(format!("the property {name:.80} has become required"))
        })
    }

    fn covers_properties(&self, reader: Node<'_>, writer: Node<'_>, keyword: &str) -> Proof {
        let others = or_anything(writer, "additionalProperties");
        let patterns = || writer.members("patternProperties");
        let at = |name: &str, proof: Proof| {
            proof.map_err(|reason| format!("property {name:.80}: {reason}"))
        };
        if keyword == "properties" {
            return reader.members(keyword).try_for_each(|(name, wanted)| {
                if let Some(written) = property(writer, name) {
                    return at(name, self.covers(wanted, written, ANY));
                }
                let mut sources = patterns().map(|(_, one)| one).chain([others]);
                let proof = sources.try_for_each(|source| self.covers(wanted, source, ANY));
                proof.map_err(|_| format!("the property {name:.80} was added to an object that allows other properties"))
            });
        }
        // Names are not matched against patterns, so any property may match any new pattern.
        let in_both =
            |pattern: &str| Some(reader.with(get(reader, "patternProperties")?.get(pattern)?));
        if keyword == "patternProperties" {
            return reader.members(keyword).try_for_each(|(pattern, wanted)| {
                if let Some(written) = get(writer, keyword).and_then(|all| all.get(pattern)) {
                    return at(pattern, self.covers(wanted, writer.with(written), ANY));
                }
                let mut sources = writer
                    .members("properties")
                    .chain(patterns())
                    .map(|(_, one)| one)
                    .chain([others]);
                at(
                    pattern,
                    sources.try_for_each(|source| self.covers(wanted, source, ANY)),
                )
            });
        }
        let wanted = or_anything(reader, keyword);
        let removed = writer
            .members("properties")
            .filter(|(name, _)| property(reader, name).is_none());
        for (name, written) in
            removed.chain(patterns().filter(|(pattern, _)| in_both(pattern).is_none()))
        {
            at(name, self.covers(wanted, written, ANY))?;
        }
        self.covers(wanted, others, ANY)
            .map_err(|reason| format!("an additional property: {reason}"))
    }

    fn covers_items(&self, reader: Node<'_>, writer: Node<'_>) -> Proof {
        let ((wanted, wanted_rest), (written, written_rest)) =
            (facts::items(reader), facts::items(writer));
        (0..=wanted.len().max(written.len())).try_for_each(|index| {
            let wanted = wanted.get(index).copied().unwrap_or(wanted_rest);
            let proof = self.covers(
                wanted,
                written.get(index).copied().unwrap_or(written_rest),
                ANY,
            );
            proof.map_err(|reason| format!("items: {reason}"))
        })
    }

    /// Each kind of the writer's values fits one alternative, and for `oneOf` no other.
    fn covers_by_alternative(
        &self,
        reader: Node<'_>,
        writer: Node<'_>,
        (kinds, keyword): (Kinds, &str),
    ) -> Proof {
        if self.same_keyword(reader, writer, keyword) {
            return Ok(());
        }
        for kind in (0..7).map(|bit| 1 << bit).filter(|kind| kinds & kind != 0) {
            let mut alternatives = reader.list(keyword);
            let covering = alternatives.position(|one| self.covers(one, writer, kind).is_ok());
            let covering = covering.ok_or_else(|| {
                format!("no alternative of \"{keyword}\" allows all former values")
            })?;
            let others = reader
                .list(keyword)
                .enumerate()
                .filter(|(index, _)| *index != covering);
            for (_, other) in others.filter(|_| keyword == "oneOf") {
                require(self.are_disjoint(other, writer, kind)?, || {
                    "a former value may match two alternatives of \"oneOf\"".to_owned()
                })?;
            }
        }
        Ok(())
    }

    /// No value of this kind is valid for both: by type, by value, or by a required property.
    fn are_disjoint(&self, one: Node<'_>, other: Node<'_>, kind: Kinds) -> Result<bool, String> {
        self.budget.descend(|| {
            if kind & self.kinds(one)? & self.kinds(other)? == 0 {
                return Ok(true);
            }
            if let Some((ones, others)) = facts::values(one).zip(facts::values(other)) {
                self.budget
                    .spend(ones.len().saturating_mul(others.len()) >> 4)?;
                let differ = |a: &Value, b: &Value| a.is_string() && a != b;
                return Ok(ones.iter().all(|a| others.iter().all(|b| differ(a, b))));
            }
            for (first, second) in [(one, other), (other, one)] {
                if let Some(target) = first.target() {
                    return self.are_disjoint(target, second, kind);
                }
                let unlisted = Some(or_anything(second, "additionalProperties"));
                let unlisted = unlisted.filter(|_| second.get("patternProperties").is_none());
                for name in facts::required(first).filter(|_| kind == OBJECT) {
                    let own =
                        property(first, name).unwrap_or_else(|| first.with(&Value::Bool(true)));
                    if let Some(theirs) = property(second, name).or(unlisted)
                        && self.are_disjoint(own, theirs, ANY)?
                    {
                        return Ok(true);
                    }
                }
            }
            Ok(false)
        })
    }

    /// The schemas have the same constraints, also through their references.
    fn same(&self, reader: Node<'_>, writer: Node<'_>) -> Proof {
        if !reader.value.is_object() || !writer.value.is_object() {
            return require(
                reader.value.is_boolean() && reader.value == writer.value,
                String::new,
            );
        }
        self.assuming((reader, writer), SAME, || {
            self.budget.spend(reader.reference().map_or(0, steps_for))?;
            match (reader.target(), writer.target()) {
                (Some(reader), Some(writer)) => self.same(reader, writer)?,
                (reader, writer) => require(reader.is_none() && writer.is_none(), String::new)?,
            }
            let members = [reader, writer]
                .into_iter()
                .filter_map(|one| one.value.as_object())
                .flatten();
            for (keyword, _) in members {
                self.budget.spend(1)?;
                let matters =
                    facts::constrained(keyword).is_some() || COMPANIONS.contains(&keyword.as_str());
                require(
                    !matters || self.same_keyword(reader, writer, keyword),
                    String::new,
                )?;
            }
            Ok(())
        })
    }

    fn same_keyword(&self, reader: Node<'_>, writer: Node<'_>, keyword: &str) -> bool {
        let (Some(wanted), Some(given)) = (get(reader, keyword), get(writer, keyword)) else {
            return get(reader, keyword)
                .or_else(|| get(writer, keyword))
                .is_none();
        };
        let equal =
            |a: &Value, b: &Value| self.budget.spend(values::size(a) >> 4).is_ok() && a == b;
        let same = |a: &'_ Value, b: &'_ Value| {
            if a.is_object() {
                self.same(reader.with(a), writer.with(b)).is_ok()
            } else {
                equal(a, b)
            }
        };
        match (keyword, wanted, given) {
            ("const" | "enum" | "dependentRequired", _, _) => equal(wanted, given),
            (
                "properties" | "patternProperties" | "dependencies" | "dependentSchemas",
                Value::Object(a),
                Value::Object(b),
            ) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.0 == b.0 && same(a.1, b.1)),
            (_, Value::Array(a), Value::Array(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b))
            }
            _ => same(wanted, given),
        }
    }
}
