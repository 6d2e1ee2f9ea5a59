//! Runs the commands of `docs/operations.md` as they are printed, on machines in namespaces. A command that the guide
//! gains must be run here too, or be listed with a reason.

use anyhow::{Context as _, Result, ensure};
use tidemill_tests::{
    Machines,
    campaign::tools::{Switches, Tools},
    guide::{self, Block},
    workspace::root,
};

/// Blocks that cannot run here: the heading, the beginning of the block, and the reason.
const LEFT_OUT: [(&str, &str, &str); 12] = [
    (
        "Install a Debian package",
        "make package",
        "compiles for 20 minutes",
    ),
    (
        "Install a Debian package",
        "for id in",
        "apt would install the package on this system",
    ),
    ("On Kubernetes", "docker build", "needs Docker"),
    ("On Kubernetes", "kubectl get configmap", "needs Kubernetes"),
    ("On Kubernetes", "kubectl exec", "needs Kubernetes"),
    ("Restore on Kubernetes", "kubectl apply", "needs Kubernetes"),
    ("Restore on Kubernetes", "host=", "needs Kubernetes"),
    (
        "Run Python code",
        "apt-get install",
        "apt would install the packages on this system",
    ),
    ("Run Python code", "FROM ", "needs Docker"),
    ("Clocks", "systemctl enable chrony-wait", "needs systemd"),
    ("Clocks", "systemctl reset-failed", "needs systemd"),
    ("If a disk is full", "topk(", "needs Prometheus"),
];
/// Blocks with settings: the heading, and the section of `node.toml` that they change.
const SETTINGS: [(&str, &str); 4] = [
    ("Archive the journal", "[journal]"),
    ("Run Python code", "[python]"),
    ("Start from copies of disks", "[raft]"),
    ("If elections fail", "[raft]"),
];
/// Parts of commands that are different here.
const REPLACED: [(&str, &str); 4] = [
    // There is no bucket.
    ("s3://company-backups/tidemill", "/mnt/backups"),
    ("--flow orders --before 1d", "--flow hello --before 1d"),
    ("signal drop orders", "signal drop hello"),
    // This worker runs until somebody stops it.
    (
        "--token-file python.token\n",
        "--token-file python.token &\n",
    ),
];

/// A flow with an execution, which every later step must keep.
const FLOW: &str = "tidemill apply -f - <<'END'
name: hello
graph: {nodes: [{id: a, componentId: log, function: write}], edges: []}
END
tidemill flow publish hello
tidemill flow start hello
tidemill execution start hello --data '{}' --wait";

/// Gives all machines new addresses, as the guide describes it in words.
const NEW_ADDRESSES: &str = r#"ip addr add 10.1.0.100/24 dev bridge0
for id in 1 2 3; do
  ssh root@node$id "systemctl stop tidemill; ip addr del 10.0.0.$id/24 dev eth0; ip addr add 10.1.0.$id/24 dev eth0"
  rm -rf certs/node-$id
  tidemill cert node $id --host 10.1.0.$id
  scp certs/node-$id/* root@node$id:/etc/tidemill/tls/
  ssh root@node$id "sed -i 's/10[.]0[.]0[.]/10.1.0./g; s/^.cluster.$/&\nmoved = true/' /etc/tidemill/node.toml"
done
for id in 1 2 3; do ssh root@node$id systemctl start tidemill; done
export TIDEMILL_ENDPOINT=10.1.0.1:7450,10.1.0.2:7450,10.1.0.3:7450"#;

/// Somebody who follows the guide.
struct Reader {
    machines: Machines,
    blocks: Vec<Block>,
    /// Whether each block has run.
    has_run: Vec<bool>,
}

impl Reader {
    fn begin(machines: u32) -> Result<Self> {
        let blocks = guide::read(&root().join("docs/operations.md"))?;
        Ok(Self {
            machines: Machines::start(machines)?,
            has_run: vec![false; blocks.len()],
            blocks,
        })
    }

    /// Runs commands that are not in a block of the guide.
    fn run(&mut self, commands: &str) -> Result<String> {
        self.machines.run(commands)
    }

    /// Runs all blocks below a heading, in their order.
    fn follow(&mut self, heading: &str) -> Result<()> {
        let mut is_there = false;
        for number in 0..self.blocks.len() {
            let block = self.blocks[number].clone();
            if block.heading != heading {
                continue;
            }
            is_there = true;
            if is_left_out(&block) {
                continue;
            }
            self.has_run[number] = true;
            let place = || format!("docs/operations.md:{}: {heading}", block.line);
            let settings = SETTINGS.iter().find(|(settings, _)| *settings == heading);
            if let Some((_, section)) = settings {
                let changed = self.change_settings(section, &block.text);
                changed.with_context(place)?;
                continue;
            }
            let mut commands = block.text.clone();
            for (printed, here) in REPLACED {
                commands = commands.replace(printed, here);
            }
            self.run(&commands).with_context(place)?;
        }
        ensure!(is_there, "the guide has no commands below {heading:?}");
        Ok(())
    }

    /// Changes lines of a node's configuration, and lets the node check it.
    fn change_settings(&mut self, section: &str, lines: &str) -> Result<()> {
        let mut text = self.run("ssh root@node1 cat /etc/tidemill/node.toml")?;
        let start = text.find(&format!("\n{section}\n")).context("no section")?;
        for line in lines.lines() {
            let key = line.split_once('=').context("a setting")?.0;
            let old = text[start..].find(&format!("\n{key}="));
            let old = old.with_context(|| format!("node.toml has no line {key:?}"))? + start + 1;
            let end = text[old..].find('\n').context("a line")? + old;
            text.replace_range(old..end, line);
        }
        self.run(&format!(
            "ssh root@node1 'cat > changed.toml; tidemill server --config changed.toml --check-config' <<'END'\n{text}\nEND"
        ))?;
        Ok(())
    }

    /// Fails if the guide has commands that have not run and are not listed.
    fn finish(&self) -> Result<()> {
        for (heading, beginning, _) in LEFT_OUT {
            let mut blocks = self.blocks.iter();
            ensure!(
                blocks.any(|block| block.heading == heading && block.text.starts_with(beginning)),
                "the guide no longer has {beginning:?} below {heading:?}"
            );
        }
        for (block, has_run) in self.blocks.iter().zip(&self.has_run) {
            ensure!(
                *has_run || is_left_out(block),
                "docs/operations.md:{}: no test runs these commands: add {:?} to this test\n{}",
                block.line,
                block.heading,
                block.text
            );
        }
        Ok(())
    }
}

/// Waits until `cluster status` reports a problem.
fn reported(problem: &str) -> String {
    format!("until grep '{problem}' <(tidemill cluster status 2>&1); do sleep 0.2; done")
}

/// Waits until `cluster status` no longer reports a problem.
fn solved(problem: &str) -> String {
    format!("while grep '{problem}' <(tidemill cluster status 2>&1); do sleep 0.2; done")
}

/// Fills the disk of node 2, and makes space again.
fn fill_disk(reader: &mut Reader) -> Result<()> {
    let problem = "node 2: the disk is nearly full";
    reader.run(&format!(
        "ssh root@node2 'fallocate -l $(($(df --output=avail -B1 /var/lib | tail -n 1) - 100000000)) /var/lib/other'
{}
ssh root@node2 rm /var/lib/other
{}",
        reported(problem),
        solved(problem)
    ))?;
    Ok(())
}

/// Sets the clock of node 2 ahead by a minute, and corrects it.
fn change_clock(reader: &mut Reader) -> Result<()> {
    let programs = reader.machines.programs(2);
    Tools::build(&programs)?;
    let switches = Switches::create(programs.join("switches"))?;
    reader.run(
        "ssh root@node2 'cat > /etc/default/tidemill; systemctl restart tidemill' <<'END'
LD_PRELOAD=/usr/local/bin/faults.so
TM_FAULTS=/usr/local/bin/switches
END",
    )?;
    reader.follow("Restart or upgrade")?;
    let problem = "node 2: its clock differs";
    switches.skew_ms(60_000)?;
    reader.run(&reported(problem))?;
    switches.skew_ms(0)?;
    reader.run(&solved(problem))?;
    reader.run("ssh root@node2 'rm /etc/default/tidemill; systemctl restart tidemill'")?;
    Ok(())
}

fn is_left_out(block: &Block) -> bool {
    LEFT_OUT.iter().any(|(heading, beginning, _)| {
        block.heading == *heading && block.text.starts_with(beginning)
    })
}

#[test]
fn namespaces_run_the_commands_of_the_operations_guide() -> Result<()> {
    let mut reader = Reader::begin(4)?;
    reader.follow("Operations")?;
    reader.run("cluster/cluster.sh wipe")?;

    // A small disk, which is soon full.
    reader.run("ssh root@node2 mount -t tmpfs -o size=900m tmpfs /var/lib")?;
    reader.run("cp cluster/node.toml .")?;
    reader.follow("Create a cluster")?;
    reader.run(FLOW)?;
    reader.follow("Check the health")?;
    reader.follow("Monitor with Prometheus and Grafana")?;
    reader.follow("Run Python code")?;
    reader.follow("On other machines, or for other tenants")?;
    reader.run("until tidemill worker list | grep python-; do sleep 0.2; done")?;

    reader.follow("Back up and restore")?;
    reader.run("cp certs/ca.pem .")?;
    reader.follow("Back up every night")?;
    reader.follow("Test a backup")?;
    reader.follow("Archive the journal")?;
    reader.follow("Export the journal or the flows")?;

    reader.follow("Restart or upgrade")?;
    reader.follow("Upgrade")?;
    fill_disk(&mut reader)?;
    change_clock(&mut reader)?;

    reader.run("ssh root@node3 systemctl disable --now tidemill")?;
    reader.follow("Replace a node")?;
    reader.run("export TIDEMILL_ENDPOINT=10.0.0.1:7450,10.0.0.2:7450,10.0.0.4:7450")?;
    // Every node must start with the certificate that this gives it.
    reader.follow("Certificates")?;
    for node in [1, 2, 4] {
        reader.run(&format!(
            "ssh root@node{node} systemctl restart tidemill
until curl -fsS --cacert $TIDEMILL_CA https://10.0.0.{node}:7480/ready; do sleep 0.2; done"
        ))?;
    }

    reader.run("for id in 1 2 4; do ssh root@node$id 'systemctl stop tidemill; mv /var/lib/tidemill/* /root/'; done")?;
    reader.follow("If somebody else has an old address")?;
    reader.run("ssh root@node1 'rm -r /var/lib/tidemill/*'")?;
    reader.follow("Restore a backup")?;
    reader.run(
        "ssh root@node3 'mv /var/lib/tidemill/* /root/; systemctl start tidemill'
tidemill cluster add 3 --peer 10.0.0.3:7470 --grpc 10.0.0.3:7450 --http 10.0.0.3:7480",
    )?;
    let executions = reader.run("tidemill execution list")?;
    ensure!(executions.contains("hello"), "{executions}");
    reader.follow("If a disk is full")?;
    reader.follow("Start from copies of disks")?;
    reader.follow("If elections fail")?;
    reader.run(NEW_ADDRESSES)?;
    reader.follow("If all machines have new addresses")?;
    reader.finish()
}
