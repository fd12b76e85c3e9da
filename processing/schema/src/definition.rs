//! A schema as clients send it, the settings of a subject, and the id in front of a record.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The first id that the registry issues. Central registries count up from small numbers.
pub const LOCAL_ID_MIN: i32 = 1 << 30;

/// Issued ids differ from [`LOCAL_ID_MIN`] in these bits.
const LOCAL_ID_MASK: i32 = (1 << 29) - 1;

/// The language of a schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Format {
    /// Apache Avro.
    #[default]
    Avro,
    /// Protocol Buffers 2 or 3.
    Protobuf,
    /// JSON Schema, drafts 4 to 2020-12.
    Json,
}

impl Format {
    /// All formats, as `/schemas/types` lists them.
    pub const ALL: [Self; 3] = [Self::Json, Self::Protobuf, Self::Avro];

    /// The value of `schemaType`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Protobuf => "PROTOBUF",
            Self::Json => "JSON",
        }
    }
}

/// A version of a subject that a schema uses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reference {
    /// What the schema calls it: an Avro name, a Protobuf import or the URL of a `$ref`.
    pub name: String,
    /// Its subject.
    pub subject: String,
    /// Its version there.
    pub version: i32,
}

/// What an id stands for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// The language.
    pub format: Format,
    /// The source text.
    pub text: String,
    /// What it uses directly.
    pub references: Vec<Reference>,
    /// The Protobuf descriptor that the producer sent, if `text` was printed from one. Between
    /// nodes it travels in [`crate::Provenance`], which release 0.2.0 ignores.
    #[serde(skip)]
    pub descriptor: Option<String>,
}

impl Definition {
    /// The members `schemaType`, `references` and `schema` of requests, responses and records.
    #[must_use]
    pub fn to_json(&self) -> serde_json::Value {
        let mut members = serde_json::Map::new();
        if self.format != Format::Avro {
            members.insert("schemaType".into(), self.format.name().into());
        }
        if !self.references.is_empty() {
            members.insert("references".into(), serde_json::json!(self.references));
        }
        members.insert("schema".into(), self.text.as_str().into());
        members.into()
    }

    /// About the memory that it takes.
    pub(crate) fn bytes(&self) -> usize {
        let of_reference = |one: &Reference| 96 + one.name.len() + one.subject.len();
        self.text.len()
            + self.descriptor.as_ref().map_or(0, String::len)
            + self.references.iter().map(of_reference).sum::<usize>()
    }
}

/// A schema that another one uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependency {
    /// The reference to it.
    pub reference: Reference,
    /// Its id.
    pub id: i32,
    /// Its text and its own references.
    #[serde(with = "shared")]
    pub definition: Arc<Definition>,
}

/// A schema with all that it needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    /// The schema.
    #[serde(with = "shared")]
    pub definition: Arc<Definition>,
    /// Each once, after those that it refers to.
    pub dependencies: Vec<Dependency>,
}

impl Bundle {
    /// Bytes of all texts.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let others = self.dependencies.iter();
        self.definition.text.len() + others.map(|one| one.definition.text.len()).sum::<usize>()
    }

    /// The ids and texts of the dependencies and then of the schema, whose id is given.
    pub fn texts(&self, id: i32) -> impl Iterator<Item = (i32, &str)> {
        let dependencies = self.dependencies.iter();
        let texts = dependencies.map(|one| (one.id, one.definition.text.as_str()));
        texts.chain([(id, self.definition.text.as_str())])
    }

    /// The id that one of the references names.
    #[must_use]
    pub fn id_of(&self, reference: &Reference) -> Option<i32> {
        let mut dependencies = self.dependencies.iter();
        let found = dependencies.find(|one| one.reference == *reference);
        found.map(|one| one.id)
    }

    /// The identity of the schema, given its normal form. Ids depend on it, so it never changes.
    pub(crate) fn fingerprint(&self, normal_form: &str) -> Fingerprint {
        let mut hash = Sha256::new();
        let mut add = |text: &str| {
            hash.update((text.len() as u64).to_be_bytes());
            hash.update(text);
        };
        add(self.definition.format.name());
        add(normal_form);
        let mut references: Vec<&Reference> = self.definition.references.iter().collect();
        references.sort();
        references.dedup();
        for reference in references {
            add(&reference.name);
            add(&reference.subject);
            add(&reference.version.to_string());
            add(&self.id_of(reference).unwrap_or(-1).to_string());
        }
        Fingerprint(hash.finalize().into())
    }
}

/// The SHA-256 of a schema's normal form and references.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint([u8; 32]);

impl Fingerprint {
    /// The ids that the schema may get, the preferred one first.
    pub(crate) fn ids(self) -> impl Iterator<Item = i32> {
        let [a, b, c, d, ..] = self.0;
        let first = i32::from_be_bytes([a, b, c, d]) & LOCAL_ID_MASK;
        (0..=LOCAL_ID_MASK).map(move |step| LOCAL_ID_MIN | ((first + step) & LOCAL_ID_MASK))
    }
}

/// Splits a serialised key or value into its schema id and the rest.
#[must_use]
pub fn split_prefix(bytes: &[u8]) -> Option<(i32, &[u8])> {
    let ([0, id @ ..], rest) = bytes.split_first_chunk::<5>()? else {
        return None;
    };
    Some((i32::from_be_bytes(*id), rest)).filter(|(id, _)| *id > 0)
}

/// Which versions a new one must read, and which must read it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Level {
    /// Nothing is checked.
    None,
    /// The new version reads the latest one's data.
    #[default]
    Backward,
    /// It reads the data of all versions.
    BackwardTransitive,
    /// The latest version reads the new one's data.
    Forward,
    /// All versions read it.
    ForwardTransitive,
    /// Backward and forward.
    Full,
    /// Both with all versions.
    FullTransitive,
}

impl Level {
    pub(crate) fn is_backward(self) -> bool {
        !matches!(self, Self::None | Self::Forward | Self::ForwardTransitive)
    }

    pub(crate) fn is_forward(self) -> bool {
        !matches!(self, Self::None | Self::Backward | Self::BackwardTransitive)
    }

    pub(crate) fn is_transitive(self) -> bool {
        !matches!(
            self,
            Self::None | Self::Backward | Self::Forward | Self::Full
        )
    }
}

/// What may be changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Everything.
    #[default]
    #[serde(rename = "READWRITE")]
    ReadWrite,
    /// Only the mode.
    #[serde(rename = "READONLY")]
    ReadOnly,
    /// As [`Self::ReadOnly`]; set globally, it overrides the modes of subjects.
    #[serde(rename = "READONLY_OVERRIDE")]
    ReadOnlyOverride,
    /// Registrations name their id and version, and are not checked for compatibility.
    #[serde(rename = "IMPORT")]
    Import,
}

/// Serialises a shared definition as its contents.
mod shared {
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::Definition;

    pub(super) fn serialize<S: Serializer>(
        definition: &Definition,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        definition.serialize(to)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(
        from: D,
    ) -> Result<Arc<Definition>, D::Error> {
        Definition::deserialize(from).map(Arc::new)
    }
}
