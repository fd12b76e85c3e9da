//! The files that Confluent's serialisers import without registering them.

use prost_reflect::{DescriptorPool, FileDescriptor};

/// A file of `google/protobuf`, which the library contains.
pub(super) fn google(name: &str) -> Option<FileDescriptor> {
    DescriptorPool::global().get_file_by_name(name)
}

/// The messages and field numbers of another known file.
pub(super) fn text(name: &str) -> Option<String> {
    let body = match name {
        "confluent/meta.proto" => {
            let targets = ["File", "Message", "Field", "Enum", "EnumValue"];
            let names = ["file", "message", "field", "enum", "enum_value"];
            let extend = |(target, name): (&&str, &str)| {
                format!("extend google.protobuf.{target}Options {{ Meta {name}_meta = 1088; }}")
            };
            let extensions: String = targets.iter().zip(names).map(extend).collect();
            format!(
                "import \"google/protobuf/descriptor.proto\"; message Meta {{ string doc = 1; \
                 map<string, string> params = 2; repeated string tags = 3; }} {extensions}"
            )
        }
        "confluent/type/decimal.proto" | "confluent/types/decimal.proto" => {
            "message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }".to_owned()
        }
        _ => google_type(name.strip_prefix("google/type/")?)?.to_owned(),
    };
    let package = name
        .rsplit_once('/')?
        .0
        .replace("/types", "/type")
        .replace('/', ".");
    Some(format!("syntax = \"proto3\"; package {package}; {body}"))
}

fn google_type(name: &str) -> Option<&'static str> {
    Some(match name {
        "date.proto" => "message Date { int32 year = 1; int32 month = 2; int32 day = 3; }",
        "timeofday.proto" => {
            "message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }"
        }
        "latlng.proto" => "message LatLng { double latitude = 1; double longitude = 2; }",
        "money.proto" => {
            "message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }"
        }
        "decimal.proto" => "message Decimal { string value = 1; }",
        _ => return None,
    })
}
