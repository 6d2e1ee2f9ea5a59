//! Checks the rules that concern several options. Their values are all valid on their own.

use std::time::Duration;

use url::Url;

use super::{ClusterStart, Config, is_encrypted_or_local, units};

/// Checks the rules that concern several values.
pub(super) fn check(config: &Config, problems: &mut Vec<String>) {
    let mut reject_if = |wrong: bool, problem: String| {
        if wrong {
            problems.push(problem);
        }
    };
    // The default is always allowed. With a short deadline, the node ends the notice earlier.
    let most = config.time_for_steps().max(Duration::from_secs(5));
    reject_if(
        config.drain_notice > most,
        format!(
            "drain.notice: {} is not allowed: at most {}, so that the node can stop before drain.deadline",
            units::show_duration(config.drain_notice),
            units::show_duration(most)
        ),
    );
    // Half of the reserve must hold a message that is written four times. Below five times the reserve, the node writes all
    // state from memory to files, and the reserve must be left after that.
    let least = (config.message_bytes_max as u64 * 8).max(config.state_memory_bytes as u64 / 4);
    reject_if(
        config.reserve_bytes < least,
        format!(
            "storage.reserve: {} is not allowed: at least {}, which is 8 times limits.message or a quarter of storage.state_memory; raise it or lower these options",
            units::show_bytes(config.reserve_bytes),
            units::show_bytes(least)
        ),
    );
    let public_url = config.public_url.as_deref();
    let public_url = public_url.and_then(|url| Url::parse(url).ok());
    reject_if(
        config.proxy_protocol && config.trusted_proxies.is_empty(),
        "listen.proxy_protocol: needs the networks of your load balancers in trusted_proxies"
            .into(),
    );
    let public_host = public_url.as_ref().and_then(Url::host_str);
    let is_console = |host: &String| {
        let mut hosts = config
            .http_hosts
            .iter()
            .map(String::as_str)
            .chain(public_host);
        hosts.any(|other| other.eq_ignore_ascii_case(host))
    };
    reject_if(
        config.webhook_host.as_ref().is_some_and(is_console),
        "listen.webhook_host: must be a name of its own, which neither http_hosts nor public_url contains".into(),
    );
    reject_if(
        config.single_sign_on.is_some()
            && public_url.is_none_or(|url| !is_encrypted_or_local(&url)),
        "listen.public_url: must be set and begin with https:// for single sign-on".into(),
    );
    reject_if(
        config.cluster_moved && !matches!(config.cluster, ClusterStart::Bootstrap(_)),
        "cluster.moved: needs the list cluster.bootstrap with the new addresses of all nodes"
            .into(),
    );
    if let ClusterStart::Bootstrap(members) = &config.cluster {
        reject_if(
            !members.iter().any(|member| member.id == config.node_id),
            format!(
                "cluster.bootstrap: this node ({}) is not in the list; on a node that is added later use join",
                config.node_id
            ),
        );
        for (at, member) in members.iter().enumerate() {
            let twice = members[..at]
                .iter()
                .any(|other| other.id == member.id || other.peer == member.peer);
            reject_if(
                twice,
                format!("cluster.bootstrap[{at}]: the id or the peer address is in the list twice"),
            );
        }
    }
    // The replica checks the remaining times and names. Its fields have the same names as the options.
    if let Err(error) = config.replica().check() {
        let field = match error.field {
            "cluster" => "cluster_name".to_owned(),
            "node" => "node_id".to_owned(),
            field => format!("raft.{field}"),
        };
        reject_if(true, format!("{field}: is out of range: {}", error.allowed));
    }
}
