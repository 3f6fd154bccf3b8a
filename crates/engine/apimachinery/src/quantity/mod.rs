//! Resource quantities (upstream `resource.Quantity`): parsing, comparison, addition, rounding and canonical
//! formatting.

pub mod amounts;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;

use serde_json::Value;

/// Decimal SI suffixes and their powers of ten.
const DECIMAL: [(&str, i32); 10] = [
    ("n", -9),
    ("u", -6),
    ("m", -3),
    ("", 0),
    ("k", 3),
    ("M", 6),
    ("G", 9),
    ("T", 12),
    ("P", 15),
    ("E", 18),
];
/// Binary SI suffixes, indexed by power of 1024.
const BINARY: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
/// All letters that occur in suffixes.
const LETTERS: [char; 12] = ['e', 'E', 'i', 'n', 'u', 'm', 'k', 'K', 'M', 'G', 'T', 'P'];
/// The smallest power of ten that a quantity can represent.
const NANO: i32 = -9;
/// The precision of resource lists, as a power of ten.
const MILLI: i32 = -3;
/// Maximum number of digits that are parsed. Every number of this length fits an `i128`.
const MAX_DIGITS: usize = 38;
/// Upper bound of the significand. The canonical form adds up to two zeros and must still parse.
const MAX_SIGNIFICANT: u128 = 10_u128.pow(36);
/// Maximum absolute value of a parsed exponent.
const MAX_EXPONENT: i32 = 1000;

/// An invalid quantity. The first three messages are upstream's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum QuantityError {
    /// The syntax is invalid.
    #[error("quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'")]
    Format,
    /// The numeric part is missing.
    #[error("unable to parse numeric part of quantity")]
    Number,
    /// The suffix is unknown.
    #[error("unable to parse quantity's suffix")]
    Suffix,
    /// The number has more than 36 significant digits, or an exponent beyond 1,000.
    #[error("quantities of more than 36 digits are not supported")]
    TooLong,
}

/// The notation of a quantity, which formatting preserves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    /// `1500m`, `2k`.
    Decimal,
    /// `1500e-3`, `2e3`.
    Exponent,
    /// `512Mi`.
    Binary,
}

/// A quantity: `digits` times ten to the power of `exponent`. Comparison is numeric and ignores the notation.
#[derive(Debug, Clone, Copy)]
pub struct Quantity {
    digits: i128,
    exponent: i32,
    format: Format,
}

impl Quantity {
    /// The quantity 0.
    pub const ZERO: Self = Self::whole(0);

    /// Returns an integer quantity in decimal notation.
    pub const fn whole(number: i64) -> Self {
        Self {
            digits: number as i128,
            exponent: 0,
            format: Format::Decimal,
        }
    }

    /// Returns a number of bytes in binary notation, such as `3604Ki`.
    pub const fn from_bytes(bytes: u64) -> Self {
        Self {
            digits: bytes as i128,
            exponent: 0,
            format: Format::Binary,
        }
    }

    /// Returns a number of billionths, such as nanocores, in decimal notation.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self {
            digits: nanos as i128,
            exponent: NANO,
            format: Format::Decimal,
        }
    }

    /// Parses a quantity such as `100m`, `1.5Gi` or `2e3`.
    ///
    /// # Errors
    /// The string is malformed or has too many digits.
    pub fn parse(text: &str) -> Result<Self, QuantityError> {
        let (negative, unsigned) = match text.as_bytes().first().ok_or(QuantityError::Format)? {
            b'-' => (true, &text[1..]),
            b'+' => (false, &text[1..]),
            _ => (false, text),
        };
        let (whole, fraction, suffix) = split_number(unsigned);
        let power = suffix.trim_start_matches(LETTERS);
        let power = power.strip_prefix(['-', '+']).unwrap_or(power);
        if !power.bytes().all(|b| b.is_ascii_digit()) {
            return Err(QuantityError::Format);
        }
        let (factor, exponent, format) = unit(suffix)?;
        // Upstream reads a missing number as zero, except where it needs arbitrary precision.
        if whole.is_empty() && fraction.is_empty() && (factor >= 1 << 50 || exponent < NANO) {
            return Err(QuantityError::Number);
        }
        let digits = Cow::Borrowed(whole) + fraction;
        Self::scaled(&digits, factor, exponent, fraction.len())
            .map(|(digits, exponent)| Self {
                digits: if negative { -digits } else { digits },
                exponent,
                format,
            })
            .map(Self::within_bounds)
            .filter(|amount| {
                amount.digits.unsigned_abs() < MAX_SIGNIFICANT
                    || amount.reduced().digits.unsigned_abs() < MAX_SIGNIFICANT
            })
            .ok_or(QuantityError::TooLong)
    }

    /// Returns the significand, `digits` times `factor`, and its exponent when the last `fraction` digits follow the
    /// decimal point.
    fn scaled(digits: &str, factor: i128, exponent: i32, fraction: usize) -> Option<(i128, i32)> {
        let digits = digits.trim_start_matches('0');
        if digits.len() > MAX_DIGITS {
            return None;
        }
        let number: i128 = if digits.is_empty() { 0 } else { digits.parse().ok()? };
        Some((
            number.checked_mul(factor)?,
            exponent.checked_sub(i32::try_from(fraction).ok()?)?,
        ))
    }

    /// Parses a JSON string or number.
    ///
    /// # Errors
    /// As [`Quantity::parse`].
    pub fn read(value: &Value) -> Result<Self, QuantityError> {
        match value {
            Value::String(text) => Self::parse(text.trim()),
            Value::Number(number) => Self::parse(&number.to_string()),
            _ => Err(QuantityError::Format),
        }
    }

    /// Parses a JSON string or number, and returns zero if it is invalid.
    pub fn of(value: &Value) -> Self {
        Self::read(value).unwrap_or(Self::ZERO)
    }

    /// Rounds up to nanos, so that a non-zero request never becomes zero, and caps binary quantities at `i64::MAX`.
    fn within_bounds(mut self) -> Self {
        self = self.round_up(NANO);
        if self.format == Format::Binary {
            let limit = Self::whole(i64::MAX);
            if self > limit {
                (self.digits, self.exponent) = (limit.digits, limit.exponent);
            }
            if self > Self::ZERO && self < Self::whole(1) {
                self.format = Format::Decimal;
            }
        }
        self
    }

    /// Rounds away from zero to a multiple of ten to the power of `exponent`.
    #[must_use]
    fn round_up(mut self, exponent: i32) -> Self {
        if self.exponent >= exponent {
            return self;
        }
        let excess = u32::try_from(exponent - self.exponent).unwrap_or(u32::MAX);
        self.digits = match 10_i128.checked_pow(excess) {
            Some(unit) => self.digits / unit + (self.digits % unit).signum(),
            None => self.digits.signum(),
        };
        self.exponent = exponent;
        self
    }

    /// Rounds away from zero to thousandths, the precision of resource lists.
    #[must_use]
    pub fn in_milli(self) -> Self {
        self.round_up(MILLI)
    }

    /// Returns the value in units of ten to the power of `exponent`, rounded away from zero and saturated to 64 bits.
    fn units(self, exponent: i32) -> i64 {
        let rounded = self.round_up(exponent);
        let most = if self.digits < 0 { i64::MIN } else { i64::MAX };
        u32::try_from(rounded.exponent - exponent)
            .ok()
            .filter(|_| rounded.digits != 0)
            .map_or(Some(0), |shift| {
                10_i128
                    .checked_pow(shift)
                    .and_then(|unit| rounded.digits.checked_mul(unit))
            })
            .and_then(|number| i64::try_from(number).ok())
            .unwrap_or(most)
    }

    /// Returns the value as an integer, rounded away from zero and saturated to 64 bits.
    pub fn value(self) -> i64 {
        self.units(0)
    }

    /// Returns the value in thousandths, rounded away from zero and saturated to 64 bits.
    pub fn milli_value(self) -> i64 {
        self.units(MILLI)
    }

    /// Returns an approximate floating-point value, computed from the canonical form.
    pub fn approximate(self) -> f64 {
        let text = self.to_string();
        let (digits, _, suffix) = split_number(text.trim_start_matches('-'));
        // Only an exponent that is too large to parse fails here, and that overflows to infinity.
        let (factor, exponent, _) = unit(suffix).unwrap_or((1, MAX_EXPONENT, Format::Exponent));
        let number = digits.parse::<f64>().unwrap_or_default() * (self.digits.signum() * factor) as f64;
        if exponent < 0 {
            number / 10_f64.powi(-exponent)
        } else {
            number * 10_f64.powi(exponent)
        }
    }

    /// Returns both significands scaled to the smaller exponent, and that exponent. `None` on overflow.
    fn aligned(self, other: Self) -> Option<(i128, i128, i32)> {
        let (one, two) = (self.reduced(), other.reduced());
        let exponent = one.exponent.min(two.exponent);
        let at = |q: Self| {
            let shift = u32::try_from(q.exponent - exponent).ok()?;
            q.digits.checked_mul(10_i128.checked_pow(shift)?)
        };
        Some((at(one)?, at(two)?, exponent))
    }

    /// Returns the sum in the notation of the first non-zero operand. On overflow returns the larger operand, because
    /// the smaller one is below the available precision.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        let format = if self.digits == 0 { other.format } else { self.format };
        let sum = self
            .aligned(other)
            .and_then(|(a, b, exponent)| Some((a.checked_add(b)?, exponent)));
        sum.map_or_else(
            || self.max(other),
            |(digits, exponent)| Self {
                digits,
                exponent,
                format,
            },
        )
    }

    /// Returns whether this is an integer multiple of `other`. `false` if `other` is zero.
    pub fn is_multiple_of(self, other: Self) -> bool {
        self.aligned(other).is_some_and(|(a, b, _)| a.checked_rem(b) == Some(0))
    }

    /// Removes trailing zeros from the significand.
    fn reduced(mut self) -> Self {
        if self.digits == 0 {
            self.exponent = 0;
        }
        while self.digits != 0 && self.digits % 10 == 0 {
            self.digits /= 10;
            self.exponent += 1;
        }
        self
    }

    /// Returns the value if it is an integer that fits 128 bits.
    fn integer(self) -> Option<i128> {
        let reduced = self.reduced();
        let power = u32::try_from(reduced.exponent).ok()?;
        reduced.digits.checked_mul(10_i128.checked_pow(power)?)
    }
}

impl Ord for Quantity {
    fn cmp(&self, other: &Self) -> Ordering {
        if self.exponent == other.exponent {
            return self.digits.cmp(&other.digits);
        }
        let signs = self.digits.signum().cmp(&other.digits.signum());
        if signs.is_ne() || self.digits == 0 {
            return signs;
        }
        match self.aligned(*other) {
            Some((a, b, _)) => a.cmp(&b),
            // Alignment overflowed, so the order of magnitude decides.
            None => {
                let place = |q: &Self| i64::from(q.exponent) + i64::from(q.digits.unsigned_abs().ilog10());
                let places = place(self).cmp(&place(other));
                if self.digits < 0 { places.reverse() } else { places }
            }
        }
    }
}

impl PartialOrd for Quantity {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Quantity {}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().position(|b| !b.is_ascii_digit()).unwrap_or(text.len()))
}

/// Splits an unsigned quantity into integer digits, fraction digits and suffix.
fn split_number(unsigned: &str) -> (&str, &str, &str) {
    let (whole, rest) = split_digits(unsigned);
    let (fraction, suffix) = rest.strip_prefix('.').map_or(("", rest), split_digits);
    (whole, fraction, suffix)
}

/// Parses a suffix to a factor, a power of ten and a notation.
fn unit(suffix: &str) -> Result<(i128, i32, Format), QuantityError> {
    if let Some((_, exponent)) = DECIMAL.iter().find(|(letter, _)| *letter == suffix) {
        return Ok((1, *exponent, Format::Decimal));
    }
    if let Some(power) = BINARY.iter().position(|letters| *letters == suffix) {
        return Ok((1_i128 << (10 * power), 0, Format::Binary));
    }
    let power = suffix.strip_prefix(['e', 'E']).ok_or(QuantityError::Suffix)?;
    let exponent: i64 = power.parse().map_err(|_| QuantityError::Suffix)?;
    match i32::try_from(exponent) {
        Ok(exponent) if exponent.abs() <= MAX_EXPONENT => Ok((1, exponent, Format::Exponent)),
        _ => Err(QuantityError::TooLong),
    }
}

impl fmt::Display for Quantity {
    /// Writes the canonical form: no fraction, and the largest unit that needs none.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.digits == 0 {
            return f.write_str("0");
        }
        // As upstream, values below 1024 use decimal notation.
        if self.format == Format::Binary
            && let Some(mut number) = self.integer().filter(|n| n.abs() >= 1024)
        {
            let mut power = 0;
            while number % 1024 == 0 && power + 1 < BINARY.len() {
                number /= 1024;
                power += 1;
            }
            return write!(f, "{number}{}", BINARY[power]);
        }
        let mut amount = self.reduced();
        let largest = DECIMAL[DECIMAL.len() - 1].1;
        let (shift, exponent) = if self.format != Format::Exponent && amount.exponent > largest {
            (amount.exponent - largest, largest)
        } else {
            let shift = amount.exponent.rem_euclid(3);
            (shift, amount.exponent - shift)
        };
        amount.exponent = exponent;
        write!(f, "{}", amount.digits)?;
        (0..shift).try_for_each(|_| f.write_str("0"))?;
        match DECIMAL.iter().find(|(_, power)| *power == exponent) {
            _ if self.format == Format::Exponent && exponent != 0 => write!(f, "e{exponent}"),
            Some((letter, _)) => f.write_str(letter),
            None => write!(f, "e{exponent}"),
        }
    }
}

/// Returns the canonical form of a quantity, or `None` if it is invalid.
pub fn canonical(text: &str) -> Option<String> {
    Quantity::parse(text).ok().map(|amount| amount.to_string())
}

/// Recognises the usual quantities, such as `100m` and `64Mi`, without parsing them. They are valid and canonical, and
/// whole in thousandths.
pub fn is_simple(text: &str) -> bool {
    let (digits, suffix) = split_digits(text);
    (1..=3).contains(&digits.len())
        && !digits.starts_with('0')
        && matches!(suffix, "" | "m" | "k" | "M" | "G" | "Ki" | "Mi" | "Gi" | "Ti")
}

/// Returns the string that upstream stores for a quantity field: the canonical form, or the text as sent where
/// upstream's parser takes it for canonical (`1.125`, `+1`, `1E3`).
///
/// # Errors
/// As [`Quantity::parse`].
pub fn stored(value: &Value) -> Result<String, QuantityError> {
    let text = match value {
        Value::String(text) => text.trim().to_owned(),
        Value::Number(number) => number.to_string(),
        _ => return Err(QuantityError::Format),
    };
    let amount = Quantity::parse(&text)?;
    Ok(if is_kept_as_sent(&text) {
        text
    } else {
        amount.to_string()
    })
}

/// Returns whether a valid quantity takes the 64-bit fast path of upstream's parser and passes its test for a canonical form.
fn is_kept_as_sent(text: &str) -> bool {
    let (whole, fraction, suffix) = split_number(text.trim_start_matches(['+', '-']));
    let whole = whole.trim_start_matches('0');
    let digits = Cow::Borrowed(whole) + fraction;
    match unit(suffix) {
        _ if whole.is_empty() || digits.len() > 18 => false,
        Ok((factor, _, Format::Binary)) => {
            let fits = whole.len() + factor.trailing_zeros() as usize * 3 / 10 <= 14;
            fits && fraction.is_empty() && whole.parse::<u64>().is_ok_and(|number| !number.is_multiple_of(8))
        }
        Ok((_, exponent, _)) => {
            let scale = exponent - fraction.len() as i32;
            scale >= NANO && scale % 3 == 0 && !digits.ends_with("000")
        }
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    fn q(text: &str) -> Quantity {
        Quantity::parse(text).unwrap()
    }

    #[test]
    fn canonical_forms() {
        let table = [
            ("0", "0"),
            ("0m", "0"),
            ("m", "0"),
            (".", "0"),
            ("1000m", "1"),
            ("0.5", "500m"),
            ("00.50", "500m"),
            ("1.5M", "1500k"),
            ("100000k", "100M"),
            ("1e3", "1e3"),
            ("1E4", "10e3"),
            ("10", "10"),
            ("1e-3", "1e-3"),
            ("2048", "2048"),
            ("2000", "2k"),
            ("1024Mi", "1Gi"),
            ("1536Mi", "1536Mi"),
            ("0.5Gi", "512Mi"),
            ("1023Ki", "1023Ki"),
            ("0.5Ki", "512"),
            ("1.5", "1500m"),
            ("1.5n", "2n"),
            ("+1", "1"),
            ("-1.5k", "-1500"),
            (".5", "500m"),
            ("5.", "5"),
            ("007", "7"),
            ("1E", "1E"),
            ("10E", "10E"),
            ("1000E", "1000E"),
            ("9Ei", "9223372036854775807"),
            ("0.0000000001", "1n"),
            ("1u", "1u"),
            ("-1000.0000001Ei", "-1152921504722139126460684697600n"),
        ];
        for (text, expected) in table {
            assert_eq!(canonical(text).as_deref(), Some(expected), "{text}");
        }
    }

    #[test]
    fn stored_form_keeps_what_upstream_takes_for_canonical() {
        for text in ["1.125", "+1", "1E3", "007", "1.500", "+3Gi", "5."] {
            assert_eq!(stored(&json!(text)).as_deref(), Ok(text));
        }
        for (sent, expected) in [
            (json!(4), "4"),
            (json!(0.125), "125m"),
            (json!(2000), "2k"),
            (json!(" 1.5 "), "1500m"),
            (json!("1.000"), "1"),
            (json!("+8Gi"), "8Gi"),
            (json!("1024Mi"), "1Gi"),
        ] {
            assert_eq!(stored(&sent).as_deref(), Ok(expected), "{sent}");
        }
    }

    #[test]
    fn invalid_quantities_are_rejected() {
        let table = [
            ("", QuantityError::Format),
            (" ", QuantityError::Format),
            ("1x", QuantityError::Format),
            ("1Kib", QuantityError::Format),
            ("1.2.3", QuantityError::Format),
            ("1 k", QuantityError::Format),
            ("--1", QuantityError::Suffix),
            ("0x1", QuantityError::Format),
            ("Pi", QuantityError::Number),
            (".e-12", QuantityError::Number),
            ("ki", QuantityError::Suffix),
            ("1kk", QuantityError::Suffix),
            ("1ii", QuantityError::Suffix),
            ("1e", QuantityError::Suffix),
            ("1K", QuantityError::Suffix),
            ("1e9999999999", QuantityError::TooLong),
            ("-999999999999.000000001Ei", QuantityError::TooLong),
            ("100000000000000000000000000000000000001", QuantityError::TooLong),
        ];
        for (text, expected) in table {
            assert_eq!(Quantity::parse(text).unwrap_err(), expected, "{text}");
        }
    }

    #[test]
    fn json_strings_and_numbers_are_parsed() {
        let read = |value: Value| Quantity::read(&value).map(|amount| amount.in_milli().to_string());
        assert_eq!(read(json!("0.0001")).as_deref(), Ok("1m"));
        assert_eq!(read(json!(" 1500u ")).as_deref(), Ok("2m"));
        assert_eq!(read(json!(0.5)).as_deref(), Ok("500m"));
        assert_eq!(read(json!([])), Err(QuantityError::Format));
        assert_eq!(Quantity::of(&json!("no")), Quantity::ZERO);
    }

    #[test]
    fn sums_keep_the_first_format() {
        let sum = |a: &str, b: &str| q(a).plus(q(b)).to_string();
        assert_eq!(sum("100m", "1"), "1100m");
        assert_eq!(sum("1Gi", "512Mi"), "1536Mi");
        assert_eq!(sum("0", "512Mi"), "512Mi");
        assert_eq!(sum("1Gi", "1k"), "1073742824");
        assert_eq!(sum("1", "1e900"), sum("1e900", "0"));
    }

    #[test]
    fn comparison_ignores_notation() {
        assert_eq!(q("1Ki"), q("1024"));
        let ascending = ["-1e900", "-2Gi", "-1n", "0", "1n", "1", "1M", "1Mi", "1e900", "2e900"];
        for pair in ascending.windows(2) {
            assert!(q(pair[0]) < q(pair[1]), "{pair:?}");
        }
    }

    #[test]
    fn value_and_milli_value_round_and_saturate() {
        assert_eq!((q("1500m").value(), q("1500m").milli_value()), (2, 1500));
        assert_eq!((q("-1500u").value(), q("-1500u").milli_value()), (-1, -2));
        assert_eq!((q("1e999").value(), q("-1e999").milli_value()), (i64::MAX, i64::MIN));
        assert_eq!((q("0e999").value(), q("0").milli_value()), (0, 0));
    }

    #[test]
    fn multiples_are_detected() {
        assert!(q("4Mi").is_multiple_of(q("2Mi")) && q("0").is_multiple_of(q("2Mi")));
        assert!(!q("3Mi").is_multiple_of(q("2Mi")) && !q("3Mi").is_multiple_of(q("0")));
    }

    #[test]
    fn nanos_and_bytes_use_the_largest_exact_unit() {
        let cpus = [
            (0, "0"),
            (1, "1n"),
            (11_177_547, "11177547n"),
            (1_500_000, "1500u"),
            (250_000_000, "250m"),
            (1_500_000_000, "1500m"),
            (12_000_000_000, "12"),
        ];
        for (nano_cores, expected) in cpus {
            assert_eq!(Quantity::from_nanos(nano_cores).to_string(), expected);
        }
        let sizes = [
            (0, "0"),
            (1000, "1k"),
            (3_690_496, "3604Ki"),
            (1 << 30, "1Gi"),
            (1_234_567, "1234567"),
        ];
        for (bytes, expected) in sizes {
            assert_eq!(Quantity::from_bytes(bytes).to_string(), expected);
        }
    }

    #[test]
    fn approximate_applies_sign_and_suffix() {
        let values = ["0", "-1500m", "2Ki", "3e3"].map(|text| q(text).approximate());
        assert_eq!(values, [0.0, -1.5, 2048.0, 3000.0]);
    }

    proptest! {
        #[test]
        fn canonical_form_is_idempotent(text in "[+-]?[0-9]{0,12}\\.?[0-9]{0,12}(n|u|m|k|M|G|E|Ki|Mi|Gi|Ei|e[+-]?[0-9]{1,2})?") {
            if let Some(form) = canonical(&text) {
                let again = canonical(&form);
                prop_assert_eq!(again.as_deref(), Some(form.as_str()));
                prop_assert!(q(&form) == q(&text));
            }
        }

        #[test]
        fn parser_does_not_panic(text in "\\PC*", like in "[-+]?[0-9.eEinumkKMGTPi]{0,40}") {
            for text in [text, like] {
                if let Ok(amount) = Quantity::parse(&text) {
                    let _ = (amount.to_string(), amount.value(), amount.milli_value(), amount.plus(amount));
                }
            }
        }
    }

    #[test]
    fn simple_quantities_are_canonical() {
        let suffixes = DECIMAL.iter().map(|unit| unit.0).chain(BINARY);
        let all = suffixes.flat_map(|suffix| (0..2100).map(move |number| format!("{number}{suffix}")));
        for text in all.filter(|text| is_simple(text)) {
            assert_eq!(Quantity::parse(&text).unwrap().in_milli().to_string(), text);
        }
        assert!(is_simple("64Mi") && !is_simple("064Mi"));
    }
}
