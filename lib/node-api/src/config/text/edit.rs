//! Sets and removes keys with `toml_edit`, which preserves a file's comments and order.

use std::ops::Range;

use toml_edit::{Document, DocumentMut, Item, Table, TableLike, Value};

use super::ConfigText;
use crate::Problem;
use crate::config::SettingKey;
use crate::config::assignment::MARKS;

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

    pub(super) fn edit(
        &mut self,
        key: &SettingKey,
        value: Option<&toml::Value>,
    ) -> Result<(), Problem> {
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
    let text = original.replace("\r\n", "\n");
    let mut text = match value {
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
            *value.decor_mut() = old.decor().clone();
            // A mark (a comment added by `heddle join`) only applies to the old value, so drop it.
            let comment = old.decor().suffix().and_then(|suffix| suffix.as_str());
            let unmarked = MARKS.iter().find_map(|mark| comment?.strip_suffix(mark));
            if let Some(unmarked) = unmarked {
                value.decor_mut().set_suffix(unmarked.trim_end());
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

fn line_start(text: &str, position: usize) -> Option<usize> {
    let newline = text.get(..position)?.rfind('\n');
    Some(newline.map_or(0, |newline| newline + 1))
}

#[cfg(test)]
mod tests;
