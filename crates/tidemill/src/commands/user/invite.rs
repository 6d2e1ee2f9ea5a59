//! `tidemill user invite`

use clap::Args;
use serde_json::json;
use tidemill_node::clock;
use tidemill_sdk::api::{
    ApplyResourceRequest, CreateTokenRequest, Grant, Resource, Token, User, resource::Spec,
    token::Owner,
};
use tidemill_types::{environment, text::shell_word};

use crate::{context::Context, failure::Failure};

/// Print a link with which a user chooses a password. It works once, within an hour.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill user invite bob --role developer     creates the user bob
  tidemill user invite bob                      bob has forgotten the password

The user logs in with the password in a browser. `tidemill login` then logs a command line in.")]
pub struct Invite {
    /// Name of the user.
    user: String,
    /// Create the user, with this role. Repeat it for each role. ROLE@ENVIRONMENT limits it to an environment.
    #[arg(long = "role", value_name = "ROLE")]
    roles: Vec<String>,
}

impl Invite {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { user, roles } = self;
        let chosen = &context.environment;
        if let Some(role) = roles.iter().find(|role| environment::split(role).is_none())
            && !chosen.is_empty()
        {
            let problem =
                format!("--role {role} would count in all environments, not only in {chosen}");
            let hint = format!(
                "write --role {role}@{chosen}; for all, leave out --environment and TIDEMILL_ENVIRONMENT"
            );
            return Err(Failure::usage(problem).hint(hint));
        }
        let word = shell_word(&user);
        let client = context.client().await?;
        if !roles.is_empty() {
            let grants = grants(&roles);
            let created = User {
                grants,
                ..User::default()
            };
            let request = ApplyResourceRequest {
                resource: Some(Resource {
                    name: user.clone(),
                    spec: Some(Spec::User(created)),
                    ..Resource::default()
                }),
                create_only: true,
                ..ApplyResourceRequest::default()
            };
            let created = client.send(request).await;
            created.map_err(|error| {
                let hint = format!(
                    "for another person, choose another name; if `tidemill describe user {word}` shows the same person, \
                     `tidemill user invite {word}` prints a new link"
                );
                Failure::hinted(error, "TM0143", hint)
            })?;
        }
        let request = CreateTokenRequest {
            name: format!("invitation-{}", clock::now().0),
            token: Some(Token {
                owner: Some(Owner::User(user.clone())),
                description: "For choosing a password.".to_owned(),
                invitation: true,
                ..Token::default()
            }),
            request_id: String::new(),
        };
        let created = client.send(request).await.map_err(|error| {
            let hint = format!("create the user: `tidemill user invite {word} --role ROLE`");
            Failure::hinted(error, "TM0001", hint)
        });
        let url = created?.url;
        if url.is_empty() {
            let message = "the link was created, but it was lost on the way";
            let hint = format!("run `tidemill user invite {word}` again");
            return Err(Failure::failed("LINK_LOST", message).hint(hint));
        }
        let json = json!({ "user": user, "url": url });
        context.output.answer(json, url)?;
        context.output.note(format!(
            "Send this link to {user}. It works once, within an hour."
        ));
        Ok(())
    }
}

/// Returns one grant for each role, with all environments that the texts name for it.
fn grants(roles: &[String]) -> Vec<Grant> {
    let mut grants: Vec<Grant> = Vec::new();
    for text in roles {
        let (role, environments) = match environment::split(text) {
            Some((role, name)) => (role, vec![environment::shown(name).to_owned()]),
            None => (text.as_str(), Vec::new()),
        };
        let is_limited = |grant: &&mut Grant| grant.role == role && !grant.environments.is_empty();
        match grants.iter_mut().find(is_limited) {
            Some(known) if !environments.is_empty() => known.environments.extend(environments),
            _ => grants.push(Grant {
                role: role.to_owned(),
                environments,
            }),
        }
    }
    grants
}
