//! Partial decoding of JSON: only the wanted fields become values, and the rest is skipped without allocation.

use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// A tree of field names. A node without children stands for the whole value, so the default keeps everything.
#[derive(Debug, Clone, Default)]
pub(crate) struct Projection(Vec<(String, Projection)>);

impl Projection {
    /// Returns the projection onto these dotted paths. A path through a list applies to each of its items.
    pub fn of<'a>(paths: impl IntoIterator<Item = &'a str>) -> Self {
        let mut root = Self::default();
        paths.into_iter().for_each(|path| root.add(path));
        root
    }

    fn add(&mut self, path: &str) {
        let (name, rest) = path.split_once('.').unwrap_or((path, ""));
        match self.0.iter_mut().find(|(known, _)| known == name) {
            Some((_, child)) if child.0.is_empty() || rest.is_empty() => child.0.clear(),
            Some((_, child)) => child.add(rest),
            None => self
                .0
                .push((name.to_owned(), Self::of(Some(rest).filter(|rest| !rest.is_empty())))),
        }
    }

    /// Decodes at least the wanted fields.
    pub fn decode(&self, json: &[u8]) -> serde_json::Result<Value> {
        let partial = self.deserialize(&mut serde_json::Deserializer::from_slice(json));
        // A path through a scalar fails.
        partial.or_else(|_| serde_json::from_slice(json))
    }
}

impl<'de> DeserializeSeed<'de> for &Projection {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Value, D::Error> {
        match self.0.is_empty() {
            true => Value::deserialize(json),
            false => json.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for &Projection {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object or a list")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| items.next_element_seed(self).transpose()).collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let mut kept = Map::new();
        while let Some(name) = members.next_key::<&str>()? {
            match self.0.iter().find(|(wanted, _)| wanted == name) {
                Some((name, child)) => drop(kept.insert(name.clone(), members.next_value_seed(child)?)),
                None => _ = members.next_value::<IgnoredAny>()?,
            }
        }
        Ok(Value::Object(kept))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_wanted_paths_are_decoded() {
        let object =
            json!({"a": {"b": {"c": 1, "d": 2}, "e": 3}, "list": [{"x": 1, "y": 2}, {}], "null": null, "s": "t"});
        let decode = |paths: &[&str]| {
            let projection = Projection::of(paths.iter().copied());
            projection.decode(object.to_string().as_bytes()).unwrap()
        };
        assert_eq!(
            decode(&["a.b.c", "list.x", "null.x", "absent"]),
            json!({"a": {"b": {"c": 1}}, "list": [{"x": 1}, {}], "null": null})
        );
        for paths in [["a.b", "a.b.c"], ["a.b.c", "a.b"]] {
            assert_eq!(decode(&paths), json!({"a": {"b": {"c": 1, "d": 2}}}));
        }
        assert_eq!(decode(&["s.x"]), object);
        assert_eq!(decode(&[]), object);
        assert!(Projection::of(["a"]).decode(b"{\"b\":").is_err());
    }
}
