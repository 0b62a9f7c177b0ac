//! The keys of the daemon's configuration: types and doc comments from the source, defaults from
//! the deserializer.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use anyhow::{Context, ensure};
use lab::Result;
use node_api::config::{Bgp, BgpPeer, Config, Conntrack, LoadBalancer, Pool, SourceExemption};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::key_groups::GROUPS;
use crate::tree;

/// A field of a struct, or a variant of an enum.
struct Member<'a> {
    declaration: &'a str,
    comment: String,
}

/// A section for each feature and each table of the configuration.
pub fn sections() -> Result<String> {
    let source =
        tree::read_all("lib/node-api/src", "rs") + &tree::read("lib/feature-types/src/services.rs");
    let peer = json!({"address": "192.0.2.1", "asn": 1});
    let pool = json!({"name": "", "addresses": []});
    Ok([
        top_level_sections(&source)?,
        section::<SourceExemption>(&source, "`[[source_exemptions]]`", &json!({}))?,
        section::<Conntrack>(&source, "`[conntrack]`", &json!({}))?,
        section::<Bgp>(&source, "`[bgp]`", &json!({"asn": 1, "peers": []}))?,
        section::<BgpPeer>(&source, "`[[bgp.peers]]`", &peer)?,
        section::<LoadBalancer>(&source, "`[load_balancer]`", &json!({"pools": []}))?,
        section::<Pool>(&source, "`[[load_balancer.pools]]`", &pool)?,
    ]
    .concat())
}

/// The top-level keys that are a boolean or an enum, with each of their values in TOML.
pub fn choices() -> Result<Vec<(String, String)>> {
    let source = tree::read_all("lib/node-api/src", "rs");
    let keys = serde_json::to_value(Config::default())?;
    let mut choices = Vec::new();
    for field in members(&source, "pub struct Config {\n")? {
        let declaration = field.declaration.trim_start_matches("pub ");
        let (key, rust_type) = declaration.split_once(": ").context("Config")?;
        // Skip the derived fields, which are not settings.
        if keys.get(key).is_none() {
            continue;
        }
        let values = match rust_type
            .trim_start_matches("Option<")
            .trim_end_matches('>')
        {
            "bool" => vec!["true".into(), "false".into()],
            name => values(&source, name).unwrap_or_default(),
        };
        choices.extend(values.into_iter().map(|value| (key.to_owned(), value)));
    }
    Ok(choices)
}

fn top_level_sections(source: &str) -> Result<String> {
    let mut ungrouped = BTreeMap::from_iter(entries::<Config>(source, &json!({}))?);
    let mut page = String::new();
    for (title, keys) in GROUPS {
        writeln!(page, "\n## {title}\n")?;
        for key in *keys {
            page += &ungrouped
                .remove(key)
                .with_context(|| format!("{key} in key_groups.rs is unknown or repeated"))?;
        }
    }
    ensure!(
        ungrouped.is_empty(),
        "add {:?} to key_groups.rs",
        ungrouped.keys()
    );
    Ok(page)
}

fn section<T: Serialize + DeserializeOwned>(
    source: &str,
    title: &str,
    required: &Value,
) -> Result<String> {
    let list: String = entries::<T>(source, required)?
        .into_iter()
        .map(|(_, entry)| entry)
        .collect();
    Ok(format!("\n## {title}\n\n{list}"))
}

/// Each key with its list item: a table would be too wide for a phone. `required` has a value for
/// each key without a default.
fn entries<'a, T: Serialize + DeserializeOwned>(
    source: &'a str,
    required: &Value,
) -> Result<Vec<(&'a str, String)>> {
    let defaults = serde_json::to_value(T::deserialize(required)?)?;
    let defaults = defaults.as_object().context("not a table")?;
    let name = std::any::type_name::<T>().rsplit("::").next().unwrap();
    let mut undocumented: BTreeSet<&str> = defaults.keys().map(String::as_str).collect();
    let mut entries = Vec::new();
    for field in members(source, &format!("pub struct {name} {{\n"))? {
        let declaration = field.declaration.trim_start_matches("pub ");
        let (key, rust_type) = declaration.split_once(": ").context(name)?;
        if !undocumented.remove(key) {
            continue;
        }
        ensure!(!field.comment.is_empty(), "{key} needs a doc comment");
        let comment = field.comment.replace("[`Bgp`]", "`[bgp]`");
        let (meaning, default) = match (comment.split_once(" Default: "), &defaults[key]) {
            (Some((meaning, default)), _) => (meaning, format!(" Default: {default}")),
            _ if required.get(key).is_some() => (&*comment, " Required.".into()),
            (None, Value::Null) => (&*comment, String::new()),
            (None, value) => (&*comment, format!(" Default: `{value}`.")),
        };
        let kind = describe(source, rust_type)?;
        entries.push((
            key,
            format!("- **`{key}`** ({kind})<br>{meaning}{default}\n"),
        ));
    }
    ensure!(undocumented.is_empty(), "{name} lacks {undocumented:?}");
    Ok(entries)
}

/// A type in the words of a user.
fn describe(source: &str, rust_type: &str) -> Result<String> {
    let inner = |outer: &str| rust_type.strip_prefix(outer)?.strip_suffix('>');
    if let Some(inner) = inner("Option<") {
        return describe(source, inner);
    }
    if let Some(inner) = inner("Vec<") {
        return Ok(format!("list: {}", describe(source, inner)?));
    }
    let words = match rust_type {
        "bool" => "boolean",
        "u8" | "u16" | "u32" | "u64" | "usize" => "integer",
        "String" | "Secret" | "PublicAddress" => "string",
        "PathBuf" => "path",
        "IpAddr" | "PeerAddress" => "address",
        "Ipv4Addr" => "IPv4 address",
        "SocketAddr" => "address and port",
        "IpNetwork" => "CIDR",
        "AddressRange" => "CIDR, or `\"FIRST-LAST\"`",
        "Community" => "`\"ASN:N\"`, or `\"ASN:N:N\"` for a large community",
        "FastPath" => "`\"auto\"` or boolean",
        "Bgp" | "BgpPeer" | "ChainedPlugin" | "Conntrack" | "Labels" | "LoadBalancer" | "Pool"
        | "SourceExemption" => "table",
        _ => return Ok(format!("`{}`", values(source, rust_type)?.join("`, `"))),
    };
    Ok(words.into())
}

/// The variants of an enum, as serde's `rename_all` writes them.
fn values(source: &str, name: &str) -> Result<Vec<String>> {
    let header = |case| format!("#[serde(rename_all = \"{case}\")]\npub enum {name} {{\n");
    let (variants, separator) = [("lowercase", ""), ("kebab-case", "-"), ("snake_case", "_")]
        .into_iter()
        .find_map(|(case, separator)| Some((members(source, &header(case)).ok()?, separator)))
        .with_context(|| format!("add the type {name} to `describe` in {}", file!()))?;
    let values = variants.iter().map(|variant| {
        let mut value = String::new();
        for letter in variant.declaration.chars() {
            if letter.is_uppercase() && !value.is_empty() {
                value += separator;
            }
            value.push(letter.to_ascii_lowercase());
        }
        format!("\"{value}\"")
    });
    Ok(values.collect())
}

/// The members of the type whose definition starts with `header`. rustfmt puts each on its own
/// line.
fn members<'a>(source: &'a str, header: &str) -> Result<Vec<Member<'a>>> {
    let (_, body) = source.split_once(header).context(header.to_owned())?;
    let mut members = Vec::new();
    let mut comment = Vec::new();
    for line in body.lines().take_while(|line| *line != "}").map(str::trim) {
        if let Some(text) = line.strip_prefix("/// ") {
            comment.push(text);
        } else if let Some(declaration) = line.strip_suffix(',') {
            members.push(Member {
                declaration,
                comment: comment.join(" "),
            });
            comment.clear();
        }
    }
    Ok(members)
}
