//! The shape of an Avro schema, and decoding to typed values that borrow from the payload.

use super::Decoder;
use crate::ValueError;
use crate::avro::{Logical as Declared, Schema, Shape, Type, TypeId};
use crate::json::Json;
use crate::typed::{Budget, Expansion, Kind, Logical, Member, Mismatch, Origin, Value};

impl Schema {
    pub(crate) fn kind(&self) -> Result<Kind, ValueError> {
        Expansion::run(|expansion| self.kind_of(self.root, expansion))
    }

    /// `kind` is the result of [`Self::kind`].
    pub(crate) fn decode_typed<'a>(
        &self,
        kind: &Kind,
        payload: &'a [u8],
    ) -> Result<Value<'a>, Mismatch> {
        if self.is_bare_bytes() {
            return Ok(Value::Bytes(payload.into()));
        }
        let mut reader = Reader {
            input: Decoder {
                schema: self,
                data: crate::avro::binary::Reader(payload),
                steps: 0,
                out: None,
            },
            budget: Budget::default(),
        };
        let value = reader.value(self.root, kind)?;
        match reader.input.data.0.len() {
            0 => Ok(value),
            count => Err(format!("trailing bytes after the value: {count}").into()),
        }
    }

    fn is_null(&self, id: TypeId) -> bool {
        matches!(self.get(id).shape, Shape::Null)
    }

    fn kind_of(&self, id: TypeId, expansion: &mut Expansion) -> Result<Kind, ValueError> {
        let found = self.get(id);
        if let Shape::Union(branches) = &found.shape {
            let mut others = branches.iter().filter(|branch| !self.is_null(**branch));
            if let (only, None) = (others.next(), others.next()) {
                return only.map_or(Ok(Kind::Null), |only| self.kind_of(*only, expansion));
            }
        }
        let base = match (&found.shape, found.logical) {
            (_, Some(Declared::Duration)) => {
                let part = |name| Member::new(name, Origin::Named, Kind::Long);
                return Ok(Kind::Struct(
                    crate::avro::logical::DURATION_PARTS.map(part).into(),
                ));
            }
            (_, Some(Declared::Uuid)) => return Ok(Kind::String),
            (Shape::Null, _) => Kind::Null,
            (Shape::Boolean, _) => Kind::Boolean,
            (Shape::Int, _) => Kind::Int,
            (Shape::Long, _) => Kind::Long,
            (Shape::Float, _) => Kind::Float,
            (Shape::Double, _) => Kind::Double,
            (Shape::String | Shape::Enum { .. }, _) => Kind::String,
            (Shape::Bytes | Shape::Fixed(_), _) => Kind::Binary,
            (shape, _) if expansion.enter(id) => {
                let kind = self.container(shape, expansion)?;
                expansion.leave();
                kind
            }
            _ => Kind::Json,
        };
        Ok(logical(found, &base).map_or(base, Kind::Logical))
    }

    fn container(&self, shape: &Shape, expansion: &mut Expansion) -> Result<Kind, ValueError> {
        let mut member = |name: &str, aliases: Vec<String>, origin, id| {
            expansion.add_field(
                name.len()
                    + aliases
                        .iter()
                        .map(|alias| alias.len() + size_of::<String>())
                        .sum::<usize>(),
            )?;
            Ok::<_, ValueError>(Member {
                aliases,
                ..Member::new(name, origin, self.kind_of(id, expansion)?)
            })
        };
        let mut members = Vec::new();
        Ok(match shape {
            Shape::Array(items) => Kind::List(Box::new(self.kind_of(*items, expansion)?)),
            Shape::Map(values) => Kind::Map(
                Box::new(Kind::String),
                Box::new(self.kind_of(*values, expansion)?),
            ),
            Shape::Record { fields, .. } => {
                for field in fields {
                    members.push(member(
                        &field.name,
                        field.aliases.clone(),
                        Origin::Named,
                        field.type_id,
                    )?);
                }
                Kind::Struct(members)
            }
            Shape::Union(branches) => {
                let simple_name = |id: TypeId| {
                    self.get(id)
                        .branch_name()
                        .rsplit('.')
                        .next()
                        .unwrap_or_default()
                };
                for &id in branches {
                    let (branch, simple) = (self.get(id), simple_name(id));
                    let is_ambiguous = branches
                        .iter()
                        .any(|other| *other != id && simple_name(*other) == simple);
                    let aliases = branch.named.iter().flat_map(|named| &named.aliases);
                    let mut aliases: Vec<_> =
                        aliases.map(|alias| alias.simple().to_owned()).collect();
                    aliases.push(branch.branch_name().to_owned());
                    let name = if is_ambiguous {
                        branch.branch_name()
                    } else {
                        simple
                    };
                    members.push(member(name, aliases, Origin::Branch, id)?);
                }
                Kind::Union(members)
            }
            _ => Kind::Json,
        })
    }
}

fn logical(found: &Type, base: &Kind) -> Option<Logical> {
    let property = |name: &str| {
        found
            .properties
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, json)| json)
    };
    let parameter = |name: &str| {
        property("connect.parameters")?
            .get(name)?
            .as_str()?
            .parse()
            .ok()
    };
    let name = property("connect.name")
        .and_then(Json::as_str)
        .unwrap_or(found.branch_name());
    // Connect's name takes precedence, because its converter declares 64 digits for a decimal of unknown precision.
    if let Some(logical) = Logical::of_connect(name, base, &parameter) {
        return Some(logical);
    }
    if *base == Kind::Binary
        && property("logicalType").and_then(Json::as_str) == Some("big-decimal")
    {
        return Some(Logical::BigDecimal);
    }
    Some(match found.logical? {
        Declared::Decimal { precision, scale } => Logical::decimal(Some(precision), scale),
        Declared::Date => Logical::Date,
        Declared::Time(digits) => Logical::Time(digits),
        Declared::Timestamp(digits) => Logical::Timestamp(digits),
        Declared::LocalTimestamp(digits) => Logical::LocalTimestamp(digits),
        Declared::Uuid | Declared::Duration => return None,
    })
}

struct Reader<'s, 'a> {
    input: Decoder<'s, 'a>,
    budget: Budget,
}

impl<'a> Reader<'_, 'a> {
    fn value(&mut self, id: TypeId, kind: &Kind) -> Result<Value<'a>, Mismatch> {
        let input = &mut self.input;
        let found = input.schema.get(id);
        Ok(match (&found.shape, kind) {
            (Shape::Null, _) => Value::Null,
            (Shape::Union(branches), _) => return self.union(branches, kind),
            (_, Kind::Json) => return self.json(id),
            (Shape::Boolean, _) => match input.data.fixed()? {
                [byte @ (0 | 1)] => Value::Boolean(byte == 1),
                [other] => return Err(format!("invalid boolean: {other}").into()),
            },
            (Shape::Int, _) => Value::Int(
                input
                    .data
                    .long()?
                    .try_into()
                    .map_err(|_| "the value is out of range for an int")?,
            ),
            (Shape::Long, _) => Value::Long(input.data.long()?),
            (Shape::Float, _) => Value::Float(f32::from_le_bytes(input.data.fixed()?)),
            (Shape::Double, _) => Value::Double(f64::from_le_bytes(input.data.fixed()?)),
            (Shape::String, _) => Value::Bytes(input.string()?.into()),
            (Shape::Bytes, _) => Value::Bytes(input.data.bytes()?.into()),
            (Shape::Fixed(size), _) => return self.fixed(*size, found.logical),
            (Shape::Enum { symbols, .. }, _) => {
                self.budget.text(input.choice(symbols, "enum")?.clone())?
            }
            (Shape::Record { fields, .. }, Kind::Struct(members)) => {
                self.budget.spend(fields.len())?;
                let mut values = Vec::with_capacity(fields.len());
                for (field, member) in fields.iter().zip(members) {
                    values.push(
                        self.value(field.type_id, &member.kind)
                            .map_err(|error| error.in_field(&field.name))?,
                    );
                }
                Value::Struct(values)
            }
            // Debezium's `VariableScaleDecimal`
            (Shape::Record { fields, .. }, Kind::Logical(_)) => {
                self.budget.spend(fields.len())?;
                let values = fields
                    .iter()
                    .map(|field| self.value(field.type_id, &Kind::Null));
                Value::Struct(values.collect::<Result<_, _>>()?)
            }
            (Shape::Array(id), Kind::List(element)) => {
                let mut items = Vec::new();
                while let count @ 1.. = self.block(1)? {
                    items.reserve(count.min(self.input.data.0.len()));
                    for _ in 0..count {
                        items.push(
                            self.value(*id, element)
                                .map_err(|error| error.in_item(items.len()))?,
                        );
                    }
                }
                Value::List(items)
            }
            (Shape::Map(id), Kind::Map(_, element)) => return self.map(*id, element),
            _ => return self.json(id),
        })
    }

    fn union(&mut self, branches: &[TypeId], kind: &Kind) -> Result<Value<'a>, Mismatch> {
        let chosen = *self.input.choice(branches, "union")?;
        match kind {
            Kind::Union(members) if !self.input.schema.is_null(chosen) => {
                self.budget.spend(members.len())?;
                let mut values = vec![Value::Null; members.len()];
                let mut slots = branches.iter().zip(members.iter().zip(&mut values));
                if let Some((_, (member, slot))) = slots.find(|(id, _)| **id == chosen) {
                    *slot = self.value(chosen, &member.kind)?;
                }
                Ok(Value::Struct(values))
            }
            _ => self.value(chosen, kind),
        }
    }

    fn map(&mut self, id: TypeId, element: &Kind) -> Result<Value<'a>, Mismatch> {
        let mut entries = Vec::new();
        while let count @ 1.. = self.block(2)? {
            for _ in 0..count {
                let key = self.input.string()?;
                let value = self
                    .value(id, element)
                    .map_err(|error| error.in_field(&String::from_utf8_lossy(key)))?;
                entries.push((Value::Bytes(key.into()), value));
            }
        }
        Ok(Value::Map(entries))
    }

    fn fixed(&mut self, size: usize, declared: Option<Declared>) -> Result<Value<'a>, Mismatch> {
        let bytes = self.input.data.take(size)?;
        Ok(match declared {
            Some(Declared::Uuid) => self
                .budget
                .text(Declared::Uuid.format_bytes(bytes).replace('"', ""))?,
            Some(Declared::Duration) => {
                let parts = bytes.as_chunks().0.iter();
                Value::Struct(
                    parts
                        .map(|part| Value::Long(u32::from_le_bytes(*part).into()))
                        .collect(),
                )
            }
            _ => Value::Bytes(bytes.into()),
        })
    }

    /// The number of items in the next block of an array or map.
    fn block(&mut self, values_per_item: usize) -> Result<usize, Mismatch> {
        let count = usize::try_from(self.input.data.block()?.0).unwrap_or(usize::MAX);
        self.budget.spend(count.saturating_mul(values_per_item))?;
        Ok(count)
    }

    fn json(&mut self, id: TypeId) -> Result<Value<'a>, Mismatch> {
        self.input.out = Some(String::new());
        self.input.value(id, 0)?;
        self.budget.text(self.input.out.take().unwrap_or_default())
    }
}
