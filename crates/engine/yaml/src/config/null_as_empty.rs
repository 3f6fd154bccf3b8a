//! A serde adapter that reads null as an empty list, map or struct, as upstream's decoders do.
//!
//! A key such as `users:` is null once all its items are commented out. The parser rejects that for a `Vec`.

use std::fmt;
use std::iter::empty;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{Deserialize, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// Applies the rule to the wrapped value, deserializer, seed or accessor, and to everything nested in it.
pub(super) struct NullAsEmpty<T>(pub T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for NullAsEmpty<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(NullAsEmpty(deserializer)).map(Self)
    }
}

macro_rules! forward {
    ($($method:ident($($name:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, D::Error> {
            self.0.$method($($name,)* visitor)
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for NullAsEmpty<D> {
    type Error = D::Error;

    forward! {
        deserialize_any() deserialize_ignored_any() deserialize_identifier() deserialize_unit() deserialize_bool()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_f32() deserialize_f64()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64()
        deserialize_char() deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf()
        deserialize_unit_struct(name: &'static str)
        deserialize_tuple(len: usize)
        deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_option(Nullable(Target::Option, visitor))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_option(Nullable(Target::List, visitor))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_option(Nullable(Target::Map, visitor))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0
            .deserialize_option(Nullable(Target::Struct(name, fields), visitor))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, D::Error> {
        visitor.visit_newtype_struct(self)
    }
}

#[derive(Clone, Copy)]
enum Target {
    Option,
    List,
    Map,
    Struct(&'static str, &'static [&'static str]),
}

/// A visitor that is first told whether the value is null, and then decodes the target.
struct Nullable<V>(Target, V);

impl<'de, V: Visitor<'de>> Visitor<'de> for Nullable<V> {
    type Value = V::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.1.expecting(formatter)
    }

    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        match self.0 {
            Target::Option => self.1.visit_none(),
            Target::List => self.1.visit_seq(SeqDeserializer::new(empty::<()>())),
            Target::Map | Target::Struct(..) => self.1.visit_map(MapDeserializer::new(empty::<((), ())>())),
        }
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<V::Value, D::Error> {
        match self.0 {
            Target::Option => self.1.visit_some(NullAsEmpty(deserializer)),
            Target::List => deserializer.deserialize_seq(self),
            Target::Map => deserializer.deserialize_map(self),
            Target::Struct(name, fields) => deserializer.deserialize_struct(name, fields, self),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        self.1.visit_seq(NullAsEmpty(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.1.visit_map(NullAsEmpty(entries))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for NullAsEmpty<S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        self.0.deserialize(NullAsEmpty(deserializer))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for NullAsEmpty<A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_element_seed(NullAsEmpty(seed))
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for NullAsEmpty<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_key_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(NullAsEmpty(seed))
    }
}
