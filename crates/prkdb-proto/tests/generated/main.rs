//! Keeps `src/gen` equal to what `proto/` generates. `UPDATE=1` writes it.
#![expect(clippy::unwrap_used, reason = "a failed set-up should stop the test")]

mod released;

use std::{
    fs,
    path::{Path, PathBuf},
};

use prost::Message as _;
use prost_types::FileDescriptorSet;
use tonic_prost_build::configure;

const FILES: &[&str] = &[
    "prkdb/v1/error.proto",
    "prkdb/v1/stream.proto",
    "prkdb/v1/kv.proto",
    "prkdb/v1/collections.proto",
    "prkdb/v1/groups.proto",
    "prkdb/v1/admin.proto",
    "prkdb/v1/txn.proto",
    "prkdb/v1/watch.proto",
    "prkdb/v1/members.proto",
    "prkdb/v1/peer.proto",
    "prkdb/v1/quotas.proto",
    "prkdb/v1/access.proto",
    "prkdb/v1/mirrors.proto",
];

#[test]
fn generated_code_is_fresh() {
    let set = compile();
    // Reflection sends the descriptors to clients, which need no comments.
    compare("descriptor_set.bin", &without_comments(set.clone()).encode_to_vec());
    compare("prkdb.v1.rs", &generate(set));
}

fn compile() -> FileDescriptorSet {
    protox::compile(FILES, [Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto")]).unwrap()
}

fn without_comments(mut set: FileDescriptorSet) -> FileDescriptorSet {
    for file in &mut set.file {
        file.source_code_info = None;
    }
    set
}

fn generate(set: FileDescriptorSet) -> Vec<u8> {
    let out = tempfile::tempdir().unwrap();
    configure()
        .bytes(".")
        // These have secrets: `lib.rs` prints them without.
        .skip_debug([".prkdb.v1.AlterUserRequest", ".prkdb.v1.CreateTokenReply"])
        .emit_package(true)
        .build_client(true)
        .build_server(true)
        .out_dir(out.path())
        .compile_fds(set)
        .unwrap();
    fs::read(out.path().join("prkdb.v1.rs")).unwrap_or_default()
}

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src/gen").join(name)
}

fn compare(name: &str, fresh: &[u8]) {
    if fs::read(path(name)).unwrap_or_default() != fresh {
        assert!(
            std::env::var_os("UPDATE").is_some(),
            "src/gen/{name} is stale: run UPDATE=1 cargo test --workspace --test generated"
        );
        fs::write(path(name), fresh).unwrap();
    }
}
