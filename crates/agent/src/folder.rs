//! The files of a machine: its settings, its token, and the certificate of the cluster's authority.

use std::{
    fs::{self, OpenOptions},
    io::{self, ErrorKind, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use serde::Deserialize;
use tidemill_http::Network;
use tidemill_types::{
    duration::FlowDuration,
    limits::{MACHINE_STEPS_MAX, MACHINE_TOKEN_AGE_MS_MIN},
    token::TokenText,
};
use url::Url;

use crate::{AgentError, line::endpoint};

pub(crate) const SETTINGS: &str = "agent.toml";
pub(crate) const TOKEN: &str = "token";
pub(crate) const CA: &str = "ca.pem";
/// The process that uses the folder has locked this file.
const LOCK: &str = "lock";
/// The folder with packages and the files of runs.
pub(crate) const PYTHON: &str = "python";

/// The private networks, and the machine itself.
const ALLOW_DEFAULT: [&str; 7] = [
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "100.64.0.0/10",
    "fc00::/7",
    "127.0.0.0/8",
    "::1/128",
];
const RENEW_AFTER_DEFAULT: &str = "30d";
const CODE_CONCURRENCY_DEFAULT: u32 = 8;

/// The folder with the files of a machine.
#[derive(Clone, Debug)]
pub struct Folder(PathBuf);

/// `agent.toml` as it is written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    #[serde(default)]
    endpoints: Vec<String>,
    allow: Option<Vec<String>>,
    #[serde(default)]
    folders: Vec<PathBuf>,
    proxy: Option<String>,
    websocket: Option<bool>,
    renew_token_after: Option<String>,
    #[serde(default)]
    code: bool,
    code_concurrency: Option<u32>,
    #[serde(default)]
    code_insecure_no_sandbox: bool,
    #[serde(default)]
    upgrades: bool,
}

/// The checked content of `agent.toml`.
pub(crate) struct Settings {
    pub endpoints: Vec<Url>,
    /// The only addresses that requests may reach.
    pub allow: Vec<Network>,
    /// The only folders that connections with `file:///` may use.
    pub folders: Vec<PathBuf>,
    /// The proxy on the way to the cluster. `None` lets `HTTPS_PROXY` decide.
    pub proxy: Option<String>,
    /// Whether the agent connects inside a WebSocket. `None` means if the direct way fails.
    pub websocket: Option<bool>,
    pub renew_token_after: Duration,
    /// `None` if the machine runs no code.
    pub code: Option<CodeSettings>,
    /// The cluster may replace the program.
    pub upgrades: bool,
}

#[derive(Clone, Copy)]
#[cfg_attr(not(target_os = "linux"), expect(dead_code))]
pub(crate) struct CodeSettings {
    /// Maximum number of runs at once.
    pub concurrency: u32,
    /// Code may run although the kernel cannot confine it.
    pub insecure_no_sandbox: bool,
}

impl Settings {
    fn parse(text: &str) -> Result<Self, String> {
        // Only the message, because the quoted line may contain the password of the proxy.
        let written: Written = toml::from_str(text).map_err(|error| error.message().to_owned())?;
        let concurrency = written.code_concurrency.unwrap_or(CODE_CONCURRENCY_DEFAULT);
        if !(1..=MACHINE_STEPS_MAX).contains(&concurrency) {
            return Err(format!(
                "code_concurrency: must be 1 to {MACHINE_STEPS_MAX}"
            ));
        }
        if !written.folders.iter().all(|folder| folder.is_absolute()) {
            return Err("folders: must be absolute paths".to_owned());
        }
        let code = written.code.then_some(CodeSettings {
            concurrency,
            insecure_no_sandbox: written.code_insecure_no_sandbox,
        });
        let allow = written
            .allow
            .unwrap_or_else(|| ALLOW_DEFAULT.map(str::to_owned).into());
        let allow = allow
            .iter()
            .map(|network| network.parse().map_err(|error| format!("allow: {error}")));
        let renew = written
            .renew_token_after
            .as_deref()
            .unwrap_or(RENEW_AFTER_DEFAULT)
            .parse::<FlowDuration>();
        let renew = renew
            .ok()
            .filter(|time| time.ms >= MACHINE_TOKEN_AGE_MS_MIN);
        let least = FlowDuration::from_ms(MACHINE_TOKEN_AGE_MS_MIN);
        let renew = renew.ok_or_else(|| {
            format!("renew_token_after: must be a duration such as 30d, at least {least}")
        })?;
        let endpoints = written
            .endpoints
            .iter()
            .map(|text| endpoint(text).map_err(|error| format!("endpoints: {error}")));
        Ok(Self {
            endpoints: endpoints.collect::<Result<_, _>>()?,
            allow: allow.collect::<Result<_, _>>()?,
            folders: written.folders,
            proxy: written.proxy,
            upgrades: written.upgrades,
            code,
            websocket: written.websocket,
            renew_token_after: Duration::from_millis(renew.ms),
        })
    }
}

impl Folder {
    /// Names a folder. It need not exist yet.
    #[must_use]
    pub const fn new(path: PathBuf) -> Self {
        Self(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn error(&self, name: &str, reason: impl std::fmt::Display) -> AgentError {
        AgentError(format!("{}: {reason}", self.0.join(name).display()))
    }

    /// Returns the text of a file, or `None` if it does not exist.
    pub(crate) fn read(&self, name: &str) -> Result<Option<String>, AgentError> {
        match fs::read_to_string(self.0.join(name)) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.error(name, error)),
        }
    }

    /// Replaces a file. After a loss of power, it has the old or the new text. On Unix, only its owner can read it.
    pub(crate) fn write(&self, name: &str, text: &str) -> Result<(), AgentError> {
        let write = || -> io::Result<()> {
            fs::create_dir_all(&self.0)?;
            let partial = self.0.join(format!("{name}.partial"));
            let mut options = OpenOptions::new();
            options.write(true).create(true).truncate(true);
            #[cfg(unix)]
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
            let mut file = options.open(&partial)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            drop(file);
            fs::rename(partial, self.0.join(name))?;
            #[cfg(unix)]
            fs::File::open(&self.0)?.sync_all()?;
            Ok(())
        };
        write().map_err(|error| self.error(name, error))
    }

    pub(crate) fn delete(&self, name: &str) -> Result<(), AgentError> {
        match fs::remove_file(self.0.join(name)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(self.error(name, error)),
            _ => Ok(()),
        }
    }

    /// Keeps other processes from joining or running with this folder, until the result is dropped.
    pub(crate) fn lock(&self) -> Result<fs::File, AgentError> {
        let file = fs::create_dir_all(&self.0).and_then(|()| fs::File::create(self.0.join(LOCK)));
        let file = file.map_err(|error| self.error(LOCK, error))?;
        match file.try_lock() {
            Err(fs::TryLockError::WouldBlock) => Err(AgentError(format!(
                "an agent runs with the folder {} already: stop it first, or name another folder with --folder",
                self.0.display()
            ))),
            // Some file systems have no locks. The cluster still admits only one process.
            Ok(()) | Err(fs::TryLockError::Error(_)) => Ok(file),
        }
    }

    /// Returns the settings. Without a file, they have their defaults and no endpoints.
    pub(crate) fn settings(&self) -> Result<Settings, AgentError> {
        let text = self.read(SETTINGS)?.unwrap_or_default();
        let settings = Settings::parse(&text).map_err(|reason| self.error(SETTINGS, reason))?;
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let program = std::env::current_exe().ok();
        let mut own = vec![real(self.path())];
        own.extend(program.as_deref().map(real));
        if settings.code.is_some() && !settings.folders.is_empty() {
            let uv = std::env::var_os("TIDEMILL_PYTHON_UV").filter(|uv| !uv.is_empty());
            let uv = uv.into_iter().map(PathBuf::from).collect();
            own.extend(tidemill_mounts::program_places(uv));
        }
        for folder in settings.folders.iter().map(|folder| real(folder)) {
            if let Some(own) = own
                .iter()
                .find(|own| own.starts_with(&folder) || folder.starts_with(own))
            {
                let (folder, own) = (folder.display(), own.display());
                let reason = format!(
                    "folders: {folder} would let flows read and change {own}: move one of them"
                );
                return Err(self.error(SETTINGS, reason));
            }
        }
        Ok(settings)
    }

    /// Returns the settings and the token of a machine that has joined.
    pub(crate) fn joined(&self) -> Result<(Settings, TokenText), AgentError> {
        let settings = self.settings()?;
        let text = self.read(TOKEN)?.unwrap_or_default();
        let token = TokenText::read(text.trim()).ok_or_else(|| {
            self.error(TOKEN, "has no token: run the command that `tidemill agent invite` prints, or name another folder with --folder")
        })?;
        if settings.endpoints.is_empty() {
            return Err(self.error(SETTINGS, "endpoints: must have the address of a node"));
        }
        Ok((settings, token))
    }

    /// Returns the addresses of the cluster, or `None` if the file is invalid or has none. Unlike [`Self::settings`], this does
    /// not look at `folders`, which may be on a network drive that hangs.
    pub(crate) fn endpoints(&self) -> Option<Vec<Url>> {
        let endpoints = Settings::parse(&self.read(SETTINGS).ok()??).ok()?.endpoints;
        (!endpoints.is_empty()).then_some(endpoints)
    }

    /// Stores the addresses of the cluster. All other settings stay as the owner of the machine has written them.
    ///
    /// # Errors
    /// The file is invalid, or cannot be written.
    pub fn set_endpoints(&self, endpoints: &[String]) -> Result<(), AgentError> {
        self.set("endpoints", &format!("{endpoints:?}"))
    }

    /// Sets a key of `agent.toml` to `true`, such as `code`.
    ///
    /// # Errors
    /// The file is invalid, or cannot be written.
    pub fn switch_on(&self, key: &str) -> Result<(), AgentError> {
        self.set(key, "true")
    }

    fn set(&self, key: &str, value: &str) -> Result<(), AgentError> {
        let text = self.read(SETTINGS)?.unwrap_or_else(|| {
            format!(
                "# The nodes of the cluster, or their load balancer. A change needs no restart.\nendpoints = []\n\n\
                 # The only addresses that `http` steps can reach from this machine. Restart the agent after a change.\nallow = {ALLOW_DEFAULT:?}\n"
            )
        });
        let found: std::collections::BTreeMap<String, toml::Spanned<toml::Value>> =
            toml::from_str(&text).map_err(|error| self.error(SETTINGS, error.message()))?;
        let text = match found.get(key).map(toml::Spanned::span) {
            Some(old) => format!("{}{value}{}", &text[..old.start], &text[old.end..]),
            None => format!("{key} = {value}\n{text}"),
        };
        self.write(SETTINGS, &text)
    }

    /// Returns true if the folder has the token of a machine.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        self.joined().is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_in_the_settings_name_their_key_and_no_password() {
        for (text, part) in [
            ("code_concurrency = 0", "code_concurrency: must be 1 to 100"),
            (
                "allow = ['erp.local']",
                "allow: \"erp.local\" is not a network",
            ),
            ("renew_token_after = '4s'", "at least 5s"),
            ("endpoints = ['http://tidemill.example:7450']", "https://"),
            ("proxi = 'http://ada:s3cret@proxy'", "unknown field `proxi`"),
        ] {
            let error = Settings::parse(text).err().expect(text);
            assert!(error.contains(part) && !error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn allowed_folders_contain_nothing_of_the_agent() {
        let place = tempfile::tempdir().expect("a folder");
        let folder = Folder::new(place.path().join("own"));
        folder.set_endpoints(&[]).expect("written");
        let program = std::env::current_exe().expect("a path");
        for (name, is_valid) in [
            (program.to_str().expect("UTF-8"), false),
            ("", false),
            ("own/..", false),
            ("own/python", false),
            ("owned", true),
        ] {
            folder
                .write(
                    SETTINGS,
                    &format!("folders = [{:?}]", place.path().join(name)),
                )
                .expect("written");
            assert_eq!(folder.settings().is_ok(), is_valid, "{name}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn machine_that_runs_code_allows_no_folder_of_its_path() {
        let place = tempfile::tempdir().expect("a folder");
        let folder = Folder::new(place.path().join("own"));
        folder.set_endpoints(&[]).expect("written");
        let path = std::env::var_os("PATH").expect("a PATH");
        let bin = std::env::split_paths(&path).find(|bin| bin.is_absolute() && bin.is_dir());
        let bin = bin.expect("a folder").display().to_string();
        for code in [false, true] {
            let text = format!("code = {code}\nfolders = ['{bin}']");
            folder.write(SETTINGS, &text).expect("written");
            assert_eq!(folder.settings().is_err(), code);
        }
    }

    #[test]
    fn joining_again_keeps_what_the_owner_has_written() {
        let place = tempfile::tempdir().expect("a folder");
        let folder = Folder::new(place.path().join("new"));
        let endpoints = |host: &str| [format!("https://{host}:7450")];
        folder.set_endpoints(&endpoints("a")).expect("written");
        assert_eq!(
            folder.settings().expect("valid").allow.len(),
            ALLOW_DEFAULT.len()
        );
        folder
            .write(SETTINGS, "# Only the ERP system.\nallow = ['10.1.2.3']\n")
            .expect("written");
        for host in ["b", "c"] {
            folder.set_endpoints(&endpoints(host)).expect("written");
        }
        let expected =
            "endpoints = [\"https://c:7450\"]\n# Only the ERP system.\nallow = ['10.1.2.3']\n";
        assert_eq!(
            folder.read(SETTINGS).expect("read").as_deref(),
            Some(expected)
        );
    }
}
