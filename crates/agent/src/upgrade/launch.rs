//! Runs the installed program or a downloaded one, and returns to the former one if a new one does not connect.
//!
//! A downloaded program is a child of the installed one, so a service manager keeps seeing the same process. The child stops
//! when its standard input ends. This works on all systems, and also when the parent is killed.

use std::{process::Stdio, time::Duration};

use tidemill_types::limits::MACHINE_UPGRADE_TRIAL_MS;
use tokio::{process::Command, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{NAME, RECORD, Record, file_of, hash_of};
use crate::{
    AgentError, Folder,
    run::{Ended, run_once},
};

/// The exit code of a child that has left for a newer program.
const UPGRADE_EXIT: i32 = 75;

/// Returns true if this is a downloaded program, which the installed one has started.
pub(crate) fn is_child() -> bool {
    std::env::var_os(NAME).is_some()
}

/// Runs the agent with the newest program that works, until `stop` is cancelled.
pub(crate) async fn launch(folder: &Folder, stop: &CancellationToken) -> Result<(), AgentError> {
    if is_child() {
        return run_as_child(folder, stop).await;
    }
    if belongs_to_another_user(folder) {
        tracing::warn!(
            "the folder belongs to another user, so the installed program runs, without upgrades"
        );
        return crate::run(folder, stop.cancelled()).await;
    }
    let installed = installed();
    while !stop.is_cancelled() {
        let mut record = Record::read(folder)?;
        if record.installed != installed {
            record = Record::default();
        }
        let ended = if !record.next.is_empty() {
            try_next(folder, &record.next, stop).await?
        } else if is_intact(folder, &record.program).await {
            run_child(folder, &record.program, stop).await?
        } else {
            let ended = run_once(folder, stop.cancelled(), true).await?;
            if ended == Ended::ForUpgrade {
                Record::change(folder, |record| {
                    (record.installed, record.program) = (installed.clone(), String::new())
                })?;
            }
            ended
        };
        if ended == Ended::Stopped {
            break;
        }
    }
    Ok(())
}

/// Returns true if the owner of the folder could gain the rights of this process with a program there. Only Linux tells this.
fn belongs_to_another_user(folder: &Folder) -> bool {
    #[cfg(target_os = "linux")]
    {
        use std::{os::unix::fs::MetadataExt as _, path::Path};
        let owner = |path: &Path| path.metadata().ok().map(|about| about.uid());
        let both = owner(folder.path()).zip(owner(Path::new("/proc/self")));
        both.is_some_and(|(owner, own)| ![0, own].contains(&owner))
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _ = folder;
        false
    }
}

/// Returns true if a downloaded program has the content that its name promises.
async fn is_intact(folder: &Folder, program: &str) -> bool {
    if program.is_empty() {
        return false;
    }
    let is_intact = hash_of(file_of(folder, program))
        .await
        .is_some_and(|hash| hash == program);
    if !is_intact {
        tracing::warn!("the program of the last upgrade is damaged, so the installed one runs");
    }
    is_intact
}

/// Identifies the file of this program by its size and its time.
fn installed() -> String {
    let about = std::env::current_exe().and_then(std::fs::metadata);
    let about = about.and_then(|about| Ok((about.len(), about.modified()?)));
    about.map_or_else(
        |_| "unknown".to_owned(),
        |(bytes, time)| {
            let time = time
                .duration_since(std::time::UNIX_EPOCH)
                .unwrap_or_default();
            format!("{bytes}-{}", time.as_millis())
        },
    )
}

async fn run_as_child(folder: &Folder, stop: &CancellationToken) -> Result<(), AgentError> {
    let parent_left = stop.clone();
    std::thread::spawn(move || {
        // An error ends the input too.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        parent_left.cancel();
    });
    match run_once(folder, stop.cancelled(), true).await? {
        Ended::Stopped => Ok(()),
        Ended::ForUpgrade => std::process::exit(UPGRADE_EXIT),
    }
}

/// Runs a new program. If it ends or takes too long before it has connected, notes that the former one must return.
async fn try_next(
    folder: &Folder,
    next: &str,
    stop: &CancellationToken,
) -> Result<Ended, AgentError> {
    let is_unproved = || Record::read(folder).is_ok_and(|record| record.next == next);
    let time = Duration::from_millis(MACHINE_UPGRADE_TRIAL_MS);
    let late = async {
        sleep(time).await;
        if !is_unproved() {
            std::future::pending::<()>().await;
        }
    };
    let reason = tokio::select! {
        ended = run_child(folder, next, stop) => match ended {
            // After a stop, the next start tries the program again.
            ended if !is_unproved() || stop.is_cancelled() => return ended,
            _ => "has ended before it connected".to_owned(),
        },
        () = late => format!("has not connected within {} s", time.as_secs()),
    };
    let failure = format!(
        "the new program {reason}, so the former one runs again: see the log of the machine"
    );
    tracing::warn!(failure, "the upgrade has failed");
    Record::change(folder, |record| {
        (record.next, record.failure) = (String::new(), failure)
    })?;
    // If this fails, the next upgrade deletes the file.
    let _ = std::fs::remove_file(file_of(folder, next));
    Ok(Ended::ForUpgrade)
}

/// Runs a downloaded program. Dropping the future kills it.
async fn run_child(
    folder: &Folder,
    program: &str,
    stop: &CancellationToken,
) -> Result<Ended, AgentError> {
    let file = file_of(folder, program);
    tracing::info!(file = %file.display(), "the agent starts the program of its last upgrade");
    let run = async {
        let mut command = Command::new(&file);
        command
            .args(["agent", "run", "--folder"])
            .arg(folder.path())
            .env(NAME, program);
        let mut child = command.stdin(Stdio::piped()).kill_on_drop(true).spawn()?;
        let input = child.stdin.take();
        if let Some(status) = stop.run_until_cancelled(child.wait()).await {
            return status;
        }
        drop(input);
        child.wait().await
    };
    let reason = match run.await {
        Ok(status) if status.success() => return Ok(Ended::Stopped),
        Ok(status) if status.code() == Some(UPGRADE_EXIT) => return Ok(Ended::ForUpgrade),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(folder.error(RECORD, format!("the program of the last upgrade has ended ({reason}). To return to the installed one, delete this file")))
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn program_that_never_connects_is_ended() {
        let place = tempfile::tempdir().expect("a folder");
        let folder = Folder::new(place.path().to_owned());
        let (script, file) = (place.path().join("script"), file_of(&folder, "new"));
        std::fs::write(&script, "#!/bin/sh\nexec cat\n").expect("written");
        // Another program writes the file. Otherwise a child of another test could still have it open, and it would not start.
        let copied = std::process::Command::new("install")
            .arg("-D")
            .args([&script, &file])
            .status();
        assert!(copied.expect("started").success());
        Record::change(&folder, |record| record.next = "new".into()).expect("written");
        let ended = try_next(&folder, "new", &CancellationToken::new()).await;
        assert_eq!(ended, Ok(Ended::ForUpgrade));
        let record = Record::read(&folder).expect("read");
        assert!(record.next.is_empty() && !file.exists());
        assert!(
            record.failure.contains("not connected within 120 s"),
            "{}",
            record.failure
        );
    }
}
