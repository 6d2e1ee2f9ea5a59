//! Kills all generations below a process in one pass.
//!
//! The ports of a killed node stay in use until its code has ended, and the next node waits for them. It takes too long to wait
//! until each generation has ended and left orphans, or to look at all processes of the machine.

use std::collections::VecDeque;

use rustix::process::Signal;

use super::machine::{Seen, children};

/// Maximum number of processes in one pass. Code could start new ones for ever.
const STEPS: usize = 4_096;

/// Kills everything below a process, parents first, and waits for nothing. It can miss processes that start or lose their
/// parent meanwhile, so the caller must look for the rest.
pub(super) fn kill_below(root: u32) {
    let mut found = VecDeque::from(seen_children(root));
    for _ in 0..STEPS {
        let Some((id, seen)) = found.pop_front() else {
            break;
        };
        // After its end, the kernel no longer lists them here.
        let below = seen_children(id);
        // If another process has its id now, these children are not ours.
        if seen.is_still(id) {
            seen.signal(id, Signal::KILL);
            found.extend(below);
        }
    }
}

fn seen_children(parent: u32) -> Vec<(u32, Seen)> {
    let ids = children(parent).into_iter();
    ids.filter_map(|id| Some((id, Seen::read(id)?)))
        .filter(|(_, seen)| seen.parent == parent)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::{
        io::Read as _,
        process::{Command, Stdio},
    };

    use super::*;

    #[test]
    fn one_pass_kills_all_generations() {
        let script = "exec 3<&0; ( ( (echo; read line <&3; echo alive) & wait ) & wait ) & wait";
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", script]);
        shell.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut root = shell.spawn().expect("started");
        let mut output = root.stdout.take().expect("a pipe");
        output.read_exact(&mut [0]).expect("the youngest runs");

        kill_below(root.id());

        drop(root.stdin.take());
        let mut rest = String::new();
        output.read_to_string(&mut rest).expect("text");
        root.wait().expect("it ends");
        assert_eq!(rest, "");
    }
}
