//! The kinds of problems, with their remedies.

use tidemill_proto::v1::ClusterProblem;
use tidemill_replica::KEEP_ONE_CLUSTER;

/// Declares the kinds of problems: name, whether it is urgent, whether the node is not ready because of it, and what to do.
macro_rules! kinds {
    ($($kind:ident $name:literal $urgent:literal $not_ready:literal $remedy:expr;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Kind {
            $($kind),*
        }

        impl Kind {
            pub(super) const ALL: &[Self] = &[$(Self::$kind),*];

            /// Returns a problem of this kind without its text.
            pub(super) fn problem(self) -> ClusterProblem {
                let (name, urgent, not_ready, remedy) = match self {
                    $(Self::$kind => ($name, $urgent, $not_ready, $remedy)),*
                };
                ClusterProblem {
                    name: name.to_owned(),
                    urgent,
                    not_ready,
                    remedy: remedy.to_owned(),
                    ..ClusterProblem::default()
                }
            }
        }
    };
}

kinds! {
    Stopping "stopping" false true "wait until it runs again";
    Excluded "excluded" true true "";
    NoCluster "no_cluster" true true "";
    OtherCluster "other_cluster" true false KEEP_ONE_CLUSTER;
    PartitionStopped "partition_stopped" true true "replace the node (docs/operations.md, \"A damaged store\")";
    NoLeader "no_leader" true true "start them, or repair the network; if they run, a machine may be overloaded";
    MajorityLost "majority_lost" true true
        "start them with their data; if it is gone, no node can be removed or added: run `tidemill backup rescue` on the nodes that are left, and restore a backup (docs/operations.md, \"If a majority of the nodes is lost\")";
    PartitionDown "partition_down" true false
        "start the nodes with its replicas, or repair the network; only partitions with a leader continue (docs/scaling.md)";
    TooFewReplicas "too_few_replicas" true true "start the missing nodes first, and only then replace a node with a stopped replica, unless that node gives other advice";
    DisksBlockElection "disks_block_election" true true "repair the disks first, and start any missing nodes; replace no node while there is no leader (docs/operations.md, \"TidemillDiskHangs\")";
    LeaderUnheard "leader_unheard" true true "repair the network between the two, or move the leader with `tidemill cluster transfer`";
    LeaderUnreachable "leader_unreachable" true true
        "repair the firewall or the network from this node to the leader, or move the leader with `tidemill cluster transfer` at another node";
    Electing "electing" false true "an election takes a few seconds, so look again";
    OldCopy "old_copy" true true
        "if a node gets no vote or histories differ, follow that advice first; otherwise start all nodes, and if the problem stays, replace that node (docs/operations.md, \"Replace a node\")";
    ElectionsFail "elections_fail" true true
        "the way between two nodes is cut, a machine is overloaded, or the times in `[raft]` are too short for it (docs/operations.md, \"If elections fail\")";
    Stalled "stalled" true true "remove the reason; if it names none, transfer the leaders with `tidemill cluster transfer`";
    Behind "behind" false true "wait; if the distance grows, check the disk and the network of the node";
    SnapshotFails "snapshot_fails" true false
        "if the leader is the cause, move it with `tidemill cluster transfer` and repair that node; otherwise, repair the receiver or the network";
    ClockWrong "clock_wrong" false true "correct the clock (docs/operations.md, \"Clocks\")";
    ClockDiffers "clock_differs" false false "check the clocks of all nodes (docs/operations.md, \"Clocks\")";
    ClockJumped "clock_jumped" false false "the node will follow it within 10 minutes: correct the clock if its new time is wrong, and otherwise wait";
    TimeAhead "time_ahead" false false "its schedules run early by that (docs/operations.md, \"Clocks\")";
    DiskLow "disk_low" true false "make space (docs/operations.md, \"If a disk is full\")";
    DiskScarce "disk_scarce" true false "make space (docs/operations.md, \"If a disk is full\")";
    InodesScarce "inodes_scarce" false false "delete files outside `data_dir`; `df -i` shows the inodes";
    DiskHangs "disk_hangs" true true "repair the disk, or stop the node and then replace it (docs/operations.md, \"TidemillDiskHangs\")";
    NodeUnreachable "node_unreachable" false false
        "start it, or repair the network; if its data is lost, replace it (docs/operations.md, \"Replace a node\")";
    PortUnreachable "port_unreachable" true false
        "check the firewall, and `peer` under `[listen]`; if this machine has moved, run `tidemill cluster add`; if it is a clone, stop it (docs/operations.md, \"If nobody can connect to a node\")";
    NodeRejects "node_rejects" false false "";
    CloneRejected "clone_rejected" false false "stop the clone, and do not remove the node";
    ChangeUnfinished "change_unfinished" false false "";
    ReplicaStuck "replica_stuck" false false "wait for a running backup, or repair these files: the node keeps trying";
    TwoVoters "two_voters" false false "add a third node (`tidemill cluster add`), and keep at least 3 replicas";
    AcceptsOldCopies "accepts_old_copies" false false "when all nodes are ready, set it to `false`, and restart one node at a time";
    NoVote "no_vote" true true "if `tidemill cluster remove` or `add` has ended, run it again at another node";
    AddressesSwapped "addresses_swapped" false false "run `tidemill cluster add` again with the right ones";
    OlderRelease "older_release" false false "upgrade it when you no longer want to go back";
    CertificateEnds "certificate_ends" false false "run `tidemill cert renew`, and copy the new files to the nodes";
    CertificateEnded "certificate_ended" true false
        "check its clock; if that is right, run `tidemill cert renew`, and copy the new files to the nodes";
    CertificateUnused "certificate_unused" false false "correct the files: the node cannot start again with them";
    CertificateRejected "certificate_rejected" true false
        "restart nothing: first correct the files of both nodes (docs/certificates.md, \"Understand an error\")";
    KeyExposed "key_exposed" false false "";
    SecretsUnreadable "secrets_unreadable" false false "";
    JournalArchive "journal_archive" false false "see docs/operations.md, \"Archive the journal\"";
    WorkerDown "worker_down" false false "remove the cause, which the server log shows; its steps wait for other workers";
    WorkSetAside "work_set_aside" false false
        "report a bug with the server log, then cancel or restart it (docs/operations.md, \"Work that is set aside\")";
    LogicPanicked "logic_panicked" false false
        "report a bug with the server log; if it repeats, stop the flow that causes it (docs/operations.md, \"TidemillBug\")";
    SchedulesPaused "schedules_paused" false false
        "tell these tenants to run `tidemill schedule resume FLOW` there, or to stop the flows";
    SettingsDiffer "settings_differ" false false
        "use the same value in every node.toml, and restart one node after the other";
}
