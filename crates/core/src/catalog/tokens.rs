//! The tokens of connections: begins and ends their renewal, and the authorization by a person.
//!
//! The catalog stores them encrypted and never sees them. `renewal.rs` has the order of the steps, and the server sends
//! the requests.

use tidemill_api::v1::{Connection, Resource, resource::Spec};
use tidemill_rows::{
    Stored as _,
    journal::{NewRecord, kind},
    key::{self, Table},
    table::{
        AuthorizationRow, ConnectionTokenRow, RenewalRow, connection_of_token_key,
        connection_token_key,
    },
};
use tidemill_types::{
    PartitionId, TenantId, Timestamp, environment,
    limits::{
        CONNECTION_AUTHORIZATION_MS_MAX, CONNECTION_PROBLEM_CHARS_MAX, CONNECTION_TOKEN_BYTES_MAX,
        CONNECTION_TOKEN_LIFE_MS_MAX, TENANT_TOKEN_BYTES_MAX,
    },
};

use super::{Catalog, SYSTEM};
use crate::{
    DecideError, Rejection,
    command::{CatalogEffect, CatalogReply, ChangeTokens, IssuedTokens, TokenChange, TokenFailure},
    renewal::{ASKED_PAUSE_MS_MAX, must_renew},
    resource::{Resources, keeps_tokens, seal_of, uses_tokens},
    write_buffer::{Damage, Rows, visit},
};

/// The pause after the first failure. Each further failure doubles it.
const PAUSE_MS_MIN: u64 = 30_000;
const PAUSE_MS_MAX: u64 = 10 * 60_000;
/// The size of a row without its tokens and the text of its problem.
const BYTES_OF_ROW: usize = 512;
/// Size of the largest tokens after their encryption, which adds a prefix and a tag and uses Base64.
const SEALED_BYTES_MAX: usize = CONNECTION_TOKEN_BYTES_MAX / 3 * 4 + 64;

impl Catalog {
    pub(super) fn change_tokens(
        &mut self,
        command: ChangeTokens,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let ChangeTokens {
            tenant,
            connection,
            change,
        } = command;
        let key = connection_token_key(tenant, &connection);
        let before: Option<ConnectionTokenRow> = self.writes.read(rows, &key)?;
        // A deleted connection has no row. A disabled one keeps its row, and stores an answer that was on its way.
        if before.is_none() || precedes_request(&change) {
            let resources = Resources::new(tenant, &self.writes, rows);
            let found: Option<Connection> = resources.get(&connection)?;
            if !found.is_some_and(|found| uses_tokens(&found)) {
                return Ok(CatalogReply::default());
            }
        }
        if let Some(sealed) = new_tokens(&change) {
            let newest = Resources::new(tenant, &self.writes, rows).newest_seal()?;
            // Otherwise, a slow request could bring back a seal that `RotateSecrets` has replaced.
            if seal_of(sealed) != newest {
                return Err(Rejection::SealReplaced.into());
            }
        }
        let counted = before.as_ref().map_or(0, size);
        let before = before.unwrap_or_default();
        let after = apply(before.clone(), &change, self.writes.node_time());
        let changed = after.is_some();
        if let Some(after) = after {
            if precedes_request(&change) {
                let growth = size(&after).saturating_sub(counted);
                self.check_token_room(tenant, &connection, &before, growth)?;
            }
            self.count_tokens(tenant, counted, size(&after));
            if let Some(record) = record(&before, &change) {
                self.writes.record(&NewRecord {
                    tenant,
                    detail: &connection,
                    ..record
                });
            }
            self.writes.put(key, after.to_bytes());
        }
        Ok(CatalogReply::changed(changed))
    }

    /// Adapts the tokens to a change of their connection. They are deleted with it, and if it belongs to another
    /// account now. Otherwise they stay, and a refused connection gets another chance.
    pub(super) fn follow_connection(
        &mut self,
        tenant: TenantId,
        before: Option<&Resource>,
        after: Option<&Resource>,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let Some((name, old)) = before.and_then(connection) else {
            return Ok(());
        };
        let key = connection_token_key(tenant, name);
        let Some(row) = self.writes.read::<ConnectionTokenRow>(rows, &key)? else {
            return Ok(());
        };
        match after.and_then(connection) {
            Some((_, new)) if keeps_tokens(old, new) => {
                if old != new {
                    self.writes.put(key, another_chance(row).to_bytes());
                }
            }
            _ => {
                self.count_tokens(tenant, size(&row), 0);
                self.writes.delete(key);
            }
        }
        Ok(())
    }

    /// Adds up the tokens of each tenant, and resumes the renewals that a former leader has begun and not finished.
    pub(super) fn recover_tokens(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        let prefix = key::prefix(PartitionId::CATALOG, Table::ConnectionToken);
        visit(rows, &prefix, |key, value| {
            // A damaged row must not stop the whole catalog. Who uses the connection learns of it.
            if let Ok(row) = ConnectionTokenRow::from_bytes(value) {
                let (tenant, connection) = connection_of_token_key(key)
                    .ok_or_else(|| Damage::Missing("the connection of some tokens".into()))?;
                self.count_tokens(tenant, 0, size(&row));
                if row.renewal.is_some() {
                    self.effects
                        .push(CatalogEffect::RenewTokens { tenant, connection });
                }
            }
            Ok::<_, Damage>(true)
        })
    }

    /// Rejects a request for tokens if the tenant has no room for `growth` more bytes. Connections that have tokens get
    /// more room, so that they keep working in a full tenant. Test environments must leave room for production.
    fn check_token_room(
        &self,
        tenant: TenantId,
        connection: &str,
        before: &ConnectionTokenRow,
        growth: u64,
    ) -> Result<(), Rejection> {
        let is_test = !environment::of_connection(connection).is_empty();
        let limit = match (is_test, before.tokens.is_empty()) {
            (true, true) => TENANT_TOKEN_BYTES_MAX / 2,
            (true, false) => TENANT_TOKEN_BYTES_MAX / 4 * 3,
            (false, true) => TENANT_TOKEN_BYTES_MAX,
            (false, false) => 2 * TENANT_TOKEN_BYTES_MAX,
        };
        let stored = self.token_bytes.get(&tenant).copied().unwrap_or_default();
        if growth > 0 && stored + growth > limit {
            let what = "the size in bytes of the tokens of the tenant's connections";
            return Err(Rejection::LimitReached { what, limit });
        }
        Ok(())
    }

    /// Notes that the tokens of a connection counted `before` bytes and now count `after`.
    fn count_tokens(&mut self, tenant: TenantId, before: u64, after: u64) {
        let stored = self.token_bytes.remove(&tenant).unwrap_or_default();
        let stored = (stored + after).saturating_sub(before);
        if stored > 0 {
            self.token_bytes.insert(tenant, stored);
        }
    }
}

/// Returns the size of a row for its tenant's limit. While a provider is being asked, the row counts as if it had the
/// largest tokens. So the answer always has room: it may contain a refresh token that nobody can get a second time.
fn size(row: &ConnectionTokenRow) -> u64 {
    let uses_code = row
        .authorization
        .as_ref()
        .is_some_and(|own| own.attempt != 0);
    let reserved = if row.renewal.is_some() || uses_code {
        SEALED_BYTES_MAX
    } else {
        0
    };
    (BYTES_OF_ROW + row.problem.len() + row.tokens.len().max(reserved)) as u64
}

/// Returns true if a change prepares a request to the provider. To reject such a change loses nothing.
const fn precedes_request(change: &TokenChange) -> bool {
    match change {
        TokenChange::Begin { .. }
        | TokenChange::Authorize { .. }
        | TokenChange::UseCode { .. }
        | TokenChange::TryAgain { .. } => true,
        TokenChange::Renewed { .. }
        | TokenChange::Failed { .. }
        | TokenChange::Authorized { .. }
        | TokenChange::Reseal { .. } => false,
    }
}

fn connection(resource: &Resource) -> Option<(&str, &Connection)> {
    match &resource.spec {
        Some(Spec::Connection(connection)) => Some((resource.name.as_str(), connection)),
        _ => None,
    }
}

/// Returns the encrypted tokens that a change stores.
fn new_tokens(change: &TokenChange) -> Option<&str> {
    match change {
        TokenChange::Renewed { tokens, .. } | TokenChange::Authorized { tokens, .. } => {
            Some(&tokens.sealed)
        }
        TokenChange::Reseal { sealed, .. } => Some(sealed),
        _ => None,
    }
}

/// Returns the journal record of a change, without tenant and connection. `before` is the row before the change.
fn record<'a>(before: &'a ConnectionTokenRow, change: &'a TokenChange) -> Option<NewRecord<'a>> {
    Some(match change {
        TokenChange::Renewed { tokens, .. } => NewRecord {
            number: life_ms(tokens),
            ..NewRecord::of(kind::CONNECTION_RENEWED, SYSTEM)
        },
        TokenChange::Failed {
            failure: TokenFailure::Refused,
            ..
        } => NewRecord::of(kind::CONNECTION_REFUSED, SYSTEM),
        TokenChange::Authorize { by, request_id, .. }
        | TokenChange::TryAgain { by, request_id } => NewRecord {
            request_id,
            ..NewRecord::of(kind::CONNECTION_AUTHORIZING, by)
        },
        TokenChange::Authorized { tokens, .. } => {
            let by = before
                .authorization
                .as_ref()
                .map_or(SYSTEM, |own| own.by.as_str());
            NewRecord {
                number: life_ms(tokens),
                ..NewRecord::of(kind::CONNECTION_AUTHORIZED, by)
            }
        }
        TokenChange::Begin { .. }
        | TokenChange::Failed { .. }
        | TokenChange::UseCode { .. }
        | TokenChange::Reseal { .. } => return None,
    })
}

/// Returns the row after a change, or `None` if the change is outdated or not necessary.
fn apply(
    mut row: ConnectionTokenRow,
    change: &TokenChange,
    now: Timestamp,
) -> Option<ConnectionTokenRow> {
    let attempt_is = |row: &ConnectionTokenRow, attempt: u64| {
        let renewal = row.renewal.as_ref();
        renewal.is_some_and(|renewal| renewal.attempt == attempt)
    };
    match change {
        TokenChange::Begin {
            refused,
            attempt,
            instead_of,
            timeout_ms,
        } => {
            let may_begin = match &row.renewal {
                // The provider may have received the old refresh token, so this must be finished in any case.
                Some(other) => other.attempt == *instead_of,
                None => must_renew(&row, *refused, now),
            };
            if !may_begin {
                return None;
            }
            row.renewal = Some(RenewalRow {
                attempt: *attempt,
                timeout_ms: *timeout_ms,
            });
        }
        TokenChange::Renewed {
            generation,
            attempt,
            tokens,
        } => {
            // If the provider has refused a later attempt, the late result of an earlier one is the cure.
            let is_awaited = attempt_is(&row, *attempt) || row.needs_authorization;
            if row.generation != *generation || !is_awaited {
                return None;
            }
            row = renewed(row, tokens, now);
        }
        TokenChange::Failed {
            generation,
            attempt,
            problem,
            failure,
        } => {
            if row.generation != *generation || !attempt_is(&row, *attempt) {
                return None;
            }
            row.renewal = None;
            row.problem = problem.chars().take(CONNECTION_PROBLEM_CHARS_MAX).collect();
            row.failures = row.failures.saturating_add(1);
            match failure {
                TokenFailure::Refused => row.needs_authorization = true,
                TokenFailure::Later { after_ms } => {
                    let pause = after_ms.map_or_else(
                        || pause_ms(row.failures),
                        |asked| asked.clamp(1_000, ASKED_PAUSE_MS_MAX),
                    );
                    row.retry_at = now.plus_millis(pause);
                }
            }
        }
        TokenChange::Authorize {
            state,
            verifier,
            redirect_url,
            token,
            by,
            request_id: _,
        } => {
            row.authorization = Some(AuthorizationRow {
                state: *state,
                verifier: verifier.clone(),
                redirect_url: redirect_url.clone(),
                expires_at: now.plus_millis(CONNECTION_AUTHORIZATION_MS_MAX),
                attempt: 0,
                by: by.clone(),
                token: *token,
            });
        }
        TokenChange::UseCode { state, attempt } => {
            let own = row.authorization.as_mut()?;
            if own.state != *state || own.attempt != 0 || now >= own.expires_at {
                return None;
            }
            own.attempt = *attempt;
        }
        TokenChange::Authorized { attempt, tokens } => {
            let own = row.authorization.take()?;
            if own.attempt != *attempt {
                return None;
            }
            row = renewed(row, tokens, now);
        }
        TokenChange::TryAgain { .. } => row = another_chance(row),
        TokenChange::Reseal { generation, sealed } => {
            if row.generation != *generation || row.tokens.is_empty() {
                return None;
            }
            row.tokens.clone_from(sealed);
        }
    }
    if row.generation == 0 {
        row.generation = u64::try_from(now.0).unwrap_or_default().max(1);
    }
    Some(row)
}

fn renewed(row: ConnectionTokenRow, tokens: &IssuedTokens, now: Timestamp) -> ConnectionTokenRow {
    let age = i64::try_from(tokens.age_ms).unwrap_or(i64::MAX);
    ConnectionTokenRow {
        generation: row.generation + 1,
        tokens: tokens.sealed.clone(),
        issued_at: Timestamp(now.0.saturating_sub(age.saturating_mul(1_000))),
        life_ms: life_ms(tokens),
        authorization: row.authorization,
        ..ConnectionTokenRow::default()
    }
}

fn life_ms(tokens: &IssuedTokens) -> u64 {
    tokens.life_ms.min(CONNECTION_TOKEN_LIFE_MS_MAX)
}

/// Forgets that the provider has refused the credentials. An attempt that is under way stays.
fn another_chance(row: ConnectionTokenRow) -> ConnectionTokenRow {
    ConnectionTokenRow {
        needs_authorization: false,
        failures: 0,
        retry_at: Timestamp::default(),
        ..row
    }
}

fn pause_ms(failures: u32) -> u64 {
    let doublings = failures.saturating_sub(1).min(10);
    (PAUSE_MS_MIN << doublings).min(PAUSE_MS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_doubles_with_each_failure() {
        let pauses = [1, 2, 3, 4, 5, 6, 99].map(|failures| pause_ms(failures) / 1_000);
        assert_eq!(pauses, [30, 60, 120, 240, 480, 600, 600]);
    }
}
