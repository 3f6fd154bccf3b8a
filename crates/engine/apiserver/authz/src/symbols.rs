//! String interning. A policy repeats the same verbs, groups and resources thousands of times.

use std::collections::BTreeMap;
use std::sync::Arc;

/// A string interned in a [`Symbols`] table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Symbol(u32);

/// The empty string.
pub(crate) const EMPTY: Symbol = Symbol(0);
/// `*`.
pub(crate) const STAR: Symbol = Symbol(1);

/// A table of distinct strings.
#[derive(Debug, Clone)]
pub(crate) struct Symbols {
    texts: Vec<Arc<str>>,
    index: BTreeMap<Arc<str>, Symbol>,
}

impl Default for Symbols {
    fn default() -> Self {
        let mut symbols = Self {
            texts: Vec::new(),
            index: BTreeMap::new(),
        };
        symbols.intern("");
        symbols.intern("*");
        symbols
    }
}

impl Symbols {
    /// Returns the symbol for `text`, adding it if needed.
    pub(crate) fn intern(&mut self, text: &str) -> Symbol {
        if let Some(symbol) = self.index.get(text) {
            return *symbol;
        }
        // The cast cannot overflow: 2^32 distinct strings would not fit in memory.
        let symbol = Symbol(self.texts.len() as u32);
        let text: Arc<str> = Arc::from(text);
        self.texts.push(text.clone());
        self.index.insert(text, symbol);
        symbol
    }

    /// Interns each of `texts`.
    pub(crate) fn intern_all(&mut self, texts: &[String]) -> Box<[Symbol]> {
        texts.iter().map(|t| self.intern(t)).collect()
    }

    /// Returns the symbol for `text`, if it is interned.
    pub(crate) fn find(&self, text: &str) -> Option<Symbol> {
        self.index.get(text).copied()
    }

    /// Returns the string for `symbol`, which must belong to this table.
    pub(crate) fn text(&self, symbol: Symbol) -> &str {
        &self.texts[symbol.0 as usize]
    }

    /// Returns the strings for `symbols`.
    pub(crate) fn texts(&self, symbols: &[Symbol]) -> Vec<String> {
        symbols.iter().map(|s| self.text(*s).to_owned()).collect()
    }

    /// Returns the number of strings.
    pub(crate) fn len(&self) -> usize {
        self.texts.len()
    }
}
