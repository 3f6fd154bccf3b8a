//! Composition of parser events into a node tree, with limits on size and depth.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use libyaml_safer::{Error as ParserError, ErrorKind, Event, EventData, Parser, ScalarStyle};

use crate::Error;

/// Maximum number of nodes in a document: more than the largest object that the store accepts can have.
const NODES_MAX: usize = 1 << 20;

/// Maximum nesting of lists and maps, the same as for JSON bodies.
pub(crate) const DEPTH_MAX: usize = 100;

/// Maximum number of directives before a document. The parser's work is quadratic in their number.
const DIRECTIVES_MAX: usize = 100;

/// Index of a node in its document.
pub(crate) type NodeId = u32;

/// A YAML node.
#[derive(Debug)]
pub(crate) struct Node {
    /// Line on which the node starts, from 0.
    pub line: u64,
    pub content: Content,
}

/// Kind and content of a node.
#[derive(Debug)]
pub(crate) enum Content {
    Scalar {
        tag: Option<Box<str>>,
        text: Box<str>,
        /// True for an unquoted scalar, whose type is resolved from its text.
        plain: bool,
    },
    List(Vec<NodeId>),
    /// Alternating keys and values.
    Map(Vec<NodeId>),
    Alias {
        name: Box<str>,
        target: NodeId,
    },
}

/// The first document of the input.
#[derive(Debug, Default)]
pub(crate) struct Document {
    nodes: Vec<Node>,
    root: Option<NodeId>,
}

impl Document {
    /// Returns the root node, or `None` for empty input.
    pub(crate) fn root(&self) -> Option<NodeId> {
        self.root
    }

    pub(crate) fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id as usize]
    }
}

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Parses the first document.
pub(crate) fn parse(bytes: &[u8]) -> Result<Document, Error> {
    compose(bytes, false, &mut None)
}

/// Parses the first document. With `is_whole`, nothing may follow it. `line` gets the line of an error, from 0.
pub(crate) fn compose(bytes: &[u8], is_whole: bool, line: &mut Option<u64>) -> Result<Document, Error> {
    let text = std::str::from_utf8(bytes).map_err(|error| no_utf8(bytes, &error))?;
    if begins_with_directives(text) && text.matches("%TAG").nth(DIRECTIVES_MAX).is_some() {
        let problem = format!("document has more than {DIRECTIVES_MAX} directives");
        return Err(Error::Invalid(problem));
    }
    // The scanner's line at the end of the input.
    let last = bytes.iter().filter(|byte| **byte == b'\n').count() as u64;
    // Some malformed inputs (ending in a backslash or an indented block) make the parser panic unless a line break
    // follows, so append one. Any other parser panic is caught below and reported as a syntax error.
    let ended = bytes.last().is_none_or(|last| *last == b'\n');
    let mut text = Vec::with_capacity(bytes.len() + BYTE_ORDER_MARK.len() + 1);
    // The parser mistakes any leading 0xEF byte for a byte order mark, so prepend a real one.
    if bytes.first() == BYTE_ORDER_MARK.first() && !bytes.starts_with(BYTE_ORDER_MARK) {
        text.extend_from_slice(BYTE_ORDER_MARK);
    }
    text.extend_from_slice(bytes);
    if !ended {
        text.push(b'\n');
    }
    let mut reader = Composer {
        document: Document::default(),
        open: Vec::new(),
        anchors: HashMap::new(),
        last,
        unterminated: !ended && last_line_has_content(bytes),
    };
    catch_unwind(AssertUnwindSafe(|| reader.read(&text, is_whole, line))).unwrap_or_else(|_| {
        Err(Error::Syntax {
            line: None,
            problem: "unknown problem parsing YAML content".to_owned(),
        })
    })?;
    Ok(reader.document)
}

/// Returns whether the first token after any comments is a directive.
fn begins_with_directives(text: &str) -> bool {
    let mut rest = text;
    loop {
        rest = rest.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
        if let Some(comment) = rest.strip_prefix('#') {
            let end = comment.find(['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}']);
            rest = &comment[end.unwrap_or(comment.len())..];
        } else if let Some(after) = rest.strip_prefix("...") {
            rest = after;
        } else {
            return rest.starts_with('%');
        }
    }
}

fn last_line_has_content(bytes: &[u8]) -> bool {
    let last = bytes.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    !last.iter().all(|byte| matches!(byte, b' ' | b'\t' | b'\r'))
}

/// A list or map whose end has not been parsed yet.
struct OpenCollection {
    id: NodeId,
    is_map: bool,
    children: Vec<NodeId>,
}

struct Composer {
    document: Document,
    open: Vec<OpenCollection>,
    anchors: HashMap<String, NodeId>,
    /// The last line, from 0.
    last: u64,
    /// True if the last line has content but no line break.
    unterminated: bool,
}

impl Composer {
    fn read(&mut self, text: &[u8], is_whole: bool, line: &mut Option<u64>) -> Result<(), Error> {
        let mut parser = Parser::new();
        let mut input = text;
        parser.set_input_string(&mut input);
        loop {
            let event = parser.parse().map_err(|error| {
                *line = error.problem_mark().map(|mark| mark.line.min(self.last));
                syntax(&error, self.last)
            })?;
            *line = Some(event.start_mark.line);
            match event.data {
                EventData::DocumentStart { .. } if self.document.root.is_some() => {
                    return Err(Error::Invalid("document is followed by another one".to_owned()));
                }
                EventData::StreamStart { .. } | EventData::DocumentStart { .. } => {}
                EventData::DocumentEnd { .. } if is_whole => {}
                EventData::StreamEnd | EventData::DocumentEnd { .. } => return Ok(()),
                _ => self.take(event)?,
            }
        }
    }

    fn take(&mut self, event: Event) -> Result<(), Error> {
        let line = event.start_mark.line;
        match event.data {
            EventData::Alias { anchor } => {
                let Some(target) = self.anchors.get(&anchor).copied() else {
                    return Err(Error::Invalid(format!("unknown anchor '{anchor}' referenced")));
                };
                let name = anchor.into_boxed_str();
                self.add(line, Content::Alias { name, target }, None)?;
            }
            EventData::Scalar {
                anchor,
                tag,
                mut value,
                plain_implicit,
                style,
                ..
            } => {
                let block = matches!(style, ScalarStyle::Literal | ScalarStyle::Folded);
                if block && self.unterminated && event.end_mark.line > self.last && value.ends_with('\n') {
                    value.pop();
                }
                let content = Content::Scalar {
                    tag: tag.map(String::into_boxed_str),
                    text: value.into_boxed_str(),
                    plain: plain_implicit,
                };
                self.add(line, content, anchor)?;
            }
            EventData::SequenceStart { anchor, .. } => self.begin(line, Content::List(Vec::new()), anchor)?,
            EventData::MappingStart { anchor, .. } => self.begin(line, Content::Map(Vec::new()), anchor)?,
            EventData::SequenceEnd | EventData::MappingEnd => {
                if let Some(open) = self.open.pop() {
                    self.document.nodes[open.id as usize].content = if open.is_map {
                        Content::Map(open.children)
                    } else {
                        Content::List(open.children)
                    };
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn begin(&mut self, line: u64, content: Content, anchor: Option<String>) -> Result<(), Error> {
        if self.open.len() >= DEPTH_MAX {
            return Err(Error::Invalid(format!("exceeded max depth of {DEPTH_MAX}")));
        }
        let is_map = matches!(content, Content::Map(_));
        let id = self.add(line, content, anchor)?;
        self.open.push(OpenCollection {
            id,
            is_map,
            children: Vec::new(),
        });
        Ok(())
    }

    fn add(&mut self, line: u64, content: Content, anchor: Option<String>) -> Result<NodeId, Error> {
        let nodes = &mut self.document.nodes;
        if nodes.len() >= NODES_MAX {
            return Err(Error::Invalid(format!("document contains more than {NODES_MAX} nodes")));
        }
        let id = nodes.len() as NodeId;
        nodes.push(Node { line, content });
        match self.open.last_mut() {
            Some(open) => open.children.push(id),
            None => self.document.root = Some(id),
        }
        if let Some(anchor) = anchor {
            self.anchors.insert(anchor, id);
        }
        Ok(id)
    }
}

/// Converts a parser error, with the line number that go-yaml reports: scanner errors count lines from 1, parser errors
/// from 0, and the first line is not reported. Scanner errors are clamped to the `last` line of the client's input.
fn syntax(error: &ParserError, last: u64) -> Error {
    let scanner = error.kind() == ErrorKind::Scanner;
    let problem_line = error
        .problem_mark()
        .map(|mark| if scanner { mark.line.min(last) } else { mark.line });
    let line = match problem_line.filter(|line| *line != 0) {
        Some(line) => Some(line + u64::from(scanner)),
        None => error.context_mark().map(|mark| mark.line).filter(|line| *line != 0),
    };
    Error::Syntax {
        line,
        problem: error.problem().to_owned(),
    }
}

fn no_utf8(bytes: &[u8], error: &std::str::Utf8Error) -> Error {
    let leading = bytes.get(error.valid_up_to()).copied().unwrap_or_default();
    let problem = match error.error_len() {
        None => "incomplete UTF-8 octet sequence",
        Some(_) if matches!(leading, 0x80..=0xBF | 0xF8..) => "invalid leading UTF-8 octet",
        Some(_) => "invalid trailing UTF-8 octet",
    };
    Error::Syntax {
        line: None,
        problem: problem.to_owned(),
    }
}
