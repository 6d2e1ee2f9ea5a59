//! Answers the steps whose nodes have `waitFor`.

use tidemill_core::{
    Rejection,
    command::{AnswerStep, PartitionCommand},
};
use tidemill_proto::v1::Grant;
use tidemill_types::{StepId, scope::account_name};

use super::Run;
use crate::{Difference, suite::Content};

impl Run<'_> {
    /// Sends the answers on their way for the steps that have begun to wait. The steps of a node without answers time out.
    pub(super) fn prepare_answers(&mut self) -> Result<(), Difference> {
        for id in std::mem::take(&mut self.seen.began_to_wait) {
            let node = self.seen.node_of(id)?;
            let wait_for = self.test.answers.get(&node);
            let Some(wait_for) = wait_for.and_then(|_| self.flows.node(node).wait_for.as_ref())
            else {
                continue;
            };
            let data = self.seen.data_of(&self.engine, self.flows, id)?;
            let script = &mut self.answer_script;
            let (index, prepared) = script
                .next(node, &data)
                .ok_or_else(|| script.lacks(node, &data))?;
            script.count_use(node, index);
            let Content::Answer {
                data: Some(data),
                by,
            } = &prepared.content
            else {
                continue;
            };
            self.attempts += 1;
            let mut answer =
                AnswerStep::open(id, data.clone(), format!("answer-{}", self.attempts));
            if let Some(actor) = by.as_ref().and_then(|name| account_name("user", name)) {
                answer.scope.actor = actor.into();
                let grant = |role: &String| Grant {
                    role: role.clone(),
                    ..Grant::default()
                };
                answer.grants = wait_for.roles.iter().map(grant).collect();
            }
            let arrives_at = self.engine.now.plus_millis(prepared.after_ms);
            self.answers
                .insert((arrives_at, self.attempts), (id, answer));
        }
        Ok(())
    }

    pub(super) fn answer(&mut self, id: StepId, answer: AnswerStep) -> Result<(), Difference> {
        match self.engine.ask(PartitionCommand::Answer(answer))? {
            // The test may say that an answer comes too late.
            Ok(_) | Err(Rejection::NotWaiting(_)) => Ok(()),
            Err(reason) => {
                let place = self.answer_script.place(self.seen.node_of(id)?);
                let actual = format!("a rejection: {reason}");
                Err(Difference::new(
                    place,
                    "an answer that the step accepts",
                    actual,
                ))
            }
        }
    }
}
