//! A cursor that skips JSON values with vectorised searches. It does not validate them, so it is for
//! objects that the API server encoded.

use std::ops::Range;

use memchr::{memchr_iter, memchr2, memchr3_iter};

/// Returns the position of the value at a path of field names. The text after it is not read.
pub fn locate(json: &[u8], path: &[&str]) -> Option<Range<usize>> {
    let mut cursor = Cursor::new(json);
    for wanted in path {
        cursor.eat(b'{').then_some(())?;
        while cursor.name()? != wanted.as_bytes() {
            cursor.value().filter(|_| cursor.eat(b','))?;
        }
    }
    cursor.value()
}

/// A position in JSON text. Its methods return `None` for text that they cannot follow.
#[derive(Debug)]
pub struct Cursor<'a> {
    /// The whole text.
    pub json: &'a [u8],
    at: usize,
}

impl<'a> Cursor<'a> {
    /// Starts at the beginning of the text.
    #[inline]
    pub fn new(json: &'a [u8]) -> Self {
        Self { json, at: 0 }
    }

    /// Skips whitespace, and returns the next byte.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        while self.json.get(self.at)?.is_ascii_whitespace() {
            self.at += 1;
        }
        Some(self.json[self.at])
    }

    /// Consumes `byte` if it is next.
    #[inline]
    pub fn eat(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    /// Consumes a comma or the closing bracket, and returns whether another member or item follows.
    #[inline]
    pub fn has_more(&mut self, close: u8) -> bool {
        self.eat(b',') || !self.eat(close)
    }

    /// Reads a member's name and its colon. The name must have no escapes.
    pub fn name(&mut self) -> Option<&'a [u8]> {
        let rest = self.eat(b'"').then(|| &self.json[self.at..])?;
        let length = memchr2(b'"', b'\\', rest)?;
        self.at += length;
        (self.eat(b'"') && self.eat(b':')).then_some(&rest[..length])
    }

    /// Skips a value, and returns its position.
    pub fn value(&mut self) -> Option<Range<usize>> {
        if !self.eat(b'{') {
            return self.whole_value();
        }
        // Most braces are inside lists, such as `managedFields`, which are faster to skip by their own brackets.
        let start = self.at - 1;
        while self.has_more(b'}') {
            self.whole_value().filter(|_| self.eat(b':'))?;
            self.whole_value()?;
        }
        Some(start..self.at)
    }

    fn whole_value(&mut self) -> Option<Range<usize>> {
        let first = self.peek()?;
        let (start, rest) = (self.at, &self.json[self.at..]);
        self.at += match first {
            b'"' => string_length(rest),
            b'{' => nested_length(rest, b'{', b'}'),
            b'[' => nested_length(rest, b'[', b']'),
            _ => rest
                .iter()
                .position(|byte| matches!(byte, b',' | b'}' | b']' | ..=b' ')),
        }?;
        (self.at > start).then_some(start..self.at)
    }
}

fn string_length(json: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        at += memchr2(b'"', b'\\', json.get(at..)?)?;
        if json[at] == b'"' {
            return Some(at + 1);
        }
        at += 2;
    }
}

/// Visits only backslashes and one type of bracket. An odd number of quotes before a bracket puts it in a string.
fn nested_length(json: &[u8], open: u8, close: u8) -> Option<usize> {
    let (mut depth, mut counted, mut is_in_string) = (0_usize, 0, false);
    for at in memchr3_iter(open, close, b'\\', json) {
        // This byte is escaped.
        let Some(between) = json.get(counted..at) else { continue };
        if json[at] == b'\\' {
            (counted, is_in_string) = (at + 2, true);
            continue;
        }
        is_in_string ^= memchr_iter(b'"', between).count() % 2 == 1;
        counted = at + 1;
        match (is_in_string, json[at] == open) {
            (true, _) => {}
            (false, true) => depth += 1,
            (false, false) if depth == 1 => return Some(counted),
            (false, false) => depth -= 1,
        }
    }
    None
}
