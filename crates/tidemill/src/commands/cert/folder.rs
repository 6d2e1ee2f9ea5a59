//! The folder with all certificates of a cluster. It contains the files of the authority, and a folder for each node
//! and client.

use std::{
    fs::{self, OpenOptions},
    io::{ErrorKind, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};
use tidemill_access::secrets::new_key;
use tidemill_node::tls::{Authority, AuthorityError, Issued, Summary};
use tidemill_types::NodeId;

use crate::{
    context::Context,
    failure::Failure,
    table::{Cell, Style, Table},
};

/// The files that a node or a client needs. `[tls]` in the configuration names them.
pub const CA: &str = "ca.pem";
pub const CERTIFICATE: &str = "certificate.pem";
pub const KEY: &str = "key.pem";
/// The key of the authority. No node needs it.
pub const CA_KEY: &str = "ca-key.pem";
/// The key that protects the secrets of connections. All nodes have the same one, and clients have none.
pub const SECRETS_KEY: &str = "secrets.key";

const PUBLIC: u32 = 0o644;
const SECRET: u32 = 0o600;

/// Table rows with fewer days than this are red.
const DAYS_FEW: i64 = 30;

/// Creates the folder, the files of a new authority, and a key for secrets. If the folder has such a key already, it is
/// kept: a restored cluster needs the old one.
pub fn create(folder: &Path, authority: &Authority) -> Result<(), Failure> {
    fs::create_dir_all(folder).map_err(in_file(folder))?;
    let secrets = folder.join(SECRETS_KEY);
    if !exists(&secrets)? {
        write_new(&secrets, &format!("{}\n", new_key().expose()), SECRET)?;
    }
    write_new(&folder.join(CA_KEY), &authority.own().key, SECRET)?;
    write_new(&folder.join(CA), &authority.own().certificate, PUBLIC)
}

/// Loads the authority that [`create`] has stored.
pub fn authority(folder: &Path) -> Result<Authority, Failure> {
    let own = read(&folder.join(CA), &folder.join(CA_KEY)).map_err(|failure| {
        failure.hint(
            "this needs the folder that `tidemill cert create` has created, with ca.pem and ca-key.pem: run the command beside it, or name the folder; create another one only for a new cluster",
        )
    })?;
    Ok(Authority::load(own)?)
}

/// Creates the folder of a node or a client, with all the files that it needs. Returns the path of its certificate.
pub fn add(
    folder: &Path,
    name: &str,
    authority: &Authority,
    issued: &Issued,
) -> Result<PathBuf, Failure> {
    let own = folder.join(name);
    if exists(&own.join(KEY))? {
        let message = format!("{} has a certificate already", own.display());
        return Err(Failure::failed("FILE", message).hint(
            "`tidemill cert renew` renews it; for other names or addresses, delete this folder and run the command again",
        ));
    }
    fs::create_dir_all(&own).map_err(in_file(&own))?;
    write_new(&own.join(KEY), &issued.key, SECRET)?;
    write_new(&own.join(CA), &authority.own().certificate, PUBLIC)?;
    write_new(&own.join(CERTIFICATE), &issued.certificate, PUBLIC)?;
    Ok(own.join(CERTIFICATE))
}

/// Does the same for a node, and adds the key for secrets. Folders from older versions have no such key.
pub fn add_node(
    folder: &Path,
    id: NodeId,
    authority: &Authority,
    issued: &Issued,
) -> Result<PathBuf, Failure> {
    let name = format!("node-{id}");
    // Read the key first, so that a failure leaves no folder without it.
    let key = read_if_exists(&folder.join(SECRETS_KEY))?;
    let certificate = add(folder, &name, authority, issued)?;
    if let Some(text) = key {
        write_new(&folder.join(name).join(SECRETS_KEY), &text, SECRET)?;
    }
    Ok(certificate)
}

/// Replaces a certificate. A node that uses the file sees either the old one or the new one.
pub fn replace(certificate: &Path, text: &str) -> Result<(), Failure> {
    let new = certificate.with_extension("new");
    if exists(&new)? {
        // A renewal was interrupted.
        fs::remove_file(&new).map_err(in_file(&new))?;
    }
    write_new(&new, text, PUBLIC)?;
    fs::rename(&new, certificate).map_err(in_file(certificate))
}

/// Returns the certificates of all nodes and clients. `folder` can also be the one of a single node.
pub fn certificates(folder: &Path) -> Result<Vec<PathBuf>, Failure> {
    let mut candidates = vec![folder.join(CERTIFICATE)];
    for entry in fs::read_dir(folder).map_err(in_file(folder))? {
        let entry = entry.map_err(in_file(folder))?;
        // The folder can be the root of a file system, and only root can read `lost+found`.
        if entry.file_name() != "lost+found" {
            candidates.push(entry.path().join(CERTIFICATE));
        }
    }
    let mut found = Vec::new();
    for certificate in candidates {
        if exists(&certificate)? {
            found.push(certificate);
        }
    }
    found.sort();
    if found.is_empty() {
        let message = format!("{}: no certificates here", folder.display());
        return Err(Failure::failed("FILE", message));
    }
    Ok(found)
}

/// Reads a certificate and its key.
pub fn read(certificate: &Path, key: &Path) -> Result<Issued, Failure> {
    Ok(Issued {
        certificate: fs::read_to_string(certificate).map_err(in_file(certificate))?,
        key: fs::read_to_string(key).map_err(in_file(key))?,
    })
}

/// Prints certificates with their names, and how long they are valid.
pub fn print(context: &Context, certificates: &[PathBuf]) -> Result<(), Failure> {
    let mut list = Vec::new();
    let mut table = Table::new(&["CERTIFICATE", "DAYS LEFT", "NAMES"], "No certificates.");
    for file in certificates {
        let text = fs::read_to_string(file).map_err(in_file(file))?;
        // Several authorities in one file are no chain.
        let summary = if file.ends_with(CA) {
            Summary::of_pem(&text)
        } else {
            let authorities = read_if_exists(&file.with_file_name(CA))?;
            Summary::of_chain(&text, &authorities.unwrap_or_default())
        };
        let summary = summary.ok_or("not a certificate").map_err(in_file(file))?;
        let (file, days) = (file.display().to_string(), summary.days_left());
        list.push(json!({
            "file": file,
            "days_left": days,
            "ends": summary.ends.to_string(),
            "names": summary.names,
        }));
        let style = if days < DAYS_FEW {
            Style::Red
        } else {
            Style::Plain
        };
        table.row(vec![
            file.into(),
            Cell::styled(days.to_string(), style),
            summary.names.join(", ").into(),
        ]);
    }
    context.output.either(|| Value::Array(list), || table)
}

/// Returns whether a file exists. Unlike [`Path::exists`], this does not take a read error for absence.
pub fn exists(file: &Path) -> Result<bool, Failure> {
    match file.try_exists() {
        Err(error) if error.kind() == ErrorKind::NotADirectory => Ok(false),
        result => result.map_err(in_file(file)),
    }
}

fn read_if_exists(file: &Path) -> Result<Option<String>, Failure> {
    match fs::read_to_string(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(in_file(file)),
    }
}

fn write_new(file: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(mode);
    options
        .open(file)
        .and_then(|mut opened| opened.write_all(text.as_bytes()))
        .map_err(in_file(file))
}

fn in_file<E: std::fmt::Display>(file: &Path) -> impl Fn(E) -> Failure {
    move |error| Failure::failed("FILE", format!("{}: {error}", file.display()))
}

impl From<AuthorityError> for Failure {
    fn from(error: AuthorityError) -> Self {
        Self::failed("CERTIFICATE", error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn unreadable_key_or_node_does_not_count_as_missing() {
        let dir = tempfile::tempdir().expect("a folder");
        let folder = dir.path();
        let authority = Authority::create("test").expect("an authority");
        let hosts = ["localhost".to_owned()];
        let issued = authority.node(NodeId(1), &hosts).expect("issued");
        create(folder, &authority).expect("created");
        let first = add_node(folder, NodeId(1), &authority, &issued).expect("added");
        assert_eq!(certificates(folder).expect("listed"), [first]);

        // Even root cannot follow a link to itself.
        symlink("node-2", folder.join("node-2")).expect("a link");
        let failure = certificates(folder).expect_err("unreadable");
        assert!(format!("{failure:?}").contains("node-2"), "{failure:?}");

        fs::remove_file(folder.join(SECRETS_KEY)).expect("removed");
        symlink(SECRETS_KEY, folder.join(SECRETS_KEY)).expect("a link");
        let failure = add_node(folder, NodeId(3), &authority, &issued).expect_err("unreadable");
        assert!(format!("{failure:?}").contains(SECRETS_KEY), "{failure:?}");
        assert!(!folder.join("node-3").exists());
    }
}
