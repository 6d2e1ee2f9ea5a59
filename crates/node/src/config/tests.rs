use tidemill_types::NodeId;

use super::*;

const MINIMAL: &str = "cluster_name = \"c\"\nnode_id = 1\n";

fn parse(text: &str) -> Result<Config, ConfigError> {
    Config::parse(text, "node.toml", &Overrides::default())
}

fn problems(text: &str) -> Vec<String> {
    match parse(text) {
        Err(ConfigError::Problems(problems)) => problems,
        other => panic!("expected problems, got {other:?}"),
    }
}

fn variables<const N: usize>(variables: [(&str, &str); N]) -> Overrides {
    let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
    Overrides::from_variables(variables.map(owned))
}

#[test]
fn documented_file_is_valid_and_shows_the_defaults() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cluster/node.toml");
    let config = Config::load(Some(&path), &Overrides::default()).expect("cluster/node.toml");
    assert_eq!(config.cluster_name, "orders");
    assert_eq!(config.partitions, 3);
    let ClusterStart::Bootstrap(members) = &config.cluster else {
        panic!("expected a bootstrap list");
    };
    assert_eq!(members.len(), 3);
    // By its own comments, the optional part of the file shows the defaults.
    let defaults = parse(MINIMAL).expect("defaults");
    assert_eq!(config.heartbeat, defaults.heartbeat);
    assert_eq!(config.election_min, defaults.election_min);
    assert_eq!(config.election_max, defaults.election_max);
    assert_eq!(config.log_level, defaults.log_level);
}

#[test]
fn documented_file_has_every_option_with_its_default() {
    let text = include_str!("../../../../cluster/node.toml");
    let (mut section, mut are_defaults) = (String::new(), false);
    let mut documented = BTreeMap::new();
    for line in text.lines() {
        are_defaults |= line.contains("The values are the defaults");
        let is_active = !line.starts_with('#');
        let line = line.trim_start_matches("# ");
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            section = format!("{}.", name.0);
        }
        let Ok(table) = line.parse::<toml::Table>() else {
            continue;
        };
        for (key, value) in table {
            let value = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            let is_default = is_active && are_defaults;
            documented.insert(format!("{section}{key}"), is_default.then_some(value));
        }
    }
    for option in options() {
        let value = documented.get(option.key);
        let value = value.unwrap_or_else(|| panic!("{} is not in cluster/node.toml", option.key));
        if let Some(value) = value {
            assert_eq!(value, option.default, "{}", option.key);
        }
    }
}

#[test]
fn endless_file_is_rejected() {
    let endless = Config::load(Some(Path::new("/dev/zero")), &Overrides::default());
    let error = endless.expect_err("no configuration").to_string();
    assert!(error.contains("has more than 1048576 bytes"), "{error}");
}

#[test]
fn missing_options_have_their_defaults() {
    let config = parse(MINIMAL).expect("allowed");
    assert_eq!(config.grpc.to_string(), "127.0.0.1:7450");
    assert_eq!(config.reserve_bytes, 256 << 20);
    assert_eq!(config.message_bytes_max, 4 << 20);
    assert_eq!(config.drain_deadline, Duration::from_secs(30));
    assert!(!config.partitions_chosen);
    assert_eq!(config.cluster, ClusterStart::Alone);
}

#[test]
fn every_decider_has_a_random_secret_for_the_journal() {
    let config = parse(MINIMAL).expect("allowed");
    let (catalog, partition) = (config.catalog(), config.partition());
    let seeds = [
        catalog.journal_salts.0,
        partition.journal_salts.0,
        config.partition().journal_salts.0,
        [0; 32],
    ];
    for (index, seed) in seeds.iter().enumerate() {
        assert!(!seeds[..index].contains(seed), "{index}");
    }
}

#[test]
fn default_of_a_command_gives_way_to_a_variable() {
    let level = |variable: Option<&str>| {
        let mut overrides = variables([("TIDEMILL_LOG_LEVEL", variable.unwrap_or_default())]);
        overrides.set_default("log.level", "warn");
        let config = Config::parse(MINIMAL, "node.toml", &overrides);
        config.expect("allowed").log_level
    };
    assert_eq!(level(None), "warn");
    assert_eq!(level(Some("debug")), "debug");
}

#[test]
fn unknown_log_level_in_a_variable_is_rejected_with_its_name() {
    let overrides = variables([("TIDEMILL_LOG_LEVEL", "verbose")]);
    let error = Config::parse(MINIMAL, "", &overrides).expect_err("no level");
    let error = error.to_string();
    assert!(
        error.contains("log.level (from TIDEMILL_LOG_LEVEL): \"verbose\" is not allowed"),
        "{error}"
    );
}

#[test]
fn misspelled_variable_is_rejected_with_the_right_one() {
    for (name, meant) in [
        ("TIDEMILL_RAFT_HEARTBEET", "TIDEMILL_RAFT_HEARTBEAT"),
        ("TIDEMILL_SECRET_KEY", "TIDEMILL_SECRETS_KEY"),
        ("TIDEMILL_LISTEN_GRPC", "TIDEMILL_GRPC"),
        ("TIDEMILL_log_level", "TIDEMILL_LOG_LEVEL"),
    ] {
        let rejected = Config::parse(MINIMAL, "", &variables([(name, "x")]));
        let problem = format!("{name}: unknown variable; did you mean {meant}?");
        assert_eq!(rejected, Err(ConfigError::Problems(vec![problem])));
        assert!(Config::parse(MINIMAL, "", &variables([(name, "")])).is_ok());
    }
}

#[test]
fn node_starts_with_variables_of_other_programs_and_names_them() {
    let others = [
        // Tools of this repository.
        "TIDEMILL_BIN",
        "TIDEMILL_CACHE",
        "TIDEMILL_CLUSTER_DIR",
        "TIDEMILL_CLUSTER_PORT",
        "TIDEMILL_HELM",
        "TIDEMILL_LOADTEST",
        "TIDEMILL_READY_SECONDS",
        "TIDEMILL_TEST_LEVEL_MAX",
        // Kubernetes, for services named `tidemill` and `tidemill-http`.
        "TIDEMILL_PORT",
        "TIDEMILL_SERVICE_HOST",
        "TIDEMILL_HTTP_PORT",
        // A webhook with `secretEnv`.
        "TIDEMILL_WEBHOOK_SECRET",
    ];
    let config = Config::parse(MINIMAL, "", &variables(others.map(|name| (name, "x"))));
    let config = config.expect("allowed");
    assert_eq!(config.unknown_variables, others);
    let shown = config.to_string();
    assert!(
        shown.contains("# the variable TIDEMILL_BIN sets no option\n"),
        "{shown}"
    );
    // The command line uses the same environment.
    let client = variables([("TIDEMILL_ENDPOINT", "x"), ("TIDEMILL_CONFIG", "x")]);
    assert_eq!(client, Overrides::default());
}

#[test]
fn each_invalid_value_is_reported_with_its_key() {
    for (text, want) in [
        ("", "cluster_name: is missing"),
        ("", "node_id: is missing"),
        (
            "cluster_nam = \"c\"",
            "cluster_nam: unknown key; did you mean \"cluster_name\"?",
        ),
        (
            "[raft]\nheartbeet = \"1s\"",
            "raft.heartbeet: unknown key; did you mean \"raft.heartbeat\"?",
        ),
        (
            "heartbeat = \"1s\"",
            "heartbeat: unknown key; did you mean \"raft.heartbeat\"?",
        ),
        ("[strange]\nthing = 1", "strange.thing: unknown key"),
        ("[strange]", "strange: unknown key"),
        ("\"access.required\" = true", "write it without quotes"),
        ("[\"access.single_sign_on\"]", "write it without quotes"),
        ("node_id = 0", "node_id: \"0\" is not allowed: 1 or more"),
        (
            "node_id = -1",
            "node_id: \"-1\" is not allowed: a whole number",
        ),
        (
            "node_id = [1]",
            "node_id: array where one value is expected",
        ),
        (
            "partitions = 0",
            "partitions: \"0\" is not allowed: 1 to 1,024",
        ),
        ("partitions = 70000", "partitions: \"70000\" is not allowed"),
        (
            "[listen]\nhttp_hosts = \"a.example, b.example:80\"",
            "listen.http_hosts: \"a.example, b.example:80\" is not allowed: must be names",
        ),
        (
            "[listen]\ntrusted_proxies = \"10.0.0.0/8, all\"",
            "listen.trusted_proxies: \"10.0.0.0/8, all\" is not allowed: \"all\" is not a network: write it like",
        ),
        (
            "[listen]\nproxy_protocol = true",
            "listen.proxy_protocol: needs the networks",
        ),
        (
            "[listen]\nwebhook_host = \"a.example\"\npublic_url = \"https://A.example\"",
            "listen.webhook_host: must be a name of its own",
        ),
        (
            "[listen]\npublic_url = \"https://a.example/tidemill\"",
            "listen.public_url: \"https://a.example/tidemill\" is not allowed: must be an address without a path",
        ),
        ("[storage]\nreserve = \"31MiB\"", "at least 32MiB"),
        ("[storage]\nstate_memory = \"2GiB\"", "at least 512MiB"),
        ("[raft]\nsnapshot_entries = 0", "raft.snapshot_entries:"),
        ("[raft]\nsnapshot_keep = 10000001", "raft.snapshot_keep:"),
        (
            "[listen]\ngrpc = \"localhost:1\"",
            "listen.grpc: \"localhost:1\" is not allowed: an IP address",
        ),
        (
            "[tls]\nca = \"ca.pem\"\nkey = \"key.pem\"",
            "tls: set ca, certificate and key",
        ),
        (
            "[access]\nsingle_sign_on = 5",
            "access.single_sign_on: must be a section",
        ),
        (
            "[access.single_sign_on]\nissuer = \"https://id.example.com\"\nclient_id = \"a\"\nclient_secret = \"0123456789abcdef\"",
            "listen.public_url: must be set",
        ),
        (
            "[raft]\nheartbeat = 100",
            "raft.heartbeat: \"100\" is not a duration",
        ),
        (
            "[raft]\nelection_min = \"100ms\"",
            "raft.election_min: is out of range",
        ),
        (
            "[storage]\nreserve = \"5\"",
            "storage.reserve: \"5\" is not a size",
        ),
        (
            "[limits]\nmessage = \"17MiB\"",
            "limits.message: \"17MiB\" is not allowed: 1KiB to 16MiB",
        ),
        ("[limits]\nretention = \"9999w\"", "limits.retention:"),
        (
            "[limits]\nledger_retention = \"9999w\"",
            "limits.ledger_retention:",
        ),
        (
            "[limits]\nflow_backlog = 0",
            "limits.flow_backlog: \"0\" is not allowed: 1 to 10,000,000",
        ),
        (
            "[limits]\nbacklog = 10000001",
            "limits.backlog: \"10000001\" is not allowed: 1 to 10,000,000",
        ),
        (
            "[limits]\nhttp_calls = 0",
            "limits.http_calls: \"0\" is not allowed: 1 to 10,000",
        ),
        ("[limits]\nhttp_pause = \"9w\"", "limits.http_pause:"),
        (
            "[drain]\ndeadline = \"2h\"",
            "drain.deadline: \"2h\" is not allowed: 1s to 1h",
        ),
        (
            "[drain]\nnotice = \"23s\"",
            "drain.notice: 23s is not allowed: at most 22s",
        ),
        (
            "[webhook]\nflow_rate = \"5\"",
            "webhook.flow_rate: \"5\" is not a rate",
        ),
        ("[webhook]\nsecrets = 5", "webhook.secrets: must be a table"),
        (
            "[webhook.secrets]\n\"a b\" = \"x\"",
            "webhook.secrets: \"a b\" is not a valid name",
        ),
        (
            "[webhook.secrets]\na = \" \"",
            "webhook.secrets: a: the secret is empty",
        ),
        (
            "[webhook.secrets]\na = { file = \"/nowhere/a\" }",
            "webhook.secrets: a: cannot read /nowhere/a",
        ),
        (
            "[webhook.secrets]\na = { fil = \"x\" }",
            "webhook.secrets: a: must be a string or",
        ),
        (
            "[log]\nformat = \"xml\"",
            "log.format: \"xml\" is not allowed: \"text\" or \"json\"",
        ),
        (
            "[log]\nlevel = \"verbos\"",
            "log.level: \"verbos\" is not allowed: \"verbos\" is no level: error, warn, info,",
        ),
        (
            "[telemetry]\notlp_endpoint = \"https://x\"",
            "telemetry.otlp_endpoint: \"https://x\" is not allowed: must begin with http",
        ),
        (
            "[cluster]\nbootstrap = []",
            "cluster.bootstrap: must have 1 to 64 members",
        ),
        (
            "[cluster]\nbootstrap = [{ id = 2, peer = \"a:1\", grpc = \"a:2\" }]",
            "this node (1) is not in the list",
        ),
        (
            "[cluster]\nbootstrap = [{ id = 1, peer = \"a\", grpc = \"a:2\" }]",
            "cluster.bootstrap[0]: peer must be host:port",
        ),
        (
            "[cluster]\nbootstrap = [{ id = 1, per = \"a:1\" }]",
            "cluster.bootstrap[0]: per: unknown key; did you mean \"peer\"?",
        ),
        (
            "[cluster]\nbootstrap = [{ id = 1, peer = \"a:1\", grpc = \"a:2\" }, { id = 1, peer = \"b:1\", grpc = \"b:2\" }]",
            "cluster.bootstrap[1]: the id or the peer address is in the list twice",
        ),
        (
            "[cluster]\njoin = \"a:1\"\nbootstrap = []",
            "cluster: set either bootstrap or join",
        ),
    ] {
        let base = if text.is_empty() || text.contains("cluster_nam ") {
            String::new()
        } else if text.starts_with("node_id") {
            "cluster_name = \"c\"\n".to_owned()
        } else {
            MINIMAL.to_owned()
        };
        let found = problems(&format!("{base}{text}"));
        assert!(
            found.iter().any(|problem| problem.contains(want)),
            "{text}: {found:?}"
        );
    }
}

#[test]
fn all_problems_are_reported_together() {
    let found = problems("partition = 1\n[log]\nformat = \"xml\"\n[raft]\nheartbeat = \"fast\"");
    assert_eq!(found.len(), 5, "{found:?}");
}

#[test]
fn file_that_is_not_toml_is_rejected_with_the_line() {
    let error = parse("cluster_name = \"c\"\nnode_id = = 1\n").expect_err("not TOML");
    assert!(
        error.to_string().contains("node.toml is not TOML: line 2"),
        "{error}"
    );
}

#[test]
fn empty_variable_cannot_bring_back_a_default_that_loses_data() {
    let overrides = variables([("TIDEMILL_LIMITS_RETENTION", "")]);
    let error = Config::parse(MINIMAL, "", &overrides).expect_err("it is empty");
    assert!(error.to_string().contains("is empty"), "{error}");
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let mut overrides = variables([
        ("TIDEMILL_NODE_ID", "2"),
        ("TIDEMILL_GRPC", "127.0.0.1:1111"),
        ("TIDEMILL_HTTP", ""),
    ]);
    overrides.set("listen.grpc", "127.0.0.1:2222");
    let config = Config::parse(MINIMAL, "", &overrides).expect("allowed");
    assert_eq!(config.node_id, NodeId(2));
    assert_eq!(config.grpc.port(), 2222);
    assert_eq!(config.http.port(), 7480, "an empty variable is ignored");
    overrides.set("listen.grpc", "x");
    let error = Config::parse(MINIMAL, "", &overrides).expect_err("not an address");
    assert!(
        error.to_string().contains("listen.grpc (from --grpc)"),
        "{error}"
    );
}

#[test]
fn ports_beyond_loopback_need_certificates_or_permission() {
    let files = "[tls]\nca = \"a\"\ncertificate = \"b\"\nkey = \"c\"";
    for (more, ports, is_open) in [
        ("", "", false),
        ("", "grpc = \"0.0.0.0:7450\"", true),
        ("", "peer = \"10.0.0.1:7470\"", true),
        ("", "http = \"[::1]:7480\"", false),
        ("insecure_no_auth = true", "grpc = \"0.0.0.0:7450\"", false),
        (files, "grpc = \"0.0.0.0:7450\"", false),
    ] {
        let text = format!("{MINIMAL}{more}\n[listen]\n{ports}");
        let refused = parse(&text).expect("allowed").refuse_open_ports();
        assert_eq!(refused.is_err(), is_open, "{text}");
    }
}

#[test]
fn access_control_needs_nodes_that_recognise_each_other() {
    let others = "[cluster]\njoin = \"10.0.0.1:7470\"\n";
    let with_key = format!("{others}[secrets]\nkey = \"{}\"\n", "ab".repeat(32));
    for (more, is_open) in [("", false), (others, true), (with_key.as_str(), false)] {
        for proxy in ["", "insecure_no_auth = true\n"] {
            let text = format!("{MINIMAL}{proxy}[access]\nrequired = true\n{more}");
            let refused = parse(&text).expect("allowed").refuse_open_ports();
            assert_eq!(refused.is_err(), is_open, "{text}");
        }
    }
}

#[test]
fn requests_need_tokens_with_certificates_or_when_required() {
    let files = "[tls]\nca = \"a\"\ncertificate = \"b\"\nkey = \"c\"";
    for (top, sections, needs_token) in [
        ("", "", false),
        ("", files, true),
        ("insecure_no_auth = true\n", files, false),
        ("", "[access]\nrequired = true", true),
        (
            "insecure_no_auth = true\n",
            "[access]\nrequired = true",
            true,
        ),
    ] {
        let text = format!("{MINIMAL}{top}{sections}");
        let config = parse(&text).expect("allowed");
        assert_eq!(config.needs_token(), needs_token, "{text}");
    }
}

#[test]
fn password_in_an_address_is_masked() {
    let text =
        format!("{MINIMAL}[telemetry]\notlp_endpoint = \"http://me@corp:pa55word@host:4317\"");
    let shown = parse(&text).expect("allowed").to_string();
    assert!(shown.contains("http://***@host:4317"), "{shown}");
    assert!(!shown.contains("pa55word"));
}

#[test]
fn command_for_the_key_is_masked() {
    let text = format!("{MINIMAL}[secrets]\nkey_command = \"TOKEN=pa55word vault read\"");
    let shown = parse(&text).expect("allowed").to_string();
    assert!(shown.contains("secrets.key_command = \"***\""), "{shown}");
}

#[test]
fn webhook_secrets_are_read_and_never_printed() {
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("secret");
    std::fs::write(&file, "of-the-file\n").expect("written");
    let text = format!(
        "{MINIMAL}[webhook.secrets]\norders = \"of-the-text\"\n\"a.b\" = {{ file = {file:?} }}\n"
    );
    let config = parse(&text).expect("allowed");
    let secret = |name: &str| config.webhook_secrets[name].expose();
    assert_eq!(
        (secret("orders"), secret("a.b")),
        ("of-the-text", "of-the-file")
    );
    let shown = format!("{config}\n{config:?}");
    assert!(
        shown.contains("webhook.secrets.\"orders\" = \"***\""),
        "{shown}"
    );
    assert!(!shown.contains("of-the-"), "{shown}");
}

#[test]
fn flows_read_only_the_variables_that_the_operator_allows() {
    let allows = |text: &str, variable| {
        let config = parse(&format!("{MINIMAL}{text}")).expect("allowed");
        config.allows_secret_env(variable)
    };
    let by_default = ["TIDEMILL_WEBHOOK_SECRET", "TIDEMILL_WEBHOOK_SECRET_ORDERS"];
    assert!(by_default.iter().all(|variable| allows("", variable)));
    for variable in [
        "",
        "PATH",
        "AWS_SECRET_ACCESS_KEY",
        "TIDEMILL_TOKEN",
        "TIDEMILL_SECRETS_KEY",
    ] {
        assert!(!allows("", variable), "{variable}");
    }
    let chosen = "\n[webhook]\nsecret_env = \"ORDERS_SECRET, HOOK_*\"\n";
    assert!(allows(chosen, "ORDERS_SECRET") && allows(chosen, "HOOK_CRM"));
    assert!(!allows(chosen, "ORDERS_SECRETS") && !allows(chosen, "TIDEMILL_WEBHOOK_SECRET"));
    assert!(!allows("\n[webhook]\nsecret_env = \"\"\n", "PATH"));
}

#[test]
fn printed_configuration_is_a_valid_file() {
    let config = parse(MINIMAL).expect("allowed");
    let shown = config.to_string();
    for option in options() {
        assert!(shown.contains(option.key), "{} is not printed", option.key);
    }
    let again = parse(&shown).expect("the printed text can be read");
    assert_eq!(
        Config {
            partitions_chosen: false,
            ..again
        },
        config
    );
}

#[test]
fn dev_configuration_needs_only_a_folder() {
    let config = Config::dev("/tmp/x");
    assert_eq!(config.partitions, 1);
    assert_eq!(config.data_dir, Path::new("/tmp/x"));
}

#[test]
fn missing_file_is_reported_with_its_path() {
    let error = Config::load(Some(Path::new("/nowhere/node.toml")), &Overrides::default());
    assert!(matches!(error, Err(ConfigError::File { file, .. }) if file == "/nowhere/node.toml"));
}

#[test]
fn allowed_folders_contain_nothing_of_the_node() {
    let program = std::env::current_exe().expect("a path");
    for (folder, is_valid) in [
        (program.to_str().expect("UTF-8"), false),
        ("/a", false),
        ("/a/data/log", false),
        ("/b", false),
        ("/a/database", true),
    ] {
        let config = Config {
            folders: vec![folder.into()],
            ..Config::dev("/a/data")
        };
        assert_eq!(
            config
                .check_folders(Some(Path::new("/b/node.toml")))
                .is_ok(),
            is_valid,
            "{folder}"
        );
    }
}

#[test]
fn allowed_folders_contain_no_archive_authority_or_components() {
    for (section, is_valid) in [
        ("[journal]\narchive = \"/share/journal\"", false),
        ("[journal]\narchive = \"s3://share/journal\"", true),
        ("[components]\nfolder = \"/share/components\"", false),
        (
            "[tls]\nca = '/share/a'\ncertificate = 'b'\nkey = 'c'",
            false,
        ),
    ] {
        let text = format!("{MINIMAL}[files]\nfolders = \"/share\"\n{section}");
        let checked = parse(&text).expect("allowed").check_folders(None);
        assert_eq!(checked.is_ok(), is_valid, "{section}");
    }
}

#[test]
fn allowed_folders_contain_no_file_with_a_secret() {
    let own = tempfile::tempdir().expect("a folder");
    let (path, folder) = (format!("{}/secret", own.path().display()), own.path());
    std::fs::write(&path, "secret").expect("written");
    let secrets = format!("[webhook.secrets]\nshop = {{ file = '{path}' }}");
    let text = format!("{MINIMAL}[files]\nfolders = {folder:?}\n{secrets}");
    let error = parse(&text).expect("allowed").check_folders(None);
    let error = error.expect_err("rejected").to_string();
    assert!(error.contains(&path), "{error}");
}
