//! `tidemill backup restore`

use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use tidemill_backup::Backup;
use tidemill_node::{clock, config::ClusterStart};
use tidemill_server::{Config, backup::Restoration};
use tidemill_types::{Timestamp, level::Feature, limits::IDEMPOTENCY_TIME_MS_DEFAULT};

use super::{AHEAD_MS_MAX, Chosen, failed, fetch, size};
use crate::{commands::server::Overrides, context::Context, failure::Failure};

/// Fill the empty data folder of a new node with a backup. The node becomes the first one of a new cluster.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  tidemill backup restore s3://company-backups/tidemill --config /etc/tidemill/node.toml

Run it on the machine of the first node only, as the node's system user, while the node does not run. The
cluster gets its name and addresses from the configuration of the node. Start further nodes with empty data
folders, and add them with `tidemill cluster add`: they get the data from the first one.")]
pub struct Restore {
    #[command(flatten)]
    chosen: Chosen,
    /// Configuration file of the new node.
    #[arg(long, env = "TIDEMILL_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Pause all schedules, so that they do not make up for what they missed since the backup. Continue each with
    /// `tidemill schedule resume`.
    #[arg(long)]
    pause_schedules: bool,
    /// Cancel all running executions and backfills before they go on.
    #[arg(long)]
    cancel_running: bool,
    /// Go on although APIs may not recognise repeated requests, and may carry them out twice. Necessary for a backup that is
    /// older than 24 hours or than the idempotencyTime of a connection, or has other idempotency keys, unless you pause
    /// schedules and cancel what runs.
    #[arg(long)]
    accept_duplicates: bool,
    /// Make a copy that does nothing by itself, to run beside the old cluster: also pause schedules, cancel what runs, delete
    /// alerts, and remove the OAuth tokens of connections. Needs another `cluster_name`, and no archive of the journal.
    #[arg(long, conflicts_with = "old_cluster_ended")]
    copy: bool,
    /// The old cluster has ended for certain. The node then begins as soon as no program answers at the old peer addresses,
    /// and not 5 minutes later.
    #[arg(long)]
    old_cluster_ended: bool,
    /// This peer address of the old cluster belongs to somebody else now, such as a thief. The node does not wait for it, nor for
    /// old nodes that only call. If an old node runs there, both clusters do the same work. Repeat it for each address.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "copy")]
    foreign_address: Vec<String>,
    /// The certificates of the new cluster are from a new authority. Then it may use the ids of nodes that the old one has
    /// removed. Otherwise, it rejects these nodes too.
    #[arg(long)]
    new_authority: bool,
    #[command(flatten)]
    overrides: Overrides,
}

impl Restore {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let config = Config::load(self.config.as_deref(), &self.overrides.resolve())
            .map_err(|error| Failure::failed("CONFIG", error.to_string()))?;
        let (backups, backup) = self.chosen.find().await?;
        if self.copy {
            check_copy(&config, &backup.cluster)?;
        }
        let repeats_work = !(self.copy || self.pause_schedules && self.cancel_running);
        let doubt = why_keys_may_fail(&backup, clock::now());
        if let Some(doubt) = &doubt
            && repeats_work
            && !self.accept_duplicates
        {
            let problem = format!("APIs may carry out repeated requests twice: {doubt}");
            return Err(Failure::failed("RESTORE", problem).hint(
                "add --cancel-running --pause-schedules, and compare with the APIs by hand; or add --accept-duplicates",
            ));
        }
        let adapt = |mut restoration: Restoration| {
            if repeats_work && !self.accept_duplicates {
                restoration = restoration.rely_on_keys(clock::now().millis_since(backup.taken_at));
            }
            if self.pause_schedules {
                restoration = restoration.pause_schedules();
            }
            if self.cancel_running {
                restoration = restoration.cancel_running();
            }
            if self.copy {
                restoration = restoration.copy();
            }
            if self.old_cluster_ended {
                restoration = restoration.old_cluster_ended();
            }
            if self.new_authority {
                restoration = restoration.new_authority();
            }
            restoration
                .foreign_addresses(&self.foreign_address)
                .record(&backup.name)
        };
        let restoration = fetch(&backups, &backup, &config, adapt).await?;
        restoration.finish().await.map_err(failed)?;
        let (dir, cluster) = (config.data_dir.display(), &config.cluster_name);
        let schedules = if self.pause_schedules || self.copy {
            "All schedules are paused, in all tenants and environments."
        } else {
            "Schedules make up for what they missed, as their catchUp says; --pause-schedules prevents that."
        };
        let old = if *cluster == backup.cluster && self.old_cluster_ended {
            "It begins its work as soon as no node of the old cluster answers."
        } else if *cluster == backup.cluster {
            "It begins its work when no node of the old cluster has answered for 5 minutes, because both would do the same \
             work. --old-cluster-ended avoids the wait."
        } else if self.copy {
            "It has no alerts, and its connections have no OAuth tokens. What you start in it calls the real systems."
        } else {
            "It has another name than the old cluster, so it begins its work at once. If the old one still runs, restore with \
             --copy instead."
        };
        let steps = if self.cancel_running || self.copy {
            "It cancels all executions and backfills that ran during the backup."
        } else {
            "Steps that ran after the backup run again; --cancel-running prevents that."
        };
        let mut notes = vec![format!(
            "Start node {} now. It continues as the cluster {cluster:?} with the data of {}:\n\
             - First restart all workers and agents. A result that they keep from the old cluster could complete another step.\n\
             - {old}\n\
             - {schedules}\n\
             - {steps}\n\
             - An API recognises a repeated request only within the idempotencyTime of its connection, by default 24 hours.\n\
             - Rows and files that a node with `new` has returned since the backup come again, with other idempotency keys.\n\
             \x20 To prevent that, restore with --pause-schedules, and move handled files away; for rows, use `tidemill flow place`.\n\
             - Cursors in the settings of code and in node states go back. An API may then get items twice, or ignore new ones.\n\
             \x20 For code, restore with --cancel-running --pause-schedules, and set the cursor with `tidemill code settings`.\n\
             - Code and workers that fetch their own data may send new items with an old idempotency key, also without a cursor.\n\
             \x20 The API then ignores these items, although the step succeeds. Unless the code makes its keys from the ids of\n\
             \x20 the items (docs/durable-steps.md), restore with --cancel-running --pause-schedules, and compare with the API.\n\
             - Tokens, passwords and accounts that were revoked after the backup work again: revoke them again.\n\
             \x20 Machines of agents that were removed after it get steps and secrets again: repeat `tidemill agent remove`.\n\
             \x20 The certificates of nodes that were removed after it work again too, unless you have created a new authority.\n\
             docs/operations.md, \"Restore a backup\", has the details.",
            config.node_id, backup.taken_at
        )];
        if let Some(doubt) = doubt.filter(|_| !self.copy) {
            let warning = format!("Warning: APIs may not recognise repeated requests: {doubt}.");
            notes.push(warning);
        }
        if self.new_authority {
            notes.push(
                "Warning: the ids of removed nodes are free again. If the authority is still the old one, their certificates can \
                 create administrators: then restore again without --new-authority.".to_owned(),
            );
        }
        notes.extend(
            self.foreign_address
                .iter()
                .map(|address| foreign_warning(address)),
        );
        // No error: a node that stays alone works with these addresses.
        notes.extend(address_warning(&config));
        // No error: if the key is lost, the rest of the data is still worth having.
        if let Err(error) = tidemill_server::check_secrets_key(&config).await {
            let warning = format!("Warning: the node will be unable to read secrets. {error:#}");
            notes.push(warning);
        }
        context.output.answer(
            json!({
                "backup": backup.name,
                "data_dir": dir.to_string(),
                "cluster": cluster,
                "node_id": config.node_id.0,
                "bytes": backup.bytes(),
                "notes": notes,
            }),
            format!(
                "{}: {} restored to {dir}",
                backup.name,
                size(backup.bytes())
            ),
        )?;
        for note in notes {
            context.output.note(note);
        }
        Ok(())
    }
}

fn foreign_warning(address: &str) -> String {
    format!(
        "Warning: the node does not wait for {address}. If an old node runs there, both clusters do the same work."
    )
}

/// Returns a warning if the node has stored an address such as `0.0.0.0`, because only `bootstrap` names its real ones.
fn address_warning(config: &Config) -> Option<String> {
    if matches!(config.cluster, ClusterStart::Bootstrap(_)) {
        return None;
    }
    let mut addresses = [config.peer, config.grpc, config.http].into_iter();
    let address = addresses.find(|address| address.ip().is_unspecified())?;
    Some(format!(
        "Warning: the node has stored the address {address}, which other machines cannot call. When it runs, store its real \
         addresses with `tidemill cluster add {} --peer HOST:PORT --grpc HOST:PORT --http HOST:PORT`.",
        config.node_id
    ))
}

/// Returns why idempotency keys may not protect the work that is repeated after the restore of this backup.
fn why_keys_may_fail(backup: &Backup, now: Timestamp) -> Option<String> {
    // The release with this level has changed the keys of redriven sub-flows.
    let stable = Feature::SameRequests.level();
    if backup.level < stable {
        return Some(format!(
            "the backup has level {}, and level {stable} has changed some idempotency keys. Work before the upgrade gets its keys \
             again only with the release that made the backup, and work after it only with this one",
            backup.level
        ));
    }
    if backup.taken_at > now.plus_millis(AHEAD_MS_MAX) {
        return Some(format!(
            "the backup is dated {}, which is in the future, so its age is unknown. Check the clock of this machine",
            backup.taken_at
        ));
    }
    (backup.taken_at.plus_millis(IDEMPOTENCY_TIME_MS_DEFAULT) < now).then(|| {
        format!(
            "the backup is from {}, and many APIs forget idempotency keys after 24 hours",
            backup.taken_at
        )
    })
}

/// Checks that a copy with this configuration leaves the old cluster alone.
fn check_copy(config: &Config, old_cluster: &str) -> Result<(), Failure> {
    let problem = if config.cluster_name == old_cluster {
        format!("cluster_name: a copy needs another name than the old cluster, {old_cluster:?}")
    } else if config.journal.has_archive() {
        "journal.archive: a copy must begin without one, or it could write into the archive of the old cluster".to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::failed("CONFIG", problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_protect_only_recent_backups_with_stable_keys() {
        let why = |level, age_ms| {
            let backup = Backup {
                level,
                ..Backup::default()
            };
            why_keys_may_fail(&backup, backup.taken_at.plus_millis(age_ms))
        };
        let (stable, day) = (Feature::SameRequests.level(), IDEMPOTENCY_TIME_MS_DEFAULT);
        assert_eq!(why(stable, day), None);
        assert!(why(stable, day + 1).is_some_and(|why| why.contains("24 hours")));
        assert!(why(stable - 1, 0).is_some_and(|why| why.contains("level 24")));
    }

    #[test]
    fn keys_may_not_protect_a_backup_from_the_future() {
        let now = Backup::default().taken_at;
        let why = |ahead_ms| {
            let backup = Backup {
                level: Feature::SameRequests.level(),
                taken_at: now.plus_millis(ahead_ms),
                ..Backup::default()
            };
            why_keys_may_fail(&backup, now)
        };
        assert_eq!(why(AHEAD_MS_MAX), None);
        assert!(why(AHEAD_MS_MAX + 1).is_some_and(|why| why.contains("in the future")));
    }
}
