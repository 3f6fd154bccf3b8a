//! Detection of YAML timestamps, which decode as strings and are quoted when encoded.

use jiff::civil::Date;

/// Returns whether a string is a date, with or without a time, in a format that go-yaml accepts.
pub(crate) fn is_timestamp(text: &str) -> bool {
    let mut cursor = Cursor(text.as_bytes());
    let Some(years) = cursor.fixed(4) else {
        return false;
    };
    cursor.date(years).is_some() && (cursor.0.is_empty() || cursor.time().is_some())
}

struct Cursor<'a>(&'a [u8]);

impl Cursor<'_> {
    fn take(&mut self, wanted: u8) -> Option<()> {
        let (first, rest) = self.0.split_first()?;
        (*first == wanted).then(|| self.0 = rest)
    }

    /// Consumes a number of exactly `digits` digits.
    fn fixed(&mut self, digits: usize) -> Option<u32> {
        let (number, rest) = self.0.split_at_checked(digits)?;
        let value = number.iter().try_fold(0, |value, byte| {
            byte.is_ascii_digit().then(|| value * 10 + u32::from(byte - b'0'))
        })?;
        self.0 = rest;
        Some(value)
    }

    /// Consumes a number of one or two digits.
    fn short(&mut self) -> Option<u32> {
        self.fixed(2).or_else(|| self.fixed(1))
    }

    fn date(&mut self, year: u32) -> Option<()> {
        self.take(b'-')?;
        let month = self.short()?;
        self.take(b'-')?;
        let day = self.short()?;
        // The casts are lossless: the year has four digits, the month and the day at most two.
        Date::new(year as i16, month as i8, day as i8).ok().map(drop)
    }

    /// Consumes a time: with a zone after `T`, or without one after spaces.
    fn time(&mut self) -> Option<()> {
        let zoned = matches!(self.0.first(), Some(b'T' | b't'));
        if zoned {
            self.0 = &self.0[1..];
        } else {
            self.take(b' ')?;
            while self.take(b' ').is_some() {}
        }
        let hour = self.short()?;
        self.take(b':')?;
        let minute = self.short()?;
        self.take(b':')?;
        let second = self.short()?;
        if hour > 23 || minute > 59 || second > 59 {
            return None;
        }
        if let [b'.' | b',', b'0'..=b'9', ..] = self.0 {
            self.0 = &self.0[1..];
            while let [b'0'..=b'9', rest @ ..] = self.0 {
                self.0 = rest;
            }
        }
        if zoned {
            self.zone()?;
        }
        self.0.is_empty().then_some(())
    }

    fn zone(&mut self) -> Option<()> {
        if self.take(b'Z').is_some() {
            return Some(());
        }
        self.take(b'+').or_else(|| self.take(b'-'))?;
        let hours = self.fixed(2)?;
        self.take(b':')?;
        let minutes = self.fixed(2)?;
        (hours <= 24 && minutes <= 60).then_some(())
    }
}
