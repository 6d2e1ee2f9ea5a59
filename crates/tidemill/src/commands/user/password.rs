//! `tidemill user password`

use std::io::{IsTerminal as _, stdin};

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::SetPasswordRequest;

use crate::{
    context::Context,
    failure::Failure,
    input::{hidden, line},
};

/// Set the password with which a user logs in, and end all logins of the user.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill user password ada                    asks for the password
  tidemill user password ada < password-file

A password has at least 12 characters. With `tidemill user invite`, users choose it themselves.")]
pub struct Password {
    /// Name of the user.
    user: String,
}

impl Password {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let password = if stdin().is_terminal() {
            let password = hidden("New password: ")?;
            if hidden("The same again: ")? != password {
                return Err(Failure::usage("the two passwords are different"));
            }
            password
        } else {
            line()?
        };
        let request = SetPasswordRequest {
            user: self.user.clone(),
            password,
            ..SetPasswordRequest::default()
        };
        context.send(request).await?;
        context.output.note("Logins have ended, but other tokens stay valid. If this has replaced a password, single sign-on must be connected again.");
        let text = format!("{} has a new password", self.user);
        context.output.answer(json!({ "user": self.user }), text)
    }
}
