//! Pins the names of all fields and variants that serde reads or writes.
//!
//! Stored ring versions, JSON and the configuration identify fields by name, and most of them skip
//! unknown names. A renamed field would therefore be dropped silently. Rename it in Rust only, and keep its old
//! name with `#[serde(rename = "...")]`. After adding or removing a field on purpose, `STARLING_BLESS=1` rewrites
//! the golden file.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use syn::visit::Visit;
use syn::{Attribute, Fields, Ident};

const GOLDEN: &str = "tests/golden/serialised-names.txt";

/// One line for each type that derives a serde trait. The type's own name is not serialised, and is left out.
#[derive(Default)]
struct Types(BTreeSet<String>);

/// The text between the parentheses of each attribute with this name.
fn arguments(attributes: &[Attribute], name: &str) -> String {
    let named = attributes.iter().filter(|attribute| attribute.path().is_ident(name));
    named.map(|attribute| format!("{} ", attribute.meta.require_list().unwrap().tokens)).collect()
}

/// The value of `option` in `#[serde(option = "value")]`.
fn serde_option(attributes: &[Attribute], option: &str) -> Option<String> {
    let arguments = arguments(attributes, "serde");
    arguments.split_once(&format!("{option} = \""))?.1.split('"').next().map(str::to_owned)
}

fn serialised_name(attributes: &[Attribute], name: &Ident) -> String {
    serde_option(attributes, "rename").unwrap_or_else(|| name.to_string())
}

fn field_names(fields: &Fields) -> Vec<String> {
    fields.iter().filter_map(|field| Some(serialised_name(&field.attrs, field.ident.as_ref()?))).collect()
}

impl Types {
    fn add(&mut self, attributes: &[Attribute], names: Vec<String>) {
        if arguments(attributes, "derive").contains("erialize") && !names.is_empty() {
            let options = ["tag", "rename_all"].into_iter().filter_map(|option| {
                serde_option(attributes, option).map(|value| format!("({option} {value})"))
            });
            self.0.insert(names.into_iter().chain(options).collect::<Vec<_>>().join(" "));
        }
    }

    fn add_folder(&mut self, folder: &Path) {
        for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                self.add_folder(&path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let source = fs::read_to_string(&path).unwrap();
                if source.contains("erialize") {
                    self.visit_file(&syn::parse_file(&source).unwrap());
                }
            }
        }
    }
}

impl Visit<'_> for Types {
    fn visit_item_struct(&mut self, item: &syn::ItemStruct) {
        self.add(&item.attrs, field_names(&item.fields));
    }

    fn visit_item_enum(&mut self, item: &syn::ItemEnum) {
        let variants = item.variants.iter().map(|variant| {
            let (name, fields) =
                (serialised_name(&variant.attrs, &variant.ident), field_names(&variant.fields));
            if fields.is_empty() { name } else { format!("{name}{{{}}}", fields.join(" ")) }
        });
        self.add(&item.attrs, variants.collect());
    }
}

#[test]
fn serialised_names_are_unchanged() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut types = Types::default();
    types.add_folder(&root.join("src"));
    if std::env::var_os("STARLING_BLESS").is_some() {
        fs::write(root.join(GOLDEN), types.0.iter().map(|line| format!("{line}\n")).collect::<String>())
            .unwrap();
    }
    let pinned = fs::read_to_string(root.join(GOLDEN)).unwrap().lines().map(str::to_owned).collect();
    let (gone, new): (Vec<_>, Vec<_>) =
        (BTreeSet::difference(&pinned, &types.0).collect(), types.0.difference(&pinned).collect());
    assert!(gone.is_empty() && new.is_empty(), "only in {GOLDEN}: {gone:#?}\nonly in the source: {new:#?}");
}
