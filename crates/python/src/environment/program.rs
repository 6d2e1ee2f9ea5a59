//! Runs uv, npm and interpreters to their end, with limits for time and output.

use std::{fmt, io, time::Duration};

use tidemill_types::limits::PYTHON_REQUIREMENTS_BYTES_MAX;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    time::timeout,
};

use crate::{Failure, sandbox::Confined, watch::Allowance};

/// Maximum output that is kept. The longest useful one contains locked requirements, with comments.
const OUTPUT_BYTES_MAX: usize = 4 * PYTHON_REQUIREMENTS_BYTES_MAX;
/// Maximum length of the explanation of a failure.
const REASON_CHARS_MAX: usize = 2_000;
/// Begins the reason why a program was killed that took too long.
const LATE: &str = "has not ended after";
/// Parts of the errors of uv and npm if the registry is unreachable, broken or overloaded. Their exit status does not tell.
const NO_ANSWER: [&str; 22] = [
    // uv
    "error sending request",
    "HTTP status server error",
    "429 Too Many Requests",
    "Request failed after",
    "network timeout",
    "operation timed out",
    // npm
    "code E5",
    "code E408",
    "code E429",
    "code EADDRINUSE",
    "code EAI_",
    "code ECONN",
    "code EHOSTUNREACH",
    "code EIDLETIMEOUT",
    "code ENETUNREACH",
    "code ENOTFOUND",
    "code ERESPONSETIMEOUT",
    "code ERR_SOCKET_TIMEOUT",
    "code ETIMEDOUT",
    "code ETRANSFERTIMEOUT",
    "code FETCH_ERROR",
    // Some releases of npm say only this if downloads fail.
    "Exit handler never called",
];

/// Why a program has not done its work.
#[derive(Debug)]
pub(super) enum Stopped {
    /// It could not be started.
    Missing(io::Error),
    /// It has failed for this reason.
    Failed(String),
}

impl Stopped {
    /// Returns the failure with this message. It is temporary if the program may succeed later, or on another machine.
    pub(super) fn failure(&self, message: String) -> Failure {
        let is_temporary = match self {
            Self::Missing(_) => true,
            Self::Failed(reason) => {
                reason.starts_with(LATE) || NO_ANSWER.iter().any(|part| reason.contains(*part))
            }
        };
        Failure {
            is_temporary,
            ..super::failure(message)
        }
    }
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing(error) => error.fmt(f),
            Self::Failed(reason) => f.write_str(reason),
        }
    }
}

/// Runs a program to its end, and returns what it has written to stdout. Dropping the future kills the program.
pub(super) async fn output(command: Confined, ms_max: u64) -> Result<String, Stopped> {
    let spawned = command.spawn_async(Allowance::build());
    let (mut child, watched, _leash) = spawned.map_err(Stopped::Missing)?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let ended = async { tokio::try_join!(read(stdout), read(stderr), child.wait()) };
    let failed = |reason: &str| Stopped::Failed(reason.to_owned());
    match timeout(Duration::from_millis(ms_max), ended).await {
        Err(_) => Err(failed(&format!("{LATE} {} s", ms_max / 1_000))),
        Ok(Err(error)) => Err(failed(&error.to_string())),
        Ok(Ok((stdout, _, status))) if status.success() => {
            String::from_utf8(stdout).map_err(|_| failed("has not written UTF-8"))
        }
        Ok(Ok(_)) if watched.excess().is_some() => {
            let excess = watched.excess().map(|excess| &*excess.message);
            Err(failed(excess.unwrap_or_default()))
        }
        Ok(Ok((_, stderr, status))) => {
            let reason = reason(&String::from_utf8_lossy(&stderr));
            Err(Stopped::Failed(if reason.is_empty() {
                format!("has ended with {status}")
            } else {
                reason
            }))
        }
    }
}

/// Reads to the end, and keeps the beginning.
async fn read(stream: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    let Some(mut stream) = stream else {
        return Ok(text);
    };
    let mut part = vec![0; 16 * 1024];
    loop {
        let count = stream.read(&mut part).await?;
        if count == 0 {
            return Ok(text);
        }
        let kept = count.min(OUTPUT_BYTES_MAX - text.len());
        text.extend_from_slice(&part[..kept]);
    }
}

/// Leaves only the scheme and the host of each address in the output of uv or npm. That of a registry can have a secret in
/// every other part, and these programs hide only a well-formed password. Also removes the registry's own text, which npm
/// puts after the address: it may repeat the credentials.
#[must_use]
pub fn hide_addresses(text: &str) -> String {
    let hide = |word: &str| {
        let Some((scheme, rest)) = word.split_once("://") else {
            return word.to_owned();
        };
        let address = rest.trim_end_matches(|c: char| c.is_whitespace() || "`'\"),.:".contains(c));
        // After a slash, an `@` begins the scope of a package.
        let mut signs = address.rmatch_indices('@').map(|(at, _)| at);
        let login = signs.find(|at| !address[..*at].ends_with('/'));
        let after_login = &address[login.map_or(0, |at| at + 1)..];
        let host = after_login
            .split(['/', '?', '#'])
            .next()
            .unwrap_or_default();
        format!("{scheme}://{host}/…{}", &rest[address.len()..])
    };
    let hide_line = |line: &str| {
        let hidden: String = line
            .split_inclusive(char::is_whitespace)
            .map(hide)
            .collect();
        match hidden.split_once("/… - ") {
            Some((request, _)) => format!("{request}/…\n"),
            None => hidden,
        }
    };
    text.split_inclusive('\n').map(hide_line).collect()
}

/// Joins the lines of an error of uv or npm: `Failed to download httpx: Hash mismatch …`.
fn reason(text: &str) -> String {
    let mut reason = String::new();
    for line in hide_addresses(text).lines() {
        // Older releases draw a tree of causes.
        let line = line.trim_matches(|c: char| c.is_whitespace() || "×╰├─▶│".contains(c));
        let of_npm = ["npm error", "npm ERR!"]
            .iter()
            .find_map(|mark| line.strip_prefix(mark));
        let line = of_npm.map_or(line, str::trim_start);
        // The rest is about npm's log files, which it does not write.
        if line.starts_with("Log files were not written") {
            break;
        }
        let cause = line
            .strip_prefix("cause: ")
            .or_else(|| line.strip_prefix("Caused by: "));
        let line = cause.unwrap_or_else(|| line.strip_prefix("error: ").unwrap_or(line));
        if line.is_empty() {
            continue;
        }
        if !reason.is_empty() {
            reason.push_str(if cause.is_some() { ": " } else { " " });
        }
        reason.push_str(line);
    }
    reason.chars().take(REASON_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn shell(script: &str) -> Confined {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Confined::without_sandbox(command)
    }

    #[test]
    fn text_of_a_registry_is_left_out() {
        let said = "npm error 401 Unauthorized - GET https://npm.example/a - bad Basic SECRET\nnpm error again";
        assert_eq!(
            reason(said),
            "401 Unauthorized - GET https://npm.example/… again"
        );
    }

    #[tokio::test]
    async fn output_is_returned_only_after_success() {
        let text = output(shell("echo a; echo b >&2"), 60_000).await;
        assert_eq!(text.expect("success"), "a\n");
        for (script, expected) in [
            ("echo a; echo 'error: it broke' >&2; exit 2", "it broke"),
            ("exit 3", "has ended with exit status: 3"),
            ("printf '\\377'", "has not written UTF-8"),
        ] {
            match output(shell(script), 60_000).await {
                Err(Stopped::Failed(reason)) => assert_eq!(reason, expected),
                other => panic!("{script}: {other:?}"),
            }
        }
        let missing = Confined::without_sandbox(Command::new("/no/such/program"));
        let missing = output(missing, 60_000).await;
        assert!(matches!(missing, Err(Stopped::Missing(_))), "{missing:?}");
    }

    #[tokio::test]
    async fn long_output_is_cut_and_endless_programs_are_killed() {
        let lines = OUTPUT_BYTES_MAX / 8 + 100_000;
        let text = output(shell(&format!("yes 1234567 | head -n {lines}")), 60_000).await;
        assert_eq!(text.expect("success").len(), OUTPUT_BYTES_MAX);
        let endless = output(shell("exec sleep 1000"), 20).await;
        assert!(matches!(endless, Err(Stopped::Failed(_))), "{endless:?}");
    }

    #[test]
    fn failure_is_temporary_if_the_registry_does_not_answer() {
        for (text, expected) in [
            (
                "npm error code E503\nnpm error 503 Service Unavailable",
                true,
            ),
            ("npm ERR! code ECONNREFUSED", true),
            ("npm error code ECONNRESET\nnpm error network aborted", true),
            ("npm error code E408\nnpm error 408 Request Timeout", true),
            ("npm error code ETRANSFERTIMEOUT", true),
            (
                "error: Failed to fetch\n  cause: error sending request for url",
                true,
            ),
            ("error: HTTP status server error (502 Bad Gateway)", true),
            ("has not ended after 600 s", true),
            ("npm error code E404\nnpm error 404 Not Found", false),
            ("npm error code EINTEGRITY", false),
            ("error: Because there is no version of a==99", false),
        ] {
            let failure = Stopped::Failed(reason(text)).failure(String::new());
            assert_eq!(failure.is_temporary, expected, "{text}");
        }
    }

    #[test]
    fn errors_show_no_secret_of_a_registry() {
        for address in [
            "u:SECRET/PW@host",
            "SECRET@host/@scope/a",
            "host/SECRET/simple/",
            "host?key=SECRET",
        ] {
            let text = format!("cannot fetch `https://{address}`, sorry");
            assert_eq!(reason(&text), "cannot fetch `https://host/…`, sorry");
        }
    }

    #[test]
    fn errors_of_uv_become_one_line() {
        let new = "error: Failed to download `httpx==0.28.1`\n  cause: Hash mismatch for `httpx==0.28.1`\n\n         Expected:\n           sha256:75e8\n";
        let old = "  × No solution found when resolving dependencies:\n  ╰─▶ Because there is no version of a==99\n      we can conclude\n";
        assert_eq!(
            reason(new),
            "Failed to download `httpx==0.28.1`: Hash mismatch for `httpx==0.28.1` Expected: sha256:75e8"
        );
        assert_eq!(
            reason(old),
            "No solution found when resolving dependencies: Because there is no version of a==99 we can conclude"
        );
    }
}
