//! Random requests about resources: roles, accounts that have them, and tokens of the accounts.

use tidemill_api::v1::{
    ApplyResourceRequest, DeleteResourceRequest, Environment, FlowOwner, Grant, Resource, Role,
    ServiceAccount, Token, User, resource::Spec, token::Owner,
};

use super::{clients::Op, random::Random};

/// Number of names of each kind. There are few, so that requests often concern the same resource.
const NAMES: u64 = 3;

/// Returns a random request. Its document is valid, but what it refers to may not exist.
pub fn request(random: &mut Random) -> Op {
    let name = format!("r{}", random.below(NAMES));
    let spec = spec(random);
    if random.chance(250) {
        return Op::DeleteResource(DeleteResourceRequest {
            kind: spec.kind().name.into(),
            name,
            ..DeleteResourceRequest::default()
        });
    }
    let resource = Resource {
        name,
        spec: Some(spec),
        ..Resource::default()
    };
    Op::ApplyResource(Box::new(ApplyResourceRequest {
        resource: Some(resource),
        create_only: random.chance(100),
        ..ApplyResourceRequest::default()
    }))
}

/// Returns random owners to add to a flow, and others to remove. The accounts among them may not exist.
pub fn owners(random: &mut Random) -> [Vec<FlowOwner>; 2] {
    let mut some = || {
        let accounts = (0..NAMES).map(|number| ("user", format!("r{number}")));
        let all = accounts.chain([("tenant", String::new())]);
        let chosen = all.filter(|_| random.chance(350));
        let owner = |(kind, name): (&str, String)| FlowOwner {
            r#type: kind.into(),
            name,
            confirmation: String::new(),
        };
        chosen.map(owner).collect()
    };
    [some(), some()]
}

fn spec(random: &mut Random) -> Spec {
    let description = format!("text {}", random.below(NAMES));
    match random.below(5) {
        0 => Spec::Environment(Environment { description }),
        1 => Spec::Role(Role {
            description,
            permissions: vec!["flows.read".into()],
        }),
        2 => Spec::User(User {
            display_name: description,
            grants: grants(random),
            disabled: random.chance(200),
            ..User::default()
        }),
        3 => Spec::ServiceAccount(ServiceAccount {
            description,
            grants: grants(random),
            ..ServiceAccount::default()
        }),
        _ => {
            let owner = format!("r{}", random.below(NAMES));
            let owner = if random.chance(500) {
                Owner::User(owner)
            } else {
                Owner::ServiceAccount(owner)
            };
            Spec::Token(Token {
                owner: Some(owner),
                description,
                hash: vec![7; 32].into(),
                ..Token::default()
            })
        }
    }
}

fn grants(random: &mut Random) -> Vec<Grant> {
    let roles = ["admin", "viewer", "r0", "r1", "r2"];
    let granted = roles.into_iter().filter(|_| random.chance(250));
    granted
        .map(|role| Grant {
            role: role.into(),
            environments: Vec::new(),
        })
        .collect()
}
