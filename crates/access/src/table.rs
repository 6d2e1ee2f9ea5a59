//! The accounts, roles and tokens of all tenants, prepared for the look-up of a request's token.

mod agents;
mod explain;
mod grants;
#[cfg(test)]
mod tests;
mod token;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use tidemill_core::{
    command::{LimitedToken, TokenUse},
    resource::{
        Resource as _, by_environment, password_limit,
        role::{self, ADMIN},
        token_permissions,
        user::TAKEOVER,
        user_grants,
    },
};
use tidemill_proto::{
    convert,
    v1::{self, resource::Spec, token::Owner},
};
use tidemill_types::{
    Permissions, Scope, TenantId, Timestamp, limits::TOKENS_REPORTED_MAX,
    scope::EnvironmentPermissions,
};

pub use self::{
    agents::{KnownMachine, machine_scope},
    token::{KnownToken, TokenHash},
};
use super::Refusal;

/// The beginning of a user's name in the journal.
const USER: &str = "user:";

/// Everything that access control knows at one moment.
#[derive(Clone, Default)]
pub struct Table {
    /// Number of the last change of a role, an account or a token that the table contains.
    pub revision: u64,
    tokens: HashMap<TokenHash, KnownToken>,
    tenants: HashMap<TenantId, Arc<Tenant>>,
    /// The names of all tenants except `default`.
    names: HashMap<TenantId, String>,
    /// The agents and their machines.
    pub agents: agents::Agents,
    /// The alerts, for the leaders of partitions.
    pub alerts: Arc<[tidemill_rows::table::AlertRow]>,
}

/// The roles and accounts of one tenant.
struct Tenant {
    /// All roles by name, with those that every tenant has.
    roles: BTreeMap<String, Permissions>,
    /// The accounts, by their names in the journal, such as `user:ada`.
    accounts: HashMap<Arc<str>, Account>,
    /// The names of the users of single sign-on, by the provider and its id of the person.
    people: HashMap<(String, String), String>,
}

struct Account {
    created_at: Timestamp,
    grants: Vec<v1::Grant>,
    is_disabled: bool,
    /// The components whose steps its workers may run. Empty means all.
    components: Vec<String>,
    /// The permissions that a login with the account's password can have at most.
    password_permissions: Permissions,
}

impl Table {
    /// Creates a table of these resources. Ignores kinds that do not concern access control.
    #[cfg(test)]
    pub fn new(revision: u64, resources: Vec<(TenantId, v1::Resource)>) -> Self {
        let mut table = Self {
            revision,
            ..Self::default()
        };
        let tenants: HashSet<_> = resources.iter().map(|(tenant, _)| *tenant).collect();
        for tenant in tenants {
            let own = resources.iter().filter(|(owner, _)| *owner == tenant);
            table.add(tenant, own.map(|(_, resource)| resource.clone()));
        }
        table
    }

    /// Removes everything that belongs to some tenants.
    pub fn retain(&mut self, keeps: impl Fn(TenantId) -> bool) {
        self.tokens.retain(|_, token| keeps(token.scope.tenant));
        self.tenants.retain(|tenant, _| keeps(*tenant));
        self.names.retain(|_, _| keeps(TenantId::DEFAULT));
        self.agents.retain(&keeps);
        let alerts = self.alerts.iter().filter(|alert| keeps(alert.tenant));
        self.alerts = alerts.cloned().collect();
    }

    /// Adds a tenant with all its roles, accounts and tokens.
    pub fn add(&mut self, tenant: TenantId, resources: impl IntoIterator<Item = v1::Resource>) {
        let mut own = Tenant::new(tenant);
        let mut tokens: HashMap<_, Vec<_>> = HashMap::new();
        for resource in resources {
            let (name, created_at) = (resource.name, resource.created_at);
            let since = created_at
                .as_ref()
                .map(convert::timestamp_from)
                .unwrap_or_default();
            match resource.spec {
                Some(Spec::Role(role)) => {
                    let permissions = role::permissions(&role.permissions);
                    own.roles
                        .insert(name, permissions.limited_to(Permissions::of_tenant(tenant)));
                }
                Some(Spec::User(user)) => {
                    let grants = user_grants(&user).cloned().collect();
                    let account = Account {
                        password_permissions: limit(&password_limit(&user, tenant)),
                        ..Account::new(since, grants, user.disabled)
                    };
                    own.accounts.insert(user_name(&name), account);
                    if let Some(person) = user.identity {
                        own.people.insert((person.issuer, person.subject), name);
                    }
                }
                Some(Spec::ServiceAccount(service)) => {
                    let account = Account {
                        components: service.components,
                        ..Account::new(since, service.grants, service.disabled)
                    };
                    own.accounts.insert(service_name(&name), account);
                }
                Some(Spec::Token(token)) => {
                    let of_owner = tokens.entry(token.owner.as_ref().map(principal));
                    of_owner.or_default().push((name, created_at, token));
                }
                Some(Spec::Tenant(other)) => {
                    self.names.insert(TenantId(other.number), name);
                }
                _ => {}
            }
        }
        let takeover = user_name(TAKEOVER);
        if tenant != TenantId::DEFAULT && own.accounts.contains_key(&takeover) {
            for (name, account) in &mut own.accounts {
                account.is_disabled |= *name != takeover;
            }
        }
        for (owner, tokens) in tokens {
            let Some((actor, account)) = owner.and_then(|owner| own.accounts.get_key_value(&owner))
            else {
                continue;
            };
            // Once for all tokens, because an account may have thousands of grants.
            let (everywhere, environments) = own.by_environment(account);
            let all = own.permissions(account);
            for (name, created_at, token) in tokens {
                let Ok(hash) = token.hash.as_ref().try_into().map(TokenHash) else {
                    continue;
                };
                let limit = token_permissions(&token, Permissions::ALL);
                let mut environments = environments.clone();
                for permissions in environments.values_mut() {
                    *permissions = permissions.limited_to(limit);
                }
                let scope = Scope {
                    tenant,
                    actor: Arc::clone(actor),
                    created_at: account.created_at,
                    permissions: everywhere.limited_to(limit),
                    environments: (!environments.is_empty()).then(|| Arc::new(environments)),
                    needed: Permissions::default(),
                    withheld: all.without(limit),
                    token: Some(hash.mark()),
                };
                let known = KnownToken::new(scope, account.is_disabled, name, created_at, &token);
                self.tokens.insert(hash, known);
            }
        }
        self.tenants.insert(tenant, Arc::new(own));
    }

    /// Returns the token with this hash, if it is valid.
    pub fn token(&self, hash: &TokenHash, now: Timestamp) -> Result<&KnownToken, Refusal> {
        let token = self.valid(hash, now)?;
        if token.is_invitation {
            return Err(Refusal::Invitation);
        }
        Ok(token)
    }

    /// Returns the invitation with this hash, if it is valid.
    pub fn invitation(&self, hash: &TokenHash, now: Timestamp) -> Result<&KnownToken, Refusal> {
        let token = self.valid(hash, now)?;
        if token.is_invitation {
            Ok(token)
        } else {
            Err(Refusal::Unknown)
        }
    }

    /// Returns the tenant of the token of an account or a machine, also if the token is not valid.
    pub fn tenant_of(&self, hash: &TokenHash) -> Option<TenantId> {
        let of_account = self.tokens.get(hash).map(|token| token.scope.tenant);
        let machine = self.agents.machines.get(hash);
        of_account.or(machine.map(|machine| machine.scope.tenant))
    }

    fn valid(&self, hash: &TokenHash, now: Timestamp) -> Result<&KnownToken, Refusal> {
        let token = self.tokens.get(hash).ok_or(Refusal::Unknown)?;
        if token.is_disabled {
            return Err(Refusal::Disabled);
        }
        if token.end().is_some_and(|end| end <= now) {
            return Err(Refusal::Expired);
        }
        Ok(token)
    }

    /// Returns the [marks](TokenHash::mark) of all tokens with which workers can receive tasks, and the ids of all
    /// machines of agents.
    pub fn working(&self, now: Timestamp) -> HashSet<u64> {
        let work = Permissions::named("tasks.work").expect("the permission exists");
        let hashes = self.tokens.keys();
        let valid = hashes.filter(|hash| {
            let token = self.token(hash, now);
            token.is_ok_and(|token| token.scope.somewhere().contains(work))
        });
        let machines = self.agents.machines.values().map(|machine| machine.id);
        valid.map(|hash| hash.mark()).chain(machines).collect()
    }

    /// Takes over from an older table when the tokens were last used on this node.
    pub fn keep_uses(&mut self, before: &Self) {
        for (hash, token) in &mut self.tokens {
            if let Some(before) = before.tokens.get(hash) {
                token.share_uses(before);
            }
        }
    }

    /// Returns the tokens that were used since the catalog last heard of them. If there are too many, returns those
    /// with the oldest reports.
    pub fn unreported(&self) -> Vec<TokenUse> {
        let used = self.tokens.values().filter_map(KnownToken::report);
        let mut used: Vec<_> = used.collect();
        used.sort_unstable_by_key(|(reported_at, _)| *reported_at);
        used.truncate(TOKENS_REPORTED_MAX);
        used.into_iter().map(|(_, report)| report).collect()
    }

    /// Returns the name of a tenant, or its number if this table does not contain it.
    pub fn tenant_name(&self, tenant: TenantId) -> String {
        let name = self.known_tenant_name(tenant);
        name.map_or_else(|| tenant.to_string(), str::to_owned)
    }

    /// Returns the name of a tenant if this table contains it. Use this to grant access: the number of an unknown
    /// tenant may be the name of another one.
    pub fn known_tenant_name(&self, tenant: TenantId) -> Option<&str> {
        match self.names.get(&tenant) {
            Some(name) => Some(name.as_str()),
            None if tenant == TenantId::DEFAULT => Some(TenantId::DEFAULT_NAME),
            None => None,
        }
    }

    /// Splits the name with which a user logs in, such as `ada`, or `acme/bob` in the tenant `acme`. The user `acme/bob`
    /// of the tenant `default` is then `default/acme/bob`.
    pub fn tenant_and_user<'a>(&self, name: &'a str) -> (TenantId, &'a str) {
        let parts = name.split_once('/');
        let in_tenant = parts.and_then(|(tenant, user)| Some((self.tenant_named(tenant)?, user)));
        in_tenant.unwrap_or((TenantId::DEFAULT, name))
    }

    fn tenant_named(&self, name: &str) -> Option<TenantId> {
        if name == TenantId::DEFAULT_NAME {
            return Some(TenantId::DEFAULT);
        }
        let (id, _) = self.names.iter().find(|(_, known)| *known == name)?;
        Some(*id)
    }

    /// Finds the user of a person who logs in by single sign-on. Returns the tenant and the user's name.
    pub fn user_of(
        &self,
        tenant: &str,
        person: &v1::ExternalIdentity,
    ) -> Option<(TenantId, String)> {
        let tenant = self.tenant_named(tenant)?;
        let person = (person.issuer.clone(), person.subject.clone());
        let name = self.tenants.get(&tenant)?.people.get(&person)?;
        Some((tenant, name.clone()))
    }

    /// Returns the id that the caller has at the provider of single sign-on. Searches all people of the tenant.
    pub fn subject_of(&self, scope: &Scope) -> Option<&str> {
        let name = scope.actor.strip_prefix(USER)?;
        let people = &self.tenants.get(&scope.tenant)?.people;
        let ((_, subject), _) = people.iter().find(|(_, user)| *user == name)?;
        Some(subject.as_str())
    }

    /// Returns the name with which a user logs in. It is the reverse of [`tenant_and_user`](Self::tenant_and_user).
    pub fn login_name(&self, tenant: TenantId, user: &str) -> String {
        if self.tenant_and_user(user) == (tenant, user) {
            return user.to_owned();
        }
        format!("{}/{user}", self.tenant_name(tenant))
    }

    /// Returns whether a tenant has an account with this name in the journal, such as `user:ada`.
    pub fn has_account(&self, tenant: TenantId, principal: &str) -> bool {
        let own = self.tenants.get(&tenant);
        own.is_some_and(|own| own.accounts.contains_key(principal))
    }

    /// Returns the caller who has the token with this [mark](TokenHash::mark), if it is valid. Searches all tokens.
    pub fn holder(&self, mark: u64, now: Timestamp) -> Option<&Scope> {
        let hash = self.tokens.keys().find(|hash| hash.mark() == mark)?;
        Some(&self.token(hash, now).ok()?.scope)
    }

    /// Returns whether the caller's workers may run the steps of a component.
    pub fn may_serve(&self, scope: &Scope, component: &str) -> bool {
        let components = self.components(scope);
        components.is_empty() || components.iter().any(|own| own == component)
    }

    fn components(&self, scope: &Scope) -> &[String] {
        let own = self.tenants.get(&scope.tenant);
        let account = own.and_then(|own| own.accounts.get(&scope.actor));
        account.map_or(&[], |account| &account.components)
    }

    /// Returns those of the tokens with these marks whose workers may run only some of their tenant's steps.
    pub fn limited(&self, marks: &HashSet<u64>) -> Vec<LimitedToken> {
        let used = self
            .tokens
            .iter()
            .filter(|(hash, _)| marks.contains(&hash.mark()));
        let used = used.map(|(hash, token)| LimitedToken {
            token: hash.mark(),
            scope: token.scope.clone(),
            components: self.components(&token.scope).to_vec(),
        });
        let is_limited = |token: &LimitedToken| {
            token.scope.environments.is_some() || !token.components.is_empty()
        };
        used.filter(is_limited).collect()
    }

    /// Returns whether the account was created after this time. If somebody with its name has acted then, that was another
    /// account, which is deleted now.
    pub fn is_newer(&self, tenant: TenantId, actor: &str, at: Timestamp) -> bool {
        let own = self.tenants.get(&tenant);
        let account = own.and_then(|own| own.accounts.get(actor));
        account.is_some_and(|account| account.created_at > at)
    }

    /// Returns whether a user of the tenant `default` has the role [`ADMIN`] and is not disabled.
    pub fn has_admin(&self) -> bool {
        let own = self.tenants.get(&TenantId::DEFAULT);
        let accounts = own.into_iter().flat_map(|own| &own.accounts);
        let mut users = accounts.filter(|(name, _)| name.starts_with(USER));
        let is_admin = |grant: &v1::Grant| grant.role == ADMIN && grant.environments.is_empty();
        users.any(|(_, user)| !user.is_disabled && user.grants.iter().any(is_admin))
    }
}

impl Tenant {
    fn new(id: TenantId) -> Self {
        let built_in = built_in_roles(id);
        Self {
            roles: built_in
                .map(|(name, permissions)| (name.to_owned(), permissions))
                .collect(),
            accounts: HashMap::new(),
            people: HashMap::new(),
        }
    }

    /// Returns the permissions of a role. A role that does not exist has none.
    fn role(&self, name: &str) -> Permissions {
        self.roles.get(name).copied().unwrap_or_default()
    }

    /// Returns the permissions of all roles of an account in all environments together.
    fn permissions(&self, account: &Account) -> Permissions {
        let (everywhere, environments) = self.by_environment(account);
        environments
            .into_values()
            .fold(everywhere, Permissions::and)
    }

    /// Returns the permissions that an account has everywhere, and those in each environment that its grants name.
    fn by_environment(&self, account: &Account) -> (Permissions, EnvironmentPermissions) {
        by_environment(&account.grants, |name| self.role(name))
    }
}

impl Account {
    fn new(created_at: Timestamp, grants: Vec<v1::Grant>, is_disabled: bool) -> Self {
        Self {
            created_at,
            grants,
            is_disabled,
            components: Vec::new(),
            password_permissions: Permissions::ALL,
        }
    }
}

/// Returns the roles that every tenant has, with the permissions that they give in this one.
pub(super) fn built_in_roles(
    tenant: TenantId,
) -> impl Iterator<Item = (&'static str, Permissions)> {
    let possible = Permissions::of_tenant(tenant);
    let roles = v1::Role::built_in().into_iter();
    roles.map(move |(name, role)| {
        let permissions = role::permissions(&role.permissions);
        (name, permissions.limited_to(possible))
    })
}

/// Returns the permissions with these names. No name means no limit.
fn limit(names: &[String]) -> Permissions {
    if names.is_empty() {
        Permissions::ALL
    } else {
        role::permissions(names)
    }
}

/// Returns the name of a token's account in the journal.
fn principal(owner: &Owner) -> Arc<str> {
    match owner {
        Owner::User(name) => user_name(name),
        Owner::ServiceAccount(name) => service_name(name),
    }
}

fn user_name(name: &str) -> Arc<str> {
    format!("{USER}{name}").into()
}

fn service_name(name: &str) -> Arc<str> {
    format!("service:{name}").into()
}
