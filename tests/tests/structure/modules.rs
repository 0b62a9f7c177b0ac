//! Finds modules that use each other.
//!
//! A module consists of its file and its submodules. Two children of the same module form a cycle if each uses the other,
//! directly or through further children. A child may use items of its parents, since it is a part of them.
//!
//! A use is a path in a `use` declaration or in an expression. It is followed through re-exports to the module that defines the
//! item. Inline modules belong to their file.
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::tokens;

/// Names from the root of the crate to a module, or further to an item.
type ModulePath = Vec<String>;

#[derive(Default)]
struct Module {
    /// Each path in the source.
    uses: Vec<ModulePath>,
    /// The names that `use` declarations introduce, with their paths.
    imports: BTreeMap<String, ModulePath>,
}

type Modules = BTreeMap<ModulePath, Module>;

/// Each use below a crate's `src`: the module that contains it, and the module that defines the item.
pub fn uses(src: &Path) -> Vec<(ModulePath, ModulePath)> {
    let mut modules = Modules::new();
    read(src, Vec::new(), &mut modules);
    let mut uses = Vec::new();
    for (path, module) in &modules {
        let targets = module
            .uses
            .iter()
            .filter_map(|used| definition(&modules, path, used, 0));
        uses.extend(targets.map(|target| (path.clone(), target.clone())));
    }
    uses
}

/// The cycles below a crate's `src`, as one line for each pair of modules that is part of one.
pub fn cycles(src: &Path) -> Vec<String> {
    let targets = uses(src);
    // By parent: the pairs of children of which the first uses the second, and an example.
    let mut edges: BTreeMap<&[String], BTreeMap<(&str, &str), String>> = BTreeMap::new();
    for (user, target) in &targets {
        let common = user.iter().zip(target).take_while(|(a, b)| a == b).count();
        if common < user.len() && common < target.len() {
            edges.entry(&user[..common]).or_default().insert(
                (&user[common], &target[common]),
                format!("{} uses {}", user.join("::"), target.join("::")),
            );
        }
    }
    edges.into_values().flat_map(in_cycles).collect()
}

/// The examples of the edges whose target leads back to their start.
fn in_cycles(edges: BTreeMap<(&str, &str), String>) -> Vec<String> {
    let leads_back = |(start, target): &(&str, &str)| {
        let mut reached = vec![*target];
        let mut position = 0;
        while let Some(module) = reached.get(position).copied() {
            let next = edges.keys().filter(|(user, _)| *user == module);
            for (_, used) in next {
                if !reached.contains(used) {
                    reached.push(used);
                }
            }
            position += 1;
        }
        reached.contains(start)
    };
    let in_cycle = edges.iter().filter(|(edge, _)| leads_back(edge));
    in_cycle.map(|(_, example)| example.clone()).collect()
}

/// Reads the module at `path` and the modules that it declares.
fn read(src: &Path, path: ModulePath, modules: &mut Modules) {
    let file = src.join(path.join("/"));
    let candidates = match path.is_empty() {
        true => [src.join("lib.rs"), src.join("main.rs")],
        false => [file.with_extension("rs"), file.join("mod.rs")],
    };
    let source = candidates
        .iter()
        .find_map(|file| fs::read_to_string(file).ok());
    let source = source.unwrap_or_else(|| panic!("neither of {candidates:?} exists"));
    let tokens = tokens::read(&source);

    for declaration in tokens.windows(3) {
        if let ["mod", name, ";"] = declaration {
            let child = [path.clone(), vec![name.to_string()]].concat();
            read(src, child, modules);
        }
    }
    modules.insert(path, Module::new(&tokens));
}

impl Module {
    fn new(tokens: &[&str]) -> Self {
        let mut module = Self::default();
        let mut position = 0;
        while position < tokens.len() {
            if tokens[position] == "use" {
                let length = tokens[position..].iter().position(|token| *token == ";");
                let end = length.map_or(tokens.len(), |length| position + length);
                module.add_tree(&[], &tokens[position + 1..end]);
                position = end;
            } else if tokens.get(position + 1) == Some(&"::") {
                let names = tokens[position..].chunks(2);
                let more = names.clone().take_while(|pair| pair.get(1) == Some(&"::"));
                let count = more.count() + 1;
                let path = names.take(count).map(|pair| pair[0].to_string());
                module.uses.push(path.collect());
                position += 2 * count - 1;
            } else {
                position += 1;
            }
        }
        module
    }

    /// Adds the paths of a `use` declaration below `prefix`.
    fn add_tree(&mut self, prefix: &[String], tree: &[&str]) {
        let group = tree.iter().position(|token| *token == "{");
        let names = &tree[..group.unwrap_or(tree.len())];
        let (names, alias) = match names {
            [names @ .., "as", alias] => (names, Some(alias)),
            _ => (names, None),
        };
        let names = names.iter().filter(|name| **name != "::");
        let mut path = [
            prefix,
            &names.map(|name| name.to_string()).collect::<Vec<_>>(),
        ]
        .concat();
        if let Some(group) = group {
            let end = group + 1 + tokens::end_of_group(&tree[group + 1..], "{", "}");
            for tree in split(&tree[group + 1..end]) {
                self.add_tree(&path, tree);
            }
            return;
        }
        if path.len() > 1 {
            path.pop_if(|last| last == "self");
        }
        let name = alias.map(|alias| alias.to_string());
        if let Some(name) = name.or_else(|| path.last().cloned()) {
            self.imports.insert(name, path.clone());
        }
        self.uses.push(path);
    }
}

/// The parts between the commas that are in no inner group.
fn split<'a, 'b>(tokens: &'a [&'b str]) -> Vec<&'a [&'b str]> {
    let mut depth = 0;
    tokens
        .split(|token| {
            depth += i32::from(*token == "{") - i32::from(*token == "}");
            depth == 0 && *token == ","
        })
        .filter(|part| !part.is_empty())
        .collect()
}

/// The module that defines what `used` names in the module `user`; `None` for items of other crates.
fn definition<'a>(
    modules: &'a Modules,
    user: &ModulePath,
    used: &[String],
    depth: usize,
) -> Option<&'a ModulePath> {
    // Only an import that shadows a module of the same name refers to itself.
    if depth > 8 {
        return None;
    }
    let child = |module: &ModulePath, name: &String| {
        let path = [module.as_slice(), std::slice::from_ref(name)].concat();
        modules.get_key_value(&path).map(|(path, _)| path)
    };
    let (mut module, mut rest) = match used {
        [first, rest @ ..] if first == "crate" => (Vec::new(), rest),
        [first, ..] if first == "self" || first == "super" || child(user, first).is_some() => {
            (user.clone(), used)
        }
        [first, rest @ ..] => {
            let import = modules[user]
                .imports
                .get(first)
                .filter(|path| *path != used)?;
            let path = [import.as_slice(), rest].concat();
            return definition(modules, user, &path, depth + 1);
        }
        [] => return None,
    };
    while let [name, following @ ..] = rest {
        match name.as_str() {
            "self" => {}
            "super" => _ = module.pop(),
            _ => match child(&module, name) {
                Some(child) => module = child.clone(),
                None => break,
            },
        }
        rest = following;
    }
    let (module, content) = modules.get_key_value(&module)?;
    let import = rest.first().and_then(|name| content.imports.get(name));
    import
        .filter(|_| module != user)
        .and_then(|import| definition(modules, module, &[import, &rest[1..]].concat(), depth + 1))
        .or(Some(module))
}

#[test]
fn cycles_are_found_through_re_exports() {
    let src = tempfile::tempdir().unwrap();
    let write = |name: &str, source: &str| fs::write(src.path().join(name), source).unwrap();
    write(
        "lib.rs",
        "mod a; mod b; mod c; pub use a::{A, Other as O}; pub struct Root;",
    );
    write(
        "a.rs",
        "pub struct A; pub struct Other; fn f() { super::b::g() }",
    );
    write("b.rs", "use crate::Root; pub fn g() {}");
    write("c.rs", "use crate::{b::g, O}; fn h(_: O) { g() }");
    assert_eq!(cycles(src.path()), [""; 0]);

    write("b.rs", "use crate::{Root, O as Renamed}; pub fn g() {}");
    assert_eq!(cycles(src.path()), ["a uses b", "b uses a"]);
}
