//! `tidemill admin create`

use clap::Args;
use serde_json::json;
use tidemill_access::admin;

use crate::{commands::server::LocalNode, context::Context, failure::Failure};

/// Create an administrator, or reset one who has lost access. Run it on a node, as root or as the node's system user.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill admin create ada --config /etc/tidemill/node.toml
  tidemill admin create ada --data-dir ./tidemill-data        for `tidemill dev --login`
  tidemill admin create ada --link                            for a person with a browser

The command prints a new token and ends all other tokens of this user. It changes nothing for others.")]
pub struct Create {
    /// Name of the user.
    name: String,
    #[command(flatten)]
    node: LocalNode,
    /// Instead of a token, print a link with which the administrator chooses a password. It works once, within an hour.
    #[arg(long)]
    link: bool,
}

impl Create {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let data_dir = self.node.data_dir()?;
        let created = admin::create(&data_dir, &self.name, self.link).await;
        let token = created.map_err(|error| Failure::failed("ADMIN", format!("{error:#}")))?;
        if self.link {
            let json = json!({ "user": self.name, "url": token.url });
            context.output.answer(json, token.url)?;
            context.output.note(format!(
                "{} is an administrator. Open this link in a browser to choose a password. It works once, within an hour.",
                self.name
            ));
            return Ok(());
        }
        let days = admin::TOKEN_DAYS;
        context.output.answer(
            json!({ "user": self.name, "token": token.text, "days": days }),
            token.text.clone(),
        )?;
        context.output.note(format!(
            "{} is an administrator. Store this token now: nobody can read it again. It is valid for {days} days.",
            self.name
        ));
        Ok(())
    }
}
