//! Compiles `proto/` with protox, so that no protoc has to be installed.
//!
//! It generates these outputs:
//! - `descriptors.bin` and `faults.bin`: the public descriptors as written, for reflection;
//! - `server/`: messages and server traits, where the fields of [`SPLICED`]
//!   are declared `bytes`. On the wire a message field and a bytes field are
//!   the same, so a stored record goes into a response without being decoded;
//! - `client/`: plain messages and clients, for tests and the JSON gateway;
//! - `peer/`: the client and server of the protocol between members;
//! - `health/` and `health.bin`: gRPC's own health service.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

use prost::Message;
use prost_types::FileDescriptorSet;
use prost_types::field_descriptor_proto::Type;

/// The files of the public API.
const PUBLIC: [&str; 7] = [
    "mvccpb/kv.proto",
    "authpb/auth.proto",
    "etcdserverpb/rpc.proto",
    "v3lockpb/v3lock.proto",
    "v3electionpb/v3election.proto",
    "stele/space.proto",
    "stele/contention.proto",
];

/// The payload of raft entries. It contains only requests, so [`SPLICED`] does not affect it.
const PRIVATE: &str = "stele/command.proto";

/// The protocol between members. It reuses etcd's message types from `server/`.
const PEER: &str = "stele/peer.proto";

/// The private services of the web console.
const CONSOLE: [&str; 1] = ["stele/console.proto"];

/// The service for faults, which reflection shows only if the server has it.
const FAULTS: &str = "stele/faults.proto";

/// gRPC's standard health service, which is not part of etcd's API.
const HEALTH: &str = "grpc/health/v1/health.proto";

/// Message fields that the server fills with already encoded messages.
const SPLICED: [(&str, &str); 4] = [
    ("RangeResponse", "kvs"),
    ("PutResponse", "prev_kv"),
    ("DeleteRangeResponse", "prev_kvs"),
    ("WatchResponse", "events"),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=proto");

    let system = env::var("CARGO_CFG_TARGET_OS")?;
    if system != "linux" {
        println!(
            "cargo::error=stele runs only on Linux, not on {system}; \
             use a container: see docs/start/containers.md"
        );
        return Ok(());
    }

    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    let public = compile(&PUBLIC)?;
    fs::write(out_dir.join("descriptors.bin"), public.encode_to_vec())?;

    let mut server = compile(&[PUBLIC.as_slice(), &CONSOLE, &[PRIVATE, FAULTS]].concat())?;
    splice(&mut server)?;
    generate(server, &out_dir.join("server"), Side::Server)?;
    let client = compile(&[PUBLIC.as_slice(), &[FAULTS]].concat())?;
    generate(client, &out_dir.join("client"), Side::Client)?;
    generate(compile(&[PEER])?, &out_dir.join("peer"), Side::Both)?;
    let mut console = compile(&CONSOLE)?;
    console.file.retain(|file| CONSOLE.contains(&file.name()));
    fs::write(out_dir.join("console.bin"), console.encode_to_vec())?;
    fs::write(
        out_dir.join("faults.bin"),
        compile(&[FAULTS])?.encode_to_vec(),
    )?;
    let health = compile(&[HEALTH])?;
    fs::write(out_dir.join("health.bin"), health.encode_to_vec())?;
    generate(health, &out_dir.join("health"), Side::Both)
}

fn compile(files: &[&str]) -> Result<FileDescriptorSet, Box<dyn Error>> {
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_imports(true).include_source_info(true);
    compiler.open_files(files)?;
    Ok(compiler.file_descriptor_set())
}

/// Redeclares every field of [`SPLICED`] as `bytes`; fails when one is missing.
fn splice(set: &mut FileDescriptorSet) -> Result<(), Box<dyn Error>> {
    for (message_name, field_name) in SPLICED {
        let field = set
            .file
            .iter_mut()
            .filter(|file| file.package() == "etcdserverpb")
            .flat_map(|file| &mut file.message_type)
            .filter(|message| message.name() == message_name)
            .flat_map(|message| &mut message.field)
            .find(|field| field.name() == field_name)
            .ok_or_else(|| format!("{message_name}.{field_name} is not declared"))?;
        field.set_type(Type::Bytes);
        field.type_name = None;
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq)]
enum Side {
    /// Only messages, because the table in `src/proto/methods.rs` dispatches the calls.
    Server,
    Client,
    /// Generates a client and a server. Both reuse etcd's message types from `server/`.
    Both,
}

fn generate(set: FileDescriptorSet, dir: &Path, side: Side) -> Result<(), Box<dyn Error>> {
    fs::create_dir_all(dir)?;
    let mut builder = tonic_prost_build::configure()
        .build_server(side == Side::Both)
        .build_client(side != Side::Server)
        .build_transport(side == Side::Client)
        .bytes(".")
        .out_dir(dir);
    if side != Side::Client {
        builder = builder.codec_path("crate::proto::codec::Codec");
    }
    if side == Side::Both {
        for package in ["authpb", "etcdserverpb", "mvccpb"] {
            builder =
                builder.extern_path(format!(".{package}"), format!("crate::proto::{package}"));
        }
    }
    // The codec needs type names: when a field has the wrong wire type, it looks up the message's
    // descriptor by name.
    let mut config = prost_build::Config::new();
    config.enable_type_names();
    builder.compile_fds_with_config(set, config)?;
    Ok(())
}
