//! The disk space that each command needs. Both lists name all commands, so that a new one cannot fill the disk by mistake.

use std::sync::Arc;

use tidemill_api::v1::resource::Spec;
use tidemill_core::{
    Catalog, Decider as _, Owner, Partition,
    command::{
        AgentChange, ApplyFlow, CatalogCommand, ChosenStep, PartitionCommand, PatchFlow,
        TokenChange,
    },
    owners::may_take_over,
};
use tidemill_types::{Scope, TenantId, environment};

/// The service of the events that a node itself records, such as the start of a backup.
pub const OWN_SERVICE: &str = "tidemill";
/// A version of at most this size starts even if its flow stores too much, because a shorter `retention` may be the remedy.
const SMALL_VERSION_BYTES: usize = 16 * 1024;

/// The disk space that a command needs. The default is for commands that must work as long as any is left.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Need {
    /// The command is rejected below the reserve, and while this owner stores more than its share.
    pub(super) room: Option<Owner>,
    /// The command leaves a record in the journal, which counts for nobody and cannot be deleted.
    pub(super) ration: Option<Ration>,
}

/// The account and the group that pay for a change while space is rationed. Each kind of change has a ration of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ration {
    pub tenant: TenantId,
    pub kind: &'static str,
    pub account: Arc<str>,
    /// The accounts with which the ration is shared, so that new ones bring no new ration. `None` for logins, because a flood of
    /// them must not shut colleagues out.
    pub group: Option<Group>,
    /// Only requests that change nothing count. The others end or remove something, so they cannot be repeated for ever.
    pub counts_only_unchanged: bool,
}

/// Administrators are apart, so that the others cannot keep them from taking rights away.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Group {
    Administrators,
    Others,
    /// The connections that renew their tokens.
    Connections,
}

impl Need {
    pub(super) const fn room(room: Option<Owner>) -> Self {
        Self { room, ration: None }
    }
}

fn shared(scope: &Scope, kind: &'static str) -> Option<Ration> {
    let group = match may_take_over(scope) {
        true => Group::Administrators,
        false => Group::Others,
    };
    ration(scope.tenant, &scope.actor, kind, Some(group))
}

fn ration(
    tenant: TenantId,
    account: &str,
    kind: &'static str,
    group: Option<Group>,
) -> Option<Ration> {
    Some(Ration {
        tenant,
        kind,
        account: account.into(),
        group,
        counts_only_unchanged: false,
    })
}

/// Returns the ration of a command that stores its request id even if it has nothing to do.
fn if_unchanged(scope: &Scope, kind: &'static str) -> Option<Ration> {
    shared(scope, kind).map(|ration| Ration {
        counts_only_unchanged: true,
        ..ration
    })
}

pub(super) fn of_partition(command: &PartitionCommand, name: &'static str) -> Need {
    use PartitionCommand as Command;
    match command {
        Command::Start(_)
        | Command::StartTrial(_)
        | Command::Signal(_)
        | Command::Backfill(_)
        | Command::Redrive(_)
        | Command::Repair(..)
        | Command::Call(_) => Need::room(Partition::new_work(command)),
        Command::SetPlace(set) => Need {
            room: Some(Owner::of(&set.scope, set.flow)),
            ration: shared(&set.scope, name),
        },
        // Each environment stores a copy of the version. The activator repeats the command until there is space.
        Command::Arm(arm) => {
            let owner = Owner { tenant: arm.tenant, flow: arm.flow };
            Need::room((arm.document.len() > SMALL_VERSION_BYTES).then_some(owner))
        }
        Command::ChangeSchedule(change) => Need {
            room: None,
            ration: shared(&change.scope, name),
        },
        // The node itself cancels only running executions, but hundreds at once.
        Command::Cancel(cancel) if &*cancel.scope.actor != "system" => Need {
            room: None,
            ration: if_unchanged(&cancel.scope, name),
        },
        Command::Answer(answer) if answer.data.is_some() && matches!(answer.step, ChosenStep::OfNode(_)) => Need {
            room: None,
            ration: if_unchanged(&answer.scope, name),
        },
        // These end work that was accepted before, or they follow a change of the catalog.
        Command::Cancel(_)
        | Command::Delete(_)
        | Command::Answer(_)
        | Command::Checkpoint(_)
        | Command::Complete(_)
        | Command::Renew(_)
        | Command::Disarm(_)
        | Command::Forget { .. }
        | Command::ChangeOwners { .. }
        // These store next to nothing, or only the node sends them.
        | Command::ListComponents { .. }
        | Command::ListAgents { .. }
        | Command::Session(_)
        | Command::GatewayGone { .. }
        | Command::GatewayRoom { .. }
        | Command::EndTokens { .. }
        | Command::RouteAgents { .. }
        | Command::SetAlerts { .. }
        | Command::ChangeJournal(_)
        | Command::ClockJumped { .. }
        | Command::SetTimeBack { .. }
        | Command::Restarted(_) => Need::default(),
    }
}

pub(super) fn of_catalog(command: &CatalogCommand, name: &'static str) -> Need {
    use CatalogCommand as Command;
    let mut room = Catalog::new_work(command);
    let ration = match command {
        // People must be able to log in, and to lock somebody out.
        Command::ApplyResource { scope, request } => match request.resource.as_ref().and_then(|resource| resource.spec.as_ref()) {
            Some(Spec::Token(token)) if token.temporary => {
                room = None;
                ration(scope.tenant, &scope.actor, "login", None)
            }
            Some(spec) if is_disabled(spec) => {
                room = None;
                shared(scope, "disable")
            }
            _ => shared(scope, name),
        },
        Command::SetPassword { scope, .. } => ration(scope.tenant, &scope.actor, name, None),
        Command::AnswerLogin(answer) => shared(&answer.scope, name),
        // A login with a password removes the roles of groups, and the next one at the provider adds them again.
        // The number of the tenant is not known yet.
        Command::AdmitPerson(person) => {
            let account = format!("{} {}", person.tenant, person.identity.subject);
            ration(TenantId::DEFAULT, &account, name, None)
        }
        Command::LoginsFailed { tenant, user, .. } => ration(*tenant, user, name, Some(Group::Others)),
        // A flood of events must not prevent backups.
        Command::RecordEvent { scope, request } if request.service == OWN_SERVICE => shared(scope, "own_event"),
        Command::Deploy { scope, request } if request.back => shared(scope, "take_back"),
        Command::Apply(ApplyFlow { scope, .. })
        | Command::Patch(PatchFlow { scope, .. })
        | Command::Publish { scope, .. }
        | Command::Start { scope, .. }
        | Command::Deploy { scope, .. }
        | Command::PushCode { scope, .. }
        | Command::ChangeCodeSettings { scope, .. }
        | Command::ChangeOwners { scope, .. }
        | Command::RecordEvent { scope, .. } => shared(scope, name),
        Command::ChangeAgent(agent) => match agent.change {
            AgentChange::Invite(_) => shared(&agent.scope, name),
            AgentChange::Remove(_) => if_unchanged(&agent.scope, "remove_machine"),
            // The invitation has had its ration, and machines must stay connected.
            AgentChange::Join { .. }
            | AgentChange::Connect { .. }
            | AgentChange::Seen { .. } => None,
            // The present token stays valid, and the machine tries again.
            AgentChange::Renew { .. } => shared(&agent.scope, "renew_machine"),
        },
        Command::ChangeTokens(tokens) => match &tokens.change {
            TokenChange::Authorize { by, .. } | TokenChange::TryAgain { by, .. } => {
                ration(tokens.tenant, by, name, Some(Group::Others))
            }
            // The provider has not been asked yet, so nothing is lost. Tests must not use up the ration of production.
            TokenChange::Begin { instead_of: 0, .. } => {
                let is_test = !environment::of_connection(&tokens.connection).is_empty();
                let kind = if is_test { "renew_in_test" } else { "renew" };
                ration(tokens.tenant, &tokens.connection, kind, Some(Group::Connections))
            }
            // A provider may have issued tokens that nobody can get a second time.
            TokenChange::Begin { .. }
            | TokenChange::Renewed { .. }
            | TokenChange::Failed { .. }
            | TokenChange::UseCode { .. }
            | TokenChange::Authorized { .. }
            | TokenChange::Reseal { .. } => None,
        },
        Command::Stop { scope, .. } | Command::DeleteResource { scope, .. } => if_unchanged(scope, name),
        // This undoes an earlier change, which has had its ration.
        Command::Delete { .. }
        // These have limits of their own, store nothing, or only the node sends them.
        | Command::BeginLogin { .. }
        | Command::TokensUsed(_)
        | Command::RecoverAdmin(_)
        | Command::AddSeal { .. }
        | Command::Reseal { .. }
        | Command::Armed { .. }
        | Command::ArmRefused { .. }
        | Command::Forgotten { .. }
        | Command::PrepareTrial(_)
        | Command::OwnersKnown { .. }
        | Command::Disarmed { .. }
        | Command::HomeIsNewer { .. }
        | Command::ChangeJournal(_)
        | Command::ClockJumped { .. }
        | Command::SetTimeBack { .. }
        | Command::Restarted(_) => None,
    };
    Need { room, ration }
}

const fn is_disabled(spec: &Spec) -> bool {
    match spec {
        Spec::User(user) => user.disabled,
        Spec::ServiceAccount(account) => account.disabled,
        Spec::Connection(connection) => connection.disabled,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use tidemill_core::command::ArmFlow;
    use tidemill_types::{FlowId, PartitionId};

    use super::*;

    #[test]
    fn all_records_of_logins_are_rationed() {
        use tidemill_api::v1::{ExternalIdentity, Token};
        use tidemill_core::command::{AdmitPerson, AnswerLogin};

        let commands = [
            CatalogCommand::AnswerLogin(AnswerLogin {
                scope: Scope::open(),
                token_hash: tidemill_rows::Hash::default(),
                confirmed: true,
                token_name: String::new(),
                token: Token::default(),
                login: String::new(),
            }),
            CatalogCommand::AdmitPerson(AdmitPerson {
                limit: Vec::new(),
                tenant: "acme".into(),
                identity: ExternalIdentity::default(),
                connect: None,
                login: None,
                name: String::new(),
                display_name: String::new(),
                request_id: String::new(),
            }),
            CatalogCommand::LoginsFailed {
                tenant: TenantId(7),
                user: "ada".into(),
                count: 1,
            },
        ];
        for command in commands {
            let need = of_catalog(&command, "kind");
            assert!(need.room.is_none() && need.ration.is_some(), "{command:?}");
        }
    }

    #[test]
    fn only_a_small_version_starts_without_room() {
        let owner = Owner {
            tenant: TenantId(7),
            flow: FlowId::new(0, PartitionId(1), 1),
        };
        let room = |bytes| {
            let arm = ArmFlow {
                flow: owner.flow,
                tenant: owner.tenant,
                name: "orders".into(),
                version: 1,
                document: vec![b' '; bytes].into(),
                content_hash: tidemill_rows::Hash::default(),
                activation: 1,
                without_workers: false,
                owners: Default::default(),
                started_by: Arc::default(),
                co_starters: Vec::new(),
                environment: "staging".into(),
            };
            of_partition(&PartitionCommand::Arm(arm), "arm").room
        };
        assert_eq!(room(SMALL_VERSION_BYTES), None);
        assert_eq!(room(SMALL_VERSION_BYTES + 1), Some(owner));
    }
}
