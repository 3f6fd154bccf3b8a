//! Decoder of an untyped document in which the scalars at certain paths are strings.

use std::fmt;

use serde::de::{Deserialize, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// The paths of the strings, relative to the value that is decoded. An empty path is that value.
pub(super) struct Strings<'a>(pub Vec<&'a str>);

impl Strings<'_> {
    fn below(&self, key: &str) -> Self {
        let paths = self.0.iter().copied().filter_map(|path| {
            let (first, rest) = path.split_once('/').unwrap_or((path, ""));
            (first == "*" || first == key).then_some(rest)
        });
        Self(paths.collect())
    }
}

impl<'de> DeserializeSeed<'de> for Strings<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        if self.0.contains(&"") {
            <Option<String> as Deserialize>::deserialize(deserializer).map(Value::from)
        } else {
            deserializer.deserialize_any(self)
        }
    }
}

macro_rules! scalars {
    ($($method:ident($type:ty))*) => {$(
        fn $method<E>(self, value: $type) -> Result<Value, E> {
            Ok(value.into())
        }
    )*};
}

impl<'de> Visitor<'de> for Strings<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("any value")
    }

    scalars! { visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_f64(f64) visit_str(&str) }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut all = Vec::new();
        while let Some(item) = items.next_element_seed(self.below("*"))? {
            all.push(item);
        }
        Ok(Value::Array(all))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut all = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            let value = entries.next_value_seed(self.below(&key))?;
            all.insert(key, value);
        }
        Ok(Value::Object(all))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use crate::config::{from_str, value_with_strings};

    #[test]
    fn other_values_are_decoded_as_usual() {
        for text in [
            "",
            "# none\n",
            "\u{feff}a: {b: ~, c: [1, -1, 0.5, true, no]}",
            "x: &x {b: c}\na: {<<: *x}",
        ] {
            assert_eq!(
                value_with_strings(text, &["a/b"]).unwrap(),
                from_str::<Value>(text).unwrap()
            );
        }
    }

    proptest! {
        #[test]
        fn strings_keep_their_spelling(typed in "[+-]?[0-9]{1,30}([.e][0-9]{1,4})?|0x[0-9A-F]{1,8}|0o17|True|\\.inf") {
            let text = format!("users:\n- password: {typed}\n  port: 0x10\n");
            let expected = json!({"users": [{"password": typed, "port": 16}]});
            prop_assert_eq!(value_with_strings(&text, &["users/*/password"]).unwrap(), expected);
        }
    }
}
