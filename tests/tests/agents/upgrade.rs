//! `tidemill agent upgrade`. The programs of the cluster are scripts, which start the program of these tests or fail.

use std::path::PathBuf;

use tempfile::TempDir;
use tidemill_types::{agent::platform, limits::MACHINE_PROGRAM_BYTES_MAX};

use super::*;

/// A node whose program has a folder of its own.
struct Installed {
    site: Site,
    /// The program for agents.
    program: PathBuf,
    _folder: TempDir,
}

impl Installed {
    async fn start(api: &Api) -> Result<Self> {
        let binary = tidemill_binary()?;
        let folder = tempfile::tempdir_in(binary.parent().context("a folder")?)?;
        let own = folder.path().join("tidemill");
        std::fs::hard_link(binary, &own)?;
        Ok(Self {
            site: Site::start_with(Cluster::builder(1).binary(own), api, token()).await?,
            program: folder.path().join(format!("tidemill-agent-{}", platform())),
            _folder: folder,
        })
    }

    /// Installs a program for agents that runs `first` and then the real one. It needs several parts.
    fn offer(&self, first: &str) -> Result<()> {
        let (real, rest) = (tidemill_binary()?, "#".repeat(600_000));
        let script = format!(
            "#!/bin/sh\n{first}\nexec '{}' \"$@\"\n{rest}\n",
            real.display()
        );
        Ok(std::fs::write(&self.program, script)?)
    }

    async fn upgrade(&self) -> Result<tidemill_tests::CliOutput> {
        self.site
            .cluster
            .cli()
            .run(&["agent", "upgrade", "warehouse"])
            .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_waits_for_running_steps_and_goes_back_if_the_new_program_fails() -> Result<()> {
    let (api, gate) = erp(false).await?;
    let installed = Installed::start(&api).await?;
    let (site, grpc) = (&installed.site, &installed.site.cluster.node(1).grpc);
    let mut machine = site
        .join_with("warehouse", "server-1", grpc, &["--allow-upgrades"])
        .await?;
    let starts =
        |machine: &Machine, name: &str| machine.log().matches(&format!("this is {name}")).count();
    let mut ids = site.order(0..3).await?;
    await_orders(&api, 3).await?;
    installed.offer("echo this is two")?;
    let meanwhile = async {
        machine.await_log("changes to a new program").await?;
        let later = site.order(3..6).await?;
        ensure!(
            starts(&machine, "two") == 0,
            "it has not waited for its steps"
        );
        gate.send(true)?;
        Ok(later)
    };
    let (upgraded, later) = tokio::try_join!(installed.upgrade(), meanwhile)?;
    upgraded.success().with_context(|| machine.log())?;
    ids.extend(later);
    site.all_succeed(&ids).await?;
    installed.upgrade().await?.success()?;
    ensure!(starts(&machine, "two") == 1, "{}", machine.log());

    for (first, part) in [
        ("exit 1", "does not start on this machine"),
        ("echo tidemill 0.0.9; exit 0", "0.0.9, which is older"),
        ("[ $1 = agent ] && exit 1", "the former one runs again"),
    ] {
        installed.offer(first)?;
        let failed = installed.upgrade().await?;
        ensure!(
            failed.code == 1 && failed.stdout.contains(part),
            "{failed}\n{}",
            machine.log()
        );
    }
    ensure!(starts(&machine, "two") == 2, "{}", machine.log());
    installed.offer("echo this is three")?;
    installed.upgrade().await?.success()?;
    ensure!(std::fs::read_dir(machine.file("programs"))?.count() == 1);

    // The new program stops like the old one, and stays after a restart.
    machine.signal(Signal::TERM)?;
    ensure!(machine.await_end().await?.success(), "{}", machine.log());
    machine.run()?;
    site.all_succeed(&site.order(6..7).await?).await?;
    ensure!(
        starts(&machine, "three") == 2 && orders(&api) == Vec::from_iter(0..7),
        "{}",
        machine.log()
    );
    machine.signal(Signal::TERM)?;
    machine.await_end().await?;

    // Only root can give the folder away.
    let folder = machine.file("");
    let give_to = |user| std::os::unix::fs::chown(&folder, Some(user), None);
    if give_to(7469).is_ok() {
        machine.run()?;
        machine.await_log("belongs to another user").await?;
        machine.signal(Signal::TERM)?;
        machine.await_end().await?;
        ensure!(starts(&machine, "three") == 2, "{}", machine.log());
        give_to(0)?;
    }

    for program in std::fs::read_dir(machine.file("programs"))? {
        std::fs::write(program?.path(), "damaged")?;
    }
    machine.run()?;
    site.all_succeed(&site.order(7..8).await?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_goes_back_if_only_the_former_program_could_run_code() -> Result<()> {
    let (api, _gate) = erp(true).await?;
    let installed = Installed::start(&api).await?;
    let (site, flags) = (&installed.site, ["--allow-upgrades", "--allow-code"]);
    let grpc = &site.cluster.node(1).grpc;
    let machine = site.join_with("warehouse", "pc", grpc, &flags).await?;
    // Without a folder for packages, no later program can run code.
    let packages = machine.file("python");
    std::fs::remove_dir_all(&packages)?;
    std::fs::write(packages, "")?;
    installed.offer("")?;
    let failed = installed.upgrade().await?;
    let has_returned = failed.stdout.contains("the former one runs again");
    ensure!(has_returned, "{failed}\n{}", machine.log());
    installed.upgrade().await?.success()?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn machine_refuses_an_upgrade_that_is_not_allowed_missing_or_too_large() -> Result<()> {
    let (api, _gate) = erp(true).await?;
    let installed = Installed::start(&api).await?;
    let (site, grpc) = (&installed.site, &installed.site.cluster.node(1).grpc);
    installed.offer("")?;
    let mut strict = site.join("warehouse", "strict", grpc).await?;
    let refused = installed.upgrade().await?;
    ensure!(
        refused.code == 1 && refused.stdout.contains("`upgrades = true`"),
        "{refused}"
    );
    ensure!(!strict.file("programs").exists());
    strict.signal(Signal::TERM)?;
    strict.await_end().await?;

    let _open = site
        .join_with("warehouse", "open", grpc, &["--allow-upgrades"])
        .await?;
    std::fs::File::create(&installed.program)?.set_len(MACHINE_PROGRAM_BYTES_MAX + 1)?;
    let refused = installed.upgrade().await?;
    ensure!(
        refused.stdout.contains("strict: absent") && refused.stdout.contains("has more than"),
        "{refused}"
    );
    let missing = site
        .cluster
        .cli()
        .run(&["agent", "upgrade", "warehouse", "other"])
        .await?;
    ensure!(missing.stderr.contains("warehouse/other"), "{missing}");
    site.all_succeed(&site.order(0..1).await?).await
}
