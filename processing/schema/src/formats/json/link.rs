//! Resolves every `$ref` of a bundle, inside the bundle alone.
//!
//! References are rewritten to a document's number and a JSON pointer, and identifiers are removed.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use crate::formats::bounds::{Budget, steps_for};
use crate::limits::SCHEMA_BYTES_MAX;
use crate::route::{percent_decoded, percent_encoded};

/// Keywords whose value is a schema or an array of schemas.
const WITH_SCHEMAS: [&str; 16] = [
    "additionalItems",
    "additionalProperties",
    "allOf",
    "anyOf",
    "contains",
    "contentSchema",
    "else",
    "if",
    "items",
    "not",
    "oneOf",
    "prefixItems",
    "propertyNames",
    "then",
    "unevaluatedItems",
    "unevaluatedProperties",
];

/// Keywords whose value has a schema for each name.
const WITH_NAMED_SCHEMAS: [&str; 6] = [
    "$defs",
    "definitions",
    "dependencies",
    "dependentSchemas",
    "patternProperties",
    "properties",
];

/// The number of a document and a JSON pointer into it.
pub(super) type Place = (usize, String);

/// The URL of a document in a rewritten reference.
fn url(document: usize) -> String {
    format!("schema://registry/{document}")
}

pub(super) struct Linked {
    /// The schema itself is the last.
    pub(super) documents: Vec<Value>,
    /// All schemas in them that are objects.
    pub(super) places: BTreeSet<Place>,
    /// By the rewritten `$ref`.
    pub(super) targets: BTreeMap<String, Place>,
    dynamic: Dynamic,
}

/// What `$dynamicRef` and `$recursiveRef` need. Schemas are named by their addresses.
#[derive(Default)]
struct Dynamic {
    /// The first target of each, and the name of its dynamic anchor if it has one.
    targets: BTreeMap<usize, (Place, Option<String>)>,
    /// The base URL of each schema.
    bases: BTreeMap<usize, String>,
    /// By base URL and name. That of a `$recursiveAnchor` is empty.
    anchors: BTreeMap<(String, String), Place>,
}

/// A schema in a [`Linked`] bundle.
#[derive(Clone, Copy)]
pub(super) struct Node<'a> {
    linked: &'a Linked,
    document: usize,
    pub(super) value: &'a Value,
}

impl<'a> Node<'a> {
    /// Whether its draft is before 2019-09, and so ignores the keywords beside a `$ref`.
    pub(super) fn is_old_draft(self) -> bool {
        !self.draft().contains("/draft/20")
    }

    pub(super) fn draft(self) -> &'a str {
        let draft = self
            .linked
            .documents
            .get(self.document)
            .and_then(|one| one.get("$schema"));
        draft.and_then(Value::as_str).unwrap_or(DRAFT_7)
    }

    pub(super) fn names_draft(self) -> bool {
        let document = self.linked.documents.get(self.document);
        document.is_some_and(|one| one.get("$schema").is_some())
    }

    fn address(self) -> usize {
        std::ptr::from_ref(self.value).addr()
    }

    /// The target of its dynamic reference, given the schemas through which it was reached.
    pub(super) fn dynamic_target(self, scope: &[Self]) -> Option<Self> {
        let dynamic = &self.linked.dynamic;
        let (first, anchor) = dynamic.targets.get(&self.address())?;
        let outermost = scope.iter().find_map(|outer| {
            let base = dynamic.bases.get(&outer.address())?;
            dynamic.anchors.get(&(base.clone(), anchor.clone()?))
        });
        self.linked.at(outermost.unwrap_or(first))
    }

    pub(super) const fn with(self, value: &'a Value) -> Self {
        Self { value, ..self }
    }

    /// The value of a keyword that takes effect.
    pub(super) fn get(self, keyword: &str) -> Option<&'a Value> {
        let is_hidden = self.value.get("$ref").is_some() && self.is_old_draft();
        self.value.get(keyword).filter(|_| !is_hidden)
    }

    pub(super) fn child(self, keyword: &str) -> Option<Self> {
        self.get(keyword).map(|value| self.with(value))
    }

    /// The schemas of a keyword whose value is an array.
    pub(super) fn list(self, keyword: &str) -> impl Iterator<Item = Self> + use<'a> {
        let values = self
            .get(keyword)
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        values.map(move |value| self.with(value))
    }

    /// The names and schemas of a keyword whose value is an object.
    pub(super) fn members(self, keyword: &str) -> impl Iterator<Item = (&'a str, Self)> + use<'a> {
        let members = self
            .get(keyword)
            .and_then(Value::as_object)
            .into_iter()
            .flatten();
        members.map(move |(name, value)| (name.as_str(), self.with(value)))
    }

    pub(super) fn reference(self) -> Option<&'a str> {
        self.value.get("$ref")?.as_str()
    }

    pub(super) fn target(self) -> Option<Self> {
        self.linked.at(self.linked.targets.get(self.reference()?)?)
    }
}

const DRAFT_7: &str = "http://json-schema.org/draft-07/schema#";

/// The URL of a draft as the library spells it.
fn known_draft(url: &str) -> Result<&'static str, String> {
    let drafts = [
        ("draft-04", "http://json-schema.org/draft-04/schema#"),
        ("draft-06", "http://json-schema.org/draft-06/schema#"),
        ("draft-07", DRAFT_7),
        ("2019-09", "https://json-schema.org/draft/2019-09/schema"),
        ("2020-12", "https://json-schema.org/draft/2020-12/schema"),
        ("json-schema.org/schema", DRAFT_7),
    ];
    let found = drafts.iter().find(|(name, _)| url.contains(name));
    found
        .map(|(_, url)| *url)
        .ok_or_else(|| format!("\"$schema\" names the unknown draft {url}"))
}

impl Linked {
    /// `names` has the name of each document but the last.
    pub(super) fn new(mut documents: Vec<Value>, names: &[&str]) -> Result<Self, String> {
        let mut search = Search::default();
        for (number, document) in documents.iter().enumerate() {
            let name = names.get(number).copied().unwrap_or_default();
            search
                .identifiers
                .insert(name.to_owned(), (number, String::new()));
            search.visit(document, (number, String::new()), name)?;
        }
        let (mut targets, mut rewritten) = (BTreeMap::new(), BTreeMap::new());
        while let Some((place, base, reference)) = search.references.pop() {
            let missing = || {
                format!(
                    "the $ref \"{reference}\" is neither in the schema nor among its references"
                )
            };
            let target = search.resolve(&base, &reference).ok_or_else(missing)?;
            let value = documents
                .get(target.0)
                .and_then(|one| one.pointer(&target.1));
            search.visit(value.ok_or_else(missing)?, target.clone(), &base)?;
            let segments: Vec<String> = target.1.split('/').map(percent_encoded).collect();
            let reference = format!("{}#{}", url(target.0), segments.join("/"));
            search.count(&reference)?;
            targets.insert(reference.clone(), target);
            rewritten.insert(place, reference);
        }
        for place in search.places.keys() {
            let value = documents
                .get_mut(place.0)
                .and_then(|one| one.pointer_mut(&place.1));
            if let Some(members) = value.and_then(Value::as_object_mut) {
                rewrite(members, place.1.is_empty(), rewritten.remove(place))?;
            }
        }
        let places = search.places.keys().cloned().collect();
        let mut linked = Self {
            documents,
            places,
            targets,
            dynamic: Dynamic::default(),
        };
        linked.dynamic = linked.resolve_dynamic(search);
        Ok(linked)
    }

    fn resolve_dynamic(&self, search: Search) -> Dynamic {
        let schemas = || {
            search
                .places
                .iter()
                .filter_map(|(place, base)| Some((self.at(place)?, base)))
        };
        let targets = schemas().filter_map(|(schema, base)| {
            let reference = schema
                .get("$dynamicRef")
                .or_else(|| schema.get("$recursiveRef"))?
                .as_str()?;
            let target = search.resolve(base, reference)?;
            let name = reference.split_once('#').map(|(_, name)| name.to_owned());
            let anchor = search.places.get(&target).cloned().zip(name);
            let anchor = anchor.filter(|anchor| search.anchors.get(anchor) == Some(&target));
            Some((schema.address(), (target, anchor.map(|(_, name)| name))))
        });
        let targets: BTreeMap<_, _> = targets.collect();
        let bases = schemas().take_while(|_| !targets.is_empty());
        let bases = bases
            .map(|(schema, base)| (schema.address(), base.clone()))
            .collect();
        Dynamic {
            targets,
            bases,
            anchors: search.anchors,
        }
    }

    pub(super) fn at(&self, (document, pointer): &Place) -> Option<Node<'_>> {
        let value = self.documents.get(*document)?.pointer(pointer)?;
        Some(Node {
            linked: self,
            document: *document,
            value,
        })
    }

    pub(super) fn root(&self) -> Node<'_> {
        let document = self.documents.len().saturating_sub(1);
        let value = self.documents.last().unwrap_or(&Value::Bool(true));
        Node {
            linked: self,
            document,
            value,
        }
    }
}

fn rewrite(
    members: &mut Map<String, Value>,
    is_root: bool,
    reference: Option<String>,
) -> Result<(), String> {
    if let Some(Value::String(draft)) = members.remove("$schema").filter(|_| is_root) {
        members.insert("$schema".to_owned(), known_draft(&draft)?.into());
    }
    let is_identifier = |name: &str| matches!(name, "$id" | "id" | "$anchor" | "$dynamicAnchor");
    members.retain(|name, value| !(is_identifier(name) && value.is_string()));
    if let Some(reference) = reference {
        members.insert("$ref".to_owned(), reference.into());
    }
    Ok(())
}

#[derive(Default)]
struct Search {
    /// Each with its base URL.
    places: BTreeMap<Place, String>,
    /// As [`Dynamic::anchors`].
    anchors: BTreeMap<(String, String), Place>,
    /// Documents, `$id`s and anchors by their URL.
    identifiers: BTreeMap<String, Place>,
    /// Each unresolved `$ref`, with its place and base URL.
    references: Vec<(Place, String, String)>,
    budget: Budget,
    bytes: usize,
}

impl Search {
    /// Pointers and URLs repeat the names around them.
    fn count(&mut self, text: &str) -> Result<(), String> {
        self.bytes += text.len();
        if self.bytes > 4 * SCHEMA_BYTES_MAX {
            return Err("its names are too long for their nesting".to_owned());
        }
        self.budget.spend(steps_for(text))
    }

    fn visit(&mut self, value: &Value, place: Place, base: &str) -> Result<(), String> {
        self.count(&place.1)?;
        let Some(members) = value
            .as_object()
            .filter(|_| !self.places.contains_key(&place))
        else {
            return Ok(());
        };
        let text = |keyword| members.get(keyword).and_then(Value::as_str);
        let anchors =
            ["$anchor", "$dynamicAnchor"].map(|one| text(one).map(|name| format!("#{name}")));
        let mut base = base.to_owned();
        for identifier in text("$id")
            .or_else(|| text("id"))
            .into_iter()
            .chain(anchors.iter().flatten().map(String::as_str))
        {
            let url = joined(&base, identifier.trim_end_matches('#'));
            self.count(&url)?;
            url.split('#')
                .next()
                .unwrap_or_default()
                .clone_into(&mut base);
            self.identifiers.entry(url).or_insert_with(|| place.clone());
        }
        self.count(&base)?;
        self.places.insert(place.clone(), base.clone());
        let is_recursive = members
            .get("$recursiveAnchor")
            .is_some_and(|flag| flag == true);
        if let Some(name) = text("$dynamicAnchor").or_else(|| is_recursive.then_some("")) {
            self.anchors
                .entry((base.clone(), name.to_owned()))
                .or_insert_with(|| place.clone());
        }
        if let Some(reference) = text("$ref") {
            self.references
                .push((place.clone(), base.clone(), reference.to_owned()));
        }
        for (keyword, value) in members {
            let below = |name: &str| (place.0, format!("{}/{keyword}{name}", place.1));
            match value {
                Value::Object(named) if WITH_NAMED_SCHEMAS.contains(&keyword.as_str()) => {
                    for (name, value) in named {
                        let name = name.replace('~', "~0").replace('/', "~1");
                        self.visit(value, below(&format!("/{name}")), &base)?;
                    }
                }
                _ if !WITH_SCHEMAS.contains(&keyword.as_str()) => {}
                Value::Array(list) => {
                    for (index, value) in list.iter().enumerate() {
                        self.visit(value, below(&format!("/{index}")), &base)?;
                    }
                }
                Value::Object(_)
                | Value::Null
                | Value::Bool(_)
                | Value::Number(_)
                | Value::String(_) => {
                    self.visit(value, below(""), &base)?;
                }
            }
        }
        Ok(())
    }

    fn resolve(&self, base: &str, reference: &str) -> Option<Place> {
        let (document, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let fragment = percent_decoded(fragment)?;
        // A reference's name is whatever the `$ref` says, whether or not there is a base URL.
        let urls = [joined(base, document), document.to_owned()];
        urls.iter().find_map(|url| {
            if !fragment.is_empty() && !fragment.starts_with('/') {
                return self.identifiers.get(&format!("{url}#{fragment}")).cloned();
            }
            let (document, pointer) = self.identifiers.get(url)?;
            Some((*document, format!("{pointer}{fragment}")))
        })
    }
}

/// A URL relative to a base, as far as schemas use RFC 3986.
fn joined(base: &str, relative: &str) -> String {
    if relative.is_empty() || relative.starts_with('#') {
        return format!("{base}{relative}");
    }
    if relative
        .split('/')
        .next()
        .is_some_and(|first| first.contains(':'))
    {
        return relative.to_owned();
    }
    let mut segments: Vec<&str> = base.split('/').collect();
    let authority = if base.contains("://") { 3 } else { 0 };
    let kept = if relative.starts_with('/') {
        0
    } else {
        segments.len() - 1
    };
    segments.truncate(kept.max(authority));
    for segment in relative.split('/').filter(|one| !matches!(*one, "" | ".")) {
        if segment == ".." {
            segments.truncate(segments.len().saturating_sub(1).max(authority));
        } else {
            segments.push(segment);
        }
    }
    segments.join("/")
}
