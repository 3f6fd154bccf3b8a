//! Corefile syntax: words, quotes, comments and nested blocks.

/// Maximum nesting: a server block, a plugin's block, and blocks of its options.
const DEPTH_MAX: usize = 4;

/// A line of words, with the block that follows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Directive {
    pub line: usize,
    /// Never empty.
    pub words: Vec<String>,
    pub block: Option<Vec<Directive>>,
}

impl Directive {
    pub(crate) fn words(&self) -> Vec<&str> {
        self.words.iter().map(String::as_str).collect()
    }

    pub(crate) fn options(&self) -> &[Directive] {
        self.block.as_deref().unwrap_or_default()
    }
}

enum Token {
    Word(String),
    Open,
    Close,
    LineEnd,
}

/// Returns the tokens, each with its line.
fn tokens(text: &str) -> Result<Vec<(usize, Token)>, String> {
    let (mut tokens, mut line) = (Vec::new(), 1);
    let text = foundation::text::decode_lossy(text.as_bytes());
    let mut chars = text.chars().peekable();
    while let Some(first) = chars.next() {
        let (start, mut word) = (line, String::new());
        let token = match first {
            '\n' => {
                line += 1;
                Token::LineEnd
            }
            '#' => {
                while chars.next_if(|next| *next != '\n').is_some() {}
                continue;
            }
            '"' => loop {
                match chars.next() {
                    None => return Err(format!("line {start}: a quote is not closed")),
                    Some('"') => break Token::Word(word),
                    // A backslash escapes only a quote, so regular expressions keep theirs.
                    Some('\\') => match chars.next() {
                        Some('"') => word.push('"'),
                        other => word.extend(['\\'].into_iter().chain(other)),
                    },
                    Some(other) => {
                        line += usize::from(other == '\n');
                        word.push(other);
                    }
                }
            },
            space if space.is_whitespace() => continue,
            _ => {
                word.push(first);
                while let Some(next) = chars.next_if(|next| !next.is_whitespace() && *next != '#') {
                    word.push(next);
                }
                match word.as_str() {
                    "{" => Token::Open,
                    "}" => Token::Close,
                    _ => Token::Word(word),
                }
            }
        };
        tokens.push((start, token));
    }
    Ok(tokens)
}

/// Parses a Corefile, or a part that it imports.
pub(super) fn parse(text: &str) -> Result<Vec<Directive>, String> {
    let mut enclosing: Vec<(Vec<Directive>, Directive)> = Vec::new();
    let (mut current, mut is_continued) = (Vec::<Directive>::new(), false);
    for (line, token) in tokens(text)? {
        match token {
            Token::Word(word) => {
                match current.last_mut().filter(|_| is_continued) {
                    Some(last) => last.words.push(word),
                    None => current.push(Directive {
                        line,
                        words: vec![word],
                        block: None,
                    }),
                }
                is_continued = true;
            }
            // A list of zones goes on after a comma.
            Token::LineEnd => {
                let last = current.last().and_then(|last| last.words.last());
                is_continued &= enclosing.is_empty() && last.is_some_and(|word| word.ends_with(','));
            }
            Token::Open => {
                let owner = current.pop().filter(|owner| owner.block.is_none());
                let owner = owner.filter(|_| enclosing.len() < DEPTH_MAX);
                let owner = owner.ok_or_else(|| format!("line {line}: unexpected {{"))?;
                enclosing.push((std::mem::take(&mut current), owner));
                is_continued = false;
            }
            Token::Close => {
                let (outer, mut owner) = enclosing.pop().ok_or_else(|| format!("line {line}: unexpected }}"))?;
                owner.block = Some(std::mem::replace(&mut current, outer));
                current.push(owner);
                is_continued = false;
            }
        }
    }
    match enclosing.pop() {
        Some((_, owner)) => Err(format!("line {}: a block is not closed", owner.line)),
        None => Ok(current),
    }
}
