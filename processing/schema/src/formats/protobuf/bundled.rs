//! The files that Confluent's serialisers import without registering them.

use prost_reflect::{DescriptorPool, FileDescriptor};

/// The file with Confluent's options.
pub(super) const META: &str = "confluent/meta.proto";

/// A file of `google/protobuf`, which the library contains.
pub(super) fn google(name: &str) -> Option<FileDescriptor> {
    DescriptorPool::global().get_file_by_name(name)
}

/// The messages and field numbers of another known file.
pub(super) fn text(name: &str) -> Option<String> {
    let body = match name {
        META => {
            let targets = ["File", "Message", "Field", "Enum", "EnumValue"];
            let names = ["file", "message", "field", "enum", "enum_value"];
            let extend = |(target, name): (&&str, &str)| {
                format!("extend google.protobuf.{target}Options {{ Meta {name}_meta = 1088; }}")
            };
            let extensions: String = targets.iter().zip(names).map(extend).collect();
            format!(
                "import \"google/protobuf/descriptor.proto\"; message Meta {{ string doc = 1; \
                 map<string, string> params = 2; repeated string tags = 3; \
                 repeated Rule rules = 4; }} message Rule {{ string name = 1; string doc = 2; \
                 string expr = 3; string sql = 4; }} {extensions}"
            )
        }
        "confluent/types/decimal.proto" => {
            "import public \"confluent/type/decimal.proto\";".to_owned()
        }
        "confluent/type/variant.proto" => {
            "message Variant { bytes metadata = 1; bytes value = 2; }".to_owned()
        }
        "confluent/type/decimal.proto" => {
            "message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }".to_owned()
        }
        _ => google_type(name.strip_prefix("google/type/")?)?,
    };
    let package = name
        .rsplit_once('/')?
        .0
        .replace("/types", "/type")
        .replace('/', ".");
    Some(format!("syntax = \"proto3\"; package {package}; {body}"))
}

/// A message whose fields, separated by commas, are numbered from 1.
fn message(name: &str, fields: &str, rest: &str) -> String {
    let fields = fields
        .split(", ")
        .zip(1..)
        .map(|(field, number)| format!("{field} = {number}; "));
    format!("message {name} {{ {}{rest} }}", fields.collect::<String>())
}

/// An enum whose values, separated by spaces, are numbered from 0.
fn enumeration(name: &str, values: &str) -> String {
    let values = values
        .split(' ')
        .zip(0..)
        .map(|(value, number)| format!("{value} = {number}; "));
    format!("enum {name} {{ {} }}", values.collect::<String>())
}

fn google_type(name: &str) -> Option<String> {
    const DATE: &str = "int32 year, int32 month, int32 day";
    const TIME: &str = "int32 hours, int32 minutes, int32 seconds, int32 nanos";
    let plain = |name, fields| message(name, fields, "");
    let import = |file| format!("import \"google/protobuf/{file}.proto\";");
    Some(match name.strip_suffix(".proto")? {
        "calendar_period" => enumeration(
            "CalendarPeriod",
            "CALENDAR_PERIOD_UNSPECIFIED DAY WEEK FORTNIGHT MONTH QUARTER HALF YEAR",
        ),
        "color" => {
            let fields = "float red, float green, float blue, google.protobuf.FloatValue alpha";
            import("wrappers") + &plain("Color", fields)
        }
        "date" => plain("Date", DATE),
        "datetime" => {
            let offset = "oneof time_offset { google.protobuf.Duration utc_offset = 8; \
                          TimeZone time_zone = 9; }";
            import("duration")
                + &message("DateTime", &format!("{DATE}, {TIME}"), offset)
                + &plain("TimeZone", "string id, string version")
        }
        "dayofweek" => enumeration(
            "DayOfWeek",
            "DAY_OF_WEEK_UNSPECIFIED MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY SUNDAY",
        ),
        "decimal" => plain("Decimal", "string value"),
        "expr" => plain(
            "Expr",
            "string expression, string title, string description, string location",
        ),
        "fraction" => plain("Fraction", "int64 numerator, int64 denominator"),
        "interval" => {
            let fields = "google.protobuf.Timestamp start_time, google.protobuf.Timestamp end_time";
            import("timestamp") + &plain("Interval", fields)
        }
        "latlng" => plain("LatLng", "double latitude, double longitude"),
        "localized_text" => plain("LocalizedText", "string text, string language_code"),
        "money" => plain("Money", "string currency_code, int64 units, int32 nanos"),
        "month" => enumeration(
            "Month",
            "MONTH_UNSPECIFIED JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER \
             OCTOBER NOVEMBER DECEMBER",
        ),
        "phone_number" => format!(
            "message PhoneNumber {{ {} oneof kind {{ string e164_number = 1; \
             ShortCode short_code = 2; }} string extension = 3; }}",
            plain("ShortCode", "string region_code, string number")
        ),
        "postal_address" => plain(
            "PostalAddress",
            "int32 revision, string region_code, string language_code, string postal_code, \
             string sorting_code, string administrative_area, string locality, \
             string sublocality, repeated string address_lines, repeated string recipients, \
             string organization",
        ),
        "quaternion" => plain("Quaternion", "double x, double y, double z, double w"),
        "timeofday" => plain("TimeOfDay", TIME),
        _ => return None,
    })
}
