//! The machine of an agent is a stranger. Its token works for the methods of machines, and for nothing else.

use sha2::{Digest as _, Sha256};
use tidemill_sdk::api::{
    Agent, GetMachineRequest, InviteMachineRequest, JoinAgentRequest, RemoveMachineRequest,
};

use super::*;

fn invite() -> InviteMachineRequest {
    InviteMachineRequest {
        agent: "warehouse".into(),
        request_id: String::new(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_of_a_machine_works_only_for_the_methods_of_machines() -> Result<()> {
    let guarded = Guarded::start().await?;
    guarded.apply("warehouse", Agent::default().into()).await?;
    let invitation = guarded.admin.send(invite()).await?.invitation;
    let unused = guarded.admin.send(invite()).await?.invitation;
    let token = TokenText::new(TokenKind::Machine, [9; 32]);
    let join = JoinAgentRequest {
        invitation: invitation.clone(),
        machine: "server-1".into(),
        token_hash: Sha256::digest(token.expose()).to_vec().into(),
    };
    guarded.admin.send(join.clone()).await?;
    guarded.apply("office", Agent::default().into()).await?;
    let other = InviteMachineRequest {
        agent: "office".into(),
        ..invite()
    };
    let capture = JoinAgentRequest {
        invitation: guarded.admin.send(other).await?.invitation,
        ..join
    };
    let refused = guarded
        .admin
        .send(capture)
        .await
        .err()
        .context("an error")?;
    ensure!(refused.to_string().contains("token_hash"), "{refused}");
    let admin = Guarded::create_admin(&guarded.cluster, 1, "bob").await?;
    let channels = guarded.channels()?;
    let get = Call {
        path: GetMachineRequest::PATH,
        message: Vec::new(),
        permission: "machine",
    };
    let of_machines = METHODS
        .iter()
        .filter(|method| method.permission == "machine");
    let of_machines: Vec<Call> = of_machines
        .map(|method| Call {
            path: method.path,
            message: Vec::new(),
            permission: method.permission,
        })
        .collect();
    ensure!(
        of_machines.len() == 5,
        "think about what a new method of machines may show"
    );
    for channel in &channels {
        let status = call(channel.clone(), &get, Some(token.expose())).await?;
        ensure!(status.code() == Code::Ok, "{status:?}");
        for (calls, tokens) in [
            (&calls(), vec![Some(token.expose()), Some(&unused)]),
            (
                &of_machines,
                vec![None, Some(admin.as_str()), Some(&unused), Some(&invitation)],
            ),
        ] {
            for token in tokens {
                let answers = calls.iter().map(|one| call(channel.clone(), one, token));
                for (one, status) in calls.iter().zip(try_join_all(answers).await?) {
                    ensure!(
                        status.code() == Code::Unauthenticated,
                        "{}: {status:?}",
                        one.path
                    );
                }
            }
        }
    }
    for (line, _) in ROUTES {
        let statuses = guarded.rest(line, Some(token.expose())).await?;
        ensure!(statuses == [401; 3], "{line}: {statuses:?}");
    }

    // A machine gets secrets, so the permission to manage accounts is not enough to invite one.
    let manager = guarded
        .limited("manager", vec!["access.write", "flows.read"])
        .await?;
    let manager = Client::builder(guarded.cluster.endpoints())
        .token(Token::new(&manager)?)
        .connect()
        .await?;
    let refused = manager.send(invite()).await.err().context("an error")?;
    ensure!(
        refused.kind == ErrorKind::NotAllowed && refused.to_string().contains("tasks.work"),
        "{refused}"
    );
    let read = GetResourceRequest {
        kind: "agent".into(),
        name: "warehouse".into(),
    };
    let Some(Spec::Agent(agent)) = manager
        .send(read)
        .await?
        .resource
        .and_then(|found| found.spec)
    else {
        anyhow::bail!("no agent")
    };
    let shown = agent.machines[0].token.clone().context("a token")?;
    ensure!(
        shown.hash.is_empty() && agent.invitations.is_empty(),
        "an answer has a hash"
    );

    let remove = RemoveMachineRequest {
        agent: "warehouse".into(),
        machine: "server-1".into(),
        request_id: String::new(),
    };
    ensure!(manager.send(remove).await?.changed);
    for channel in &channels {
        let status = call(channel.clone(), &get, Some(token.expose())).await?;
        ensure!(status.code() == Code::Unauthenticated, "{status:?}");
    }
    Ok(())
}
