//! Builds the packages for operators, and checks what is in them: the Debian package, the files for Docker and the Helm
//! chart. They need `dpkg-deb` and Helm. `.ci/test.sh` fetches Helm, and leaves out the tests whose program is missing.

use std::{env, fs, io::ErrorKind, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tidemill_node::config::ClusterStart;
use tidemill_server::{Config, Overrides};
use tidemill_tests::{tidemill_binary, workspace::root};

/// Runs a program that must succeed, and returns its output.
fn run(command: &mut Command) -> Result<String> {
    let output = command.output();
    let output = output.with_context(|| format!("cannot run {command:?}"))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}:\n{text}{errors}");
    Ok(text)
}

fn load(file: &Path) -> Result<Config> {
    let config = Config::load(Some(file), &Overrides::default())?;
    // Without certificates, a node refuses ports that others can reach.
    config.refuse_open_ports()?;
    Ok(config)
}

#[test]
fn debian_package_has_everything_that_a_node_needs() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut build = Command::new(root().join("cluster/package/build.sh"));
    let package = run(build.arg(tidemill_binary()?).arg(folder.path()))?;
    let all = folder.path().join("all");
    let mut extract = Command::new("dpkg-deb");
    run(extract.arg("--raw-extract").arg(package.trim()).arg(&all))?;

    let read = |file: &str| fs::read_to_string(all.join(file)).with_context(|| file.to_owned());
    let control = read("DEBIAN/control")?;
    ensure!(control.contains("\nDepends: libc6 (>= "), "{control}");
    for script in ["postinst", "prerm", "postrm"] {
        run(Command::new("sh")
            .arg("-n")
            .arg(all.join("DEBIAN").join(script)))?;
    }
    let conffiles = read("DEBIAN/conffiles")?;
    for file in conffiles.lines() {
        read(file.trim_start_matches('/'))?;
    }
    let config = load(&all.join("usr/share/tidemill/node.toml"))?;
    ensure!(config.data_dir == Path::new("/var/lib/tidemill"));
    for file in [
        "usr/share/man/man1/tidemill.1.gz",
        "usr/share/doc/tidemill/operations.md",
    ] {
        ensure!(all.join(file).is_file(), "{file} is missing");
    }

    let unit = read("usr/lib/systemd/system/tidemill.service")?;
    let start = "ExecStart=/usr/bin/tidemill server --config /etc/tidemill/node.toml\n";
    ensure!(unit.contains(start) && unit.starts_with("[Unit]"), "{unit}");
    // Node.js would not start.
    ensure!(!unit.contains("\nMemoryDenyWriteExecute=yes"), "{unit}");
    // The node could change its own configuration.
    ensure!(!unit.contains("\nConfigurationDirectory="), "{unit}");
    // systemd also checks that the program exists.
    let program = all.join("usr/bin/tidemill").display().to_string();
    let file = folder.path().join("tidemill.service");
    fs::write(&file, unit.replace("/usr/bin/tidemill", &program))?;
    let mut verify = Command::new("systemd-analyze");
    match verify.args(["verify", "--man=no"]).arg(&file).output() {
        Ok(output) => {
            let problems = String::from_utf8_lossy(&output.stderr);
            ensure!(!problems.contains("tidemill.service"), "{problems}");
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            println!("systemd-analyze is missing, so the settings of the unit were not checked");
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

#[test]
fn compose_can_write_the_configuration_into_its_containers() -> Result<()> {
    let text = fs::read_to_string(root().join("cluster/compose.yaml"))?;
    let is_inline = text.contains(" content: |");
    // Compose accepts such a file, but cannot create its containers: https://github.com/docker/compose/issues/12031
    ensure!(!(is_inline && text.contains("read_only: true")), "{text}");
    Ok(())
}

#[test]
fn image_does_not_run_the_node_as_process_1() -> Result<()> {
    let text = fs::read_to_string(root().join("cluster/Dockerfile"))?;
    let (_, image) = text.rsplit_once("\nFROM ").context("no second stage")?;
    let start = r#"ENTRYPOINT ["tini", "--", "tidemill"]"#;
    ensure!(image.lines().any(|line| line == start), "{image}");
    ensure!(image.contains(" tini "), "the image does not install tini");
    Ok(())
}

#[test]
fn image_is_built_without_the_keys_that_the_guide_creates() -> Result<()> {
    let ignored = fs::read_to_string(root().join("cluster/Dockerfile.dockerignore"))?;
    ensure!(ignored.lines().any(|line| line == "certs"), "{ignored}");
    Ok(())
}

/// Runs Helm on the chart.
fn helm(args: &[&str]) -> Result<String> {
    let program = env::var_os("TIDEMILL_HELM").filter(|path| !path.is_empty());
    let mut command = Command::new(program.unwrap_or_else(|| "helm".into()));
    run(command.args(args).arg(root().join("cluster/helm"))).context(
        "Helm failed; if it is missing, set TIDEMILL_HELM to the path that .ci/helm.sh prints",
    )
}

/// Returns the objects that the chart creates in the namespace `flows` for the release `orders`.
fn objects(settings: &[&str]) -> Result<Vec<Value>> {
    let usual = ["template", "orders", "--namespace", "flows"];
    let text = helm(&[&usual, settings].concat())?;
    let documents = text.split("\n---\n").map(yaml_serde::from_str::<Value>);
    let objects = documents.collect::<Result<Vec<_>, _>>()?;
    Ok(objects.into_iter().filter(Value::is_object).collect())
}

fn find<'a>(objects: &'a [Value], kind: &str) -> Result<&'a Value> {
    let mut found = objects.iter().filter(|object| object["kind"] == kind);
    found.next().with_context(|| format!("no {kind}"))
}

/// Returns the checked configurations of the pods 1 to 3.
fn configurations(objects: &[Value]) -> Result<Vec<Config>> {
    let folder = tempfile::tempdir()?;
    let texts = &find(objects, "ConfigMap")?["data"];
    let check = |pod: u64| {
        let name = format!("orders-{pod}.toml");
        let text = texts[&name].as_str().context("no configuration")?;
        let file = folder.path().join(name);
        fs::write(&file, text)?;
        load(&file)
    };
    (1..=3).map(check).collect()
}

#[test]
fn helm_chart_creates_a_cluster_of_three_nodes() -> Result<()> {
    helm(&["lint", "--strict"])?;
    let objects = objects(&[])?;
    let nodes = &find(&objects, "StatefulSet")?["spec"];
    ensure!(nodes["replicas"] == 3 && nodes["ordinals"]["start"] == 1);
    let container = &nodes["template"]["spec"]["containers"][0];
    // The versions of the chart must be raised together with that of the workspace.
    let image = concat!("tidemill:", env!("CARGO_PKG_VERSION"));
    ensure!(container["image"] == image, "{container}");
    ensure!(container["readinessProbe"]["httpGet"]["path"] == "/ready");
    ensure!(container["livenessProbe"]["httpGet"]["path"] == "/live");
    let budget = find(&objects, "PodDisruptionBudget")?;
    ensure!(budget["spec"]["maxUnavailable"] == 1);
    let named = objects.iter().any(|object| {
        object["metadata"]["name"] == nodes["serviceName"] && object["spec"]["clusterIP"] == "None"
    });
    ensure!(named, "the service that names the nodes is missing");

    for (config, id) in configurations(&objects)?.into_iter().zip(1..) {
        ensure!(config.node_id.0 == id && config.needs_token());
        let ClusterStart::Bootstrap(members) = config.cluster else {
            anyhow::bail!("node {id} does not know the others");
        };
        let peers: Vec<_> = members.into_iter().map(|member| member.peer).collect();
        let expected = [1, 2, 3].map(|pod| format!("orders-{pod}.orders-nodes.flows.svc:7470"));
        ensure!(peers == expected, "{peers:?}");
    }
    Ok(())
}

#[test]
fn helm_chart_uses_its_settings_and_rejects_unknown_ones() -> Result<()> {
    let settings = [
        "--set=nodeIds={1,4,3}",
        "--set=networkPolicy=true",
        "--set=terminationGracePeriodSeconds=80",
        "--set=imagePullSecrets[0].name=registry",
        "--set=nodeSelector.disk=nvme",
        "--set=tolerations[0].key=dedicated",
        "--set=hosts={flows.example.com}",
        "--set-string=config=[limits]\nretention = \"2d\"",
    ];
    let objects = objects(&settings)?;
    find(&objects, "NetworkPolicy")?;
    let pod = &find(&objects, "StatefulSet")?["spec"]["template"]["spec"];
    ensure!(pod["terminationGracePeriodSeconds"] == 80);
    ensure!(pod["imagePullSecrets"][0]["name"] == "registry", "{pod}");
    ensure!(pod["nodeSelector"]["disk"] == "nvme", "{pod}");
    ensure!(pod["tolerations"][0]["key"] == "dedicated", "{pod}");
    let configurations = configurations(&objects)?;
    let ids: Vec<_> = configurations.iter().map(|c| c.node_id.0).collect();
    ensure!(ids == [1, 4, 3], "{ids:?}");
    for config in configurations {
        ensure!(config.retention.as_secs() == 2 * 24 * 60 * 60);
        ensure!(
            config
                .http_hosts
                .last()
                .is_some_and(|host| host == "flows.example.com")
        );
    }
    let error = helm(&["template", "orders", "--set=nodes=5"]).expect_err("`nodes` is no setting");
    ensure!(format!("{error:#}").contains("nodes"), "{error:#}");
    Ok(())
}

#[test]
fn helm_chart_adds_keys_to_its_own_sections() -> Result<()> {
    let config = "--set-string=config=[listen] # ours\n\
        public_url = \"https://flows.example.com\"\n\n\
        webhook_host = \"hooks.example.com\"\n\
        [limits]\nretention = \"2d\"\n\
        [access]\nrequired = true";
    for config in configurations(&objects(&[config])?)? {
        ensure!(config.public_url.is_some() && config.http.port() == 7480);
        ensure!(config.webhook_host.as_deref() == Some("hooks.example.com"));
        ensure!(config.retention.as_secs() == 2 * 24 * 60 * 60);
    }
    Ok(())
}

#[test]
fn helm_chart_has_no_name_that_the_guide_omits_for_a_new_node() -> Result<()> {
    let guide = fs::read_to_string(root().join("docs/operations.md"))?;
    let mut spans = guide.split('`');
    let command = spans.find(|span| span.starts_with("tidemill cert node 4 --host tidemill-2."));
    let command = command.context("the guide has no such command")?;
    let command = command.replace("tidemill", "orders");
    let command = command.replace("default", "flows");
    for host in &configurations(&objects(&[])?)?[1].http_hosts {
        let is_named = command.split(' ').any(|word| word == host.as_str());
        ensure!(is_named, "the certificate would lack {host}");
    }
    Ok(())
}

#[test]
fn helm_chart_gives_each_pod_only_its_own_private_key() -> Result<()> {
    let config = "--set-string=config=# /etc/tidemill/secret/crm /etc/tidemill/secret/ca.pem";
    let objects = objects(&["--set=nodeIds={1,4,3}", config])?;
    let pod = &find(&objects, "StatefulSet")?["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    let mounts = container["volumeMounts"].as_array().context("no mounts")?;
    for mount in mounts {
        let is_own = mount["subPathExpr"] == "$(POD_NAME).pem";
        // Kubernetes would not update a renewed certificate in a mount with a subpath.
        ensure!(is_own == (mount["name"] == "keys"), "{mount}");
    }
    let variable = json!({"name": "TIDEMILL_TLS_KEY", "value": mounts[3]["mountPath"]});
    let variables = container["env"].as_array().context("no variables")?;
    ensure!(variables.contains(&variable), "{container}");
    let key = json!({"key": "node-4-key.pem", "path": "orders-2.pem"});
    ensure!(pod["volumes"][2]["secret"]["items"][1] == key, "{pod}");

    let item = |name: &str| json!({"key": name, "path": name});
    let required = &pod["volumes"][1]["projected"]["sources"][0]["secret"];
    let names = "ca.pem secrets.key node-1.pem node-4.pem node-3.pem";
    let expected: Value = names.split(' ').map(item).collect();
    ensure!(required["items"] == expected, "{required}");
    let optional = &pod["volumes"][1]["projected"]["sources"][1]["secret"];
    let expected = json!([item("first-admin-token"), item("crm")]);
    ensure!(optional["items"] == expected, "{optional}");
    ensure!(optional["optional"] == true, "{optional}");
    Ok(())
}

#[test]
fn helm_chart_can_give_code_its_own_file_system() -> Result<()> {
    let usual = objects(&[])?;
    let usual = &find(&usual, "StatefulSet")?["spec"];
    ensure!(usual["template"]["spec"]["volumes"][3].is_null());

    let objects = objects(&["--set=storage.codeSize=10Gi,storage.className=fast"])?;
    let nodes = &find(&objects, "StatefulSet")?["spec"];
    let pod = &nodes["template"]["spec"];
    let volume = &pod["volumes"][3];
    let claim = &volume["ephemeral"]["volumeClaimTemplate"]["spec"];
    ensure!(claim["resources"]["requests"]["storage"] == "10Gi", "{pod}");
    ensure!(claim["storageClassName"] == "fast", "{claim}");
    let folder = configurations(&objects)?[0].data_dir.join("python");
    let mount = json!({"name": volume["name"], "mountPath": folder});
    ensure!(pod["containers"][0]["volumeMounts"][4] == mount, "{pod}");
    // Kubernetes would reject an upgrade that adds a template.
    ensure!(nodes["volumeClaimTemplates"][1].is_null(), "{nodes}");
    Ok(())
}
