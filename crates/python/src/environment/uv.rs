//! Calls uv, which resolves, downloads and installs packages.
//!
//! Packages can contain code that runs when Python starts (`.pth` files), and those that exist only as source run their
//! author's code when they are built. So uv and everything that it starts are in the sandbox too. They can write only
//! the environment, and cannot read the files of the server.

use std::{
    env,
    ffi::{OsStr, OsString},
    fs,
    io::{self, Read as _},
    path::{Path, PathBuf},
    process::Stdio,
};

use rustix::fs::OFlags;
use tidemill_types::limits::{PYTHON_BUILD_MS_MAX, PYTHON_BUILD_WRITTEN_BYTES_MAX};

use super::{
    EnvironmentOptions, failure,
    folder::{Folder, cache_in, hold_cache},
    interpreter::Interpreter,
    lock_of, program, programs, python_in,
};
use crate::{
    Failure, own_file,
    sandbox::{Confined, Program},
};

/// How to get uv without a script from the internet.
pub(super) const GET_UV: &str = "install it with `python3 -m venv ~/.uv` and `~/.uv/bin/pip install uv`, then set \
                                 TIDEMILL_PYTHON_UV=~/.uv/bin/uv";
/// Follows uv's message about a package that exists only as source.
const NO_SOURCE: &str = "; TIDEMILL_PYTHON_SOURCE_PACKAGES=true allows this, here and on servers";
/// Follows the failure of a program that is only a script, such as those of pyenv.
const NO_SCRIPT: &str = "; this uv is a script, which may need more files than the sandbox allows: set \
                         TIDEMILL_PYTHON_UV to the program itself, such as the result of `pyenv which uv`";
/// Compiles the modules in a folder, so that processes that import them save this work. Many packages contain modules
/// with mistakes, which this skips.
const COMPILE: &str = "import compileall, sys; compileall.compile_dir(sys.argv[1], quiet=2)";
/// The variables that uv gets, besides its own and those of proxies. Others could contain secrets.
const VARIABLES: [&str; 12] = [
    "HOME",
    "LANG",
    "LC_ALL",
    "NETRC",
    "PATH",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
    "TZ",
    "XDG_CACHE_HOME",
    "XDG_CONFIG_DIRS",
    "XDG_CONFIG_HOME",
    "XDG_DATA_HOME",
];
/// These variables of uv would run code of packages, or keep a lock although the dependencies have changed.
const WITHHELD: [&str; 3] = ["UV_COMPILE_BYTECODE", "UV_FROZEN", "UV_NO_BINARY_PACKAGE"];
/// The files with settings that uv looks for in the current folder and in those above it.
const SETTINGS: [&str; 3] = ["uv.toml", "pyproject.toml", ".python-version"];

/// The program uv, and the folders with its files.
pub(super) struct Uv {
    pub(super) options: EnvironmentOptions,
    environments: PathBuf,
    /// Only for calls that handle no packages.
    cache: PathBuf,
    /// Contains the versions of Python that uv has downloaded.
    pythons: PathBuf,
}

/// The files that a call of uv needs.
struct Files<'a> {
    reads: &'a [PathBuf],
    writes: &'a [&'a Path],
    /// Maximum number of bytes that it may write.
    bytes_max: u64,
    /// Whether a keeper ends everything that uv has started. It may delete `writes`, so these must belong to this call alone.
    is_kept: bool,
}

impl Uv {
    /// uv keeps its files with the environments, unless its variables name another place.
    pub(super) fn new(options: EnvironmentOptions, environments: &Folder) -> Self {
        let own = environments.uv();
        let place = |variable: &str, own_name: &str, usual: Option<PathBuf>| {
            let named = env::var_os(variable).filter(|path| !path.is_empty());
            let own = own.as_ref().map(|own| own.join(own_name));
            let place = named.map(PathBuf::from).or(own).or(usual);
            let place = place.unwrap_or_else(|| options.folder.join(own_name));
            std::path::absolute(&place).unwrap_or(place)
        };
        Self {
            // Nobody would clean the user's own cache.
            cache: place("UV_CACHE_DIR", "cache", Some(cache_in(environments.path()))),
            pythons: place(
                "UV_PYTHON_INSTALL_DIR",
                "python",
                base("XDG_DATA_HOME", ".local/share").map(|data| data.join("uv/python")),
            ),
            environments: environments.path().to_owned(),
            options,
        }
    }

    /// Chooses the version of each package that a file needs, and writes them beside the file. Returns them with their hashes.
    ///
    /// uv works on a copy, because it may build source packages for this: its settings can make exceptions from `--no-build`.
    /// Their code must reach neither the folder of the file nor the cache.
    pub(super) async fn lock(&self, file: &Path, python: &Interpreter) -> Result<String, Failure> {
        let cannot = |error: io::Error| failure(format!("{}: {error}", file.display()));
        fs::create_dir_all(&self.environments).map_err(cannot)?;
        let folder = tempfile::tempdir_in(&self.environments).map_err(cannot)?;
        let copy = folder.path().join(file.file_name().unwrap_or_default());
        let source = fs::read(file).map_err(cannot)?;
        // After a byte order mark, uv does not find the block with the dependencies.
        let source = source
            .strip_prefix("\u{feff}".as_bytes())
            .unwrap_or(&source);
        fs::write(&copy, source).map_err(cannot)?;
        let old = fs::read_to_string(lock_of(file)).ok();
        if let Some(old) = &old {
            fs::write(lock_of(&copy), old).map_err(cannot)?;
        }
        let mut arguments = of_script("lock", &copy, python);
        arguments.push("--no-cache".into());
        if !self.options.source_packages {
            arguments.push("--no-build".into());
        }
        let files = Files {
            reads: &python.reads,
            writes: &[folder.path()],
            bytes_max: PYTHON_BUILD_WRITTEN_BYTES_MAX,
            is_kept: true,
        };
        let locked = self.run(arguments, &files, Stdio::null(), "resolve the dependencies");
        locked.await?;
        let new = own_file::open(&lock_of(&copy), OFlags::RDONLY).and_then(io::read_to_string);
        let new = new.map_err(cannot)?;
        if old.as_ref() != Some(&new) {
            fs::write(lock_of(file), new).map_err(cannot)?;
        }
        self.export(&copy, python).await
    }

    /// Returns the locked packages of a file with their hashes.
    async fn export(&self, file: &Path, python: &Interpreter) -> Result<String, Failure> {
        let mut arguments = of_script("export", file, python);
        arguments.extend(["--frozen", "--no-header", "--no-annotate"].map(OsString::from));
        let mut reads = python.reads.clone();
        reads.extend(file.parent().map(Path::to_owned));
        let files = Files {
            reads: &reads,
            writes: &[self.cache.as_path()],
            bytes_max: PYTHON_BUILD_WRITTEN_BYTES_MAX,
            is_kept: false,
        };
        let what = "read the locked dependencies";
        self.run(arguments, &files, Stdio::null(), what).await
    }

    /// Installs the packages in `requirements`, a file in the environment. Runs no code of packages that exist as wheels.
    pub(super) async fn install(
        &self,
        requirements: &Path,
        folder: &Path,
        python: &Interpreter,
        bytes_max: u64,
        lock: Stdio,
    ) -> Result<(), Failure> {
        // To compile, uv would start Python with the `.pth` files of the packages.
        let words = [
            "pip",
            "sync",
            "--require-hashes",
            "--no-compile-bytecode",
            "--python",
        ];
        let mut arguments: Vec<OsString> = words.map(OsString::from).to_vec();
        arguments.extend([python_in(folder), requirements.to_owned()].map(OsString::from));
        // Symbolic links would lead into the cache, which uv deletes at its end.
        arguments.push("--link-mode=hardlink".into());
        // uv then has a temporary cache in TMPDIR, which is the environment. In a shared cache, packages would count for no
        // account and outlive a failed installation. A build or damage could also reach other environments through it.
        arguments.push("--no-cache".into());
        if !self.options.source_packages {
            // With `--no-build`, a setting could still make an exception for a package.
            arguments.extend(["--only-binary=:all:", "--no-binary=:none:"].map(OsString::from));
        }
        let files = Files {
            reads: &python.reads,
            writes: &[folder],
            bytes_max,
            // A process that outlives a build could change the complete environment, and a wheel can have millions of files.
            is_kept: true,
        };
        let installed = self.run(arguments, &files, lock, "install the packages");
        installed.await.map(drop)
    }

    /// Compiles the installed packages. `-S` keeps Python from running their `.pth` files.
    pub(super) async fn compile(
        &self,
        environment: &Path,
        python: &Interpreter,
        bytes_max: u64,
        lock: Stdio,
    ) -> Result<(), Failure> {
        let folder = environment.join("lib");
        let words = ["-I", "-S", "-c", COMPILE].map(OsStr::new);
        let words = words.into_iter().chain([folder.as_os_str()]);
        let mut compile = self.options.sandbox.command(Program {
            path: python.path.clone(),
            arguments: words.map(OsString::from).collect(),
            reads: python.reads.clone(),
            writes: vec![environment.to_owned()],
            ..Program::default()
        });
        // Python computes constants, so a compiled module can be hundreds of times as large as its source.
        compile.limit_written(bytes_max, self.options.keep_free);
        let compile = start(compile, lock, "compile the packages", "");
        compile.await.map(drop)
    }

    /// Downloads a version of Python, if that is allowed and necessary.
    pub(super) async fn download(&self, wanted: &str) -> Result<(), Failure> {
        if !self.options.downloads {
            return Ok(());
        }
        let arguments = ["python", "install", "--no-bin", wanted].map(OsString::from);
        let files = Files {
            reads: &[],
            writes: &[self.cache.as_path(), self.pythons.as_path()],
            bytes_max: PYTHON_BUILD_WRITTEN_BYTES_MAX,
            is_kept: false,
        };
        let downloaded = self.run(arguments.into(), &files, Stdio::null(), "download Python");
        downloaded.await?;
        let changed = programs::make_executable(&self.pythons).await;
        changed.map_err(|error| failure(format!("{}: {error}", self.pythons.display())))
    }

    /// Returns a version of Python that uv has downloaded earlier.
    pub(super) async fn find(&self, wanted: &str) -> Option<PathBuf> {
        let words = ["python", "find", "--system", "--managed-python", wanted];
        let files = Files {
            reads: std::slice::from_ref(&self.pythons),
            writes: &[self.cache.as_path()],
            bytes_max: PYTHON_BUILD_WRITTEN_BYTES_MAX,
            is_kept: false,
        };
        let found = self.run(words.map(OsString::from).into(), &files, Stdio::null(), "");
        found.await.ok().map(|path| path.trim().into())
    }

    /// Runs uv in the sandbox, and returns what it prints besides errors. `what` completes "cannot …" in errors.
    async fn run(
        &self,
        mut arguments: Vec<OsString>,
        files: &Files<'_>,
        input: Stdio,
        what: &str,
    ) -> Result<String, Failure> {
        let named = &self.options.uv;
        let missing = || Failure {
            is_of_machine: true,
            ..failure(format!(
                "cannot {what}: {} is missing; {GET_UV}",
                named.display()
            ))
        };
        let path = find_program(named).ok_or_else(missing)?;
        let uses_cache = files.writes.contains(&self.cache.as_path());
        // If the folder cannot be written, uv says so itself.
        let _cache = uses_cache.then(|| hold_cache(&self.environments));
        for folder in files.writes {
            // The sandbox can allow only what exists.
            let cannot = |error: io::Error| failure(format!("{}: {error}", folder.display()));
            fs::create_dir_all(folder).map_err(cannot)?;
        }
        let is_download = arguments.first().is_some_and(|first| first == "python");
        let hint = if is_script(&path) { NO_SCRIPT } else { "" };
        // The option would also hide the result of `python find`.
        if arguments.get(1).is_none_or(|second| second != "find") {
            arguments.insert(0, "--quiet".into());
        }
        let mut reads = files.reads.to_vec();
        reads.extend(settings());
        let mut uv = self.options.sandbox.command(Program {
            path,
            arguments,
            reads,
            writes: files.writes.iter().map(PathBuf::from).collect(),
            is_kept: files.is_kept,
            installs: true,
            ..Program::default()
        });
        let variables = env::vars_os().filter(|(name, _)| is_for_uv(name));
        let downloads = if is_download { "manual" } else { "never" };
        uv.edit()
            .envs(variables)
            .env("UV_PYTHON_DOWNLOADS", downloads)
            .env("UV_CACHE_DIR", &self.cache)
            .env("UV_PYTHON_INSTALL_DIR", &self.pythons);
        if let Some(folder) = files.writes.first() {
            uv.edit().env("TMPDIR", folder);
        }
        uv.limit_written(files.bytes_max, self.options.keep_free);
        start(uv, input, what, hint).await
    }
}

/// Runs a program to its end. `hint` follows its own explanation of a failure.
async fn start(
    mut program: Confined,
    input: Stdio,
    what: &str,
    hint: &str,
) -> Result<String, Failure> {
    program.hold(input);
    let output = program::output(program, PYTHON_BUILD_MS_MAX).await;
    output.map_err(|stopped| {
        let reason = stopped.to_string();
        let is_refused = reason.contains("`--no-build`");
        let hint = if is_refused { NO_SOURCE } else { hint };
        stopped.failure(format!("cannot {what}: {reason}{hint}"))
    })
}

fn of_script(command: &str, file: &Path, python: &Interpreter) -> Vec<OsString> {
    let words: [&OsStr; 5] = [
        command.as_ref(),
        "--script".as_ref(),
        file.as_ref(),
        "--python".as_ref(),
        python.path.as_ref(),
    ];
    words.map(OsString::from).into()
}

/// Returns a folder of the user: the one that a variable names, or the usual one in the user's home.
pub(super) fn base(variable: &str, usual: &str) -> Option<PathBuf> {
    let path = |name| {
        let path = env::var_os(name).map(PathBuf::from);
        path.filter(|path| path.is_absolute())
    };
    path(variable).or_else(|| Some(path("HOME")?.join(usual)))
}

/// Finds a program as a shell does.
pub(super) fn find_program(named: &Path) -> Option<PathBuf> {
    if named.components().count() > 1 {
        let path = std::path::absolute(named).ok()?;
        return path.is_file().then_some(path);
    }
    let path = env::var_os("PATH")?;
    let mut places = env::split_paths(&path).map(|folder| folder.join(named));
    places.find(|path| path.is_file())
}

fn is_script(program: &Path) -> bool {
    let mut begin = [0; 2];
    let read = fs::File::open(program).and_then(|mut program| program.read_exact(&mut begin));
    read.is_ok() && begin == *b"#!"
}

fn is_for_uv(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    let is_proxy = name.to_ascii_lowercase().ends_with("_proxy");
    let is_own = name.starts_with("UV_") && !WITHHELD.contains(&&*name);
    is_proxy || is_own || VARIABLES.contains(&&*name)
}

/// Returns the files and folders in which uv may find settings, passwords for package indexes, certificates, and
/// packages.
fn settings() -> Vec<PathBuf> {
    let mut found = vec![PathBuf::from("/etc/uv")];
    found.extend(base("XDG_CONFIG_HOME", ".config").map(|config| config.join("uv")));
    found.extend(base("NETRC", ".netrc"));
    found.extend(
        ["SSL_CERT_FILE", "SSL_CERT_DIR"]
            .into_iter()
            .filter_map(env::var_os)
            .map(PathBuf::from),
    );
    if let Ok(current) = env::current_dir() {
        let folders = current.ancestors();
        let files = folders.flat_map(|folder| SETTINGS.map(|name| folder.join(name)));
        // A link in a cloned repository could lead to the user's home.
        found.extend(files.filter(|file| file.symlink_metadata().is_ok_and(|file| file.is_file())));
    }
    // Such as UV_DEFAULT_INDEX=file:///srv/packages
    for (name, value) in env::vars() {
        if name.starts_with("UV_") {
            found.extend(value.split([' ', ',']).filter_map(local_path));
        }
    }
    found
}

/// Returns the path in a value such as `/srv/packages`, `file:///srv/packages` or `name=file:///srv/packages`.
fn local_path(value: &str) -> Option<PathBuf> {
    let path = value.split_once("file://").map_or(value, |(_, path)| path);
    let path = Path::new(path);
    (path.is_absolute() && path.parent().is_some()).then(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uv_gets_no_variable_that_could_be_secret() {
        for (name, expected) in [
            ("PATH", true),
            ("UV_INDEX_URL", true),
            ("https_proxy", true),
            ("TIDEMILL_SECRETS_KEY", false),
            ("AWS_SECRET_ACCESS_KEY", false),
        ] {
            assert_eq!(is_for_uv(OsStr::new(name)), expected, "{name}");
        }
    }

    #[test]
    fn uv_may_read_the_folders_that_its_variables_name() {
        let folder = Some(PathBuf::from("/srv/packages"));
        for value in [
            "/srv/packages",
            "file:///srv/packages",
            "own=file:///srv/packages",
        ] {
            assert_eq!(local_path(value), folder, "{value}");
        }
        for value in [
            "https://pypi.example.com/simple",
            "true",
            "/",
            "file:///",
            "",
        ] {
            assert_eq!(local_path(value), None, "{value}");
        }
    }
}
