//! `tidemill tenant admin`

use clap::Args;

use super::create_admin;
use crate::{context::Context, failure::Failure};

/// Create another administrator of a tenant, or reset one who has lost access.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  tidemill tenant admin acme bob > bobs-token

The command prints a new token and ends all other tokens of this user. It changes nothing for others,
unless the name is tidemill-takeover: while this user exists, all other accounts of the tenant are locked out.")]
pub struct Admin {
    /// Name of the tenant.
    tenant: String,
    /// Name of the user.
    name: String,
}

impl Admin {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        create_admin(context, self.tenant, self.name).await
    }
}
