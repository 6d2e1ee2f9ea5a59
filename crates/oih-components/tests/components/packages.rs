//! Installations with the real npm, from a server of the test.

use std::{
    process::Command,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use super::*;

/// Serves the package `outer`, which needs `inner` and has a script that fails. Returns its address, and counts requests.
async fn serve(site: &Site) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = format!("http://{}", listener.local_addr().expect("an address"));
    let needs = json!({ "inner": format!("{address}/inner.tgz") });
    for (name, needs) in [("outer", needs), ("inner", json!({}))] {
        let package = json!({ "name": name, "version": "1.0.0", "dependencies": needs, "engines": { "node": "<1" }, "scripts": { "install": "false" } });
        site.write("registry/package/package.json", &package.to_string());
        site.write(
            "registry/package/index.js",
            &format!("module.exports = '{name}';"),
        );
        let mut tar = Command::new("tar");
        tar.args(["czf", &format!("{name}.tgz"), "package"])
            .current_dir(site.path("registry"));
        assert!(tar.status().expect("tar is installed").success());
    }
    let (folder, requests) = (site.path("registry"), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n")
                && let Ok(byte) = client.read_u8().await
            {
                head.push(byte);
            }
            counted.fetch_add(1, Relaxed);
            let name = if head.starts_with(b"GET /outer") {
                "outer.tgz"
            } else {
                "inner.tgz"
            };
            // npm would retry a 503 for more than a minute.
            let (status, file) = match fs::read(folder.join(name)) {
                Ok(file) => ("200 OK", file),
                Err(_) => ("404 Not Found", Vec::new()),
            };
            let head = format!(
                "HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
                file.len()
            );
            let _ = client.write_all(&[head.as_bytes(), &file].concat()).await;
        }
    });
    (format!("{address}/outer.tgz"), requests)
}

#[tokio::test]
async fn packages_are_installed_once_without_scripts_and_again_by_our_lock() {
    // The component does not name `inner`.
    let site = Site::new(&[("f", "return {data: require('inner')};")]);
    let (outer, requests) = serve(&site).await;
    let package =
        json!({ "dependencies": { "outer": outer }, "devDependencies": { "none": "file:none" } });
    site.write("all/a/package.json", &package.to_string());
    site.write("all/a/package-lock.json", "damaged");
    let host = site.host().await;
    assert_eq!(requests.load(Relaxed), 0);
    let (one, two) = tokio::join!(run(&host, "f", json!({})), run(&host, "f", json!({})));
    assert_eq!(
        [data(&one), data(&two)],
        [json!(["inner"]), json!(["inner"])]
    );
    assert!(!site.path("all/a/node_modules").exists());

    let before = requests.load(Relaxed);
    assert_eq!(
        data(&run(&site.host().await, "f", json!({})).await),
        json!(["inner"])
    );
    assert_eq!(requests.load(Relaxed), before);

    // A second installation follows our lock, and leaves nothing behind if it fails.
    fs::remove_dir_all(site.path("host/packages")).expect("it exists");
    let lock = fs::read_dir(site.path("host/locks"))
        .expect("it exists")
        .flatten()
        .next();
    let lock = lock.expect("a lock").path();
    let text = fs::read_to_string(&lock).expect("readable");
    assert!(text.contains("node_modules/inner"), "{text}");
    fs::write(&lock, "damaged").expect("written");
    let error = &run(&site.host().await, "f", json!({})).await["error"];
    assert_eq!(error["code"], "COMPONENT_NOT_INSTALLED", "{error}");
    assert!(error["message"].to_string().contains("npm "), "{error}");
    assert!(!site.path("host/packages").exists());
    fs::write(&lock, text).expect("written");
    assert_eq!(
        data(&run(&site.host().await, "f", json!({})).await),
        json!(["inner"])
    );
}

#[tokio::test]
async fn damaged_packages_are_installed_again() {
    let site = Site::new(&[("f", "return {data: require('inner')};")]);
    let (outer, _) = serve(&site).await;
    let package = json!({ "dependencies": { "outer": outer } });
    site.write("all/a/package.json", &package.to_string());
    let first = run(&site.host().await, "f", json!({})).await;
    assert_eq!(data(&first), json!(["inner"]));
    let all = fs::read_dir(site.path("host/packages")).expect("it exists");
    let mut files = all
        .flatten()
        .map(|one| one.path().join("node_modules/inner/index.js"));
    let file = files.find(|file| file.exists()).expect("installed");
    let original = fs::read(&file).expect("read");
    fs::write(&file, "module.exports = 'innes';").expect("written");
    let host = site.host().await;
    let second = run(&host, "f", json!({})).await;
    assert_eq!(data(&second), json!(["inner"]));

    // Without a restart, only the hourly check can find the damage.
    fs::write(&file, "module.exports = 'innes';").expect("written");
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(2 * 60 * 60)).await;
    tokio::time::resume();
    let third = run(&host, "f", json!({})).await;
    assert_eq!(data(&third), json!(["inner"]));
    assert_eq!(fs::read(&file).expect("read"), original);
}

#[tokio::test]
async fn installation_is_not_kept_if_npm_skips_an_optional_package() {
    let site = Site::new(&[("f", "return {data: require('inner')};")]);
    let (outer, _) = serve(&site).await;
    let package = json!({ "optionalDependencies": { "inner": outer.replace("outer", "inner") } });
    site.write("all/a/package.json", &package.to_string());
    let (served, away) = (site.path("registry/inner.tgz"), site.path("registry/away"));
    // The first round has no lock yet, and the second one has the lock of the first.
    for _ in 0..2 {
        fs::rename(&served, &away).expect("moved");
        let error = &run(&site.host().await, "f", json!({})).await["error"];
        assert_eq!(error["code"], "COMPONENT_NOT_INSTALLED", "{error}");
        let message = error["message"].to_string();
        assert!(message.contains("optional package inner"), "{error}");
        assert!(!site.path("host/packages").exists());

        fs::rename(&away, &served).expect("moved");
        let result = run(&site.host().await, "f", json!({})).await;
        assert_eq!(data(&result), json!(["inner"]));
        fs::remove_dir_all(site.path("host/packages")).expect("it exists");
    }
}
