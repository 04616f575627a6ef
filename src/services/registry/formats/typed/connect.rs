//! The shape of the schema that Connect's `JsonConverter` embeds in each record.

use super::{Expansion, Kind, Logical, Member, Origin};
use crate::ValueError;
use crate::json::Json;

pub(super) fn kind(schema: &Json, expansion: &mut Expansion) -> Result<Kind, ValueError> {
    let base = match text(schema, "type") {
        "boolean" => Kind::Boolean,
        "int8" | "int16" | "int32" => Kind::Int,
        "int64" => Kind::Long,
        "float" | "float32" => Kind::Float,
        "double" | "float64" => Kind::Double,
        "string" => Kind::String,
        "bytes" => Kind::Binary,
        _ if expansion.enter(schema.offset) => {
            let kind = container(schema, expansion)?;
            expansion.leave();
            kind
        }
        _ => Kind::Json,
    };
    let parameter = |name: &str| text(schema.get("parameters")?, name).parse().ok();
    Ok(Logical::of_connect(text(schema, "name"), &base, &parameter).map_or(base, Kind::Logical))
}

fn container(schema: &Json, expansion: &mut Expansion) -> Result<Kind, ValueError> {
    let mut child = |name| {
        schema
            .get(name)
            .map_or(Ok(Kind::Json), |child| kind(child, expansion))
            .map(Box::new)
    };
    Ok(match text(schema, "type") {
        "array" => Kind::List(child("items")?),
        "map" if *child("keys")? == Kind::String => {
            Kind::Map(Box::new(Kind::String), child("values")?)
        }
        "struct" => {
            let mut members = Vec::new();
            for field in schema
                .get("fields")
                .and_then(Json::as_array)
                .unwrap_or_default()
            {
                let name = text(field, "field");
                expansion.add_field(name.len())?;
                members.push(Member::new(name, Origin::Named, kind(field, expansion)?));
            }
            members.push(Member::undeclared(Kind::Json));
            Kind::Struct(members)
        }
        _ => Kind::Json,
    })
}

fn text<'a>(json: &'a Json, name: &str) -> &'a str {
    json.get(name).and_then(Json::as_str).unwrap_or_default()
}
