//! Archives the journal of a cluster while its leaders are killed, removes the old records from the nodes, and proves with
//! the command line and with the program in docs/journal.md that none is missing.

use std::{fs, path::Path, process::Command, time::Duration};

use anyhow::{Context as _, Result, ensure};
use tidemill_sdk::api::{GetHeadsRequest, JournalCut, TransferLeadershipRequest};
use tidemill_tests::{Cluster, Load, http, until, within, workspace::root};

const STARTERS: usize = 4;
/// Makes small files, so that a short load fills many.
const FILE_RECORDS: (&str, &str) = ("TIDEMILL_TEST_JOURNAL_FILE_RECORDS", "100");
const ARCHIVED_WITHIN: Duration = Duration::from_secs(60);
/// Prints a file of the archive like an export of another tenant: with hashes in place of its records.
const ERASE: &str = "
import base64, gzip, hashlib, json, sys
header, *lines = map(json.loads, gzip.open(sys.argv[1]))
print(json.dumps({**header, 'exported_at': '2027-01-01T00:00:00Z'}))
for line in lines:
    digest = hashlib.sha256(base64.b64decode(line['record'])).hexdigest()
    hidden = {'partition': line['partition'], 'seq': line['seq'], 'record_hash': digest, 'hash': line['hash']}
    print(json.dumps(hidden, separators=(',', ':')))
";
/// Adds a file that is correct in itself, with another actor in the first record of a given file. Prints its name.
const FORK: &str = "
import base64, gzip, hashlib, json, os, sys
sha = lambda data: hashlib.sha256(data).digest()
header, line, *_ = map(json.loads, gzip.open(sys.argv[1]))
record = base64.b64decode(line['record']) + bytes([42, 8]) + b'user:zoe'
digest = sha(bytes.fromhex(header['starts'][0]['hash']) + sha(record)).hex()
line.update(record=base64.b64encode(record).decode(), hash=digest, actor='user:zoe')
header['heads'][0].update(seq=line['seq'], hash=digest)
name = '%012d-%012d-%s-%s.jsonl.gz' % (line['seq'], line['seq'], line['at'][:10], digest[:16])
name = os.path.join(os.path.dirname(sys.argv[1]), name)
with gzip.open(name, 'wt') as file:
    for part in header, line:
        print(json.dumps(part, separators=(',', ':'), ensure_ascii=False), file=file)
print(name, end='')
";

/// Adds a file with only the first record of a given file, as a restored cluster can write it. Prints its name.
const PREFIX: &str = "
import gzip, json, os, sys
header, text, *_ = gzip.open(sys.argv[1])
header, line = json.loads(header), json.loads(text)
header['heads'][0].update(seq=line['seq'], hash=line['hash'])
name = '%012d-%012d-%s-%s.jsonl.gz' % (line['seq'], line['seq'], line['at'][:10], line['hash'][:16])
name = os.path.join(os.path.dirname(sys.argv[1]), name)
with gzip.open(name, 'wb') as file:
    file.write(json.dumps(header, separators=(',', ':')).encode() + bytes([10]) + text)
print(name, end='')
";

/// Returns where the journal of a partition begins on a node.
async fn cut(cluster: &Cluster, node: u64, partition: u32) -> Option<JournalCut> {
    let client = cluster.client_of(node).await.ok()?;
    let heads = client.send(GetHeadsRequest::default()).await.ok()?.heads;
    let mut heads = heads.into_iter();
    heads.find(|head| head.partition == partition)?.cut
}

/// Returns whether the status of a node names a problem with this text.
async fn has_problem(cluster: &Cluster, node: u64, text: &str) -> Option<()> {
    let problems = cluster.status_of(node).await.ok()?.problems;
    let mut texts = problems.iter().map(|problem| &problem.text);
    texts.any(|found| found.contains(text)).then_some(())
}

/// Returns the archived files of a partition, in order.
fn files(archive: &Path, partition: u32) -> Result<Vec<String>> {
    let folder = archive.join(format!("journal/{partition}"));
    let names = fs::read_dir(&folder).with_context(|| folder.display().to_string())?;
    let names = names.map(|entry| Ok(entry?.path().display().to_string()));
    let mut names = names.collect::<Result<Vec<_>>>()?;
    names.sort_unstable();
    Ok(names)
}

/// Runs the program that docs/journal.md shows to auditors.
fn run_documented_program(folder: &Path) -> Result<()> {
    let page = fs::read_to_string(root().join("docs/journal.md"))?;
    let program = page.split_once("```python\n").context("no program")?.1;
    let program = program.split_once("```").context("no end")?.0;
    let output = Command::new("python3")
        .args(["-c", program])
        .arg(folder)
        .output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "the documented program: {error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_and_nodes_have_all_records_although_leaders_are_killed() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let archive = folder.path().join("archive");
    let place = archive.display().to_string();
    let mut cluster = Cluster::builder(3)
        .variable(FILE_RECORDS.0, FILE_RECORDS.1)
        .settings(&format!("[journal]\narchive = {place:?}\n"))
        .start()
        .await?;
    let load = Load::start(&cluster, STARTERS).await?;
    let home = load.home();
    for _ in 0..3 {
        load.goes_on().await?;
        let leader = cluster.leader_of(home).await?;
        cluster.node_mut(leader).kill()?;
        cluster.restart(leader).await?;
    }
    load.goes_on().await?;
    load.finish(&cluster).await?;
    let cli = cluster.cli();
    let verified = cli.run(&["journal", "verify"]).await?.success()?;
    let joined = format!("partition {home}: the archive has the records 1 to ");
    ensure!(verified.stderr.contains(&joined), "{}", verified.stderr);

    // The nodes must not remove the only sound copy of these records.
    let first = files(&archive, home)?;
    fs::write(&first[0], "")?;
    fs::remove_file(&first[1])?;

    // From now on, the nodes keep few records.
    for node in 1..=3 {
        let keep = Some("48KiB");
        cluster
            .node_mut(node)
            .set_variable("TIDEMILL_JOURNAL_KEEP", keep);
        cluster.node_mut(node).terminate().await?;
        cluster.restart(node).await?;
    }
    let removed = within(ARCHIVED_WITHIN, "all nodes remove records", async || {
        let mut removed = u64::MAX;
        for node in 1..=3 {
            removed = removed.min(cut(&cluster, node, home).await?.removed_seq);
        }
        (removed > 100).then_some(removed)
    })
    .await?;
    let verified = cli.run(&["journal", "verify"]).await?.success()?;
    ensure!(verified.stderr.contains(&joined), "{}", verified.stderr);
    run_documented_program(&archive.join(format!("journal/{home}")))?;

    let number = home.to_string();
    let early = ["journal", "tail", "--partition", &number, "--from", "2"];
    let early = cli.run(&early).await?;
    ensure!(
        early.code != 0 && early.stderr.contains(&place) && early.stderr.contains("have removed"),
        "{removed} records are removed, but: {}",
        early.stderr
    );
    let export = folder.path().join("export.jsonl").display().to_string();
    let exported = cli.run(&["journal", "export", "--out", &export]).await?;
    let notes = exported.success()?.stderr;
    ensure!(notes.contains("no longer have") && notes.contains("the journal of node "));
    cli.run(&["journal", "verify", &export]).await?.success()?;
    cli.run(&["journal", "verify", &place]).await?.success()?;
    let offline = ["journal", "verify", &place, "--partitions", &number];
    cli.run(&offline).await?.success()?;

    // Whatever happens to the archive, verification names it.
    let files = files(&archive, home)?;
    let aside = folder.path().join("aside");
    fs::rename(&files[0], &aside)?;
    let wrong = cli.run(&offline).await?;
    ensure!(
        wrong.code == 1 && wrong.stderr.contains("the records 1 to "),
        "{}",
        wrong.stderr
    );
    let part = cli.run(&["journal", "verify", &place, "--partial"]).await?;
    ensure!(part.success()?.stderr.contains("only a part"));
    fs::rename(&aside, &files[0])?;
    let file = &files[1];
    let fork = Command::new("python3").args(["-c", FORK, file]).output()?;
    let fork = String::from_utf8(fork.stdout)?;
    let wrong = cli.run(&["journal", "verify"]).await?;
    ensure!(
        wrong.code == 1 && wrong.stderr.contains(&fork) && wrong.stderr.contains("no restore"),
        "{fork}: {}",
        wrong.stderr
    );
    ensure!(
        wrong.stderr.contains("abandoned restore"),
        "{}",
        wrong.stderr
    );
    fs::remove_file(&fork)?;
    // The nodes have removed the first record, so only the longer file can prove it.
    let prefix = Command::new("python3")
        .args(["-c", PREFIX, files[0].as_str()])
        .output()?;
    let prefix = String::from_utf8(prefix.stdout)?;
    let verified = cli.run(&["journal", "verify"]).await?.success()?;
    ensure!(
        !verified.stderr.contains("NOT verified"),
        "{}",
        verified.stderr
    );
    fs::remove_file(&prefix)?;
    let moved = archive.join("journal/999");
    fs::create_dir_all(&moved)?;
    let moved = moved.join(Path::new(file).file_name().context("a name")?);
    fs::copy(file, &moved)?;
    let wrong = cli.run(&["journal", "verify", &place]).await?;
    ensure!(
        wrong.code == 1 && wrong.stderr.contains("does not agree"),
        "{}",
        wrong.stderr
    );
    fs::remove_file(&moved)?;
    let sound = fs::read(file)?;
    let mut changed = sound.clone();
    *changed.last_mut().context("a file has bytes")? ^= 1;
    let erased = Command::new("python3").args(["-c", ERASE, file]).output()?;
    fs::write(file, &erased.stdout)?;
    for source in [&place, file] {
        let wrong = cli.run(&["journal", "verify", source]).await?;
        ensure!(
            wrong.code == 1 && wrong.stderr.contains("records are erased"),
            "{source}: {}",
            wrong.stderr
        );
    }
    for (content, message) in [
        (Some(&erased.stdout[..]), "records are erased"),
        (Some(&changed[..]), "damaged or cut off"),
        (Some(&sound[..sound.len() / 2]), "damaged or cut off"),
        (None, "lacks the records"),
    ] {
        match content {
            Some(content) => fs::write(file, content)?,
            None => fs::remove_file(file)?,
        }
        let wrong = cli.run(&["journal", "verify"]).await?;
        ensure!(
            wrong.code == 1 && wrong.stderr.contains(message),
            "expected {message:?}: {}",
            wrong.stderr
        );
    }
    // The name of the lost file begins with its first and last number.
    let name = file.rsplit('/').next().context("a name")?;
    let lost = format!("{home}:{}", &name[..25]);
    let accepted = cli.run(&["journal", "verify", "--lost", &lost]).await?;
    let notes = accepted.success()?.stderr;
    ensure!(
        notes.contains("--lost accepts") && notes.contains("NOT verified"),
        "{notes}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_works_while_its_archive_cannot_be_written() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let archive = folder.path().join("archive");
    // A file stands where the folder should be.
    fs::write(&archive, "")?;
    let cluster = Cluster::builder(1)
        .variable(FILE_RECORDS.0, FILE_RECORDS.1)
        .settings(&format!(
            "[journal]\narchive = {archive:?}\nkeep = \"48KiB\"\n"
        ))
        .start()
        .await?;
    let load = Load::start(&cluster, STARTERS).await?;
    let home = load.home();
    let cli = cluster.cli();
    until("the status names the archive", async || {
        let status = cli.json(&["cluster", "status"]).await.ok()?;
        let problems = status["problems"].to_string();
        problems.contains("cannot be archived").then_some(())
    })
    .await?;
    load.goes_on().await?;
    load.finish(&cluster).await?;
    ensure!(
        cut(&cluster, 1, home).await.is_none(),
        "records are missing"
    );

    fs::remove_file(&archive)?;
    within(
        ARCHIVED_WITHIN,
        "the node archives and removes",
        async || {
            let cut = cut(&cluster, 1, home).await?;
            (cut.removed_seq > 0).then_some(())
        },
    )
    .await?;
    cli.run(&["journal", "verify"]).await?.success()?;
    until("the status is clean again", async || {
        let status = cli.json(&["cluster", "status"]).await.ok()?;
        (status["problems"] == serde_json::json!([])).then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_archived_into_the_empty_folder_under_a_lost_mount() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (archive, mounted) = (folder.path().join("archive"), folder.path().join("mounted"));
    fs::create_dir(&archive)?;
    let cluster = Cluster::builder(1)
        .variable(FILE_RECORDS.0, FILE_RECORDS.1)
        .settings(&format!(
            "[journal]\narchive = {archive:?}\nkeep = \"48KiB\"\n"
        ))
        .start()
        .await?;
    // The node measures a journal only after it has written and read its first file. So the journal needs some records.
    let flow = "{name: a, graph: {nodes: [{id: a, componentId: c, function: f}], edges: []}}";
    cluster.client().await?.apply_and_start(flow).await?;
    within(ARCHIVED_WITHIN, "the node uses the archive", async || {
        let metrics = http::metrics(&cluster.node(1).http).await.ok()?;
        (*metrics.get("tidemill_journal_size_bytes")? > 0.0).then_some(())
    })
    .await?;
    fs::rename(&archive, &mounted)?;
    fs::create_dir(&archive)?;
    let load = Load::start(&cluster, STARTERS).await?;
    within(ARCHIVED_WITHIN, "the status names the mount", async || {
        has_problem(&cluster, 1, "must be mounted").await
    })
    .await?;
    load.finish(&cluster).await?;
    ensure!(fs::read_dir(&archive)?.next().is_none());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_counts_as_archived_only_when_another_node_sees_it() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (archive, own_disk) = (folder.path().join("archive"), folder.path().join("own"));
    let mut cluster = Cluster::builder(3)
        .variable(FILE_RECORDS.0, FILE_RECORDS.1)
        .settings(&format!(
            "[journal]\narchive = {archive:?}\nkeep = \"48KiB\"\n"
        ))
        .start()
        .await?;
    let node = cluster.node_mut(3);
    node.set_variable("TIDEMILL_JOURNAL_ARCHIVE", own_disk.to_str());
    node.terminate().await?;
    cluster.restart(3).await?;
    let cli = cluster.cli();
    let transfer = async |to| cli.run(&["cluster", "transfer", "--to", to]).await;
    transfer("3").await?.success()?;
    let load = Load::start(&cluster, STARTERS).await?;
    let home = load.home();
    within(
        ARCHIVED_WITHIN,
        "node 3 learns that it is alone",
        async || has_problem(&cluster, 3, "no other node sees").await,
    )
    .await?;
    ensure!(cut(&cluster, 3, home).await.is_none());

    // The next leader needs no help of the operator.
    transfer("1").await?.success()?;
    within(ARCHIVED_WITHIN, "the nodes remove records", async || {
        (cut(&cluster, 1, home).await?.removed_seq > 0).then_some(())
    })
    .await?;
    drop(load);
    run_documented_program(&archive.join(format!("journal/{home}")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_reports_the_file_that_its_leader_has_written_elsewhere() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::builder(3)
        .variable(FILE_RECORDS.0, FILE_RECORDS.1)
        .settings(&format!("[journal]\narchive = {:?}\n", folder.path()))
        .start()
        .await?;
    let other = folder.path().join("not-mounted").display().to_string();
    let node = cluster.node_mut(3);
    node.set_variable("TIDEMILL_JOURNAL_ARCHIVE", Some(&other));
    node.terminate().await?;
    cluster.restart(3).await?;
    cluster
        .cli()
        .run(&["cluster", "transfer", "--to", "1"])
        .await?
        .success()?;
    let _load = Load::start(&cluster, 1).await?;
    within(ARCHIVED_WITHIN, "the follower misses a file", async || {
        has_problem(&cluster, 3, "archive lacks the file").await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_an_archive_removes_nothing_while_another_one_has_one() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::builder(3)
        .variable(FILE_RECORDS.0, FILE_RECORDS.1)
        .settings("[journal]\narchive = \"none\"\nkeep = \"48KiB\"\n")
        .start()
        .await?;
    let other = cluster.node_mut(3);
    other.set_variable("TIDEMILL_JOURNAL_ARCHIVE", folder.path().to_str());
    other.terminate().await?;
    cluster.restart(3).await?;
    for node in [1, 2] {
        until("the node knows the difference", async || {
            has_problem(&cluster, node, "journal.archive is").await
        })
        .await?;
    }
    let load = Load::start(&cluster, STARTERS).await?;
    let (client, home) = (cluster.client().await?, load.home());
    within(ARCHIVED_WITHIN, "node 1 keeps the records", async || {
        let transfer = TransferLeadershipRequest {
            partition: Some(home),
            to: 1,
        };
        client.send(transfer).await.ok()?;
        has_problem(&cluster, 1, "keeps its old records").await
    })
    .await?;
    let cut = cut(&cluster, 1, home).await.unwrap_or_default();
    ensure!(cut.lost_seq == 0, "{cut:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_archive_begins_when_the_operator_accepts_the_loss_of_the_old_one() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let archive = folder.path().join("archive");
    let mut cluster = Cluster::builder(1)
        .variable(FILE_RECORDS.0, FILE_RECORDS.1)
        .settings(&format!(
            "[journal]\narchive = {archive:?}\nkeep = \"48KiB\"\n"
        ))
        .start()
        .await?;
    let load = Load::start(&cluster, STARTERS).await?;
    let home = load.home();
    within(ARCHIVED_WITHIN, "the node removes records", async || {
        (cut(&cluster, 1, home).await?.removed_seq > 0).then_some(())
    })
    .await?;
    cluster.node_mut(1).terminate().await?;
    fs::remove_dir_all(&archive)?;

    let restart = async |cluster: &mut Cluster, day| {
        let node = cluster.node_mut(1);
        node.set_variable("TIDEMILL_JOURNAL_LOST_UNTIL", Some(day));
        cluster.restart(1).await
    };
    restart(&mut cluster, "2020-01-01").await?;
    until("newer files are still missed", async || {
        has_problem(&cluster, 1, "whole archive is lost").await
    })
    .await?;
    cluster.node_mut(1).terminate().await?;
    restart(&mut cluster, "2999-01-01").await?;
    within(ARCHIVED_WITHIN, "the new archive has records", async || {
        let cut = cut(&cluster, 1, home).await?;
        (cut.lost_seq > 0 && cut.archived_seq > cut.lost_seq).then_some(())
    })
    .await?;
    let verified = cluster.cli().run(&["journal", "verify"]).await?.success()?;
    ensure!(
        verified.stderr.contains("archive is lost"),
        "{}",
        verified.stderr
    );
    Ok(())
}
