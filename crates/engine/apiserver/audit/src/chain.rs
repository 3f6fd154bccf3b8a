//! The audit log's hash chain. Each line carries its sequence number, the previous line's hash and its own hash, so
//! that a modified, removed or reordered line is detected.
//!
//! A line is a JSON event whose last member is `link`:
//! `{…,"link":{"seq":7,"prev":"<64 hex digits>","hash":"<64 hex digits>"}}`. `hash` is BLAKE3 in key derivation mode,
//! with the context [`CONTEXT`], over the sequence number (8 bytes, little endian), the 32 bytes of `prev`, and the
//! event without `link`. The first line has sequence number 1 and an all-zero `prev`.
//!
//! Anyone with write access to all files can rebuild the chain or truncate it. To detect that, store the head reported
//! by [`Verifier`] elsewhere.

use std::fmt;

/// The BLAKE3 key derivation context.
pub const CONTEXT: &str = "engenho audit log line v1";

const MARK: &[u8] = br#","link":{"seq":"#;

/// The head of a chain: the sequence number and hash of its last line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Head {
    /// Sequence number of the last line, or 0 for an empty chain.
    pub seq: u64,
    /// Hash of the last line.
    pub hash: [u8; 32],
}

impl fmt::Display for Head {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.hash))
    }
}

fn hex(bytes: &[u8; 32]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn hash(seq: u64, prev: &[u8; 32], event: &[u8]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key(CONTEXT);
    hasher.update(&seq.to_le_bytes());
    hasher.update(prev);
    hasher.update(event);
    *hasher.finalize().as_bytes()
}

/// Appends `event`, a JSON object, to `out` as the line after `head`, and advances `head`.
pub fn append(head: &mut Head, event: &[u8], out: &mut Vec<u8>) {
    let (seq, prev) = (head.seq + 1, head.hash);
    *head = Head {
        seq,
        hash: hash(seq, &prev, event),
    };
    let open = event.strip_suffix(b"}").unwrap_or(event);
    out.extend_from_slice(open);
    out.extend_from_slice(MARK);
    out.extend_from_slice(link(seq, &prev, &head.hash).as_bytes());
    out.push(b'\n');
}

/// Formats the rest of a line after [`MARK`].
fn link(seq: u64, prev: &[u8; 32], hash: &[u8; 32]) -> String {
    format!("{seq},\"prev\":\"{}\",\"hash\":\"{}\"}}}}", hex(prev), hex(hash))
}

/// A parsed line.
struct Line {
    event: Vec<u8>,
    seq: u64,
    prev: [u8; 32],
    hash: [u8; 32],
}

fn split(line: &[u8]) -> Option<Line> {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    // The link is at the end of the line and has a bounded length.
    let tail_at = line.len().saturating_sub(MARK.len() + 200);
    let at = tail_at + line[tail_at..].windows(MARK.len()).rposition(|window| window == MARK)?;
    let whole = std::str::from_utf8(&line[at + MARK.len()..]).ok()?;
    let (seq, tail) = whole.split_once(",\"prev\":\"")?;
    let (prev, tail) = tail.split_once("\",\"hash\":\"")?;
    let own = tail.strip_suffix("\"}}")?;
    let mut event = line[..at].to_vec();
    event.push(b'}');
    let (seq, prev, hash) = (seq.parse().ok()?, unhex(prev)?, unhex(own)?);
    // Accept only the canonical spelling of the numbers and hashes.
    (whole == link(seq, &prev, &hash)).then_some(Line { event, seq, prev, hash })
}

fn unhex(text: &str) -> Option<[u8; 32]> {
    let text = text.as_bytes();
    if text.len() != 64 {
        return None;
    }
    let mut out = [0; 32];
    for (byte, pair) in out.iter_mut().zip(text.chunks_exact(2)) {
        *byte = u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()?;
    }
    Some(out)
}

/// Returns the head of a chain that ends with `line`, or `None` if the line is malformed or its hash is wrong.
pub fn head_of(line: &[u8]) -> Option<Head> {
    let line = split(line)?;
    (hash(line.seq, &line.prev, &line.event) == line.hash).then_some(Head {
        seq: line.seq,
        hash: line.hash,
    })
}

/// The reason why a line fails verification.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// The line has no valid link.
    #[error("not an audit log line")]
    Foreign,
    /// The line does not match its hash.
    #[error("the line was changed (sequence number {seq})")]
    Changed {
        /// Sequence number of the line.
        seq: u64,
    },
    /// The previous line's hash does not match this line's `prev`.
    #[error("the previous line (sequence number {seq}) was replaced")]
    Replaced {
        /// Sequence number of the previous line.
        seq: u64,
    },
    /// Lines are missing before this line.
    #[error("sequence numbers {first} to {last} were removed before this line")]
    Removed {
        /// The first missing sequence number.
        first: u64,
        /// The last missing sequence number.
        last: u64,
    },
    /// The line is duplicated or out of order.
    #[error("sequence number {seq} is out of order; expected {wanted}")]
    Displaced {
        /// Sequence number of the line.
        seq: u64,
        /// The expected sequence number.
        wanted: u64,
    },
}

/// Verifies the lines of an audit log in the order in which they were written.
#[derive(Debug, Clone, Default)]
pub struct Verifier {
    first: Option<u64>,
    head: Head,
    lines: u64,
}

impl Verifier {
    /// Verifies the next line.
    pub fn line(&mut self, line: &[u8]) -> Result<(), VerifyError> {
        let line = split(line).ok_or(VerifyError::Foreign)?;
        let seq = line.seq;
        if hash(seq, &line.prev, &line.event) != line.hash {
            return Err(VerifyError::Changed { seq });
        }
        match self.first {
            None => {
                if seq == 0 || (seq == 1 && line.prev != [0; 32]) {
                    return Err(VerifyError::Changed { seq });
                }
                self.first = Some(seq);
            }
            Some(_) => {
                let wanted = self.head.seq + 1;
                if seq > wanted {
                    return Err(VerifyError::Removed {
                        first: wanted,
                        last: seq - 1,
                    });
                }
                if seq < wanted {
                    return Err(VerifyError::Displaced { seq, wanted });
                }
                if line.prev != self.head.hash {
                    return Err(VerifyError::Replaced { seq: self.head.seq });
                }
            }
        }
        self.head = Head { seq, hash: line.hash };
        self.lines += 1;
        Ok(())
    }

    /// Returns the sequence number of the first verified line.
    pub fn first(&self) -> Option<u64> {
        self.first
    }

    /// Returns the head of the verified chain.
    pub fn head(&self) -> Head {
        self.head
    }

    /// Returns the number of verified lines.
    pub fn lines(&self) -> u64 {
        self.lines
    }
}
