//! The shape of a schema's values, in terms that all formats share. A shape is a finite tree.

use serde::{Deserialize, Serialize};

use super::Logical;

/// The type of a value. Every value except a map key may also be null.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    String,
    Binary,
    /// JSON text, for a type that is recursive, too deep or without a fixed shape.
    Json,
    /// A value that [`Logical::convert`] has yet to convert.
    Logical(Logical),
    Struct(Vec<Member>),
    /// A struct with one member per branch, of which one is set.
    Union(Vec<Member>),
    List(Box<Kind>),
    /// Keys may repeat. The last entry counts.
    Map(Box<Kind>, Box<Kind>),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Member {
    pub name: String,
    pub aliases: Vec<String>,
    pub origin: Origin,
    pub kind: Kind,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// A field that is identified by its name.
    Named,
    /// A Protobuf field: the simple name of its message, and its number.
    Numbered(String, u32),
    /// A branch of a union.
    Branch,
    /// The fields of a value that its schema does not declare. This is the last member of its struct.
    Undeclared,
    /// A member that the caller adds.
    Synthetic,
}

impl Kind {
    /// Plain JSON can have undeclared properties, and does not name the branch of a union.
    pub(super) fn adapt_to_json(&mut self) {
        match self {
            Self::Struct(members) => {
                members
                    .iter_mut()
                    .for_each(|member| member.kind.adapt_to_json());
                members.push(Member::undeclared(Self::Json));
            }
            Self::Union(_) => *self = Self::Json,
            Self::List(element) | Self::Map(_, element) => element.adapt_to_json(),
            _ => {}
        }
    }
}

impl Member {
    pub fn new(name: &str, origin: Origin, kind: Kind) -> Self {
        Self {
            name: name.to_owned(),
            aliases: Vec::new(),
            origin,
            kind,
        }
    }

    pub(crate) fn undeclared(kind: Kind) -> Self {
        Self::new("_undeclared", Origin::Undeclared, kind)
    }
}
