//! The failures that all stores have in common.

use std::fmt::Display;

use tidemill_connector::{Fault, Verdict};

pub const NOT_FOUND: &str = "FILE_NOT_FOUND";
pub const FOLDER_NOT_FOUND: &str = "FOLDER_NOT_FOUND";
pub const STORE_FAILED: &str = "FILE_STORE_FAILED";
pub const DENIED: &str = "FILE_DENIED";

pub fn failed(code: &'static str, message: impl Into<String>) -> Fault {
    Fault::new(Verdict::Failed, code, message)
}

pub fn not_found(path: &str) -> Fault {
    let hint = match path.contains(char::REPLACEMENT_CHARACTER) {
        true => "; if `list` has returned it, its real name is not UTF-8: rename it",
        false => "",
    };
    failed(NOT_FOUND, format!("the file {path:?} does not exist{hint}"))
}

/// `folder` is empty for the folder of the connection.
pub fn no_folder(folder: &str) -> Fault {
    let message = match folder {
        "" => "the folder that `baseUrl` names does not exist".to_owned(),
        _ => format!("the folder {folder:?} does not exist"),
    };
    failed(FOLDER_NOT_FOUND, message)
}

pub fn not_regular(path: &str) -> Fault {
    let message =
        format!("{path:?} is a folder, a link, a pipe or a device; only regular files are allowed");
    failed("FILE_NOT_REGULAR", message)
}

pub fn changed(path: &str) -> Fault {
    let message = format!("the file {path:?} has changed while the step used it");
    Fault::new(Verdict::Retry, "FILE_CHANGED", message)
}

pub fn contested(path: &str) -> Fault {
    let message = format!("the file {path:?} is the target of another move that has not finished");
    Fault::new(Verdict::Retry, "FILE_CHANGED", message)
}

pub fn longer(path: &str) -> Fault {
    let message = format!(
        "the file {path:?} is longer than its size says: it is growing, or its store reports wrong sizes"
    );
    Fault::new(Verdict::Retry, "FILE_CHANGED", message)
}

pub fn too_large(message: String) -> Fault {
    failed("FILE_TOO_LARGE", message)
}

pub fn lost(reason: impl Display) -> Fault {
    let message = format!("the connection to the store has failed: {}", short(reason));
    Fault::new(Verdict::Retry, "NOT_CONNECTED", message)
}

pub fn store(verdict: Verdict, message: impl Into<String>) -> Fault {
    Fault::new(verdict, STORE_FAILED, message)
}

/// Shortens a text that a server may have chosen.
pub fn short(text: impl Display) -> String {
    let text = text.to_string();
    text.chars()
        .filter(|one| !one.is_control())
        .take(300)
        .collect()
}
