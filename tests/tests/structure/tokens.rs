//! A tokenizer for Rust that is exact enough to find paths and types.

/// Identifiers, `::` and single punctuation characters, without comments, literals and code that only tests compile.
pub fn read(source: &str) -> Vec<&str> {
    without_tests(all(source))
}

/// The number of `Result<_, String>`.
pub fn string_errors(tokens: &[&str]) -> usize {
    let result = tokens.windows(2).enumerate();
    result
        .filter(|(start, pair)| {
            *pair == ["Result", "<"] && {
                let arguments = &tokens[start + 2..];
                let end = end_of_group(arguments, "<", ">");
                arguments[..end].ends_with(&[",", "String"])
            }
        })
        .count()
}

/// The position of the `close` that belongs to an `open` before the first token.
pub fn end_of_group(tokens: &[&str], open: &str, close: &str) -> usize {
    let mut depth = 1;
    for (position, token) in tokens.iter().enumerate() {
        // In a type, `->` contains no closing bracket.
        let arrow = *token == ">" && position > 0 && tokens[position - 1] == "-";
        if *token == open {
            depth += 1;
        } else if *token == close && !arrow {
            depth -= 1;
        }
        if depth == 0 {
            return position;
        }
    }
    tokens.len()
}

fn all(source: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = source;
    while let Some(first) = rest.chars().next() {
        let length = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if rest.starts_with("/*") {
            after(rest, 2, "*/")
        } else if first == '"' {
            string(rest)
        } else if first == '\'' {
            character_or_lifetime(rest)
        } else if let Some(length) = raw_string(rest) {
            length
        } else {
            let length = match rest.find(|c: char| !c.is_alphanumeric() && c != '_') {
                Some(0) if rest.starts_with("::") => 2,
                Some(0) => first.len_utf8(),
                Some(length) => length,
                None => rest.len(),
            };
            if !first.is_whitespace() {
                tokens.push(&rest[..length]);
            }
            length
        };
        rest = &rest[length..];
    }
    tokens
}

/// The length of `text` up to and including the first `end` at or after `from`.
fn after(text: &str, from: usize, end: &str) -> usize {
    text[from..]
        .find(end)
        .map_or(text.len(), |position| from + position + end.len())
}

fn string(text: &str) -> usize {
    let mut escaped = false;
    for (position, character) in text.char_indices().skip(1) {
        match character {
            '"' if !escaped => return position + 1,
            '\\' => escaped = !escaped,
            _ => escaped = false,
        }
    }
    text.len()
}

/// `r"…"` and `r#"…"#`, also with the prefixes `b` and `c`.
fn raw_string(text: &str) -> Option<usize> {
    let prefix = ["r", "br", "cr"]
        .into_iter()
        .find(|prefix| text.starts_with(*prefix))?;
    let hashes = text[prefix.len()..].chars().take_while(|c| *c == '#');
    let start = prefix.len() + hashes.count();
    let end = format!("\"{}", &text[prefix.len()..start]);
    text[start..]
        .starts_with('"')
        .then(|| after(text, start + 1, &end))
}

fn character_or_lifetime(text: &str) -> usize {
    let mut characters = text.char_indices().skip(1);
    match (characters.next(), characters.next()) {
        (Some((_, '\\')), Some((escaped, _))) => after(text, escaped + 1, "'"),
        (Some(_), Some((end, '\''))) => end + 1,
        _ => 1,
    }
}

/// Removes each item behind `#[cfg(test)]` or `#[cfg(any(test, feature = "fuzzing"))]`.
fn without_tests(tokens: Vec<&str>) -> Vec<&str> {
    let mut kept = Vec::new();
    let mut rest = &tokens[..];
    while let Some(first) = rest.first() {
        let is_test = rest.starts_with(&["#", "[", "cfg", "(", "test", ")"])
            || rest.starts_with(&["#", "[", "cfg", "(", "any", "(", "test"]);
        if is_test {
            let item = rest.iter().position(|token| [";", "{"].contains(token));
            let item = item.map_or(rest.len(), |position| position + 1);
            let block = match rest[item - 1] {
                "{" => end_of_group(&rest[item..], "{", "}") + 1,
                _ => 0,
            };
            rest = &rest[(item + block).min(rest.len())..];
        } else {
            kept.push(*first);
            rest = &rest[1..];
        }
    }
    kept
}

#[test]
fn comments_literals_and_tests_are_no_tokens() {
    let source = r##"
        // use a::b;
        fn f<'a>(x: &'a str) -> char { /* crate::c */ g("crate::\"d", r#"crate::"e"#, '\'', '"'); 'x' }
        #[cfg(test)]
        mod tests { use crate::h; fn i() {} }
        use j::k;"##;
    let expected = "fn f < a > ( x : & a str ) - > char { g ( , , , ) ; } use j :: k ;";
    assert_eq!(read(source).join(" "), expected);
}

#[test]
fn errors_that_are_strings_are_counted() {
    let source =
        "fn a() -> Result<Vec<(u8, String)>, String>; fn b() -> Result<fn() -> String, Error>;";
    assert_eq!(string_errors(&read(source)), 1);
}
