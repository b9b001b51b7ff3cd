//! Keeps the centre of the protocol and the client readable from the bottom up: their modules import each other in one direction only.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use syn::visit::{self, Visit};
use syn::{Attribute, Item, ItemMod, UseTree};

/// A module's path in its crate, such as `["replication", "put"]`.
type Module = Vec<String>;

/// The modules that each module imports.
type Graph = BTreeMap<Module, BTreeSet<Module>>;

/// The paths that a file names, outside its tests.
#[derive(Default)]
struct Paths(Vec<Vec<String>>);

impl Paths {
    fn add_tree(&mut self, mut path: Vec<String>, tree: &UseTree) {
        match tree {
            UseTree::Path(next) => {
                path.push(next.ident.to_string());
                return self.add_tree(path, &next.tree);
            }
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.add_tree(path.clone(), tree));
            }
            UseTree::Name(last) => path.push(last.ident.to_string()),
            UseTree::Rename(last) => path.push(last.ident.to_string()),
            UseTree::Glob(_) => {}
        }
        self.0.push(path);
    }
}

impl Visit<'_> for Paths {
    fn visit_use_tree(&mut self, tree: &UseTree) {
        self.add_tree(Vec::new(), tree);
    }

    fn visit_path(&mut self, path: &syn::Path) {
        if path.segments.len() > 1 {
            self.0.push(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        }
        visit::visit_path(self, path);
    }

    fn visit_item_mod(&mut self, module: &ItemMod) {
        assert!(module.content.is_none() || is_for_tests(&module.attrs), "give `{}` a file", module.ident);
    }

    /// `pub(in crate::replication)` imports nothing.
    fn visit_visibility(&mut self, _: &syn::Visibility) {}
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    let lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    lists.filter(|list| list.path.is_ident("cfg")).any(|list| list.tokens.to_string().contains("test"))
}

/// Collects the paths that a module and its descendants name.
fn read(krate: &str, module: Module, found: &mut BTreeMap<Module, Paths>) {
    let name = if module.is_empty() { "lib".to_owned() } else { module.join("/") };
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(krate).join(name + ".rs");
    let file = syn::parse_file(&fs::read_to_string(file).unwrap()).unwrap();
    for item in &file.items {
        if let Item::Mod(child) = item
            && child.content.is_none()
            && !is_for_tests(&child.attrs)
        {
            read(krate, [&module[..], &[child.ident.to_string()]].concat(), found);
        }
    }
    found.entry(module).or_default().visit_file(&file);
}

/// The imports between the files of a top-level module, such as `protocol::replication`, or of a whole crate.
fn imports(root: &str) -> Graph {
    let mut files = BTreeMap::new();
    let (krate, module) =
        root.split_once("::").map_or((root, None), |(krate, module)| (krate, Some(module.to_owned())));
    read(krate, Vec::from_iter(module), &mut files);
    let resolve = |from: &Module, path: &[String]| {
        let mut module = from.clone();
        for segment in path {
            match segment.as_str() {
                "crate" => module.clear(),
                "super" => _ = module.pop(),
                "self" => {}
                name => module.push(name.to_owned()),
            }
        }
        (0..=module.len()).rev().map(|end| module[..end].to_vec()).find(|module| files.contains_key(module))
    };
    let imported = |from, paths: &Paths| {
        paths.0.iter().filter_map(|path| resolve(from, path)).filter(|to| to != from).collect()
    };
    files.iter().map(|(from, paths)| (from.clone(), imported(from, paths))).collect()
}

/// The imports between siblings, where a module includes its descendants.
fn between_folders(files: &Graph) -> Graph {
    let mut folders = Graph::new();
    for (from, to) in files.iter().flat_map(|(from, all)| all.iter().map(move |to| (from, to))) {
        if let Some(at) = from.iter().zip(to).position(|(one, other)| one != other) {
            folders.entry(from[..=at].to_vec()).or_default().insert(to[..=at].to_vec());
        }
    }
    folders
}

/// Everything that a module imports, directly or not.
fn reachable<'a>(graph: &'a Graph, from: &Module) -> BTreeSet<&'a Module> {
    let (mut found, mut open) = (BTreeSet::new(), Vec::from_iter(graph.get(from).into_iter().flatten()));
    while let Some(next) = open.pop() {
        if found.insert(next) {
            open.extend(graph.get(next).into_iter().flatten());
        }
    }
    found
}

fn in_cycles(graph: &Graph) -> Vec<String> {
    graph
        .keys()
        .filter(|module| reachable(graph, module).contains(module))
        .map(|module| module.join("::"))
        .collect()
}

fn replication(path: &str) -> Module {
    ["replication"].into_iter().chain(path.split("::")).map(str::to_owned).collect()
}

#[test]
fn the_protocol_components_and_the_client_have_no_cycles() {
    for root in [
        "protocol::replication",
        "protocol::membership",
        "protocol::repair",
        "protocol::ring_change",
        "client",
        "admin",
    ] {
        let files = imports(root);
        assert!(files.values().flatten().count() > 15, "too few imports were found in {root}");
        assert_eq!(in_cycles(&files), [""; 0], "these files import each other");
        assert_eq!(in_cycles(&between_folders(&files)), [""; 0], "these folders import each other");
    }
}

#[test]
fn a_cycle_is_found_even_if_it_only_connects_folders() {
    let mut files = imports("protocol::replication");
    files.get_mut(&replication("reads::repair")).unwrap().insert(replication("registers::turns"));
    assert_eq!(in_cycles(&files), [""; 0]);
    assert!(in_cycles(&between_folders(&files)).contains(&"replication::reads".to_owned()));
    files.get_mut(&replication("round")).unwrap().insert(replication("put"));
    assert!(in_cycles(&files).contains(&"replication::replicate".to_owned()));
}

#[test]
fn puts_and_gets_need_no_counters_maps_or_registers() {
    let folders = between_folders(&imports("protocol::replication"));
    for special in ["counters", "maps", "registers"].map(replication) {
        assert!(reachable(&folders, &replication("coordinator")).contains(&special));
        for plain in ["put", "get", "round"] {
            assert!(
                !reachable(&folders, &replication(plain)).contains(&special),
                "{plain} imports {special:?}"
            );
        }
    }
}

#[test]
fn storage_and_disk_have_no_cycles() {
    for root in ["storage", "disk"] {
        let files = imports(root);
        assert!(files.values().flatten().count() > 50, "too few imports were found in {root}");
        assert_eq!(in_cycles(&files), [""; 0], "these files import each other");
        assert_eq!(in_cycles(&between_folders(&files)), [""; 0], "these folders import each other");
    }
}
