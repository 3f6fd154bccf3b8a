//! Splitting of a watch response into lines, each of which is one event.

use bytes::{Buf, Bytes};

use crate::error::{Error, Result};

/// Holds no memory between lines, so that an idle watch costs none.
pub(super) struct Lines {
    bytes_max: usize,
    /// The start of a line whose end has not arrived.
    partial: Vec<u8>,
    /// The part of the last chunk that has not been searched.
    rest: Bytes,
}

impl Lines {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            partial: Vec::new(),
            rest: Bytes::new(),
        }
    }

    /// Adds a chunk, after [`next_line`](Self::next_line) has returned `None`.
    pub(crate) fn push(&mut self, chunk: Bytes) {
        self.rest = chunk;
    }

    /// Returns the next complete line, without its line break.
    pub(crate) fn next_line(&mut self) -> Result<Option<Bytes>> {
        let end = self.rest.iter().position(|byte| *byte == b'\n');
        if self.partial.len() + end.unwrap_or(self.rest.len()) > self.bytes_max {
            return Err(Error::TooLarge {
                bytes_max: self.bytes_max,
            });
        }
        let Some(end) = end else {
            self.partial.extend_from_slice(&std::mem::take(&mut self.rest));
            return Ok(None);
        };
        let tail = self.rest.split_to(end);
        self.rest.advance(1);
        if self.partial.is_empty() {
            return Ok(Some(tail));
        }
        self.partial.extend_from_slice(&tail);
        Ok(Some(std::mem::take(&mut self.partial).into()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn lines_do_not_depend_on_the_chunks(chunks in prop::collection::vec("[ab\n]{0,12}", 0..12), bytes_max in 0..20_usize) {
            let mut lines = Lines::new(bytes_max);
            let mut found = Vec::new();
            let outcome: Result<()> = chunks.iter().try_for_each(|chunk| {
                lines.push(chunk.clone().into());
                while let Some(line) = lines.next_line()? {
                    found.push(line);
                }
                Ok(())
            });
            let text = chunks.concat();
            let all = Vec::from_iter(text.split('\n'));
            let fitting = all.iter().take_while(|line| line.len() <= bytes_max).count();
            prop_assert_eq!(outcome.is_ok(), fitting == all.len());
            let complete = all[..fitting.min(all.len() - 1)].iter().map(|line| Bytes::from(line.to_string()));
            prop_assert_eq!(found, Vec::from_iter(complete));
        }
    }
}
