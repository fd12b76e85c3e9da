//! Prints a file descriptor as `.proto` text. For a linked file this is its normal form.
//!
//! The descriptor is read as a dynamic message, which keeps custom options, and may be invalid: the
//! parser judges the text.
//!
//! A record names its message by its position among the nested types, where each map field has a
//! hidden entry type. The text keeps these positions.

use std::collections::BTreeMap;

use prost_reflect::{DynamicMessage, Kind, Value};

use crate::limits::{NESTING_MAX, SCHEMA_BYTES_MAX};

/// The scalar types by their number in `FieldDescriptorProto.Type`.
const SCALARS: [&str; 19] = [
    "", "double", "float", "int64", "uint64", "int32", "fixed64", "fixed32", "bool", "string", "",
    "", "bytes", "uint32", "", "sfixed32", "sfixed64", "sint32", "sint64",
];
const TYPE_STRING: i32 = 9;
const TYPE_GROUP: i32 = 10;
const TYPE_BYTES: i32 = 12;
const LABEL_REQUIRED: i32 = 2;
const LABEL_REPEATED: i32 = 3;

/// How map fields are printed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Maps {
    /// As `map<K, V>`.
    Short,
    /// With their entry types spelt out if a message follows one, for readers that count only the
    /// messages in the text.
    Countable,
}

/// A part of a descriptor.
#[derive(Clone, Copy)]
struct Node<'a>(&'a DynamicMessage);

impl<'a> Node<'a> {
    fn get(self, name: &str) -> Option<&'a Value> {
        let mut set = self.0.fields();
        set.find(|(field, _)| field.name() == name)
            .map(|(_, value)| value)
    }

    fn text(self, name: &str) -> &'a str {
        self.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    fn number(self, name: &str) -> Option<i32> {
        self.get(name)
            .and_then(|one| one.as_i32().or_else(|| one.as_enum_number()))
    }

    fn is(self, name: &str) -> bool {
        self.get(name).and_then(Value::as_bool).unwrap_or(false)
    }

    fn values(self, name: &str) -> &'a [Value] {
        self.get(name).and_then(Value::as_list).unwrap_or_default()
    }

    fn list(self, name: &str) -> impl Iterator<Item = Self> + use<'a> {
        self.values(name)
            .iter()
            .filter_map(Value::as_message)
            .map(Node)
    }

    fn options_node(self) -> Option<Self> {
        self.get("options").and_then(Value::as_message).map(Node)
    }

    /// Each option as `name = value`.
    fn options(self) -> Vec<String> {
        let Some(Node(options)) = self.options_node() else {
            return Vec::new();
        };
        let own = options
            .fields()
            .map(|(one, value)| (one.name().to_owned(), one.kind(), value));
        let custom = options
            .extensions()
            .map(|(one, value)| (format!("({})", one.full_name()), one.kind(), value));
        let mut printed = Vec::new();
        for (name, kind, value) in own
            .chain(custom)
            .filter(|one| one.0 != "uninterpreted_option")
        {
            for value in value
                .as_list()
                .unwrap_or_else(|| std::slice::from_ref(value))
            {
                printed.push(format!("{name} = {}", literal(&kind, value)));
            }
        }
        printed
    }
}

fn literal(kind: &Kind, value: &Value) -> String {
    let symbol = |number| Some(kind.as_enum()?.get_value(number)?.name().to_owned());
    match value {
        Value::EnumNumber(number) => symbol(*number).unwrap_or_else(|| number.to_string()),
        Value::String(text) => quoted(text.as_bytes()),
        Value::Bytes(bytes) => quoted(bytes),
        Value::Message(message) => braced(message),
        Value::Bool(value) => value.to_string(),
        Value::I32(number) => number.to_string(),
        Value::I64(number) => number.to_string(),
        Value::U32(number) => number.to_string(),
        Value::U64(number) => number.to_string(),
        Value::F32(number) => format!("{number:?}").to_lowercase(),
        Value::F64(number) => format!("{number:?}").to_lowercase(),
        Value::List(_) | Value::Map(_) => String::new(),
    }
}

/// A message in the text format, with the entries of maps sorted.
fn braced(message: &DynamicMessage) -> String {
    let own = message
        .fields()
        .map(|(one, value)| (one.name().to_owned(), one.kind(), value));
    let custom = message
        .extensions()
        .map(|(one, value)| (format!("[{}]", one.full_name()), one.kind(), value));
    let mut members = Vec::new();
    for (name, kind, value) in own.chain(custom) {
        if let Some((map, entry)) = value.as_map().zip(kind.as_message()) {
            let value_kind = entry.map_entry_value_field().kind();
            for (key, value) in map.iter().collect::<BTreeMap<_, _>>() {
                let (key, value) = (
                    literal(&kind, &key.clone().into()),
                    literal(&value_kind, value),
                );
                members.push(format!("{name}: {{ key: {key}, value: {value} }}"));
            }
            continue;
        }
        let values = value
            .as_list()
            .unwrap_or_else(|| std::slice::from_ref(value));
        members.extend(
            values
                .iter()
                .map(|value| format!("{name}: {}", literal(&kind, value))),
        );
    }
    format!("{{ {} }}", members.join(", "))
}

fn quoted(bytes: &[u8]) -> String {
    let escaped = bytes.iter().map(|byte| match byte {
        b'"' | b'\\' => format!("\\{}", char::from(*byte)),
        b' '..=b'~' => char::from(*byte).to_string(),
        _ => format!("\\{byte:03o}"),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

/// The `json_name` that a field has unless it sets one.
fn default_json_name(name: &str) -> String {
    let mut is_upper = false;
    let letters = name.chars().filter_map(|letter| {
        let was_upper = std::mem::replace(&mut is_upper, letter == '_');
        (!is_upper).then(|| {
            if was_upper {
                letter.to_ascii_uppercase()
            } else {
                letter
            }
        })
    });
    letters.collect()
}

fn bracketed(options: &[String]) -> String {
    if options.is_empty() {
        return String::new();
    }
    format!(" [{}]", options.join(", "))
}

pub(super) fn file(descriptor: &DynamicMessage, maps: Maps) -> Result<String, String> {
    let file = Node(descriptor);
    let syntax = Some(file.text("syntax"))
        .filter(|one| !one.is_empty())
        .unwrap_or("proto2");
    if !matches!(syntax, "proto2" | "proto3") {
        return Err("only the syntaxes proto2 and proto3 are supported".to_owned());
    }
    let mut printer = Printer {
        text: String::new(),
        depth: 0,
        maps,
        is_proto3: syntax == "proto3",
    };
    printer.line(&format!("syntax = \"{syntax}\";"))?;
    if !file.text("package").is_empty() {
        printer.line(&format!("package {};", file.text("package")))?;
    }
    let public: Vec<i32> = file
        .values("public_dependency")
        .iter()
        .filter_map(Value::as_i32)
        .take(256)
        .collect();
    let imports = (0..).zip(file.values("dependency")).map(|(index, name)| {
        let modifier = if public.contains(&index) {
            "public "
        } else {
            ""
        };
        format!(
            "import {modifier}{};",
            quoted(name.as_str().unwrap_or_default().as_bytes())
        )
    });
    let mut imports: Vec<String> = imports.collect();
    imports.sort();
    imports.iter().try_for_each(|import| printer.line(import))?;
    printer.options(file)?;
    printer.messages(file.list("message_type"))?;
    printer.types(file)?;
    for service in file.list("service") {
        printer.service(service)?;
    }
    Ok(printer.text)
}

struct Printer {
    text: String,
    depth: usize,
    maps: Maps,
    is_proto3: bool,
}

type Printed = Result<(), String>;

impl Printer {
    fn line(&mut self, line: &str) -> Printed {
        if self.depth > NESTING_MAX || self.text.len() > 8 * SCHEMA_BYTES_MAX {
            return Err("it is too large or too deeply nested".to_owned());
        }
        self.text.extend([&"  ".repeat(self.depth), line, "\n"]);
        Ok(())
    }

    fn block(&mut self, head: &str, body: impl FnOnce(&mut Self) -> Printed) -> Printed {
        self.line(&format!("{head} {{"))?;
        self.depth += 1;
        body(self)?;
        self.depth -= 1;
        self.line("}")
    }

    fn options(&mut self, node: Node<'_>) -> Printed {
        node.options()
            .iter()
            .try_for_each(|option| self.line(&format!("option {option};")))
    }

    fn messages<'a>(&mut self, messages: impl Iterator<Item = Node<'a>>) -> Printed {
        for message in messages {
            self.block(&format!("message {}", message.text("name")), |printer| {
                printer.message(message)
            })?;
        }
        Ok(())
    }

    /// By the name of each field that is printed as `map<K, V>`, its entry type. They are either
    /// all entry types of the message or none.
    fn short_maps<'a>(&self, message: Node<'a>) -> BTreeMap<&'a str, Node<'a>> {
        let nested = || message.list("nested_type");
        let entries = nested().filter(|one| is_map_entry(*one));
        let entries: BTreeMap<&str, Node<'_>> =
            entries.map(|one| (one.text("name"), one)).collect();
        let (mut maps, mut unused) = (BTreeMap::new(), entries.clone());
        for field in message
            .list("field")
            .filter(|one| one.number("label") == Some(LABEL_REPEATED))
        {
            let mut path = field.text("type_name").rsplit('.');
            if let Some(entry) = path.next().and_then(|name| entries.get(name))
                && path.next().is_none_or(|one| one == message.text("name"))
            {
                unused.remove(entry.text("name"));
                maps.insert(field.text("name"), *entry);
            }
        }
        let is_one_each = unused.is_empty() && maps.len() == entries.len();
        if !is_one_each || (self.maps == Maps::Countable && !nested().map(is_map_entry).is_sorted())
        {
            maps.clear();
        }
        maps
    }

    /// The enums and extensions in a file or message.
    fn types(&mut self, scope: Node<'_>) -> Printed {
        let fields = scope.list("field").chain(scope.list("extension"));
        let groups = fields.filter(|field| field.number("type") == Some(TYPE_GROUP));
        if groups.count() > 0 {
            return Err("groups are not supported; use a nested message".to_owned());
        }
        for one in scope.list("enum_type") {
            self.block(&format!("enum {}", one.text("name")), |printer| {
                printer.enumeration(one)
            })?;
        }
        for field in scope.list("extension") {
            let head = format!("extend {}", field.text("extendee"));
            self.block(&head, |printer| printer.field(field, None))?;
        }
        Ok(())
    }

    fn message(&mut self, message: Node<'_>) -> Printed {
        self.options(message)?;
        self.reserved(message, 1)?;
        for range in message.list("extension_range") {
            self.line(&format!(
                "extensions {}{};",
                span(range, 1),
                bracketed(&range.options())
            ))?;
        }
        let (maps, mut nested) = (self.short_maps(message), message.list("nested_type"));
        let mut oneofs: BTreeMap<i32, Vec<Node<'_>>> = BTreeMap::new();
        for field in message.list("field") {
            if let Some(index) = field
                .number("oneof_index")
                .filter(|_| !field.is("proto3_optional"))
            {
                oneofs.entry(index).or_default().push(field);
                continue;
            }
            let entry = maps.get(field.text("name")).copied();
            if entry.is_some() {
                // This also takes the next entry type, whose position the field gets.
                self.messages(nested.by_ref().take_while(|one| !is_map_entry(*one)))?;
            }
            self.field(field, entry)?;
        }
        for (index, oneof) in (0..).zip(message.list("oneof_decl")) {
            if let Some(fields) = oneofs.remove(&index) {
                self.block(&format!("oneof {}", oneof.text("name")), |printer| {
                    printer.options(oneof)?;
                    fields
                        .iter()
                        .try_for_each(|field| printer.field(*field, None))
                })?;
            }
        }
        if !oneofs.is_empty() {
            return Err(format!(
                "a field of {} is in a oneof that does not exist",
                message.text("name")
            ));
        }
        self.messages(nested)?;
        self.types(message)
    }

    fn field(&mut self, field: Node<'_>, map_entry: Option<Node<'_>>) -> Printed {
        let (name, mut options) = (field.text("name"), field.options());
        let label = match field.number("label") {
            Some(LABEL_REPEATED) => "repeated ",
            Some(LABEL_REQUIRED) => "required ",
            _ if field.is("proto3_optional") => "optional ",
            _ if self.is_proto3 || field.get("oneof_index").is_some() => "",
            _ => "optional ",
        };
        let kind = map_entry.map_or_else(
            || format!("{label}{}", type_name(field)),
            |entry| {
                format!(
                    "map<{}>",
                    entry
                        .list("field")
                        .take(3)
                        .map(type_name)
                        .collect::<Vec<_>>()
                        .join(", ")
                )
            },
        );
        if let Some(default) = field.get("default_value").and_then(Value::as_str) {
            options.push(match field.number("type") {
                Some(TYPE_STRING) => format!("default = {}", quoted(default.as_bytes())),
                Some(TYPE_BYTES) => format!("default = \"{default}\""),
                _ => format!("default = {default}"),
            });
        }
        let json_name = field.text("json_name");
        if !json_name.is_empty() && json_name != default_json_name(name) {
            options.push(format!("json_name = {}", quoted(json_name.as_bytes())));
        }
        let number = field.number("number").unwrap_or(0);
        self.line(&format!("{kind} {name} = {number}{};", bracketed(&options)))
    }

    fn enumeration(&mut self, enumeration: Node<'_>) -> Printed {
        self.options(enumeration)?;
        self.reserved(enumeration, 0)?;
        enumeration.list("value").try_for_each(|value| {
            let (name, number) = (value.text("name"), value.number("number").unwrap_or(0));
            self.line(&format!(
                "{name} = {number}{};",
                bracketed(&value.options())
            ))
        })
    }

    /// A message's ranges exclude their end (`excluded` is 1), and an enum's include it.
    fn reserved(&mut self, node: Node<'_>, excluded: i32) -> Printed {
        for range in node.list("reserved_range") {
            self.line(&format!("reserved {};", span(range, excluded)))?;
        }
        let mut names = node
            .values("reserved_name")
            .iter()
            .filter_map(Value::as_str);
        names.try_for_each(|name| self.line(&format!("reserved {};", quoted(name.as_bytes()))))
    }

    fn service(&mut self, service: Node<'_>) -> Printed {
        self.block(&format!("service {}", service.text("name")), |printer| {
            printer.options(service)?;
            service.list("method").try_for_each(|method| {
                let side = |streaming, name| {
                    format!(
                        "({}{})",
                        if method.is(streaming) { "stream " } else { "" },
                        method.text(name)
                    )
                };
                let (input, output) = (
                    side("client_streaming", "input_type"),
                    side("server_streaming", "output_type"),
                );
                let head = format!("rpc {}{input} returns {output}", method.text("name"));
                printer.block(&head, |printer| printer.options(method))
            })
        })
    }
}

fn is_map_entry(message: Node<'_>) -> bool {
    message
        .options_node()
        .is_some_and(|options| options.is("map_entry"))
}

fn type_name(field: Node<'_>) -> &str {
    let index = field
        .number("type")
        .and_then(|number| usize::try_from(number).ok());
    let scalar = index
        .and_then(|index| SCALARS.get(index))
        .filter(|name| !name.is_empty());
    scalar.copied().unwrap_or_else(|| field.text("type_name"))
}

fn span(range: Node<'_>, excluded: i32) -> String {
    let end = range.number("end").unwrap_or(0).saturating_sub(excluded);
    format!("{} to {end}", range.number("start").unwrap_or(0))
}
