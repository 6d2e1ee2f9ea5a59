//! How much of the machine a process may use.

use std::{
    hash::{BuildHasher as _, RandomState},
    sync::LazyLock,
};

use tidemill_types::limits::{
    PYTHON_BUILD_MEMORY_MIB_MAX, PYTHON_BUILD_WRITTEN_BYTES_MAX, PYTHON_FILES_MAX,
    PYTHON_MEMORY_MIB_DEFAULT, PYTHON_PROCESS_FILES_MAX, PYTHON_WRITTEN_BYTES_MAX,
};

/// The limits of a process together with all processes that it starts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    pub(super) memory_mib: u64,
    pub(super) files: u64,
    /// Open files of each process.
    pub(super) process_files: u64,
    pub(super) written_bytes: u64,
    /// Whether the process starts runs later, which inherit its priority.
    pub(super) starts_runs: bool,
    /// Whether the process only keeps the others. It is not killed with them, because it ends those that have escaped.
    pub(super) keeps: bool,
    /// Stands for the group of files whose share of the machine's memory, ports and threads it uses. All installations have 0.
    pub(super) group: u64,
}

impl Allowance {
    /// Returns the allowance of a run, and of a process that loads a file.
    pub(crate) const fn run(memory_mib: u64) -> Self {
        Self {
            memory_mib,
            files: PYTHON_FILES_MAX,
            process_files: PYTHON_PROCESS_FILES_MAX,
            written_bytes: PYTHON_WRITTEN_BYTES_MAX,
            starts_runs: false,
            keeps: false,
            group: 0,
        }
    }

    /// Returns the allowance of a program that installs or compiles packages.
    pub(crate) const fn build() -> Self {
        Self {
            memory_mib: PYTHON_BUILD_MEMORY_MIB_MAX,
            files: PYTHON_FILES_MAX,
            process_files: PYTHON_FILES_MAX,
            written_bytes: PYTHON_BUILD_WRITTEN_BYTES_MAX,
            starts_runs: false,
            keeps: false,
            group: 0,
        }
    }

    /// Returns the allowance of a runner that imports the packages of a file with this memory. Other files share it, so it
    /// has at least their default.
    pub(crate) fn runner(memory_mib: u64) -> Self {
        Self {
            memory_mib: memory_mib.max(PYTHON_MEMORY_MIB_DEFAULT),
            written_bytes: PYTHON_WRITTEN_BYTES_MAX,
            ..Self::build().to_start_runs()
        }
    }

    /// Returns the same allowance for a process that starts runs later.
    pub(crate) const fn to_start_runs(self) -> Self {
        Self {
            starts_runs: true,
            ..self
        }
    }

    /// Returns the same allowance for a process of this group of files.
    pub(crate) fn of_group(self, name: &str) -> Self {
        // Nobody can choose a name with the number of another group.
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Self {
            group: HASHER.hash_one(name),
            ..self
        }
    }

    /// Returns the same allowance for a keeper with everything below it.
    pub(crate) const fn with_keeper(self) -> Self {
        Self {
            keeps: true,
            ..self
        }
    }

    /// Returns the same allowance, but with at most this number of written bytes.
    pub(crate) fn with_written(self, bytes: u64) -> Self {
        Self {
            written_bytes: self.written_bytes.min(bytes),
            ..self
        }
    }
}
