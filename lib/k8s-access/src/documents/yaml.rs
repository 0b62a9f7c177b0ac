//! Builds each YAML document from the parser's events. Resolves aliases, merge keys, duplicate
//! keys and tags as kubectl does, and stops as soon as a limit is exceeded.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::error::Error;
use super::libyaml::{EventKind, Parser, SyntaxError};
use super::limits::{Limit, MAX_ALIASED_VALUES, MAX_BYTES, Size};
use super::node::{Content, Node};
use super::scalar;

/// What `!!` stands for in a tag.
const STANDARD_TAGS: &str = "tag:yaml.org,2002:";

pub struct Reader<'text> {
    parser: Parser<'text>,
    anchors: HashMap<String, (Node, Size)>,
    /// The size of all documents so far.
    total: Size,
    /// The part of `total` that comes from expanding aliases.
    aliased: Size,
}

impl<'text> Reader<'text> {
    pub fn new(text: &'text str) -> Self {
        Self {
            parser: Parser::new(text),
            anchors: HashMap::new(),
            total: Size::default(),
            aliased: Size::default(),
        }
    }

    pub fn next_document(&mut self) -> Result<Option<Node>, Error> {
        self.anchors = HashMap::new();
        self.next_node(0)
    }

    /// Reads the next node. `depth` is the number of lists and mappings that enclose the node.
    /// Returns `None` at the end of the enclosing list or mapping, or of the text.
    fn next_node(&mut self, depth: usize) -> Result<Option<Node>, Error> {
        let event = self.parser.next_event()?;
        let line = event.line;
        let start = self.total;
        let content = match event.kind {
            EventKind::End => return Ok(None),
            EventKind::Alias(name) => self.alias(&name, line, depth)?,
            EventKind::ListStart => self.list(depth + 1)?,
            EventKind::MappingStart => self.mapping(depth + 1)?,
            EventKind::Scalar {
                text,
                tag,
                is_plain,
            } => {
                self.total.add(Size::scalar(text.len()), depth)?;
                match tag {
                    Some(tag) => tagged(&text, &tag, line)?,
                    None if is_plain => Content::Plain(text.into()),
                    None => Content::String(text.into()),
                }
            }
        };
        let node = Node { content, line };
        if let Some(name) = event.anchor {
            self.add_aliased(Size::scalar(0))?;
            let size = self.total.since(start);
            self.anchors.insert(name, (node.clone(), size));
        }
        Ok(Some(node))
    }

    fn alias(&mut self, name: &str, line: usize, depth: usize) -> Result<Content, Error> {
        let Some((node, size)) = self.anchors.get(name).cloned() else {
            let problem = "an alias has no anchor: quote a value that starts with *";
            return Err(invalid(line, problem));
        };
        self.add_aliased(size)?;
        self.total.add(size, depth + node.depth())?;
        Ok(node.content)
    }

    fn add_aliased(&mut self, size: Size) -> Result<(), Limit> {
        self.aliased.values += size.values;
        self.aliased.bytes += size.bytes;
        if self.aliased.values > MAX_ALIASED_VALUES || self.aliased.bytes > MAX_BYTES {
            return Err(Limit::Aliases);
        }
        Ok(())
    }

    fn list(&mut self, depth: usize) -> Result<Content, Error> {
        self.total.add(Size::COLLECTION, depth)?;
        let mut items = Vec::new();
        while let Some(item) = self.next_node(depth)? {
            items.push(item);
        }
        Ok(Content::List(items.into()))
    }

    /// Reads a mapping. If a key is repeated, the last value wins, even if that value comes from a
    /// merge key (`<<`).
    fn mapping(&mut self, depth: usize) -> Result<Content, Error> {
        self.total.add(Size::COLLECTION, depth)?;
        let mut entries = BTreeMap::new();
        while let Some(key) = self.next_node(depth)?
            && let Some(value) = self.next_node(depth)?
        {
            if matches!(&key.content, Content::Plain(text) if &**text == "<<") {
                merge(&value, &mut entries)?;
            } else {
                entries.insert(json_key(key)?, value);
            }
        }
        Ok(Content::Mapping(entries.into_iter().collect()))
    }
}

/// Interprets a scalar that has an explicit tag. If the tag is unknown, the scalar is a string.
fn tagged(text: &str, tag: &str, line: usize) -> Result<Content, Error> {
    match tag.strip_prefix(STANDARD_TAGS) {
        Some("null" | "bool" | "int" | "float" | "merge") => Ok(Content::Plain(text.into())),
        Some("binary") => {
            let bytes = STANDARD
                .decode(text.split_whitespace().collect::<String>())
                .map_err(|_| invalid(line, "a !!binary value is not base64"))?;
            Ok(Content::String(String::from_utf8_lossy(&bytes).into()))
        }
        _ => Ok(Content::String(text.into())),
    }
}

/// Applies `<<: source`. In a list of sources, the first takes precedence.
fn merge(source: &Node, entries: &mut BTreeMap<Rc<str>, Node>) -> Result<(), Error> {
    match &source.content {
        Content::Mapping(merged) => entries.extend(merged.iter().cloned()),
        Content::List(sources) => {
            for source in sources.iter().rev() {
                merge(source, entries)?;
            }
        }
        _ => return Err(invalid(source.line, "the value of << must be a mapping")),
    }
    Ok(())
}

/// Converts a mapping's key to a string. Like kubectl, we first resolve the key's type and then
/// print the result, so `on` becomes `true` and `1.0` becomes `1`.
fn json_key(key: Node) -> Result<Rc<str>, Error> {
    match key.content {
        Content::Plain(text) => Ok(match scalar::resolve(&text) {
            None => text,
            Some(value) => value.to_string().trim_end_matches(".0").into(),
        }),
        Content::String(text) => Ok(text),
        _ => {
            let problem = "a key is a list or a mapping: quote it, or render the template first";
            Err(invalid(key.line, problem))
        }
    }
}

fn invalid(line: usize, problem: &str) -> Error {
    let problem = problem.to_owned();
    SyntaxError { line, problem }.into()
}
