//! The system calls that code may use.
//!
//! Landlock checks only some calls, and older kernels check fewer. The others could reach other processes of the same
//! user (the server, and the code of others), change files of the server, or leave something behind that outlives a run.
//! So code gets a list of [allowed calls](allowed). All others fail as on a kernel that does not have them, and programs
//! are prepared for that.

mod allowed;

use std::collections::BTreeMap;

use libc::c_long;
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen::Dword, SeccompCmpOp,
    SeccompCondition, SeccompFilter, SeccompRule, TargetArch, apply_filter,
};

/// Refused unless the first argument is 0, which means the process itself.
const OF_OTHERS: [c_long; 5] = [
    libc::SYS_prlimit64,
    libc::SYS_sched_setaffinity,
    libc::SYS_sched_setattr,
    libc::SYS_sched_setparam,
    libc::SYS_sched_setscheduler,
];
/// Refused unless the first argument is this one, which stands for a single process, and the second is 0, which means the
/// process itself.
const PRIORITIES: [(c_long, u32); 2] = [
    // PRIO_PROCESS and IOPRIO_WHO_PROCESS
    (libc::SYS_setpriority, 0),
    (libc::SYS_ioprio_set, 1),
];
/// The options of `prctl` that code may use. With others, a process could hide in `/proc` from the thread that limits what
/// it uses (`watch.rs`).
const OPTIONS: [i32; 20] = [
    libc::PR_SET_PDEATHSIG,
    libc::PR_GET_PDEATHSIG,
    libc::PR_GET_DUMPABLE,
    libc::PR_SET_NAME,
    libc::PR_GET_NAME,
    libc::PR_GET_SECCOMP,
    libc::PR_CAPBSET_READ,
    libc::PR_SET_TIMERSLACK,
    libc::PR_GET_TIMERSLACK,
    libc::PR_SET_CHILD_SUBREAPER,
    libc::PR_GET_CHILD_SUBREAPER,
    libc::PR_SET_NO_NEW_PRIVS,
    libc::PR_GET_NO_NEW_PRIVS,
    libc::PR_SET_THP_DISABLE,
    libc::PR_GET_THP_DISABLE,
    // Vectors and pointers of aarch64: PR_SVE_GET_VL, PR_PAC_RESET_KEYS, PR_SET_TAGGED_ADDR_CTRL,
    // PR_GET_TAGGED_ADDR_CTRL
    51,
    54,
    55,
    56,
    // PR_SET_VMA, which names memory
    0x5356_4d41,
];
/// The commands of `fcntl` that code may use. Others let the kernel signal a process, or delay those that write to a file.
const FILE_COMMANDS: [i32; 13] = [
    libc::F_DUPFD,
    libc::F_DUPFD_CLOEXEC,
    libc::F_GETFD,
    libc::F_SETFD,
    libc::F_GETFL,
    libc::F_SETFL,
    libc::F_GETLK,
    libc::F_SETLK,
    libc::F_SETLKW,
    libc::F_OFD_GETLK,
    libc::F_OFD_SETLK,
    libc::F_OFD_SETLKW,
    // F_GETPIPE_SZ
    1032,
];
/// The commands of `ioctl` that code may use. Others type into a terminal, let the kernel signal a process, or change
/// files that are only open for reading.
const DEVICE_COMMANDS: [u32; 21] = [
    // TCGETS, TCGETS2, TIOCGPGRP, TIOCGWINSZ: about a terminal
    0x5401,
    0x802c_542a,
    0x540f,
    0x5413,
    // TIOCOUTQ, FIONREAD, FIONBIO, FIONCLEX, FIOCLEX: about an open file
    0x5411,
    0x541b,
    0x5421,
    0x5450,
    0x5451,
    // FICLONE, FICLONERANGE: copies that share space
    0x4004_9409,
    0x4020_940d,
    // SIOCATMARK
    0x8905,
    // SIOCGIFNAME, SIOCGIFCONF, SIOCGIFFLAGS, SIOCGIFADDR, SIOCGIFBRDADDR, SIOCGIFNETMASK, SIOCGIFMTU, SIOCGIFHWADDR,
    // SIOCGIFINDEX: about the network
    0x8910,
    0x8912,
    0x8913,
    0x8915,
    0x8919,
    0x891b,
    0x8921,
    0x8927,
    0x8933,
];
/// Flags of `clone`. New namespaces give a process privileges in them, and CLONE_PARENT puts it beside its run.
const CLONE_FLAGS: [i32; 8] = [
    libc::CLONE_NEWNS,
    libc::CLONE_NEWCGROUP,
    libc::CLONE_NEWUTS,
    libc::CLONE_NEWIPC,
    libc::CLONE_NEWUSER,
    libc::CLONE_NEWPID,
    libc::CLONE_NEWNET,
    libc::CLONE_PARENT,
];
const CLOSE_RANGE_UNSHARE: u32 = 2;
const SO_ZEROCOPY: u32 = 60;
const IP_LOCAL_PORT_RANGE: u32 = 51;
/// The only addresses to which code can connect: those of the internet, and those of the kernel's list of networks.
const FAMILIES: [i32; 3] = [libc::AF_INET, libc::AF_INET6, libc::AF_NETLINK];
/// The protocols that code may use. 0 is the usual one of a type. For others, the kernel would load rarely used modules.
const PROTOCOLS: [i32; 5] = [
    0,
    libc::IPPROTO_TCP,
    libc::IPPROTO_UDP,
    libc::IPPROTO_ICMP,
    libc::IPPROTO_ICMPV6,
];
/// All types above SOCK_STREAM, SOCK_DGRAM and SOCK_RAW have one of these bits. Their usual protocols are SCTP and the like.
const OTHER_TYPES: [u32; 2] = [0x4, 0x8];
/// Bits of the type of a socket. The others are flags.
const TYPE: u64 = 0xf;
/// The types of a pair of Unix sockets that can send to other sockets too. Those of `multiprocessing` and asyncio cannot.
const UNCONNECTED: [i32; 3] = [libc::SOCK_DGRAM, libc::SOCK_RAW, libc::SOCK_RDM];
/// Calls that open files, with the positions of their flags and of the mode of a new file.
const OPEN: &[(c_long, u8, u8)] = &[
    (libc::SYS_openat, 2, 3),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_open, 1, 2),
];
/// The flags with which these calls create a file: O_CREAT, and O_TMPFILE without O_DIRECTORY.
const CREATE: [i32; 2] = [libc::O_CREAT, libc::O_TMPFILE & !libc::O_DIRECTORY];
/// Calls that create folders, with the position of the mode.
const MAKE_FOLDER: &[(c_long, u8)] = &[
    (libc::SYS_mkdirat, 2),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_mkdir, 1),
];
/// Other calls that create files, with the position of the mode.
const MAKE: &[(c_long, u8)] = &[
    (libc::SYS_mknodat, 2),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_mknod, 1),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_creat, 1),
];
/// Calls that create links. A symbolic one is a file too, and so is a hard one on a tmpfs.
const LINK: &[c_long] = &[
    libc::SYS_linkat,
    libc::SYS_symlinkat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_link,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_symlink,
];
/// Bits that let everybody run a file as the user or the group of the node.
const SET_ID: [u32; 2] = [libc::S_ISUID, libc::S_ISGID];
/// Bits without which the node could not delete what is in a folder.
const OF_OWNER: [u32; 3] = [libc::S_IRUSR, libc::S_IWUSR, libc::S_IXUSR];
/// Signals to any process. Refused only on kernels where Landlock cannot limit them: see `signals.rs`.
const SIGNALS: [c_long; 6] = [
    libc::SYS_kill,
    libc::SYS_tkill,
    libc::SYS_tgkill,
    libc::SYS_rt_sigqueueinfo,
    libc::SYS_rt_tgsigqueueinfo,
    libc::SYS_pidfd_send_signal,
];

/// The rules for the arguments of each call. A call without rules is meant whatever its arguments are.
type Rules = BTreeMap<c_long, Vec<SeccompRule>>;

/// Takes all other calls from this process and from everything that it starts.
///
/// # Errors
/// The reason why the kernel does not do this.
pub(super) fn restrict(and_signals: bool) -> Result<(), String> {
    let mut allowed = all(allowed::EVERYWHERE);
    for calls in [
        allowed::HERE,
        allowed::WITHOUT_EFFECT,
        allowed::UNSUPPORTED,
        allowed::LOCKING_PIPES,
    ] {
        allowed.extend(all(calls));
    }
    let fails = |error: i32| SeccompAction::Errno(error.unsigned_abs());
    let install = || {
        let allow = || SeccompAction::Allow;
        answer(without_effect()?, fails(0), allow())?;
        answer(all(allowed::UNSUPPORTED), fails(libc::EOPNOTSUPP), allow())?;
        answer(all(allowed::LOCKING_PIPES), fails(libc::EINVAL), allow())?;
        answer(forbidden(and_signals)?, fails(libc::EPERM), allow())?;
        // The last one, because it also forbids to install filters. It allows the calls that the others answer, because the
        // kernel returns the error of the newest filter.
        answer(allowed, allow(), fails(libc::ENOSYS))
    };
    install().map_err(|error| error.to_string())
}

/// Lets the kernel answer these calls in this way, and all others in the other way.
fn answer(
    rules: Rules,
    these: SeccompAction,
    others: SeccompAction,
) -> Result<(), seccompiler::Error> {
    apply_filter(&compile(rules, these, others)?)
}

fn compile(
    rules: Rules,
    these: SeccompAction,
    others: SeccompAction,
) -> Result<BpfProgram, BackendError> {
    let machine = TargetArch::try_from(std::env::consts::ARCH)?;
    SeccompFilter::new(rules, others, these, machine)?.try_into()
}

/// Returns a filter that hands all calls that may create a file to a listener (`gate.rs`).
pub(super) fn creations() -> Result<Vec<libc::sock_filter>, BackendError> {
    let mut rules = all(LINK);
    let others = MAKE.iter().chain(MAKE_FOLDER);
    rules.extend(others.map(|&(call, _)| (call, Vec::new())));
    for &(call, flags, _) in OPEN {
        for create in CREATE.map(|flag| u64::from(flag.cast_unsigned())) {
            let has = SeccompCondition::new(flags, Dword, SeccompCmpOp::MaskedEq(create), create)?;
            rules
                .entry(call)
                .or_default()
                .push(SeccompRule::new(vec![has])?);
        }
    }
    // The crate has no action for listeners, so another one stands in. No other operand of the filter has its value.
    let filter = compile(rules, SeccompAction::Trace(0), SeccompAction::Allow)?;
    let filter = filter.into_iter().map(|step| libc::sock_filter {
        code: step.code,
        jt: step.jt,
        jf: step.jf,
        k: match step.k {
            libc::SECCOMP_RET_TRACE => libc::SECCOMP_RET_USER_NOTIF,
            other => other,
        },
    });
    Ok(filter.collect())
}

fn all(calls: &[c_long]) -> Rules {
    calls.iter().map(|&call| (call, Vec::new())).collect()
}

/// Returns the rules for calls that succeed and do nothing.
fn without_effect() -> Result<Rules, BackendError> {
    let is = |argument, value: i32| {
        SeccompCondition::new(
            argument,
            Dword,
            SeccompCmpOp::Eq,
            value.cast_unsigned().into(),
        )
    };
    // The memory of a run does not include the buffers of its sockets, so they keep their small default size.
    // With SO_LINGER, the last process that closes a socket waits. Code could make the host that process by sending it the socket.
    let options = [libc::SO_SNDBUF, libc::SO_RCVBUF, libc::SO_LINGER]
        .map(|option| SeccompRule::new(vec![is(1, libc::SOL_SOCKET)?, is(2, option)?]));
    let mut rules = all(allowed::WITHOUT_EFFECT);
    rules.insert(
        libc::SYS_setsockopt,
        options.into_iter().collect::<Result<_, _>>()?,
    );
    // The memory of a run does not include its pages in the swap space, so code could fill that space.
    let swaps = SeccompRule::new(vec![is(2, libc::MADV_PAGEOUT)?])?;
    rules.insert(libc::SYS_madvise, vec![swaps]);
    Ok(rules)
}

/// Returns the rules for allowed calls with arguments that are not allowed.
fn forbidden(and_signals: bool) -> Result<Rules, BackendError> {
    let is = |argument, comparison, value: u32| {
        SeccompCondition::new(argument, Dword, comparison, value.into())
    };
    let differs = |argument, value| is(argument, SeccompCmpOp::Ne, value);
    let has = |argument, bits: u32| is(argument, SeccompCmpOp::MaskedEq(bits.into()), bits);
    let lacks = |argument, bits: u32| is(argument, SeccompCmpOp::MaskedEq(bits.into()), 0);
    // Meets all arguments besides these values.
    let others = |argument, values: &[u32]| {
        let each = values.iter().map(|&value| differs(argument, value));
        SeccompRule::new(each.collect::<Result<_, _>>()?)
    };
    let mut rules = Rules::new();
    let mut forbid = |call, rule| rules.entry(call).or_default().push(rule);
    for call in OF_OTHERS {
        forbid(call, others(0, &[0])?);
    }
    for (call, process) in PRIORITIES {
        forbid(call, others(0, &[process])?);
        forbid(call, others(1, &[0])?);
    }
    forbid(
        libc::SYS_prctl,
        others(0, &OPTIONS.map(i32::cast_unsigned))?,
    );
    // A process that adopts orphans must go on with it. Otherwise, what a run leaves behind would count for others.
    let option = libc::PR_SET_CHILD_SUBREAPER.cast_unsigned();
    let stops = vec![
        is(0, SeccompCmpOp::Eq, option)?,
        is(1, SeccompCmpOp::Eq, 0)?,
    ];
    forbid(libc::SYS_prctl, SeccompRule::new(stops)?);
    let commands = FILE_COMMANDS.map(i32::cast_unsigned);
    forbid(libc::SYS_fcntl, others(1, &commands)?);
    forbid(libc::SYS_ioctl, others(1, &DEVICE_COMMANDS)?);
    // Such memory stays in use after its pages have left the process, and then nobody can count it (`parallel.py`).
    let uncounted = (libc::MAP_SHARED | libc::MAP_ANONYMOUS).cast_unsigned();
    forbid(libc::SYS_mmap, SeccompRule::new(vec![has(3, uncounted)?])?);
    for flag in CLONE_FLAGS {
        let flag = has(0, flag.cast_unsigned())?;
        forbid(libc::SYS_clone, SeccompRule::new(vec![flag])?);
    }
    // A thread with a table of its own would hide its open files, and their buffers.
    let [thread, files] = [libc::CLONE_THREAD, libc::CLONE_FILES].map(i32::cast_unsigned);
    forbid(
        libc::SYS_clone,
        SeccompRule::new(vec![has(0, thread)?, lacks(0, files)?])?,
    );
    forbid(
        libc::SYS_close_range,
        SeccompRule::new(vec![has(2, CLOSE_RANGE_UNSHARE)?])?,
    );
    // A socket would keep pages that have left the process.
    let without_copies = vec![
        is(1, SeccompCmpOp::Eq, libc::SOL_SOCKET.cast_unsigned())?,
        is(2, SeccompCmpOp::Eq, SO_ZEROCOPY)?,
    ];
    forbid(libc::SYS_setsockopt, SeccompRule::new(without_copies)?);
    // With a range of one port, code could choose it despite Landlock, and occupy all ports within seconds.
    let own_ports = vec![
        is(1, SeccompCmpOp::Eq, libc::IPPROTO_IP.cast_unsigned())?,
        is(2, SeccompCmpOp::Eq, IP_LOCAL_PORT_RANGE)?,
    ];
    forbid(libc::SYS_setsockopt, SeccompRule::new(own_ports)?);
    let families = FAMILIES.map(i32::cast_unsigned);
    forbid(libc::SYS_socket, others(0, &families)?);
    let protocols = PROTOCOLS.map(i32::cast_unsigned);
    forbid(libc::SYS_socket, others(2, &protocols)?);
    for bit in OTHER_TYPES {
        forbid(libc::SYS_socket, SeccompRule::new(vec![has(1, bit)?])?);
    }
    let other_lists = vec![
        is(0, SeccompCmpOp::Eq, libc::AF_NETLINK.cast_unsigned())?,
        differs(2, libc::NETLINK_ROUTE.cast_unsigned())?,
    ];
    forbid(libc::SYS_socket, SeccompRule::new(other_lists)?);
    // The kernel loads and runs the code of any family before it finds out whether that family has pairs.
    let unix = libc::AF_UNIX.cast_unsigned();
    forbid(libc::SYS_socketpair, others(0, &[unix])?);
    for kind in UNCONNECTED {
        let kind = is(1, SeccompCmpOp::MaskedEq(TYPE), kind.cast_unsigned())?;
        forbid(libc::SYS_socketpair, SeccompRule::new(vec![kind])?);
    }
    // If a user may run a program but not read it, `/proc` hides its open files and its writes from `watch.rs`. The watcher
    // ends a run that starts such a program of the system. That does not replace this rule: where `/proc` hides the whole
    // process, as under our systemd unit, the watcher notices it but cannot kill it.
    let unreadable = |mode: u8| {
        let bits = SeccompCmpOp::MaskedEq((libc::S_IRUSR | libc::S_IXUSR).into());
        is(mode, bits, libc::S_IXUSR)
    };
    for &(call, mode) in MAKE {
        forbid(call, SeccompRule::new(vec![unreadable(mode)?])?);
    }
    for &(call, flags, mode) in OPEN {
        for create in CREATE {
            let both = vec![has(flags, create.cast_unsigned())?, unreadable(mode)?];
            forbid(call, SeccompRule::new(both)?);
        }
        for (create, set_id) in CREATE
            .into_iter()
            .flat_map(|flag| SET_ID.map(|bit| (flag, bit)))
        {
            let both = vec![has(flags, create.cast_unsigned())?, has(mode, set_id)?];
            forbid(call, SeccompRule::new(both)?);
        }
        // This empties a file that is only open for reading. Landlock checks it since Linux 6.2.
        let both = (libc::O_TRUNC | libc::O_ACCMODE).cast_unsigned();
        let empties = SeccompCmpOp::MaskedEq(both.into());
        let empties = is(flags, empties, libc::O_TRUNC.cast_unsigned())?;
        forbid(call, SeccompRule::new(vec![empties])?);
        // Both bits together open a file neither for reading nor for writing, so Landlock allows it for every file. Before
        // Linux 6.2, O_TRUNC then empties that file.
        let unchecked = has(flags, (libc::O_WRONLY | libc::O_RDWR).cast_unsigned())?;
        forbid(call, SeccompRule::new(vec![unchecked])?);
    }
    // The kernel ignores these bits for a new folder. `cp -r` passes them if the original has inherited one, as under
    // `fsGroup` of Kubernetes.
    for &(call, mode) in MAKE {
        for bit in SET_ID {
            forbid(call, SeccompRule::new(vec![has(mode, bit)?])?);
        }
    }
    for bit in OF_OWNER {
        for &(call, mode) in MAKE_FOLDER {
            forbid(call, SeccompRule::new(vec![lacks(mode, bit)?])?);
        }
        forbid(libc::SYS_umask, SeccompRule::new(vec![has(0, bit)?])?);
    }
    // A whiteout is a new file, for which nobody would be asked (`gate.rs`).
    let whiteout = has(4, libc::RENAME_WHITEOUT)?;
    forbid(libc::SYS_renameat2, SeccompRule::new(vec![whiteout])?);
    if and_signals {
        rules.extend(all(&SIGNALS));
    }
    Ok(rules)
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Error, ErrorKind},
        os::unix::net::{UnixDatagram, UnixListener, UnixStream},
        process::Command,
    };

    use rustix::{
        fs::{CWD, FallocateFlags, FileType, Mode, OFlags, fallocate, mknodat, openat},
        io::Errno,
        net::{AddressFamily, SocketFlags, SocketType, ipproto, socket, socketpair},
        process::{
            DumpableBehavior, Resource, getpid, getppid, getrlimit, prlimit, set_child_subreaper,
            set_dumpable_behavior, test_kill_process,
        },
    };

    use super::*;

    /// The filter holds only for the thread that installs it, and for what this thread starts.
    fn with_filter(and_signals: bool, test: fn()) {
        let thread = std::thread::spawn(move || {
            restrict(and_signals).expect("the kernel has filters");
            test();
        });
        thread.join().expect("the test succeeds");
    }

    #[track_caller]
    fn assert_refused<T>(result: Result<T, impl Into<Error>>) {
        let error = result.err().expect("refused").into();
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
    }

    #[test]
    fn code_reaches_no_unix_socket_and_no_limit_of_others() {
        with_filter(false, || {
            let folder = tempfile::tempdir().expect("a folder");
            assert_refused(UnixListener::bind(folder.path().join("socket")));
            assert_refused(UnixStream::connect("/run/docker.sock"));
            assert_refused(UnixDatagram::pair());
            let (kind, flags) = (SocketType::STREAM, SocketFlags::empty());
            assert_refused(socketpair(AddressFamily::TIPC, kind, flags, None));
            UnixStream::pair().expect("a pair that can reach nothing else");
            assert_refused(set_dumpable_behavior(DumpableBehavior::NotDumpable));
            set_child_subreaper(Some(getpid())).expect("it may adopt orphans");
            assert_refused(set_child_subreaper(None));
            let file = std::fs::File::create(folder.path().join("file")).expect("a file");
            let reserved = fallocate(&file, FallocateFlags::empty(), 0, 4_096);
            assert_eq!(reserved, Err(Errno::OPNOTSUPP));
            std::net::UdpSocket::bind("127.0.0.1:0").expect("networks are open");
            let limit = getrlimit(Resource::Core);
            prlimit(None, Resource::Core, limit).expect("its own limit");
            assert_refused(prlimit(getppid(), Resource::Core, limit));
            test_kill_process(getpid()).expect("Landlock limits signals");
        });
    }

    /// Before Linux 6.2, Landlock protects the content of a file only if code opens it for writing.
    #[test]
    fn code_empties_only_files_that_it_opens_for_writing() {
        with_filter(false, || {
            let file = tempfile::NamedTempFile::new().expect("a file");
            let empty =
                |access: OFlags| openat(CWD, file.path(), access | OFlags::TRUNC, Mode::empty());
            assert_refused(empty(OFlags::RDONLY));
            assert_refused(empty(OFlags::WRONLY | OFlags::RDWR));
            for access in [OFlags::WRONLY, OFlags::RDWR] {
                empty(access).expect("Landlock checks this");
            }
        });
    }

    #[test]
    fn code_creates_no_program_that_it_cannot_read() {
        with_filter(false, || {
            let folder = tempfile::tempdir().expect("a folder");
            let file = folder.path().join("file");
            let create = |mode: Mode| openat(CWD, &file, OFlags::WRONLY | OFlags::CREATE, mode);
            assert_refused(create(Mode::XUSR));
            let nameless = OFlags::WRONLY | OFlags::TMPFILE;
            assert_refused(openat(CWD, folder.path(), nameless, Mode::XUSR));
            let mode = Mode::WUSR | Mode::XUSR;
            assert_refused(mknodat(CWD, &file, FileType::RegularFile, mode, 0));
            create(Mode::RWXU).expect("a program that it can read");
            create(Mode::WUSR).expect("no program");
        });
    }

    #[test]
    fn code_uses_only_the_usual_protocols() {
        with_filter(false, || {
            let internet = |kind, protocol| socket(AddressFamily::INET, kind, protocol);
            assert_refused(internet(SocketType::STREAM, Some(ipproto::SCTP)));
            assert_refused(internet(SocketType::STREAM, Some(ipproto::MPTCP)));
            assert_refused(internet(SocketType::SEQPACKET, None));
            internet(SocketType::STREAM, Some(ipproto::TCP)).expect("TCP");
            internet(SocketType::DGRAM, Some(ipproto::UDP)).expect("UDP");
            socket(AddressFamily::NETLINK, SocketType::RAW, None).expect("the list of networks");
        });
    }

    #[test]
    fn older_kernels_refuse_all_signals() {
        with_filter(true, || {
            assert_refused(test_kill_process(getpid()));
            let kill = Command::new("sh").args(["-c", "kill -0 $PPID"]).output();
            assert!(!kill.expect("programs can be started").status.success());
        });
    }
}
