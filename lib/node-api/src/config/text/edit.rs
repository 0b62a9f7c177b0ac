//! Edits of a file's text, with `toml_edit` to locate the keys.
//!
//! `heddle config set` and `unset` preserve a file's comments and order, whatever its layout.
//! `heddle init`, `join` and `leave` replace whole lines instead: see [`with_line`].

use std::ops::Range;

use toml_edit::{Document, DocumentMut, Item, Table, TableLike, Value};

use super::{ConfigText, MARKS};
use crate::Problem;
use crate::config::SettingKey;
use crate::config::former_names::ALIASES;

impl ConfigText {
    /// Sets a key to a value from the command line. [`Self::load_with_placeholders`] validates the
    /// result.
    ///
    /// # Errors
    /// If the key is unknown, or the value has several lines.
    pub fn assign(&mut self, key: &SettingKey, typed: &str) -> Result<(), Problem> {
        key.check_known(&self.path)?;
        let value = key.parse_value(typed)?;
        if key.find(&self.table) == Some(&value) {
            return Ok(());
        }
        self.edit(key, Some(&value))
    }

    /// Removes a key. An unknown key, such as a misspelling, can be removed if it is in the file.
    ///
    /// # Errors
    /// If the key is neither known nor in the file.
    pub fn remove(&mut self, key: &SettingKey) -> Result<(), Problem> {
        if key.find(&self.table).is_none() {
            return key.check_known(&self.path);
        }
        self.edit(key, None)
    }

    fn edit(&mut self, key: &SettingKey, value: Option<&toml::Value>) -> Result<(), Problem> {
        let edited = edited(&self.text, key, value)
            .and_then(|text| Self::new(&self.path, text).ok())
            .filter(|edited| key.find(&edited.table) == value);
        *self = edited.ok_or_else(|| {
            Problem::new(
                self.path.display(),
                format!("cannot change \"{key}\" in it"),
            )
            .with_remedy("edit the file")
        })?;
        Ok(())
    }
}

fn edited(original: &str, key: &SettingKey, value: Option<&toml::Value>) -> Option<String> {
    let mut text = original.replace("\r\n", "\n");
    if let Some(former) = key.former() {
        text = without(&text, &former)?;
    }
    text = match value {
        Some(value) => with(&text, key, value.to_string().parse().ok()?)?,
        None => without(&text, key)?,
    };
    if original.contains("\r\n") {
        text = text.replace('\n', "\r\n");
    }
    Some(text)
}

fn with(text: &str, key: &SettingKey, mut value: Value) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let table = parent_mut(&mut document, key)?;
    match table.get_mut(&key.name) {
        Some(Item::Value(old)) => {
            let comment = old.decor().suffix().and_then(|suffix| suffix.as_str());
            // Drop any `heddle join` mark, because the operator has now chosen the value.
            if !comment.is_some_and(|comment| MARKS.contains(&comment.trim())) {
                *value.decor_mut() = old.decor().clone();
            }
            *old = value;
        }
        Some(_table) => return with(&without(text, key)?, key, value),
        None => {
            table.insert(&key.name, Item::Value(value));
        }
    }
    Some(document.to_string())
}

/// The table that contains the key. A new one is written with dotted keys, because a header would
/// capture the commented settings below it.
fn parent_mut<'a>(
    document: &'a mut DocumentMut,
    key: &SettingKey,
) -> Option<&'a mut dyn TableLike> {
    let mut table: &mut dyn TableLike = document.as_table_mut();
    for name in &key.tables {
        let mut new = Table::new();
        new.set_dotted(true);
        table = table
            .entry(name)
            .or_insert(Item::Table(new))
            .as_table_like_mut()?;
    }
    Some(table)
}

/// Cuts a key out of the text. `toml_edit` would remove the comments above it too.
fn without(text: &str, key: &SettingKey) -> Option<String> {
    let document = Document::parse(text).ok()?;
    let mut parent = document.as_item();
    for name in &key.tables {
        parent = parent.get(name)?;
    }
    if parent.is_inline_table() {
        let mut document = document.into_mut();
        parent_mut(&mut document, key)?.remove(&key.name);
        return Some(document.to_string());
    }
    let mut spans = parent.get(&key.name).map(spans_of).unwrap_or_default();
    spans.sort_by_key(|span| span.start);
    let mut text = text.to_owned();
    for span in spans.iter().rev() {
        let start = line_start(&text, span.start)?;
        let rest = text.get(span.end..)?.trim_start_matches([' ', '\t']);
        let end = text.len() - rest.strip_prefix('\n').unwrap_or(rest).len();
        text.replace_range(start..end, "");
    }
    Some(text)
}

/// The byte ranges of the values and table headers that make up an item.
fn spans_of(item: &Item) -> Vec<Range<usize>> {
    match item {
        Item::Table(table) => spans_of_table(table),
        Item::ArrayOfTables(tables) => tables.iter().flat_map(spans_of_table).collect(),
        Item::Value(_) | Item::None => Vec::from_iter(item.span()),
    }
}

fn spans_of_table(table: &Table) -> Vec<Range<usize>> {
    let has_header = !table.is_dotted() && !table.is_implicit();
    let header = table.span().filter(|_| has_header);
    table
        .iter()
        .flat_map(|(_, item)| spans_of(item))
        .chain(header)
        .collect()
}

/// Returns `text` with `line` replacing the lines that set the top-level `key`, or else its
/// commented-out example. If there is neither, `line` goes at the top, outside any table. Every
/// line of the result ends with LF.
///
/// This splices the text, because a [`DocumentMut`] cannot turn a comment into a key or a key into
/// a comment, and adds new keys after the existing ones.
pub(super) fn with_line(text: &str, key: &str, line: &str) -> String {
    let mut text: String = text.lines().flat_map(|line| [line, "\n"]).collect();
    // The former name would contradict the new value.
    if let Some((former, _)) = ALIASES.iter().find(|(_, current)| *current == key)
        && let Some(lines) = find_assignment(&text, former)
    {
        text.replace_range(lines.start..=lines.end, "");
    }
    match find_assignment(&text, key).or_else(|| find_example(&text, key)) {
        Some(lines) => text.replace_range(lines, line),
        None => text.insert_str(0, &format!("{line}\n")),
    }
    text
}

/// The byte range of the lines that set the top-level `key`, without the last line ending.
pub(super) fn find_assignment(text: &str, key: &str) -> Option<Range<usize>> {
    let value = Document::parse(text).ok()?.get(key)?.as_value()?.span()?;
    let rest_of_line = text.get(value.end..)?.lines().next().map_or(0, str::len);
    Some(line_start(text, value.start)?..value.end + rest_of_line)
}

/// The byte range of the first `#key =` line before any table header, without its line ending.
fn find_example(text: &str, key: &str) -> Option<Range<usize>> {
    let comment = format!("#{key}");
    let mut start = 0;
    for line in text.split('\n').take_while(|line| !line.starts_with('[')) {
        let rest = line.trim_start().strip_prefix(&comment);
        if rest.is_some_and(|rest| rest.trim_start().starts_with('=')) {
            return Some(start..start + line.len());
        }
        start += line.len() + 1;
    }
    None
}

fn line_start(text: &str, position: usize) -> Option<usize> {
    let newline = text.get(..position)?.rfind('\n');
    Some(newline.map_or(0, |newline| newline + 1))
}

#[cfg(test)]
mod tests;
