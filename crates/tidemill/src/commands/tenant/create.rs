//! `tidemill tenant create`

use clap::Args;
use tidemill_sdk::api::{ApplyResourceRequest, Resource, Tenant};
use tidemill_types::text::shell_word;

use super::create_admin;
use crate::{context::Context, failure::Failure};

/// Create a tenant with its first administrator, and print the administrator's token once.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  tidemill tenant create acme --admin bob > bobs-token

Give Bob the token. He can then create flows, accounts and tokens in his tenant.")]
pub struct Create {
    /// Name of the new tenant.
    name: String,
    /// Name of its first administrator.
    #[arg(long, value_name = "NAME")]
    admin: String,
    /// What the tenant is.
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "TEXT"
    )]
    description: String,
}

impl Create {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self {
            name,
            admin,
            description,
        } = self;
        let tenant = Tenant {
            description,
            ..Tenant::default()
        };
        let request = ApplyResourceRequest {
            resource: Some(Resource {
                name: name.clone(),
                spec: Some(tenant.into()),
                ..Resource::default()
            }),
            // Otherwise, a second tenant of the same name would get an administrator of the first one.
            create_only: true,
            ..ApplyResourceRequest::default()
        };
        context.send(request).await?;
        let hint = format!(
            "the tenant exists, but has no administrator yet: run `tidemill tenant admin {} {}`",
            shell_word(&name),
            shell_word(&admin)
        );
        let created = create_admin(context, name, admin).await;
        created.map_err(|failure| failure.hint(hint))
    }
}
