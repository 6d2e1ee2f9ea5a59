//! Identifies the build of the running server.

use std::{
    fs::File,
    io::{self, Read as _},
    sync::{LazyLock, OnceLock},
};

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

/// Size of the part of the program file that is hashed. Linkers write a unique id near the beginning of the file.
const HEAD_BYTES: u64 = 4096;

static BUILD_ID: LazyLock<String> = LazyLock::new(|| {
    // If the program file cannot be read, only the version identifies the build.
    read().unwrap_or_else(|_| env!("CARGO_PKG_VERSION").to_owned())
});

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Sets the commit that the program was built from, for people. Call this before the node starts. The program passes it
/// here, so that a new commit does not compile this crate again.
pub fn set_commit(commit: &'static str) {
    // Only the first call counts.
    let _ = COMMIT.set(commit);
}

/// Returns the commit that the program was built from. Empty if it is unknown.
pub fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or_default()
}

/// Returns an id that is the same in all processes of one build.
pub fn build_id() -> &'static str {
    &BUILD_ID
}

fn read() -> io::Result<String> {
    // On Linux this opens the running program, even if its file has been replaced.
    let program = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?))?;
    let length = program.metadata()?.len();
    let mut head = Vec::new();
    program.take(HEAD_BYTES).read_to_end(&mut head)?;
    let digest = Sha256::new()
        .chain_update(length.to_be_bytes())
        .chain_update(head)
        .finalize();
    Ok(HEXLOWER.encode(&digest))
}
