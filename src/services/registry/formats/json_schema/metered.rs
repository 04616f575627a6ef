//! A view of a JSON value that counts every access by the validator, because the `jsonschema` crate has no work limit of its own.
//!
//! Once the limit is reached, arrays, objects and strings appear empty, so validation ends quickly. The caller then discards the result.

use std::borrow::Cow;
use std::cell::Cell;

use jsonschema::JsonType;
use jsonschema::json::{Array, Json, Node, NodeIdentity, Object, SerdeJson, cmp};
use serde_json::{Map, Number, Value};

use crate::limits::MAX_STEPS;

/// Higher than `MAX_STEPS`, because the validator accesses each value several times, and each access is cheap.
pub(super) const MAX_ACCESSES: usize = 10 * MAX_STEPS;
const BYTES_PER_ACCESS: usize = 16;

/// The cost of one access, for the kinds of access whose cost depends on the schema.
#[derive(Debug, Clone, Copy)]
pub(super) struct Costs {
    pub child: usize,
    pub string: usize,
}

pub(super) struct Meter {
    costs: Costs,
    spent: Cell<usize>,
}

impl Meter {
    pub(super) fn new(costs: Costs) -> Self {
        Self {
            costs,
            spent: Cell::new(0),
        }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.spent.get() > MAX_ACCESSES
    }

    pub(super) fn view<'a, T>(&'a self, value: T) -> View<'a, T> {
        View {
            value,
            meter: Some(self),
        }
    }
}

pub(super) struct Metered;

#[derive(Clone, Copy)]
pub(super) struct View<'a, T> {
    value: T,
    /// Absent for a property name, which was counted with its member.
    meter: Option<&'a Meter>,
}

impl<'a, T> View<'a, T> {
    fn with<U>(&self, value: U) -> View<'a, U> {
        View {
            value,
            meter: self.meter,
        }
    }

    /// Returns whether the work is within the limit.
    fn spend(&self, cost: impl FnOnce(Costs) -> usize) -> bool {
        self.meter.is_none_or(|meter| {
            meter
                .spent
                .set(meter.spent.get().saturating_add(cost(meter.costs)));
            !meter.is_exhausted()
        })
    }
}

impl<'a> View<'a, &'a Value> {
    fn access(&self) -> &'a Value {
        self.spend(|_| 1);
        self.value
    }
}

impl Json for Metered {
    type Node<'a> = View<'a, &'a Value>;
    type PreparedKey = String;
    type StringBuffer = Value;

    fn prepare_key(key: &str) -> String {
        key.to_owned()
    }

    fn with_string_node<T>(
        buffer: &mut Value,
        string: &str,
        f: impl FnOnce(Self::Node<'_>) -> T,
    ) -> T {
        *buffer = Value::from(string);
        f(View {
            value: buffer,
            meter: None,
        })
    }
}

impl<'a> Node<'a, Metered> for View<'a, &'a Value> {
    type Object = View<'a, &'a Map<String, Value>>;
    type Array = View<'a, &'a [Value]>;
    type Number = &'a Number;

    fn as_object(&self) -> Option<Self::Object> {
        Some(self.with(self.access().as_object()?))
    }

    fn as_array(&self) -> Option<Self::Array> {
        Some(self.with(self.access().as_array()?.as_slice()))
    }

    fn as_string(&self) -> Option<Cow<'a, str>> {
        let text = self.access().as_str()?;
        let is_allowed = self.spend(|costs| costs.string + text.len() / BYTES_PER_ACCESS);
        Some(Cow::Borrowed(if is_allowed { text } else { "" }))
    }

    fn as_number(&self) -> Option<&'a Number> {
        self.access().as_number()
    }

    fn as_boolean(&self) -> Option<bool> {
        self.access().as_bool()
    }

    fn is_null(&self) -> bool {
        self.access().is_null()
    }

    fn json_type(&self) -> JsonType {
        Node::<SerdeJson>::json_type(&self.access())
    }

    fn equals_value(&self, expected: &Value) -> bool {
        self.spend(|_| 1) && cmp::equal(self.value, expected)
    }

    fn to_value(&self) -> Cow<'a, Value> {
        Cow::Borrowed(self.access())
    }

    fn identity(&self) -> Option<NodeIdentity> {
        Node::<SerdeJson>::identity(&self.value)
    }
}

impl<'a> Object<'a, Metered> for View<'a, &'a Map<String, Value>> {
    type Node = View<'a, &'a Value>;
    type MemberName = &'a str;
    type MembersIter = View<'a, serde_json::map::Iter<'a>>;

    fn len(&self) -> usize {
        self.value.len()
    }

    fn get(&self, key: &String) -> Option<Self::Node> {
        let member = self.spend(|_| 1).then(|| self.value.get(key))??;
        self.spend(|costs| costs.child).then(|| self.with(member))
    }

    fn members(&self) -> Self::MembersIter {
        self.with(self.value.iter())
    }
}

impl<'a> Iterator for View<'a, serde_json::map::Iter<'a>> {
    type Item = (&'a str, View<'a, &'a Value>);

    fn next(&mut self) -> Option<Self::Item> {
        let (name, member) = self.value.next()?;
        let is_allowed =
            self.spend(|costs| costs.child + costs.string + name.len() / BYTES_PER_ACCESS);
        is_allowed.then(|| (name.as_str(), self.with(member)))
    }
}

impl<'a> Array<'a, Metered> for View<'a, &'a [Value]> {
    type Node = View<'a, &'a Value>;
    type ElementsIter = View<'a, std::slice::Iter<'a, Value>>;

    fn len(&self) -> usize {
        self.value.len()
    }

    fn elements(&self) -> Self::ElementsIter {
        self.with(self.value.iter())
    }
}

impl<'a> Iterator for View<'a, std::slice::Iter<'a, Value>> {
    type Item = View<'a, &'a Value>;

    fn next(&mut self) -> Option<Self::Item> {
        let item = self.value.next()?;
        self.spend(|costs| costs.child).then(|| self.with(item))
    }
}
