//! Join tickets: the one-line tokens with which a machine joins a cluster.

use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;

use borsh::{BorshDeserialize, BorshSerialize};
use data_encoding::{Encoding, Specification};

use crate::id::{ClusterId, Hash32, MemberId};

/// Prefix of every ticket. The digit is the version of the text format.
const PREFIX: &str = "engenho1";
/// Version of the encoded fields.
const VERSION: u8 = 1;
/// Version of a ticket with an anchor, which follows the other fields.
const ANCHORED_VERSION: u8 = 2;
const CHECKSUM_BYTES: usize = 4;
/// Number of bytes of a secret that identify its issuer.
const ISSUER_BYTES: usize = 8;
const CHECKSUM_CONTEXT: &str = "engenho 2026 ticket checksum v1";
const SECRET_CONTEXT: &str = "engenho 2026 ticket secret v1";

/// Maximum length of text that is parsed. Every valid ticket is shorter.
pub const TICKET_TEXT_BYTES_MAX: usize = 8 * 1024;
/// Maximum number of addresses in a ticket.
pub const TICKET_ADDRESSES_MAX: usize = 16;
/// Maximum length of an address, in bytes.
pub const TICKET_ADDRESS_BYTES_MAX: usize = 255;

/// RFC 4648 base32, lower case and unpadded: safe in terminals and shells, and easy to read aloud.
pub(crate) static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
    let mut specification = Specification::new();
    specification.symbols.push_str("abcdefghijklmnopqrstuvwxyz234567");
    specification.encoding().expect("the alphabet is valid")
});

/// A join ticket: member addresses, the cluster id and issuer key to expect there, and the join secret.
///
/// The text is `engenho1` followed by the base32 of a version byte, the fields in Borsh, and the first four bytes of
/// their BLAKE3 hash. The checksum only detects typing errors; it is not a security measure.
#[derive(Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Ticket {
    /// The cluster to join.
    pub cluster: ClusterId,
    /// The member that issued the ticket. Before the secret is sent, the peer must prove that it is this member or is
    /// admitted by this cluster's chain.
    pub issuer: MemberId,
    /// Mesh addresses of some members as `host:port`, 1 to 16; IPv6 hosts in brackets.
    pub addresses: Vec<String>,
    /// The join secret, presented once for admission. The cluster stores only its [hash](Ticket::secret_hash).
    pub secret: [u8; 32],
    /// Expiry time, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// True if the joining member becomes a witness.
    pub witness: bool,
    /// Hash of the block that issued the ticket. The peer's chain must contain it, so a former control member cannot
    /// present one that ends before its removal. `None` below format level 7.
    #[borsh(skip)]
    pub anchor: Option<Hash32>,
}

/// Error parsing or validating a ticket.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// The text does not have the ticket prefix.
    #[error("this is not a ticket: want text that begins with {PREFIX}, as printed by `engenho ticket`")]
    NotATicket,
    /// The text is longer than any ticket.
    #[error("this is not a ticket: it has {bytes} bytes, a ticket has at most {TICKET_TEXT_BYTES_MAX}")]
    TooLong {
        /// Length of the text.
        bytes: usize,
    },
    /// A character is missing, wrong or extra.
    #[error("the ticket is truncated or mistyped: copy it again, whole")]
    Damaged,
    /// The ticket was made by another version of engenho.
    #[error(
        "the ticket has format {version}, this engenho reads formats up to {ANCHORED_VERSION}: use the version that the \
         cluster runs"
    )]
    UnsupportedVersion {
        /// Format of the ticket.
        version: u8,
    },
    /// A field is invalid.
    #[error("the ticket is not valid: {problem}")]
    Invalid {
        /// Description of the invalid field.
        problem: String,
    },
}

/// Returns the hash of a ticket's secret, as stored in the replicated state.
pub fn secret_hash(secret: &[u8; 32]) -> Hash32 {
    Hash32(blake3::derive_key(SECRET_CONTEXT, secret))
}

/// Returns whether a ticket's secret identifies this member as its issuer. The hash covers the issuer, so a holder
/// cannot remove it. Secrets of engenho 0.1.0 identify no issuer.
pub fn is_issued_by(secret: &[u8; 32], member: &MemberId) -> bool {
    secret[..ISSUER_BYTES] == member.as_bytes()[..ISSUER_BYTES]
}

/// Generates a ticket's secret: a prefix of the issuer's key followed by random bytes.
pub fn new_secret(issuer: &MemberId, entropy: &dyn crate::env::Entropy) -> [u8; 32] {
    let mut secret = *issuer.as_bytes();
    entropy.fill(&mut secret[ISSUER_BYTES..]);
    secret
}

impl Ticket {
    /// Encodes the ticket as text. There is no `Display`, so that a secret is never logged by accident.
    pub fn encode(&self) -> Result<String, TicketError> {
        self.validate()?;
        let mut bytes = vec![self.anchor.map_or(VERSION, |_| ANCHORED_VERSION)];
        borsh::to_writer(&mut bytes, self).map_err(|error| TicketError::Invalid {
            problem: error.to_string(),
        })?;
        if let Some(anchor) = self.anchor {
            bytes.extend_from_slice(&anchor.0);
        }
        let checksum = blake3::derive_key(CHECKSUM_CONTEXT, &bytes);
        bytes.extend_from_slice(&checksum[..CHECKSUM_BYTES]);
        Ok(format!("{PREFIX}{}", BASE32.encode(&bytes)))
    }

    /// Returns the hash of the secret; see [`secret_hash`].
    pub fn secret_hash(&self) -> Hash32 {
        secret_hash(&self.secret)
    }

    /// Checks the number and the syntax of the addresses.
    pub fn validate(&self) -> Result<(), TicketError> {
        let count = self.addresses.len();
        if !(1..=TICKET_ADDRESSES_MAX).contains(&count) {
            let problem = format!("it has {count} addresses, want 1 to {TICKET_ADDRESSES_MAX}");
            return Err(TicketError::Invalid { problem });
        }
        match self.addresses.iter().find(|address| !is_host_port(address)) {
            None => Ok(()),
            Some(address) => {
                let shown: String = address.chars().take(80).collect();
                Err(TicketError::Invalid {
                    problem: format!("{shown:?} is not an address: want host:port"),
                })
            }
        }
    }
}

/// Returns whether `address` is a valid `host:port` for a ticket.
pub fn is_host_port(address: &str) -> bool {
    if address.len() > TICKET_ADDRESS_BYTES_MAX || !address.bytes().all(|byte| byte.is_ascii_graphic()) {
        return false;
    }
    let Some((host, port)) = address.rsplit_once(':') else {
        return false;
    };
    let host = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or_else(|| {
            // A colon outside brackets would make the start of the port ambiguous.
            if host.contains(':') { "" } else { host }
        });
    !host.is_empty() && !port.starts_with(['0', '+']) && port.parse::<u16>().is_ok()
}

/// Returns whether a character is one that terminals, editors, mail and chat put around or into a long word: white
/// space, quotes, reply marks, line continuations and invisible break points. No ticket contains one.
pub(crate) fn is_wrapping(c: char) -> bool {
    c.is_whitespace()
        || matches!(
            c,
            '"' | '\'' | '`' | '<' | '>' | '\\' | '«' | '»' | '\u{2018}'..='\u{201f}'
        )
        || matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

impl FromStr for Ticket {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<Self, TicketError> {
        let text = text.replace(is_wrapping, "");
        let text = text.trim_end_matches(['.', ',', ';']);
        if text.len() > TICKET_TEXT_BYTES_MAX {
            return Err(TicketError::TooLong { bytes: text.len() });
        }
        let body = text.strip_prefix(PREFIX).ok_or(TicketError::NotATicket)?;
        let raw = BASE32.decode(body.as_bytes()).map_err(|_| TicketError::Damaged)?;
        let (bytes, checksum) = raw.split_last_chunk::<CHECKSUM_BYTES>().ok_or(TicketError::Damaged)?;
        if blake3::derive_key(CHECKSUM_CONTEXT, bytes)[..CHECKSUM_BYTES] != *checksum {
            return Err(TicketError::Damaged);
        }
        let (version, fields) = bytes.split_first().ok_or(TicketError::Damaged)?;
        let (fields, anchor) = match *version {
            VERSION => (fields, None),
            ANCHORED_VERSION => {
                let (fields, anchor) = fields.split_last_chunk::<32>().ok_or(TicketError::Damaged)?;
                (fields, Some(Hash32(*anchor)))
            }
            version => return Err(TicketError::UnsupportedVersion { version }),
        };
        let ticket: Self = borsh::from_slice(fields).map_err(|error| TicketError::Invalid {
            problem: error.to_string(),
        })?;
        ticket.validate()?;
        Ok(Self { anchor, ..ticket })
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket")
            .field("cluster", &self.cluster)
            .field("issuer", &self.issuer)
            .field("addresses", &self.addresses)
            .field("secret", &"(hidden)")
            .field("expires_ms", &self.expires_ms)
            .field("witness", &self.witness)
            .field("anchor", &self.anchor)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ticket() -> Ticket {
        Ticket {
            cluster: ClusterId([1; 32]),
            issuer: MemberId([2; 32]),
            addresses: vec!["10.0.0.1:7443".into(), "[fd00::1]:7443".into(), "a.example:7443".into()],
            secret: [0xee; 32],
            expires_ms: 1_700_000_000_000,
            witness: false,
            anchor: Some(Hash32([3; 32])),
        }
    }

    fn raw(bytes: &[u8]) -> String {
        let mut bytes = bytes.to_vec();
        let checksum = blake3::derive_key(CHECKSUM_CONTEXT, &bytes);
        bytes.extend_from_slice(&checksum[..4]);
        format!("{PREFIX}{}", BASE32.encode(&bytes))
    }

    #[test]
    fn parse_errors_identify_the_problem() {
        let text = ticket().encode().unwrap();
        let parse = |text: &str| text.parse::<Ticket>().unwrap_err();
        assert_eq!(parse("hello"), TicketError::NotATicket);
        assert_eq!(parse(""), TicketError::NotATicket);
        assert_eq!(parse(PREFIX), TicketError::Damaged);
        assert_eq!(parse(&text.to_uppercase()), TicketError::NotATicket);
        assert_eq!(
            parse(&text.repeat(100)),
            TicketError::TooLong {
                bytes: text.len() * 100
            }
        );
        for cut in PREFIX.len()..text.len() {
            assert_eq!(parse(&text[..cut]), TicketError::Damaged, "cut at {cut}");
        }
        for at in PREFIX.len()..text.len() {
            let other = if text.as_bytes()[at] == b'a' { "b" } else { "a" };
            let mistyped = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert_eq!(parse(&mistyped), TicketError::Damaged, "mistyped at {at}");
        }
        assert_eq!(
            parse(&raw(&[3, 1, 2, 3])),
            TicketError::UnsupportedVersion { version: 3 }
        );
        assert!(matches!(parse(&raw(&[1, 1, 2, 3])), TicketError::Invalid { .. }));
        assert_eq!(format!("\n {text} \n").parse(), Ok(ticket()));
    }

    #[test]
    fn addresses_are_validated_on_encode_and_parse() {
        let good = ["h:1", "127.0.0.1:65535", "[::1]:7443", "node-1.example.com:7443"];
        let bad = [
            "",
            "h",
            ":1",
            "h:",
            "h:0",
            "h:65536",
            "h:+1",
            "h:01",
            "::1:7443",
            "[]:1",
            "h h:1",
            "h\u{e9}:1",
            "h:1\n",
        ];
        for address in good {
            assert!(
                Ticket {
                    addresses: vec![address.into()],
                    ..ticket()
                }
                .encode()
                .is_ok(),
                "{address}"
            );
        }
        for address in bad {
            let ticket = Ticket {
                addresses: vec![address.into()],
                ..ticket()
            };
            assert!(ticket.encode().is_err(), "{address}");
            let text = raw(&[vec![VERSION], borsh::to_vec(&ticket).unwrap()].concat());
            assert!(
                matches!(text.parse::<Ticket>(), Err(TicketError::Invalid { .. })),
                "{address}"
            );
        }
        assert!(
            Ticket {
                addresses: vec![],
                ..ticket()
            }
            .encode()
            .is_err()
        );
        assert!(
            Ticket {
                addresses: vec!["h:1".into(); 17],
                ..ticket()
            }
            .encode()
            .is_err()
        );
        let longest = Ticket {
            addresses: vec![format!("{}:7443", "h".repeat(250)); 16],
            ..ticket()
        };
        assert_eq!(longest.encode().unwrap().parse(), Ok(longest));
    }

    #[test]
    fn ticket_without_an_anchor_has_the_first_format() {
        let ticket = Ticket {
            addresses: vec!["h:1".into()],
            expires_ms: 7,
            anchor: None,
            ..ticket()
        };
        let fields: [&[u8]; 6] = [
            &[1],
            &[1; 32],
            &[2; 32],
            b"\x01\0\0\0\x03\0\0\0h:1",
            &[0xee; 32],
            &[7, 0, 0, 0, 0, 0, 0, 0, 0],
        ];
        let text = raw(&fields.concat());
        assert_eq!(ticket.encode().unwrap(), text);
        assert_eq!(text.parse(), Ok(ticket));
    }

    #[test]
    fn debug_hides_the_secret() {
        let text = format!("{:?}", ticket());
        assert!(text.contains("(hidden)") && !text.contains("238") && !text.contains("eeee"));
    }

    proptest! {
        #[test]
        fn ticket_round_trips(
            cluster: [u8; 32], issuer: [u8; 32], secret: [u8; 32], expires_ms: u64, witness: bool,
            anchor: Option<[u8; 32]>,
            ports in prop::collection::vec(1..=u16::MAX, 1..=16),
        ) {
            let addresses = ports.iter().map(|port| format!("10.1.2.3:{port}")).collect();
            let ticket = Ticket {
                cluster: ClusterId(cluster), issuer: MemberId(issuer), addresses, secret, expires_ms, witness,
                anchor: anchor.map(Hash32),
            };
            let text = ticket.encode().unwrap();
            prop_assert!(text.len() <= TICKET_TEXT_BYTES_MAX);
            prop_assert_eq!(text.parse::<Ticket>(), Ok(ticket));
        }

        #[test]
        fn wrapped_and_quoted_ticket_is_parsed(
            width in 1..100_usize,
            gap in prop::sample::select(vec!["\n", "\r\n  ", "\n> ", " \\\n", "\u{a0}", "\u{200b}"]),
            quote in prop::sample::select(vec!["", "\"", "'", "```", "\u{201d}", "\u{feff}"]),
        ) {
            let text = ticket().encode().unwrap();
            let lines: Vec<_> = text.as_bytes().chunks(width).map(String::from_utf8_lossy).collect();
            let pasted = format!("{quote}{}{quote}\n", lines.join(gap));
            prop_assert_eq!(pasted.parse::<Ticket>(), Ok(ticket()));
        }

        #[test]
        fn arbitrary_text_never_panics(text in ".*", bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = text.parse::<Ticket>();
            let _ = format!("{PREFIX}{text}").parse::<Ticket>();
            let _ = raw(&bytes).parse::<Ticket>();
            for version in [VERSION, ANCHORED_VERSION] {
                let _ = raw(&[vec![version], bytes.clone()].concat()).parse::<Ticket>();
            }
        }
    }
}
