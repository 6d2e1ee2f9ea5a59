//! The requests that belong to no step, and that a machine has not answered yet.

use std::collections::HashMap;

use tidemill_proto::v1::{AgentAnswer, AgentRequest};
use tidemill_shares::{Share, Shares};
use tidemill_types::{environment, limits::MACHINE_REQUESTS_MAX};
use tokio::sync::oneshot;

/// Environments share the places, and then their connections. So slow tests leave places for the tokens of others.
pub(super) struct OpenRequests {
    /// The parties are names of connections.
    places: Shares<String>,
    by_id: HashMap<u64, (Share<String>, oneshot::Sender<AgentAnswer>)>,
}

impl Default for OpenRequests {
    fn default() -> Self {
        let environment_of = |name: &String| environment::of_connection(name).into();
        Self {
            places: Shares::grouped(MACHINE_REQUESTS_MAX, environment_of),
            by_id: HashMap::new(),
        }
    }
}

impl OpenRequests {
    /// Returns whether the request may be sent. If not, `caller` gets the reason.
    pub fn add(&mut self, request: &AgentRequest, caller: oneshot::Sender<AgentAnswer>) -> bool {
        self.by_id.retain(|_, (_, caller)| !caller.is_closed());
        let name = request.connection.as_ref().map_or("", |own| &own.name);
        let Some(place) = self.places.try_take(name.to_owned()) else {
            let _ = caller.send(AgentAnswer {
                failed_at: "busy".to_owned(),
                reason: "the agent's machine has too many such requests".to_owned(),
                ..AgentAnswer::default()
            });
            return false;
        };
        self.by_id.insert(request.id, (place, caller));
        true
    }

    /// Passes an answer of the machine to its caller.
    pub fn answer(&mut self, answer: AgentAnswer) {
        if let Some((_, caller)) = self.by_id.remove(&answer.id) {
            let _ = caller.send(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::AgentConnection;

    use super::*;

    #[test]
    fn hanging_connections_leave_places_for_others_and_for_production() {
        let (mut open, mut callers) = (OpenRequests::default(), Vec::new());
        let mut add = |name: String| {
            let request = AgentRequest {
                id: callers.len() as u64,
                connection: Some(AgentConnection {
                    name,
                    ..AgentConnection::default()
                }),
                ..AgentRequest::default()
            };
            let (caller, answer) = oneshot::channel();
            callers.push(answer);
            open.add(&request, caller)
        };
        while add("slow@staging".into()) {}
        let others = (0..100).filter(|number| add(format!("erp-{number}@staging")));
        assert_eq!(others.count(), 3);
        let of_production = (0..100).filter(|number| add(format!("erp-{number}")));
        assert_eq!(of_production.count(), 3);
    }
}
