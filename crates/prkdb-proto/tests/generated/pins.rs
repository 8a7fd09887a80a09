//! The pins: for each message, enum and service, the members that it has in `prkdb_proto::pinned`.

use std::collections::{BTreeMap, BTreeSet};

use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet,
    MethodDescriptorProto, field_descriptor_proto::Label,
};

pub(crate) const PACKAGE: &str = ".prkdb.v1.";

pub(crate) struct Pins {
    members: BTreeMap<String, Vec<String>>,
    /// Top-level messages, enums and services that have more members than their pins, or use a type that has.
    pub(crate) grown: BTreeSet<String>,
    /// Pins that `proto/` no longer satisfies.
    pub(crate) broken: BTreeSet<String>,
    /// Pairs of a top-level name and one that it uses.
    uses: Vec<(String, String)>,
}

impl Pins {
    /// Removes from `set` every member that `text` does not pin. A name without a pin is pinned as it is.
    pub(crate) fn apply(text: &str, set: &mut FileDescriptorSet) -> Self {
        let lines = text.lines().map(|line| line.split(' ').map(str::to_owned));
        let members: BTreeMap<_, _> =
            lines.map(|mut words| (words.next().unwrap(), words.collect())).collect();
        let broken = members.keys().cloned().collect();
        let mut pins = Self { members, grown: BTreeSet::new(), broken, uses: Vec::new() };
        for file in &mut set.file {
            file.message_type.iter_mut().for_each(|message| pins.message("", message));
            file.enum_type.iter_mut().for_each(|values| pins.enumeration("", values));
            for service in &mut file.service {
                let name = service.name().to_owned();
                pins.retain(&name, &mut service.method, method);
                let types =
                    service.method.iter().flat_map(|it| [it.input_type(), it.output_type()]);
                pins.uses.extend(types.map(|used| (top_level(&name), top_level(used))));
            }
        }
        while let Some((user, _)) = pins
            .uses
            .iter()
            .find(|(user, used)| pins.grown.contains(used) && !pins.grown.contains(user))
        {
            pins.grown.insert(user.clone());
        }
        pins
    }

    pub(crate) fn text(&self) -> String {
        let lines =
            self.members.iter().map(|(name, members)| format!("{name} {}", members.join(" ")));
        lines.fold(String::new(), |text, line| text + line.trim_end() + "\n")
    }

    fn message(&mut self, scope: &str, message: &mut DescriptorProto) {
        let name = format!("{scope}{}", message.name());
        self.retain(&name, &mut message.field, |it| {
            let oneof =
                it.oneof_index.and_then(|at| message.oneof_decl.get(usize::try_from(at).ok()?));
            field(it, oneof.and_then(|oneof| oneof.name.as_deref()))
        });
        self.uses
            .extend(message.field.iter().map(|it| (top_level(&name), top_level(it.type_name()))));
        let scope = format!("{name}.");
        message.nested_type.iter_mut().for_each(|nested| self.message(&scope, nested));
        message.enum_type.iter_mut().for_each(|values| self.enumeration(&scope, values));
    }

    fn enumeration(&mut self, scope: &str, values: &mut EnumDescriptorProto) {
        let name = format!("{scope}{}", values.name());
        self.retain(&name, &mut values.value, |it| format!("{}={}", it.name(), it.number()));
    }

    fn retain<T>(&mut self, name: &str, members: &mut Vec<T>, describe: impl Fn(&T) -> String) {
        let all: Vec<String> = members.iter().map(&describe).collect();
        let pinned = self.members.entry(name.to_owned()).or_insert_with(|| all.clone());
        members.retain(|member| pinned.contains(&describe(member)));
        if members.len() == pinned.len() {
            self.broken.remove(name);
        }
        if members.len() < all.len() {
            self.grown.insert(top_level(name));
        }
    }
}

fn short(name: &str) -> &str {
    name.trim_start_matches(PACKAGE)
}

fn top_level(name: &str) -> String {
    short(name).split('.').next().unwrap().to_owned()
}

fn field(field: &FieldDescriptorProto, oneof: Option<&str>) -> String {
    let scalar = format!("{:?}", field.r#type()).to_lowercase();
    let kind = field.type_name.as_deref().map_or(scalar.as_str(), short);
    let suffix = match oneof {
        _ if field.proto3_optional() => "?".to_owned(),
        Some(oneof) => format!("@{oneof}"),
        None if field.label() == Label::Repeated => "*".to_owned(),
        None => String::new(),
    };
    format!("{}={}:{kind}{suffix}", field.name(), field.number())
}

fn method(method: &MethodDescriptorProto) -> String {
    let side = |name, is_stream| format!("{}{}", short(name), if is_stream { "*" } else { "" });
    let request = side(method.input_type(), method.client_streaming());
    format!(
        "{}({request}):{}",
        method.name(),
        side(method.output_type(), method.server_streaming())
    )
}

/// Applies the pins of one version of a file to the next one. Returns them, and whether they restore the first version.
fn change(from: &str, to: &str) -> (Pins, bool) {
    const FILE: &str = "syntax = 'proto3'; package prkdb.v1;
        enum E { ZERO = 0; }
        message A { message Inner { uint32 x = 1; } }
        message B { A.Inner inner = 1; oneof one { E e = 2; } }
        service S { rpc Get(B) returns (B); }";
    let compile = |text: &str| {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("a.proto"), text).unwrap();
        crate::without_comments(protox::compile(["a.proto"], [dir.path()]).unwrap())
    };
    let (mut old, mut new) = (compile(FILE), compile(&FILE.replace(from, to)));
    let pins = Pins::apply(&Pins::apply("", &mut old).text(), &mut new);
    (pins, old == new)
}

#[test]
fn an_added_member_is_left_out_of_its_type_and_of_all_users() {
    for (after, added, grown) in [
        ("x = 1;", "bool y = 2;", &["A", "B", "S"][..]),
        ("ZERO = 0;", "ONE = 1;", &["B", "E", "S"]),
        ("e = 2;", "bool other = 3;", &["B", "S"]),
        ("(B);", "rpc Put(A) returns (A);", &["S"]),
    ] {
        let (pins, is_restored) = change(after, &format!("{after} {added}"));
        assert!(is_restored && pins.broken.is_empty(), "{added}");
        assert_eq!(Vec::from_iter(pins.grown), grown);
    }
}

#[test]
fn a_changed_or_removed_member_breaks_its_pin() {
    for (from, to, broken) in [
        ("uint32 x", "uint64 x", "A.Inner"),
        ("uint32 x", "optional uint32 x", "A.Inner"),
        ("x = 1", "x = 2", "A.Inner"),
        ("oneof one", "oneof two", "B"),
        ("Get(B)", "Get(stream B)", "S"),
        ("service S", "service T", "S"),
    ] {
        assert_eq!(Vec::from_iter(change(from, to).0.broken), [broken], "{to}");
    }
}
