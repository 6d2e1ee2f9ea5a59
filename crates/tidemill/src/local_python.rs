//! Python and Node.js on this machine. `tidemill run` and `tidemill code push` check a file here as the server does
//! before it runs it.

use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use tidemill_python::{
    Code, Environment, EnvironmentOptions, Environments, Host, HostOptions, Language, Loaded,
    Sandbox, Script, provider,
};
use tidemill_types::limits::PYTHON_SOURCE_BYTES_MAX;

use crate::{failure::Failure, input, output::Output};

/// A file that can run on this machine.
pub struct Ready {
    pub script: Script,
    /// All packages with their versions and hashes. Empty without dependencies.
    pub requirements: String,
    pub environment: Environment,
    pub code: Code,
    pub loaded: Loaded,
}

impl Ready {
    /// Returns the key under which commands show the version of the interpreter.
    pub const fn program(&self) -> &'static str {
        match self.environment.language {
            Language::Python => "python",
            Language::JavaScript => "node",
        }
    }
}

pub struct LocalPython {
    environments: Environments,
    pub host: Host,
}

impl LocalPython {
    /// Uses the same variables as a server, such as `TIDEMILL_PYTHON_UV`.
    pub fn new() -> Result<Self, Failure> {
        let folder = default_folder()?;
        let sandbox = Sandbox {
            launcher: Some(std::env::current_exe()?),
            // People run their own code here, as they could without us.
            is_optional: true,
        };
        let options = EnvironmentOptions::from_variables(folder.clone(), sandbox.clone());
        Ok(Self {
            environments: Environments::new(options),
            host: Host::new(HostOptions {
                folder,
                sandbox,
                keep_free: 0,
                is_strict: true,
            }),
        })
    }

    /// Reads a file, installs its dependencies and loads it. Prints the traceback if the file raises an exception.
    ///
    /// # Errors
    /// An explanation for the author of the file.
    pub async fn load(&self, path: &Path, output: &Output) -> Result<Ready, Failure> {
        self.try_load(path).await.map_err(|error| {
            if !error.traceback.is_empty() {
                output.note(error.traceback.trim_end());
            }
            explain(path, &error)
        })
    }

    async fn try_load(&self, path: &Path) -> Result<Ready, tidemill_python::Failure> {
        let mut script = read(path)?;
        let requirements = self.environments.lock(path, &script).await?;
        // Only one person uses this folder.
        let language = Language::of(&script.file);
        let environment = self
            .environments
            .get(language, &script.python, &requirements, "");
        let environment = environment.await?;
        if language == Language::Python && script.python.is_empty() && !requirements.is_empty() {
            // uv has chosen packages that fit this version. A server with an older Python may need others.
            script.python = at_least(&environment.version);
        }
        let code = Code {
            id: HEXLOWER.encode(&Sha256::digest(&script.source)),
            group: String::new(),
            is_production: true,
            file: script.file.clone(),
            source: script.source.as_str().into(),
        };
        let loaded = self.host.load(&environment, &code, script.memory_mib);
        let loaded = loaded.await?;
        Ok(Ready {
            script,
            requirements,
            environment,
            code,
            loaded,
        })
    }
}

/// Returns the specifier for versions of Python from this one on, whatever their last part.
fn at_least(version: &str) -> String {
    let minor = version.rsplit_once('.').map_or(version, |(minor, _)| minor);
    format!(">={minor}")
}

fn read(path: &Path) -> Result<Script, tidemill_python::Failure> {
    let fail = |reason: String| tidemill_python::Failure::new("FILE", reason);
    let shown = path.display();
    let name = path.file_name().and_then(|name| name.to_str());
    let (Some(name), Some(text)) = (name, path.to_str()) else {
        return Err(fail(format!("{shown}: not a name of a file")));
    };
    let bytes = input::read(text, PYTHON_SOURCE_BYTES_MAX);
    let bytes = bytes.map_err(|failure| fail(failure.message().to_owned()))?;
    if bytes.len() > PYTHON_SOURCE_BYTES_MAX {
        let message = format!("{shown}: more than {PYTHON_SOURCE_BYTES_MAX} bytes");
        return Err(fail(message));
    }
    let source = String::from_utf8(bytes);
    let source = source.map_err(|error| fail(format!("{shown}: {}", error.utf8_error())))?;
    Script::parse(name, source)
}

/// Returns the folder for the packages and processes of Python.
pub fn default_folder() -> Result<PathBuf, Failure> {
    folder(|name| std::env::var_os(name)).ok_or_else(|| {
        let reason = "there is no place for packages: neither XDG_CACHE_HOME nor HOME is set";
        Failure::failed("FOLDER", reason)
    })
}

fn folder(variable: impl Fn(&str) -> Option<std::ffi::OsString>) -> Option<PathBuf> {
    let path = |name: &str| {
        let path = variable(name).map(PathBuf::from);
        path.filter(|path| path.is_absolute())
    };
    let cache = path("XDG_CACHE_HOME").or_else(|| Some(path("HOME")?.join(".cache")));
    Some(cache?.join("tidemill").join("python"))
}

/// Explains to the author of a file why it cannot run.
fn explain(path: &Path, error: &tidemill_python::Failure) -> Failure {
    let (Some(module), Some(line)) = (&error.module, error.line) else {
        return Failure::failed(error.code, error.message.as_str());
    };
    if let Some(own) = beside(path, module) {
        let (path, own) = (path.display(), own.display());
        let message =
            format!("{path}: line {line} imports {module}, which is the author's own {own}");
        return Failure::failed(error.code, message).hint(format!(
            "a workflow is a single file, and servers get no other one: move the code of {own} into {path}"
        ));
    }
    let (path, package) = (path.display(), provider(module));
    let message = format!("{path}: line {line} imports {module}, which no dependency provides");
    Failure::failed(error.code, message).hint(format!(
        "add the package that provides it: `uv add --script {path} {package}`"
    ))
}

/// Returns the module of this name that is beside the file. Python finds such modules, but servers do not have them.
fn beside(path: &Path, module: &str) -> Option<PathBuf> {
    let file = path.with_file_name(format!("{module}.py"));
    let folder = path.with_file_name(module);
    [file, folder].into_iter().find(|own| own.exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_import_is_explained_with_the_command_that_adds_it() {
        let mut error = tidemill_python::Failure::new("PYTHON_LOAD", "a.py:3: no such module");
        let path = Path::new("flows/a.py");
        let plain = Failure::failed("PYTHON_LOAD", "a.py:3: no such module");
        assert_eq!(explain(path, &error), plain);
        error.line = Some(3);
        error.module = Some("yaml".to_owned());
        let message = "flows/a.py: line 3 imports yaml, which no dependency provides";
        let hint = "add the package that provides it: `uv add --script flows/a.py pyyaml`";
        let expected = Failure::failed("PYTHON_LOAD", message).hint(hint);
        assert_eq!(explain(path, &error), expected);
    }

    #[test]
    fn module_beside_the_file_is_not_taken_for_a_package() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.py");
        std::fs::write(folder.path().join("helpers.py"), "").unwrap();
        std::fs::create_dir(folder.path().join("lib")).unwrap();
        let mut error = tidemill_python::Failure::new("PYTHON_LOAD", "a.py:3: no such module");
        error.line = Some(3);
        for (module, own) in [("helpers", "helpers.py"), ("lib", "lib")] {
            error.module = Some(module.to_owned());
            let own = folder.path().join(own).display().to_string();
            let explained = explain(&path, &error);
            assert!(explained.message().contains(&own), "{explained:?}");
        }
    }

    #[test]
    fn servers_need_at_least_the_python_of_the_author() {
        assert_eq!(at_least("3.11.7"), ">=3.11");
    }

    #[test]
    fn packages_are_in_the_cache_of_the_user() {
        let of = |variables: &'static [(&str, &str)]| {
            folder(|name| {
                let found = variables.iter().find(|(known, _)| *known == name);
                found.map(|(_, value)| value.into())
            })
        };
        let home = of(&[("HOME", "/home/ada"), ("XDG_CACHE_HOME", "")]);
        assert_eq!(home, Some("/home/ada/.cache/tidemill/python".into()));
        let cache = of(&[("HOME", "/home/ada"), ("XDG_CACHE_HOME", "/c")]);
        assert_eq!(cache, Some("/c/tidemill/python".into()));
        assert_eq!(of(&[("HOME", "")]), None);
    }

    #[test]
    fn file_that_cannot_be_read_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.py");
        for (content, expected) in [
            (None, "a.py: No such file"),
            (Some(vec![0xff]), "a.py: invalid utf-8"),
            (
                Some(vec![b' '; PYTHON_SOURCE_BYTES_MAX + 1]),
                "a.py: more than",
            ),
        ] {
            if let Some(content) = content {
                std::fs::write(&path, content).unwrap();
            }
            let error = read(&path).expect_err(expected);
            assert!(error.message.contains(expected), "{}", error.message);
        }
    }
}
