//! Limits, places and the sandbox.

use tokio::net::TcpListener;

use super::*;

/// Counts the processes whose command line contains this path.
fn processes(path: &std::path::Path) -> usize {
    let path = path.to_string_lossy();
    let entries = fs::read_dir("/proc").expect("Linux has it").flatten();
    let lines = entries.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    lines
        .filter(|line| String::from_utf8_lossy(line).contains(&*path))
        .count()
}

#[tokio::test]
async fn crash_fails_only_its_own_step() {
    let site = Site::new(&[
        ("exit", "console.log('bye'); process.exit(3);"),
        ("throw", "setTimeout(() => { throw new Error('late'); });"),
        (
            "heap",
            "for (const all = []; ; ) all.push(new Array(1e5).fill(0.5));",
        ),
        (
            "buffers",
            "const all = [1, 2, 3].map(() => Buffer.alloc(1e8, 1)); await new Promise(() => setInterval(() => all, 1e6));",
        ),
        (
            "forge",
            "require('fs').writeSync(0, Buffer.from([255, 255, 255, 255]));",
        ),
        ("good", "return {data: 1};"),
    ]);
    let host = site
        .host_with(Options {
            memory_mib: 96,
            ..site.options()
        })
        .await;
    for (function, code) in [
        ("exit", "COMPONENT_CRASHED"),
        ("throw", "COMPONENT_ERROR"),
        ("heap", "COMPONENT_OUT_OF_MEMORY"),
        ("buffers", "COMPONENT_OUT_OF_MEMORY"),
        ("forge", "COMPONENT_LIMIT"),
    ] {
        let result = run(&host, function, json!({})).await;
        assert_eq!(result["error"]["code"], code, "{function}: {result}");
    }
    assert_eq!(data(&run(&host, "good", json!({})).await), json!([1]));
}

#[tokio::test]
async fn component_that_writes_to_a_nearly_full_disk_is_killed() {
    let write = "require('fs').writeFileSync(process.env.TMPDIR + '/a', require('crypto').randomBytes(20 << 20)); for (;;);";
    let site = Site::new(&[("write", write), ("good", "return {data: 1};")]);
    let host = site
        .host_with(Options {
            keep_free: u64::MAX,
            ..site.options()
        })
        .await;
    let result = run(&host, "write", json!({})).await;
    assert_eq!(result["error"]["code"], "COMPONENT_LIMIT", "{result}");
    assert_eq!(data(&run(&host, "good", json!({})).await), json!([1]));
}

#[tokio::test]
async fn endless_loop_is_killed_at_the_time_limit() {
    let site = Site::new(&[("f", "for (;;);")]);
    let host = site
        .host_with(Options {
            time_limit: Duration::from_millis(700),
            ..site.options()
        })
        .await;
    assert_eq!(
        run(&host, "f", json!({})).await["error"]["code"],
        "COMPONENT_TIMEOUT"
    );
    host.close().await;
    assert_eq!(processes(site.0.path()), 0);
}

#[tokio::test]
async fn idle_process_ends_with_its_children_and_its_files() {
    let body = "require('fs').writeFileSync(require('os').tmpdir() + '/file', 'x');
        require('child_process').spawn('sleep', ['1000'], {argv0: __dirname, detached: true, stdio: 'ignore'}).unref();
        return {data: 1};";
    let site = Site::new(&[("f", body)]);
    let host = site
        .host_with(Options {
            idle: Duration::from_millis(200),
            ..site.options()
        })
        .await;
    assert_eq!(data(&run(&host, "f", json!({})).await), json!([1]));
    until("the processes end", || processes(site.0.path()) == 0).await;
    let files = || {
        fs::read_dir(site.path("host/work"))
            .expect("it exists")
            .count()
    };
    until("the files are deleted", || files() == 0).await;
}

#[tokio::test]
async fn component_gets_no_variables_and_no_files_of_the_worker() {
    let body = "const fs = require('fs'); const refused = (use) => { try { use(); } catch (error) { return error.code; } };
        return {data: [Object.keys(process.env).filter((name) => name.startsWith('CARGO')),
            ...['../../host/token', '../b/component.json', `/proc/${cfg.host}/environ`].map((file) => refused(() => fs.readFileSync(file))),
            refused(() => fs.writeFileSync('component.json', '')), refused(() => require('above'))]};";
    let site = Site::new(&[("f", body)]);
    site.add("b", &[]);
    site.write("host/token", "secret");
    site.write("node_modules/above/index.js", "");
    assert!(std::env::var_os("CARGO_MANIFEST_DIR").is_some());
    let result = run(
        &site.host().await,
        "f",
        json!({ "fields": { "host": std::process::id() } }),
    )
    .await;
    assert_eq!(
        data(&result),
        json!([[
            [],
            "EACCES",
            "EACCES",
            "EACCES",
            "EACCES",
            "MODULE_NOT_FOUND"
        ]])
    );
    let inside = Options {
        folder: site.path("all/a/data"),
        ..site.options()
    };
    assert!(
        Host::new(find(&[site.path("all")]).expect("found"), inside)
            .await
            .is_err()
    );
}

#[tokio::test]
async fn slow_component_leaves_a_place_for_others_and_waiting_steps_are_given_back() {
    let body = "await new Promise((end) => require('net').connect(cfg.port, '127.0.0.1').resume().on('close', end)); return {data: 1};";
    let site = Site::new(&[("slow", body)]);
    site.add("b", &[("fast", "return {data: 2};")]);
    let host = site.host().await;
    let gate = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let fields = json!({ "port": gate.local_addr().expect("an address").port() });
    let slow = ["1", "2", "3", "4", "5"].map(|flow| {
        let mut task = task("a", "slow", flow);
        task.fields = fields.to_string().into();
        tokio::spawn(complete(Arc::clone(&host), task))
    });
    let mut held = Vec::new();
    for _ in 0..3 {
        held.push(gate.accept().await.expect("a step that runs"));
    }
    let fast = tokio::time::timeout(
        PATIENCE,
        complete(Arc::clone(&host), task("b", "fast", "6")),
    );
    assert_eq!(first(&fast.await.expect("a free place")), 2);
    host.leave();
    until("two steps are given back", || {
        slow.iter().filter(|step| step.is_finished()).count() == 2
    })
    .await;
    drop(held);
    let mut successes = 0;
    for step in slow {
        successes += usize::from(matches!(
            step.await.expect("no panic").outcome,
            Some(Outcome::Success(_))
        ));
    }
    assert_eq!(successes, 3);
}

#[tokio::test]
async fn slow_flows_in_staging_leave_a_place_for_production_of_the_same_component() {
    let body = "await new Promise((end) => require('net').connect(cfg.port, '127.0.0.1').resume().on('close', end)); return {data: 1};";
    let site = Site::new(&[("slow", body), ("fast", "return {data: 2};")]);
    site.add("b", &[("slow", body)]);
    let host = site.host().await;
    let gate = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let fields = json!({ "port": gate.local_addr().expect("an address").port() });
    let flows = [("a", "1"), ("a", "2"), ("a", "3"), ("b", "4"), ("b", "5")];
    let slow = flows.map(|(component, flow)| {
        let mut task = task(component, "slow", flow);
        task.environment = "staging".to_owned();
        task.fields = fields.to_string().into();
        tokio::spawn(complete(Arc::clone(&host), task))
    });
    let mut held = Vec::new();
    for _ in 0..2 {
        held.push(gate.accept().await.expect("a step that runs"));
    }
    let fast = tokio::time::timeout(
        PATIENCE,
        complete(Arc::clone(&host), task("a", "fast", "6")),
    );
    assert_eq!(first(&fast.await.expect("a free place")), 2);
    host.leave();
    until("three steps are given back", || {
        slow.iter().filter(|step| step.is_finished()).count() == 3
    })
    .await;
    drop(held);
    for step in slow {
        step.await.expect("no panic");
    }
}

#[tokio::test]
async fn trial_leaves_nothing_in_the_process_of_the_active_version() {
    let site = Site::new(&[(
        "f",
        "return {data: globalThis.runs = (globalThis.runs ?? 0) + 1};",
    )]);
    let host = site.host().await;
    for (flow_version, runs) in [(1, 1), (0, 1), (1, 2)] {
        let task = Task {
            flow_version,
            ..task("a", "f", "one")
        };
        assert_eq!(first(&complete(Arc::clone(&host), task).await), runs);
    }
}

#[tokio::test]
async fn trial_does_not_use_the_fields_of_an_earlier_draft() {
    let site = Site::new(&[("f", "return {data: globalThis.url ??= cfg.url};")]);
    let host = site.host().await;
    for url in ["live", "sandbox"] {
        let result = run(&host, "f", json!({ "fields": { "url": url } })).await;
        assert_eq!(data(&result), json!([url]));
    }
}

#[tokio::test]
async fn idle_process_makes_room_for_another_flow() {
    let site = Site::new(&[("f", "return {data: process.pid};")]);
    let host = site
        .host_with(Options {
            processes: 1,
            ..site.options()
        })
        .await;
    let id = first(&complete(Arc::clone(&host), task("a", "f", "one")).await);
    first(&complete(Arc::clone(&host), task("a", "f", "two")).await);
    let process = PathBuf::from(format!("/proc/{id}"));
    // The process would not be idle for long enough within this time.
    let ended = until("the first process ends", || !process.exists());
    tokio::time::timeout(PATIENCE / 2, ended)
        .await
        .expect("it has made room");
}
