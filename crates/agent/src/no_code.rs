//! Replaces `code.rs` on systems that cannot confine code.

use tidemill_proto::v1::{AgentCompletion, Task};

use crate::{AgentError, Folder, folder::CodeSettings, site::Machine};

pub(crate) struct Code {
    pub about: String,
    pub concurrency: u32,
    never: std::convert::Infallible,
}

impl Code {
    pub async fn start(_: &Folder, _: CodeSettings, _: &Machine) -> Result<Self, AgentError> {
        Err(AgentError(
            "code: only machines with Linux run code, because others cannot confine it".to_owned(),
        ))
    }

    pub async fn run(&self, _: &Machine, _: Task) -> AgentCompletion {
        match self.never {}
    }
}
