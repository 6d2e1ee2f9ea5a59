//! Starts a node: store, replica, membership, actors, ports.
//!
//! The order matters. The ports are opened first, so that a mistake in the configuration shows before anything is
//! written. The peer port serves requests before the node knows its partitions, because other nodes may be waiting for
//! it. Health checks and the cluster status are also available at once. All other requests get `UNAVAILABLE` until the
//! node is a member of its cluster.

pub(crate) mod copied;
mod levels;
mod membership;
mod needed_key;
pub(crate) mod restored;
mod space;
mod syncs;

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::Context as _;
use axum::http::HeaderValue;
use tidemill_access::{
    self as access, Access, Cookies, Proxies, admin, creation,
    secrets::{self, RootKeys, Secrets},
};
use tidemill_core::{Catalog, Partition};
use tidemill_gateway::{
    self as gateway, GatewayState, HttpCallers,
    calls::{Calls, OPEN_REQUEST_BYTES_MAX, Port},
    cluster_service::Cluster,
    health::Health,
    http::{self, Hosts, Monitor},
    late::LateRoutes,
    serve::{Answers, PublicPort, serve_grpc, serve_http},
};
use tidemill_http::Clients;
use tidemill_leader::{
    Faults,
    actor::{self, ActorOptions, DiskSpace, EffectSink, PartitionHandle, PartitionLog, Supervised},
    balance,
    route::Origin,
};
use tidemill_node::{
    clock::{self, ProcessClock},
    config::{ClusterStart, Config},
    engine::{Engine, spawn_until},
    files,
    metrics::Metrics,
    request::Observer,
    tls::{self, Certificates},
};
use tidemill_proto::v1::{
    AddMemberRequest, GetStatusRequest, MoveReplicaRequest, RemoveMemberRequest,
    SetReplicasRequest, TransferLeadershipRequest,
};
use tidemill_replica::{PeerTls, PortTls, Replica, ReplicaConfig, SendsProxyHeader, StartError};
use tidemill_steps::{
    Node, PartitionEffects,
    activator::{self, CatalogSink},
    calls, http_steps, oauth,
    pause::Pause,
    supervisor::Supervisor,
    work::{PartitionSink, WorkerGateway},
};
use tidemill_store::{NodeStore, OpenError, StoreIdentity, StoreOptions};
use tidemill_types::{ErrorClass, NodeId, PartitionId};
use tokio::{runtime::Handle, task::JoinHandle};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic_health::{pb::health_server::HealthServer, server::HealthReporter};

use self::{
    copied::Copied,
    levels::levels,
    membership::{await_old_cluster, become_member, own_member},
    needed_key::record_needed_key,
    space::watch_space,
    syncs::watch_syncs,
};
use crate::{journal, ports::Ports};

/// Delay between two attempts to join the cluster.
const CLUSTER_RETRY: Duration = Duration::from_millis(200);
/// Maximum time to receive the headers of an HTTP request. Also the maximum idle time between two requests on one
/// connection.
const HTTP_HEADERS_TIMEOUT: Duration = Duration::from_secs(30);
/// `EX_SOFTWARE`. The store cannot continue safely, and a restart reads what is really on the disk.
const EXIT_FAIL_STOP: i32 = 70;

/// A node that serves requests. Its ports stay open until it is drained.
pub struct Running {
    /// The handles of the node's parts.
    pub node: Arc<Node>,
    /// Address of the public gRPC port.
    pub grpc: SocketAddr,
    /// Address of the HTTP port.
    pub http: SocketAddr,
    /// Address of the peer port.
    pub peer: SocketAddr,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) health: HealthReporter,
    pub(crate) ports: Vec<JoinHandle<()>>,
    /// Closes the ports.
    pub(crate) close: CancellationToken,
    /// The actors of the partitions.
    pub(crate) deciders: Vec<JoinHandle<()>>,
    /// Stops the actors of the partitions, so that other nodes can lead.
    pub(crate) resign: CancellationToken,
    /// The tasks that need the partitions.
    pub(crate) actors: Vec<JoinHandle<()>>,
    /// Stops these tasks.
    pub(crate) stop: CancellationToken,
    pub(crate) engine: Engine,
    pub(crate) supervisor: Supervisor,
    /// The worker for `http` steps.
    pub(crate) http_steps: JoinHandle<()>,
    /// The steps of that worker without a stored result.
    pub(crate) unfinished: Arc<http_steps::Unfinished>,
}

/// Starts a node. Returns when the node is a member of its cluster and serves requests.
///
/// # Errors
/// The ports, the data directory or the cluster cannot be used.
pub async fn start(config: Config) -> anyhow::Result<Running> {
    let never = CancellationToken::new();
    let running = start_unless(config, &never).await?;
    running.context("the start was cancelled")
}

/// Starts a node, unless `give_up` is cancelled before the node is a member of its cluster. In a new cluster, that
/// takes until the other nodes have started as well. When the result is `None`, everything has stopped again.
///
/// Await this future to its end. If the process exits while threads of RocksDB still run, a signal kills it.
///
/// # Errors
/// The ports, the data directory or the cluster cannot be used.
pub async fn start_unless(
    config: Config,
    give_up: &CancellationToken,
) -> anyhow::Result<Option<Running>> {
    // The store needs the higher limit of open files too.
    let connections = files::allow_connections();
    let certificates = Certificates::load(&config).await?;
    let provider = gateway::oidc::prepare(&config).await?;
    let tls = |port: fn(&Certificates) -> PortTls| certificates.as_ref().map(port);
    let (grpc_tls, http_tls) = (tls(Certificates::grpc), tls(Certificates::http));
    let Ports { grpc, http, held } = Ports::open(&config, give_up).await?;
    let (grpc_address, http_address) = (grpc.local_addr()?, http.local_addr()?);
    let engine = Engine::start().context("cannot start threads")?;
    // Before the store, for which `cluster create` waits.
    creation::withdraw(&config.data_dir).await;
    let store = open_store(&config).await?;
    // Read these files before any task runs, because an error ends the start.
    let disk = Arc::<DiskSpace>::default();
    let copied = Copied::read(&config.data_dir, &disk)?;
    let restore = restored::read_unrecorded(&config.data_dir)?;
    let root_keys = RootKeys::load(config.secrets.as_ref(), &config.data_dir).await?;
    if let Some(why) = secrets::exposed(config.secrets.as_ref(), &Default::default()).await {
        tracing::warn!("others can read the keys for secrets: {why}");
    }
    let metrics = Arc::new(Metrics::new());
    let clock = ProcessClock::start();
    let started = clock::now();
    metrics.sources.set_build(started);
    let peer_routes = LateRoutes::default();
    let (health, health_service) = tonic_health::server::health_reporter();
    let health_service = health_service.max_decoding_message_size(OPEN_REQUEST_BYTES_MAX);
    health
        .set_service_status("", tonic_health::ServingStatus::NotServing)
        .await;
    let gateways = Handle::current();
    let on_peer_port =
        Routes::from(peer_routes.router(gateways.clone())).add_service(health_service.clone());
    let peers = match &certificates {
        Some(certificates) => Some(certificates.peers()),
        None if config.needs_token() => Some(proven_peers(&config, &root_keys)?),
        None => None,
    };
    let replica_config = ReplicaConfig {
        tls: peers.map(|peers| PeerTls {
            notice_keys: root_keys.notice_keys(),
            handshakes: Some(engine.handshakes().clone()),
            ..peers
        }),
        levels: levels(),
        process: rand::random(),
        ..config.replica()
    };
    let replica = engine
        .raft()
        .spawn(Replica::start(
            replica_config,
            store,
            on_peer_port,
            gateways,
        ))
        .await
        .context("the replica panicked")?;
    let replica = match replica {
        Ok(replica) => replica,
        Err(error) => {
            // The catalog may have been open, and the caller ends the process.
            engine.stop().await;
            let is_damaged = matches!(error, StartError::Damaged { .. });
            return Err(or_replace(error.into(), is_damaged));
        }
    };
    let shutdown = CancellationToken::new();
    let proxies = Proxies::new(config.trusted_proxies.clone());
    let (close, stop) = (CancellationToken::new(), CancellationToken::new());
    let callers = HttpCallers {
        access: Arc::new(Access::new(config.needs_token()).behind(proxies)),
        cookies: Cookies::new(&config),
        ..HttpCallers::default()
    };
    let faults = Arc::<Faults>::default();
    let health_of_cluster = Arc::new(Health {
        replica: Arc::clone(&replica),
        metrics: Arc::clone(&metrics),
        faults: Arc::clone(&faults),
        certificate: certificates.as_ref().map(Certificates::own),
        certificate_fault: certificates.as_ref().map(Certificates::fault),
        key_file_turns: Default::default(),
        key_source: config.secrets.clone(),
        paused: Default::default(),
        row_turns: Default::default(),
        gateway: Arc::clone(&callers.gateway),
        shutdown: shutdown.clone(),
    });
    let monitor = Arc::new(Monitor {
        replica: Arc::clone(&replica),
        metrics: Arc::clone(&metrics),
        callers,
        shutdown: shutdown.clone(),
        health: Arc::clone(&health_of_cluster),
    });
    let access = &monitor.callers.access;
    let public_calls = Arc::new(OnceLock::new());
    let hosts = Hosts::new(&config, &replica);
    let single_sign_on = gateway::oidc::router(&config, provider, &monitor.callers);
    let cluster = Cluster {
        name: config.cluster_name.clone(),
        started,
        health: health_of_cluster,
        access: Arc::clone(access),
    };
    let port = Port {
        observer: Observer::new(Arc::clone(&metrics), addresses(&replica)),
        early: early_calls(health_service, cluster)?,
        late: Arc::clone(&public_calls),
    };
    let router = http::router(Arc::clone(&monitor), hosts, single_sign_on, port.clone());
    let trusted = Proxies::new(config.trusted_proxies.clone());
    let senders: Option<SendsProxyHeader> = config
        .proxy_protocol
        .then(|| Arc::new(move |address| trusted.trusts(address)) as _);
    let answers = Answers::new(Arc::clone(&metrics));
    let public_port = |listener, tls, connections_max| PublicPort {
        listener,
        tls,
        proxies: senders.clone(),
        connections_max,
        access: Arc::clone(access),
        answers: answers.clone(),
    };
    let http_port = public_port(http, http_tls, connections.http);
    let is_alone = is_alone(&replica);
    let serve = serve_http(
        http_port,
        HTTP_HEADERS_TIMEOUT,
        router,
        close.clone(),
        is_alone,
    );
    let mut ports = vec![tokio::spawn(serve)];
    let grpc_port = public_port(grpc, grpc_tls, connections.grpc);
    ports.push(tokio::spawn(serve_grpc(grpc_port, port, close.clone())));
    ports.push(compare_clocks(&replica, &clock, &metrics, close.clone()));
    ports.extend(certificates.map(|own| own.keep_current(&metrics, close.clone())));
    let own = own_member(&config, &replica, grpc_address, http_address);
    let is_new = matches!(replica.stored_partitions().await, Ok(0));
    let join = async {
        become_member(&config, &engine, &replica, &own, access).await?;
        await_old_cluster(&replica, access).await;
        Ok(())
    };
    let member = tokio::select! {
        member = join => member.map(|()| true),
        () = give_up.cancelled() => Ok(false),
    };
    if !matches!(member, Ok(true)) {
        // Release the data directory, so that the node can be started again with a corrected configuration.
        close.cancel();
        futures::future::join_all(ports).await;
        replica.stop().await;
        drop((replica, monitor));
        engine.stop().await;
        return member.map(|_| None);
    }

    // Compare before this node decides anything: its clock may have been wrong from the start.
    clock::compare_once(&replica, &clock).await;
    ports.push(watch_space(&replica, &disk, &metrics, close.clone()));
    ports.push(watch_syncs(&replica, close.clone()));
    let ids = (0..=replica.partitions()).map(PartitionId);
    let log = |id| -> Arc<dyn PartitionLog> { Arc::new(replica.slot(id)) };
    let courier = Arc::new(calls::Courier::new(ids.clone()));
    let effects = Arc::new(PartitionEffects {
        catalog: Arc::new(CatalogSink::new()),
        partitions: ids
            .clone()
            .skip(1)
            .map(|id| Arc::new(PartitionSink::new(id, Arc::clone(&courier))))
            .collect(),
        courier,
    });
    let resign = CancellationToken::new();
    let mut deciders = Actors {
        metrics: &metrics,
        clock: &clock,
        disk: &disk,
        stop: &resign,
        engine: &engine,
        tasks: Vec::new(),
    };
    let sink = Arc::clone(&effects.catalog);
    let catalog = deciders.spawn::<Catalog>(log(PartitionId::CATALOG), config.catalog(), sink as _);
    let mut partitions = Vec::new();
    for id in ids.skip(1) {
        let sink = effects.of(id).context("partition numbers have no gaps")?;
        let sink = Arc::clone(sink);
        partitions.push(deciders.spawn::<Partition>(log(id), config.partition(), sink as _));
    }
    let deciders = deciders.tasks;
    if let Some(payload) = restore {
        let record = restored::record_restore(&config.data_dir, &catalog, payload);
        ports.push(spawn_until(close.clone(), record));
    }
    if let Some(copied) = copied {
        let cancel = copied.cancel_running(partitions.clone());
        ports.push(spawn_until(close.clone(), cancel));
    }
    let mut actors = Vec::new();
    let shutdown = shutdown.child_token();
    let finishing = shutdown.child_token();
    let node = Arc::new(tidemill_leader::Node {
        config,
        replica: Arc::clone(&replica),
        catalog,
        partitions,
        metrics,
        clock: clock.reader(),
        shutdown,
    });
    balance::prepare_transfers(&node);
    if node.config.balances_leaders {
        let balance = balance::run(Arc::clone(&node), is_new);
        actors.push(spawn_until(finishing.clone(), balance));
    }
    let node = Arc::new(tidemill_access::Node {
        below: node,
        access: Arc::clone(access),
        secrets: Secrets::new(root_keys),
    });
    let node = Arc::new(Node {
        below: node,
        http: Clients::new(concat!("tidemill/", env!("CARGO_PKG_VERSION"))),
        tokens: oauth::Tokens::default(),
        machines: tidemill_steps::agents::Machines::default(),
        effects,
        finishing,
        pause: Pause::default(),
    });
    ports.push(leave_when_excluded(&node, health.clone(), close.clone()));
    let answer = creation::answer(node.config.data_dir.clone());
    ports.push(spawn_until(close.clone(), answer));
    actors.push(access::follow(&node, stop.clone()));
    actors.push(admin::serve(&node, stop.clone()));
    actors.push(secrets::check_keys(&node, &faults, stop.clone()));
    actors.push(record_needed_key(&node, stop.clone()));
    actors.push(journal::keep(&node, &faults, stop.clone()));
    let gateway = GatewayState::new(Arc::clone(&node));
    peer_routes.set(gateway::peer_routes(&gateway, access));
    activator::spawn(Arc::clone(&node));
    calls::spawn(&node);
    let workers = Arc::new(WorkerGateway::new(Arc::clone(&node)));
    ports.push(oauth::start(&node));
    let unfinished = Arc::new(http_steps::Unfinished::default());
    let http_worker = http_steps::start(&workers, Arc::clone(&unfinished));
    let supervisor = Supervisor::start(&workers, &faults, grpc_address, held);
    // Cannot fail: the calls are set only here.
    let _ = public_calls.set(gateway::public_calls(&gateway, &workers, access));
    health
        .set_service_status("", tonic_health::ServingStatus::Serving)
        .await;
    // Cannot fail: the gateway is set only here.
    let _ = monitor.callers.gateway.set(gateway);
    Ok(Some(Running {
        grpc: grpc_address,
        http: http_address,
        peer: replica.peer_address(),
        node,
        monitor,
        health,
        ports,
        close,
        deciders,
        resign,
        actors,
        stop,
        engine,
        supervisor,
        http_steps: http_worker,
        unfinished,
    }))
}

impl Running {
    /// Waits until every partition has a leader and this node has applied all committed entries.
    pub async fn ready(&self) {
        while !self.monitor.is_ready().await {
            tokio::time::sleep(CLUSTER_RETRY / 10).await;
        }
    }
}

/// Returns the settings of the peer port for a node that has access control but no certificates.
fn proven_peers(config: &Config, root_keys: &RootKeys) -> anyhow::Result<PeerTls> {
    let mut keys = root_keys.peer_keys();
    if keys.is_empty() {
        // `Config::refuse_open_ports` allows this only for a node that is alone. Its port then accepts nobody.
        keys.push(secrets::lonely_peer_key());
    }
    let peers = tls::proof::peers(keys, &config.cluster_name, config.node_id)?;
    Ok(PeerTls {
        is_new: config.cluster != ClusterStart::Alone,
        ..peers
    })
}

async fn open_store(config: &Config) -> anyhow::Result<NodeStore> {
    let identity = StoreIdentity::new(config.cluster_name.clone(), config.node_id);
    let options = StoreOptions {
        block_cache_bytes: config.block_cache_bytes,
        state_memory_bytes: config.state_memory_bytes,
        on_fail_stop: Some(Arc::new(|why: &str| {
            tracing::error!(
                why,
                "the store has stopped, so the process ends; remove the cause, then start the node again"
            );
            crate::exit::exit_at_once(EXIT_FAIL_STOP);
        })),
        ..StoreOptions::with_reserve(config.reserve_bytes)
    };
    let dir = config.data_dir.clone();
    let opened =
        tokio::task::spawn_blocking(move || NodeStore::open(&dir, &identity, options)).await;
    let opened = opened.context("opening the store panicked")?;
    opened.map_err(|error| {
        let is_damaged = matches!(&error, OpenError::Store { error, .. } if error.class() == ErrorClass::Corrupt);
        or_replace(error.into(), is_damaged)
    })
}

/// Adds instructions for the operator to an error that reports damaged data.
fn or_replace(error: anyhow::Error, is_damaged: bool) -> anyhow::Error {
    if is_damaged {
        anyhow::anyhow!(
            "{error:#}; keep the directory for analysis and replace this node under a new id: \
             docs/operations.md, \"A damaged store\""
        )
    } else {
        error
    }
}

/// Starts the partitions' actors and collects their tasks.
struct Actors<'a> {
    metrics: &'a Arc<Metrics>,
    clock: &'a Arc<ProcessClock>,
    disk: &'a Arc<DiskSpace>,
    stop: &'a CancellationToken,
    engine: &'a Engine,
    tasks: Vec<JoinHandle<()>>,
}

impl Actors<'_> {
    fn spawn<D: Supervised>(
        &mut self,
        log: Arc<dyn PartitionLog>,
        config: D::Config,
        sink: Arc<dyn EffectSink<D::Effect>>,
    ) -> PartitionHandle<D> {
        let partition = usize::from(log.id().0);
        let options = ActorOptions {
            config,
            sink,
            metrics: Arc::clone(self.metrics),
            clock: self.clock.reader(),
            disk: Arc::clone(self.disk),
            stop: self.stop.clone(),
        };
        let (handle, task) = actor::spawn(log, options, self.engine.actor(partition));
        self.tasks.push(task);
        handle
    }
}

/// Returns a function that says whether the cluster has only this node.
fn is_alone(replica: &Arc<Replica>) -> impl Fn() -> bool + use<> {
    let replica = Arc::clone(replica);
    move || replica.members().len() == 1
}

/// Returns a function that finds the public gRPC address of a node.
fn addresses(replica: &Arc<Replica>) -> impl Fn(NodeId) -> Option<HeaderValue> + use<> {
    let replica = Arc::clone(replica);
    move |node| HeaderValue::from_str(&replica.member(node)?.grpc).ok()
}

/// Returns the methods that are available before the node is a member of its cluster.
fn early_calls<H: tonic_health::pb::health_server::Health>(
    health: HealthServer<H>,
    cluster: Cluster,
) -> anyhow::Result<Arc<Calls>> {
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(tidemill_proto::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()
        .context("the build makes valid descriptors")?
        .max_decoding_message_size(OPEN_REQUEST_BYTES_MAX);
    let cluster = Arc::new(cluster);
    let calls = Calls::new(Origin::Client, &cluster.access)
        .unary::<GetStatusRequest>(&cluster)
        .unary::<AddMemberRequest>(&cluster)
        .unary::<RemoveMemberRequest>(&cluster)
        .unary::<SetReplicasRequest>(&cluster)
        .unary::<MoveReplicaRequest>(&cluster)
        .unary::<TransferLeadershipRequest>(&cluster)
        .open("/grpc.health.v1.Health/Check", health.clone())
        .open("/grpc.health.v1.Health/Watch", health)
        .open(
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
            reflection,
        );
    Ok(Arc::new(calls))
}

fn compare_clocks(
    replica: &Arc<Replica>,
    clock: &Arc<ProcessClock>,
    metrics: &Arc<Metrics>,
    close: CancellationToken,
) -> JoinHandle<()> {
    let compare = clock::compare(Arc::clone(replica), Arc::clone(clock), Arc::clone(metrics));
    spawn_until(close, compare)
}

/// Ends the streams of workers and clients when this node has been removed from its cluster, so that they connect to
/// another node.
fn leave_when_excluded(
    node: &Arc<Node>,
    health: HealthReporter,
    close: CancellationToken,
) -> JoinHandle<()> {
    let node = Arc::clone(node);
    let leave = async move {
        node.replica.excluded().await;
        health
            .set_service_status("", tonic_health::ServingStatus::NotServing)
            .await;
        node.shutdown.cancel();
    };
    spawn_until(close, leave)
}
