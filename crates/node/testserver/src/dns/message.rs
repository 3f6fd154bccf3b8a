//! The subset of the DNS wire format ([RFC 1035](https://www.rfc-editor.org/rfc/rfc1035)) that tests need.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Maximum length of a name on the wire.
const NAME_BYTES_MAX: usize = 255;
/// Maximum length of a label.
const LABEL_BYTES_MAX: usize = 63;
const HEAD_BYTES: usize = 12;
const CLASS_IN: u16 = 1;

/// A record type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    A = 1,
    Ptr = 12,
    Txt = 16,
    Aaaa = 28,
    Srv = 33,
}

impl Kind {
    pub(crate) fn read(text: &str) -> Result<Self, String> {
        Ok(match text {
            "A" => Self::A,
            "AAAA" => Self::Aaaa,
            "PTR" => Self::Ptr,
            "SRV" => Self::Srv,
            "TXT" => Self::Txt,
            _ => return Err(format!("{text:?}: want A, AAAA, PTR, SRV or TXT")),
        })
    }
}

/// The data of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Record {
    Address(IpAddr),
    Name(String),
    Service { port: u16, target: String },
    Text(String),
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(ip) => ip.fmt(f),
            Self::Name(text) | Self::Text(text) => text.fmt(f),
            Self::Service { port, target } => write!(f, "{port}:{target}"),
        }
    }
}

/// A DNS response.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Response {
    /// RCODE: 0 for success, 3 for NXDOMAIN.
    pub code: u8,
    /// The TC flag: the response was truncated.
    pub is_truncated: bool,
    /// The records of the requested type.
    pub records: Vec<Record>,
}

/// Encodes a query with the message ID `id`.
pub(crate) fn question(id: u16, name: &str, kind: Kind) -> Result<Vec<u8>, String> {
    let mut message = Vec::new();
    // One question, recursion desired.
    for field in [id, 0x0100, 1, 0, 0, 0] {
        message.extend_from_slice(&field.to_be_bytes());
    }
    write_name(name, &mut message)?;
    message.extend_from_slice(&(kind as u16).to_be_bytes());
    message.extend_from_slice(&CLASS_IN.to_be_bytes());
    Ok(message)
}

fn write_name(name: &str, out: &mut Vec<u8>) -> Result<(), String> {
    let begin = out.len();
    for label in name.trim_end_matches('.').split('.').filter(|_| name != ".") {
        match u8::try_from(label.len()) {
            Ok(length @ 1..) if label.len() <= LABEL_BYTES_MAX => out.push(length),
            _ => return Err(format!("{name:?} is not a valid DNS name")),
        }
        out.extend_from_slice(label.as_bytes());
    }
    out.push(0);
    match out.len() - begin {
        length if length > NAME_BYTES_MAX => Err(format!("{name:?} is too long")),
        _ => Ok(()),
    }
}

/// Cursor over a message.
struct Reader<'a> {
    message: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let taken = self.message.get(self.at..self.at.checked_add(length)?)?;
        self.at += length;
        Some(taken)
    }

    fn number(&mut self) -> Option<u16> {
        self.take(2).map(|bytes| u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    /// Reads a name, following compression pointers.
    fn name(&mut self) -> Option<String> {
        let mut name = String::new();
        let mut after = None;
        // Each pointer must point further back, which rules out loops.
        let mut earliest = self.at;
        loop {
            let length = usize::from(self.take(1)?[0]);
            if length >= 0xc0 {
                let low = usize::from(self.take(1)?[0]);
                let to = (length & 0x3f) << 8 | low;
                after.get_or_insert(self.at);
                if to >= earliest {
                    return None;
                }
                (earliest, self.at) = (to, to);
                continue;
            }
            if length == 0 {
                break;
            }
            if length > LABEL_BYTES_MAX || name.len() > NAME_BYTES_MAX {
                return None;
            }
            name.push_str(&String::from_utf8_lossy(self.take(length)?));
            name.push('.');
        }
        self.at = after.unwrap_or(self.at);
        Some(name)
    }

    fn record(&mut self, kind: Kind) -> Option<Option<Record>> {
        self.name()?;
        let found = self.number()?;
        // Class and TTL.
        self.take(6)?;
        let length = usize::from(self.number()?);
        let end = self.at + length;
        let record = match kind {
            _ if found != kind as u16 => None,
            Kind::A => Some(Record::Address(
                Ipv4Addr::from(<[u8; 4]>::try_from(self.take(4)?).ok()?).into(),
            )),
            Kind::Aaaa => Some(Record::Address(
                Ipv6Addr::from(<[u8; 16]>::try_from(self.take(16)?).ok()?).into(),
            )),
            Kind::Ptr => Some(Record::Name(self.name()?)),
            Kind::Txt => {
                let length = usize::from(self.take(1)?[0]);
                Some(Record::Text(String::from_utf8_lossy(self.take(length)?).into_owned()))
            }
            Kind::Srv => {
                // Priority and weight.
                self.take(4)?;
                let port = self.number()?;
                Some(Record::Service {
                    port,
                    target: self.name()?,
                })
            }
        };
        self.at = end;
        Some(record)
    }
}

/// Decodes the response to the query `id`. Returns `None` for any other message.
pub(crate) fn answer(message: &[u8], id: u16, kind: Kind) -> Option<Response> {
    let mut reader = Reader { message, at: 0 };
    let (of, flags) = (reader.number()?, reader.number()?);
    let (questions, answers) = (reader.number()?, reader.number()?);
    if of != id || flags & 0x8000 == 0 {
        return None;
    }
    reader.at = HEAD_BYTES;
    for _ in 0..questions {
        reader.name()?;
        reader.take(4)?;
    }
    let mut records = Vec::new();
    for _ in 0..answers {
        records.extend(reader.record(kind)?);
    }
    Some(Response {
        code: (flags & 0xf) as u8,
        is_truncated: flags & 0x0200 != 0,
        records,
    })
}

/// Encodes the response to an A or AAAA query from a list of fully qualified names.
pub(crate) fn reply(question: &[u8], names: &[(String, IpAddr)]) -> Option<Vec<u8>> {
    let mut reader = Reader {
        message: question,
        at: HEAD_BYTES,
    };
    let name = reader.name()?;
    let kind = reader.number()?;
    reader.take(2)?;
    let known: Vec<_> = names
        .iter()
        .filter(|(known, _)| known.eq_ignore_ascii_case(&name))
        .collect();
    let found: Vec<Vec<u8>> = known
        .iter()
        .filter_map(|(_, ip)| match ip {
            IpAddr::V4(ip) if kind == Kind::A as u16 => Some(ip.octets().to_vec()),
            IpAddr::V6(ip) if kind == Kind::Aaaa as u16 => Some(ip.octets().to_vec()),
            _ => None,
        })
        .collect();
    let mut message = question.get(..2)?.to_vec();
    let code = if known.is_empty() { 3 } else { 0 };
    for field in [0x8580 | code, 1, found.len() as u16, 0, 0] {
        message.extend_from_slice(&field.to_be_bytes());
    }
    message.extend_from_slice(&question[HEAD_BYTES..reader.at]);
    for data in found {
        // A pointer to the question's name, with a TTL of five seconds.
        message.extend_from_slice(&[0xc0, HEAD_BYTES as u8]);
        for field in [kind, CLASS_IN, 0, 5, data.len() as u16] {
            message.extend_from_slice(&field.to_be_bytes());
        }
        message.extend_from_slice(&data);
    }
    Some(message)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn address_queries_are_answered_from_the_list() {
        let names = [("a.example.".to_owned(), IpAddr::from([192, 0, 2, 7]))];
        let ask = |name: &str, kind| {
            let message = reply(&question(7, name, kind).unwrap(), &names).unwrap();
            let answer = answer(&message, 7, kind).unwrap();
            (answer.code, answer.records)
        };
        assert_eq!(ask("A.example", Kind::A), (0, vec![Record::Address(names[0].1)]));
        assert_eq!(ask("a.example.", Kind::Aaaa), (0, vec![]));
        assert_eq!(ask("b.example", Kind::A), (3, vec![]));
        assert!(question(7, "a..b", Kind::A).is_err() && question(7, &"a.".repeat(200), Kind::A).is_err());
    }

    #[test]
    fn srv_record_with_compressed_target_is_decoded() {
        let mut message = question(1, "_http._tcp.web", Kind::Srv).unwrap();
        (message[2], message[7]) = (0x81, 1);
        // Pointer to the question's name; type, class, TTL, length; priority, weight, port; pointer to `web` in the
        // question.
        message.extend_from_slice(&[0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 5, 0, 8, 0, 0, 0, 0, 0, 80, 0xc0, 23]);
        let found = answer(&message, 1, Kind::Srv).unwrap().records;
        assert_eq!(found[0].to_string(), "80:web.");
        assert_eq!(answer(&message, 2, Kind::Srv), None);
    }

    proptest! {
        #[test]
        fn names_round_trip(labels in prop::collection::vec("[a-z0-9_-]{1,20}", 1..8)) {
            let name = labels.join(".") + ".";
            let mut written = Vec::new();
            write_name(&name, &mut written).unwrap();
            let mut reader = Reader { message: &written, at: 0 };
            prop_assert_eq!(reader.name(), Some(name));
            prop_assert_eq!(reader.at, written.len());
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(message in prop::collection::vec(any::<u8>(), 0..200)) {
            for kind in [Kind::A, Kind::Aaaa, Kind::Ptr, Kind::Srv, Kind::Txt] {
                let _ = answer(&message, 0, kind);
            }
            let _ = reply(&message, &[]);
        }
    }
}
