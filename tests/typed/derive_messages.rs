//! What the compiler says where a derive is used wrongly. Each program is compiled against the library that this test
//! is linked with.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
    time::SystemTime,
};

const HEAD: &str = "
#![allow(dead_code, unused_imports)]
use prkdb::prelude::*;
use serde::{Deserialize, Serialize};
";

/// The libraries that a program needs.
struct Libraries {
    /// The output directories of all packages, which have their dependencies.
    folders: Vec<PathBuf>,
    prkdb: PathBuf,
    serde: PathBuf,
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns the compiled forms of a library, the newest first.
fn compiled(build: &Path, name: &str) -> Vec<PathBuf> {
    let files = entries(&build.join(name)).flat_map(|form| entries(&form.join("out")));
    let mut found: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|it| it == "rlib")).collect();
    let age = |path: &PathBuf| path.metadata().and_then(|it| it.modified()).ok();
    found.sort_by_key(|path| std::cmp::Reverse(age(path).unwrap_or(SystemTime::UNIX_EPOCH)));
    found
}

/// Finds the libraries by a program that is right: Cargo may have built several forms of each.
fn libraries() -> &'static Libraries {
    static FOUND: OnceLock<Libraries> = OnceLock::new();
    FOUND.get_or_init(|| {
        // Cargo writes each library and test to `build/PACKAGE/HASH/out`.
        let build = env::current_exe().unwrap().ancestors().nth(4).unwrap().to_owned();
        let forms = entries(&build).flat_map(|package| entries(&package));
        let folders: Vec<PathBuf> = forms.map(|form| form.join("out")).collect();
        let right = "#[derive(Collection, Serialize, Deserialize)] struct User { id: u64 }";
        let mut last = String::new();
        for prkdb in compiled(&build, "prkdb") {
            for serde in compiled(&build, "serde") {
                let (folders, prkdb) = (folders.clone(), prkdb.clone());
                let libraries = Libraries { folders, prkdb, serde };
                match compile(&libraries, right) {
                    Ok(()) => return libraries,
                    Err(message) => last = message,
                }
            }
        }
        panic!("no library in {} compiles a program that is right:\n{last}", build.display());
    })
}

fn compile(libraries: &Libraries, program: &str) -> Result<(), String> {
    let dir = tempfile::tempdir().unwrap();
    let (source, out) = (dir.path().join("program.rs"), dir.path().join("program.rmeta"));
    fs::write(&source, format!("{HEAD}{program}")).unwrap();
    let library = |name: &str, path: &Path| format!("{name}={}", path.display());
    let outcome = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()))
        .args(["--edition", "2024", "--crate-type", "lib", "--emit", "metadata", "-o"])
        .arg(&out)
        .args(libraries.folders.iter().map(|folder| library("-Ldependency", folder)))
        .args(["--extern", &library("prkdb", &libraries.prkdb.with_extension("rmeta"))])
        .args(["--extern", &library("serde", &libraries.serde.with_extension("rmeta"))])
        .arg(&source)
        .output()
        .unwrap();
    if outcome.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&outcome.stderr).into_owned())
}

/// Asserts that a program is refused with a message that points at a part of it.
fn assert_refused(program: &str, message: &str, at: &str) {
    let told = compile(libraries(), program).expect_err("the program is wrong");
    assert!(told.contains(message), "no '{message}' in:\n{told}");
    let lines: Vec<&str> = told.lines().collect();
    let is_marked = |pair: &[&str]| pair[0].contains(at) && pair[1].contains('^');
    assert!(lines.windows(2).any(is_marked), "'{at}' is not marked in:\n{told}");
}

#[test]
fn a_collection_has_one_key() {
    assert_refused(
        "#[derive(Collection, Serialize, Deserialize)]
        struct User { name: String }",
        "a collection needs a key: a field named `id`, or one with #[key]",
        "struct User",
    );
    assert_refused(
        "#[derive(Collection, Serialize, Deserialize)]
        struct User {
            #[key] tenant: u64,
            #[key] number: u64,
        }",
        "for a key of several fields write #[collection(key(a, b))] at the struct",
        "number: u64",
    );
    assert_refused(
        "#[derive(Collection, Serialize, Deserialize)]
        #[collection(key(tenant, numbre))]
        struct User { tenant: u64, number: u64 }",
        "the struct has no field `numbre`",
        "numbre",
    );
}

#[test]
fn a_field_is_indexed_that_has_an_order() {
    assert_refused(
        "#[derive(Serialize, Deserialize)]
        struct Address { city: String }
        #[derive(Collection, Serialize, Deserialize)]
        struct User {
            id: u64,
            #[index]
            address: Address,
        }",
        "`Address` can neither be a key nor be indexed",
        "address: Address",
    );
    assert_refused(
        "#[derive(Collection, Serialize, Deserialize)]
        struct User {
            id: u64,
            #[index(uniqe)]
            name: String,
        }",
        "an index can be `unique` and `sparse`, and have a `name = \"..\"`",
        "uniqe",
    );
}

#[test]
fn a_field_that_serde_leaves_out_is_neither_key_nor_index() {
    for attribute in ["skip", "skip_serializing", "skip_deserializing"] {
        assert_refused(
            &format!(
                "#[derive(Collection, Serialize, Deserialize)]
                struct Session {{
                    id: u64,
                    #[index]
                    #[serde(default, {attribute})]
                    user: String,
                }}"
            ),
            &format!("a field with #[serde({attribute})] is not stored, and cannot be indexed"),
            attribute,
        );
    }
    assert_refused(
        "#[derive(Collection, Serialize, Deserialize)]
        struct Session {
            #[serde(skip)]
            id: u64,
            user: String,
        }",
        "a field with #[serde(skip)] is not stored, and cannot be a key",
        "serde(skip)",
    );
}

#[test]
fn a_text_is_not_moved_out_of_a_record() {
    let program = |order: &str| {
        format!(
            "#[derive(Collection, Serialize, Deserialize)]
            struct User {{ id: String }}
            async fn first(db: &prkdb::PrkDb) -> Option<User> {{
                db.query::<User>().{order}.first().await.unwrap()
            }}"
        )
    };
    let refused = program("order_by(|user| user.id)");
    assert_refused(&refused, "cannot move out of `user.id`", "order_by(|user| user.id)");
    for right in ["order_by(|user| user.id.clone())", "order_by_id()"] {
        compile(libraries(), &program(right)).unwrap();
    }
}

#[test]
fn a_key_of_another_type_is_refused() {
    assert_refused(
        "#[derive(Collection, Serialize, Deserialize)]
        struct User { id: u64 }
        async fn one(db: &prkdb::PrkDb) -> Option<User> { db.get(&true).await.unwrap() }",
        "`bool` is not the key of this collection, which is `u64`",
        "db.get(&true)",
    );
    assert_refused(
        "#[derive(Collection, Serialize, Deserialize)]
        struct User { id: u64 }
        async fn one(db: &prkdb::PrkDb) { let _user: Option<User> = db.get(\"1\").await.unwrap(); }",
        "`str` is not the key of this collection, which is `u64`",
        "db.get(",
    );
}
