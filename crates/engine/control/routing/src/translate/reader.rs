//! Typed access to annotations and settings, which collects the problems with their values.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::str::FromStr;

use engenho_gateway_config::{Piece, Template};
use ipnet::IpNet;

use super::report::Problem;

/// Longest text with variables.
const TEMPLATE_BYTES_MAX: usize = 4_096;
/// Variables in one text. Each can be as long as a request's head.
const VARIABLES_MAX: usize = 16;

/// The nginx variables whose values are known without a request.
#[derive(Default)]
pub(crate) struct Constants(pub Vec<(&'static str, String)>);

impl Constants {
    /// Checks a text that goes into a header, and replaces these variables in it.
    pub(crate) fn template(&self, text: &str) -> Result<Template, String> {
        header_value(text)?;
        if text.contains('$') && text.len() > TEMPLATE_BYTES_MAX || text.matches('$').count() > VARIABLES_MAX {
            return Err(format!(
                "use at most {VARIABLES_MAX} variables, in {TEMPLATE_BYTES_MAX} bytes"
            ));
        }
        let mut parts = text.split('$');
        let mut whole = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let part = Template(format!("${part}"));
            let pieces = Vec::from_iter(part.pieces());
            if let [_, Piece::Unknown(name), Piece::Text(rest)] = pieces[..] {
                let known = self.0.iter().find(|(known, _)| *known == name);
                let (_, value) = known.ok_or_else(|| format!("the variable ${name} is not supported here"))?;
                whole.extend([value.as_str(), rest]);
            } else {
                whole.push_str(&part.0);
            }
        }
        Ok(Template(whole))
    }

    /// Checks the values of headers, and replaces these variables in them.
    pub(crate) fn templates(&self, headers: Vec<(String, String)>) -> Result<Vec<(String, Template)>, String> {
        headers
            .into_iter()
            .map(|(name, value)| Ok((name, self.template(&value)?)))
            .collect()
    }
}

pub(crate) fn header_value(text: &str) -> Result<String, String> {
    match text.parse::<http::HeaderValue>() {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err(format!("{text:?} is not a valid header value")),
    }
}

/// Returns a header's name in lower case. Those that frame a message are refused.
pub(crate) fn header_name(text: &str) -> Result<String, String> {
    let name = text
        .parse::<http::HeaderName>()
        .map_err(|_| format!("{text:?} is not a valid header name"))?;
    match name.as_str() {
        "connection" | "content-length" | "transfer-encoding" | "upgrade" => {
            Err(format!("the header {text} cannot be changed"))
        }
        name => Ok(name.to_owned()),
    }
}

pub(crate) fn header_names(text: &str) -> Result<Vec<String>, String> {
    items(text).map(header_name).collect()
}

/// Returns the items of a list with commas.
pub(crate) fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Returns the entries that have a value. As in ingress-nginx, an empty one counts as absent.
pub(crate) fn present<'a>(all: &'a BTreeMap<String, String>, prefix: &str) -> BTreeMap<&'a str, &'a str> {
    let own = all
        .iter()
        .filter_map(|(key, value)| Some((key.strip_prefix(prefix)?, value.trim())));
    own.filter(|(_, value)| !value.is_empty()).collect()
}

pub(crate) struct Reader<'a> {
    /// The values that have not been read yet.
    pub left: BTreeMap<&'a str, &'a str>,
    pub refusals: Vec<Problem>,
    pub ignored: Vec<Problem>,
    /// The reason of an invalid value, and the text before its name.
    reason: &'static str,
    prefix: &'static str,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(left: BTreeMap<&'a str, &'a str>, reason: &'static str, prefix: &'static str) -> Self {
        Self {
            left,
            refusals: Vec::new(),
            ignored: Vec::new(),
            reason,
            prefix,
        }
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.left.contains_key(name)
    }

    pub(crate) fn refuse(&mut self, name: &str, why: &str) {
        self.refusals
            .push(Problem::new(self.reason, format!("{}{name}: {why}", self.prefix)));
    }

    pub(crate) fn warn(&mut self, name: &str, why: &str) {
        self.ignored
            .push(Problem::new(self.reason, format!("{}{name}: {why}", self.prefix)));
    }

    pub(crate) fn read<T>(&mut self, name: &str, parse: impl FnOnce(&'a str) -> Result<T, String>) -> Option<T> {
        parse(self.left.remove(name)?)
            .map_err(|why| self.refuse(name, &why))
            .ok()
    }

    /// Reads values that restrict no access, so that an invalid one is only reported.
    pub(crate) fn tolerant<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.refusals.len();
        let result = read(self);
        let soften = |problem: Problem| Problem::new(problem.reason, format!("{}; it has no effect", problem.message));
        self.ignored.extend(self.refusals.drain(before..).map(soften));
        result
    }

    /// Reads one of these words, in any case.
    pub(crate) fn choice(&mut self, name: &str, words: &[&'static str]) -> Option<&'static str> {
        self.read(name, |text| {
            let found = words.iter().copied().find(|word| word.eq_ignore_ascii_case(text));
            found.ok_or_else(|| format!("{text:?} is not supported: use {}", words.join(" or ")))
        })
    }

    pub(crate) fn flag(&mut self, name: &str) -> Option<bool> {
        self.read(name, |text| match text.to_ascii_lowercase().as_str() {
            "true" | "t" | "1" => Ok(true),
            "false" | "f" | "0" => Ok(false),
            _ => Err(format!("{text:?} is neither true nor false")),
        })
    }

    pub(crate) fn number<T: FromStr>(&mut self, name: &str) -> Option<T> {
        self.read(name, |text| {
            text.parse().map_err(|_| format!("{text:?} is not a valid number"))
        })
    }

    pub(crate) fn seconds_as_ms(&mut self, name: &str) -> Option<u64> {
        let parse = |text: &str| {
            text.trim_end_matches('s')
                .parse::<u32>()
                .map_err(|_| format!("{text:?} is not a number of seconds"))
        };
        self.read(name, parse).map(|seconds| u64::from(seconds) * 1_000)
    }

    /// Reads the name of a header or a cookie.
    pub(crate) fn token(&mut self, name: &str) -> Option<String> {
        self.read(name, |text| {
            text.parse::<http::HeaderName>()
                .map(|_| text.to_owned())
                .map_err(|_| format!("{text:?} is not a valid name"))
        })
    }

    pub(crate) fn list(&mut self, name: &str, default: &str) -> Vec<String> {
        let text = self.left.remove(name).unwrap_or(default);
        items(text).map(str::to_owned).collect()
    }

    pub(crate) fn ranges(&mut self, name: &str) -> Option<Vec<String>> {
        let range = |item: &str| {
            let range = item
                .parse::<IpNet>()
                .or_else(|_| item.parse::<IpAddr>().map(IpNet::from));
            range
                .map(|range| range.to_string())
                .map_err(|_| format!("{item:?} is not a CIDR"))
        };
        let parse = |text: &'a str| match items(text).next() {
            None => Err("the list has no CIDR".to_owned()),
            Some(_) => items(text).map(range).collect::<Result<Vec<_>, _>>(),
        };
        self.read(name, parse)
    }
}
