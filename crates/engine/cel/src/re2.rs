//! Translator from Go's `regexp` syntax (RE2) to an equivalent pattern for the `regex` crate.
//!
//! No input is copied verbatim: literals are escaped, flags are resolved into each atom, and groups do not capture.
//! Syntax that only the `regex` crate has (nested classes, `&&`, `\<`, `(?x)`) is therefore unreachable.

use std::fmt::Write;

/// Maximum repeat count, and maximum product of nested counts, as in Go.
const REPEAT_MAX: usize = 1_000;
/// Maximum nesting of groups. Compilation recurses once per level.
const DEPTH_MAX: usize = 100;
/// Approximate NFA states of a class that spans UTF-8 sequences (`.`, `[^a]`), and of a Unicode category or script.
const WIDE_WEIGHT: usize = 10;
const UNICODE_WEIGHT: usize = 1_000;
/// An empty class, which never matches.
const NOTHING: &str = "[a&&b]";
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper", "word",
    "xdigit",
];
const CATEGORIES: &str =
    "Cc Cf Co L Ll Lm Lo Lt Lu M Mc Me Mn N Nd Nl No P Pc Pd Pe Pf Pi Po Ps S Sc Sk Sm So Z Zl Zp Zs";
/// Other names of four letters are ISO 15924 codes, which Go does not accept.
const FOUR_LETTER_SCRIPTS: [&str; 9] = ["Ahom", "Cham", "Kawi", "Lisu", "Miao", "Modi", "Newa", "Thai", "Toto"];

const BAD_ESCAPE: &str = "invalid escape sequence";
const BAD_RANGE: &str = "invalid character class range";
const BAD_COUNT: &str = "invalid repeat count";

/// A pattern in the syntax of the `regex` crate.
#[derive(Debug)]
pub(crate) struct Translation {
    pub(crate) text: String,
    pub(crate) size: Size,
}

/// The size of a subexpression with its counted repetitions expanded.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Size {
    /// Number of atoms: the worst-case matching steps per input character.
    pub(crate) states: usize,
    /// Approximate states of the byte-wise NFA, a measure of compile time and memory.
    pub(crate) weight: usize,
    /// Largest product of nested repeat counts.
    copies: usize,
}

impl Size {
    fn atom(weight: usize) -> Self {
        Self {
            states: 1,
            weight,
            copies: 1,
        }
    }

    fn then(self, other: Self) -> Self {
        Self {
            states: self.states.saturating_add(other.states),
            weight: self.weight.saturating_add(other.weight),
            copies: self.copies.max(other.copies),
        }
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct Flags {
    fold_case: bool,
    multi_line: bool,
    dot_all: bool,
    ungreedy: bool,
}

/// The operand of a repetition that may follow.
struct Operand {
    /// Offset of the operand in the output.
    start: usize,
    size: Size,
    repeated: bool,
}

/// An open group, or the whole pattern.
#[derive(Default)]
struct Group {
    start: usize,
    flags: Flags,
    /// The size of everything before `last`.
    size: Size,
    last: Option<Operand>,
}

impl Group {
    fn flush(&mut self) {
        if let Some(last) = self.last.take() {
            self.size = self.size.then(last.size);
        }
    }
}

/// Errors are Go's messages without the prefix `error parsing regexp: `.
type Result<T> = std::result::Result<T, String>;

fn fail<T>(what: &str, at: &str) -> Result<T> {
    Err(format!("{what}: `{at}`"))
}

/// Translates a pattern, or returns the error that Go's `regexp.Compile` gives for it.
pub(crate) fn translate(pattern: &str) -> Result<Translation> {
    let mut parser = Parser {
        whole: pattern,
        rest: pattern,
        out: String::with_capacity(pattern.len() * 2),
        group: Group::default(),
        outer: Vec::new(),
    };
    parser.run()?;
    parser.group.flush();
    Ok(Translation {
        text: parser.out,
        size: parser.group.size,
    })
}

struct Parser<'p> {
    whole: &'p str,
    rest: &'p str,
    out: String,
    group: Group,
    outer: Vec<Group>,
}

impl<'p> Parser<'p> {
    /// Returns the input consumed since `start`.
    fn since(&self, start: &'p str) -> &'p str {
        &start[..start.len() - self.rest.len()]
    }

    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    fn skip(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn run(&mut self) -> Result<()> {
        let mut last_repeat = None;
        loop {
            let start = self.rest;
            let Some(first) = self.next() else { break };
            let flags = self.group.flags;
            let mut counts = None;
            match first {
                '(' => self.open(start)?,
                ')' => self.close()?,
                '|' => {
                    self.group.flush();
                    self.out.push('|');
                }
                '^' => self.atom(if flags.multi_line { "(?m:^)" } else { r"\A" }, 1),
                '$' => self.atom(if flags.multi_line { "(?m:$)" } else { r"\z" }, 1),
                '.' => self.atom(if flags.dot_all { "(?s:.)" } else { "." }, WIDE_WEIGHT),
                '[' => self.class(start)?,
                '\\' => self.backslash(start)?,
                '*' => counts = Some((0, None)),
                '+' => counts = Some((1, None)),
                '?' => counts = Some((0, Some(1))),
                '{' => {
                    counts = self.counts(start)?;
                    if counts.is_none() {
                        self.literal(u32::from('{'));
                    }
                }
                other => self.literal(u32::from(other)),
            }
            if let Some((min, max)) = counts {
                self.repeat(min, max, start, last_repeat)?;
            }
            last_repeat = counts.map(|_| start);
        }
        if self.outer.is_empty() {
            Ok(())
        } else {
            fail("missing closing )", self.whole)
        }
    }

    fn operand(&mut self, start: usize, size: Size) {
        self.group.flush();
        self.group.last = Some(Operand {
            start,
            size,
            repeated: false,
        });
    }

    fn atom(&mut self, text: &str, weight: usize) {
        self.operand(self.out.len(), Size::atom(weight));
        self.out.push_str(text);
    }

    /// Emits an atom, case-insensitive if the flag `i` is set.
    fn foldable(&mut self, text: &str, weight: usize) {
        if self.group.flags.fold_case {
            self.atom(&format!("(?i:{text})"), weight.saturating_add(2));
        } else {
            self.atom(text, weight);
        }
    }

    fn literal(&mut self, code: u32) {
        match char::from_u32(code) {
            Some(c) if c.is_ascii_alphanumeric() => self.foldable(c.encode_utf8(&mut [0; 4]), 1),
            Some(c) => self.foldable(&format!(r"\x{{{code:x}}}"), c.len_utf8()),
            // Go accepts surrogates, which no string contains.
            None => self.atom(NOTHING, 1),
        }
    }

    /// Parses the input after `(`: a group prefix, or standalone flags.
    fn open(&mut self, start: &'p str) -> Result<()> {
        let mut flags = self.group.flags;
        if (self.rest.len() > 3 && self.skip("?P<")) || (self.rest.len() > 2 && self.skip("?<")) {
            let Some((name, after)) = self.rest.split_once('>') else {
                return fail("invalid named capture", start);
            };
            self.rest = after;
            if name.is_empty() || !name.chars().all(|c| c == '_' || c.is_ascii_alphanumeric()) {
                return fail("invalid named capture", self.since(start));
            }
        } else if self.skip("?") {
            let (mut on, mut seen) = (true, false);
            loop {
                match self.next() {
                    Some('i') => (flags.fold_case, seen) = (on, true),
                    Some('m') => (flags.multi_line, seen) = (on, true),
                    Some('s') => (flags.dot_all, seen) = (on, true),
                    Some('U') => (flags.ungreedy, seen) = (on, true),
                    Some('-') if on => (on, seen) = (false, false),
                    Some(':') if on || seen => break,
                    Some(')') if on || seen => {
                        self.group.flags = flags;
                        return Ok(());
                    }
                    _ => return fail("invalid or unsupported Perl syntax", self.since(start)),
                }
            }
        }
        if self.outer.len() >= DEPTH_MAX {
            return fail("expression nests too deeply", self.whole);
        }
        let inner = Group {
            start: self.out.len(),
            flags,
            ..Group::default()
        };
        self.outer.push(std::mem::replace(&mut self.group, inner));
        self.out.push_str("(?:");
        Ok(())
    }

    fn close(&mut self) -> Result<()> {
        let Some(outer) = self.outer.pop() else {
            return fail("unexpected )", self.whole);
        };
        let mut inner = std::mem::replace(&mut self.group, outer);
        inner.flush();
        self.out.push(')');
        self.operand(inner.start, inner.size.then(Size::atom(1)));
        Ok(())
    }

    /// Parses `n}`, `n,}` or `n,m}`. After anything else the opening brace is a literal.
    fn counts(&mut self, start: &'p str) -> Result<Option<(usize, Option<usize>)>> {
        let after = self.rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == ',');
        let inside = &self.rest[..self.rest.len() - after.len()];
        let Some(after) = after.strip_prefix('}') else {
            return Ok(None);
        };
        let number = |digits: &str| {
            let plain = digits == "0" || !(digits.is_empty() || digits.starts_with('0') || digits.contains(','));
            plain.then(|| digits.parse().unwrap_or(usize::MAX))
        };
        let (min, max) = inside.split_once(',').unwrap_or((inside, inside));
        let (min, max) = match (number(min), number(max)) {
            (Some(min), Some(max)) => (min, Some(max)),
            (Some(min), None) if max.is_empty() => (min, None),
            _ => return Ok(None),
        };
        self.rest = after;
        if min > REPEAT_MAX || max.is_some_and(|max| max > REPEAT_MAX || max < min) {
            return fail(BAD_COUNT, self.since(start));
        }
        Ok(Some((min, max)))
    }

    fn repeat(&mut self, min: usize, max: Option<usize>, start: &'p str, last_repeat: Option<&'p str>) -> Result<()> {
        let lazy = self.skip("?") != self.group.flags.ungreedy;
        if let Some(last_repeat) = last_repeat {
            return fail("invalid nested repetition operator", self.since(last_repeat));
        }
        let Some(mut operand) = self.group.last.take() else {
            return fail("missing argument to repetition operator", self.since(start));
        };
        let times = max.unwrap_or(min).max(1);
        operand.size = Size {
            states: operand.size.states.saturating_mul(times),
            weight: operand.size.weight.saturating_add(1).saturating_mul(times),
            copies: if max == Some(0) { 1 } else { operand.size.copies * times },
        };
        if operand.size.copies > REPEAT_MAX {
            return fail(BAD_COUNT, self.since(start));
        }
        // As in `a*(?i)?`, which must not become the lazy `a*?`.
        if std::mem::replace(&mut operand.repeated, true) {
            self.out.insert_str(operand.start, "(?:");
            self.out.push(')');
        }
        let max = max.map(|max| max.to_string()).unwrap_or_default();
        let _ = write!(self.out, "{{{min},{max}}}{}", if lazy { "?" } else { "" });
        self.group.last = Some(operand);
        Ok(())
    }

    /// Parses an escape sequence outside a class, after its backslash.
    fn backslash(&mut self, start: &'p str) -> Result<()> {
        for (name, assertion) in [("A", r"\A"), ("z", r"\z"), ("b", r"(?-u:\b)"), ("B", r"(?-u:\B)")] {
            if self.skip(name) {
                self.atom(assertion, 1);
                return Ok(());
            }
        }
        if self.skip("Q") {
            let (quoted, after) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
            self.rest = after;
            quoted.chars().for_each(|c| self.literal(u32::from(c)));
        } else if let Some((class, weight)) = self.class_escape(start)? {
            self.foldable(&class, weight);
        } else {
            let code = self.escape(start)?;
            self.literal(code);
        }
        Ok(())
    }

    /// Parses a Perl or Unicode class after its backslash, if there is one. Returns it in brackets, with its weight.
    fn class_escape(&mut self, start: &'p str) -> Result<Option<(String, usize)>> {
        let Some(letter) = self.rest.chars().next().filter(|c| "dDsSwWpP".contains(*c)) else {
            return Ok(None);
        };
        self.next();
        let mut negated = letter.is_ascii_uppercase();
        let (members, weight) = match letter.to_ascii_lowercase() {
            'd' => ("0-9".to_owned(), 1),
            's' => (r"\t\n\f\r\x20".to_owned(), 1),
            'w' => ("0-9A-Za-z_".to_owned(), 1),
            _ => {
                let name = if self.skip("{") {
                    let Some((name, after)) = self.rest.split_once('}') else {
                        return fail(BAD_RANGE, start);
                    };
                    self.rest = after;
                    name
                } else {
                    let before = self.rest;
                    self.next();
                    self.since(before)
                };
                negated ^= name.starts_with('^');
                match unicode_class(name.strip_prefix('^').unwrap_or(name)) {
                    Some(members) => (members, UNICODE_WEIGHT),
                    None => return fail(BAD_RANGE, self.since(start)),
                }
            }
        };
        Ok(Some(if negated {
            (format!("[^{members}]"), weight.max(WIDE_WEIGHT))
        } else {
            (format!("[{members}]"), weight)
        }))
    }

    /// Parses an escaped code point after its backslash.
    fn escape(&mut self, start: &'p str) -> Result<u32> {
        let Some(escaped) = self.next() else {
            return fail("trailing backslash at end of expression", "");
        };
        let octal = |rest: &str| rest.chars().next()?.to_digit(8);
        let code = match escaped {
            // A single digit would be a backreference.
            '1'..='7' if octal(self.rest).is_none() => None,
            '0'..='7' => {
                let mut code = u32::from(escaped) - u32::from('0');
                for _ in 0..2 {
                    let Some(digit) = octal(self.rest) else { break };
                    code = code * 8 + digit;
                    self.next();
                }
                Some(code)
            }
            'x' => self.hexadecimal(),
            'a' => Some(0x07),
            'f' => Some(0x0c),
            'n' => Some(0x0a),
            'r' => Some(0x0d),
            't' => Some(0x09),
            'v' => Some(0x0b),
            other => (other.is_ascii() && !other.is_ascii_alphanumeric()).then_some(u32::from(other)),
        };
        code.map_or_else(|| fail(BAD_ESCAPE, self.since(start)), Ok)
    }

    fn hexadecimal(&mut self) -> Option<u32> {
        if !self.skip("{") {
            let (high, low) = (self.next()?, self.next()?);
            return Some(high.to_digit(16)? * 16 + low.to_digit(16)?);
        }
        let mut code: Option<u32> = None;
        loop {
            let digit = match self.next()? {
                '}' => return code,
                digit => digit.to_digit(16)?,
            };
            let longer = code.unwrap_or(0) * 16 + digit;
            if longer > u32::from(char::MAX) {
                return None;
            }
            code = Some(longer);
        }
    }

    /// Parses a bracketed class after its `[`.
    fn class(&mut self, start: &'p str) -> Result<()> {
        let negated = self.skip("^");
        let mut members = String::new();
        let mut weight = if negated { WIDE_WEIGHT } else { 1 };
        // A `]` that comes first is a member.
        while members.is_empty() || !self.skip("]") {
            let item = self.rest;
            if let Some((name, after)) = item.strip_prefix("[:").and_then(|named| named.split_once(":]")) {
                self.rest = after;
                if !POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
                    return fail(BAD_RANGE, self.since(item));
                }
                members.push_str(self.since(item));
                weight = weight.max(WIDE_WEIGHT);
                continue;
            }
            if self.skip("\\")
                && let Some((class, its_weight)) = self.class_escape(item)?
            {
                members.push_str(&class);
                weight = weight.max(its_weight);
                continue;
            }
            self.rest = item;
            let low = self.class_member(start)?;
            let is_range = self.rest.len() >= 2 && !self.rest.starts_with("-]") && self.skip("-");
            let high = if is_range { self.class_member(start)? } else { low };
            if high < low {
                return fail(BAD_RANGE, self.since(item));
            }
            weight += if high > 0x7f { WIDE_WEIGHT } else { 1 };
            // Ranges may begin or end among the surrogates.
            let low = char::from_u32(low).map_or(0xe000, u32::from);
            let high = char::from_u32(high).map_or(0xd7ff, u32::from);
            if low <= high {
                let _ = write!(members, r"\x{{{low:x}}}-\x{{{high:x}}}");
            } else {
                members.push_str(NOTHING);
            }
        }
        self.foldable(&format!("[{}{members}]", if negated { "^" } else { "" }), weight);
        Ok(())
    }

    fn class_member(&mut self, class: &'p str) -> Result<u32> {
        let start = self.rest;
        match self.next() {
            None => fail("missing closing ]", class),
            Some('\\') => self.escape(start),
            Some(member) => Ok(u32::from(member)),
        }
    }
}

/// Returns the members of a Unicode category or script. Only Go's exact names are accepted.
fn unicode_class(name: &str) -> Option<String> {
    match name {
        "Any" => return Some(r"\x00-\x{10ffff}".to_owned()),
        "C" => return Some(r"\p{Cc}\p{Cf}\p{Co}".to_owned()),
        "Cs" => return Some(NOTHING.to_owned()),
        _ if CATEGORIES.split(' ').any(|known| known == name) => return Some(format!(r"\p{{gc={name}}}")),
        _ => {}
    }
    let capitalised = |word: &str| {
        let mut letters = word.chars();
        letters.next().is_some_and(|first| first.is_ascii_uppercase()) && letters.all(|c| c.is_ascii_lowercase())
    };
    let spelled = name == "SignWriting" || name.split('_').all(capitalised);
    if !spelled || (name.len() == 4 && !FOUR_LETTER_SCRIPTS.contains(&name)) {
        return None;
    }
    let script = format!(r"\p{{sc={name}}}");
    // The repetition makes the check parse the name without compiling the class.
    regex::Regex::new(&format!("{script}{{0}}")).is_ok().then_some(script)
}
