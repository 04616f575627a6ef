//! JSON whose objects keep the order of their fields, so that a script shows messages in the order of the protocol.
//!
//! The `preserve_order` feature of serde_json would do the same, but Cargo would then enable it in the broker under test too.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde::ser::{Serialize, Serializer};
use serde_json::Value;

#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(untagged)]
pub enum Json {
    Object(Fields),
    Array(Vec<Json>),
    Scalar(Value),
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Fields(pub Vec<(String, Json)>);

impl Json {
    pub fn scalar(value: impl Into<Value>) -> Json {
        Json::Scalar(value.into())
    }

    pub fn to_value(&self) -> Value {
        serde_json::json!(self)
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

impl Fields {
    pub fn push(&mut self, name: &str, value: Json) {
        self.0.push((name.to_owned(), value));
    }
}

impl Serialize for Fields {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Fields, D::Error> {
        deserializer.deserialize_map(Fields::default())
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = Fields;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Fields, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_scripts_keep_the_order_of_fields() {
        let text = r#"{"b":[{"d":null,"c":1.5}],"a":-1}"#;
        let json: Json = serde_json::from_str(text).unwrap();
        assert_eq!(json.to_string(), text);
        assert_eq!(
            json.to_value().to_string(),
            r#"{"a":-1,"b":[{"c":1.5,"d":null}]}"#,
            "a dependency enables preserve_order in serde_json"
        );
    }
}
