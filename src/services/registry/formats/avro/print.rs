//! Prints Avro schemas byte for byte as Java's `Schema.toString()` does.
//!
//! The printer keeps its own stack, because a chain of references can nest types far deeper than any single text does.

use std::collections::BTreeMap;

use dohle_base::cold::{ColdSort, CollectMap};

use super::{Field, Logical, Name, Named, Schema, Shape, Type, TypeId};
use crate::json::{self, Json, Kind, Numbers, Style, quote, separator};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Canonical,
    /// Aliases and properties are sorted, and defaults are converted to the type of their field.
    Normalized,
    /// The types of dependencies are defined in place.
    Resolved,
}

pub(super) fn print(schema: &Schema, form: Form) -> String {
    Printer::run(schema, form).out
}

/// The nesting of records, arrays and maps in the canonical text.
pub(super) fn depth(schema: &Schema) -> usize {
    Printer::run(schema, Form::Canonical).max_depth
}

enum Task<'a> {
    Text(String),
    Type {
        id: TypeId,
        namespace: &'a str,
        depth: usize,
    },
}

struct Printer<'a> {
    schema: &'a Schema,
    form: Form,
    /// The namespaces of the named types that need no further definition.
    defined: BTreeMap<TypeId, &'a str>,
    max_depth: usize,
    out: String,
}

impl<'a> Printer<'a> {
    fn run(schema: &'a Schema, form: Form) -> Self {
        let referenced = schema.referenced.iter().filter(|_| form != Form::Resolved);
        let defined = referenced
            .filter_map(|id| Some((*id, schema.get(*id).named.as_ref()?.name.namespace())))
            .collect_map();
        let mut printer = Self {
            schema,
            form,
            defined,
            max_depth: 0,
            out: String::new(),
        };
        let mut tasks = vec![Task::Type {
            id: schema.root,
            namespace: "",
            depth: 0,
        }];
        while let Some(task) = tasks.pop() {
            match task {
                Task::Text(text) => printer.out.push_str(&text),
                Task::Type {
                    id,
                    namespace,
                    depth,
                } => {
                    printer.max_depth = printer.max_depth.max(depth);
                    tasks.extend(printer.expand(id, namespace, depth).into_iter().rev());
                }
            }
        }
        printer
    }

    fn expand(&mut self, id: TypeId, namespace: &'a str, depth: usize) -> Vec<Task<'a>> {
        let printed = self.schema.get(id);
        if let Some(named) = &printed.named {
            return match self.defined.get(&id) {
                Some(own) => vec![Task::Text(qualified(named.name.simple(), own, namespace))],
                None => self.definition(id, named, namespace, depth),
            };
        }
        let keyword = printed.shape.keyword();
        let properties = self.type_properties(printed);
        let (attribute, id) = match &printed.shape {
            Shape::Array(items) => ("items", *items),
            Shape::Map(values) => ("values", *values),
            Shape::Union(branches) => {
                let mut tasks = vec![Task::Text("[".to_owned())];
                for (index, &id) in branches.iter().enumerate() {
                    tasks.push(Task::Text(separator(index).to_owned()));
                    tasks.push(Task::Type {
                        id,
                        namespace,
                        depth,
                    });
                }
                tasks.push(Task::Text("]".to_owned()));
                return tasks;
            }
            _ if properties.is_empty() => return vec![Task::Text(quote(keyword))],
            _ => {
                return vec![Task::Text(format!(
                    "{{\"type\":\"{keyword}\"{properties}}}"
                ))];
            }
        };
        vec![
            Task::Text(format!("{{\"type\":\"{keyword}\",\"{attribute}\":")),
            Task::Type {
                id,
                namespace,
                depth: depth + 1,
            },
            Task::Text(properties + "}"),
        ]
    }

    fn definition(
        &mut self,
        id: TypeId,
        named: &'a Named,
        enclosing: &'a str,
        depth: usize,
    ) -> Vec<Task<'a>> {
        let printed = self.schema.get(id);
        let is_normalized = self.form == Form::Normalized;
        // Confluent's normalization loses an explicit null namespace, an empty `doc` and the keyword `error`.
        let namespace = match named.name.namespace() {
            "" if is_normalized => enclosing,
            own => own,
        };
        let keyword = match printed.shape {
            Shape::Record { is_error: true, .. } if !is_normalized => "error",
            _ => printed.shape.keyword(),
        };
        self.defined.insert(id, namespace);
        let head = [
            format!("{{\"type\":\"{keyword}\""),
            text_attribute("name", Some(named.name.simple())),
            text_attribute("namespace", (namespace != enclosing).then_some(namespace)),
            text_attribute(
                "doc",
                named
                    .doc
                    .as_deref()
                    .filter(|doc| !(is_normalized && doc.is_empty())),
            ),
        ];
        let mut tasks = vec![Task::Text(head.concat())];
        match &printed.shape {
            Shape::Fixed(size) => tasks.push(Task::Text(format!(",\"size\":{size}"))),
            Shape::Enum { symbols, default } => {
                let symbols: Vec<_> = symbols.iter().map(|symbol| quote(symbol)).collect();
                let default = text_attribute("default", default.as_deref());
                tasks.push(Task::Text(format!(
                    ",\"symbols\":[{}]{default}",
                    symbols.join(",")
                )));
            }
            Shape::Record { fields, .. } => {
                tasks.push(Task::Text(",\"fields\":[".to_owned()));
                for (index, field) in fields.iter().enumerate() {
                    let head = format!(
                        "{}{{\"name\":{},\"type\":",
                        separator(index),
                        quote(&field.name)
                    );
                    let field_type = Task::Type {
                        id: field.type_id,
                        namespace,
                        depth: depth + 1,
                    };
                    tasks.extend([
                        Task::Text(head),
                        field_type,
                        Task::Text(self.field_tail(field)),
                    ]);
                }
                tasks.push(Task::Text("]".to_owned()));
            }
            _ => {}
        }
        tasks.push(Task::Text(self.definition_tail(printed, named)));
        tasks
    }

    fn definition_tail(&self, printed: &Type, named: &Named) -> String {
        let mut aliases: Vec<&Name> = named.aliases.iter().collect();
        if self.form == Form::Normalized {
            aliases.cold_sort();
        }
        let aliases = aliases
            .iter()
            .map(|alias| qualified(alias.simple(), alias.namespace(), named.name.namespace()));
        self.type_properties(printed) + &aliases_attribute(&aliases.collect::<Vec<_>>()) + "}"
    }

    fn field_tail(&self, field: &Field) -> String {
        let mut aliases: Vec<_> = field.aliases.iter().collect();
        let mut default = field.default.clone();
        if self.form == Form::Normalized {
            aliases.cold_sort();
            default = default.and_then(|mut default| {
                self.convert(field.type_id, &mut default).then_some(default)
            });
        }
        let aliases: Vec<_> = aliases.into_iter().map(|alias| quote(alias)).collect();
        [
            text_attribute("doc", field.doc.as_deref()),
            default.map_or_else(String::new, |default| {
                format!(",\"default\":{}", default.to_text(self.style()))
            }),
            text_attribute("order", field.order),
            aliases_attribute(&aliases),
            self.properties(&field.properties),
            "}".to_owned(),
        ]
        .concat()
    }

    /// Converts a default to its type, or to the first branch of a union. Normalization drops a default that cannot be converted.
    fn convert(&self, id: TypeId, value: &mut Json) -> bool {
        let Type { shape, .. } = self.schema.get(id);
        match (shape, &mut value.kind) {
            (Shape::Union(branches), _) => {
                return branches
                    .first()
                    .is_some_and(|first| self.convert(*first, value));
            }
            (_, Kind::Null | Kind::Bool(_))
            | (
                Shape::String | Shape::Bytes | Shape::Fixed(_) | Shape::Enum { .. },
                Kind::String(_),
            ) => {}
            (Shape::Int | Shape::Long, Kind::Number(text)) => return text.parse::<i64>().is_ok(),
            (Shape::Float, Kind::Number(text)) => {
                *text = format!("{:e}", text.parse::<f32>().unwrap_or_default())
            }
            (Shape::Double, Kind::Number(text)) => {
                *text = format!("{:e}", text.parse::<f64>().unwrap_or_default())
            }
            (Shape::Array(id), Kind::Array(items)) => {
                for item in items {
                    self.convert(*id, item);
                }
            }
            (Shape::Map(id), Kind::Object(members)) => {
                for (_, member) in members {
                    self.convert(*id, member);
                }
            }
            (Shape::Record { fields, .. }, Kind::Object(members)) => {
                for (name, member) in members {
                    if let Some(field) = fields.iter().find(|field| field.name == *name) {
                        self.convert(field.type_id, member);
                    }
                }
            }
            _ => return false,
        }
        true
    }

    /// Normalization puts the attributes of a valid logical type before the other properties.
    fn type_properties(&self, printed: &Type) -> String {
        if self.form != Form::Normalized {
            return self.properties(&printed.properties);
        }
        let leading = logical_attributes(printed);
        let (first, rest): (Vec<_>, Vec<_>) = printed
            .properties
            .iter()
            .cloned()
            .partition(|(name, _)| leading.contains(&name.as_str()));
        self.properties(&first) + &self.properties(&rest)
    }

    fn properties(&self, properties: &[(String, Json)]) -> String {
        let mut out = separator(properties.len()).to_owned();
        json::write_members(properties, self.style(), &mut out);
        out
    }

    fn style(&self) -> Style {
        Style {
            numbers: Numbers::JavaDouble,
            sorted: self.form == Form::Normalized,
        }
    }
}

/// The attributes that define the logical type. Empty if Java's parser ignores the logical type.
fn logical_attributes(printed: &Type) -> &'static [&'static str] {
    match (printed.logical, &printed.shape) {
        (Some(Logical::Decimal { .. }), _) if printed.property("precision").is_none() => &[],
        (Some(Logical::Decimal { precision, .. }), Shape::Fixed(size))
            if f64::from(precision) > (8.0 * *size as f64 - 1.0) * std::f64::consts::LOG10_2 =>
        {
            &[]
        }
        (Some(Logical::Decimal { scale: 0, .. }), _) => &["logicalType", "precision"],
        (Some(Logical::Decimal { .. }), _) => &["logicalType", "precision", "scale"],
        (Some(_), _) => &["logicalType"],
        (None, Shape::Bytes)
            if printed.property("logicalType").and_then(Json::as_str) == Some("big-decimal") =>
        {
            &["logicalType"]
        }
        (None, _) => &[],
    }
}

/// A name is abbreviated in its own namespace, unless it would then read as a keyword.
fn qualified(simple: &str, namespace: &str, enclosing: &str) -> String {
    let is_keyword = Shape::primitive(simple).is_some()
        || ["record", "enum", "array", "map", "union", "fixed"].contains(&simple);
    if namespace.is_empty() || namespace == enclosing && !is_keyword {
        quote(simple)
    } else {
        quote(&format!("{namespace}.{simple}"))
    }
}

fn text_attribute(name: &str, value: Option<&str>) -> String {
    value.map_or_else(String::new, |value| format!(",\"{name}\":{}", quote(value)))
}

fn aliases_attribute(quoted: &[String]) -> String {
    if quoted.is_empty() {
        String::new()
    } else {
        format!(",\"aliases\":[{}]", quoted.join(","))
    }
}
