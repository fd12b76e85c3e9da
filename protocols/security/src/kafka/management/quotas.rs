//! DescribeClientQuotas and AlterClientQuotas.

use std::collections::BTreeSet;

use kafka_lite::api::Response;
use kafka_lite::api::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, QuotaChange, QuotaChangeResult,
    QuotaOperation,
};
use kafka_lite::api::describe_client_quotas::{
    DescribeClientQuotasRequest, DescribeClientQuotasResponse, EntityPart, QuotaComponent,
    QuotaEntry, QuotaValue,
};
use kafka_lite::catalog::CatalogSnapshot;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;
use kafka_lite::primitive::{Float64, Text};

use super::{Edits, Fault, invalid, outcome};
use crate::quota::{Direction, Entity, Part, SPACE};
use crate::user::check_name;

const USER: &str = "user";
const CLIENT_ID: &str = "client-id";

/// An entity type of Kafka for which there are no quotas here. Its tools ask for it.
const IP: &str = "ip";

/// For example `user=ada client-id=(default)`.
pub(in crate::kafka) fn describe_entity(parts: &[EntityPart<'_>]) -> String {
    let part = |one: &EntityPart<'_>| {
        format!(
            "{}={}",
            one.entity_type,
            one.entity_name.as_deref().unwrap_or("(default)")
        )
    };
    parts.iter().map(part).collect::<Vec<_>>().join(" ")
}

pub(super) fn describe(
    body: &DescribeClientQuotasRequest<'_>,
    catalog: &CatalogSnapshot,
) -> Response<'static> {
    if let Err((code, message)) = check_filter(&body.components) {
        return refuse_description(code, Some(message.into()));
    }
    let is_selected = |entity: &Entity<'_>| {
        let parts = [
            (USER, entity.user),
            (CLIENT_ID, entity.client_id),
            (IP, Part::Absent),
        ];
        parts.into_iter().all(|(kind, part)| {
            let component = body.components.iter().find(|one| one.entity_type == kind);
            match component.map(|one| (one.match_type, one.name.as_deref())) {
                None => part == Part::Absent || !body.strict,
                Some((0, name)) => name.map(Part::Named) == Some(part),
                Some((1, _)) => part == Part::Default,
                Some(_) => part != Part::Absent,
            }
        })
    };
    let mut entries: Vec<QuotaEntry<'static>> = Vec::new();
    for (entity, direction, rate) in Entity::all(catalog).filter(|(one, ..)| is_selected(one)) {
        let entity = parts_of(entity);
        let value = QuotaValue {
            key: direction.name().into(),
            value: Float64::new(rate as f64),
        };
        match entries.last_mut() {
            Some(last) if last.entity == entity => last.values.push(value),
            Some(_) | None => entries.push(QuotaEntry {
                entity,
                values: vec![value],
            }),
        }
    }
    Response::DescribeClientQuotas(DescribeClientQuotasResponse {
        entries: Some(entries),
        ..DescribeClientQuotasResponse::default()
    })
}

fn check_filter(components: &[QuotaComponent<'_>]) -> Result<(), Fault> {
    let mut seen = BTreeSet::new();
    for one in components {
        if ![USER, CLIENT_ID, IP].contains(&&*one.entity_type) {
            return Err((
                ErrorCode::UnsupportedVersion,
                "Unsupported entity type".to_owned(),
            ));
        }
        let is_valid =
            (0..=2).contains(&one.match_type) && one.name.is_some() == (one.match_type == 0);
        if !is_valid || !seen.insert(&*one.entity_type) {
            return Err(invalid("Invalid or repeated filter component"));
        }
    }
    Ok(())
}

fn parts_of(entity: Entity<'_>) -> Vec<EntityPart<'static>> {
    let part = |(kind, part): (&'static str, Part<'_>)| {
        let entity_name = match part {
            Part::Absent => return None,
            Part::Default => None,
            Part::Named(name) => Some(name.to_owned().into()),
        };
        Some(EntityPart {
            entity_type: kind.into(),
            entity_name,
        })
    };
    [(USER, entity.user), (CLIENT_ID, entity.client_id)]
        .into_iter()
        .filter_map(part)
        .collect()
}

fn entity_of<'a>(parts: &'a [EntityPart<'_>]) -> Result<Entity<'a>, Fault> {
    let (mut user, mut client_id) = (Part::Absent, Part::Absent);
    for one in parts {
        let part = match &*one.entity_type {
            USER if user == Part::Absent => &mut user,
            CLIENT_ID if client_id == Part::Absent => &mut client_id,
            _ => {
                return Err(invalid(
                    "A quota is for a user, a client-id, or one of each",
                ));
            }
        };
        let name = one.entity_name.as_deref();
        name.map_or(Ok(()), check_name)
            .map_err(|reason| invalid(format!("The name {reason}")))?;
        *part = name.map_or(Part::Default, Part::Named);
    }
    match parts.is_empty() {
        true => Err(invalid("Invalid empty client quota entity")),
        false => Ok(Entity { user, client_id }),
    }
}

/// The direction of an operation and its new entry.
fn edit_of(operation: &QuotaOperation<'_>) -> Result<(Direction, Option<Vec<u8>>), Fault> {
    let direction = Direction::from_name(&operation.key);
    let direction = direction.ok_or_else(|| {
        invalid("The supported quotas are producer_byte_rate and consumer_byte_rate")
    })?;
    if operation.remove {
        return Ok((direction, None));
    }
    // Only a whole number in range is printed as digits that parse.
    let rate = operation
        .value
        .get()
        .to_string()
        .parse::<u64>()
        .ok()
        .filter(|rate| *rate > 0);
    let rate =
        rate.ok_or_else(|| invalid("A quota is a whole number of bytes per second above 0"))?;
    Ok((direction, Some(rate.to_be_bytes().to_vec())))
}

pub(super) fn alter<'a>(
    body: &'a AlterClientQuotasRequest<'_>,
    edits: &mut Edits<'_, '_>,
) -> Response<'static> {
    let mut seen: BTreeSet<Entity<'a>> = BTreeSet::new();
    let mut entries = Vec::new();
    for change in &body.entries {
        let planned = entity_of(&change.entity).and_then(|entity| {
            let values: Vec<_> = change.ops.iter().map(edit_of).collect::<Result<_, _>>()?;
            let directions: BTreeSet<Direction> =
                values.iter().map(|(one, _)| *one).collect_by_insert();
            if !seen.insert(entity) || directions.len() < values.len() {
                return Err(invalid("Duplicate entity or quota key"));
            }
            let mut values = values.into_iter().filter(|_| !body.validate_only);
            values
                .try_for_each(|(direction, value)| edits.set(SPACE, &entity.key(direction), value))
        });
        entries.push(result(change, outcome(planned)));
    }
    Response::AlterClientQuotas(AlterClientQuotasResponse {
        throttle_time_ms: 0,
        entries,
    })
}

fn result(
    change: &QuotaChange<'_>,
    (error_code, error_message): (ErrorCode, Option<Text<'static>>),
) -> QuotaChangeResult<'static> {
    let entity = change.entity.iter().map(|one| EntityPart {
        entity_type: one.entity_type.to_string().into(),
        entity_name: one.entity_name.as_ref().map(|name| name.to_string().into()),
    });
    QuotaChangeResult {
        error_code,
        error_message,
        entity: entity.collect(),
    }
}

pub(super) fn refuse_changes(
    body: &AlterClientQuotasRequest<'_>,
    code: ErrorCode,
) -> Response<'static> {
    Response::AlterClientQuotas(AlterClientQuotasResponse {
        throttle_time_ms: 0,
        entries: body
            .entries
            .iter()
            .map(|change| result(change, (code, None)))
            .collect(),
    })
}

pub(super) fn refuse_description(
    error_code: ErrorCode,
    error_message: Option<Text<'static>>,
) -> Response<'static> {
    Response::DescribeClientQuotas(DescribeClientQuotasResponse {
        throttle_time_ms: 0,
        error_code,
        error_message,
        entries: None,
    })
}
