//! Generated schemas and rows, read back under the same schema and under an evolved one.

use proptest::prelude::{any, prop_assert_eq, proptest};

use super::*;

struct Generator {
    state: u64,
    last_id: i32,
}

impl Generator {
    fn below(&mut self, limit: u32) -> u32 {
        self.state = self.state.wrapping_mul(6364136223846793005).wrapping_add(1);
        (self.state >> 32) as u32 % limit
    }

    fn fields(&mut self, depth: u32) -> Vec<Field> {
        (0..=self.below(3)).map(|_| self.field(depth)).collect()
    }

    fn field(&mut self, depth: u32) -> Field {
        let kind = match self.below(if depth == 0 { 14 } else { 36 }) {
            0 => Type::Boolean,
            1 => Type::Int,
            2 => Type::Long,
            3 => Type::Float,
            4 => Type::Double,
            5 => Type::Decimal {
                precision: 1 + self.below(38),
                scale: self.below(2),
            },
            6 => Type::Date,
            7 => Type::Time,
            8 => Type::Timestamp,
            9 => Type::Timestamptz,
            10 => Type::String,
            11 => Type::Uuid,
            12 => Type::Fixed(1 + self.below(9)),
            13 => Type::Binary,
            14..24 => Type::Struct(self.fields(depth - 1)),
            24..32 => Type::List(self.field(depth - 1).into()),
            _ => {
                let key = Field {
                    required: true,
                    ..self.field(depth - 1)
                };
                Type::Map(key.into(), self.field(depth - 1).into())
            }
        };
        self.last_id += 1;
        Field {
            required: self.below(3) == 0,
            ..Field::optional(self.last_id, &format!("f{}", self.last_id), kind)
        }
    }

    fn row(&mut self, fields: &[Field]) -> Row {
        fields.iter().map(|field| self.value(field)).collect()
    }

    fn value(&mut self, field: &Field) -> Value<'static> {
        let (bits, count) = (self.below(u32::MAX), self.below(4) as usize);
        match &field.kind {
            _ if !field.required && self.below(4) == 0 => Value::Null,
            Type::Boolean => Value::Boolean(count < 2),
            Type::Int | Type::Date => Value::Int(bits as i32),
            Type::Long | Type::Time | Type::Timestamp | Type::Timestamptz => {
                Value::Long(self.state as i64)
            }
            Type::Float => Value::Float(f32::from_bits(bits)),
            Type::Double => Value::Double(f64::from_bits(self.state)),
            Type::Decimal { precision, .. } => {
                let max = 10_i128.pow(*precision) - 1;
                Value::Decimal([max, -max, -1, i128::from(bits) % max][count])
            }
            Type::String => bytes("é".repeat(count)),
            Type::Binary => bytes(&bits.to_le_bytes()[..count]),
            Type::Uuid => bytes(bits.to_le_bytes().repeat(4)),
            Type::Fixed(length) => bytes(vec![bits as u8; *length as usize]),
            Type::Struct(fields) => Value::Struct(self.row(fields)),
            Type::List(element) => Value::List((0..count).map(|_| self.value(element)).collect()),
            Type::Map(key, value) => Value::Map(
                (0..count)
                    .map(|_| (self.value(key), self.value(value)))
                    .collect(),
            ),
        }
    }

    /// Drops, renames, promotes, adds and reorders fields.
    fn evolve_fields(&mut self, fields: &mut Vec<Field>) {
        fields.retain(|_| self.below(3) > 0);
        fields.iter_mut().for_each(|field| self.evolve(field));
        fields.push(Field {
            required: false,
            ..self.field(1)
        });
        fields.reverse();
    }

    fn evolve(&mut self, field: &mut Field) {
        field.name.push('x');
        field.required &= self.below(2) == 0;
        match &mut field.kind {
            Type::Int => field.kind = Type::Long,
            Type::Float => field.kind = Type::Double,
            Type::Decimal { precision, .. } => *precision = 38,
            Type::Struct(fields) => self.evolve_fields(fields),
            Type::List(value) | Type::Map(_, value) => self.evolve(value),
            _ => {}
        }
    }
}

fn project_row(row: &[Value<'static>], old: &[Field], new: &[Field]) -> Row {
    let value = |new: &Field| match old.iter().position(|old| old.id == new.id) {
        Some(index) => project(&row[index], &old[index], new),
        None => Value::Null,
    };
    new.iter().map(value).collect()
}

fn project(value: &Value<'static>, old: &Field, new: &Field) -> Value<'static> {
    match (value, &old.kind, &new.kind) {
        (&Value::Int(number), _, Type::Long) => Value::Long(number.into()),
        (&Value::Float(number), _, Type::Double) => Value::Double(number.into()),
        (Value::Struct(row), Type::Struct(old), Type::Struct(new)) => {
            Value::Struct(project_row(row, old, new))
        }
        (Value::List(values), Type::List(old), Type::List(new)) => Value::List(
            values
                .iter()
                .map(|value| project(value, old, new))
                .collect(),
        ),
        (Value::Map(entries), Type::Map(_, old), Type::Map(_, new)) => Value::Map(
            entries
                .iter()
                .map(|(key, value)| (key.clone(), project(value, old, new)))
                .collect(),
        ),
        _ => value.clone(),
    }
}

proptest! {
    #[test]
    fn rows_survive_writing_and_evolution(state in any::<u64>(), depth in 0..5_u32, count in 0..100, group_bits in 8..18) {
        let mut generator = Generator { state, last_id: 0 };
        let schema = Schema::new(generator.fields(depth));
        let rows: Vec<_> = (0..count).map(|_| generator.row(&schema.fields)).collect();
        let (file, _) = write(&schema, &rows, 1_usize << group_bits);
        prop_assert_eq!(read(&file, &schema).unwrap(), text(&rows));

        let mut evolved = schema.clone();
        generator.evolve_fields(&mut evolved.fields);
        let rows: Vec<_> = rows.iter().map(|row| project_row(row, &schema.fields, &evolved.fields)).collect();
        prop_assert_eq!(read(&file, &evolved).unwrap(), text(&rows));
    }
}
