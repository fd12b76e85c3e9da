//! The messages of `sparkplug_b.proto`. Each function names the fields by their numbers.

use crate::birth::Birth;
use crate::json::{Json, Written};
use crate::limits::COLUMNS_MAX;
use crate::value::{put_bytes, put_scalar, put_type};
use crate::wire::{Field, Message};
use crate::{Error, Topic};

/// The field of a payload and of a template that holds its metrics.
pub(crate) const METRICS: usize = 2;

/// What [`to_json`] has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Decoded {
    /// Metrics that have only an alias, which the birth does not name.
    pub unresolved_count: usize,
}

/// Replaces the content of `out` with the JSON of a message, of at most `bytes_max`. `birth` gives
/// the names and types that its metrics leave out.
///
/// # Errors
/// [`Error`].
pub fn to_json(
    topic: &Topic<'_>,
    payload: &[u8],
    birth: Option<&Birth>,
    out: &mut Vec<u8>,
    bytes_max: usize,
) -> Result<Decoded, Error> {
    let (payload, mut decoded) = (Message(payload), Decoded::default());
    let [_, timestamp, _, sequence, uuid, body] = payload.fields()?;
    Json::new(out, bytes_max).object(|json| {
        if !topic.prefix.is_empty() {
            json.name("prefix")?.value(topic.prefix)?;
        }
        json.name("group")?.value(topic.group)?;
        json.name("type")?.value(topic.kind)?;
        json.name("node")?.value(topic.node)?;
        put_text(
            json,
            "device",
            topic.device.map(|name| Field::Bytes(name.as_bytes())),
        )?;
        put_number(json, "timestamp", timestamp)?;
        put_number(json, "seq", sequence)?;
        put_text(json, "uuid", uuid)?;
        if let Some(body) = body {
            json.name("body")?.base64(body.bytes()?)?;
        }
        json.name("metrics")?
            .array(payload.repeated(METRICS), |json, metric| {
                put_metric(json, metric.message()?, (birth, ""), &mut decoded)
            })
    })?;
    Ok(decoded)
}

/// The beginning of a payload without the field that is cut off, if one is.
#[must_use]
pub fn whole_fields(beginning: &[u8]) -> &[u8] {
    let (mut message, mut rest_bytes) = (Message(beginning), beginning.len());
    while let Ok(Some(_)) = message.next_field() {
        rest_bytes = message.0.len();
    }
    beginning.split_at(beginning.len() - rest_bytes).0
}

fn put_number(json: &mut Json<'_>, name: &str, field: Option<Field<'_>>) -> Written {
    field.map_or(Ok(()), |field| json.name(name)?.value(&field.number()?))
}

fn put_flag(json: &mut Json<'_>, name: &str, field: Option<Field<'_>>) -> Written {
    field.map_or(Ok(()), |field| {
        json.name(name)?.value(&(field.number()? != 0))
    })
}

fn put_text(json: &mut Json<'_>, name: &str, field: Option<Field<'_>>) -> Written {
    field.map_or(Ok(()), |field| json.name(name)?.text(field.bytes()?))
}

/// Writes the type if there is one, and returns it; 0 is `Unknown`.
fn put_typed(json: &mut Json<'_>, name: &str, data_type: Option<u64>) -> Result<u64, Error> {
    if let Some(data_type) = data_type {
        put_type(json.name(name)?, data_type)?;
    }
    Ok(data_type.unwrap_or(0))
}

pub(crate) fn number(field: Option<Field<'_>>) -> Result<Option<u64>, Error> {
    field.map(Field::number).transpose()
}

/// The birth, and the path of the template that a metric is a member of.
type Scope<'a> = (Option<&'a Birth>, &'a str);

fn put_metric(
    json: &mut Json<'_>,
    metric: Message<'_>,
    (birth, parent): Scope<'_>,
    decoded: &mut Decoded,
) -> Written {
    let [
        _,
        name,
        alias,
        timestamp,
        data_type,
        is_historical,
        is_transient,
        is_null,
        metadata,
        properties,
        scalars @ ..,
        bytes,
        data_set,
        template,
    ] = metric.fields::<19>()?;
    let own_name = name
        .map(Field::bytes)
        .transpose()?
        .filter(|name| !name.is_empty());
    let own_name = own_name.map(String::from_utf8_lossy);
    let declared = match (birth, &own_name, number(alias)?) {
        (Some(birth), Some(name), _) => birth.by_name(parent, name),
        (Some(birth), None, Some(alias)) => birth.by_alias(alias),
        (None, ..) | (_, None, None) => None,
    };
    let name = own_name
        .as_deref()
        .or_else(|| declared.map(|one| one.name()));
    decoded.unresolved_count += usize::from(name.is_none() && alias.is_some());
    let data_type = number(data_type)?.filter(|number| *number != 0);
    json.object(|json| {
        put_text(json, "name", name.map(|name| Field::Bytes(name.as_bytes())))?;
        put_number(json, "alias", alias)?;
        put_number(json, "timestamp", timestamp)?;
        let data_type = put_typed(json, "dataType", data_type.or_else(|| declared?.data_type))?;
        put_flag(json, "isHistorical", is_historical)?;
        put_flag(json, "isTransient", is_transient)?;
        if let Some(metadata) = metadata {
            put_metadata(json.name("metaData")?, metadata.message()?)?;
        }
        if let Some(properties) = properties {
            put_properties(json.name("properties")?, properties.message()?)?;
        }
        let json = json.name("value")?;
        match (bytes, data_set, template) {
            _ if number(is_null)?.unwrap_or(0) != 0 => json.value(&()),
            (Some(bytes), ..) => put_bytes(json, bytes.bytes()?, data_type),
            (_, Some(data_set), _) => put_data_set(json, data_set.message()?),
            (.., Some(template)) => {
                let path = declared.map(|one| one.path.as_ref());
                let scope = (birth.filter(|_| path.is_some()), path.unwrap_or_default());
                put_template(json, template.message()?, scope, decoded)
            }
            (None, None, None) => put_scalar(json, scalars, data_type),
        }
    })
}

fn put_metadata(json: &mut Json<'_>, metadata: Message<'_>) -> Written {
    let [
        _,
        is_multi_part,
        content_type,
        size,
        sequence,
        file_name,
        file_type,
        md5,
        description,
    ] = metadata.fields()?;
    json.object(|json| {
        put_flag(json, "isMultiPart", is_multi_part)?;
        put_text(json, "contentType", content_type)?;
        put_number(json, "size", size)?;
        put_number(json, "seq", sequence)?;
        put_text(json, "fileName", file_name)?;
        put_text(json, "fileType", file_type)?;
        put_text(json, "md5", md5)?;
        put_text(json, "description", description)
    })
}

fn put_properties(json: &mut Json<'_>, set: Message<'_>) -> Written {
    set.fields::<0>()?;
    if set.repeated(1).count() != set.repeated(2).count() {
        return Err(Error::Malformed(
            "a property set has not one value for each key",
        ));
    }
    json.object(|json| {
        (set.repeated(1).zip(set.repeated(2)))
            .try_for_each(|(key, value)| put_property(json.name(key.bytes()?)?, value.message()?))
    })
}

fn put_property(json: &mut Json<'_>, property: Message<'_>) -> Written {
    let [_, data_type, is_null, scalars @ .., set, list] = property.fields::<11>()?;
    json.object(|json| {
        let data_type = put_typed(json, "type", number(data_type)?)?;
        let json = json.name("value")?;
        match (set, list) {
            _ if number(is_null)?.unwrap_or(0) != 0 => json.value(&()),
            (Some(set), _) => put_properties(json, set.message()?),
            (_, Some(list)) => {
                list.message()?.fields::<0>()?;
                json.array(list.message()?.repeated(1), |json, set| {
                    put_properties(json, set.message()?)
                })
            }
            (None, None) => put_scalar(json, scalars, data_type),
        }
    })
}

fn put_template(
    json: &mut Json<'_>,
    template: Message<'_>,
    scope: Scope<'_>,
    decoded: &mut Decoded,
) -> Written {
    let [_, version, _, _, reference, is_definition] = template.fields()?;
    json.object(|json| {
        put_text(json, "version", version)?;
        put_text(json, "templateRef", reference)?;
        put_flag(json, "isDefinition", is_definition)?;
        json.name("parameters")?
            .array(template.repeated(3), |json, parameter| {
                let [_, name, data_type, scalars @ ..] = parameter.message()?.fields::<9>()?;
                json.object(|json| {
                    put_text(json, "name", name)?;
                    let data_type = put_typed(json, "type", number(data_type)?)?;
                    put_scalar(json.name("value")?, scalars, data_type)
                })
            })?;
        json.name("metrics")?
            .array(template.repeated(METRICS), |json, metric| {
                put_metric(json, metric.message()?, scope, decoded)
            })
    })
}

fn put_data_set(json: &mut Json<'_>, set: Message<'_>) -> Written {
    let [_, column_count] = set.fields()?;
    let types = column_types(set)?;
    json.object(|json| {
        put_number(json, "numberOfColumns", column_count)?;
        json.name("columnNames")?
            .array(set.repeated(2), |json, name| json.text(name.bytes()?))?;
        json.name("types")?.array(types.iter().copied(), put_type)?;
        json.name("rows")?.array(set.repeated(4), |json, row| {
            row.message()?.fields::<0>()?;
            json.array(
                row.message()?.repeated(1).enumerate(),
                |json, (column, element)| {
                    let [_, scalars @ ..] = element.message()?.fields::<7>()?;
                    put_scalar(json, scalars, types.get(column).copied().unwrap_or(0))
                },
            )
        })
    })
}

/// Encoders may pack the numbers or not.
fn column_types(set: Message<'_>) -> Result<Vec<u64>, Error> {
    let mut types = Vec::new();
    let mut add = |data_type| {
        types.push(data_type);
        (types.len() <= COLUMNS_MAX)
            .then_some(())
            .ok_or(Error::Malformed("a data set has too many columns"))
    };
    for field in set.repeated(3) {
        let Ok(mut packed) = field.message() else {
            add(field.number()?)?;
            continue;
        };
        while !packed.0.is_empty() {
            add(packed.varint()?)?;
        }
    }
    Ok(types)
}
