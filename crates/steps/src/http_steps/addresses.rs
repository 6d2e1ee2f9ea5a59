//! Keeps flows from calling the ports of Tidemill itself.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tidemill_http::Forbidden;
use tokio::{
    net::lookup_host,
    time::{sleep, timeout},
};

use super::HttpSteps;

/// Time between two updates. Members rarely change, and so do the addresses of their names.
const INTERVAL: Duration = Duration::from_secs(60);
/// Maximum time to look up the addresses of one member.
const LOOKUP_MAX: Duration = Duration::from_secs(2);

/// Reads the members of the cluster, and forbids their addresses for all connections.
pub(super) async fn update(steps: &HttpSteps) {
    let members = steps.node.replica.members();
    let nodes = u32::try_from(members.len()).unwrap_or(u32::MAX);
    steps.nodes.store(nodes.max(1), Relaxed);
    let own = steps.node.replica.node();
    let rank = members.iter().filter(|member| member.id.0 < own.0).count();
    steps
        .rank
        .store(u32::try_from(rank).unwrap_or(u32::MAX), Relaxed);
    let config = &steps.node.config;
    let configured = [config.grpc, config.http, config.peer];
    let mut forbidden = Forbidden {
        ports: configured.iter().map(|address| address.port()).collect(),
        addresses: BTreeSet::new(),
    };
    for member in members {
        let is_self = member.id == own;
        for address in [&member.peer, &member.grpc, &member.http] {
            let port = address.rsplit_once(':');
            let port = port.and_then(|(_, port)| port.parse::<u16>().ok());
            if is_self {
                forbidden.ports.extend(port);
            } else if let Ok(Ok(found)) = timeout(LOOKUP_MAX, lookup_host(address.as_str())).await {
                forbidden.addresses.extend(found);
            }
        }
    }
    // A port of 0 in the configuration means that the system has chosen one, which is in the list of members.
    forbidden.ports.remove(&0);
    steps.node.http.forbid(forbidden);
}

/// Repeats the update for ever.
pub(super) async fn keep_current(steps: &Arc<HttpSteps>) {
    loop {
        sleep(INTERVAL).await;
        update(steps).await;
    }
}
