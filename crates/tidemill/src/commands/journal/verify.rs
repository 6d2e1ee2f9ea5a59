//! `tidemill journal verify`

mod archive;
mod compare;
mod extent;
mod files;

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use tidemill_sdk::{
    Client, ErrorKind,
    api::{GetHeadsRequest, GetStatusRequest, Head, JournalCut, ReadJournalRequest},
};
use tokio::task::JoinSet;

use self::{archive::Lost, extent::Extent};
use crate::{
    context::Context,
    failure::{Failure, Problem},
    journal::chain::{Chain, Place},
    table::{Cell, Style, Table},
};

/// The argument that selects the cluster instead of a file.
const LIVE: &str = "live";
/// The code of a chain that is damaged.
const BROKEN: &str = "BROKEN";

/// Verify that the journal is complete, in order and unchanged: on every node of the cluster and in its archive, or in files.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill journal verify                          all nodes and the archive
  tidemill journal verify --archive /mnt/journal   the same, with the archive in another folder
  tidemill journal verify journal.jsonl            an exported file; needs no server
  tidemill journal verify /mnt/journal             all files of an archive; needs no server

docs/journal.md describes the hash chain, so that you can verify it with your own tools.")]
pub struct Verify {
    /// Exported files, files of an archive, or a folder or bucket with such files. `live` means the cluster.
    #[arg(default_value = LIVE, value_name = "FILE")]
    sources: Vec<String>,
    /// Skip unreachable nodes instead of failing.
    #[arg(long)]
    reachable_only: bool,
    /// Folder or bucket of the cluster's archive. Default: the place that the nodes use.
    #[arg(long, value_name = "PLACE", conflicts_with = "without_archive")]
    archive: Option<String>,
    /// Verify only the records that the nodes still have.
    #[arg(long)]
    without_archive: bool,
    /// Accept that the cluster's archive lacks these records, such as 2:101-200.
    #[arg(long, value_name = "RANGE", conflicts_with = "without_archive")]
    lost: Vec<Lost>,
    /// Accept a folder or bucket that lacks its oldest files.
    #[arg(long)]
    partial: bool,
    /// Partitions that must have files, such as 0,2,3.
    #[arg(long, value_delimiter = ',', value_name = "N")]
    partitions: Vec<u32>,
}

impl Verify {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let is_live = self.sources == [LIVE];
        let has_archive = !is_live
            && self
                .sources
                .iter()
                .any(|place| files::is_folder_or_bucket(place));
        if !has_archive && (self.partial || !self.partitions.is_empty()) {
            Err(Failure::usage(
                "--partial and --partitions need a folder or bucket that exists",
            ))
        } else if is_live {
            self.live(context).await
        } else if self.archive.is_some()
            || self.without_archive
            || self.reachable_only
            || !self.lost.is_empty()
        {
            Err(Failure::usage(
                "--archive, --without-archive, --lost and --reachable-only are for the cluster, not for files",
            ))
        } else {
            let extent = Extent {
                needs_beginnings: has_archive && !self.partial,
                partitions: self.partitions,
            };
            files::files(context, &self.sources, &extent).await
        }
    }
}

/// For each partition, the numbers of the last records of its replicas.
type Ends = BTreeMap<u32, BTreeSet<u64>>;

/// The verified journal of a replica.
#[derive(Debug)]
struct Walked {
    chain: Chain,
    hashes: compare::Hashes,
}

/// A cluster node and the heads of its journals.
#[derive(Debug)]
struct Node {
    id: u64,
    /// Name of the cluster. Older releases leave it empty.
    cluster: String,
    client: Client,
    heads: BTreeMap<u32, Head>,
    /// The partitions of which the node has no complete replica. If `heads` has them, another node has answered.
    absent: BTreeSet<u32>,
}

impl Node {
    /// With `own_replicas`, leaves out the partitions that the node would read from other nodes.
    async fn of(context: &Context, client: Client, own_replicas: bool) -> Result<Self, Failure> {
        let request = GetHeadsRequest {
            own_replicas,
            partition: None,
        };
        let answer = super::heads(context, &client, request).await?;
        let heads = answer.heads.into_iter();
        Ok(Self {
            id: answer.node_id,
            cluster: answer.cluster,
            client,
            heads: heads.map(|head| (head.partition, head)).collect(),
            absent: answer.absent.into_iter().collect(),
        })
    }
}

impl Verify {
    /// Returns the members that answer. A caller who may not list them gets the node that it has called.
    async fn nodes(
        &self,
        context: &Context,
        problems: &mut Vec<Problem>,
    ) -> Result<Vec<Node>, Failure> {
        let client = context.client().await?;
        let mut members = match client.send(GetStatusRequest {}).await {
            Err(error) if error.kind == ErrorKind::NotAllowed => {
                let node =
                    Node::of(context, context.client_of(&error.endpoint).await?, false).await?;
                context.output.note(format!(
                    "only node {} is verified: without the permission cluster.read, name each other node with --endpoint",
                    node.id
                ));
                return Ok(vec![node]);
            }
            status => status?.members,
        };
        members.sort_by_key(|member| member.id);
        let mut nodes = Vec::new();
        for member in members {
            let node =
                async { Node::of(context, context.client_of(&member.grpc).await?, true).await };
            match node.await {
                Ok(node) if node.id == member.id => nodes.push(node),
                Ok(other) => {
                    let message =
                        format!("node {} answers at its address {}", other.id, member.grpc);
                    problems.push(problem(member.id, &message));
                }
                Err(failure) if self.reachable_only => {
                    context.output.note(format!(
                        "node {} is skipped: {}",
                        member.id,
                        failure.message()
                    ));
                }
                Err(failure) => problems.push(problem(member.id, failure.message())),
            }
        }
        Ok(nodes)
    }

    async fn live(&self, context: &Context) -> Result<(), Failure> {
        let mut problems = Vec::new();
        let mut nodes = self.nodes(context, &mut problems).await?;
        if nodes.is_empty() {
            problems.push(problem_of_cluster("no node returns its journal".to_owned()));
        }
        // Nodes may lag behind each other. Each is read to its end, and compared with the others at theirs.
        let mut ends = Ends::new();
        for head in nodes.iter().flat_map(|node| node.heads.values()) {
            ends.entry(head.partition).or_default().insert(head.seq);
        }
        let chains = walk_all(&mut nodes, &ends, &mut problems).await?;
        let absent: BTreeSet<_> = nodes.iter().flat_map(|node| &node.absent).collect();
        for partition in absent {
            if !nodes.iter().any(|node| node.heads.contains_key(partition)) {
                let message =
                    format!("no node that answers has a replica of partition {partition}");
                problems.push(problem_of_cluster(message));
            }
        }
        let mut notes = Vec::new();
        for &partition in ends.keys() {
            let replicas = chains.iter().filter(|((_, of), _)| *of == partition);
            let replicas = replicas.map(|((node, _), walked)| (*node, &walked.hashes));
            let replicas = replicas.collect();
            problems.extend(compare::difference(partition, &replicas).map(problem_of_cluster));
            notes.extend(compare::not_compared(partition, &replicas));
        }
        let mut unverified = Vec::new();
        if !self.without_archive {
            let restores = chains.values().flat_map(|walked| walked.chain.restores());
            let restores = restores.cloned().collect();
            let place = self.archive.as_deref();
            notes.extend(
                archive::verify(
                    place,
                    &self.lost,
                    &nodes,
                    restores,
                    &mut problems,
                    &mut unverified,
                )
                .await?,
            );
        }
        show(
            context,
            &ends,
            &nodes,
            &chains,
            &unverified,
            problems.is_empty(),
        )?;
        notes.extend(
            unverified
                .iter()
                .map(|(file, why)| format!("Warning: {file} is NOT verified: {why}")),
        );
        for note in notes {
            context.output.note(note);
        }
        if problems.is_empty() {
            return Ok(());
        }
        let message = "the cluster's journal failed verification";
        let hint = if problems
            .iter()
            .any(|found| found.message == archive::FOREIGN)
        {
            archive::FOREIGN_HINT
        } else {
            "--reachable-only skips unreachable nodes, --archive names the place of the archive, and --without-archive skips it. \
             --lost PARTITION:FIRST-LAST accepts records that the archive has lost for good"
        };
        Err(Failure::invalid("NOT_VERIFIED", message, problems).hint(hint))
    }
}

fn problem(node: u64, message: &str) -> Problem {
    Problem {
        file: format!("node {node}"),
        ..problem_of_cluster(message.to_owned())
    }
}

fn problem_of_cluster(message: String) -> Problem {
    Problem {
        file: String::new(),
        pointer: String::new(),
        code: String::new(),
        message,
    }
}

/// Verifies every chain of every node concurrently. Afterwards, the heads of `nodes` have the cuts at which the chains begin.
async fn walk_all(
    nodes: &mut [Node],
    ends: &Ends,
    problems: &mut Vec<Problem>,
) -> Result<BTreeMap<(u64, u32), Walked>, Failure> {
    let mut walks = JoinSet::new();
    for (at, node) in nodes.iter().enumerate() {
        for (&partition, ends) in ends {
            let is_own = !node.absent.contains(&partition);
            let Some(head) = node.heads.get(&partition) else {
                if is_own {
                    problems.push(problem(node.id, &format!("has no partition {partition}")));
                }
                continue;
            };
            let (client, ends) = (node.client.clone(), ends.clone());
            let (seq, cut) = (head.seq, head.cut.clone());
            walks.spawn(async move {
                let (client, ends) = (&client, &ends);
                let walk =
                    |cut| async move { walk(client, partition, &cut, seq, ends, is_own).await };
                let cut_now = || present_cut(client, partition);
                let walked = behind_cut(cut.unwrap_or_default(), walk, cut_now).await;
                (at, partition, walked)
            });
        }
    }
    let mut chains = BTreeMap::new();
    while let Some(walk) = walks.join_next().await {
        let (at, partition, walked) = walk.map_err(|error| {
            Failure::failed("WALK", format!("a verification task failed: {error}"))
        })?;
        let node = &mut nodes[at];
        match walked {
            Ok((chain, cut)) => {
                chains.insert((node.id, partition), chain);
                let head = node.heads.entry(partition);
                head.and_modify(|head| head.cut = Some(cut));
            }
            Err(failure) if failure.code() != BROKEN && has_left(node, partition).await => {
                node.heads.remove(&partition);
                node.absent.insert(partition);
            }
            Err(failure) => problems.push(problem(node.id, failure.message())),
        }
    }
    problems.sort_by(|a, b| a.file.cmp(&b.file));
    Ok(chains)
}

/// Returns whether a replica has moved to another node since the heads were read.
async fn has_left(node: &Node, partition: u32) -> bool {
    let request = GetHeadsRequest {
        own_replicas: true,
        partition: Some(partition),
    };
    let now = node.client.send(request).await;
    !node.absent.contains(&partition) && now.is_ok_and(|now| now.absent.contains(&partition))
}

/// Reads the records after a cut. If the node removes some of them before they are read, this begins again at its new cut.
/// Also returns the cut that was used: the archive must have all records before it.
async fn behind_cut<T, Read, Cut>(
    mut cut: JournalCut,
    read: impl Fn(JournalCut) -> Read,
    cut_now: impl Fn() -> Cut,
) -> Result<(T, JournalCut), Failure>
where
    Read: Future<Output = Result<T, Failure>>,
    Cut: Future<Output = Option<JournalCut>>,
{
    loop {
        let failure = match read(cut.clone()).await {
            Ok(read) => return Ok((read, cut)),
            Err(failure) => failure,
        };
        // Damage stays a finding, also if the node has removed the damaged record since.
        if failure.code() == BROKEN {
            return Err(failure);
        }
        match cut_now().await {
            Some(now) if now.removed_seq > cut.removed_seq => cut = now,
            _ => return Err(failure),
        }
    }
}

async fn present_cut(client: &Client, partition: u32) -> Option<JournalCut> {
    let request = GetHeadsRequest {
        partition: Some(partition),
        ..GetHeadsRequest::default()
    };
    let heads = client.send(request).await.ok()?.heads;
    let mut heads = heads.into_iter();
    heads.find(|head| head.partition == partition)?.cut
}

/// Verifies one chain from the first record that the node has to record `seq`. If the last record of the archive is
/// among them, it must be the same one. Keeps the hashes of the records in `ends`.
async fn walk(
    client: &Client,
    partition: u32,
    cut: &JournalCut,
    seq: u64,
    ends: &BTreeSet<u64>,
    own_replica: bool,
) -> Result<Walked, Failure> {
    let removed = place(cut.removed_seq, &cut.removed_hash);
    let archived = place(cut.archived_seq, &cut.archived_hash);
    let mut chain = Chain::after(partition, removed);
    let mut hashes = compare::Hashes::from([removed]);
    if seq <= removed.0 {
        return Ok(Walked { chain, hashes });
    }
    let mut reader = client.read_journal(ReadJournalRequest {
        partition,
        from_seq: removed.0 + 1,
        limit: seq - removed.0,
        own_replica,
        ..ReadJournalRequest::default()
    });
    let mut differs = archived.0 == removed.0 && archived != removed;
    while let Some(entries) = reader.next().await? {
        for entry in entries {
            let appended = if entry.record.is_empty() {
                chain.append_hash(&entry.record_hash, &entry.hash)
            } else {
                chain.append(&entry.record, &entry.hash).map(drop)
            };
            appended.map_err(|broken| Failure::failed(BROKEN, broken.to_string()))?;
            differs |= chain.seq() == archived.0 && chain.end() != archived;
            hashes.extend(ends.contains(&chain.seq()).then(|| chain.end()));
        }
    }
    if differs {
        let message = format!(
            "partition {partition} has another record {} than the archive",
            archived.0
        );
        return Err(Failure::failed(BROKEN, message));
    }
    if chain.seq() != seq {
        let message = format!(
            "partition {partition} ends at record {}, expected {seq}",
            chain.seq()
        );
        return Err(Failure::failed(BROKEN, message));
    }
    Ok(Walked { chain, hashes })
}

/// Returns a record's number and hash. Number 0 has a hash of zeros, which the API may omit.
fn place(seq: u64, hash: &[u8]) -> Place {
    (seq, hash.try_into().unwrap_or_default())
}

fn show(
    context: &Context,
    ends: &Ends,
    nodes: &[Node],
    chains: &BTreeMap<(u64, u32), Walked>,
    unverified: &[(String, String)],
    verified: bool,
) -> Result<(), Failure> {
    let output = &context.output;
    let rows: Vec<_> = ends
        .keys()
        .flat_map(|&partition| {
            nodes.iter().filter_map(move |node| {
                let head = node.heads.get(&partition)?;
                let chain = chains
                    .get(&(node.id, partition))
                    .map(|walked| &walked.chain);
                Some((
                    partition,
                    (!node.absent.contains(&partition)).then_some(node.id),
                    chain.map_or(head.seq, Chain::seq),
                    head.seq,
                    chain,
                ))
            })
        })
        .collect();
    if output.is_json() {
        let rows: Vec<Value> = rows
            .iter()
            .map(|(partition, node, seq, head, chain)| {
                json!({
                    "partition": partition,
                    "node": node,
                    "records": seq,
                    "head": head,
                    "hash": chain.map(|chain| HEXLOWER.encode(chain.hash())),
                    "sound": chain.is_some(),
                })
            })
            .collect();
        let nodes: Vec<u64> = nodes.iter().map(|node| node.id).collect();
        let files = unverified
            .iter()
            .map(|(file, why)| json!({ "file": file, "reason": why }));
        let files: Vec<Value> = files.collect();
        return output.document(&json!({
            "verified": verified,
            "nodes": nodes,
            "chains": rows,
            "unverified_files": files,
        }));
    }
    let header = ["PARTITION", "NODE", "RECORDS", "HEAD HASH", "CHAIN"];
    let mut table = Table::new(&header, "No records yet.");
    for (partition, node, seq, _, chain) in rows {
        let (hash, state) = match chain {
            Some(chain) => (
                HEXLOWER.encode(chain.hash()),
                Cell::styled("intact", Style::Green),
            ),
            None => (String::new(), Cell::styled("broken", Style::Red)),
        };
        table.row(vec![
            partition.to_string().into(),
            node.map_or("another".to_owned(), |id| id.to_string())
                .into(),
            seq.to_string().into(),
            hash.into(),
            state,
        ]);
    }
    output.table(&table)?;
    if verified {
        let has_absent = nodes.iter().any(|node| !node.absent.is_empty());
        let text = match nodes.len() {
            1 if has_absent => "verified: every chain is intact on one replica".to_owned(),
            count if has_absent => format!(
                "verified: every chain is intact and identical in its replicas on {count} nodes"
            ),
            1 => format!("verified: every chain is intact on node {}", nodes[0].id),
            count => format!("verified: every chain is intact and identical on {count} nodes"),
        };
        output.note(Style::Green.paint(&text, output.color));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(removed_seq: u64) -> JournalCut {
        JournalCut {
            removed_seq,
            ..JournalCut::default()
        }
    }

    /// Reads after record 100 from a node whose cut is `now`. All reads before record 300 fail with `code`.
    async fn begins_at(code: &'static str, now: u64) -> Option<u64> {
        let read = |cut: JournalCut| async move {
            match cut.removed_seq {
                ..300 => Err(Failure::failed(code, "")),
                _ => Ok(()),
            }
        };
        let read = behind_cut(cut(100), read, || async move { Some(cut(now)) }).await;
        read.ok().map(|((), cut)| cut.removed_seq)
    }

    #[tokio::test]
    async fn records_that_are_removed_during_the_verification_are_left_to_the_archive() {
        assert_eq!(begins_at("INVALID_ARGUMENT", 300).await, Some(300));
        assert_eq!(begins_at("UNAVAILABLE", 100).await, None);
        assert_eq!(begins_at(BROKEN, 300).await, None);
    }
}
