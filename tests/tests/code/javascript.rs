//! JavaScript on a real node. The tests need Node.js 26 or later, and npm.

use std::{env, os::unix::fs::symlink};

use tidemill_tests::npm::Registry;

use super::*;

const SIGNUP: &str = r#"// /// script
// dependencies = ["tide-tiny@^1"]
// [tool.tidemill]
// memory = "256MiB"
// ///
import { WORD } from 'tide-tiny'

export default async function (request, settings) {
  console.log('hello', request.name, WORD)
  if (request.name === 'nobody') throw new Error('rejected by ' + settings.token)
  for (const all = []; request.name === 'greedy'; ) all.push(new Array(1 << 17).fill(1))
  settings.count = (settings.count ?? 0) + 1
  return { statusCode: 201, headers: { 'X-Region': settings.region }, body: { count: settings.count } }
}
"#;

/// Returns a folder for `PATH` that contains only this program.
fn only(program: &str, question: [&str; 2]) -> Result<TempDir> {
    let folder = tempfile::tempdir()?;
    let real = std::process::Command::new(program)
        .args(question)
        .output()?
        .stdout;
    symlink(str::from_utf8(&real)?.trim(), folder.path().join(program))?;
    Ok(folder)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn javascript_with_a_package_becomes_an_address_on_a_node_without_python() -> Result<()> {
    let (registry, path) = (
        Registry::start().await?,
        only("node", ["-p", "process.execPath"])?,
    );
    let story = Story::start_with(vec![
        ("PATH", path.path().display().to_string()),
        ("npm_config_registry", registry.url.clone()),
    ])
    .await?;
    let workers = story.run(&["worker", "list"]).await?;
    ensure!(workers.stdout.contains("(Node.js "), "{workers}");

    let file = story.file("signup.js", SIGNUP)?;
    let settings = story.file("settings.toml", "region = 'eu'")?;
    let pushed = story
        .json(&["code", "push", &file, "--settings", &settings])
        .await?;
    ensure!(
        pushed["packages"] == json!(["tide-tiny@1.0.0"]) && pushed["node"].is_string(),
        "{pushed}"
    );
    let lock = fs::read_to_string(format!("{file}.lock"))?;
    ensure!(
        lock.contains("sha512-") && !lock.contains("127.0.0.1"),
        "{lock}"
    );
    for count in [1, 2] {
        ensure!(story.counted().await? == (count, "eu".to_owned()));
    }

    story
        .run(&["code", "settings", "signup", "--secret", "token"])
        .await?
        .success()?;
    for name in ["nobody", "greedy"] {
        ensure!(story.sign_up(name).await?.status == 500);
    }
    let logs = story.run(&["code", "logs", "signup"]).await?;
    for text in [
        "hello ada tiny",
        "Error: rejected by ***",
        "(signup.js:10:",
        "the run needed more than its `memory`",
        "MiB, Node.js ",
    ] {
        ensure!(logs.stdout.contains(text), "{text}: {logs}");
    }
    ensure!(!logs.stdout.to_lowercase().contains("python"), "{logs}");
    let executions = story
        .json(&["execution", "list", "signup"])
        .await?
        .to_string();
    for code in ["JAVASCRIPT_EXCEPTION", "JAVASCRIPT_MEMORY"] {
        ensure!(executions.contains(code), "{code}: {executions}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn javascript_is_refused_by_a_node_without_node_js() -> Result<()> {
    let path = only("python3", ["-c", "import sys; print(sys.executable)"])?;
    let mut story = Story::start_with(vec![("PATH", path.path().display().to_string())]).await?;
    // The author has it.
    story.variables = vec![("PATH", env::var("PATH")?)];
    let file = story.file("ticks.js", "export default (settings) => null")?;
    let refused = story.run(&["code", "push", &file]).await?;
    ensure!(
        refused.code == 1
            && refused
                .stderr
                .contains("there is no Node.js on this machine"),
        "{refused}"
    );
    story
        .json(&["code", "push", &story.file("ticks.py", TICKS)?])
        .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn javascript_gets_no_package_from_an_address_or_with_another_hash() -> Result<()> {
    let (registry, folder) = (Registry::start().await?, tempfile::tempdir()?);
    let cli = tidemill_tests::Cli::new(
        tidemill_tests::tidemill_binary()?,
        vec!["127.0.0.1:1".into()],
    );
    let run = async |source: &str, machine: &str| {
        let file = folder.path().join("signup.js");
        fs::write(&file, source)?;
        let mut command = cli.command(&["run", &file.display().to_string(), "region=eu"]);
        command.env("XDG_CACHE_HOME", folder.path().join(machine));
        let output = command
            .env("npm_config_registry", &registry.url)
            // Otherwise, npm waits for over two minutes before it gives up on a forged package.
            .env("npm_config_fetch_retries", "0")
            .output()
            .await?;
        anyhow::Ok(String::from_utf8(output.stderr)?)
    };
    for package in ["tide-far@", "tide-git@"] {
        let refused = run(&SIGNUP.replace("tide-tiny@", package), "first").await?;
        ensure!(
            refused.contains("only packages of the registry"),
            "{refused}"
        );
    }
    let honest = run(SIGNUP, "first").await?;
    ensure!(honest.contains("Answered 201"), "{honest}");
    registry.forge();
    let forged = run(SIGNUP, "second").await?;
    ensure!(
        forged.contains("JAVASCRIPT_ENVIRONMENT") && forged.contains("EINTEGRITY"),
        "{forged}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn javascript_repeats_no_step_after_a_sleep_or_a_retry() -> Result<()> {
    let story = Story::start().await?;
    let source = "export default async function (request, settings, ctx) {
        const first = await ctx.step('draw', () => (console.log('drawn'), Math.random()))
        await ctx.sleep('pause', { ms: 10 })
        const flaky = () => Promise.reject(new Error('busy'))
        const last = await ctx.retry({ attempts: 2, delay: { ms: 10 } }).step('call', flaky).catch((error) => error.message)
        return [last, first === (await ctx.step('draw', () => -1)) ? 'the same name' : 'another name']
    }";
    story
        .json(&["code", "push", &story.file("signup.mjs", source)?])
        .await?;
    let answer = story.sign_up("ada").await?;
    ensure!(
        answer.json() == json!(["busy", "another name"]),
        "{answer:?}"
    );
    let logs = story.run(&["code", "logs", "signup"]).await?;
    for text in ["drawn", "try 1 of 2 has failed"] {
        ensure!(logs.stdout.matches(text).count() == 1, "{text}: {logs}");
    }
    Ok(())
}
