//! Lists the files of the web console, so that they become a part of the binary. `.ci/console.sh` builds them before.
//! Without them, the list is empty, and the server shows how to build the console.

use std::{
    env,
    error::Error,
    fmt::Write as _,
    fs,
    hash::{DefaultHasher, Hasher as _},
    io,
    path::{Path, PathBuf},
};

/// The files that the build has packed have this ending. The originals stand beside them.
const PACKED: &str = ".gz";

fn main() -> Result<(), Box<dyn Error>> {
    let root = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("../../console/dist");
    // Cargo runs this script at each build if it watches a folder that does not exist. If the folder cannot be created,
    // the sources are read-only, and the console stays missing.
    if fs::create_dir_all(&root).is_err() {
        println!("cargo:rerun-if-changed=build.rs");
    } else {
        println!("cargo:rerun-if-changed={}", root.display());
    }
    let mut paths = Vec::new();
    collect(&root, &mut paths)?;
    let mut files = Vec::new();
    for path in paths {
        let name = path.strip_prefix(&root)?;
        let name = name.to_str().ok_or("a name is not UTF-8")?;
        if !name.ends_with(PACKED) {
            files.push((name.to_owned(), entry(name, &path)?));
        }
    }
    // The crate searches the table by these names.
    files.sort();
    let mut table = String::from("static FILES: &[File] = &[\n");
    for (_, entry) in files {
        table.push_str(&entry);
    }
    table.push_str("];\n");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("files.rs"), table)?;
    Ok(())
}

/// Returns the source of a file's entry in the table.
fn entry(name: &str, path: &Path) -> Result<String, Box<dyn Error>> {
    let packed = PathBuf::from(format!("{}{PACKED}", path.display()));
    let is_packed = packed.exists();
    let content = if is_packed { packed.as_path() } else { path };
    let content = content.canonicalize()?;
    let mut hasher = DefaultHasher::new();
    hasher.write(&fs::read(&content)?);
    let tag = format!("\"{:016x}\"", hasher.finish());
    let content_type = match path.extension().and_then(|ending| ending.to_str()) {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("txt") => "text/plain; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("woff2") => "font/woff2",
        _ => return Err(format!("console/dist/{name}: add its content type here").into()),
    };
    let mut entry = String::new();
    writeln!(
        entry,
        "    File {{ path: {name:?}, content_type: {content_type:?}, tag: {tag:?}, is_packed: {is_packed}, \
         content: include_bytes!({content:?}) }},"
    )?;
    Ok(entry)
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, files)?;
        } else {
            files.push(path);
        }
    }
    Ok(())
}
