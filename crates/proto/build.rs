//! Compiles `/proto` with protox, so that the build needs no protoc. The public messages are in the crate `api`; here
//! are the services and the messages between nodes.

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
};

/// The package of the public API.
const PUBLIC: &str = "tidemill.v1";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
    println!("cargo:rerun-if-changed={}", root.display());
    let mut files = Vec::new();
    collect(&root, &mut files)?;
    files.sort();
    let mut compiler = protox::Compiler::new([&root])?;
    compiler.include_imports(true).include_source_info(true);
    compiler.open_files(&files)?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    // Encoded by protox, because prost would drop the options that we declare.
    std::fs::write(
        out.join("descriptors.bin"),
        compiler.encode_file_descriptor_set(),
    )?;
    let services = || {
        tonic_prost_build::configure()
            .extern_path(".tidemill.v1", "::tidemill_api::v1")
            // Share payloads instead of copying them: the bytes of a message are a slice of the frame that it arrived
            // in.
            .bytes(".")
            // A task has 700 bytes, and is moved about twenty times on its way through a gateway.
            .boxed(".tidemill.peer.v1.SessionTask.task")
            // `src/lib.rs` has the debug output of these messages.
            .skip_debug([
                ".tidemill.peer.v1.FinishAuthorizationRequest",
                ".tidemill.peer.v1.LogInRequest",
            ])
    };
    let mut peer = compiler.file_descriptor_set();
    let mut public = peer.clone();
    public.file.retain(|file| file.package() == PUBLIC);
    for file in peer.file.iter_mut().filter(|file| file.package() == PUBLIC) {
        file.service.clear();
    }
    // `unary.rs` serves the services without streams.
    let (mut impls, mut paths) = (String::new(), Vec::new());
    for file in &mut peer.file {
        let package = file.package().to_owned();
        let all = std::mem::take(&mut file.service).into_iter();
        let (with_streams, unary): (Vec<_>, Vec<_>) = all.partition(|service| {
            let mut methods = service.method.iter();
            methods.any(|method| method.client_streaming() || method.server_streaming())
        });
        file.service = with_streams;
        for service in unary {
            for method in &service.method {
                let path = format!("/{package}.{}/{}", service.name(), method.name());
                let [request, answer] = [method.input_type(), method.output_type()]
                    .map(|name| name.replacen(".tidemill", "crate", 1).replace('.', "::"));
                writeln!(
                    impls,
                    "impl Unary for {request} {{ type Answer = {answer}; const PATH: &'static str = {path:?}; }}"
                )?;
                let name = request.rsplit("::").next();
                writeln!(
                    impls,
                    "impl prost::Name for {request} {{ const NAME: &'static str = {:?}; const PACKAGE: &'static str = {package:?}; }}",
                    name.unwrap_or_default()
                )?;
                paths.push(path);
            }
        }
    }
    writeln!(
        impls,
        "/// The paths of all such methods between nodes.\npub const PEER_PATHS: &[&str] = &{paths:?};"
    )?;
    std::fs::write(out.join("peer_methods.rs"), impls)?;
    services().compile_fds(peer)?;
    services().build_server(false).compile_fds(public)?;
    Ok(())
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, files)?;
        } else if path.extension().is_some_and(|e| e == "proto") {
            files.push(path);
        }
    }
    Ok(())
}
