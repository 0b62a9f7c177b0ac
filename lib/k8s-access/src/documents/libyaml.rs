//! A safe wrapper around the event parser of `libyaml-rs`, which has the same API as the C library.
//!
//! `libyaml-safer` 0.3 would need no unsafe code, but it panics on valid input such as `[!a, b]`.

#![allow(unsafe_code, reason = "all functions of libyaml-rs take raw pointers")]

use std::ffi::CStr;
use std::mem::MaybeUninit;
use std::slice;

use base::syntax::{is_invisible, name_character};
use libyaml_rs as sys;

/// An error from libyaml. Its messages are fixed strings, so they never quote the file.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct SyntaxError {
    pub(super) line: usize,
    pub(super) problem: String,
}

pub struct Event {
    pub kind: EventKind,
    pub anchor: Option<String>,
    pub line: usize,
}

pub enum EventKind {
    Scalar {
        text: String,
        tag: Option<String>,
        /// Whether the scalar is in YAML's plain style: neither quoted nor a block scalar.
        is_plain: bool,
    },
    Alias(String),
    ListStart,
    MappingStart,
    /// The end of a list, a mapping or the text.
    End,
}

pub struct Parser<'text> {
    /// The parser, in a leaked `Box`. It contains a pointer to itself, so it must not be moved or
    /// mutably borrowed.
    raw: *mut sys::yaml_parser_t,
    text: &'text str,
}

impl<'text> Parser<'text> {
    pub fn new(text: &'text str) -> Self {
        let raw = Box::into_raw(Box::<sys::yaml_parser_t>::new_uninit()).cast();
        // SAFETY: `raw` is a valid allocation, and `text` outlives it. Initialising always
        // succeeds, because the library aborts if it runs out of memory.
        unsafe {
            let _ = sys::yaml_parser_initialize(raw);
            sys::yaml_parser_set_input_string(raw, text.as_ptr(), text.len() as u64);
        }
        Self { raw, text }
    }

    /// The next event that belongs to a YAML node; stream and document markers are skipped. Each
    /// node at the top level is the root of a document.
    pub fn next_event(&mut self) -> Result<Event, SyntaxError> {
        loop {
            let mut raw = MaybeUninit::uninit();
            // SAFETY: the parser is initialised. On success it fills in the event, and we copy the
            // event before we free it.
            let event = unsafe {
                if sys::yaml_parser_parse(self.raw, raw.as_mut_ptr()).fail {
                    return Err(self.error());
                }
                let event = copy_event(raw.assume_init_ref());
                sys::yaml_event_delete(raw.as_mut_ptr());
                event
            };
            if let Some(event) = event {
                return Ok(event);
            }
        }
    }

    fn error(&self) -> SyntaxError {
        // SAFETY: the parser is initialised, and its messages are null or static C strings.
        let (parser, problem, context) = unsafe {
            let parser = &*self.raw;
            let problem = copy_string(parser.problem.cast());
            (parser, problem, copy_string(parser.context.cast()))
        };
        let mut problem = problem.unwrap_or_default();
        if let Some(context) = context {
            problem = format!("{problem} {context} in line {}", line(parser.context_mark));
        }
        // libyaml's message doesn't name the offending character. Point out a tab, because the user
        // can't see it.
        if self.text.as_bytes().get(parser.problem_mark.index as usize) == Some(&b'\t') {
            problem.push_str(": use spaces instead of tabs");
        }
        // For a forbidden character, the parser only reports a byte offset, so count the lines.
        let line = if parser.error == sys::YAML_READER_ERROR {
            let before = self.text.bytes().take(parser.problem_offset as usize);
            1 + before.filter(|byte| *byte == b'\n').count()
        } else {
            line(parser.problem_mark)
        };
        if let Some((number, text, offset)) = last_invisible(self.text, line) {
            problem = format!(
                "{} in line {number}",
                name_character(&problem, text, offset)
            );
        }
        SyntaxError { line, problem }
    }
}

/// Finds the last line up to `error_line` that has an invisible character outside a comment. YAML
/// reads such a character as text, so the parser often fails only in a later line. Returns the
/// line's number and text, and the character's offset in it.
fn last_invisible(text: &str, error_line: usize) -> Option<(usize, &str, usize)> {
    let lines = (1..=error_line).zip(text.lines());
    let found = lines.filter_map(|(number, line)| {
        let before_comment = line.split('#').next()?;
        Some((number, line, before_comment.find(is_invisible)?))
    });
    found.last()
}

impl Drop for Parser<'_> {
    fn drop(&mut self) {
        // SAFETY: `new` allocated and initialised the parser, and nothing uses it after this.
        unsafe {
            sys::yaml_parser_delete(self.raw);
            drop(Box::from_raw(self.raw));
        }
    }
}

/// Copies a libyaml event into an owned [`Event`]. Returns `None` for stream and document markers.
///
/// # Safety
/// `event` must come from `yaml_parser_parse`, and must not have been freed.
unsafe fn copy_event(event: &sys::yaml_event_t) -> Option<Event> {
    let data = &event.data;
    // SAFETY: each arm reads the member of the union that belongs to the event's type. A scalar's
    // value is never null, and has `length` bytes.
    let (kind, anchor) = unsafe {
        match event.type_ {
            sys::YAML_SCALAR_EVENT => {
                let bytes = slice::from_raw_parts(data.scalar.value, data.scalar.length as usize);
                let kind = EventKind::Scalar {
                    text: String::from_utf8_lossy(bytes).into_owned(),
                    tag: copy_string(data.scalar.tag),
                    is_plain: data.scalar.style == sys::YAML_PLAIN_SCALAR_STYLE,
                };
                (kind, copy_string(data.scalar.anchor))
            }
            sys::YAML_ALIAS_EVENT => {
                let name = copy_string(data.alias.anchor).unwrap_or_default();
                (EventKind::Alias(name), None)
            }
            sys::YAML_SEQUENCE_START_EVENT => (
                EventKind::ListStart,
                copy_string(data.sequence_start.anchor),
            ),
            sys::YAML_MAPPING_START_EVENT => (
                EventKind::MappingStart,
                copy_string(data.mapping_start.anchor),
            ),
            sys::YAML_STREAM_START_EVENT
            | sys::YAML_DOCUMENT_START_EVENT
            | sys::YAML_DOCUMENT_END_EVENT => return None,
            _ => (EventKind::End, None),
        }
    };
    let line = line(event.start_mark);
    Some(Event { kind, anchor, line })
}

/// # Safety
/// `pointer` must be null, or point to a C string.
unsafe fn copy_string(pointer: *const u8) -> Option<String> {
    if pointer.is_null() {
        return None;
    }
    // SAFETY: guaranteed by the caller.
    let text = unsafe { CStr::from_ptr(pointer.cast()) };
    Some(text.to_string_lossy().into_owned())
}

fn line(mark: sys::yaml_mark_t) -> usize {
    mark.line as usize + 1
}
