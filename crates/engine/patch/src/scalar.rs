//! Canonical JSON forms of the scalars that Go decodes into dedicated types: bytes, quantities, times and floats.

use data_encoding::{BASE64, BASE64_MIME_PERMISSIVE};
use jiff::SignedDuration;
use serde_json::{Number, Value};

use crate::go_text::{self, TimeLayout, UNIX_EPOCH};
use crate::schema::SchemaNode;

/// Unix seconds of Go's zero time, `0001-01-01T00:00:00Z`, which is encoded as null.
pub const ZERO_TIME_S: i64 = -62_135_596_800;

/// A Go type for which a value has more than one JSON representation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    /// `[]byte`: padded base64 on one line.
    Bytes,
    /// `resource.Quantity`: a string.
    Quantity,
    /// `metav1.Time`: UTC, whole seconds.
    Time,
    /// `metav1.MicroTime`: UTC, six fractional digits.
    MicroTime,
    /// `intstr.IntOrString`: a string or a 32-bit integer.
    IntOrString,
    /// `float64`: whole numbers have no fraction.
    Double,
}

impl Codec {
    /// Returns the codec of a field of a built-in kind, if it has one.
    pub fn of<S: SchemaNode>(schema: &S) -> Option<Self> {
        let is = |suffix: &str| schema.definition_name().is_some_and(|name| name.ends_with(suffix));
        match schema.format().as_deref() {
            Some("byte") => Some(Self::Bytes),
            Some("date-time") if is(".MicroTime") => Some(Self::MicroTime),
            Some("date-time") => Some(Self::Time),
            Some("int-or-string") => Some(Self::IntOrString),
            Some("double") => Some(Self::Double),
            _ => is(".Quantity").then_some(Self::Quantity),
        }
    }

    /// Rewrites a value as Go encodes it after decoding it. A value that Go cannot decode stays as it is.
    pub fn normalize(self, value: &mut Value) {
        if !value.as_str().is_some_and(|text| self.keeps(text))
            && let Some(canonical) = self.canonical(value)
        {
            *value = canonical;
        }
    }

    /// Recognises, without decoding them, most strings that are either canonical or invalid.
    pub(crate) fn keeps(self, text: &str) -> bool {
        match self {
            Self::Time => text.len() == "2006-01-02T15:04:05Z".len() && text.ends_with('Z') && !text.starts_with('0'),
            Self::Bytes => {
                let (head, last) = text.as_bytes().split_at(text.len().saturating_sub(4));
                b"=\r\n".iter().all(|special| !head.contains(special)) && BASE64.decode(last).is_ok()
            }
            Self::Quantity => engenho_apimachinery::quantity::is_simple(text),
            Self::IntOrString | Self::Double => true,
            Self::MicroTime => false,
        }
    }

    /// Returns the canonical form of a value; `None` if it has none.
    #[must_use]
    pub fn canonical(self, value: &Value) -> Option<Value> {
        match (self, value) {
            (Self::Bytes, Value::String(text)) => Some(BASE64.encode(&decode_base64(text)?).into()),
            (Self::Bytes, Value::Array(items)) => {
                let bytes: Vec<u8> = items.iter().map(byte).collect::<Option<_>>()?;
                Some(BASE64.encode(&bytes).into())
            }
            (Self::Quantity, _) => engenho_apimachinery::quantity::stored(value).ok().map(Value::from),
            (Self::Time | Self::MicroTime, Value::String(text)) => {
                let (seconds, nanos) = parse_time(text)?;
                let micros = (self == Self::MicroTime).then_some(nanos / 1000);
                if seconds == ZERO_TIME_S && micros.unwrap_or(0) == 0 {
                    return Some(Value::Null);
                }
                format_time(seconds, micros).map(Value::from)
            }
            (Self::IntOrString, Value::String(_)) => Some(value.clone()),
            // The API rejects larger numbers, but earlier releases stored them.
            (Self::IntOrString, Value::Number(number)) => {
                Some(number.as_i64()?.clamp(i32::MIN.into(), i32::MAX.into()).into())
            }
            (Self::Double, Value::Number(number)) => float(number).map(Value::Number),
            _ => None,
        }
    }
}

/// Decodes base64 as Go's `StdEncoding` does: line breaks and unused bits of the last digit are ignored.
#[must_use]
pub fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let decoded = BASE64.decode(text.as_bytes());
    decoded.or_else(|_| BASE64_MIME_PERMISSIVE.decode(text.as_bytes())).ok()
}

/// Converts an item of a JSON list to a byte. Go also decodes lists of numbers into `[]byte`.
pub(crate) fn byte(item: &Value) -> Option<u8> {
    match item {
        Value::Null => Some(0),
        number => u8::try_from(number.as_u64()?).ok(),
    }
}

/// Parses an RFC 3339 time as Go does, into Unix seconds and nanoseconds.
#[must_use]
pub fn parse_time(text: &str) -> Option<(i64, u32)> {
    go_text::parse_time(text, TimeLayout::Seconds).ok()
}

/// Formats a time in UTC, with a fraction if `micros` is given. Returns `None` outside the years 0 to 9999.
#[must_use]
pub fn format_time(seconds: i64, micros: Option<u32>) -> Option<String> {
    let at = UNIX_EPOCH.checked_add(SignedDuration::from_secs(seconds)).ok()?;
    let (year, month, day) = (at.year(), at.month(), at.day());
    let (hour, minute, second) = (at.hour(), at.minute(), at.second());
    let fraction = micros.map(|micros| format!(".{micros:06}")).unwrap_or_default();
    (0..=9999)
        .contains(&year)
        .then(|| format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}{fraction}Z"))
}

/// Rewrites every float of an untyped value as Go encodes it: `2.0` becomes `2`.
pub fn normalize_floats(value: &mut Value) {
    match value {
        Value::Object(object) => object.values_mut().for_each(normalize_floats),
        Value::Array(list) => list.iter_mut().for_each(normalize_floats),
        Value::Number(number) if number.is_f64() => Codec::Double.normalize(value),
        _ => {}
    }
}

/// Go and Rust both print the shortest digits that identify a float, and no fraction if it is whole.
fn float(number: &Number) -> Option<Number> {
    // Adding zero turns negative zero into positive zero.
    (number.as_f64()? + 0.0).to_string().parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn floats_are_written_as_go_writes_them() {
        let mut value = json!({"a": [2.0, 0.5, -0.0, 1e300], "n": i64::MAX});
        normalize_floats(&mut value);
        assert_eq!(value, json!({"a": [2, 0.5, 0, 1e300], "n": i64::MAX}));
        let rounded = Codec::Double.canonical(&json!(i64::MAX));
        assert_eq!(rounded, Some(json!(9_223_372_036_854_776_000_u64)));
    }

    #[test]
    fn times_outside_four_digit_years_have_no_canonical_form() {
        for text in ["9999-12-31T23:59:59-01:00", "0000-01-01T00:00:00+01:00"] {
            assert_eq!(Codec::Time.canonical(&json!(text)), None);
        }
        let last = json!("9999-12-31T23:59:59Z");
        assert_eq!(Codec::Time.canonical(&last), Some(last));
    }

    proptest! {
        #[test]
        fn base64_accepted_by_go_is_decoded(text in "([A-Za-z0-9+/]\n?){0,9}(=\r?\n?){0,2}") {
            if go_text::check_base64(&text).is_ok() {
                prop_assert!(decode_base64(&text).is_some());
            }
        }
    }

    proptest! {
        #[test]
        fn strings_that_are_kept_have_no_other_canonical_form(
            base64 in "(QUJD|QQ==|QR==|QUI=|\n|Q){0,4}",
            time in "(0001|2026)-0[12]-(01|30)T0?0:00:00(\\.0?)?(Z|\\+01:00)",
        ) {
            for (codec, text) in [(Codec::Bytes, base64), (Codec::Time, time)] {
                let canonical = codec.canonical(&json!(text)).unwrap_or(json!(text));
                prop_assert!(!codec.keeps(&text) || canonical == text);
            }
        }
    }
}
