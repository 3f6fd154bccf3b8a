//! Decoding fast path: checks whether [`repair`](crate::typed::repair) would change anything, without building a JSON tree.

use std::fmt;

use engenho_catalog::Schema;
use engenho_catalog::schema::SchemaType;
use engenho_patch::scalar::Codec;
use serde::de::{Deserialize, DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::typed::repair::{fits, is_time, readable_scalar, required_times};

/// Returns whether the JSON needs no repair.
pub(crate) fn is_readable(json: &[u8], schema: Schema<'_>) -> bool {
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    Scan(schema).deserialize(&mut deserializer).is_ok()
}

/// Scans one value and yields `true` if it is not null. Fails at the first part that needs repair.
#[derive(Clone, Copy)]
struct Scan<'a>(Schema<'a>);

fn require<E: Error>(holds: bool) -> Result<bool, E> {
    if holds {
        Ok(true)
    } else {
        Err(E::custom("needs repair"))
    }
}

impl Scan<'_> {
    fn require_type<E: Error>(self, found: SchemaType) -> Result<bool, E> {
        require(self.0.schema_type() == Some(found))
    }
}

impl<'de> DeserializeSeed<'de> for Scan<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<bool, D::Error> {
        if self.0.preserves_unknown() {
            return IgnoredAny::deserialize(deserializer).map(|_| true);
        }
        let Some(codec) = Codec::of(&self.0) else {
            return deserializer.deserialize_any(self);
        };
        match Value::deserialize(deserializer)? {
            Value::Null => Ok(false),
            value => require(readable_scalar(codec, &value).is_some_and(|readable| readable == value)),
        }
    }
}

impl<'de> Visitor<'de> for Scan<'_> {
    type Value = bool;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value of the schema's type")
    }

    fn visit_unit<E: Error>(self) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<bool, E> {
        self.require_type(SchemaType::Boolean)
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<bool, E> {
        self.require_type(SchemaType::String)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<bool, E> {
        self.require_type::<E>(SchemaType::Integer)?;
        require(fits(number, self.0))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<bool, E> {
        self.visit_i64(i64::try_from(number).map_err(E::custom)?)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<bool, A::Error> {
        let items = self.0.items().ok_or_else(|| A::Error::custom("needs repair"))?;
        while let Some(is_set) = list.next_element_seed(Scan(items))? {
            require::<A::Error>(is_set)?;
        }
        Ok(true)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<bool, A::Error> {
        self.require_type::<A::Error>(SchemaType::Object)?;
        let mut missing_times = required_times(self.0).count();
        while let Some(member) = members.next_key_seed(Key(self.0))? {
            match member {
                Member::Optional(schema) => {
                    members.next_value_seed(Scan(schema))?;
                }
                Member::MapValue(schema) => {
                    require::<A::Error>(members.next_value_seed(Scan(schema))?)?;
                }
                Member::RequiredTime(schema) => {
                    require::<A::Error>(members.next_value_seed(Scan(schema))?)?;
                    missing_times = missing_times.saturating_sub(1);
                }
                Member::Unknown => {
                    members.next_value::<IgnoredAny>()?;
                }
            }
        }
        require(missing_times == 0)
    }
}

/// The role of a member in its object's schema.
enum Member<'a> {
    Optional(Schema<'a>),
    RequiredTime(Schema<'a>),
    MapValue(Schema<'a>),
    Unknown,
}

/// Looks up a member's name in its object's schema, without copying it.
struct Key<'a>(Schema<'a>);

impl<'de, 'a> DeserializeSeed<'de> for Key<'a> {
    type Value = Member<'a>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Member<'a>, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'a> Visitor<'_> for Key<'a> {
    type Value = Member<'a>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the name of a member")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Member<'a>, E> {
        Ok(match self.0.property(name) {
            Some(property) if is_time(&property) && self.0.is_required(name) => Member::RequiredTime(property),
            Some(property) => Member::Optional(property),
            None => self.0.additional_properties().map_or(Member::Unknown, Member::MapValue),
        })
    }
}
